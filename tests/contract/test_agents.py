# SPDX-License-Identifier: GPL-2.0-or-later
"""Every agent, as the tools of a cluster see it: schemas, ocf-tester, crm, pcs, crm_resource.

An agent is found by its executable, so a new one is tested by being there; it only has to be given
a value for each of its parameters below.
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

pytestmark = pytest.mark.releases

AGENTS = sorted(path.name for path in (Path(__file__).resolve().parents[2] / "agents").iterdir()
                if path.is_file())

PLACE = "/usr/lib/ocf/resource.d/mailha"

SUITE = os.environ.get("LAB_SUITE", "bookworm")

PCS_SCHEMA = "/usr/share/pcs/data/ocf-1.1.rng"
OCF_SCHEMA = "/usr/share/pacemaker/api/ocf-ra-1.1.rng"
"""Part of Pacemaker from version 3 on."""


VALID = "/document.xml validates\n"
"""What xmllint says of a good document."""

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
    "site-mounts": {},
    "site-services": {"part": "jobs"},
}
"""A good value for every parameter of every agent."""

NEEDED: Dict[str, Tuple[str, ...]] = {"config-sync": ("profile",),
                                      "cyrus": ("ip", "instance_root"), "postfix": ("queue_dir",)}
"""Parameters without which an agent refuses to start."""

WITHOUT_SOFTWARE = ("fencing-guard", "cyrus-storage")
"""Agents that can start on a bare machine. The others are given to ocf-tester in tests/lab."""

IMAPD_CONF = """\
configdirectory: /srv/cyrus/lib
proc_path: /run/cyrus/proc
mboxname_lockpath: /run/cyrus/lock
partition-default: /srv/cyrus/spool
"""

every_agent = pytest.mark.parametrize("agent", AGENTS)
one_agent = pytest.mark.parametrize("agent", [
    pytest.param(each, marks=[] if each == "kopano" else pytest.mark.matrix) for each in AGENTS])


@pytest.fixture(scope="module")
def machine() -> Iterator[Sandbox]:
    """A machine with the cluster's tools and the suite, without systemd and without a cluster."""
    if os.geteuid():
        pytest.skip("the sandbox needs root")
    with Sandbox(image.ensure(SUITE)) as sandbox:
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
    done = run(machine, f"{PLACE}/{agent}", "meta-data")
    assert (done.returncode, done.stderr) == (0, "")
    return done.stdout


def options(agent: str, form: str = "{}={}") -> List[str]:
    """Return a good value for every parameter, as arguments."""
    return [form.format(name, value) for name, value in VALUES[agent].items()]


def validates(machine: Sandbox, schema: str, document: str) -> Tuple[bool, str]:
    """Say whether a schema of the machine takes a document, and what it says of it."""
    machine.path("/document.xml").write_text(document)
    done = run(machine, "xmllint", "--noout", "--relaxng", schema, "/document.xml")
    return done.returncode == 0, done.stderr


@every_agent
def test_every_parameter_has_a_value_to_be_tested_with(machine: Sandbox, agent: str) -> None:
    root = ElementTree.fromstring(metadata(machine, agent))
    assert [element.get("name") for element in root.iter("parameter")] == list(VALUES[agent])


@every_agent
def test_the_meta_data_follow_the_specification(machine: Sandbox, agent: str) -> None:
    """As the schema has it that pcs asks, and Pacemaker's own."""
    schemas = [each for each in (PCS_SCHEMA, OCF_SCHEMA) if machine.path(each).exists()]
    assert schemas or SUITE == "bullseye"       # its pcs checks nothing by a schema
    for schema in schemas:
        assert validates(machine, schema, metadata(machine, agent)) == (True, VALID)


@every_agent
def test_nobody_is_told_that_this_needs_root(machine: Sandbox, agent: str) -> None:
    done = run(machine, "setpriv", "--reuid=nobody", "--regid=nogroup", "--clear-groups",
               "env", "OCF_RESOURCE_INSTANCE=test", f"{PLACE}/{agent}", "start")
    assert (done.returncode, done.stdout) == (4, "")
    assert done.stderr.startswith("ocf-exit-reason:start needs root")


@pytest.mark.parametrize("agent", WITHOUT_SOFTWARE)
@pytest.mark.parametrize("with_all", [False, True], ids=["zero", "all"])
def test_ocf_tester_has_nothing_against_it_with_zero_and_with_all_parameters(
        machine: Sandbox, agent: str, with_all: bool) -> None:
    arguments = [word for option in options(agent) for word in ("-o", option)] if with_all else []
    done = run(machine, "ocf-tester", "-n", "test", *arguments, f"{PLACE}/{agent}")
    said = done.stdout + done.stderr
    assert done.returncode == 0, said
    assert said.endswith(f"{PLACE}/{agent} passed all tests\n") and "* rc=" not in said


