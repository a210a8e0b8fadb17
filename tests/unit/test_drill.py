# SPDX-License-Identifier: GPL-2.0-or-later
"""The messages and the report of `mailha drill`."""

from __future__ import annotations

import contextlib
import imaplib
import json
import socket
import threading
import time
from xml.etree import ElementTree

import pytest
from configurations import configuration, device
from fake_machine import FakeMachine
from kopano.standin import imap
from kopano.standin.lines import Conversation
from kopano.standin.link import Item, ServerRefused

from mailha.cluster import cib
from mailha.common import errors
from mailha.site.model.mail_service import MailService
from mailha.tasks.drill import failover, final_check, mail, probe_messages, report
from mailha.tasks.drill.failover import TimelineEvent
from mailha.tasks.drill.final_check import PathResult
from mailha.tasks.drill.mail import DrillAccount, DrillMailbox, DrillSender, Imap
from mailha.tasks.drill.reasons import RefusalPrinter
from mailha.tasks.drill.run import require_login


def parameters(**values):
    return "".join(f'<nvpair id="{name}" name="{name}" value="{value}"/>'
                   for name, value in values.items())


@pytest.mark.parametrize("agent, configured, expected", [
    ("fence_ipmi", {"ip": "192.0.2.9", "node": "bob"}, {"ip": "192.0.2.9", "node": "bob"}),
    ("fence_pve", {"ip": "192.0.2.9", "pcmk_host_map": "alice:One;Bob:Two"},
     {"ip": "192.0.2.9", "plug": "Two"}),
    ("fence_virsh", {"pcmk_host_list": "alice bob"}, {"plug": "bob"}),
    ("fence_apc", {"port": "7", "action": "reboot"}, {"port": "7"})])
def test_fence_agent_gets_the_same_parameters_as_from_pacemaker(agent, configured, expected):
    machine = FakeMachine()
    machine.children.answer([f"/usr/sbin/{agent}"])
    machine.call(failover.cut_power, cib.parse(configuration(
        resources=device("d", agent=agent, parameters=parameters(**configured)))), "bob")
    ran, = machine.children.ran
    assert dict(line.split("=") for line in ran.stdin.decode().splitlines()) == {
        "action": "off", "nodename": "bob", **expected}


def test_only_devices_that_cut_the_power_are_called():
    """The drill calls all devices of one level, such as the two PDUs of a node."""
    machine = FakeMachine()
    machine.children.answer(["/usr/sbin/fence_apc"])
    agents = {"a": "external/ipmi", "b": "fence_scsi", "c": "fence_heuristics_ping",
              "d": "fence_apc", "e": "fence_apc"}
    devices = "".join(device(name, agent=agent) for name, agent in agents.items())
    levels = "".join(f'<fencing-level id="l{n}" target="bob" index="{n}" devices="{names}"/>'
                     for n, names in enumerate(("a", "b", "c,d,e"), start=1))
    machine.call(failover.cut_power, cib.parse(configuration(
        resources=devices, more=f"<fencing-topology>{levels}</fencing-topology>")), "bob")
    assert len(machine.children.ran) == 2
    with pytest.raises(errors.Failed, match="none of the fencing devices for bob can be used"):
        failover.cut_power(machine, cib.parse(configuration(
            resources=device("a", agent="external/ipmi"))), "bob")


def test_timeline_has_detection_time_and_fencing_time():
    machine = FakeMachine()
    machine.children.answer(["journalctl"], stdout=b"""\
1002.1 alice pacemaker-controld[7]: notice: Node bob state is now member
1006.5 alice pacemaker-controld[7]: notice: Node bob state is now lost
""")
    machine.children.answer(["/usr/sbin/stonith_admin"], stdout=b"""<pacemaker-result>
<fence_event target="bob" status="success" completed="1970-01-01 00:16:48Z"/></pacemaker-result>""")
    machine.children.answer(["/usr/sbin/cibadmin"], stdout=b"<xpath-query/>")
    service = MailService("mail", "Dovecot", [], "", [], False)
    assert failover.events(machine, service, "bob", 1000.0) == [
        TimelineEvent("bob found dead", 1000.0, 1006.5),
        TimelineEvent("bob fenced", 1006.5, 1008.0)]


NAME = 'cyrus "<script>alert(1)</script>" & \x01\udcff'


