# SPDX-License-Identifier: GPL-2.0-or-later
"""Stand-ins for OpenSSH. Root can log in to every running machine, as if with a key of its own."""

from __future__ import annotations

import base64
import hashlib
import itertools
import os
import re
import shlex

from fake_pair.machine import KILLED
from fake_pair.registry import failure, on, program, script

from mailha.node import login_text
from mailha.pair import keys
from mailha.pair.ssh import SSH_FAILED
from mailha.peering import peers
from mailha.peering import ssh as sync_ssh

HOST_KEY = "/etc/ssh/ssh_host_ed25519_key"

_serial_numbers = itertools.count()


@on("new")
def create_host_key(machine):
    _create_key(machine, HOST_KEY, f"root@{machine.name}")


def _create_key(machine, path, comment):
    number = hashlib.sha256(b"%d" % next(_serial_numbers)).digest()
    key = base64.b64encode(b"\0\0\0\x0bssh-ed25519\0\0\0\x20" + number).decode()
    machine.write(path, "a private key\n", 0o600)
    machine.write(f"{path}.pub", f"ssh-ed25519 {key} {comment}\n")


@program("ssh")
def ssh(machine, command):
    if command.has("-O"):
        return 0
    host, line = command.arguments[-2:]
    target = machine.pair.reach(host)
    if target is None:
        machine.clock.sleep(3)
        return failure(SSH_FAILED, f"ssh: connect to host {host} port 22: No route to host")
    if command.has(f"IdentityFile={peers.KEY}"):
        assert line in sync_ssh.ALLOWED_COMMANDS, line
    argv, result = shlex.split(line), failure(KILLED)
    is_framed = argv[:-1] == shlex.split(login_text.frame([]))[:-1]
    if is_framed:
        words = re.sub(rb"\\0(...)", lambda match: bytes([int(match[1], 8)]), argv[-1].encode())
        argv = shlex.split(os.fsdecode(words))
    with target.process():
        result = target.execute(*argv, stdin=command.stdin)
    if result.code == KILLED:
        return failure(SSH_FAILED, "client_loop: send disconnect: Broken pipe")
    if is_framed:
        begin, end = login_text.BEGIN.decode(), login_text.END.decode()
        return result._replace(stdout=f"{begin}{result.stdout}{end}{result.code};")
    return result


@program("ssh", "-G")
def settings(machine, command):
    return f"hostname {command.arguments[-1]}\nport 22\n"


@program("ssh-keyscan")
def keyscan(machine, command):
    host = command.arguments[-1]
    target = machine.pair.reach(host)
    if target is None:
        return 1
    kind, key, _ = target.read(f"{HOST_KEY}.pub").split()
    return f"{host} {kind} {key}\n"


@program("ssh-keygen")
def keygen(machine, command):
    path = command.value("-f", "-lf")
    if command.has("-t"):
        return _create_key(machine, path, command.value("-C"))
    if command.has("-R"):
        return machine.execute("edit", path, "replace", re.escape(command.value("-R")) + " .*")
    if not command.has("-l", "-lf"):
        return NotImplemented
    text = command.stdin if path == "-" else machine.read(path)
    key = re.search(re.escape(command.value("-F")) + r" ?(ssh-ed25519 \S+)", text or "")
    return f"256 {peers.fingerprint(key[1])} (ED25519)\n" if key else 1


@script(keys.REMOVE_KEYS)
def remove_keys(machine, command):
    authorized, pattern, directory, kept, *files = command.arguments
    machine.execute("edit", authorized, "replace", pattern)
    machine.execute("rm", "-f", *files)
    if not machine.files.exists(f"{directory}/answers"):
        machine.execute("rm", "-rf", *set(machine.glob(f"{directory}/*")) - {kept})
        machine.execute("rmdir", directory)


def pair_for_sync(machine, other):
    """Do what `mailha sync pair` does on two machines."""
    for here, there in (machine, other), (other, machine):
        offer = peers.offer(there, there.name, "")
        peers.accept(here, here.name, offer, there.address, peers.SSH_PORT, "/usr/sbin/mailha")
