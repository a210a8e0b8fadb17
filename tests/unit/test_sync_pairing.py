# SPDX-License-Identifier: GPL-2.0-or-later
"""Pairing two nodes: the changes to authorized_keys, known_hosts and the list of peers."""

from __future__ import annotations

import base64
import json
from typing import Any, Dict, List

import pytest
from cli_machine import call
from fake_machine import FakeMachine

from mailha.cli import sync_pair
from mailha.common import errors
from mailha.node import editing
from mailha.peering import peers, protocol, ssh
from mailha.peering.peers import AUTHORIZED_KEYS, KEY, KNOWN_HOSTS, PairingOffer, Peer
from mailha.sync import link, pairing

pytestmark = pytest.mark.usefixtures("as_root")

PROGRAM = "/usr/sbin/mailha"


def public_key(seed: str, kind: str = "ssh-ed25519") -> str:
    """Return a public key that has no private key."""
    name = kind.encode()
    blob = len(name).to_bytes(4, "big") + name + b"\0\0\0\x20" + seed.encode().ljust(32, b".")
    return f"{kind} {base64.b64encode(blob).decode()}"


def node(name: str) -> FakeMachine:
    """Return a node with a sync key and a host key."""
    machine = FakeMachine()
    machine.files.put(KEY, b"private")
    machine.files.put(f"{KEY}.pub", f"{public_key('key of ' + name)} mailha-sync\n".encode())
    machine.files.put("/etc/ssh/ssh_host_ed25519_key.pub",
                      f"{public_key('host ' + name)} root@{name}\n".encode())
    machine.children.answer(["crm_node", "--name"], stdout=f"{name}\n".encode())
    machine.children.answer([ssh.PROGRAM], stdout=protocol.BANNER_PREFIX)
    machine.children.answer(["getent"], stdout=b"192.0.2.1 STREAM alice\n")
    return machine


def offer_of(name: str) -> PairingOffer:
    """Return the pairing offer of a node."""
    return peers.offer(node(name), name, "1.0")  # type: ignore[arg-type]


def authorized(machine: FakeMachine) -> List[str]:
    """Return the lines of root's authorized_keys."""
    return machine.files.content.get(AUTHORIZED_KEYS, b"").decode().splitlines()


@pytest.fixture(autouse=True)
def editor_in_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    """A stand-in for the editor's file access, which test_node_editor tests."""
    def edit(machine, path, change, mode):
        old = machine.files.content.get(path, b"").decode(errors="surrogateescape")
        new = editing.editor.changed(old, change)
        if new != old:
            machine.files.write_atomic(path, new.encode(errors="surrogateescape"), mode)
        return new != old

    monkeypatch.setattr(editing, "edit", edit)


def accept(machine: FakeMachine, offer: PairingOffer, own: str = "alice") -> bool:
    """Accept an offer on a node."""
    return peers.accept(machine, own, offer, offer.node, 22, PROGRAM)  # type: ignore[arg-type]


def test_peer_key_is_restricted_to_the_receiver() -> None:
    alice = node("alice")
    alice.files.put(AUTHORIZED_KEYS, b"ssh-rsa AAAA admin@desk\n# a remark")
    assert not accept(alice, offer_of("bob"))
    assert authorized(alice) == [
        "ssh-rsa AAAA admin@desk", "# a remark",
        f'restrict,command="{PROGRAM} sync receive" {public_key("key of bob")} mailha-sync@bob']
    assert alice.files.modes[AUTHORIZED_KEYS] == 0o600
    assert alice.files.content[KNOWN_HOSTS].decode() == f"bob {public_key('host bob')}\n"
    assert peers.peers(alice) == [Peer("bob", "bob")]  # type: ignore[arg-type]


def test_pairing_again_changes_nothing() -> None:
    alice = node("alice")
    accept(alice, offer_of("bob"))
    before = dict(alice.files.content)
    assert accept(alice, offer_of("bob"))
    assert alice.files.content == before


def test_replaced_node_gets_new_keys() -> None:
    alice = node("alice")
    accept(alice, offer_of("bob"))
    accept(alice, offer_of("carol"))
    new = PairingOffer("bob", public_key("new key"), [public_key("new host key")])
    assert accept(alice, new)
    assert [line.split()[-1] for line in authorized(alice)] == ["mailha-sync@carol",
                                                                "mailha-sync@bob"]
    assert public_key("new key") in authorized(alice)[1]
    assert alice.files.content[KNOWN_HOSTS].decode().splitlines() == [
        f"carol {public_key('host carol')}", f"bob {public_key('new host key')}"]


