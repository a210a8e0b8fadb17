# SPDX-License-Identifier: GPL-2.0-or-later
"""ocf:mailha:dovecot starts only where no message bounces or lands on a system disk."""

import subprocess

import pytest
import this_host
from configurations import BOTH, Pacemaker, configuration
from fake_agent_machine import run_agents_on
from fake_machine import FakeMachine, FakeUnit, Program, Script

from mailha.agent import run
from mailha.cluster import boot, cib
from mailha.node.commands import ChildResult
from mailha.products.dovecot import agent

GROUP = """<group id="mail"><primitive id="disk" class="ocf" provider="heartbeat" type="Filesystem">
<instance_attributes id="di"><nvpair id="dd" name="device" value="/dev/vdb"/>
<nvpair id="dm" name="directory" value="{}"/><nvpair id="df" name="fstype" value="ext4"/>
</instance_attributes></primitive>
<primitive id="imap" class="ocf" provider="mailha" type="dovecot"/></group>"""


class Node:
    """A node of a cluster with Dovecot. Its mail disk and its system disk are real directories.

    settings: the output of doveconf.
    users: the fields of each user that the database lists; None if a lookup does not find the user.
    """

    def __init__(self, top):
        self.machine = machine = FakeMachine()
        self.disk, self.system = top / "disk", top / "system"
        (self.disk / "anna/Maildir").mkdir(parents=True)
        self.system.mkdir()
        machine.mount(str(self.disk))
        pacemaker = Pacemaker(machine)
        pacemaker.configuration = configuration(resources=BOTH + GROUP.format(self.disk))
        pacemaker.fencer = {"alice": "st-alice", "bob": "st-bob"}
        self.settings, self.version = "mail_location = maildir:~/Maildir\n", "2.3.19.1"
        self.users = {"anna": f"home={self.disk}/anna"}
        userdb = Script(answers={b"USER": self._find, b"LIST": self._list})
        master = Program("/usr/sbin/dovecot", listens={"/run/dovecot/auth-userdb": userdb})
        self.unit = machine.systemd.add("dovecot.service", FakeUnit(program=master))
        machine.children.answer(["doveconf"], function=lambda ran: printing(self.settings))
        machine.children.answer(["dovecot"], function=lambda ran: printing(f"{self.version} (9b5)"))
        machine.children.answer(["journalctl"])

    def call(self, action, **parameters):
        environment = {"OCF_RESOURCE_INSTANCE": "imap", "HA_logfacility": "none"}
        for name, value in {"CRM_meta_on_node": "alice", **parameters}.items():
            environment[f"OCF_RESKEY_{name}"] = value
        return run.perform(agent.AGENT, ["dovecot", action], environment)

    def is_running(self):
        return bool(self.machine.processes.table)

    def _find(self, request):
        name = request.decode().split("\t")[4]
        fields = self.users.get(name)
        return (f"USER\t1\t{name}\t{fields}\n" if fields else "NOTFOUND\t1\n").encode()

    def _list(self, request):
        return "".join([*(f"LIST\t1\t{name}\n" for name in self.users), "DONE\t1\n"]).encode()


def printing(text):
    return ChildResult(0, text.encode(), b"")


@pytest.fixture
def node(tmp_path, monkeypatch, as_root):
    node = Node(tmp_path)
    run_agents_on(monkeypatch, node.machine)
    return node


def test_dovecot_runs_from_the_start_to_the_stop(node):
    assert node.call("start") == 0 and node.is_running() and node.call("monitor") == 0
    assert node.call("stop") == 0 and not node.is_running() and node.call("monitor") == 7


