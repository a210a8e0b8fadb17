# SPDX-License-Identifier: GPL-2.0-or-later
"""Install mailha with the python3 of PATH, and use that installation outside the checkout.

The installers run on the host, which reaches PyPI. A sandbox with Pacemaker's tools then gets the
Python and the environment, at the same paths.
"""

import json
import os
import shutil
import subprocess
from pathlib import Path

import pytest
from proving import BMCS, DATABASE, DEFAULTS, NODES
from test_fence_ipmi import Bmc, assert_proven

import mailha
from runner import workspace
from twonode import image
from twonode.bare import BareSandbox

CHECKOUT = Path(__file__).resolve().parents[2]

LIMIT = 600

SUITES = {"3.9": "bullseye", "3.11": "bookworm", "3.13": "trixie"}
"""The Debian release whose /usr/bin/python3 has a version."""

GIT = "git -c user.name=test -c user.email=test@example.org -c commit.gpgsign=false"

PIP = '"$python" -m venv --without-pip env; "$tools/pip" --python env/bin/python install'
PIPX = 'PIPX_HOME=$PWD/pipx PIPX_BIN_DIR=$PWD/env/bin "$tools/pipx" install --python "$python"'
UV = 'UV_TOOL_DIR=$PWD/uv UV_TOOL_BIN_DIR=$PWD/env/bin "$tools/uv" tool install --python "$python"'

INSTALLERS = {
    "pip": PIP,
    "pipx": f'"$tools/pip" install pipx; export PIPX_MAN_DIR=$PWD/man; {PIPX}',
    "uv": f'"$tools/pip" install uv; {UV}',
}
"""Each installs its argument, and leaves the programs in env/bin."""

SOURCES = {
    "wheel": ('"$tools/pip" wheel --no-deps "$source"', "./mailha-*.whl"),
    "git": ("", '"git+file://localhost$source"'),
    "sdist": ('"$tools/pip" install build; "$tools/python" -m build -so . "$source"', "./*.tar.gz"),
    "standalone": ("", '"git+file://localhost$source#subdirectory=standalone"'),
}
"""The command that builds each source, and the argument for the installer."""

AGENT = """
import sys
sys.path.insert(0, "/usr/lib/ocf/lib")
from mailha.validation import Parameter, run
run("notes", description="Notes", package="notes", unit="notes.service", program="/root/daemon",
    port=7777, data_dir="/srv", parameters=[Parameter("title", "text", "", "The title.")],
    arguments=lambda values: [values["title"]])
"""

DAEMON = """#!/usr/bin/python3
import pathlib, signal, socket, sys
pathlib.Path("/srv/title").write_text(sys.argv[1])
listener = socket.create_server(("127.0.0.1", 7777))
signal.pause()
"""

CONFIGURATION = NODES + DATABASE + BMCS + DEFAULTS


def cases(*sources):
    """Return each installer with each source. `tests/run all` has time for pip, without sdist."""
    result = []
    for installer in INSTALLERS:
        for source in sources:
            is_weekly = installer != "pip" or source == "sdist"
            marks = [pytest.mark.weekly] if is_weekly else []
            result.append(
                pytest.param((installer, source), id=f"{installer}-{source}", marks=marks)
            )
    return result


def shell(script, directory, **variables):
    environment = {**os.environ, **variables}
    environment.pop("PYTHONPATH", None)
    result = subprocess.run(
        ["sh", "-ec", script],
        cwd=directory,
        env=environment,
        capture_output=True,
        text=True,
        timeout=LIMIT,
    )
    assert result.returncode == 0, result.stdout + result.stderr


class Host:
    """The Python, a repository with the files of the checkout, and an environment for the tools."""

    def __init__(self, directory):
        self.python = workspace.Python.of_path(CHECKOUT)
        self._directory = directory
        self._layer = directory / "layer"
        self._layer.mkdir()
        shutil.copytree(CHECKOUT, directory / "source", symlinks=True, ignore=workspace.NOT_COPIED)
        shell(
            f"git init -q; git add .; {GIT} commit -qm test; git clean -dfxq", directory / "source"
        )
        shell('"$python" -m venv tools', directory, python=self.python.program)
        if self.python.prefix == Path("/usr"):
            version = ".".join(self.python.version.split(".")[:2])
            assert version in SUITES, "no image has this system's Python; put another one in PATH"
            self._suite = SUITES[version]
        else:
            self._suite = os.environ.get("LAB_SUITE", "bookworm")
            shell('cp -a --parents "$prefix" .', self._layer, prefix=self.python.prefix)

    def install(self, installer, source):
        """Return the directory with the installation."""
        directory = self._directory / f"{installer}-{source}"
        directory.mkdir()
        build, argument = SOURCES[source]
        shell(
            f"{build}\n{INSTALLERS[installer]} {argument}",
            directory,
            python=self.python.program,
            source=self._directory / "source",
            tools=self._directory / "tools/bin",
        )
        return directory

    def sandbox(self):
        return BareSandbox(image.ensure(self._suite), layers=[self._layer])