def test_unpairing_keeps_the_keys_of_other_peers() -> None:
    alice = node("alice")
    accept(alice, offer_of("bob"))
    accept(alice, offer_of("carol"))
    assert peers.forget(alice, "bob")  # type: ignore[arg-type]
    assert [line.split()[-1] for line in authorized(alice)] == ["mailha-sync@carol"]
    assert not peers.forget(alice, "bob")  # type: ignore[arg-type]


def test_foreign_lines_are_preserved_byte_for_byte() -> None:
    # str.splitlines() splits at more characters than sshd does.
    alice = node("alice")
    others = "ssh-rsa AAAA J\u2028rg\x0c\x85 desk\r\n\nssh-rsa BBBB \x1c\n".encode() + b"# \xff\n"
    alice.files.put(AUTHORIZED_KEYS, others)
    accept(alice, offer_of("bob"))
    assert alice.files.content[AUTHORIZED_KEYS].startswith(others + b"restrict,")
    peers.forget(alice, "bob")  # type: ignore[arg-type]
    assert alice.files.content[AUTHORIZED_KEYS] == others


@pytest.mark.parametrize("change", [
    {"key": 'ssh-ed25519 AAAA" command="/bin/sh'}, {"key": public_key("x") + "\nssh-rsa AAAA"},
    {"key": public_key("x") + " comment"}, {"key": "ssh-dss " + public_key("x").split()[1]},
    {"key": "ssh-rsa " + public_key("x").split()[1]}, {"key": None}, {"key": "ssh-ed25519 %%%%"},
    {"host_keys": []}, {"host_keys": "x"}, {"host_keys": [public_key("x")] * 17},
    {"host_keys": ["@cert-authority * " + public_key("x")]}, {"node": "bob alice"},
    {"node": "../bob"}, {"node": ""}, {"node": "bob\nroot"}, {"mailha-pair": 2}])
def test_invalid_offer_is_refused(change: Dict[str, Any]) -> None:
    document = {**json.loads(offer_of("bob").to_line()), **change}
    with pytest.raises(errors.Failed):
        PairingOffer.from_line(json.dumps(document))


def test_a_node_is_never_its_own_peer() -> None:
    # A floating address on this node leads back to this node.
    alice = node("alice")
    with pytest.raises(errors.Failed, match="is this node itself"):
        accept(alice, offer_of("alice"))
    with pytest.raises(errors.Failed, match="is this node itself"):
        accept(alice, PairingOffer("mail", public_key("key of alice"), [public_key("h")]))
    assert authorized(alice) == []


def test_ecdsa_is_tried_if_fips_forbids_ed25519() -> None:
    alice = node("alice")
    del alice.files.content[KEY]
    alice.children.answer(["ssh-keygen"], code=1, stderr=b"ED25519 keys are not allowed in FIPS")
    with pytest.raises(errors.Failed, match="cannot create a key: .*FIPS"):
        peers.offer(alice, "alice", "1.0")  # type: ignore[arg-type]
    kinds = [ran.argv[ran.argv.index("-t") + 1] for ran in alice.children.ran
             if ran.argv[0] == "ssh-keygen"]
    assert kinds == ["ed25519", "ecdsa"]


