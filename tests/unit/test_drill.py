# SPDX-License-Identifier: GPL-2.0-or-later
"""The messages and the report of `mailha drill`."""

from __future__ import annotations

import argparse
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

from mailha.cli import drill
from mailha.cluster import cib
from mailha.common import errors
from mailha.drill import failover, final_check, mail, probe_messages, report
from mailha.drill.failover import TimelineEvent
from mailha.drill.final_check import PathResult
from mailha.drill.mail import DrillAccount, DrillMailbox, DrillSender, Imap
from mailha.drill.reasons import RefusalPrinter
from mailha.drill.run import require_login


def parameters(**values):
    return "".join(f'<nvpair id="{name}" name="{name}" value="{value}"/>'
                   for name, value in values.items())


@pytest.mark.parametrize("agent, given, expected", [
    ("fence_ipmi", {"ip": "192.0.2.9", "node": "bob"}, {"ip": "192.0.2.9", "node": "bob"}),
    ("fence_pve", {"ip": "192.0.2.9", "pcmk_host_map": "alice:One;Bob:Two"},
     {"ip": "192.0.2.9", "plug": "Two"}),
    ("fence_virsh", {"pcmk_host_list": "alice bob"}, {"plug": "bob"}),
    ("fence_apc", {"port": "7", "action": "reboot"}, {"port": "7"})])
def test_a_fence_agent_gets_what_pacemaker_gives_it(agent, given, expected):
    machine = FakeMachine()
    machine.children.answer([f"/usr/sbin/{agent}"])
    machine.call(failover.cut_power, cib.parse(configuration(
        resources=device("d", agent=agent, parameters=parameters(**given)))), "bob")
    ran, = machine.children.ran
    assert dict(line.split("=") for line in ran.stdin.decode().splitlines()) == {
        "action": "off", "nodename": "bob", **expected}


def test_only_devices_that_cut_the_power_are_called():
    """All of one way, as the two power strips of a node with two supplies."""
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
    with pytest.raises(errors.Failed, match="cannot use any fencing device of bob"):
        failover.cut_power(machine, cib.parse(configuration(
            resources=device("a", agent="external/ipmi"))), "bob")


def test_the_timeline_tells_how_long_it_took_to_find_the_node_dead_and_how_long_to_fence_it():
    machine = FakeMachine()
    machine.children.answer(["journalctl"], stdout=b"""\
1002.1 alice pacemaker-controld[7]: notice: Node bob state is now member
1006.5 alice pacemaker-controld[7]: notice: Node bob state is now lost
""")
    machine.children.answer(["/usr/sbin/stonith_admin"], stdout=b"""<pacemaker-result>
<fence_event target="bob" status="success" completed="1970-01-01 00:16:48Z"/></pacemaker-result>""")
    machine.children.answer(["/usr/sbin/cibadmin"], stdout=b"<xpath-query/>")
    group = failover.MovingGroup("mail", [], "bob", "")
    assert failover.events(machine, group, 1000.0) == [
        TimelineEvent("bob found dead", 1000.0, 1006.5),
        TimelineEvent("bob fenced", 1006.5, 1008.0)]


NAME = 'cyrus "<script>alert(1)</script>" & \x01\udcff'


def test_the_timeline_as_text_and_as_a_page_whatever_a_name_has_in_it():
    found = report.DrillReport(f"the power of bob is cut, which has '{NAME}'", 1000.0,
                               [TimelineEvent("bob fenced", 1000.0, 1003.4),
                                TimelineEvent(NAME, 1004.0, 1006.0)],
                               6.2, 40, 1)
    assert report.text(found)[1:] == [
        "    3 s  bob fenced", f"    6 s  {NAME}", "no message was accepted for 6 s",
        "1 of 40 acknowledged messages lost"]
    page = report.page(found)
    assert "No message was accepted for 6 s." in page
    assert "<script>" not in page and "1 of 40 acknowledged messages lost" in page
    table = ElementTree.fromstring(page[page.index("<table"):page.index("</table>") + 8])
    shown = NAME.replace("\x01", "\\x01").replace("\udcff", "\\xff")
    assert [row.findtext("th") for row in table] == ["bob fenced", shown]


class Mailbox:
    """The session of a user at a server in this process."""

    def __init__(self):
        self.messages = []

    def features(self):
        return ["imap"]

    def deliver(self, user, message):
        self.messages.append(message)

    def items(self):
        return [Item(number, len(each)) for number, each in enumerate(self.messages)]

    def fetch(self, number):
        return self.messages[number]


def wait_until(look):
    deadline = time.monotonic() + 60
    while not look():
        assert time.monotonic() < deadline
        time.sleep(0.01)


@contextlib.contextmanager
def serving(talk):
    """Serve each client on a port of this machine; give the port and the connections."""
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

    with serving(lambda each: imap.talk(each, log_on, lambda text: None)) as (port, connections):
        yield port, mailbox, connections


@pytest.fixture
def postfix(server, monkeypatch):
    """Return the answers to RCPT by address, of a server that delivers into the mailbox."""
    answers = {}

    def talk(connection):
        client = Conversation(connection)
        client.say("220 mail ESMTP")
        while line := client.hear():
            command = line[:4].upper()
            if command == "RCPT":
                said = answers.get(line[9:-1], ["250 ok"])
                client.say(said.pop(0) if len(said) > 1 else said[0])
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


def missing(server, taken):
    return probe_messages.missing(FakeMachine(), DrillMailbox(account(server)), taken,
                                  RefusalPrinter(FakeMachine().clock, print), 10)


