# SPDX-License-Identifier: GPL-2.0-or-later
"""The lab's machines behave like real ones, and the lab leaves nothing behind."""

from __future__ import annotations

import os
import re
import signal
import subprocess
import sys
import tempfile
import threading
from pathlib import Path
from typing import Callable, List, Set

import pytest
from waiting import wait_for

from twonode import cgroup, launcher, linux, package, plan
from twonode.enter import CommandFailed
from twonode.lab import Lab, LabError

pytestmark = pytest.mark.tools

MakeLab = Callable[..., Lab]


def boot_id(lab: Lab, node: str) -> str:
    """Return a value that differs between boots; empty while the node's systemd does not respond.

    The kernel's boot id cannot be used, because it is the host's.
    """
    try:
        return lab.execute(node, ["systemctl", "show", "-p", "UserspaceTimestampMonotonic"],
                           timeout=20).stdout
    except (LabError, CommandFailed, subprocess.TimeoutExpired):
        return ""


def capabilities(status: str) -> Set[int]:
    """Return the numbers of the capabilities in the bounding set of /proc/PID/status."""
    match = re.search(r"^CapBnd:\s*([0-9a-f]+)", status, re.MULTILINE)
    assert match is not None
    return {number for number in range(64) if int(match.group(1), 16) >> number & 1}


def traces(name: str) -> List[str]:
    """Return the remains of a lab on the host."""
    remains = [str(path) for path in (plan.RUNTIME / name, plan.DATA / name) if path.exists()]
    for process in Path("/proc").glob("[0-9]*/cmdline"):
        try:
            words = process.read_bytes().split(b"\0")
        except OSError:
            continue
        if b"twonode.supervisor" in words and name.encode() in words:
            remains.append(str(process))
    for bound in Path("/sys/block").glob("loop*/loop/backing_file"):
        try:
            if f"/mailha-lab/{name}/" in bound.read_text():
                remains.append(str(bound))
        except OSError:
            continue
    if f"/mailha-lab/{name}/" in Path("/proc/self/mountinfo").read_text():
        remains.append("a mount")
    group = (cgroup.hierarchy() or Path("/nowhere")) / plan.Places(name).cgroup
    return remains + ([str(group)] if group.is_dir() else [])


@pytest.fixture(scope="module")
def lab(make_lab: MakeLab) -> Lab:
    """Return the lab that most of these tests share; each leaves both nodes online."""
    return make_lab(post_seconds=1.0)


def test_both_nodes_are_online_after_up(lab: Lab) -> None:
    assert lab.online("alice") == lab.online("bob") == {"alice", "bob"}


def test_node_runs_distribution_units_without_failures(lab: Lab) -> None:
    for node in ("alice", "bob"):
        wait_for("the end of the boot", lambda: lab.execute(
            node, ["systemctl", "is-system-running"], timeout=20, check=False
        ).stdout.strip() == "running")
        for unit in ("corosync.service", "pacemaker.service"):
            path = lab.execute(node, ["systemctl", "show", "-P", "FragmentPath", unit], timeout=20)
            # Debian 13 has moved them below /usr.
            assert path.stdout.strip() in (f"/lib/systemd/system/{unit}",
                                           f"/usr/lib/systemd/system/{unit}")


def test_only_the_cluster_is_enabled(lab: Lab) -> None:
    enabled = lab.execute("alice", ["systemctl", "list-unit-files", "--type=service",
                                    "--state=enabled", "--no-legend"], timeout=20).stdout
    assert {line.split()[0] for line in enabled.splitlines()} == {
        "corosync.service", "pacemaker.service"}


def test_corosync_has_two_links(lab: Lab) -> None:
    status = lab.execute("alice", ["corosync-cfgtool", "-n"], timeout=20).stdout
    assert status.count("connected") == 2


def test_exec_returns_exit_code_and_output(lab: Lab) -> None:
    result = lab.execute("alice", ["sh", "-c", "echo out; echo err >&2; cat; exit 7"],
                         timeout=20, input="in", check=False)
    assert (result.returncode, result.stdout, result.stderr) == (7, "out\nin", "err\n")
    with pytest.raises(CommandFailed, match="sh -c .* ended with 3: why"):
        lab.execute("alice", ["sh", "-c", "echo why >&2; exit 3"], timeout=20)


def test_exec_verb_returns_the_exit_code(lab: Lab) -> None:
    program = Path(__file__).resolve().parents[2] / "lab/lab"
    result = subprocess.run([program, "--name", lab.name, "exec", "bob", "sh", "-c",
                             "hostname; exit 5"], timeout=60, stdout=subprocess.PIPE,
                            universal_newlines=True)
    assert (result.returncode, result.stdout) == (5, "bob\n")