def test_report_as_text_and_html_escapes_names():
    drill_report = report.DrillReport(f"the power of bob is cut; it runs '{NAME}'", 1000.0,
                                      [TimelineEvent("bob fenced", 1000.0, 1003.4),
                                       TimelineEvent(NAME, 1004.0, 1006.0)],
                                      6.2, 40, 1)
    assert report.text(drill_report)[1:] == [
        "    3 s  bob fenced", f"    6 s  {NAME}", "no message was accepted for 6 s",
        "1 of 40 acknowledged messages lost"]
    page = report.page(drill_report)
    assert "No message was accepted for 6 s." in page
    assert "<script>" not in page and "1 of 40 acknowledged messages lost" in page
    table = ElementTree.fromstring(page[page.index("<table"):page.index("</table>") + 8])
    shown = NAME.replace("\x01", "\\x01").replace("\udcff", "\\xff")
    assert [row.findtext("th") for row in table] == ["bob fenced", shown]


class Mailbox:
    """A user's session at the in-process IMAP server."""

    def __init__(self):
        self.messages = []

    def features(self):
        return ["imap"]

    def deliver(self, user, message):
        self.messages.append(message)

    def items(self):
        return [Item(number, len(message)) for number, message in enumerate(self.messages)]

    def fetch(self, number):
        return self.messages[number]


def wait_until(condition):
    deadline = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.01)


@contextlib.contextmanager
def serving(talk):
    """Serve clients on a loopback port; yield the port and the connections."""
    connections = []
    with socket.create_server(("127.0.0.1", 0)) as listener:
        def serve():
            while True:
                try:
                    connection, _ = listener.accept()
                except OSError:
                    return
                connections.append(connection)
                threading.Thread(target=talk, daemon=True, args=(connection,)).start()

        threading.Thread(target=serve, daemon=True).start()
        yield listener.getsockname()[1], connections
        listener.shutdown(socket.SHUT_RDWR)


USERS = {"anna": "secret", "dora": "größe"}


@pytest.fixture
def server():
    """Return the port of an IMAP server, its mailbox, and its connections."""
    mailbox = Mailbox()

    def log_on(user, password):
        if USERS.get(user) != password:
            raise ServerRefused("logon", 1)
        return mailbox

    with serving(lambda client: imap.talk(client, log_on, lambda text: None)) as (port,
                                                                                  connections):
        yield port, mailbox, connections


@pytest.fixture
def postfix(server, monkeypatch):
    """Start an SMTP server that delivers to the mailbox; yield its RCPT replies by address."""
    answers = {}

    def talk(connection):
        client = Conversation(connection)
        client.say("220 mail ESMTP")
        while line := client.hear():
            command = line[:4].upper()
            if command == "RCPT":
                replies = answers.get(line[9:-1], ["250 ok"])
                client.say(replies.pop(0) if len(replies) > 1 else replies[0])
            elif command == "DATA":
                client.say("354 go on")
                server[1].deliver("", client.hear_message())
                client.say("250 queued")
            else:
                client.say("221 bye" if command == "QUIT" else "250 ok")

    with serving(talk) as (port, _):
        monkeypatch.setattr(mail, "SMTP_PORT", port)
        yield answers


def account(server, name="anna", password="secret", **more):
    return DrillAccount("127.0.0.1", server[0], name, password, "m4rk", **more)


def missing(server, accepted):
    return probe_messages.count_lost(FakeMachine(), DrillMailbox(account(server)), accepted,
                                     RefusalPrinter(FakeMachine().clock, print), 10)


def test_lost_messages_and_an_outage_are_detected(server, monkeypatch):
    monkeypatch.setattr(mail, "PAUSE", 0.01)
    _, mailbox, connections = server
    sender = DrillSender(Imap(account(server)))
    sender.deliver()
    sender.start()
    wait_until(lambda: len(sender.accepted) > 1)
    connections[-1].shutdown(socket.SHUT_RDWR)
    count = len(sender.accepted)
    wait_until(lambda: len(sender.accepted) > count)
    sender.stop()
    # The message that was sent on the broken connection was not accepted.
    before, after = sender.outage(sender.accepted[0][1])
    assert after - before > 1.5 * mail.PAUSE
    names = [word for word, _ in sender.accepted]
    assert missing(server, names) == 0
    del mailbox.messages[1]
    assert missing(server, names) == 1


def test_wait_for_the_first_message_is_not_an_outage(server):
    """Regression: a failover of 27 seconds was reported as an outage of 11 minutes."""
    sender = DrillSender(Imap(account(server)))
    sender.accepted = [("imap-0", 1.0), ("imap-1", 676.0), ("imap-2", 677.0), ("imap-3", 704.0)]
    assert sender.outage(675.5) == (677.0, 704.0)


