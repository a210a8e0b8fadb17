# SPDX-License-Identifier: GPL-2.0-or-later
"""What `mailha setup` works out: links, Cyrus's new configuration, that of the cluster, answers."""

from __future__ import annotations

import io
import json
import re
import socket
import subprocess
from pathlib import Path
from types import SimpleNamespace

import pytest
from fake_machine import FakeMachine

import mailha
from mailha import errors
from mailha.cli import questions, setup
from mailha.cyrus import product
from mailha.cyrus.imapd import read
from mailha.cyrus.profile import CONFIGURATION
from mailha.node import commands, drbd
from mailha.node.machine import Machine
from mailha.product import Move, Volume
from mailha.setup import bmc, configuration, corosync, devices, host, mailgroup
from mailha.setup.devices import FencingDevice
from mailha.setup.drbd import require as require_drbd
from mailha.sync import peers

LIBRARY = Path(mailha.__file__).parent

DEBIAN = """configdirectory: /var/lib/cyrus
partition-default: /var/spool/cyrus/mail
partition-news: /var/spool/cyrus/news
sievedir: /var/spool/sieve
proc_path: /run/cyrus/proc
sasl_pwcheck_method: auxprop
"""


class Said:
    """A machine that answers questions about its network. addresses: by card, the first one's with
    the default route."""

    def __init__(self, name, *, virtual="none", **addresses):
        self.name = name
        self._addresses = addresses
        self._virtual = virtual
        self.links = []

    def ask(self, script):
        assert "detect-virt" in script
        return self._virtual

    def run(self, script):
        if " link " in script:
            return json.dumps(self.links)
        if "route" in script:
            return json.dumps([{"dev": next(iter(self._addresses)), "gateway": "192.0.2.1"}])
        return json.dumps([{"ifname": card, "addr_info": [
            {"local": address, "prefixlen": 24}]} for card, address in self._addresses.items()])


def test_corosync_talks_over_each_common_network():
    hosts = [Said("alice", eth0="192.0.2.11", eth1="198.51.100.11", eth2="203.0.113.11"),
             Said("bob", eth0="192.0.2.12", eth5="198.51.100.12")]
    links = corosync.common(hosts)
    assert [str(link.network) for link in links] == ["192.0.2.0/24", "198.51.100.0/24"]
    text = corosync.text(hosts, links)
    assert "name: bob\n        nodeid: 2\n        ring0_addr: 192.0.2.12\n" \
        "        ring1_addr: 198.51.100.12\n" in text
    assert "two_node: 1" in text


def test_a_virtual_machine_may_stand_still_for_seconds():
    pairs = [[Said("alice", eth0="192.0.2.11"), Said("bob", virtual=each, eth0="192.0.2.12")]
             for each in ("none", "kvm")]
    texts = [corosync.text(hosts, corosync.common(hosts)) for hosts in pairs]
    assert "token" not in texts[0] and "\n    token: 10000\n" in texts[1]


def test_a_bridge_of_docker_is_no_network_between_the_machines():
    hosts = [Said("alice", eth0="192.0.2.11", docker0="172.17.0.1"),
             Said("bob", eth0="192.0.2.12", docker0="172.17.0.1")]
    assert [str(link.network) for link in corosync.common(hosts)] == ["192.0.2.0/24"]


@pytest.mark.parametrize("ports, connects", [
    ([], False), (["veth", "tun"], False), (["veth", ""], True), (["bond"], True)])
def test_a_bridge_without_a_real_card_is_no_network_between_the_machines(ports, connects):
    """Also with different addresses. The bridge of the default route always counts."""
    hosts = [Said("alice", br0="192.0.2.11", docker0="172.17.0.1"),
             Said("bob", br0="192.0.2.12", docker0="172.17.0.2")]
    hosts[1].links = [
        *({"ifname": name, "linkinfo": {"info_kind": "bridge"}} for name in ("br0", "docker0")),
        *({"ifname": f"port{kind}", "master": "docker0",
           "linkinfo": {"info_kind": kind} if kind else {"info_slave_kind": "bridge"}}
          for kind in ports)]
    assert [str(link.network) for link in corosync.common(hosts)] == [
        "192.0.2.0/24", *["172.17.0.0/24"] * connects]


@pytest.mark.parametrize("tool, packages", [
    ("apt", "pacemaker-cli-utils iproute2 openssh-client crmsh"),
    ("dnf", "pacemaker-cli iproute openssh-clients pcs"),
    ("zypper", "pacemaker-cli iproute2 openssh-clients crmsh")])
