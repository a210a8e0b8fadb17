# SPDX-License-Identifier: GPL-2.0-or-later
"""The lab's BlueMind stand-in treats systemd and its disk as the real BlueMind does.

The expectations were measured with real units, or read in BlueMind's source. No agent is involved.
"""

from __future__ import annotations

import re
from typing import Dict, Generator, List

import pytest
from bluemind_nodes import Node
from waiting import wait_for

from bluemind.layout import DATA, USERS
from bluemind.standin import core, installed, mail

pytestmark = pytest.mark.tools


@pytest.fixture
def node(bluemind_machines: Dict[str, Node], request: pytest.FixtureRequest
         ) -> Generator[Node, None, None]:
    """Return a node with its disk mounted and nothing running; reset it afterwards."""
    machine = bluemind_machines[getattr(request, "param", "target")]
    machine.mount()
    yield machine
    machine.reset()
    # Later tests share the node: they need a database of the installed version, and no old mail.
    machine.sh(f"rm -rf {installed.SCHEMA} {mail.BODIES} {mail.INBOXES}")
    machine.unmount()


def units(node: Node) -> List[str]:
    """Return its units in the order in which an administrator would start them."""
    names = list(node.release.names)
    if node.release.has_cyrus:
        names.append("bm-cyrus-imapd")
    return [node.release.database, *names, "postfix", "bm-nginx"]


def start_all(node: Node) -> None:
    """Start every unit by name, and wait until bm-core is ready."""
    node.sh(f"systemctl start {' '.join(units(node))}")
    wait_for("core to run", lambda: node.state() == "CORE_STATE_RUNNING")


def is_active(node: Node, unit: str) -> str:
    """Return the state of a unit in systemd, such as "active"."""
    return node.sh(f"systemctl is-active {unit}", check=False).strip()


def test_starting_the_target_succeeds_with_dead_members(node: Node) -> None:
    node.sh("systemctl start postgresql")
    node.command("bm-eas", exit_at_start=7)
    node.sh("systemctl start bluemind.target")
    assert (is_active(node, "bluemind.target"), is_active(node, "bm-eas")) == ("active", "failed")


def test_stopping_the_target_returns_while_its_members_still_write(node: Node) -> None:
    node.command("bm-core", stop_seconds=5)
    start_all(node)
    node.sh("systemctl start bluemind.target; systemctl stop bluemind.target")
    assert is_active(node, "bm-core") == "deactivating"
    assert is_active(node, "bm-node") == "active"
    wait_for("their exit", lambda: is_active(node, "bm-node") == "inactive")


@pytest.mark.parametrize("node", ["five"], indirect=True)
def test_two_crashes_in_30_s_leave_service_dead_in_v5(node: Node) -> None:
    node.sh("systemctl start bm-tika")
    node.sh("systemctl kill --kill-who=main --signal=KILL bm-tika")
    wait_for("the restart", lambda: is_active(node, "bm-tika") == "active" and node.sh(
        "systemctl show -p NRestarts --value bm-tika").strip() == "1")
    node.sh("systemctl kill --kill-who=main --signal=KILL bm-tika")
    wait_for("its exit", lambda: is_active(node, "bm-tika") == "failed")
    assert node.sh("systemctl start bluemind.target; systemctl is-active bm-tika",
                   check=False).strip() == "failed"


@pytest.mark.parametrize("node", ["three"], indirect=True)
def test_killed_service_stays_active_in_systemd_in_v3(node: Node) -> None:
    node.sh("systemctl start bm-tika")
    wait_for("its pid", lambda: node.sh("cat /var/run/bm-tika.pid", check=False).strip())
    node.sh("kill -9 $(cat /var/run/bm-tika.pid)")
    wait_for("its exit", lambda: not node.sh("pgrep -f '[t]ika.server.tika'", check=False))
    assert is_active(node, "bm-tika") == "active"


def test_writes_below_mount_points_without_its_disk(node: Node) -> None:
    """The guards and the mount check exist to prevent this."""
    node.unmount()
    node.sh("systemctl start bm-core bm-ysnp", check=False)
    wait_for("its files", lambda: node.sh("ls /var/spool/bm-docs /var/spool/bm-hollowed"))
    node.sh("systemctl stop bm-core bm-ysnp; rm -rf "
            + " ".join(f"/var/{name}/*" for name in DATA if "bm-" in name))


def test_bmctl_status_fails_for_services_that_run_without_the_target(node: Node) -> None:
    start_all(node)
    node.sh("systemctl is-active bm-core && ! bmctl status")


SMTP = """
import smtplib, sys
client = smtplib.SMTP("127.0.0.1")
client.ehlo()
client.mail("a@example.org")
print(client.rcpt(sys.argv[1])[0])
"""


@pytest.mark.parametrize("node", ["five"], indirect=True)
def test_postfix_defers_mail_until_the_database_has_the_new_build(node: Node) -> None:
    def reply() -> int:
        return int(node.lab.execute(node.name, ["python3", "-", USERS[0].email], input=SMTP,
                                    timeout=60).stdout)

    start_all(node)
    assert reply() == 250
    node.sh(f"echo 5.0.0 >{installed.SCHEMA}")
    assert node.state() == "CORE_STATE_RUNNING"
    node.sh("systemctl restart bm-core")
    wait_for("the state UPGRADE", lambda: node.state() == "CORE_STATE_UPGRADE")
    assert reply() == 450
    for request in ("_upgrade", "version"):
        node.sh(f"curl -sf -X POST http://127.0.0.1:{core.STATE_PORT}{core.API}/{request}")
    assert reply() == 250


SEND = "printf 'Subject: by way of nginx\\n\\nx\\n' | sendmail {0}"
SEARCH = "curl -s --user {0}:{1} 'imap://127.0.0.1/INBOX?SUBJECT%20nginx'"


@pytest.mark.parametrize("node", ["target", "five"], indirect=True)
def test_local_mail_is_read_through_the_proxy(node: Node) -> None:
    start_all(node)
    node.sh(SEND.format(*USERS[2]))
    wait_for("the message", lambda: "* SEARCH 1" in node.sh(SEARCH.format(*USERS[2]), check=False))
    assert node.sh(SEARCH.format(USERS[2].email, "wrong"), check=False) == ""


def test_package_update_starts_bluemind(node: Node) -> None:
    newer = node.release.successors()[0]
    node.sh(f"systemctl start postgresql; dpkg -i /var/cache/bluemind/{newer}/*.deb")
    active = re.findall(r"^(bm-[\w-]+)\.service", node.sh(
        "systemctl list-units --plain --no-legend --state=active 'bm-*.service'"), re.MULTILINE)
    assert set(active) >= {"bm-core", "bm-ysnp", "bm-lmtpd", "bm-tika"}
