# SPDX-License-Identifier: GPL-2.0-or-later
"""Stand-ins for the scripts of mailha.products.programs, and for Postfix's queue.

A configure script adds the line ADJUSTED to each of its files that exists.
"""

from __future__ import annotations

import functools
import json

from fake_pair.registry import on, program, remote, run_unchanged, script

from mailha.pair.paths import BACKUP_SUFFIX
from mailha.products import programs
from mailha.tasks.setup.steps import postfix
from mailha.tasks.setup.steps.edited_files import LIST

ADJUSTED = "adjusted = for a pair"


def _read_all(machine, patterns):
    texts = {}
    for pattern in patterns:
        texts.update({path: machine.read(path) for path in machine.glob(pattern)})
    return texts


def configure(row, machine, command):
    for path in _read_all(machine, row.files):
        machine.execute("edit", path, "replace", ADJUSTED, ADJUSTED)
    if row is programs.POSTFIX_NAME and (name := command.arguments[4]):
        machine.execute("edit", "/etc/postfix/main.cf", "append", f"myhostname = {name}")
    if row is programs.POSTFIX:
        machine.write(programs.TRUSTED_TABLE, " ".join(command.arguments[:2]))


def inspect(row, machine, command):
    for path, text in _read_all(machine, row.files[:1]).items():
        if ADJUSTED not in text:
            return f"{row.settings[0].key} {path}:adjusted\n"
    return ""


run_unchanged("program_settings.incomplete_rows")

for _row in programs.TABLE:
    if _row.settings:
        script(programs.CONFIGURE_VARIABLES + _row.inspect)(functools.partial(inspect, _row))
    script(programs.CONFIGURE_VARIABLES + _row.configure)(functools.partial(configure, _row))


@script(programs.POSTFIX_COMMANDS)
def command_agents(machine, command):
    return "local\n" if "mailbox_command" in (machine.read("/etc/postfix/main.cf") or "") else ""


@remote("edited_files.save")
def save(machine, patterns):
    machine.write(LIST, json.dumps(_read_all(machine, patterns)))


@remote("edited_files.restore")
def restore(machine, suffix=""):
    for path, text in json.loads(machine.read(LIST) or "{}").items():
        machine.write(path + suffix, text)
    machine.files.remove(LIST)


@remote("edited_files.keep")
def keep(machine):
    restore(machine, BACKUP_SUFFIX)


@remote("edited_files.back_up")
def back_up(machine, patterns):
    for path, text in _read_all(machine, patterns).items():
        if not machine.files.exists(path + BACKUP_SUFFIX):
            machine.write(path + BACKUP_SUFFIX, text)


@remote("edited_files.prepare")
@remote("edited_files.restore_states")
def no_links(machine, **arguments):
    return []


@on("new")
def install_relays(machine):
    for row in (programs.POSTFIX, programs.EXIM):
        machine.add_unit(row.relay[0])


@script(programs.STANDBY_VARIABLES + programs.POSTFIX.standby)
def enable_relay(machine, command):
    set_relay_origin(machine, command)
    return machine.execute("systemctl", "enable", "mailha-postfix")


@script(programs.CHANGE_RELAY_ORIGIN)
def set_relay_origin(machine, command):
    machine.write(programs.STANDBY_POSTFIX_FILE, f"myorigin = {command.arguments[-1]}\n")


@remote("local_mail.offer")
def offer_local_mail(machine, server, address):
    return machine.pair.reach(server).mail_fault


@program("postconf", "-c", programs.STANDBY_POSTFIX, "-xh", "myorigin")
@program("postconf", "-c", programs.STANDBY_POSTFIX, "-nh", "myorigin")
def relay_origin(machine, command):
    return machine.read(programs.STANDBY_POSTFIX_FILE).partition("myorigin = ")[2]


@program("postconf", "-xh", "myorigin")
def origin(machine, command):
    return "example.com\n"


@script(programs.POSTFIX.reload)
@script(postfix.TO_MAILDROP)
@script(postfix.RESTORE_QUEUE)
@program("postsuper", "maildrop", "hold")
def move_empty_queue(machine, command):
    return ""


@program("postfix", "status")
def postfix_status(machine, command):
    return machine.is_active("postfix.service")
