# SPDX-License-Identifier: GPL-2.0-or-later
"""The node files of the examples are accepted by their programs, and their addresses agree.

A wrong address in one of ten files would go unnoticed until the first failover.
"""

from __future__ import annotations

import re
import shutil
from pathlib import Path
from typing import List

import pytest

from twonode.sandbox import Sandbox

EXAMPLES = Path(__file__).resolve().parents[2] / "examples"
DOCS = EXAMPLES.parent / "docs"
COMMON = EXAMPLES / "nodes"
FILES = EXAMPLES / "kopano-shared-storage/nodes"
CLUSTERS = sorted([*EXAMPLES.glob("*/*.crm"), *EXAMPLES.glob("*/*.pcs.sh")])

LIMIT = 60.0
"""Seconds for one command."""

# The database's address is secondary in its network, so the kernel uses the node's as the source.
NETWORK = ("ip address add 203.0.113.25/24 dev lo && ip address add 203.0.113.101/24 dev lo && "
           "ip address add 192.0.2.25/24 dev lo")


@pytest.fixture(scope="module")
def bob(sandbox: Sandbox) -> Sandbox:
    """A machine with bob's addresses, that of the database among them."""
    shutil.copytree(EXAMPLES, sandbox.path("/examples"))
    sandbox.run(["sh", "-ec", NETWORK], timeout=LIMIT, check=True)
    sandbox.path("/var/lib/corosync").mkdir(exist_ok=True)      # Debian 14 leaves that to the unit
    return sandbox


def value(name: str, key: str) -> str:
    """Return the value of a key of one of the nodes' files."""
    values = re.findall(rf"^{re.escape(key)}\s*=\s*(.+)$", (FILES / name).read_text(), re.MULTILINE)
    assert len(values) == 1, f"{name} has {key} {len(values)} times"
    return str(values[0])


def address(resource: str) -> str:
    """Return the address that every cluster configuration gives to `resource`."""
    addresses = {match.group(1) for cluster in CLUSTERS for match in re.finditer(
        rf"{resource} ocf:heartbeat:IPaddr2 \\\n\s+(?:params )?ip=(\S+)", cluster.read_text())}
    assert len(addresses) == 1, f"{resource} has the addresses {addresses}"
    return addresses.pop()


def code(path: Path) -> str:
    """Return a file without its comments."""
    return "\n".join(line for line in path.read_text().splitlines()
                     if not line.lstrip().startswith(("#", "--", "//")))


def test_kopano_and_mariadb_use_the_same_address() -> None:
    database = address("mysql_ip")
    assert value("server.cfg", "mysql_host") == database
    assert value("mariadb.cnf", "bind-address") == database


def test_mariadb_uses_the_disk_that_the_cluster_mounts() -> None:
    texts = [text for text in map(code, CLUSTERS) if " mysql_fs ocf:heartbeat:Filesystem" in text]
    assert texts and all(f" directory={value('mariadb.cnf', 'datadir')} " in text for text in texts)


def test_kopano_clients_use_the_floating_address() -> None:
    kopano = address("kopano_ip")
    assert value("server.cfg", "server_listen").split() == [f"{kopano}:236", "127.0.0.1:236"]
    assert value("dagent.cfg", "lmtp_listen") == f"{kopano}:2003"
    assert value("main.cf", "virtual_transport") == f"lmtp:[{kopano}]:2003"
    assert f'"http://{kopano}:236/"' in code(FILES / "webapp-config.php")


@pytest.mark.parametrize("name", ["server.cfg", "dagent.cfg"])
def test_no_option_of_another_kopano_release_is_set(name: str) -> None:
    """kopano-server 8.7 exits on server_bind."""
    assert not re.search(r"^\s*(server_bind|server_tcp|lmtp_port|\w+_enable|\w+_port)\b",
                         code(FILES / name).replace("mysql_port", ""), re.MULTILINE)


@pytest.mark.parametrize("cluster", CLUSTERS, ids=lambda path: f"{path.parent.name}/{path.name}")
def test_cluster_configuration_has_no_password(cluster: Path) -> None:
    assert not re.search(r"\b(password|passwd|passw)=", code(cluster))


@pytest.mark.parametrize("cluster", CLUSTERS, ids=lambda path: f"{path.parent.name}/{path.name}")
def test_no_configuration_ignores_the_loss_of_quorum(cluster: Path) -> None:
    assert set(re.findall(r"no-quorum-policy=(\w+)", code(cluster))) <= {"suicide"}


def test_no_script_changes_a_running_cluster_command_by_command() -> None:
    """All scripts have the beginning that test_printed_commands.py runs."""
    beginnings = set()
    for script in EXAMPLES.glob("*/*.pcs.sh"):
        beginning, _, commands = code(script).partition('cluster() { pcs -f "$file" "$@"; }')
        beginnings.add(beginning)
        assert commands and not re.search(r"\bpcs (?!--version)", commands), script
    assert len(beginnings) == 1


DEVICES = re.compile(r"^(?:primitive \S+ stonith:|cluster stonith create \S+ )(\w+) .*(?:\n .*)*",
                     re.MULTILINE)
