# SPDX-License-Identifier: GPL-2.0-or-later
"""Every agent, as the tools of a cluster see it: schemas, ocf-tester, crm, pcs, crm_resource.

The tests find each agent by its executable. A new agent only needs an entry in VALUES.
"""

from __future__ import annotations

import contextlib
import functools
import os
import stat
import subprocess
from pathlib import Path
from typing import Dict, Iterator, List, Tuple
from xml.etree import ElementTree

import pytest

from mailha.services import contents
from twonode import image
from twonode.loop import LoopDevice
from twonode.sandbox import Sandbox

pytestmark = pytest.mark.each_debian

AGENTS = sorted(path.name for path in (Path(__file__).resolve().parents[2] / "agents").iterdir()
                if path.is_file())

AGENT_DIR = "/usr/lib/ocf/resource.d/mailha"

SUITE = os.environ.get("LAB_SUITE", "bookworm")

PCS_SCHEMA = "/usr/share/pcs/data/ocf-1.1.rng"
OCF_SCHEMA = "/usr/share/pacemaker/api/ocf-ra-1.1.rng"
"""Part of Pacemaker from version 3 on."""


VALID = "/document.xml validates\n"
"""The output of xmllint for a valid document."""

LIMIT = 120.0
"""Seconds that any tool may take on a busy machine."""

VALUES: Dict[str, Dict[str, str]] = {
    "bluemind": {"services": "core nginx tika", "optional_services": "tika", "version": "4.9",
                 "data_dir": "/srv/bm-docs", "shared_dirs": "/srv/bm-docs /srv/cyrus",
                 "require_mount": "false", "config_dir": "/etc/bm", "update_timeout": "10min",
                 "require_stonith": "false", "manual_node": "alice"},
    "config-sync": {"profile": "cyrus", "include": "/etc/aliases /etc/nginx/",
                    "exclude": "/etc/nginx/conf.d/local*", "peers": "bob",
                    "generation_dir": "/srv/cyrus", "apply_sysctl": "true"},
    "cyrus": {"ip": "192.0.2.11", "instance_root": "/srv/server1",
              "imapd_conf": "/srv/server1/etc/imapd.conf",
              "cyrus_conf": "/srv/server1/etc/cyrus.conf", "binary_dir": "/usr/lib/cyrus/bin",
              "data_dir": "/srv/server1/data", "require_mount": "false", "user": "cyrus",
              "manager": "direct", "require_stonith": "false", "manual_node": "alice"},
    "cyrus-storage": {"policy": "split", "imapd_conf": "/etc/imapd.conf",
                      "partitions_file": "/etc/cyrus-partitions", "profile": "cyrus",
                      "paths": "/srv/cyrus", "device": "/dev/cyrus", "require_mount": "true"},
    "fencing-guard": {"manual_node": "alice"},
    "dovecot": {"require_mount": "false", "require_stonith": "false", "manual_node": "alice"},
    "kopano": {"services": "server spooler dagent", "optional_services": "spooler",
               "data_dir": "/srv/kopano", "require_mount": "false", "config_dir": "/etc/kopano",
               "binary_dir": "/usr/sbin", "manager": "direct", "require_stonith": "false",
               "manual_node": "alice"},
    "mariadb": {"unit": "mysql", "socket": "/run/mysqld/mysqld.sock"},
    "postfix": {"queue_dir": "/srv/cyrus/postfix", "require_stonith": "false",
                "manual_node": "alice"},
    "address-command": {"ip": "192.0.2.10", "command": "/bin/true", "move_timeout": "60s",
                        "outside_test": "true"},
    "clients": {"part": "wake", "directory": "/srv/cyrus", "addresses": "192.0.2.10",
                "ports": "143,993", "rate": "50"},
    "site-mounts": {"kill_after": "2s"},
    "site-services": {"part": "jobs"},
}
"""A valid value for every parameter of every agent."""

NEEDED: Dict[str, Tuple[str, ...]] = {"address-command": ("ip", "command"),
                                      "config-sync": ("profile",),
                                      "cyrus": ("ip", "instance_root"), "postfix": ("queue_dir",)}
"""Parameters without which an agent refuses to start."""

WITHOUT_SOFTWARE = ("fencing-guard", "cyrus-storage", "clients")
"""Agents that can start on a bare machine. tests/lab runs ocf-tester on the others."""

IMAPD_CONF = """\
configdirectory: /srv/cyrus/lib
proc_path: /run/cyrus/proc
mboxname_lockpath: /run/cyrus/lock
partition-default: /srv/cyrus/spool
"""

every_agent = pytest.mark.parametrize("agent", AGENTS)
one_agent = pytest.mark.parametrize("agent", [
    pytest.param(agent, marks=[] if agent == "kopano" else pytest.mark.weekly)
    for agent in AGENTS])