def test_exec_kills_the_command_at_the_timeout(lab: Lab) -> None:
    with pytest.raises(subprocess.TimeoutExpired):
        lab.execute("alice", ["sleep", "4711"], timeout=0.5)
    wait_for("the end of the command", lambda: lab.execute(
        "alice", ["pgrep", "-f", "sleep 471[1]"], timeout=20, check=False).returncode == 1)


def test_node_has_no_capability_that_affects_the_host(lab: Lab) -> None:
    dangerous = set(linux.DANGEROUS_CAPABILITIES.values())
    assert {linux.DANGEROUS_CAPABILITIES[name] for name in
            ("sys_time", "sys_module", "sys_rawio", "syslog", "mknod")} <= dangerous
    for process in ("1", "self"):
        status = lab.execute("alice", ["cat", f"/proc/{process}/status"], timeout=20).stdout
        assert not capabilities(status) & dangerous
    assert dangerous & capabilities(Path("/proc/self/status").read_text())


def test_node_cannot_change_kernel_settings(lab: Lab) -> None:
    for path in ("/proc/sys/kernel/core_pattern", "/proc/sys/vm/drop_caches", "/sys/power/state"):
        refused = lab.execute("alice", ["sh", "-c", f"echo 0 >> {path}"], timeout=20, check=False)
        assert refused.returncode != 0, path
    lab.execute("alice", ["sh", "-c", "echo 1 > /proc/sys/net/ipv4/ip_nonlocal_bind"], timeout=20)
    assert lab.execute("bob", ["cat", "/proc/sys/net/ipv4/ip_nonlocal_bind"],
                       timeout=20).stdout == "0\n"
    lab.execute("alice", ["sh", "-c", "echo 0 > /proc/sys/net/ipv4/ip_nonlocal_bind"], timeout=20)


def test_node_sees_only_its_block_devices(lab: Lab) -> None:
    devices = lab.execute("alice", ["find", "/dev", "-type", "b"], timeout=20).stdout.split()
    assert sorted(devices) == ["/dev/san-kopano", "/dev/san-mysql"]


def test_the_bmc_refuses_a_wrong_password(lab: Lab) -> None:
    refused = lab.client("ipmitool", "-I", "lanplus", "-C", "3", "-H", lab.bmc("bob").address,
                         "-U", lab.bmc("bob").user, "-E", "power", "off",
                         environment={"IPMI_PASSWORD": "wrong"}, check=False)
    assert refused.returncode != 0
    assert lab.status()["nodes"]["bob"]["power"] == "on"


def test_power_loss_keeps_only_synced_data(lab: Lab) -> None:
    lab.execute("alice", ["sh", "-c", "mount /dev/san-kopano /mnt && echo kept > /mnt/synced && "
                          "sync -f /mnt/synced && echo lost > /mnt/unsynced"], timeout=60)
    lab.poweroff("alice")
    try:
        seen = lab.execute("bob", ["sh", "-c", "mount /dev/san-kopano /mnt && cat /mnt/synced; "
                                   "cat /mnt/unsynced; umount /mnt"], timeout=60, check=False)
        assert "kept\n" in seen.stdout
        assert "lost" not in seen.stdout
    finally:
        lab.poweron("alice")
        lab.wait_online()


def test_nodes_share_a_disk_through_separate_devices(lab: Lab) -> None:
    lab.execute("alice", ["sh", "-c", "mount /dev/san-mysql /mnt && echo hello > /mnt/from-alice "
                          "&& umount /mnt"], timeout=60)
    seen = lab.execute("bob", ["sh", "-c", "mount -o ro /dev/san-mysql /mnt && cat /mnt/from-alice;"
                               " umount /mnt"], timeout=60)
    assert seen.stdout == "hello\n"
    numbers = {node: lab.execute(node, ["stat", "-c", "%T", "/dev/san-mysql"], timeout=20).stdout
               for node in ("alice", "bob")}
    assert numbers["alice"] != numbers["bob"]


def test_unmount_propagates_to_services(lab: Lab) -> None:
    """Otherwise the disk would be mounted on both nodes after a failover, and destroyed."""
    def holders() -> List[str]:
        return lab.execute("alice", ["sh", "-c", "grep -l /dev/san- /proc/[0-9]*/mountinfo || :"],
                           timeout=20).stdout.split()

    lab.execute("alice", ["mount", "/dev/san-mysql", "/mnt"], timeout=60)
    # With a private /tmp, systemd gives the service a mount namespace of its own.
    lab.execute("alice", ["systemd-run", "--unit=aside", "-p", "PrivateTmp=yes", "-p",
                          "Type=exec", "sleep", "1000"], timeout=60)
    try:
        assert holders()
        lab.execute("alice", ["umount", "/mnt"], timeout=60)
        assert holders() == []
    finally:
        lab.execute("alice", ["systemctl", "stop", "aside"], timeout=60)