def test_what_is_missing_is_named_for_the_distribution_of_that_machine(tool, packages):
    there = (tool, "corosync", "mailha", "mkfs.ext4", "lsblk", "rsync")
    bob = SimpleNamespace(name="bob", ask=lambda script: "yes" * (script.split()[-1] in there))
    with pytest.raises(errors.Failed, match=f"on bob: {tool} install {packages}$"):
        setup.Setup(FakeMachine(), None, None)._require_tools([bob])
    with pytest.raises(errors.Failed, match=f"on bob: {tool} install drbd"):
        require_drbd([bob])


def test_a_firewall_has_to_let_the_port_of_each_link_through(monkeypatch):
    """Only 5405 was named, and the second link has 5406."""
    monkeypatch.setattr(corosync, "in_time", lambda seconds, look: False)
    machine = FakeMachine()
    machine.children.answer(["sh"])
    with pytest.raises(errors.Failed) as failure:
        corosync.start([host.SetupHost(machine, name) for name in ("alice", "bob")])
    assert re.findall(r"\b54\d\d\b", failure.value.remedy) == [
        str(5405 + link) for link in range(corosync.MOST_LINKS)]


def passwords(text, *, exists=True):
    found = product.passwords(read(lambda path: text.encode(), CONFIGURATION), Move([]), text,
                              "alice", exists=exists)
    return found.files[CONFIGURATION], dict(found.single)


def test_the_passwords_move_to_the_disk_and_are_valid_on_both_machines():
    text, moves = passwords(DEBIAN)
    assert moves == {"/etc/sasldb2": "/var/lib/cyrus/sasldb2"}
    # They were made under the name of the machine.
    assert "servername: alice\n" in text and "sasl_sasldb_path: /var/lib/cyrus/sasldb2\n" in text
    assert passwords(text) == (text, {})


def test_who_asks_a_directory_keeps_no_passwords():
    text, moves = passwords(DEBIAN.replace("auxprop", "saslauthd"))
    assert "sasldb" not in text and not moves


def test_directories_in_others_move_with_them():
    assert mailgroup.topmost(["/var/lib/cyrus", "/var/spool/cyrus", "/var/lib/cyrus/sieve",
                              "/var/lib/cyrus2", "/var/spool/cyrus"]) == [
        "/var/lib/cyrus", "/var/spool/cyrus", "/var/lib/cyrus2"]


def test_a_controller_is_compared_with_the_machine_in_every_order_of_bytes():
    machine = "00112233-4455-6677-8899-aabbccddeeff"
    for sent in ("00112233445566778899aabbccddeeff", "33221100554477668899aabbccddeeff",
                 "ffeeddccbbaa99887766554433221100"):
        assert bmc.is_of(sent, machine)
    assert not bmc.is_of("a123456789abcdefa123456789abcd01", machine)
    assert not bmc.is_of("00112233445566778899aabbccddeeff", "Not Settable")


def configured(group, volumes, gateway="192.0.2.1"):
    fences = {name: [FencingDevice("fence_ipmi", name, {"ip": ip, "node": name})]
              for name, ip in (("alice", "192.0.2.101"), ("bob", "192.0.2.102"))}
    address = configuration.address(group.name, "192.0.2.50", 24, "eth0")
    return configuration.build(
        group.name, group.resources(FakeMachine(), address, volumes, ""),
        group.follower(volumes, critical=False), fences, volumes, "alice", gateway)


def test_the_configuration_is_the_same_for_crmsh_and_for_pcs():
    found = configured(mailgroup.MailGroup(product.PRODUCT, ()), [
        Volume("/dev/a", "/srv/cyrus", ("/var/lib/cyrus",)),
        Volume("/dev/b", "/srv/cyrus-2", ("/var/spool/cyrus", "/var/spool/sieve"))])
    crm, pcs = configuration.crm(found), configuration.pcs(found)
    assert ("group cyrus cyrus_guard cyrus_disk cyrus_var_lib_cyrus cyrus_2_disk "
            "cyrus_var_spool_cyrus cyrus_var_spool_sieve cyrus_storage cyrus_imapd cyrus_ip\n"
            ) in crm
    assert 'device="/var/lib/cyrus=/dev/a /var/spool/cyrus=/dev/b /var/spool/sieve=/dev/b"' in crm
    names = re.findall(r"^primitive (\S+)", crm, re.MULTILINE)
    assert names and {*names} == {*re.findall(
        r" (?:stonith|resource) create (?:--no-default-ops )?(\S+)", pcs)}
    assert subprocess.run(["sh", "-n"], input=pcs.encode()).returncode == 0