"""A fence device, for crmsh and for pcs."""


def test_fence_device_has_least_privilege_and_is_never_banned() -> None:
    """A BMC that was busy three times must not take the device off its only node."""
    devices = [match for cluster in CLUSTERS for match in DEVICES.finditer(cluster.read_text())]
    assert len(devices) > 40
    for device in devices:
        assert "migration-threshold=INFINITY failure-timeout=2min" in device.group(), device.group()
        assert device.group(1) != "fence_ipmi" or " privlvl=operator " in device.group()


def test_all_clusters_have_the_same_migration_threshold() -> None:
    tries = {str(cluster): re.findall(r"migration-threshold=(\d+)", code(cluster))
             for cluster in CLUSTERS if cluster.name.startswith(("cluster.", "ring."))}
    assert len(tries) > 10 and all(thresholds == ["3"] for thresholds in tries.values()), tries


RING = EXAMPLES / "cyrus-buddies/nodes/corosync-ring.conf"


@pytest.mark.parametrize("path, quorum", [
    (COMMON / "corosync.conf", "two_node: 1"), (RING, "last_man_standing: 1")],
    ids=lambda value: getattr(value, "stem", ""))
def test_corosync_accepts_its_file_and_its_quorum(bob: Sandbox, path: Path, quorum: str) -> None:
    text = path.read_text().replace("to_stderr: no", "to_stderr: yes")
    bob.path("/etc/corosync/corosync.conf").write_text(text)
    bob.run(["corosync-keygen", "-l", "-k", "/etc/corosync/authkey"], timeout=LIMIT, check=True)
    result = bob.run(["corosync", "-t"], timeout=LIMIT)
    assert result.returncode == 0, result.stderr
    assert re.search(rf"^\s+{quorum}$", text, re.MULTILINE)
    bob.path("/etc/corosync/corosync.conf").write_text(text.replace("203.0.113.25", "198.51.100.1"))
    assert bob.run(["corosync", "-t"], timeout=LIMIT).returncode != 0


def test_corosync_accepts_the_quorum_device_of_the_ring(bob: Sandbox) -> None:
    page = (DOCS / "cyrus-buddies.md").read_text()
    [block] = re.findall(r"```\n(quorum \{.*?\n\})\n```", page, re.DOTALL)
    text = re.sub(r"^quorum \{.*?^\}", block, RING.read_text(), flags=re.DOTALL | re.MULTILINE)
    assert "device {" in text
    bob.path("/etc/corosync/corosync.conf").write_text(
        text.replace("to_stderr: no", "to_stderr: yes"))
    bob.run(["corosync-keygen", "-l", "-k", "/etc/corosync/authkey"], timeout=LIMIT, check=True)
    result = bob.run(["corosync", "-t"], timeout=LIMIT)
    assert result.returncode == 0, result.stderr


def test_the_ring_has_the_nodes_of_its_configuration_and_all_links() -> None:
    ring = RING.read_text()
    crm = (EXAMPLES / "cyrus-buddies/ring.crm").read_text()
    names = re.findall(r"^\s+name: (\w+)$", ring, re.MULTILINE)
    assert names == sorted(set(re.findall(r" node=(\w+)", crm)))
    for link in (0, 1):
        assert len(set(re.findall(rf"ring{link}_addr: (\S+)", ring))) == len(names)


DRBD = EXAMPLES / "drbd/nodes/global_common.conf"

FOR_DRBD_9 = "sed -i 's/# DRBD 9: //; /# DRBD 8.4$/d' /etc/drbd.d/*"


def dry_run(bob: Sandbox, host: str, release: str, *files: Path) -> str:
    """Return the commands that drbdadm of a release would run on `host`."""
    tool = "/lib/drbd/drbdadm-84" if release == "8.4" else f"{FOR_DRBD_9}; drbdadm"
    names = " ".join(f"/examples/{path.relative_to(EXAMPLES)}" for path in (DRBD, *files))
    result = bob.run(["unshare", "--uts", "--mount", "sh", "-ec",
                      f"hostname {host}; mount -t tmpfs none /etc/drbd.d; cp {names} /etc/drbd.d; "
                      f"{tool} --dry-run adjust all"], timeout=LIMIT)
    assert result.returncode == 0 \
        and "--fencing=resource-and-stonith" in result.stdout, result.stderr
    assert "--c-min-rate=20M" in result.stdout
    return result.stdout


@pytest.mark.parametrize("release", ["8.4", "9"])
@pytest.mark.parametrize("host", ["bob", "alice"])
def test_drbdadm_reads_both_resources_of_kopano(bob: Sandbox, host: str, release: str) -> None:
    calls = dry_run(bob, host, release, *(EXAMPLES / "kopano-drbd/nodes").iterdir())
    for resource, minor, disk, port in (("mysql", 0, "sdb1", 7788), ("kopano", 1, "sdb2", 7799)):
        assert f"attach {minor} /dev/{disk} " in calls
        assert re.search(rf"(connect|new-path) {resource} .*ipv4:192\.0\.2\.\d+:{port} ", calls)