@pytest.mark.parametrize("how", ["systemctl reboot", "BMC reset"])
def test_a_node_comes_back_from_a_reboot(lab: Lab, how: str) -> None:
    before = boot_id(lab, "bob")
    if how == "BMC reset":
        lab.ipmitool("bob", "chassis", "power", "reset")
    else:
        lab.execute("bob", ["systemctl", "reboot"], timeout=60, check=False)
    wait_for("another boot", lambda: boot_id(lab, "bob") not in ("", before))
    lab.wait_online()


def test_node_stays_off_after_shutdown_until_power_on(lab: Lab) -> None:
    lab.shutdown("bob")
    assert lab.status()["nodes"]["bob"]["power"] == "off"
    lab.poweron("bob")
    lab.wait_online()


def test_only_the_cut_cable_loses_its_carrier(lab: Lab) -> None:
    def carrier(interface: str) -> str:
        return lab.execute("bob", ["cat", f"/sys/class/net/{interface}/carrier"],
                           timeout=20).stdout.strip()

    def ping(address: str) -> int:
        return lab.execute("bob", ["ping", "-c", "1", "-W", "2", address], timeout=20,
                           check=False).returncode

    lab.cut("bob", "lan")
    try:
        assert (carrier("eth0"), carrier("eth1"), carrier("eth2")) == ("0", "1", "1")
        assert ping(lab.plan.address("alice", plan.LAN)) != 0
        assert ping(lab.plan.address("alice", plan.INTERCONNECT)) == 0
        assert ping(lab.bmc("alice").address) == 0
        assert lab.status()["nodes"]["bob"]["cut"] == ["lan"]
    finally:
        lab.heal("bob", "lan")
    wait_for("the LAN", lambda: ping(lab.plan.address("alice", plan.LAN)) == 0)


def test_unknown_link_or_node_is_refused(lab: Lab) -> None:
    with pytest.raises(LabError, match="no link 'wan'; there are lan, interconnect, management"):
        lab.cut("bob", "wan")
    with pytest.raises(LabError, match="no node 'carol'; there are alice, bob"):
        lab.poweroff("carol")


def test_powered_off_bmc_does_not_respond(lab: Lab) -> None:
    lab.bmc_off("alice")
    try:
        assert lab.ipmitool("alice", "power", "status", check=False).returncode != 0
        assert lab.status()["nodes"]["alice"] == {
            **lab.status()["nodes"]["alice"], "power": "on", "bmc_present": False}
    finally:
        lab.bmc_on("alice")
    wait_for("the BMC", lambda: lab.ipmitool("alice", "power", "status", check=False,
                                             ).returncode == 0)


def test_a_panicking_node_resets_itself_and_not_the_host(lab: Lab) -> None:
    """Where the kernel has /proc/sysrq-trigger, a node has this FIFO in its place."""
    before = boot_id(lab, "bob")
    fifo = lab.places.runtime / "sysrq-bob"
    if Path("/proc/sysrq-trigger").exists():
        lab.execute("bob", ["sh", "-c", "echo b > /proc/sysrq-trigger"], timeout=20, check=False)
    else:
        fifo.write_bytes(b"b")
    wait_for("another boot", lambda: boot_id(lab, "bob") not in ("", before))
    lab.wait_online()


def test_outside_mac_addresses_survive_a_node_power_off(lab: Lab) -> None:
    """Otherwise a BMC is unreachable for half a minute after it has powered off a node."""
    def addresses() -> List[str]:
        shown = lab.client("ip", "-o", "link", "show", "type", "bridge").stdout
        return re.findall(r"link/ether (\S+)", shown)

    before = addresses()
    assert len(before) == 3
    for node in ("alice", "bob"):
        lab.poweroff(node)
        assert addresses() == before
        lab.poweron(node)
        wait_for(f"{node} to run", lambda: boot_id(lab, node))
    assert addresses() == before
    lab.wait_online()


