# SPDX-License-Identifier: GPL-2.0-or-later
"""Mistakes in Kopano's files over which mail did not flow, and nobody said so, or said it late."""

from __future__ import annotations

import errno

import pytest
from fake_machine import Ran
from kopano_machine import unit
from kopano_node import ADDRESS, LMTP, SOCKET, Node, soap

from mailha.node.commands import ChildResult


def forbid(node: Node, path: str) -> None:
    """Let kopano's user not be able to read a file."""
    def setpriv(ran: Ran) -> ChildResult:
        assert ran.argv[1:4] == ["--reuid=kopano", "--regid=kopano", "--init-groups"]
        return ChildResult(0, f"{path}\n".encode() if path in ran.argv else b"")

    node.machine.children.answer(["setpriv"], function=setpriv)


@pytest.mark.parametrize("name", ["server", "dagent", "monitor"])
def test_a_file_for_root_alone(node: Node, name: str) -> None:
    """kopano-dagent then said "Address already in use", and the others "Permission denied"."""
    forbid(node, f"/etc/kopano/{name}.cfg")
    node.refuses(5, f"kopano-{name} cannot read /etc/kopano/{name}.cfg as user kopano",
                 f"'chgrp kopano /etc/kopano/{name}.cfg' and 'chmod 640")
    assert node.call("validate-all", level=10).code == 5
    node.install("8.6.9.0")
    node.write("server", "server_listen = *:236\nmysql_host = 192.0.2.101\n")
    assert "cannot read" not in node.call("validate-all", level=10).reason, "only root reads there"


def test_imaps_without_its_certificate_took_ten_minutes(node: Node) -> None:
    """The gateway runs without that port, and each node waited for it in vain."""
    node.write("gateway", f"imap_listen = {ADDRESS}:143\nimaps_listen = {ADDRESS}:993\n")
    forbid(node, "/etc/kopano/gateway/cert.pem")
    node.refuses(5, "kopano-gateway cannot read /etc/kopano/gateway/cert.pem")


@pytest.mark.parametrize("name, value", [
    ("spooler", "file:///var/run/kopano/wrong.sock"), ("gateway", "http://localhost:235/"),
    ("ical", f"http://{ADDRESS}:237/"), ("dagent", "https://localhost:237")])
def test_a_server_socket_on_which_nobody_listens(node: Node, name: str, value: str) -> None:
    """No mail left, or nobody could log in, and every check said "ok"."""
    old = node.machine.files.content[f"/etc/kopano/{name}.cfg"].decode()
    node.write(name, f"{old}server_socket = {value}\n")
    answer = node.start()
    assert answer.code == 0, "the other services are worth more than this one"
    assert f"{name}.cfg line" in answer.log and f"does not listen at {value}" in answer.log
    assert f"does not listen at {value}" in node.call("validate-all", level=10).log


@pytest.mark.parametrize("name, value", [
    ("spooler", "file:///run/kopano/server.sock"), ("gateway", "http://localhost:236"),
    ("dagent", "default:"), ("ical", "http://198.51.100.7:237/"),
    ("ical", "https://kopano.example.com/"), ("spooler", "$KOPANO_SOCKET")])
def test_a_server_socket_that_is_right_or_somebody_elses(node: Node, name: str,
                                                         value: str) -> None:
    old = node.machine.files.content[f"/etc/kopano/{name}.cfg"].decode()
    node.write(name, f"{old}server_socket = {value}\n")
    assert "does not listen at" not in node.started().call("validate-all", level=10).log


def test_attachments_on_the_nodes_own_disk_where_only_the_database_knows_of_them(
        node: Node) -> None:
    """With "auto" it may keep them itself, so that a refusal would take healthy mail down."""
    text = node.machine.files.content["/etc/kopano/server.cfg"].decode()
    text = text.replace(str(node.data), "/srv/kopano")
    node.write("server", text)
    node.refuses(1, "/srv/kopano/attachments")
    node.write("server", text.replace("storage = files", "storage = auto"))
    answer = node.start()
    assert answer.code == 0 and "attachments are missing after a failover" in answer.log


def test_a_leftover_that_cannot_be_removed_keeps_no_mail_away(node: Node) -> None:
    node.machine.files.put("/tmp/kopano-upgrade-lock", b"")
    node.machine.files.failing["/tmp/kopano-upgrade-lock"] = errno.EPERM
    answer = node.start()
    assert answer.code == 0 and "cannot remove /tmp/kopano-upgrade-lock" in answer.log


# The plugin that knows the users

def lose_plugin(node: Node, words: str) -> None:
    """Let the server run without its user plugin, with what it logs then."""
    node.script("server", SOCKET).answers[b"<ns:getGroupListOfUser>"] = soap(
        "getGroupListOfUser", er=0x80000002)
    node.machine.children.answer(["journalctl"], stdout=(
        f"[crit   ] {words}\n[crit   ] Unable to instantiate user plugin\n").encode())


def test_every_user_was_unknown_and_postfix_bounced_all_mail(node: Node) -> None:
    """user_plugin = ldap, and its package is missing on this node."""
    lose_plugin(node, 'Failed to load "libkcserver-ldap.so": cannot open shared object file')
    answer = node.start()
    assert answer.code == 5 and "cannot load its user plugin: Failed to load" in answer.reason
    assert "dagent" not in node.alive(), "nobody may take mail, for it would bounce"
    assert node.stop().code == 0


def test_a_directory_server_that_is_away_is_waited_for(node: Node) -> None:
    lose_plugin(node, "Cannot instantiate user plugin: ldap_bind_s: Can't contact LDAP server")
    answer = node.start(timeout=60)
    assert answer.code == 1 and "Can't contact LDAP server" in answer.reason
    assert "INFO: waiting for server: " in answer.log
    assert "dagent" not in node.alive()
    node.machine.clock.after(60.0, lambda: node.script("server", SOCKET).answers.update(
        {b"<ns:getGroupListOfUser>": soap("getGroupListOfUser", er=0)}))
    assert node.start().code == 0


@pytest.mark.parametrize("trouble", ["no such line", "root is refused"])
def test_in_doubt_the_server_has_its_users(node: Node, trouble: str) -> None:
    lose_plugin(node, "Startup succeeded on pid 7")
    if trouble == "root is refused":
        node.script("server", SOCKET).answers[b"<ns:logon>"] = soap("logon", er=0x80000009)
    node.started()
    its = unit(node.machine, "dagent").program
    assert its is not None and LMTP in its.listens
