# SPDX-License-Identifier: GPL-2.0-or-later
"""A real Postfix with the example's settings, in front of a Kopano whose server dies."""

from __future__ import annotations

import smtplib
from pathlib import Path
from typing import Iterator

import pytest

from standin_machine import KOPANO_IP, Machine
from waiting import wait_for

NODES = Path(__file__).resolve().parents[2] / "examples/kopano-shared-storage/nodes"

FOR_THE_TEST = f"""
compatibility_level = 3.5
myhostname = mail.example.com
mydestination =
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
        machine.path("/etc/postfix/kopano-replies").write_text(
            (NODES / "kopano-replies").read_text())
        machine.path("/etc/postfix/kopano-mailboxes").write_text(
            "test1@example.com x\ntest2@example.com x\n")
        yield machine


def start_postfix(node: Machine) -> None:
    """Start Postfix with the example's main.cf."""
    text = (NODES / "main.cf").read_text().replace("203.0.113.100", KOPANO_IP)
    node.path("/etc/postfix/main.cf").write_text(text + FOR_THE_TEST)
    node.run("rm -f /var/log/mail.log; postfix start")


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
