# SPDX-License-Identifier: GPL-2.0-or-later
"""ocf:mailha:bluemind on a node with real systemd, PostgreSQL, Cyrus, Postfix and nginx."""

from __future__ import annotations

import time
from typing import Dict, Generator

import bluemind_nodes
import pytest
import runbooks
from bluemind_agent_node import AGENT, RESOURCE, BlueMindNode
from cyrus_disk import TEAR
from waiting import wait_for

from bluemind.layout import USERS
from bluemind.releases import SYSV, TARGET, UNITS

pytestmark = pytest.mark.weekly

CORE, CYRUS, TIKA = "bm-core.service", "bm-cyrus-imapd.service", "bm-tika.service"
SOME = f"{CORE} {TIKA} postfix@-.service"

BY_HAND = {SYSV: ["systemctl start", "invoke-rc.d --quiet bm-core start", "service bm-core start"],
           UNITS: ["systemctl start"], TARGET: ["systemctl start bluemind.target"]}
"""How an administrator or a package starts BlueMind, by the init style of the release."""


@pytest.fixture(scope="module")
def machines(bluemind_machines: Dict[str, bluemind_nodes.Node]
             ) -> Generator[Dict[str, BlueMindNode], None, None]:
    """Return the nodes with all releases, their disks mounted."""
    nodes = {}
    for name, machine in bluemind_machines.items():
        machine.reset()
        machine.mount()
        nodes[name] = BlueMindNode(machine)
    yield nodes
    for name, machine in bluemind_machines.items():
        nodes[name].close()
        machine.reset()
        machine.unmount()


@pytest.fixture
def mail(machines: Dict[str, BlueMindNode], request: pytest.FixtureRequest) -> BlueMindNode:
    """Return the node with the requested release (default 4.9), with nothing running."""
    node = machines[getattr(request, "param", "target")]
    node.reset()
    return node


@pytest.fixture
def serving(machines: Dict[str, BlueMindNode], request: pytest.FixtureRequest) -> BlueMindNode:
    """Return a node on which all services run. A healthy node is not restarted."""
    node = machines[getattr(request, "param", "target")]
    node.sh("find /etc/bluemind-standin -type f ! -name users -delete")
    if node.monitor().code != 0:
        node.reset()
        node.started()
    return node


def active_since(mail: BlueMindNode, unit: str) -> int:
    """Return when a unit became active, in microseconds since the boot."""
    return int(mail.sh(f"systemctl show -P ActiveEnterTimestampMonotonic {unit}"))


@pytest.mark.parametrize("mail", ["target", "five", "wrapped", "three", "four"], indirect=True)
def test_start_order_monitor_stop_and_guards(mail: BlueMindNode) -> None:
    assert mail.probe().code == 7
    mail.started()
    for level in (0, 10):
        answer = mail.monitor(level)
        assert answer.code == 0, str(answer)
    assert mail.probe().code == 0
    assert mail.running() == sorted(mail.units)
    database = next(unit for unit in mail.units if "postgresql" in unit)
    order = [database, CORE, "bm-ysnp.service", CYRUS, "bm-lmtpd.service", "postfix@-.service"]
    order = [unit for unit in order if unit in mail.units]
    if mail.release.helpers:
        assert mail.state("bm-iptables") == "active"
        order.insert(0, "bm-iptables.service")
    times = [active_since(mail, unit) for unit in order]
    assert times == sorted(times)
    mail.stopped()
    assert mail.probe().code == 7
    for by_hand in BY_HAND[mail.release.manner]:
        mail.sh(f"{by_hand} {' '.join(mail.units)}" if by_hand.startswith("systemctl")
                else f"{by_hand} || :", timeout=120)
        assert mail.running() == [], by_hand
    show = mail.sh("mailha guards show")
    assert CORE in show and "skips any other start" in " ".join(show.split())


@pytest.mark.parametrize("serving, services", [
    ("five", SOME), ("three", SOME), ("target", "every one")], indirect=["serving"])
def test_killed_service_restarts_alone_unless_others_need_it(
        serving: BlueMindNode, services: str) -> None:
    for unit in services.split() if services == SOME else serving.units:
        before = serving.pid(unit)
        serving.kill(before)
        if unit == CORE or "postgresql" in unit:
            answer = wait_for(f"the failure of {unit}", lambda: result if (
                result := serving.monitor()).code else None)
            assert answer.code == 1, f"{unit}: {answer}"
            serving.started()
        else:
            wait_for(f"{unit} to come back",
                     lambda: serving.state(unit) == "active"
                     and serving.pid(unit) not in (0, before))
        assert serving.monitor().code == 0