def test_a_socket_of_the_outside_network_works_in_any_thread(lab: Lab) -> None:
    lab.execute("alice", ["systemd-run", "--unit=banner", "python3", "-c",
                          "import socket; s = socket.create_server(('198.51.100.11', 2003))\n"
                          "while True: s.accept()[0].sendall(b'220 hello')"], timeout=20)
    banners: List[bytes] = []
    before = os.readlink("/proc/thread-self/ns/net")

    def read_banner() -> bool:
        try:
            with lab.connect("198.51.100.11", 2003, timeout=5) as connection:
                banners.append(connection.recv(100))
        except OSError:
            return False
        return True

    try:
        wait_for("the banner", read_banner)
        thread = threading.Thread(target=read_banner)
        thread.start()
        thread.join(30)
        assert banners == [b"220 hello"] * 2
        # Do not test this by connecting from here, which would send packets to a foreign network.
        assert os.readlink("/proc/thread-self/ns/net") == before
    finally:
        lab.execute("alice", ["systemctl", "stop", "banner"], timeout=60)


def test_copy_in_replaces_a_file_with_its_mode(lab: Lab) -> None:
    lab.copy_in("bob", "/etc/some/where", b"\0\xff", 0o640)
    seen = lab.execute("bob", ["sh", "-c", "stat -c '%a %U' /etc/some/where; od -An -tx1 "
                               "/etc/some/where"], timeout=20).stdout.split()
    assert seen == ["640", "root", "00", "ff"]


PLACES = ("/usr/lib/ocf/resource.d/mailha", "/usr/lib/ocf/lib/mailha", "/usr/share/doc/mailha",
          "/usr/sbin/fence_bmc_redfish", "/usr/sbin/fence_ipmi", "/usr/sbin/fence_libvirt",
          "/usr/sbin/fence_racadm", "/usr/sbin/mailha",
          "/usr/lib/systemd/system/mailha-cyrus@.service",
          "/usr/lib/systemd/system/mailha-sync@.service", "/usr/share/man/man8/mailha.8.gz")
"""The paths of mailha on a node. The directories contain only mailha's files."""


def assert_package_is_installed(lab: Lab, node: str) -> None:
    """Assert that a node has all files of the package, unchanged, and no others."""
    def sh(script: str) -> str:
        return lab.execute(node, ["sh", "-euc", script], timeout=60).stdout

    assert sh("dpkg-query -W -f '${db:Status-Abbrev}${Package}' mailha") == "ii mailha"
    assert sh(f"dpkg --audit; dpkg --verify {' '.join(package.NAMES)}") == ""
    files = sh(f"find {' '.join(PLACES)} -type f ! -name '*.pyc'").splitlines()
    owners = sh(f"find {' '.join(PLACES)} -type f ! -name '*.pyc' -exec dpkg -S {{}} +")
    assert sorted(line.partition(": ")[2] for line in owners.splitlines()) == sorted(files)
    checkout = [*package.CHECKOUT.glob("lib/mailha/**/*.py"),
                *package.CHECKOUT.glob("lib/mailha/**/*.sh"),
                package.CHECKOUT / "lib/mailha/py.typed",
                *package.CHECKOUT.glob("lib/mailha/metadata/*.xml")]
    assert {f"{PLACES[1]}/{path.relative_to(package.CHECKOUT / 'lib/mailha')}"
            for path in checkout} == {path for path in files if path.startswith(PLACES[1] + "/")}


def test_node_has_exactly_the_files_of_the_package(lab: Lab) -> None:
    for node in ("alice", "bob"):
        assert_package_is_installed(lab, node)


def test_reinstall_upgrades_and_compiles_the_library(lab: Lab) -> None:
    lab.reinstall()
    for node in ("alice", "bob"):
        log = lab.execute(node, ["cat", "/var/log/dpkg.log"], timeout=20).stdout
        assert re.search(r" upgrade mailha:all \S+ \S+\n", log), log
        assert_package_is_installed(lab, node)
        tag = lab.execute(node, ["python3", "-c", "import sys; print(sys.implementation.cache_tag)"
                                 ], timeout=20).stdout.strip()
        listing = lab.execute(node, ["find", "/usr/lib/ocf/lib/mailha", "-name", "*.py", "-o",
                                     "-name", f"*.{tag}.pyc"], timeout=20).stdout.split()
        sources = {Path(path).stem for path in listing if path.endswith(".py")}
        compiled = {Path(path).name.split(".")[0] for path in listing if path.endswith(".pyc")}
        assert "errors" in sources and sources == compiled
        fresh = lab.execute(node, ["python3", "-c", (
            "import sys; sys.path.insert(0, '/usr/lib/ocf/lib'); sys.dont_write_bytecode = True\n"
            "import os, mailha.common.errors as e\n"
            "print(int.from_bytes(open(e.__cached__, 'rb').read()[8:12], 'little')"
            " == int(os.stat(e.__file__).st_mtime))")], timeout=20)
        assert fresh.stdout == "True\n"


