# SPDX-License-Identifier: GPL-2.0-or-later
"""Mistakes in Kopano's files that stop the mail and used to be reported late or not at all."""

from __future__ import annotations

import errno
import subprocess

import pytest
from fake_machine import Ran
from kopano_machine import unit
from kopano_node import ADDRESS, LMTP, SOCKET, Node, soap

from mailha.node.commands import ChildResult


def forbid(node: Node, path: str) -> None:
    """Make a file unreadable for the user kopano."""
    def setpriv(ran: Ran) -> ChildResult:
        assert ran.argv[1:4] == ["--reuid=kopano", "--regid=kopano", "--init-groups"]
        # The real script runs. Of the files that it gets, only this one is unreadable.
        names = {word: "/" for word in ran.argv if word.startswith("/")} | {path: f"/absent{path}"}
        output = subprocess.check_output([names.get(word, word) for word in ran.argv[4:]])
        return ChildResult(0, output.removeprefix(b"/absent"))

    node.machine.children.answer(["setpriv"], function=setpriv)


@pytest.mark.parametrize("name", ["server", "dagent", "monitor"])
def test_file_readable_only_by_root_is_refused(node: Node, name: str) -> None:
    """kopano-dagent would log "Address already in use", and the others "Permission denied"."""
    forbid(node, f"/etc/kopano/{name}.cfg")
    node.refuses(5, f"kopano-{name} cannot read /etc/kopano/{name}.cfg as user kopano",
                 f"'chgrp kopano /etc/kopano/{name}.cfg' and 'chmod 640")
    assert node.call("validate-all", level=10).code == 5
    node.install("8.6.9.0")
    node.write("server", "server_listen = *:236\nmysql_host = 192.0.2.101\n")
    assert "cannot read" not in node.call("validate-all", level=10).reason, "8.6 reads it as root"


def test_imaps_with_unreadable_certificate_is_refused(node: Node) -> None:
    """The gateway runs without that port, and each node used to wait ten minutes for it."""
    node.write("gateway", f"imap_listen = {ADDRESS}:143\nimaps_listen = {ADDRESS}:993\n")
    forbid(node, "/etc/kopano/gateway/cert.pem")
    node.refuses(5, "kopano-gateway cannot read /etc/kopano/gateway/cert.pem")


@pytest.mark.parametrize("name, value", [
    ("spooler", "file:///var/run/kopano/wrong.sock"), ("gateway", "http://localhost:235/"),
    ("ical", f"http://{ADDRESS}:237/"), ("dagent", "https://localhost:237")])
def test_wrong_server_socket_is_a_warning(node: Node, name: str, value: str) -> None:
    """No mail was sent or no user could log in, and every check passed."""
    old = node.machine.files.content[f"/etc/kopano/{name}.cfg"].decode()
    node.write(name, f"{old}server_socket = {value}\n")
    answer = node.start()
    assert answer.code == 0, "the other services must still start"
    assert f"{name}.cfg line" in answer.log and f"does not listen at {value}" in answer.log
    assert f"does not listen at {value}" in node.call("validate-all", level=10).log


@pytest.mark.parametrize("name, value", [
    ("spooler", "file:///run/kopano/server.sock"), ("gateway", "http://localhost:236"),
    ("dagent", "default:"), ("ical", "http://198.51.100.7:237/"),
    ("ical", "https://kopano.example.com/"), ("spooler", "$KOPANO_SOCKET")])
def test_correct_or_remote_server_socket_is_accepted(node: Node, name: str, value: str) -> None:
    old = node.machine.files.content[f"/etc/kopano/{name}.cfg"].decode()
    node.write(name, f"{old}server_socket = {value}\n")
    assert "does not listen at" not in node.started().call("validate-all", level=10).log


def test_attachments_on_the_system_disk_are_refused(node: Node) -> None:
    text = node.machine.files.content["/etc/kopano/server.cfg"].decode()
    text = text.replace(str(node.data), "/srv/kopano")
    node.write("server", text)
    node.refuses(1, "/srv/kopano/attachments", "root file system")
    node.write("server", text.replace("storage = files", "storage = database"))
    node.started()


def test_unremovable_leftover_does_not_fail_the_start(node: Node) -> None:
    node.machine.files.put("/tmp/kopano-upgrade-lock", b"")
    node.machine.files.failing["/tmp/kopano-upgrade-lock"] = errno.EPERM
    answer = node.start()
    assert answer.code == 0 and "cannot remove /tmp/kopano-upgrade-lock" in answer.log


# The user plugin

def lose_plugin(node: Node, words: str) -> None:
    """Simulate a server without its user plugin, including its log messages."""
    node.script("server", SOCKET).answers[b"<ns:getGroupListOfUser>"] = soap(
        "getGroupListOfUser", er=0x80000002)
    node.machine.children.answer(["journalctl"], stdout=(
        f"[crit   ] {words}\n[crit   ] Unable to instantiate user plugin\n").encode())


def test_missing_user_plugin_is_refused(node: Node) -> None:
    """The package for user_plugin = ldap is missing. Postfix used to bounce all mail."""
    lose_plugin(node, 'Failed to load "libkcserver-ldap.so": cannot open shared object file')
    answer = node.start()
    assert answer.code == 5 and "cannot load its user plugin: Failed to load" in answer.reason
    assert "dagent" not in node.alive(), "the dagent must not run, because mail would bounce"
    assert node.stop().code == 0


def test_unreachable_directory_server_is_waited_for(node: Node) -> None:
    lose_plugin(node, "Cannot instantiate user plugin: ldap_bind_s: Can't contact LDAP server")
    answer = node.start(timeout=60)
    assert answer.code == 1 and "Can't contact LDAP server" in answer.reason
    assert "INFO: waiting for server: " in answer.log
    assert "dagent" not in node.alive()
    node.machine.clock.after(60.0, lambda: node.script("server", SOCKET).answers.update(
        {b"<ns:getGroupListOfUser>": soap("getGroupListOfUser", er=0)}))
    assert node.start().code == 0


@pytest.mark.parametrize("trouble", ["no such line", "root is refused"])
def test_user_plugin_is_assumed_to_work_without_evidence(node: Node, trouble: str) -> None:
    lose_plugin(node, "Startup succeeded on pid 7")
    if trouble == "root is refused":
        node.script("server", SOCKET).answers[b"<ns:logon>"] = soap("logon", er=0x80000009)
    node.started()
    program = unit(node.machine, "dagent").program
    assert program is not None and LMTP in program.listens
