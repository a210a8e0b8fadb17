# SPDX-License-Identifier: GPL-2.0-or-later
"""lab/fresh-machine.sh installs missing packages, explains errors, and leaves no files behind.

Small scripts replace apt-get, dpkg-query and other programs in PATH. So these tests install
nothing, and need neither root nor network.
"""

from __future__ import annotations

import os
import re
import signal
import subprocess
import time
from pathlib import Path
from typing import Dict, List

import pytest
import this_host
from twonode import preflight

FRAGMENT = Path(__file__).resolve().parents[2] / "lab/fresh-machine.sh"
LIMIT = 30

HEAD = """\
set -eu
program=lab/demo
. "{fragment}"
POLICY={directory}/policy-rc.d
LOCK_TIMEOUT=2
RETRY_INTERVAL=0
"""


class Host:
    """A machine whose package manager and kernel are scripts."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.policy = directory / "policy-rc.d"
        self.bin = directory / "bin"
        self.bin.mkdir()
        (directory / "tmp").mkdir()
        self.program("id", "echo 0")
        self.program("dpkg-query", f'grep -qx "$3" {directory}/installed && printf installed')
        (directory / "installed").write_text("python3\n")
        self.apt("exit 0")

    def program(self, name: str, script: str) -> None:
        """Create a script that replaces the real program in PATH."""
        path = self.bin / name
        path.write_text(f"#!/bin/sh\n{script}\n")
        path.chmod(0o755)

    def apt(self, script: str) -> None:
        """Set the script for apt-get, whose calls are recorded. $action is install or update."""
        self.program("apt-get", f"""
            action= packages=
            while [ $# -gt 0 ]; do
                case $1 in
                    -o) shift ;;
                    -*) ;;
                    install | update) action=$1 ;;
                    *) packages="$packages $1" ;;
                esac
                shift
            done
            echo "$action$packages" >>{self.directory}/calls
            {script}""")

    @property
    def calls(self) -> List[str]:
        """The recorded calls of apt-get."""
        path = self.directory / "calls"
        return path.read_text().splitlines() if path.exists() else []

    @property
    def leftovers(self) -> List[str]:
        """The remaining temporary files and policy files."""
        return [path.name for path in (self.directory / "tmp").iterdir()] + \
            [path.name for path in self.directory.glob("policy-rc.d*")]

    def command(self, script: str) -> List[str]:
        """Return the command that runs a script with the fragment."""
        head = HEAD.format(fragment=FRAGMENT, directory=self.directory)
        return ["sh", "-c", head + script]

    @property
    def environment(self) -> Dict[str, str]:
        """The environment of a script."""
        return {**os.environ, "PATH": f"{self.bin}:{os.environ['PATH']}",
                "TMPDIR": str(self.directory / "tmp")}

    def run(self, script: str) -> "subprocess.CompletedProcess[str]":
        """Run a script with the fragment. The result's stdout includes stderr."""
        return subprocess.run(self.command(script), env=self.environment, timeout=LIMIT,
                              stdin=subprocess.DEVNULL, stdout=subprocess.PIPE,
                              stderr=subprocess.STDOUT, encoding="utf-8")


@pytest.fixture
def host(tmp_path: Path) -> Host:
    return Host(tmp_path)


def test_only_missing_packages_are_installed(host: Host) -> None:
    result = host.run("fetch python3 mmdebstrap iproute2 mmdebstrap; echo afterwards")
    assert (result.returncode, host.calls) == (0, ["install mmdebstrap iproute2"])
    assert result.stdout == "lab/demo: fetching mmdebstrap iproute2\nafterwards\n"
    assert host.leftovers == []


def test_apt_is_not_called_if_no_package_is_missing(host: Host) -> None:
    result = host.run("fetch python3")
    assert (result.returncode, result.stdout, host.calls) == (0, "", [])


def test_removed_but_not_purged_package_is_installed(host: Host) -> None:
    host.program("dpkg-query", "printf config-files")
    host.run("fetch python3")
    assert host.calls == ["install python3"]


def test_old_package_lists_are_updated_once(host: Host) -> None:
    host.apt(f"[ $action = update ] && touch {host.directory}/fresh; "
             f"[ -e {host.directory}/fresh ] && exit 0; "
             "echo 'E: Unable to locate package x'; exit 100")
    result = host.run("fetch x; echo afterwards")
    assert host.calls == ["install x", "update", "install x"]
    assert result.stdout.endswith("afterwards\n")
    assert host.leftovers == []