@pytest.mark.parametrize(
    "setting",
    [
        "mail_location = maildir:{}/%u",
        "mail_location = maildir:~/Maildir:INDEX={}/%u",
        "namespace archive {{\nlocation = mdbox:{}/%u\n}}",
        "mail_attachment_dir = {}",
        "mail_path = {}/%{{user}}",
        "mail_inbox_path = {}/%{{user}}",
        "mail_index_path = {}/%{{user}}",
        "mail_index_private_path = {}/%{{user}}",
        "mail_control_path = {}/%{{user}}",
        "mail_alt_path = {}/%{{user}}",
        "mail_ext_attachment_path = {}",
        "userdb {{\nargs = uid=vmail home={}/%u\n}}",
        "userdb {{\ndefault_fields = home={}/%u\n}}",
        "userdb {{\noverride_fields = home={}/%u\n}}",
        "userdb static {{\nfields {{\nhome:default = {}/%{{user}}\n}}\n}}",
    ],
)
def test_setting_that_puts_mail_on_the_system_disk_is_refused(node, capfd, setting):
    node.settings = setting.format(node.system)
    assert node.call("start") == 1 and node.unit.starts == 0
    assert "on a system disk" in capfd.readouterr().err
    node.settings = setting.format(node.disk)
    assert node.call("start") == 0


@pytest.mark.parametrize("point", ["/", "/var"])
def test_mail_stays_on_a_system_disk_only_on_request(node, point):
    node.machine.mount("/var", source="/dev/vda2")
    node.settings = f"mail_path = {'/var/log' if point == '/var' else node.system}"
    assert node.call("start") == 1 and node.call("start", require_mount="false") == 0


@pytest.mark.parametrize("fields", ["home={}", "home={}/new", "mail=maildir:{}", "mail_path={}"])
def test_dovecot_is_stopped_at_once_if_one_user_has_mail_on_the_system_disk(node, capfd, fields):
    node.users["bert"] = fields.format(node.system)
    assert node.call("start") == 1 and not node.is_running()
    assert "on a system disk" in capfd.readouterr().err


def test_system_account_without_mail_does_not_prevent_the_start(node):
    node.users["backup"] = f"home={node.system}/backup\tsystem_groups_user=backup"
    assert node.call("start") == 0


def test_read_only_mail_disk_is_refused(node):
    node.machine.mount(str(node.disk), options="ro")
    node.settings = f"mail_path = {node.disk}"
    assert node.call("start") == 1 and node.unit.starts == 0


def test_dovecot_that_would_bounce_all_mail_is_stopped_at_once(node):
    node.users = {"anna": None}
    assert node.call("start") == 5 and not node.is_running()


def test_one_rejected_user_does_not_stop_the_mail_of_the_others(node):
    node.users["bert"] = None
    assert node.call("start") == 0


@pytest.mark.parametrize("version, code", [("2.3.16", 5), ("2.3.21", 0), ("2.4.1", 5)])
def test_other_release_does_not_open_the_mail_unasked(node, version, code):
    assert node.call("start") == 0 and node.call("stop") == 0
    node.version = version
    assert node.call("start") == code and node.is_running() == (code == 0)


@pytest.mark.parametrize(
    "of_certificate, of_key, reason",
    [
        (b"A", b"B", "does not match the key"),
        (b"", b"A", "/cert.pem contains no readable certificate"),
        (b"A", b"", "/key.pem contains no readable key"),
        (b"A", b"A", ""),
    ],
)
def test_dovecot_that_would_drop_tls_clients_is_refused(
    node, capfd, of_certificate, of_key, reason
):
    node.settings += "ssl_cert = </cert.pem\nssl_key = </key.pem\n"
    for command, public_key in ("x509", of_certificate), ("pkey", of_key):
        node.machine.children.answer(["openssl", command], int(not public_key), public_key)
    assert node.call("start") == (5 if reason else 0) and reason in capfd.readouterr().err