@pytest.fixture(scope="module")
def machine() -> Iterator[Sandbox]:
    """A machine with the cluster's tools and the suite, without systemd and without a cluster."""
    if os.geteuid():
        pytest.skip("the sandbox needs root")
    with Sandbox(image.ensure(SUITE)) as sandbox:
        if SUITE == image.TESTING:
            # crm_resource of Pacemaker 3.0.1 aborts without the system's D-Bus.
            run(sandbox, "sh", "-ec", "mkdir -p /run/dbus; dbus-uuidgen --ensure; "
                "dbus-daemon --system --fork").check_returncode()
        with storage_for_cyrus(sandbox):
            yield sandbox


@contextlib.contextmanager
def storage_for_cyrus(sandbox: Sandbox) -> Iterator[None]:
    """Give the machine a disk for Cyrus, and the configuration that names it."""
    file = sandbox.scratch / "cyrus"
    with open(file, "wb") as empty:
        empty.truncate(16 << 20)
    with contextlib.closing(LoopDevice(file, sandbox.path("/dev"))) as device:
        name = f"loop{device.number}"
        with contextlib.suppress(FileExistsError):
            os.mknod(sandbox.path(f"/dev/{name}"), stat.S_IFBLK | 0o600, device.device)
        sandbox.path("/dev/cyrus").symlink_to(name)
        sandbox.path("/etc/imapd.conf").write_text(IMAPD_CONF)
        run(sandbox, "sh", "-ec", "mkfs.ext4 -q /dev/cyrus; mkdir /srv/cyrus; "
            "mount /dev/cyrus /srv/cyrus").check_returncode()
        yield


def run(machine: Sandbox, *argv: str) -> subprocess.CompletedProcess[str]:
    """Run a tool on the machine."""
    return machine.run(argv, timeout=LIMIT)


@functools.lru_cache(maxsize=None)
def metadata(machine: Sandbox, agent: str) -> str:
    """Return the meta-data as root reads them."""
    result = run(machine, f"{AGENT_DIR}/{agent}", "meta-data")
    assert (result.returncode, result.stderr) == (0, "")
    return result.stdout


def options(agent: str, form: str = "{}={}") -> List[str]:
    """Return a valid value for every parameter, as arguments."""
    return [form.format(name, value) for name, value in VALUES[agent].items()]


def validates(machine: Sandbox, schema: str, document: str) -> Tuple[bool, str]:
    """Return whether a document is valid by a schema on the machine, and xmllint's output."""
    machine.path("/document.xml").write_text(document)
    result = run(machine, "xmllint", "--noout", "--relaxng", schema, "/document.xml")
    return result.returncode == 0, result.stderr


@every_agent
def test_every_parameter_has_a_test_value(machine: Sandbox, agent: str) -> None:
    root = ElementTree.fromstring(metadata(machine, agent))
    assert [element.get("name") for element in root.iter("parameter")] == list(VALUES[agent])


@every_agent
def test_the_meta_data_follow_the_specification(machine: Sandbox, agent: str) -> None:
    """Validate against the schema of pcs and that of Pacemaker."""
    schemas = [schema for schema in (PCS_SCHEMA, OCF_SCHEMA) if machine.path(schema).exists()]
    assert schemas or SUITE == "bullseye"       # its pcs has no schema
    for schema in schemas:
        assert validates(machine, schema, metadata(machine, agent)) == (True, VALID)


@every_agent
def test_start_needs_root(machine: Sandbox, agent: str) -> None:
    result = run(machine, "setpriv", "--reuid=nobody", "--regid=nogroup", "--clear-groups",
                 "env", "OCF_RESOURCE_INSTANCE=test", f"{AGENT_DIR}/{agent}", "start")
    assert (result.returncode, result.stdout) == (4, "")
    assert result.stderr.startswith("ocf-exit-reason:start must run as root")


@pytest.mark.parametrize("agent", WITHOUT_SOFTWARE)
@pytest.mark.parametrize("with_all", [False, True], ids=["zero", "all"])
def test_ocf_tester_passes(
        machine: Sandbox, agent: str, with_all: bool) -> None:
    arguments = [word for option in options(agent) for word in ("-o", option)] if with_all else []
    result = run(machine, "ocf-tester", "-n", "test", *arguments, f"{AGENT_DIR}/{agent}")
    output = result.stdout + result.stderr
    assert result.returncode == 0, output
    assert output.endswith(f"{AGENT_DIR}/{agent} passed all tests\n") and "* rc=" not in output


@one_agent
def test_crm_shows_every_parameter_and_every_action(machine: Sandbox, agent: str) -> None:
    result = run(machine, "crm", "ra", "info", f"ocf:mailha:{agent}")
    assert result.returncode == 0, result.stdout + result.stderr
    assert "ERROR" not in result.stdout + result.stderr
    check_shown(result.stdout, machine, agent)


@one_agent
def test_pcs_shows_every_parameter_and_every_action(machine: Sandbox, agent: str) -> None:
    result = run(machine, "pcs", "resource", "describe", f"ocf:mailha:{agent}", "--full")
    assert (result.returncode, result.stderr) == (0, "")
    check_shown(result.stdout, machine, agent)