def test_probes_leave_no_failed_login_in_any_log(serving: BlueMindNode) -> None:
    since = serving.sh("date +%s").strip()
    for _ in range(3):
        assert serving.monitor(10).code == 0
    logs = serving.sh(f"journalctl --quiet --no-pager --since=@{since} || :;"
                      " cat /var/log/postgresql/*.log || :")
    for word in ("FATAL", "authentication failed", "SASL", "lost connection"):
        assert word not in logs, logs


# Delivers a message directly to Cyrus, which creates the mailbox.
DELIVER = """
import smtplib, sys
smtplib.LMTP("127.0.0.1", 24, "x").sendmail("a@example.com", sys.argv[1:], "Subject: x\\r\\n")
"""


@pytest.mark.parametrize("serving", ["five"], indirect=True)
def test_spool_of_bluemind_5_is_synchronous(serving: BlueMindNode) -> None:
    """test_kopano_attachments shows the effect of the flag at a power cut."""
    serving.lab.execute("five", ["python3", "-", USERS[0].email], timeout=60,
                        input=DELIVER.replace(", 24,", ", 2400,"))
    flags = serving.sh("lsattr /var/spool/cyrus/data/by_hash/*/*/* | cut -d ' ' -f 1").split()
    assert flags and all("S" in attributes for attributes in flags)


# Optionally flags the first message. Prints UIDVALIDITY and the flagged messages, or the error.
FLAGGED = """
import imaplib, sys
client = imaplib.IMAP4("127.0.0.1", 1143)
client.login(*sys.argv[1:3])
reply = client.select("INBOX")
if reply[0] == "OK" and sys.argv[3:]:
    client.store("1", "+FLAGS", "\\\\Flagged")
if reply[0] == "OK":
    reply = client.response("UIDVALIDITY"), client.search(None, "FLAGGED")
print(reply)
"""


def test_damaged_mailbox_is_repaired_at_next_start(serving: BlueMindNode) -> None:
    def python(script: str, *arguments: str) -> str:
        return serving.lab.execute("target", ["python3", "-", *arguments], input=script,
                                   timeout=60).stdout

    user, unit = USERS[0], f"mailha-mailboxes@{RESOURCE}.service"
    python(DELIVER, user.email)
    before = python(FLAGGED, *user, "flag it")
    assert "[b'1']" in before
    wait_for("the end of the first repair", lambda: serving.state(unit) == "inactive")
    python(TEAR, serving.sh(f"/usr/lib/cyrus/bin/mbpath -m user/{user.email}").strip()
           + "/cyrus.index")
    assert "Mailbox has an invalid format" in python(FLAGGED, *user)
    assert serving.sh(f"mailha mailboxes {RESOURCE}", check=False) == f"user/{user.email}\n"
    serving.stopped()
    serving.started()
    wait_for("the repaired mailbox", lambda: python(FLAGGED, *user) == before)
    serving.sh(runbooks.script("power-cut.mend", "mailha-bluemind"))
    assert serving.monitor(10).code == 0
    # The unit stays active, to remove its copy of the mailbox after 14 days.
    assert serving.state(unit) == "active"
    serving.stopped()
    assert serving.state(unit) == "inactive"


def test_stop_waits_for_members_of_stopped_target(mail: BlueMindNode) -> None:
    """The disk would be unmounted while services write, so the agent waits for each cgroup."""
    mail.configure_standin("bm-core", stop_seconds=6)
    mail.started()
    mail.sh("systemctl start bluemind.target")
    before = time.monotonic()
    mail.sh("systemctl stop bluemind.target")
    assert time.monotonic() - before < 5.0 and CORE in mail.running()
    mail.stopped()
    mail.sh("umount /var/spool/bm-hsm && umount /var/spool/cyrus")


def test_ocf_tester_passes(mail: BlueMindNode) -> None:
    output = mail.sh(f"ocf-tester -n test -o CRM_meta_timeout=300000 {AGENT} 2>&1",
                     check=False, timeout=900)      # its own timeout of 20 s is too short
    assert output.endswith(f"{AGENT} passed all tests\n") and "* rc=" not in output, output