@pytest.mark.parametrize("apt_error, sentence", [
    ("E: Unable to locate package mmdebstrap",
     "apt cannot find a required package: use Debian 12 or later, with its main archive in "
     "/etc/apt (Unable to locate package mmdebstrap)"),
    ("E: Failed to fetch http://mirror/x.deb  Could not connect to mirror:80",
     "the package archive cannot be reached"),
    ("E: dpkg was interrupted, you must manually run 'dpkg --configure -a' to correct the problem.",
     "an earlier installation was interrupted: run dpkg --configure -a first"),
    ("E: You don't have enough free space in /var/cache/apt/archives/.",
     "the disk is too full to install packages: free some space on /var"),
    ("E: Something new.", "packages could not be installed: Something new."),
])
def test_apt_error_is_explained_in_one_sentence(host: Host, apt_error: str, sentence: str) -> None:
    (host.directory / "error").write_text(apt_error + "\n")
    host.apt(f"[ $action = update ] && exit 0; cat {host.directory}/error; exit 100")
    result = host.run("fetch mmdebstrap; echo never")
    assert result.returncode == 1
    assert result.stdout.splitlines()[-1].startswith(f"lab/demo: {sentence}")
    assert host.leftovers == []


def test_unreachable_archive_is_reported_as_the_cause(host: Host) -> None:
    """apt-get update succeeds without its archive. Without lists, every package is unknown."""
    host.apt("[ $action = update ] && { echo \"W: Failed to fetch x  Could not resolve 'm'\"; "
             "exit 0; }; echo 'E: Unable to locate package mmdebstrap'; exit 100")
    result = host.run("fetch mmdebstrap")
    last_line = result.stdout.splitlines()[-1]
    assert "the package archive cannot be reached" in last_line
    assert last_line.endswith("(Failed to fetch x  Could not resolve 'm')")


LOCKED = ("E: Could not get lock /var/lib/dpkg/lock-frontend. It is held by process 4711 "
          "(unattended-upgr)")


def test_waits_for_lock_and_names_its_holder(host: Host) -> None:
    host.apt(f"[ $(wc -l <{host.directory}/calls) -gt 2 ] && exit 0; echo '{LOCKED}'; exit 100")
    result = host.run("fetch mmdebstrap; echo afterwards")
    assert host.calls == ["install mmdebstrap"] * 3
    assert "is running (process 4711 (unattended-upgr)); waiting for it" in result.stdout
    assert result.stdout.endswith("afterwards\n")


def test_waiting_for_lock_times_out(host: Host) -> None:
    host.apt(f"echo '{LOCKED}'; exit 100")
    host.program("sleep", f"echo $1 >>{host.directory}/slept")
    result = host.run("LOCK_TIMEOUT=2 RETRY_INTERVAL=1; fetch mmdebstrap")
    assert result.returncode == 1
    assert set((host.directory / "slept").read_text().split()) == {"1"}
    assert "still running after 2 s: try again when it has" in result.stdout.splitlines()[-1]


def test_no_service_may_start_during_installation(host: Host) -> None:
    host.apt(f"{host.policy}; echo $? >{host.directory}/verdict; "
             f"cp {host.policy} {host.directory}/kept")
    host.run("fetch mmdebstrap")
    assert (host.directory / "verdict").read_text() == "101\n"
    assert host.leftovers == []
    # A policy that remains after SIGKILL forbids nothing.
    assert subprocess.run(["sh", str(host.directory / "kept")], timeout=LIMIT).returncode == 0


def test_existing_policy_of_host_is_kept(host: Host) -> None:
    host.policy.write_text("#!/bin/sh\nexit 101\n")
    host.run("fetch mmdebstrap")
    assert host.policy.read_text() == "#!/bin/sh\nexit 101\n"