@pytest.mark.parametrize("password, code", [("secret", 0), ("wrong", 5)])
def test_key_with_a_password_is_checked_with_the_real_openssl(node, password, code):
    def openssl(ran):
        result = subprocess.run(ran.argv, input=ran.stdin, capture_output=True)
        return ChildResult(result.returncode, result.stdout, result.stderr)

    this_host.require("openssl")
    request = "req -x509 -newkey ed25519 -subj /CN=mail -passout pass:secret -keyout key -out cert"
    subprocess.run(["openssl", *request.split()], cwd=node.system, check=True, capture_output=True)
    node.settings += f"ssl_cert = <{node.system}/cert\nssl_key = <{node.system}/key\n"
    node.settings += f"ssl_key_password = {password}\n"
    node.machine.children.answer(["openssl"], function=openssl)
    assert node.call("start") == code


def test_dead_master_is_noticed_although_its_sessions_go_on(node):
    node.unit.program.children, node.unit.remain = [Program("/usr/lib/dovecot/imap")], True
    assert node.call("start") == 0
    node.unit.main.die()
    assert node.call("monitor", CRM_meta_interval="10000") == 1


def test_busy_dovecot_is_not_taken_for_a_dead_one(node):
    """After the pids have wrapped around, a session comes before the master in the cgroup."""
    session = node.machine.processes.run(Program("/usr/bin/not-yet"))
    assert node.call("start") == 0
    session.program, session.cgroup = Program("/usr/lib/dovecot/imap"), node.unit.cgroup
    assert node.call("monitor", CRM_meta_interval="10000") == 0


def test_unreadable_cib_does_not_keep_the_mail_down(node):
    stored = node.machine.children.run(cib.QUERY, timeout=1).stdout
    node.machine.files.put(boot.STORED_CIB, b"<cib>" + stored + b"</cib>")
    node.machine.children.answer(cib.QUERY, code=102)
    assert node.call("start", require_stonith="false") == 0 and node.call("stop") == 0
    node.version = "2.2.36"
    assert node.call("start", require_stonith="false") == 5


def test_start_without_any_cib_does_not_skip_the_version_check(node, capfd):
    node.machine.children.answer(cib.QUERY, code=102)
    assert node.call("start", require_stonith="false") == 1 and node.unit.starts == 0
    assert "cannot read the local CIB" in capfd.readouterr().err


def test_start_reads_the_cib_once(node):
    assert node.call("start") == 0
    assert [tuple(ran.argv) for ran in node.machine.children.ran].count(tuple(cib.QUERY)) == 1


def test_missing_openssl_does_not_prevent_the_start(node):
    node.settings += "ssl_cert = </cert.pem\nssl_key = </key.pem\n"
    assert node.call("start") == 0


def test_directory_of_a_socket_is_created_by_postfix_or_the_start_is_refused(node):
    node.settings += "service lmtp {\nunix_listener /var/spool/postfix/private/lmtp {\n}\n}\n"
    assert node.call("start") == 5 and node.unit.starts == 0

    def check(ran):
        node.machine.files.make_directory("/var/spool/postfix/private")
        return ChildResult(1, b"", b"a warning")

    node.machine.children.answer(["postfix", "check"], function=check)
    assert node.call("start") == 0


@pytest.mark.parametrize("is_running", [False, True])
def test_lock_is_removed_only_while_no_dovecot_can_hold_it(node, is_running):
    lock = node.disk / "anna/dovecot-uidlist.lock"
    lock.write_text("3095:mailha")
    if is_running:
        node.machine.systemd.start("dovecot.service")
    assert node.call("start") == 0 and lock.exists() == is_running


@pytest.mark.parametrize("directory", ["/usr/lib/dovecot", "/usr/libexec/dovecot"])
@pytest.mark.parametrize(
    "name",
    ["imap", "pop3", "lmtp", "submission", "managesieve", "indexer-worker", "doveadm-server"],
)
def test_stop_leaves_no_process_that_opens_mailboxes(node, directory, name):
    assert node.call("start") == 0
    node.machine.processes.run(Program(f"{directory}/{name}"))
    assert node.call("stop") == 0 and not node.is_running()