class Login:
    """A stand-in for ssh to bob, which simulates the remote shell. printed: the login banner."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, remote: FakeMachine,
                 came_from: str) -> None:
        self.remote = remote
        self.printed = "Welcome to bob!\n"
        self.came_from = came_from
        monkeypatch.setattr(pairing, "_run_remote", self.run)
        monkeypatch.setattr(pairing, "_program", lambda: PROGRAM)
        self._patch = monkeypatch

    def run(self, login: List[str], script: str, text: str = "") -> str:
        printed = self.printed
        self._patch.setattr(sync_pair.text_files, "load", lambda path: {"-": text.encode()}[path])
        for command in script.split("; "):
            words = command.split()
            if words[0] == "echo":
                printed += f"{words[1]} {self.came_from} 50000 192.0.2.2 22\n"
            elif words[0] == PROGRAM:
                result = call(self.remote, *words[1:])
                if result.code:
                    raise errors.Failed(result.err)
                printed += result.out
            else:
                printed += "192.0.2.1 STREAM alice\n192.0.2.1 DGRAM\n"
        return printed


@pytest.mark.parametrize("came_from,address", [
    ("192.0.2.1", "alice"),         # the name resolves to this address
    ("198.51.100.7", "198.51.100.7"), ("fe80::1%eth0", "fe80::1")])
def test_one_login_pairs_both(monkeypatch: pytest.MonkeyPatch, came_from: str, address: str
                              ) -> None:
    alice, bob = node("alice"), node("bob")
    Login(monkeypatch, bob, came_from)
    result = call(alice, "sync", "pair", "bob")
    assert result.code == 0 and "alice and bob are paired;" in " ".join(result.out.split()), result
    assert peers.find(alice, "bob").address == "bob"        # type: ignore[arg-type]
    assert peers.find(bob, "alice").address == address      # type: ignore[arg-type]
    assert public_key("key of alice") in authorized(bob)[0]
    assert "paired again" in " ".join(call(alice, "sync", "pair", "bob").out.split())


def test_name_of_another_node_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    alice = node("alice")
    Login(monkeypatch, node("carol"), "192.0.2.1")
    result = call(alice, "sync", "pair", "bob")
    assert result.code == 1 and "bob has the node name carol" in result.err
    assert "--address bob" in result.err
    assert peers.peers(alice) == []  # type: ignore[arg-type]
    for wanted in ("carol.example.com", "192.0.2.9"):
        assert call(alice, "sync", "pair", wanted).code == 0


def test_failed_connection_test_on_the_peer_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    alice, bob = node("alice"), node("bob")
    bob.children.answer([ssh.PROGRAM], code=255, stderr=b"Permission denied (publickey).")
    Login(monkeypatch, bob, "192.0.2.1")
    result = call(alice, "sync", "pair", "bob")
    assert result.code == 1 and "failed from bob to alice" in result.err
    assert "refuses the login as root" in result.err


@pytest.mark.parametrize("stderr,reason", [
    ("@@@ WARNING: REMOTE HOST IDENTIFICATION HAS CHANGED! @@@\nHost key verification failed.",
     "host key of bob has changed"),
    ("No ED25519 host key is known for bob and you have requested strict checking.\n"
     "Host key verification failed.", "host key of bob is not in"),
    ("root@bob: Permission denied (publickey).", "refuses the login as root"),
    ("ssh: connect to host bob port 22: Connection refused", "(bob, port 22): Connection"),
    ("ssh: connect to host bob port 22: No route to host", "(bob, port 22): No route"),
    ("ssh: Could not resolve hostname bob: Name or service not known", "cannot resolve"),
    ("sh: 1: /usr/sbin/mailha: not found", "cannot run mailha"),
    ("", "without an error message"), ("kex_exchange_identification: read: reset", "kex_exchange")])
def test_ssh_errors_are_translated(stderr: str, reason: str) -> None:
    failure = link.ssh_error(Peer("bob", "bob"), stderr)
    assert reason in failure.reason and failure.remedy and "\n" not in str(failure)
    assert "mailha replace" not in failure.remedy


def test_ssh_never_prompts_and_trusts_only_paired_keys() -> None:
    argv = ssh.command(Peer("bob", "192.0.2.2", 2222))
    assert "-F none" in " ".join(argv) and "HostName=192.0.2.2" in argv
    for option in ("BatchMode=yes", "StrictHostKeyChecking=yes", "HostKeyAlias=bob",
                   "IdentitiesOnly=yes", "IdentityAgent=none"):
        assert option in argv


def test_damaged_peer_file_is_reported() -> None:
    alice = node("alice")
    for content in (b"", b"{}", b"[]", b'{"format": 9}', b'{"format": 1, "node": "bob"}'):
        alice.files.put(f"{peers.PEERS}/bob", content)
        with pytest.raises(errors.Failed, match="mailha sync pair bob"):
            peers.peers(alice)  # type: ignore[arg-type]


def test_offers_can_be_exchanged_by_hand(tmp_path: Any) -> None:
    alice, bob = node("alice"), node("bob")
    result = call(bob, "sync", "pair", "--offer")
    assert result.code == 0
    (tmp_path / "bob").write_text(result.out)
    accepted = call(alice, "sync", "pair", "bob", "--accept", str(tmp_path / "bob"))
    assert accepted.code == 0 and "alice has accepted bob" in " ".join(accepted.out.split())
    assert call(alice, "sync", "pair", "carol", "--accept", str(tmp_path / "bob")).code == 1
    (tmp_path / "half").write_text(result.out[:40])
    assert call(alice, "sync", "pair", "bob", "--accept", str(tmp_path / "half")).code == 1
    listed = call(alice, "sync", "pair", "--list")
    assert listed.code == 0 and "works" in listed.out
    assert call(alice, "sync", "pair", "bob", "--remove").code == 0
    assert call(alice, "sync", "pair", "bob", "--remove").code == 1