def test_provision_adds_files_and_keeps_directory_modes(
        make_lab: MakeLab) -> None:
    def provision(node: str, disk: Path) -> None:
        (disk / "var/lib/mysql").mkdir(parents=True)
        (disk / "var/lib/mysql/note").write_text(f"this is {node}\n")

    new_lab = make_lab(provision=[provision])
    seen = new_lab.execute("bob",
                           ["sh", "-c", "cat /var/lib/mysql/note; stat -c %U /var/lib/mysql"],
                           timeout=20)
    assert seen.stdout == "this is bob\nmysql\n"


def test_labs_run_side_by_side_with_the_same_addresses(lab: Lab, make_lab: MakeLab) -> None:
    other = make_lab()
    other.execute("alice", ["touch", "/only-in-the-other"], timeout=20)
    assert lab.execute("alice", ["test", "-e", "/only-in-the-other"], timeout=20,
                       check=False).returncode == 1
    other.poweroff("alice")
    assert lab.status()["nodes"]["alice"]["power"] == "on"
    other.down()
    other.down()
    wait_for("no trace", lambda: not traces(other.name))
    assert lab.online("alice") == {"alice", "bob"}


@pytest.mark.parametrize("victims", ["supervisor", "supervisor and launcher"])
def test_a_killed_lab_leaves_nothing_running(make_lab: MakeLab, victims: str) -> None:
    new_lab = make_lab()
    new_lab.execute("alice", ["mount", "/dev/san-kopano", "/mnt"], timeout=20)
    supervisor = launcher.supervisor(new_lab.name)
    assert supervisor is not None and traces(new_lab.name)
    status = Path(f"/proc/{supervisor}/status").read_text()
    parent = int(status.split("PPid:")[1].split()[0])
    if victims != "supervisor":
        os.kill(parent, signal.SIGKILL)
    os.kill(supervisor, signal.SIGKILL)
    if victims != "supervisor":
        wait_for("its death", lambda: not new_lab.is_up())
        wait_for("free loop devices", lambda: not [trace for trace in traces(new_lab.name)
                                                   if "backing_file" in trace])
        new_lab.up()
        assert new_lab.online("bob") == {"alice", "bob"}
        new_lab.down()
    wait_for("no trace", lambda: not traces(new_lab.name))
    assert not new_lab.is_up()


def test_a_provision_that_fails_leaves_nothing(image: Path) -> None:
    def provision(node: str, disk: Path) -> None:
        raise ValueError("no such mail")

    new_lab = Lab(f"t{os.getpid()}-99", provision=[provision])
    with pytest.raises(ValueError, match="no such mail"):
        new_lab.up()
    assert traces(new_lab.name) == []


def test_sandbox_ends_with_its_creator(image: Path) -> None:
    script = ("import os, sys; sys.path.insert(0, sys.argv[1])\n"
              "from pathlib import Path\nfrom twonode.sandbox import Sandbox\n"
              "with Sandbox(Path(sys.argv[2])) as sandbox:\n"
              "    sandbox.door.popen(['sleep', '4712'])\n"
              "    print('started', flush=True)\n"
              "    os.kill(os.getpid(), 9)\n")
    lab_directory = Path(__file__).resolve().parents[2] / "lab"
    result = subprocess.run([sys.executable, "-c", script, str(lab_directory), str(image)],
                            stdout=subprocess.PIPE, timeout=60)
    assert (result.returncode, result.stdout) == (-9, b"started\n")
    wait_for("the end of the sandbox", lambda: not [
        path for path in Path("/proc").glob("[0-9]*/cmdline")
        if _read(path) == b"sleep\x004712\x00"])


def test_backing_file_system_is_used_on_an_overlay(image: Path) -> None:
    """The root of a container is an overlay."""
    program = Path(__file__).resolve().parents[2] / "lab/lab"
    script = ('mkdir "$1/u" "$1/w"; mount -t overlay overlay '
              '-o "lowerdir=/var,upperdir=$1/u,workdir=$1/w" /var; "$2" check; '
              'stat --file-system --format=%T /var /var/lib/mailha-lab /var/cache/mailha-lab')
    with tempfile.TemporaryDirectory(prefix=".container-", dir=plan.DATA) as directory:
        result = subprocess.run(["unshare", "--mount", "sh", "-euc", script, "sh", directory,
                                 program], stdout=subprocess.PIPE, timeout=60,
                                encoding="utf-8")
    assert result.stdout.splitlines() == ["this machine can run a lab", "overlayfs", "ext2/ext3",
                                          "ext2/ext3"]


def _read(path: Path) -> bytes:
    try:
        return path.read_bytes()
    except OSError:
        return b""
