# SPDX-License-Identifier: GPL-2.0-or-later
"""A real Postfix with the example's settings, in front of a Kopano whose server dies."""

from __future__ import annotations

import smtplib
from pathlib import Path
from typing import Iterator

import pytest

from mailha.products import programs
from standin_machine import KOPANO_IP, Machine
from waiting import wait_for

NODES = Path(__file__).resolve().parents[2] / "examples/kopano-shared-storage/nodes"

FOR_THE_TEST = f"""
compatibility_level = 3.5
myhostname = mail.example.com
mydestination =
virtual_mailbox_domains = example.com
virtual_mailbox_maps = texthash:/etc/postfix/kopano-mailboxes
alias_maps =
inet_protocols = ipv4
inet_interfaces = 127.0.0.1
maillog_file = /var/log/mail.log
# By default Postfix keeps a connection open for two seconds, and only while there is much mail.
lmtp_connection_cache_destinations = {KOPANO_IP}
lmtp_connection_cache_time_limit = 600s
connection_cache_ttl_limit = 600s
"""


@pytest.fixture(scope="module")
def node(image: Path, mail_layer: Path) -> Iterator[Machine]:
    with Machine(image, layer=mail_layer) as machine:
        for name in ("kopano-replies", "kopano-pipe-replies"):
            machine.path(f"/etc/postfix/{name}").write_text((NODES / name).read_text())
        machine.path("/etc/postfix/kopano-mailboxes").write_text(
            "test1@example.com x\ntest2@example.com x\n")
        yield machine


def start_postfix(node: Machine, changes: str = ":") -> None:
    """Start Postfix with the example's main.cf. changes: a script that runs before."""
    text = (NODES / "main.cf").read_text().replace("203.0.113.100", KOPANO_IP)
    node.path("/etc/postfix/main.cf").write_text(text + FOR_THE_TEST)
    node.run(f"set -e; {changes}\nrm -f /var/log/mail.log; postfix start")


@pytest.fixture(autouse=True)
def fresh(node: Machine) -> Iterator[None]:
    node.reset()
    yield
    node.run("postsuper -d ALL; postfix stop")


def send(node: Machine, name: str, recipient: str = "test1@example.com") -> None:
    """Submit a message to Postfix."""
    with smtplib.SMTP() as client:
        client.sock = node.connect(25, "127.0.0.1")
        client.getreply()
        client.sendmail("test2@example.com", [recipient], f"Message-ID: <{name}>\r\n\r\nText.\r\n")


def has(node: Machine, name: str) -> bool:
    return f"<{name}>" in node.sql("SELECT message_id FROM kopano.messages")


def log(node: Machine) -> str:
    path = node.path("/var/log/mail.log")
    return path.read_text() if path.exists() else ""


def test_accepted_mail_is_delivered_when_kopano_is_back(node: Machine) -> None:
    """Without lmtp_reply_filter the mail bounces, because a dying Kopano reports unknown users."""
    start_postfix(node)
    server = node.serve("server", "dagent")["server"]
    send(node, "one@test")
    wait_for("the first message", lambda: has(node, "one@test"))
    server.kill("KILL")
    server.code()
    send(node, "two@test")
    wait_for("the delay", lambda: "status=deferred" in log(node))
    assert "said: 450 4.1.1 Connection error: 0x80040115" in log(node)
    node.run("rm /var/log/kopano/server.log")
    node.serve("server")
    # The reload closes the connection that this test's settings keep in the cache.
    node.run("postfix reload; postqueue -f")
    wait_for("the message", lambda: has(node, "two@test"))
    assert "status=bounced" not in log(node)


@pytest.mark.parametrize("by_setup", [False, True])
def test_setup_keeps_a_postfix_without_a_list_of_users_from_bouncing(
        node: Machine, by_setup: bool) -> None:
    """When its database has just died, Kopano says that the user does not exist."""
    changes = "postconf -X virtual_mailbox_maps lmtp_reply_filter"
    start_postfix(node, f"{changes}\n{programs.KOPANO.configure}" if by_setup else changes)
    node.serve("server", "dagent")
    send(node, "one@test")
    wait_for("the first message", lambda: has(node, "one@test"))
    node.kill_database()
    send(node, "two@test")
    wait_for("the attempt", lambda: log(node).count("status=") > 1)
    assert ("status=bounced" not in log(node)) == by_setup
    assert ("450 4.1.1 User does not exist" in log(node)) == by_setup