def test_answers_are_asked_once(monkeypatch, capsys):
    machine = FakeMachine()
    monkeypatch.setattr("sys.stdin", io.StringIO("nonsense\n192.0.2.50\n\n"))
    wrong = {"nonsense": "that is no address"}
    asked = questions.Questions(machine, None)
    assert asked.ask("address", "address", check=lambda text: wrong.get(text, "")) == "192.0.2.50"
    assert "that is no address" in capsys.readouterr().out
    again = questions.Questions(machine, None)
    assert again.ask("address", "address") == "192.0.2.50"
    with pytest.raises(errors.Failed, match="nobody answers"):
        again.ask("disk", "disk")


def test_who_says_neither_yes_nor_no_is_asked_again(monkeypatch, capsys):
    monkeypatch.setattr("sys.stdin", io.StringIO("maybe\n\nYes\nn\n"))
    asked = questions.Questions(FakeMachine(), None)
    assert asked.agree("cluster", "make a cluster")
    assert capsys.readouterr().out.count("answer y or n") == 2
    assert not asked.agree("cluster", "make a cluster")


@pytest.mark.parametrize("answer, trouble", [
    ("carol", "there is no machine 'carol'"), ("alice", "is this machine"),
    ("192.0.2.11", "is this machine"), ("bob", "")])
def test_the_other_machine_is_not_this_one_and_exists(monkeypatch, answer, trouble):
    addresses = {"alice": "127.0.1.1", "192.0.2.11": "192.0.2.11", "bob": "192.0.2.12"}

    def resolve(name, port):
        if name not in addresses:
            raise socket.gaierror(-2, "Name or service not known")
        return [(socket.AF_INET, socket.SOCK_STREAM, 6, "", (addresses[name], 0))]

    monkeypatch.setattr(socket, "getaddrinfo", resolve)
    machine = FakeMachine()
    machine.children.answer(["ssh"], code=255, stderr=b"Permission denied (publickey).")
    calls = setup.Setup(machine, None, None)
    monkeypatch.setattr(calls, "_here", Said("alice", eth0="192.0.2.11"))
    found = calls._trouble_with_other(answer)
    assert trouble in found and bool(trouble) == bool(found)


def test_only_the_key_of_a_setup_is_let_in():
    for key in ("", "ssh-ed25519 AAAA somebody", "ssh-ed25519 AAAA mailha-setup\nssh-rsa BBBB x"):
        with pytest.raises(errors.Failed, match="not the key of a setup"):
            host.admit(FakeMachine(), key)


def test_a_key_that_a_terminal_has_broken_in_two_lines_is_let_in():
    machine = FakeMachine()
    machine.children.answer(["sh"], stdout=b"SHA256:x")
    assert host.admit(machine, "ssh-ed25519 AAAA\nBBBB mailha-\nsetup") == "SHA256:x"
    assert "ssh-ed25519 AAAABBBB mailha-setup" in str(machine.children.ran)


@pytest.mark.parametrize("fips, kind", [(False, "ssh-ed25519"), (True, "ecdsa-sha2-nistp256")])
def test_setup_has_keys_where_fips_forbids_ed25519(tmp_path, monkeypatch, fips, kind):
    if fips:
        (tmp_path / "ssh-keygen").write_text(
            '#!/bin/sh\ncase "$*" in *"-t ed25519"*) echo "not allowed in FIPS mode" >&2; exit 255'
            ' ;; esac\nexec /usr/bin/ssh-keygen "$@"\n')
        (tmp_path / "ssh-keygen").chmod(0o700)
    monkeypatch.setattr(commands, "ENVIRONMENT", {"PATH": f"{tmp_path}:/usr/bin:/bin"})
    monkeypatch.setattr(host, "DIRECTORY", f"{tmp_path}/setup")
    monkeypatch.setattr(host, "KEY", f"{tmp_path}/setup/key")
    monkeypatch.setattr(devices, "KEY", f"{tmp_path}/etc/key")
    alice, bob = host.SetupHost(Machine(), "alice"), FakeMachine()
    bob.children.answer(["sh"])
    host.introduce(alice, host.SetupHost(bob, "bob"))
    key = host.public_key(Machine())
    assert key.startswith(f"{kind} ") and key in bob.children.ran[-1].argv[-1]
    bob.children.ran.clear()
    host.admit(bob, key)
    assert key in bob.children.ran[0].argv[-1]
    assert devices.share_key([alice]).startswith(f"{kind} ")


