# SPDX-License-Identifier: GPL-2.0-or-later
"""Give all instances of Postfix soft_bounce = yes without a change of their main.cf.

Postfix has no other way to turn every rejection and every bounce into a deferral, and reads its
settings only from that file. So its units get a mount namespace in which a copy with that line
covers main.cf. All other programs, config-sync too, see and edit the real file.
"""

from __future__ import annotations

import os
import shutil
import signal
from typing import Callable

from mailha.node import systemd
from mailha.node.cgroups import default_path
from mailha.node.files import failure
from mailha.node.machine import Machine
from mailha.node.processes import Process
from mailha.products.postfix.settings import MAIN_CF, configuration_files
from mailha.sync import deferral

COPIES = f"{deferral.DIRECTORY}/postfix"

DROP_INS = tuple(
    f"/run/systemd/system/{unit}.d/mailha-deferral.conf"
    for unit in ("postfix.service", "postfix@.service")
)

_LINES = b"\n# Added by mailha, only in this copy.\nsoft_bounce = yes\n"

TIMEOUT = 30.0


def main_files(machine: Machine) -> list[str]:
    """Return the main.cf of each instance, with symbolic links resolved."""
    paths = []
    for path in configuration_files(machine.files.text(MAIN_CF)):
        if path.endswith("/main.cf") and os.path.isfile(machine.root + path):
            paths.append(os.path.realpath(machine.root + path).removeprefix(machine.root))
    return paths


def prepare(machine: Machine) -> bool:
    """Make each later start use current copies. Return True if one has changed.

    Raises errors.Failed.
    """
    paths = main_files(machine)
    changed = [path for path in paths if _update_copy(machine, path)]
    text = "[Service]\n" + "".join(f"BindReadOnlyPaths=-{COPIES}{path}:{path}\n" for path in paths)
    if paths and any(machine.files.text(drop_in) != text for drop_in in DROP_INS):
        for drop_in in DROP_INS:
            machine.files.make_directory(os.path.dirname(drop_in))
            machine.files.write_atomic(drop_in, text.encode())
        machine.systemd.reload(timeout=TIMEOUT)
    return bool(changed)


def apply(machine: Machine, restarted: set[str], log: Callable[[str], None]) -> None:
    """Make the running instances use current copies. Raises errors.Failed.

    restarted: the units that earlier calls have restarted. A second restart would not help.
    """
    has_changed = prepare(machine)
    paths = main_files(machine)
    for unit, master in _masters(machine):
        if not _has_own_namespace(machine, master):
            if unit not in restarted:
                restarted.add(unit)
                log(f"restarting {unit}, which was started before the deferral")
                machine.children.run(["systemctl", "try-restart", unit], timeout=TIMEOUT)
            continue
        # An editor that replaces main.cf also removes the mount on it.
        uncovered = [path for path in paths if not _is_covered(machine, master, path)]
        for path in uncovered:
            _run_inside(machine, master, "mount", "--bind", "--read-only", COPIES + path, path)
        if uncovered or has_changed:
            machine.processes.signal(master, signal.SIGHUP)


def end(machine: Machine) -> None:
    """Give all instances their real main.cf, without a restart. Raises errors.Failed."""
    removed = [drop_in for drop_in in DROP_INS if machine.files.remove(drop_in)]
    if removed:
        machine.systemd.reload(timeout=TIMEOUT)
    paths = main_files(machine)
    for _, master in _masters(machine):
        covered = [path for path in paths if _is_covered(machine, master, path)]
        for path in covered:
            _run_inside(machine, master, "umount", "--lazy", path)
        if covered:
            machine.processes.signal(master, signal.SIGHUP)
    for path in paths:
        machine.files.remove(COPIES + path)


def _update_copy(machine: Machine, path: str) -> bool:
    """Write the copy of a main.cf, in place because it may be mounted. False if it is current."""
    original = machine.root + path
    copy = machine.root + COPIES + path
    try:
        content = machine.files.read(path) + _LINES
        if machine.files.exists(COPIES + path) and machine.files.read(COPIES + path) == content:
            return False
        machine.files.make_directory(os.path.dirname(COPIES + path), 0o700)
        with open(os.open(copy, os.O_WRONLY | os.O_CREAT, 0o600), "wb") as file:
            file.write(content)
            file.truncate()
        status = os.stat(original)
        os.chown(copy, status.st_uid, status.st_gid)
        # This copies the SELinux label, and the time: Postfix pauses for a file that is new.
        shutil.copystat(original, copy)
    except OSError as error:
        raise failure("copy", path, error) from None
    return True


def _masters(machine: Machine) -> list[tuple[str, Process]]:
    """Return the master process of each started instance, with its unit."""
    selection = ("--state=active", "postfix.service", "postfix@*.service")
    masters = []
    for listed in systemd.list_units(machine.children, *selection, timeout=TIMEOUT):
        unit = listed.name
        for pid in machine.cgroups.processes(default_path(unit)):
            process = machine.processes.read(pid)
            if process and process.executable.endswith("/master"):
                masters.append((unit, process))
    return masters


def _has_own_namespace(machine: Machine, master: Process) -> bool:
    namespace = machine.files.link(f"/proc/{master.pid}/ns/mnt")
    return namespace != machine.files.link("/proc/self/ns/mnt")


def _is_covered(machine: Machine, master: Process, path: str) -> bool:
    seen = f"{machine.root}/proc/{master.pid}/root{path}"
    try:
        return os.path.samefile(seen, machine.root + COPIES + path)
    except OSError:
        return False


def _run_inside(machine: Machine, master: Process, *argv: str) -> None:
    machine.children.run(["nsenter", f"--target={master.pid}", "--mount", *argv], timeout=TIMEOUT)