def test_umlauts_in_account_and_password_are_utf_8(server):
    DrillSender(Imap(account(server, "dora", "größe"))).deliver()
    with pytest.raises(imaplib.IMAP4.error, match="wrong username or password"):
        DrillSender(Imap(account(server, "dora", "grösse"))).deliver()


def test_first_address_that_reaches_the_mailbox_is_used(server, postfix):
    """A deferred address is tried again."""
    machine, printed = FakeMachine(), []
    postfix["anna@old.example"] = ["550 5.1.1 unknown"]
    postfix["anna@town.example"] = ["451 4.7.1 Greylisted, come back later", "250 ok"]
    machine.children.answer(["postconf"], stdout=b"hash:/etc/domains\nold.example, town.example\n")
    candidates = machine.call(probe_messages.addresses, "anna")
    arrived = DrillMailbox(account(server))
    chosen = machine.call(probe_messages.choose_sender, arrived, candidates,
                          lambda senders: printed.extend(sender.refusal for sender in senders), 900)
    assert chosen.path.account.letters_to == "anna@town.example"
    assert printed[:2] == ["550 5.1.1 unknown", "451 4.7.1 Greylisted, come back later"]
    assert b"From: <anna@town.example>" in server[1].messages.pop()
    # A message that arrived and was then deleted does not count as lost.
    reasons = RefusalPrinter(machine.clock, print)
    assert machine.call(probe_messages.count_lost, arrived, [chosen.accepted[0][0]], reasons,
                        10) == 0


def test_refusal_is_reported_if_no_address_works(server, postfix):
    postfix["anna@town.example"] = ["554 5.7.1 Relay access denied"]
    with pytest.raises(errors.Failed, match="anna@town.example: 554 5.7.1 Relay access denied"):
        FakeMachine().call(probe_messages.choose_sender, DrillMailbox(account(server)),
                           ["anna@town.example"],
                           print, 900)


def test_queued_message_counts_as_missing_with_its_reason(server):
    machine, printed = FakeMachine(), []
    machine.children.answer(["postqueue"], stdout=b"""\
{"sender": "x@y.example", "recipients": [{"address": "a", "delay_reason": "another"}]}
{"sender": "MAILER-DAEMON", "recipients": [{"address": "a", "delay_reason": "Permission denied"}]}
""")
    assert machine.call(probe_messages.count_lost, DrillMailbox(account(server)), ["smtp-1"],
                        RefusalPrinter(machine.clock, printed.append), 40) == 1
    assert printed == ["Accepted messages are not in the mailbox yet: Permission denied"]


def test_reason_is_printed_after_30_seconds_and_on_change():
    machine, printed = FakeMachine(), []
    reasons = RefusalPrinter(machine.clock, printed.append)
    for second in range(200):
        reasons.report({"Messages": "refused" if second < 100 else "451 later"})
        machine.clock.sleep(1)
    reasons.report({"Messages": ""})
    reasons.report({"Messages": "451 later"})
    assert printed == ["Messages: refused", "Messages: 451 later"]


def test_returned_node_logs_in_and_sends_a_message(server, postfix):
    postfix["anna@town.example"] = ["554 5.7.1 Relay access denied"]
    credentials = account(server, letters_to="anna@town.example")
    login, message = [PathResult(**fields) for fields in json.loads(
        final_check.answer(json.dumps(credentials._asdict())))]
    assert login.taken and not login.failed
    assert message.failed and message.refusal == "554 5.7.1 Relay access denied"
    assert not message._replace(refusal="451 4.7.1 Greylisted").failed


def test_failed_login_is_reported_before_the_drill():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port = listener.getsockname()[1]
    with pytest.raises(errors.Failed, match="cannot store a message in the mailbox") as failure:
        require_login(DrillSender(Imap(account([port]))))
    # No other account would help.
    assert "--port" in failure.value.remedy


def test_smtp_is_tested_although_postscreen_delays_the_banner(server, postfix, monkeypatch):
    monkeypatch.setattr(mail, "TIMEOUT", 0.2)
    say = Conversation.say

    def delay_banner(client, text):
        if text.startswith("220"):
            threading.Timer(2 * mail.TIMEOUT, say, (client, text)).start()
        else:
            say(client, text)

    monkeypatch.setattr(Conversation, "say", delay_banner)
    assert mail.has_smtp("127.0.0.1")
    DrillSender(mail.Smtp(account(server, letters_to="anna@town.example"), "smtp")).deliver()