def test_each_acknowledged_message_is_looked_for_and_an_outage_is_noticed(server, monkeypatch):
    monkeypatch.setattr(mail, "PAUSE", 0.01)
    _, mailbox, connections = server
    sender = DrillSender(Imap(account(server)))
    sender.deliver()
    sender.start()
    wait_until(lambda: len(sender.accepted) > 1)
    connections[-1].shutdown(socket.SHUT_RDWR)
    taken = len(sender.accepted)
    wait_until(lambda: len(sender.accepted) > taken)
    sender.stop()
    # A message that was tried on the broken connection is missing.
    before, after = sender.outage(sender.accepted[0][1])
    assert after - before > 1.5 * mail.PAUSE
    names = [word for word, _ in sender.accepted]
    assert missing(server, names) == 0
    del mailbox.messages[1]
    assert missing(server, names) == 1


def test_the_wait_for_a_first_letter_is_no_outage(server):
    """It was called one of 11 minutes, and the failover had taken 27 seconds."""
    sender = DrillSender(Imap(account(server)))
    sender.accepted = [("imap-0", 1.0), ("imap-1", 676.0), ("imap-2", 677.0), ("imap-3", 704.0)]
    assert sender.outage(675.5) == (677.0, 704.0)


def test_umlauts_in_account_and_password_are_utf_8(server):
    DrillSender(Imap(account(server, "dora", "größe"))).deliver()
    with pytest.raises(imaplib.IMAP4.error, match="wrong username or password"):
        DrillSender(Imap(account(server, "dora", "grösse"))).deliver()


def test_letters_go_to_the_first_address_that_leads_to_the_mailbox(server, postfix):
    """One that is put off is tried again."""
    machine, told = FakeMachine(), []
    postfix["anna@old.example"] = ["550 5.1.1 unknown"]
    postfix["anna@town.example"] = ["451 4.7.1 Greylisted, come back later", "250 ok"]
    machine.children.answer(["postconf"], stdout=b"hash:/etc/domains\nold.example, town.example\n")
    candidates = machine.call(probe_messages.addresses, "anna")
    arrived = DrillMailbox(account(server))
    found = machine.call(probe_messages.choose, arrived, candidates,
                         lambda senders: told.extend(each.refusal for each in senders), 900)
    assert found.path.account.letters_to == "anna@town.example"
    assert told[:2] == ["550 5.1.1 unknown", "451 4.7.1 Greylisted, come back later"]
    assert b"From: <anna@town.example>" in server[1].messages.pop()
    # What has arrived is removed, and no loss.
    reasons = RefusalPrinter(machine.clock, print)
    assert machine.call(probe_messages.missing, arrived, [found.accepted[0][0]], reasons, 10) == 0


def test_without_a_way_into_the_mailbox_the_reason_is_told(server, postfix):
    postfix["anna@town.example"] = ["554 5.7.1 Relay access denied"]
    with pytest.raises(errors.Failed, match="anna@town.example: 554 5.7.1 Relay access denied"):
        FakeMachine().call(probe_messages.choose, DrillMailbox(account(server)),
                           ["anna@town.example"],
                           print, 900)


def test_a_letter_that_waits_in_the_queue_is_missed_and_its_reason_told(server):
    machine, told = FakeMachine(), []
    machine.children.answer(["postqueue"], stdout=b"""\
{"sender": "x@y.example", "recipients": [{"address": "a", "delay_reason": "another"}]}
{"sender": "MAILER-DAEMON", "recipients": [{"address": "a", "delay_reason": "Permission denied"}]}
""")
    assert machine.call(probe_messages.missing, DrillMailbox(account(server)), ["smtp-1"],
                        RefusalPrinter(machine.clock, told.append), 40) == 1
    assert told == ["Accepted messages are not in the mailbox yet: Permission denied"]


def test_a_reason_is_told_after_half_a_minute_and_when_it_changes():
    machine, told = FakeMachine(), []
    reasons = RefusalPrinter(machine.clock, told.append)
    for second in range(200):
        reasons.report({"Letters": "refused" if second < 100 else "451 later"})
        machine.clock.sleep(1)
    reasons.report({"Letters": ""})
    reasons.report({"Letters": "451 later"})
    assert told == ["Letters: refused", "Letters: 451 later"]


def test_the_node_that_is_back_logs_in_and_sends_a_letter(server, postfix):
    postfix["anna@town.example"] = ["554 5.7.1 Relay access denied"]
    given = account(server, letters_to="anna@town.example")
    login, letter = [PathResult(**each) for each in json.loads(
        final_check.answer(json.dumps(given._asdict())))]
    assert login.taken and not login.failed
    assert letter.failed and letter.refusal == "554 5.7.1 Relay access denied"
    assert not letter._replace(refusal="451 4.7.1 Greylisted").failed


def test_who_cannot_log_in_is_told_before_anything_happens():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port = listener.getsockname()[1]
    with pytest.raises(errors.Failed, match="cannot store a message in the mailbox") as failure:
        require_login(DrillSender(Imap(account([port]))))
    # No other account would help.
    assert "--port" in failure.value.remedy


@pytest.mark.parametrize("arguments", [["--switchover", "--mail-to", "a@b"],
                                       ["--move", "--letter-to", "a@b"]])
def test_old_option_names_work_and_are_not_listed(arguments: list[str]) -> None:
    parser = argparse.ArgumentParser()
    drill.declare(parser)
    options = parser.parse_args(arguments)
    assert (options.switchover, options.mail_to) == (True, "a@b")
    assert "--move" not in parser.format_help() and "--letter-to" not in parser.format_help()
