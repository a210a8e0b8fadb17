# SPDX-License-Identifier: GPL-2.0-or-later
"""A fake pair with the further machines carol and dave, and a function for each state of a spare.

The commands of both sides are the real ones, and so is the frame of `mailha restore`. The stand-ins
replace the pair's restricted login, the transfer, and the restore's steps. The
file MAIL stands for the whole site. A test can set these attributes of a machine:

failing: "transfer", or the key of a step of the restore.
relay: Postfix's relayhost.
"""

from __future__ import annotations

import contextlib
import json
import os
import shutil
import sys
from types import SimpleNamespace
from unittest import mock

import pytest
from fake_machine import FakeClock, ip_listing
from fake_pair import openssh, serving_pair
from fake_pair import restore as fake_restore

from mailha.common import errors
from mailha.node import documents
from mailha.node.commands import ChildResult
from mailha.peering.peers import AUTHORIZED_KEYS
from mailha.services import contents
from mailha.site.records import spare
from mailha.tasks import description
from mailha.tasks.restore import on_machine, record
from mailha.tasks.spare import copies, plan, proof, sending, serving

ADDRESSES = {"carol": "198.51.100.9", "dave": "198.51.100.10"}
FLOATING = "203.0.113.100"

MAIL = "/var/vmail/mail"


@pytest.fixture(autouse=True)
def stand_ins(monkeypatch):
    monkeypatch.setattr(sending.SpareLink, "_request", _request)
    monkeypatch.setattr(sending, "SpareCopy", _Copy)
    monkeypatch.setattr(proof, "subprocess", SimpleNamespace(run=_run, DEVNULL=0, PIPE=0))
    monkeypatch.setattr(serving.lost_addresses, "connect", _connect)
    monkeypatch.setattr(plan.packages, "list_software", lambda *arguments: {"system": "debian 12"})
    monkeypatch.setattr(plan, "_size_of_databases", lambda *arguments: 0)
    monkeypatch.setattr(plan.configuration, "_copied_text_files", _settings)
    monkeypatch.setattr(on_machine.MachineRestore, "require_safe", lambda *arguments: None)
    monkeypatch.setattr(on_machine.MachineRestore, "steps", _steps)


def _here():
    return fake_restore.here()


def _connect(machine, target, timeout):
    if machine.pair.reach(target[0]) not in (machine.pair.alice, machine.pair.bob):
        raise TimeoutError
    return contextlib.nullcontext()


def _settings(machine, listed):
    return [(path, machine.files.read(path)) for path in machine.glob("/etc/*.conf*")]


def _keys(machine):
    return f"{machine.pair.site.volumes[0].place}/{spare.KEYS}"


def _request(link, request, *limits):
    """Do what ssh does with the pair's key and its file of host keys."""
    machine = _here()
    FakeClock.sleep(machine.clock, 1)  # of two records with the same time, the older one counts
    machine.pair.requests.append(request)
    target = machine.pair.reach(link.settings.host)
    if target is None:
        raise errors.Failed("No route to host")
    host_key = target.read(f"{openssh.HOST_KEY}.pub").split()[1]
    if host_key not in (machine.read(f"{_keys(machine)}/known_hosts") or ""):
        raise errors.Failed("Host key verification failed.")
    key = machine.read(f"{_keys(machine)}/key.pub")
    if not key or key.split()[1] not in (target.read(AUTHORIZED_KEYS) or ""):
        raise errors.Failed("Permission denied (publickey).")
    login = {"SSH_ORIGINAL_COMMAND": request, "SSH_CONNECTION": f"{machine.address} 1"}
    with mock.patch.dict(os.environ, login):
        result = target.execute("mailha", "spare", "--receive")
    if result.code:
        raise errors.Failed(result.stderr or "the spare gave no reply")
    return documents.load(spare.SpareState, json.loads(result.stdout))


class _Copy:
    def __init__(self, machine, view, *others):
        host = spare.read(view.situation.cib).host
        self._machine, self._target = machine, machine.pair.reach(host)

    def transfer(self):
        machine, target = self._machine, self._target
        FakeClock.sleep(machine.clock, 1)
        if target.failing == "transfer":
            raise errors.Failed("No space left on device")
        facts = {"format": 1, "node": machine.name, "time": machine.clock.wall(), "points": {}}
        facts.update({"paths": ["/var/vmail"], "changed": [], **machine.pair.described})
        target.write(copies.MIRROR + MAIL, machine.read(MAIL))
        target.write(copies.MIRROR + description.CIB, machine.execute("cibadmin", "--query").stdout)
        machine.execute("true")  # a moment for an interruption
        target.write(copies.MIRROR + description.FILE, json.dumps(facts))
        return documents.load(description.Description, facts)