@pytest.mark.parametrize("release", ["8.4", "9"])
def test_drbdadm_reads_the_resource_of_cyrus_and_bluemind(bob: Sandbox, release: str) -> None:
    calls = dry_run(bob, "bob", release, EXAMPLES / "drbd/nodes/mail.res")
    for minor, disk in ((0, "sdb1"), (1, "sdb2")):
        assert f"attach {minor} /dev/{disk} " in calls
    assert FOR_DRBD_9 in (DOCS / "drbd.md").read_text()


def test_grants_allow_only_the_kopano_database(bob: Sandbox) -> None:
    bob.run(["sh", "-ec", """
        cd /examples/kopano-shared-storage/nodes
        cp mariadb.cnf /etc/mysql/mariadb.conf.d/99-cluster.cnf
        install -d -o mysql -g mysql /run/mysqld /var/lib/mysql
        mkdir -p /var/lib/mysql/lost+found /var/lib/mysql/.Filesystem_status
        mariadb-install-db --user=mysql --skip-test-db >/dev/null
        mariadbd --user=mysql --pid-file=/run/mysqld/own.pid </dev/null >/mariadb.log 2>&1 &
        for try in $(seq 600); do
            mariadb-admin ping >/dev/null 2>&1 && exit 0
            sleep 0.1
        done
        cat /mariadb.log >&2; exit 1
    """], timeout=2 * LIMIT, check=True)
    bob.run(["mariadb"], timeout=LIMIT, check=True, input=(FILES / "grants.sql").read_text())
    assert kopano(bob, "SHOW DATABASES") == ["information_schema"]      # lost+found is none
    assert kopano(bob, "CREATE DATABASE kopano; SELECT user()") == ["kopano@203.0.113.25"]
    assert "Access denied" in kopano(bob, "CREATE DATABASE other")[-1]
    assert "denied" in kopano(bob, "SELECT user FROM mysql.user")[-1]
    bob.run(["mariadb-admin", "shutdown"], timeout=LIMIT, check=True)


def kopano(bob: Sandbox, statement: str) -> List[str]:
    """Run a statement as kopano-server's database user, and return the output lines."""
    result = bob.run(["mariadb", "--batch", "--skip-column-names",
                      f"--host={value('server.cfg', 'mysql_host')}",
                      f"--user={value('server.cfg', 'mysql_user')}",
                      f"--password={value('server.cfg', 'mysql_password')}", "-e", statement],
                     timeout=LIMIT)
    return (result.stdout + result.stderr).strip().splitlines()


def test_apache_agent_finds_the_status_page(bob: Sandbox) -> None:
    shutil.copy(FILES / "server-status.conf", bob.path("/etc/apache2/conf-enabled"))
    bob.run(["systemd-tmpfiles", "--create", "-"], timeout=LIMIT, check=True,
            input=(FILES / "apache-directory.conf").read_text())
    parameters = dict(re.findall(r"(configfile|statusurl)=(\S+)",
                                 (EXAMPLES / "kopano-shared-storage/cluster.crm").read_text()))
    environment = {"OCF_ROOT": "/usr/lib/ocf", "OCF_RESOURCE_INSTANCE": "apache",
                   **{f"OCF_RESKEY_{name}": text for name, text in parameters.items()}}
    bob.path("/run/lock").mkdir(exist_ok=True)      # which a running systemd would have made
    agent = "/usr/lib/ocf/resource.d/heartbeat/apache"
    for action in ("start", "monitor", "stop"):
        result = bob.run(["sh", "-c", f"exec {agent} {action} </dev/null >/apache.log 2>&1"],
                         timeout=LIMIT, environment=environment)
        assert result.returncode == 0, f"{action}: {bob.path('/apache.log').read_text()}"


def test_systemd_accepts_the_mariadb_drop_in(bob: Sandbox) -> None:
    place = bob.path("/etc/systemd/system/mariadb.service.d")
    place.mkdir(parents=True, exist_ok=True)
    shutil.copy(FILES / "mariadb-needs-mount.conf", place)
    result = bob.run(["systemd-analyze", "verify", "mariadb.service"], timeout=LIMIT)
    assert "needs-mount.conf" not in result.stdout + result.stderr


def test_files_have_a_licence_and_links_are_valid() -> None:
    pages = sorted(EXAMPLES.rglob("*.md"))
    assert len(pages) >= 6
    for path in (path for path in EXAMPLES.rglob("*") if path.is_file() and path.suffix != ".pyc"):
        assert "SPDX-License-Identifier: GPL-2.0-or-later" in path.read_text(), path
    for page in pages:
        for link in re.findall(r"\]\(([^)]+)\)", page.read_text()):
            file, _, heading = link.partition("#")
            to = page.parent / file if file else page
            assert to.exists(), f"{page}: {link}"
            headings = [re.sub(r"[^\w -]", "", line.lower()).strip().replace(" ", "-")
                        for line in to.read_text().splitlines() if line.startswith("#")] \
                if heading else []
            assert not heading or heading in headings, f"{page}: {link}"