@pytest.mark.parametrize("awaited", ["new@test", pytest.param("0@test", marks=pytest.mark.weekly)])
def test_delivery_resumes_promptly_after_kopano_outage(node: Machine, awaited: str) -> None:
    """With Postfix's defaults, a few refused connections delay all mail for five minutes."""
    start_postfix(node)
    for number in range(10):
        send(node, f"{number}@test")
    wait_for("the delays", lambda: log(node).count("status=deferred") >= 10)
    assert "delivery temporarily suspended" not in log(node)
    node.serve("server", "dagent")
    send(node, "new@test")
    wait_for("the message, without 'postqueue -f'", lambda: has(node, awaited), timeout=150)


def test_postfix_rejects_unknown_users(node: Machine) -> None:
    start_postfix(node)
    with pytest.raises(smtplib.SMTPRecipientsRefused, match="550.*User unknown in virtual mailbox"):
        send(node, "one@test", "nobody@example.com")


DAGENT = "/usr/sbin/kopano-dagent"
LOCAL = "postconf virtual_mailbox_domains= mydestination=example.com; id test1 || useradd -m test1"
COMMANDS = {
    "pipe": f"postconf -M 'dagent/unix=dagent unix - n n - - pipe user=kopano argv={DAGENT} $user'"
            "; postconf virtual_transport=dagent dagent_destination_recipient_limit=1",
    "mailbox_command": f"{LOCAL}; postconf 'mailbox_command={DAGENT} $USER'",
    "forward": f"{LOCAL}; echo '\"|{DAGENT} test1\"' >/home/test1/.forward",
}
WITHOUT_FILTERS = "postconf -X pipe_delivery_status_filter local_delivery_status_filter"


def send_without_database(node: Machine, changes: str) -> None:
    """Send a message after a crash of the database, and wait for the first attempt."""
    node.run("rm -f /home/test1/.forward")
    node.run("sed -i '/^local_admin_users/d' /etc/kopano/server.cfg;"
             " echo 'local_admin_users = root kopano test1' >>/etc/kopano/server.cfg")
    start_postfix(node, changes)
    node.serve("server")
    send(node, "one@test")
    wait_for("the first message", lambda: has(node, "one@test"))
    node.kill_database()
    send(node, "two@test")
    wait_for("the attempt", lambda: log(node).count("status=") > 1)


def test_dagent_as_a_command_bounces_without_the_filters(node: Machine) -> None:
    send_without_database(node, f"{COMMANDS['pipe']}; {WITHOUT_FILTERS}")
    assert "dsn=5.3.0, status=bounced (internal software error" in log(node)
    assert node.answer("sh", "-c", f"echo | {DAGENT} -R test1@example.com")[0] == 75
    node.run(f"kill -KILL {node.pids('server')[0]}")
    wait_for("the end of the server", lambda: not node.pids("server"))
    assert node.answer("sh", "-c", f"echo | {DAGENT} test1")[0] == 75


@pytest.mark.parametrize("way, by_setup", [("pipe", False), *((way, True) for way in COMMANDS)])
def test_dagent_as_a_command_defers_while_the_database_is_down(
        node: Machine, way: str, by_setup: bool) -> None:
    row, changes = programs.POSTFIX_TO_KOPANO, COMMANDS[way]
    if by_setup:
        changes += f"; {WITHOUT_FILTERS}; rm /etc/postfix/kopano-pipe-replies\n"
        changes += f"({row.inspect}) | grep '^postfix-dagent '\n{row.configure}"
    send_without_database(node, changes)
    assert "dsn=4.3.0, status=deferred (internal software error" in log(node)
    assert node.run(row.inspect) == ""
    node.start_database()
    node.run(f"kill -KILL {node.pids('server')[0]}; rm /var/log/kopano/server.log")
    wait_for("the end of the server", lambda: not node.pids("server"))
    node.serve("server")
    node.run("postqueue -f")
    wait_for("the message", lambda: has(node, "two@test"))
    assert "status=bounced" not in log(node)