@pytest.fixture(scope="module")
def host(tmp_path_factory):
    if os.geteuid():
        pytest.skip("the sandbox needs root")
    directory = tmp_path_factory.mktemp("pip")
    yield Host(directory)
    shutil.rmtree(directory)


def copy_installation(directory, sandbox):
    """Copy it into a directory that only root can read, as root's pipx and uv would make it."""
    shutil.copytree(directory, sandbox.path(str(directory)), symlinks=True)
    sandbox.path(str(directory)).chmod(0o700)
    sandbox.path("/draft").write_text(CONFIGURATION)


def run(sandbox, *argv, code=0, **environment):
    result = sandbox.run([str(word) for word in argv], timeout=LIMIT, environment=environment)
    assert result.returncode == code and "Warning" not in result.stderr, result.stderr
    return result.stdout


@pytest.fixture(scope="module", params=cases("wheel", "git", "sdist"))
def node(host, request):
    """A machine after `mailha install`. Its attribute python is that of the environment."""
    directory = host.install(*request.param)
    with host.sandbox() as sandbox:
        copy_installation(directory, sandbox)
        run(sandbox, directory / "env/bin/mailha", "install")
        sandbox.python = sandbox.path("/usr/sbin/mailha").read_text().split()[0].removeprefix("#!")
        assert sandbox.python.startswith(str(directory))
        yield sandbox


def test_fence_agent_powers_a_bmc_off(node):
    shutil.copy(Path(__file__).with_name("bmc_responder.py"), node.path("/responder.py"))
    node.path("/root/password").write_text("#!/bin/sh\necho secret\n")
    node.path("/root/password").chmod(0o700)
    bmc = Bmc(node, {})
    try:
        code, messages = bmc.fence("off", password="", password_script="/root/password")
    finally:
        bmc.stop()
    assert code == 0, messages
    assert_proven(bmc.events())


def test_agent_starts_and_stops_a_daemon(node):
    node.path("/root/notes").write_text(AGENT)
    node.path("/root/daemon").write_text(DAEMON)
    node.path("/root/daemon").chmod(0o755)
    environment = {
        "OCF_RESOURCE_INSTANCE": "notes",
        "OCF_RESKEY_manager": "direct",
        "OCF_RESKEY_require_mount": "false",
        "OCF_RESKEY_title": "my notes",
    }
    for action, code in (("start", 0), ("monitor", 0), ("stop", 0), ("monitor", 7)):
        run(node, node.python, "-IS", "/root/notes", action, code=code, **environment)
    assert node.path("/srv/title").read_text() == "my notes"
    run(node, "pgrep", "--runstates", "R,S", "--full", "/root/daemon", code=1)


def test_resource_agent_runs_with_both_pythons(node):
    agent = "/usr/lib/ocf/resource.d/mailha/dovecot"
    for command in ([agent], [node.python, "-IS", agent]):
        run(node, *command, "validate-all", OCF_RESOURCE_INSTANCE="mail")


def test_resource_agent_runs_where_pip_has_put_it(node):
    agent = Path(node.python).parents[1] / "lib/ocf/resource.d/mailha/dovecot"
    run(node, agent, "validate-all", OCF_RESOURCE_INSTANCE="mail")


def test_alert_agent_runs_as_the_user_of_pacemaker(node):
    run(node, "runuser", "-u", "hacluster", "--", "/usr/sbin/mailha-alert")


def require_proof(sandbox, *command):
    # The exit code is 1, because a node that loses power together with its BMC cannot be fenced.
    findings = json.loads(run(sandbox, *command, "--json", "/draft", code=1))["findings"]
    assert "unfenced" in [finding["cause"] for finding in findings]


def test_prove_judges_a_configuration(node):
    require_proof(node, "mailha", "prove")


@pytest.mark.parametrize("case", cases("standalone"))
def test_standalone_programs_use_the_python_that_has_installed_them(host, case):
    directory = host.install(*case)
    with host.sandbox() as sandbox:
        copy_installation(directory, sandbox)
        require_proof(sandbox, directory / "env/bin/pacemaker-prove")
        assert "pacemaker-why" in run(sandbox, directory / "env/bin/pacemaker-why", "--help")
        version = run(sandbox, directory / "env/bin/pacemaker-prove", "--version")
        assert version.split() == ["pacemaker-prove", mailha.__version__]
    assert str(directory) in (directory / "env/bin/pacemaker-prove").read_text().splitlines()[0]