@one_agent
def test_crm_shows_every_parameter_and_every_action(machine: Sandbox, agent: str) -> None:
    done = run(machine, "crm", "ra", "info", f"ocf:mailha:{agent}")
    assert done.returncode == 0, done.stdout + done.stderr
    assert "ERROR" not in done.stdout + done.stderr
    check_shown(done.stdout, machine, agent)


@one_agent
def test_pcs_shows_every_parameter_and_every_action(machine: Sandbox, agent: str) -> None:
    done = run(machine, "pcs", "resource", "describe", f"ocf:mailha:{agent}", "--full")
    assert (done.returncode, done.stderr) == (0, "")
    check_shown(done.stdout, machine, agent)


def check_shown(page: str, machine: Sandbox, agent: str) -> None:
    """Find on a page what the meta-data say; the tools break its lines as they please."""
    root = ElementTree.fromstring(metadata(machine, agent))
    found = "".join(page.split())
    for element in [root, *root.iter("parameter")]:
        text = element.findtext("longdesc")
        assert text is not None and "".join(text.split()) in found
        assert str(element.get("name")) in found
    for action in root.iter("action"):
        if action.get("name") not in ("meta-data", "validate-all"):
            assert str(action.get("name")) in found and str(action.get("timeout")) in found


@one_agent
def test_crm_resource_takes_good_parameters_and_the_defaults(machine: Sandbox, agent: str) -> None:
    least = [f"--option={name}={VALUES[agent][name]}" for name in NEEDED.get(agent, ())]
    for arguments in (least, options(agent, "--option={}={}")):
        done = run(machine, "crm_resource", "--validate", "--class", "ocf", "--provider", "mailha",
                   "--agent", agent, *arguments)
        assert done.returncode == 0, done.stdout + done.stderr


@one_agent
@pytest.mark.parametrize("value", [     # crm_resource drops one with a newline
    "-x", pytest.param("two words'", marks=pytest.mark.matrix)])
def test_crm_resource_shows_what_is_wrong_with_a_parameter(
        machine: Sandbox, agent: str, value: str) -> None:
    for name in VALUES[agent]:
        # -V, or Pacemaker 2.0 keeps to itself what the agent said.
        done = run(machine, "crm_resource", "-V", "--validate", "--class", "ocf",
                   "--provider", "mailha", "--agent", agent, f"--option={name}={value}")
        said = done.stdout + done.stderr
        assert done.returncode == 6, said
        assert f"parameter {name}: " in said and "Traceback" not in said


@one_agent
def test_crm_ra_validate_takes_good_parameters_and_sorts_what_it_is_told(
        machine: Sandbox, agent: str) -> None:
    done = run(machine, "crm", "ra", "validate", f"ocf:mailha:{agent}", *options(agent))
    assert done.returncode == 0, done.stdout + done.stderr
    # What it is told of the others, crm_resource shows.
    for name in list(VALUES[agent])[:1]:
        done = run(machine, "crm", "ra", "validate", f"ocf:mailha:{agent}", f"{name}=-x")
        said = done.stdout + done.stderr
        assert done.returncode != 0 and "ERROR" in said and f"parameter {name}: " in said


# The agents of the site

SITE = contents.Contents("mail", mounts={"/var/vmail": "/srv/cyrus/var/vmail"},
                         machine=["/var/vmail/backup"])


def call(machine: Sandbox, agent: str, *actions: str) -> List[int]:
    """Return the exit code of each action. The monitor is a probe."""
    return [run(machine, "env", "OCF_RESOURCE_INSTANCE=site", "OCF_RESKEY_CRM_meta_on_node=alice",
                "OCF_RESKEY_CRM_meta_timeout=60000", f"{PLACE}/{agent}", action).returncode
            for action in actions]


@pytest.fixture
def site(machine: Sandbox) -> Iterator[Path]:
    """The file with the list of what moves, and a message on the mail disk."""
    run(machine, "sh", "-ec", "mkdir -p /etc/mailha /srv/cyrus/var/vmail /var/vmail/backup; "
        "touch /srv/cyrus/var/vmail/message /var/vmail/backup/dump").check_returncode()
    machine.path(contents.FILE).write_text(SITE.to_json())
    yield machine.path(contents.FILE)
    machine.path(contents.FILE).unlink(missing_ok=True)


@pytest.mark.parametrize("agent", ["site-mounts", "site-services"])
def test_a_node_without_the_list_cannot_start_the_site_and_is_not_fenced(
        machine: Sandbox, agent: str) -> None:
    assert call(machine, agent, "monitor", "start", "stop", "monitor") == [7, 5, 0, 7]


def test_site_mounts_shows_the_mail_disk_and_what_belongs_to_the_machine(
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