def test_stale_policy_of_earlier_run_is_removed(host: Host) -> None:
    host.policy.write_text("#!/bin/sh\n# Made by mailha's fresh-machine.sh while it installs\n")
    host.run("fetch mmdebstrap")
    assert host.leftovers == []


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_an_interrupted_run_leaves_nothing(host: Host, number: int) -> None:
    # Without exec, a signal that arrives before sleep starts might not end any process.
    host.apt(f"touch {host.directory}/begun; exec sleep 1000")
    with subprocess.Popen(host.command("fetch mmdebstrap; echo never"), env=host.environment,
                          stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, encoding="utf-8",
                          start_new_session=True) as shell:
        deadline = time.monotonic() + LIMIT
        while not (host.directory / "begun").exists():
            assert time.monotonic() < deadline
            time.sleep(0.01)
        os.killpg(shell.pid, number)        # as a terminal does
        assert shell.wait(LIMIT) == 128 + number
    assert host.leftovers == []


def test_root_needs_no_sudo(host: Host) -> None:
    assert host.run(f"PATH={host.bin}; become_root; echo done").stdout == "done\n"


def test_other_user_continues_with_sudo_and_keeps_settings_and_arguments(host: Host) -> None:
    host.program("id", "echo 1000")
    host.program("sudo", 'printf "<%s>" "$@"')
    result = host.run(
        "unset $SETTINGS; export CI=yes LAB_SUITE=trixie; become_root 'a b' c; exit 9")
    assert result.returncode == 0
    assert re.search(r"<--preserve-env=CI,LAB_SUITE><--></\S+><a b><c>$", result.stdout)


def test_other_user_without_sudo_gets_instructions(host: Host) -> None:
    host.program("id", "echo 1000")
    result = host.run(f"PATH={host.bin}; become_root")
    assert result.returncode == 4 and result.stdout.endswith("run lab/demo as root\n")
    result = host.run("fetch mmdebstrap")
    assert (result.returncode, host.calls) == (1, [])
    assert result.stdout == ("lab/demo: packages are missing; install them with: apt-get install "
                             "--no-install-recommends mmdebstrap\n")


@pytest.mark.parametrize("engine, command", [("docker", "docker"), ("podman", "sudo podman")])
def test_other_distribution_gets_container_command(
        host: Host, engine: str, command: str) -> None:
    host.program(engine, "exit 1")
    result = host.run(f"PATH={host.bin}; DEBIAN=/nowhere; must_be_debian; echo never")
    assert (result.returncode, result.stdout) == (
        1, f"lab/demo: this needs Debian or Ubuntu; on other systems, run: {command} run --rm "
        '--privileged -v "$PWD:/mailha" debian:12 /mailha/lab/demo\n')


@pytest.mark.parametrize("release, finding", [
    ("4.19.0-27-amd64", ["the kernel is 4.19.0-27-amd64, older than 5.10: boot the kernel of "
                         "Debian 11 or later"]),
    ("6.1.0-26-amd64", [])])
def test_old_kernel_is_reported(
        monkeypatch: pytest.MonkeyPatch, release: str, finding: List[str]) -> None:
    monkeypatch.setattr("platform.release", lambda: release)
    assert preflight._kernel() == finding


@pytest.mark.parametrize("entry", ["lab/demo", "tests/run", ".ci/run", "lab/fresh-machine.sh"])
def test_scripts_are_posix_sh(entry: str) -> None:
    """dash has no arrays, no [[ and no local pipefail; a fresh Debian has dash."""
    this_host.require("dash")
    path = FRAGMENT.parents[1] / entry
    result = subprocess.run(["dash", "-n", str(path)], timeout=LIMIT, stderr=subprocess.PIPE)
    assert result.stderr == b""
    assert not re.search(r"\[\[|\bfunction \w+|<<<|\bpipefail\b|\$\{\w+\[", path.read_text())


def test_unknown_part_is_reported() -> None:
    result = subprocess.run([str(FRAGMENT.parents[1] / "tests/run"), "unti"], timeout=LIMIT,
                            stderr=subprocess.PIPE, encoding="utf-8")
    assert result.returncode == 2
    assert result.stderr.startswith("tests/run: unknown part unti; 'tests/run --help' lists")


def test_slow_installation_is_not_silent(host: Host) -> None:
    host.apt(f"until grep -q still {host.directory}/said; do :; done")
    assert host.run(f"PROGRESS_INTERVAL=0.1; fetch x 2>{host.directory}/said").returncode == 0
    assert "lab/demo: apt-get is still working\n" in (host.directory / "said").read_text()