def _run(command, **options):
    result = _here().execute(*command)
    sys.stdout.write(result.stdout)
    return SimpleNamespace(returncode=result.code, stderr=result.stderr)


def _steps(restore, saved):
    machine, begun = restore.machine, restore.record

    def copy():
        machine.write(contents.ISOLATED, "")
        machine.write(MAIL, machine.read(saved.directory + MAIL))

    def end_isolation():
        machine.write(contents.RESTORED, "")
        machine.files.remove(contents.ISOLATED)

    def finish():
        machine.write(contents.RESTORED_SITE, saved.site._replace(address=begun.address).to_json())
        machine.files.remove(f"{on_machine.DIRECTORY}/{record.NAME}")

    def step(key, action):
        def apply():
            if machine.failing == key:
                raise errors.Failed(f"the step {key} has failed")
            action()

        return restore.step("" if action is finish else key, f"the step {key}", apply)

    if not begun.is_opening:
        return [step("copy", copy)]
    add_address = step("address", lambda: machine.sockets.addresses.add(begun.address))
    return [step("copy", copy), add_address, step("open", end_isolation), step("start", finish)]


def answer(machine, words, function):
    """Let a command print what function(ran) returns."""
    machine.children.answer(words, function=lambda ran: ChildResult(0, function(ran).encode(), b""))


def _install(machine):
    """Give a machine the programs that only a spare needs here."""

    def store(ran):
        shutil.copytree(*ran.argv[-2:])
        return ""

    def postconf(ran):
        values = {"relayhost": machine.relay, "inet_protocols": "all", "mydestination": ""}
        values.update(dict.fromkeys(("smtp_helo_name", "myhostname"), "mail.example.com"))
        return "".join(f"{values.get(name, 'example.com')}\n" for name in ran.argv[2:])

    def addresses(ran):
        family = "-6" if ":" in machine.address else "-4"
        return ip_listing(f"{machine.address}/24") if family in ran.argv else "[]"

    machine.failing, machine.relay = "", ""
    answer(machine, ["rsync"], store)
    answer(machine, ["postconf", "-xh"], postconf)
    for options in ("-json -4 address", "-json -6 address"):
        answer(machine, ["ip", *options.split()], addresses)
    machine.children.answer(["ip", "route", "get"])


def add_machine(pair, name, address=""):
    """Install carol or dave, or install that machine again."""
    machine = pair.add_machine(name, address or ADDRESSES[name])
    machine.files.make_directory("/var/backups")
    _install(machine)
    return machine


def succeed(pair, line, on="alice"):
    """Run a command that must exit with 0, and return its words."""
    assert pair.run(line, on=on).code == 0, pair.result.out + pair.result.err
    return words(pair.result)


def words(result):
    return " ".join((result.out + result.err).split())


def mail_of_copies(machine):
    """Return the text of MAIL in each finished copy, the oldest first."""
    return [machine.read(path) for path in machine.glob(f"{copies.DIRECTORY}/2*{MAIL}")]


def send(pair, mail):
    pair.alice.write(MAIL, mail)
    pair.clock.sleep(60)
    succeed(pair, "spare --copy")


def lose_pair(pair):
    pair.alice.power_off()
    pair.bob.power_off()


def without_spare():
    pair = serving_pair()
    pair.described, pair.requests = {}, []
    pair.alice.write(MAIL, "first")
    pair.alice.children.answer(["ss", "-Htna"])
    pair.carol, pair.dave = add_machine(pair, "carol"), add_machine(pair, "dave")
    return pair


def receiving():
    pair = without_spare()
    succeed(pair, "spare carol --yes")
    return pair


def released():
    pair = receiving()
    succeed(pair, "spare --undo --yes")
    return pair


def orphaned():
    """Return a lost pair, whose spare has two copies."""
    pair = receiving()
    send(pair, "second")
    lose_pair(pair)
    return pair


def taking_over(failing="copy", options=""):
    pair = orphaned()
    pair.carol.failing = failing
    assert pair.run(f"spare --pair-is-gone --yes {options}", on="carol").code == 1
    pair.carol.failing = ""
    return pair


def serving_spare():
    pair = orphaned()
    succeed(pair, "spare --pair-is-gone --yes", on="carol")
    return pair


def former_spare():
    """Return a new pair whose node alice has the files of a spare that has taken over."""
    old, pair = serving_spare().carol, without_spare()
    for directory in (copies.DIRECTORY, spare.STATE_DIRECTORY, on_machine.DIRECTORY):
        shutil.copytree(old.path(directory), pair.alice.path(directory))
    return pair