def test_a_name_typed_with_a_capital_has_its_fingerprint(tmp_path, monkeypatch):
    """ssh notes 'Bob' as 'bob', and no fingerprint was shown."""
    subprocess.run(["sh", "-euc", "ssh-keygen -q -t ecdsa -N '' -f key; echo bob $(cat key.pub) "
                    ">known; ssh-keygen -H -f known"], cwd=tmp_path, check=True)
    monkeypatch.setattr(host, "KNOWN_HOSTS", tmp_path / "known")
    assert host.fingerprint(Machine(), "Bob") == peers.fingerprint(
        (tmp_path / "key.pub").read_text())


def test_roots_own_key_lets_setup_in(tmp_path, monkeypatch):
    """'ssh root@bob' worked, and setup said "Permission denied"."""
    monkeypatch.setenv("HOME", str(tmp_path))
    (tmp_path / ".ssh").mkdir()
    (tmp_path / ".ssh/id_ed25519").touch()
    assert f"IdentityFile={tmp_path}/.ssh/id_ed25519" in host.login("bob")


def test_the_reason_of_a_mount_that_fails_is_shown():
    machine = FakeMachine()
    machine.children.answer(["sh"], code=32, stderr=b"mount: /mnt: wrong fs type, bad superblock.\n"
                            b"       dmesg(1) may have more information after failed mount.\n")
    with pytest.raises(errors.Failed, match="on alice: mount: /mnt: wrong fs type"):
        host.SetupHost(machine, "alice").run("mount /dev/sdb /mnt")


def test_a_disk_is_erased_by_who_types_its_name_each_time(monkeypatch):
    monkeypatch.setattr("sys.stdin", io.StringIO("/dev/san\n\n"))
    asked = questions.Questions(FakeMachine(), None)
    assert [asked.repeat("erase", "again", "/dev/san") for _ in range(2)] == [True, False]
    given = questions.Questions(FakeMachine(), {"erase": "/dev/other"})
    assert not given.repeat("erase", "again", "/dev/san")


def test_a_file_of_answers_asks_nobody():
    asked = questions.Questions(FakeMachine(), questions.parse("# mine\ndisk: /dev/san\n"))
    assert asked.ask("disk", "disk") == "/dev/san" and asked.agree("load", "load it")
    with pytest.raises(errors.Failed, match="address: there is no answer"):
        asked.ask("address", "address")
    with pytest.raises(errors.Failed, match="line 1"):
        questions.parse("disk = /dev/san")


@pytest.mark.parametrize("line, trouble", [
    ("Load: no", ""), ("LOAD: False", ""), ("reset.Alice: N", ""),
    ("neighbour./etc/cron.d/Backup: mail", ""),
    ("lod: no", "no question 'lod'.*'load' is the nearest"),
    ("reset: no", "no question 'reset'.*'reset.NODE'"),
    ("reset.carol: no", "no question 'reset.carol'"),
    ("load: later", "load: 'later' is neither yes nor no")])
def test_a_no_in_the_file_of_answers_is_never_taken_for_a_yes(tmp_path, line, trouble):
    """"Load: no" was taken without a word, and the mail was moved."""
    (tmp_path / "answers").write_text(f"{line}\n")

    def agreed():
        asked = questions.Questions(FakeMachine(), questions.load(tmp_path / "answers"))
        asked.require_known(setup.QUESTIONS)
        asked.require_known(setup.QUESTIONS, ("alice", "bob"))
        return asked.agree("load", "move the mail"), asked.agree("reset.alice", "restart alice")

    if trouble:
        with pytest.raises(errors.Failed, match=trouble):
            agreed()
    else:
        assert agreed() == ("load" not in line.lower(), "reset" not in line.lower())


class Begun(Exception):
    """Setup has taken the file of answers, and looks at the machines."""


@pytest.mark.parametrize("lines, trouble", [
    ("reset-maila: no", "no question 'reset-maila'"),
    ("reset_maila: no", "no question 'reset_maila'"),
    ("reset/maila: no", "no question 'reset/maila'"),
    ("reset.MAILX: no", "no question 'reset.mailx'"),
    ("Load: no\nload: yes", "lines 1 and 2 have different answers for 'load'"),
    ("load: yes\n\nload: no", ""),
    ("load: nein", "load: 'nein' is neither yes nor no"),
    ("load: no # later", "load: 'no # later' is neither yes nor no"),
    ("load:", "load: '' is neither"), ("cluster: nein", "neither"), ("postfix: ja", "neither"),
    ("reset.MAILB: nein", "neither"),
    ("neighbour.rspamd.service: stay", "answer mail, both or stays"),
    ("reset.MAILA: no\nreset.mailb: Yes\nload: no\nload: no\nfence-ip.maila: kvm1\n"
     "neighbour.web.service: mail /var/lib/web\nneighbour.rspamd.service:", "")])
