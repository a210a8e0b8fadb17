# SPDX-License-Identifier: GPL-2.0-or-later
"""The queues of the MTA during a restore.

A pair has delivered what the backup's queue holds, and its present queue has newer mail. On a fresh
machine, nothing shows which of the backup's messages have left, and a duplicate is better than a
loss.
"""

from __future__ import annotations

import contextlib
import functools
import ipaddress
import os
import stat
from typing import Callable, Collection, Iterator, Sequence

from mailha.cluster.cib import Cib, all_resources
from mailha.flow import delivery
from mailha.flow.clients import SmtpClient
from mailha.node.machine import Machine
from mailha.pair.copying import COPY_TIMEOUT
from mailha.pair.node import NO_SUCH_PROGRAM, local
from mailha.products import programs
from mailha.products.postfix import dependencies, instances, postqueue
from mailha.products.postfix.instances import PostfixInstance
from mailha.products.postfix.ownership import MAILDROP
from mailha.products.postfix.product import PRODUCT as POSTFIX
from mailha.products.postfix.queue import HELD
from mailha.products.postfix.settings import MAIN_CF
from mailha.products.programs.others import OTHER_MTAS
from mailha.site.docker import engine, postfix
from mailha.site.inventory.places import matches
from mailha.sync import safe_paths
from mailha.tasks.restore import exim_queue
from mailha.tasks.restore.extracted import ExtractedBackup

_SCHEDULED = ("incoming", "active", "deferred")
"""The queues whose messages Postfix would try to deliver."""


def shared(cib: Cib) -> list[str]:
    """Return the directory that Postfix's agent mounts as the queue, if there is one."""
    values = [found.value("queue_dir") for found in all_resources(cib) if POSTFIX.runs(found)]
    return [value.rstrip("/") for value in values if value]


def find(machine: Machine, cib: Cib, of_containers: Collection[str]) -> list[str]:
    """Return the directories with queued messages, on this machine or in a backup."""
    tops = shared(cib)
    if not tops and machine.files.exists(MAIN_CF):
        command = ["postconf", "-c", f"{machine.root}/etc/postfix", "-h", "queue_directory"]
        tops = local(machine).run(command, accept=(0, NO_SUCH_PROGRAM)).split()
    found = list(of_containers)
    for top in tops:
        found += [f"{top}/{name}" for name in (*_SCHEDULED, HELD, MAILDROP)]
    for row in programs.TABLE:
        found += matches(machine, *row.queues)
    paths = {os.path.realpath(machine.root + path).removeprefix(machine.root) for path in found}
    return sorted(path for path in paths if os.path.isdir(machine.root + path))


def in_backup(backup: ExtractedBackup) -> list[str]:
    """Return the backup's queue directories."""
    return find(backup.files, backup.cib, backup.container_queues())


def files(queue: str) -> Iterator[tuple[str, int, str]]:
    """Yield each file in a queue directory: its directory, a descriptor for that, and its name."""
    for path, _, names, directory in os.fwalk(queue):
        for name in names:
            with contextlib.suppress(FileNotFoundError):
                if stat.S_ISREG(os.lstat(name, dir_fd=directory).st_mode):
                    yield path, directory, name


def scheduled(queues: Sequence[str]) -> Iterator[tuple[str, int, str]]:
    """Yield each complete message that Postfix would deliver: as files(), but with its queue."""
    for queue in queues:
        if os.path.basename(queue) in _SCHEDULED and os.path.isdir(queue):
            for _, directory, name in files(queue):
                mode = os.lstat(name, dir_fd=directory).st_mode
                is_complete = bool(mode & stat.S_IXUSR)
                if is_complete:
                    yield queue, directory, name


def require_holdable(machine: Machine, backup: ExtractedBackup) -> None:
    """Refuse the queued mail of an MTA that hold() does not know."""
    for queue in matches(machine, *OTHER_MTAS.queues):
        if any(files(machine.root + queue)):
            problem = f"{queue} has messages, which bounce if the backup lacks their recipients"
            backup.refuse("queue", problem, "wait until they have left", "accept that")


def hold(machine: Machine, queues: Sequence[str], note: Callable[[list[str]], None]) -> None:
    """Keep a stopped MTA from delivering. note: gets the ids of the messages before that."""
    node = local(machine)
    of_exim = []
    if exim_queue.is_among(queues):
        of_exim = list(exim_queue.messages(node, frozen=False))
    of_postfix = [name for _, _, name in scheduled(queues)]
    note([*of_postfix, *of_exim])
    exim_queue.freeze(node, of_exim)
    # This is what `postsuper -h ALL` does. That cannot run in a stopped container.
    for queue, directory, name in scheduled(queues):
        with safe_paths.parent("", f"{os.path.dirname(queue)}/{HELD}/{name}") as (held, _):
            os.rename(name, name, src_dir_fd=directory, dst_dir_fd=held)