def check_shown(page: str, machine: Sandbox, agent: str) -> None:
    """Assert that a page contains the meta-data. Ignore whitespace: the tools wrap lines."""
    root = ElementTree.fromstring(metadata(machine, agent))
    shown = "".join(page.split())
    for element in [root, *root.iter("parameter")]:
        text = element.findtext("longdesc")
        assert text is not None and "".join(text.split()) in shown
        assert str(element.get("name")) in shown
    for action in root.iter("action"):
        if action.get("name") not in ("meta-data", "validate-all"):
            assert str(action.get("name")) in shown and str(action.get("timeout")) in shown


@one_agent
def test_crm_resource_accepts_valid_parameters(machine: Sandbox, agent: str) -> None:
    required = [f"--option={name}={VALUES[agent][name]}" for name in NEEDED.get(agent, ())]
    for arguments in (required, options(agent, "--option={}={}")):
        result = run(machine, "crm_resource", "--validate", "--class", "ocf", "--provider",
                     "mailha",
                     "--agent", agent, *arguments)
        assert result.returncode == 0, result.stdout + result.stderr


@one_agent
@pytest.mark.parametrize("value", [     # crm_resource drops one with a newline
    "-x", pytest.param("two words'", marks=pytest.mark.weekly)])
def test_crm_resource_reports_an_invalid_parameter(
        machine: Sandbox, agent: str, value: str) -> None:
    for name in VALUES[agent]:
        # Without -V, Pacemaker 2.0 does not print the agent's output.
        result = run(machine, "crm_resource", "-V", "--validate", "--class", "ocf",
                     "--provider", "mailha", "--agent", agent, f"--option={name}={value}")
        output = result.stdout + result.stderr
        assert result.returncode == 6, output
        assert f"parameter {name}: " in output and "Traceback" not in output


@one_agent
def test_crm_ra_validate_accepts_only_valid_parameters(
        machine: Sandbox, agent: str) -> None:
    result = run(machine, "crm", "ra", "validate", f"ocf:mailha:{agent}", *options(agent))
    assert result.returncode == 0, result.stdout + result.stderr
    # One parameter is enough: the test of crm_resource covers the others.
    for name in list(VALUES[agent])[:1]:
        result = run(machine, "crm", "ra", "validate", f"ocf:mailha:{agent}", f"{name}=-x")
        output = result.stdout + result.stderr
        assert result.returncode != 0 and "ERROR" in output and f"parameter {name}: " in output


# The agents of the site

SITE = contents.Contents("mail", mounts={"/var/vmail": "/srv/cyrus/var/vmail"},
                         machine=["/var/vmail/backup"])


def call(machine: Sandbox, agent: str, *actions: str) -> List[int]:
    """Return the exit code of each action. The monitor is a probe."""
    return [run(machine, "env", "OCF_RESOURCE_INSTANCE=site", "OCF_RESKEY_CRM_meta_on_node=alice",
                "OCF_RESKEY_CRM_meta_timeout=60000", f"{AGENT_DIR}/{agent}", action).returncode
            for action in actions]


@pytest.fixture
def site(machine: Sandbox) -> Iterator[Path]:
    """Create the site's contents file, and a message on the mail disk."""
    run(machine, "sh", "-ec", "mkdir -p /etc/mailha /srv/cyrus/var/vmail /var/vmail/backup; "
        "touch /srv/cyrus/var/vmail/message /var/vmail/backup/dump").check_returncode()
    machine.path(contents.FILE).write_text(SITE.to_json())
    yield machine.path(contents.FILE)
    machine.path(contents.FILE).unlink(missing_ok=True)


@pytest.mark.parametrize("agent", ["site-mounts", "site-services"])
def test_missing_contents_file_fails_start_but_not_stop(
        machine: Sandbox, agent: str) -> None:
    assert call(machine, agent, "monitor", "start", "stop", "monitor") == [7, 5, 0, 7]


def test_site_mounts_shows_mail_disk_and_local_directories(
        machine: Sandbox, site: Path) -> None:
    def files() -> List[str]:
        return sorted(run(machine, "find", "/var/vmail", "-type", "f").stdout.split())

    assert call(machine, "site-mounts", "monitor", "start", "start", "monitor") == [7, 0, 0, 0]
    assert files() == ["/var/vmail/backup/dump", "/var/vmail/message"]
    site.unlink()       # the stop must not need it
    assert call(machine, "site-mounts", "stop", "monitor") == [0, 7]
    assert files() == ["/var/vmail/backup/dump"] and "vmail" not in run(machine, "mount").stdout


def test_site_mounts_refuses_a_mail_disk_that_is_not_mounted(machine: Sandbox, site: Path) -> None:
    site.write_text(SITE.to_json().replace("/srv/cyrus", "/var/lib/mailha-disk"))
    assert call(machine, "site-mounts", "monitor", "start", "stop") == [7, 1, 0]