def test_a_slip_in_the_file_of_answers_is_refused_before_anything_is_done(
        tmp_path, monkeypatch, lines, trouble):
    """Machines were restarted although the file said no, or before its slip was found."""
    def begin(self, hosts):
        raise Begun

    (tmp_path / "answers").write_text(f"{lines}\n")
    machine = FakeMachine()
    monkeypatch.setattr("os.uname", lambda: SimpleNamespace(nodename="MAILA"))
    monkeypatch.setattr("signal.signal", lambda *_: None)
    monkeypatch.setattr(setup.Setup, "_other", lambda self: host.SetupHost(machine, "MAILB"))
    monkeypatch.setattr(setup.Setup, "_require_tools", begin)
    options = SimpleNamespace(answers=tmp_path / "answers", answer=False, move=False,
                              put_back=False, join="", undo=False)
    with pytest.raises(errors.Failed if trouble else Begun, match=trouble or None):
        setup.run(machine, None, options)


def test_questions_are_cut_between_words(monkeypatch, capsys):
    """Questions of more than a line were cut at the 80th column: "or 'd / rbd'"."""
    monkeypatch.setattr("sys.stdin", io.StringIO("y\n"))
    text = "disk for the mail, which both machines see; or 'drbd', and DRBD mirrors a disk of each"
    assert questions.agrees(text, "")
    said = capsys.readouterr().out
    assert " ".join(said.split()) == f"? {text} [y/n]:" and said.endswith(": ")
    assert max(map(len, said.splitlines())) < 80


# The forms of 'drbdadm status', version 9.
STATUS = """mail role:Primary
  volume:0 disk:UpToDate
  volume:1 disk:UpToDate
  bob role:Secondary
    volume:0 {0}
    volume:1 peer-disk:UpToDate

other role:Secondary
  disk:Inconsistent
  bob connection:Connecting
"""


@pytest.mark.parametrize("peer, behind", [
    ("peer-disk:UpToDate", ""), ("peer-disk:Outdated", "Outdated"),
    ("replication:SyncSource peer-disk:Inconsistent done:5.43", "5.43 % copied"),
    ("peer-disk:DUnknown", "not connected")])
def test_whether_the_mirrored_disks_are_the_same(peer, behind):
    found = drbd.parse(STATUS.format(peer))
    assert {name: each.behind for name, each in found.items()} == {
        "mail": behind, "other": "not connected"}


def test_help_names_each_answer_that_a_file_can_have():
    asked = re.findall(r'(?:_ask|questions)\.\w+\(\s*f?"([a-z-]+)', "".join(
        path.read_text() for path in (LIBRARY / "cli").glob("setup*.py")))
    page = (LIBRARY.parents[1] / "man/sections/setup.in").read_text().replace("\\-", "-")
    assert len(asked) > 10
    for name in asked:
        assert re.search(rf"^  .*\b{name}\b", setup.ANSWERS, re.M), name
        assert re.search(rf"^\.(B|BI|BR|TP).* {name}\b", page, re.M), name


def test_a_step_with_a_wrong_answer_asks_again_and_proposes_it_no_more(monkeypatch, capsys):
    monkeypatch.setattr("sys.stdin", io.StringIO("/dev/full\n/dev/san\n"))
    asked = questions.Questions(FakeMachine(), None)

    def step():
        name = asked.ask("disk", "disk")
        if name == "/dev/full":
            raise errors.Failed("/dev/full holds mail")
        return name

    assert asked.until_right(step, "disk") == "/dev/san"
    said = capsys.readouterr().out
    assert "/dev/full holds mail" in said and "[/dev/full]" not in said
    with pytest.raises(errors.Failed, match="nobody answers"):
        asked.until_right(lambda: asked.ask("address", "address"))
    asked = questions.Questions(FakeMachine(), {"disk": "/dev/full"})
    with pytest.raises(errors.Failed, match="holds mail"):
        asked.until_right(step)


def test_the_next_call_does_not_propose_what_was_refused(monkeypatch):
    machine = FakeMachine()
    monkeypatch.setattr("sys.stdin", io.StringIO("/dev/full\n"))
    asked = questions.Questions(machine, None)

    def step():
        raise errors.Failed(f"{asked.ask('disk', 'disk')} holds mail")

    with pytest.raises(errors.Failed, match="nobody answers"):
        asked.until_right(step, "disk")
    assert questions.Questions(machine, None).known("disk") == ""