def release(machine: Machine, identifiers: Collection[str], address: str) -> str:
    """Release the held messages whose recipients the site still has. Return the warnings."""
    of_exim = {name for name in identifiers if "-" in name}  # Postfix's ids have no hyphen
    warnings = [_release_postfix(machine, set(identifiers) - of_exim, address)]
    if of_exim:
        warnings.append(exim_queue.release(machine, of_exim))
    return "\n".join(filter(None, warnings))


def _seen_from_host(machine: Machine, instance: PostfixInstance, address: str) -> str:
    """Return the address of a server that Postfix uses. Raises ValueError if there is none."""
    if not instance.container:
        return address
    host, _, port = address.rpartition(":")
    found = local(machine).attempt([*instance.prefix, "getent", "ahosts", host.strip("[]")])
    words = found.stdout.split()
    if found.code != 0 or not words:
        raise ValueError("the container does not know that server")
    ip = ipaddress.ip_address(words[0])
    if ip.is_loopback:
        raise ValueError("only the container reaches that server")
    return f"[{ip}]:{port}"


def _is_accepted_by_lmtp(machine: Machine, instance: PostfixInstance, recipient: str) -> bool:
    """Return True if Postfix delivers to LMTP servers, and each of them has the user."""
    servers = dependencies.services(instance)
    addresses = [server.address for server in servers if server.kind == dependencies.DELIVERY]
    if not addresses:
        return False
    return all(_has_user(machine, instance, address, recipient) for address in addresses)


def _has_user(machine: Machine, instance: PostfixInstance, address: str, recipient: str) -> bool:
    """Return True if an LMTP server can be reached, and accepts the recipient."""
    client = SmtpClient("localhost", delivery.SMTP_TIMEOUT)
    with contextlib.suppress(OSError, ValueError), contextlib.closing(client):
        reachable = _seen_from_host(machine, instance, address)
        client.attach(dependencies.connect(instance, reachable))
        client.command("LHLO localhost")
        return client.send_envelope("", recipient).startswith("2")
    return False


def _release_postfix(machine: Machine, identifiers: Collection[str], address: str) -> str:
    @functools.cache
    def is_accepted(recipient: str) -> bool:
        with contextlib.suppress(OSError, ValueError), delivery.connect(address) as client:
            return client.send_envelope("", recipient)[3:10] not in (" 5.1.1 ", " 4.1.1 ")
        return False

    def is_known(instance: PostfixInstance, mail: postqueue.QueuedMail) -> bool:
        if not is_accepted(mail.recipient):
            return False
        has_list = not is_accepted(f"{exim_queue.NO_SUCH_USER}@{mail.domain}")
        if has_list or not postqueue.local(machine, instance, [mail]):
            return True
        return _is_accepted_by_lmtp(machine, instance, mail.recipient)

    if not identifiers:
        return ""
    node = local(machine)
    left = set(identifiers)
    unknown = set()
    running = instances.running(machine)
    if engine.is_running(machine):
        running += postfix.running(machine)
    advice = "postsuper -H ID"
    for instance in running:
        held = [mail for mail in postqueue.read(machine, instance) if mail.identifier in left]
        released = {mail.identifier for mail in held}
        for mail in held:
            if not is_known(instance, mail):
                released.discard(mail.identifier)
                unknown.add(mail.recipient)
                advice = instance.advice("postsuper", "-H ID")
        names = "".join(f"{name}\n" for name in released)
        node.run(instance.command("postsuper", "-H", "-"), stdin=names, timeout=COPY_TIMEOUT)
        # If the flush fails, Postfix delivers the messages at its next queue run.
        node.attempt(instance.command("postqueue", "-f"))
        left -= released
    if not left:
        return ""
    recipients = ", ".join(map(repr, sorted(unknown))) or "its recipients"
    return (
        f"warning: mail stays on hold, because the site does not accept {recipients} now. Add "
        f"these users, and run '{advice}' for {' '.join(sorted(left))}"
    )


def copy(machine: Machine, source: str, queue: str) -> None:
    """Copy the messages of a queue directory in the backup to that of a stopped MTA."""
    paths = [f"{path}/{name}".removeprefix(source) for path, _, name in files(source)]
    command = ["rsync", "-pog", "--numeric-ids", "--from0", "--files-from=-"]
    if os.path.basename(queue) in _SCHEDULED:
        # This is what `postsuper -r` does. With its old arrival time, a message could expire.
        queue = f"{os.path.dirname(queue)}/{MAILDROP}"
        command.append("--no-relative")
    if paths:
        with safe_paths.parent("", f"{queue}/.") as (directory, _):
            command += ["--", f"{source}/", f"/proc/{os.getpid()}/fd/{directory}/"]
            local(machine).run(command, stdin="\0".join(paths), timeout=COPY_TIMEOUT)
