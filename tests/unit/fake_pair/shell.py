# SPDX-License-Identifier: GPL-2.0-or-later
"""Stand-ins for the shell, for Node's file operations, and for `mailha` itself."""

from __future__ import annotations

import contextlib
import io
import json
import os
import shutil
from unittest import mock

import pytest
from fake_pair import isolation, registry
from fake_pair.machine import KILLED
from fake_pair.registry import Command, failure, program, replaces, run_unchanged, script
from ledger import book

from mailha.cli import main
from mailha.common import errors
from mailha.console.terminal import Terminal
from mailha.node import editor
from mailha.pair import calls, node
from mailha.pair.node import ProgramResult

run_unchanged("files.rewrite")


@program("mailha")
def mailha(machine, command):
    code, out, err = KILLED, io.StringIO(), io.StringIO()
    with machine.process(command.stdin), contextlib.redirect_stdout(out):
        code = main.perform(command.arguments, machine, Terminal(out, err))
        with isolation.suspended():
            book.add_options(command.arguments, code)
    return ProgramResult(code, out.getvalue(), err.getvalue())


@replaces("mailha.agent.internal_error.location_of")
def fail_with_traceback(error):
    raise pytest.fail.Exception(f"internal error: {error!r}") from error


@program("mailha", "setup", "--answer")
def answer(machine, command):
    request = json.loads(command.stdin)
    name = registry.short_name(request["function"])
    if name not in machine.functions and name not in registry.FUNCTIONS:
        pytest.fail(f"{machine.name} has no stand-in for the remote function {name}")
    real = calls.find(request["function"])
    function = machine.functions.get(name) or registry.FUNCTIONS[name][-1] or real
    with machine.process():
        try:
            return json.dumps(function(machine, **request["arguments"]))
        except errors.MailhaError as error:
            return failure(1, f"mailha: {error}")
    return KILLED


@program("sh")
def sh(machine, command):
    if command.arguments[0] in ("-c", "-ec", "-uc", "-euc"):
        text, arguments = command.arguments[1], command.arguments[3:]
    else:
        text, arguments = machine.read(command.operands[0]) or "", command.operands[1:]
    for stand_in in registry.SCRIPTS.get(text.removeprefix('eval "$(cat)"\n'), ()):
        return stand_in(machine, Command(arguments, command.stdin, command.environment))
    return NotImplemented


@program("env")
def env(machine, command):
    words, environment = list(command.arguments), dict(command.environment)
    while "=" in words[0]:
        name, _, value = words.pop(0).partition("=")
        environment[name] = value
    return machine.execute(*words, stdin=command.stdin, environment=environment)


@program("timeout")
def timeout(machine, command):
    return machine.execute(*command.arguments[1:], stdin=command.stdin)


@program("true")
@program("sync")
def succeed(machine, command):
    return 0


@script(node.HAS_PROGRAM)
def has_program(machine, command):
    return os.path.basename(command.arguments[0]) not in machine.missing_programs


@script(node.READ)
def read(machine, command):
    text = machine.read(command.arguments[0])
    return node._NO_SUCH_FILE if text is None else text


@script(node.LIST)
def names(machine, command):
    return "".join(f"/{name}/" for name in machine.files.names(command.arguments[0]))


@script(node.MAKE_DIRECTORY)
def make_directory(machine, command):
    path, mode = command.arguments
    machine.files.make_directory(os.path.dirname(path))
    machine.files.make_directory(path, int(mode, 8))


@script(node.WRITE)
def write(machine, command):
    path, mode = command.arguments
    machine.write(path, command.stdin, int(mode, 8))


@script('edit "$@"')
@program("edit")
def edit(machine, command):
    edit_below = editor.edit
    with mock.patch.object(editor, "edit", lambda _, *rest: edit_below(machine.root, *rest)):
        try:
            return editor.main(*command.arguments)
        except SystemExit as end:
            return failure(1, end.code)


def file_program(name):
    """Register function(command, *paths), which gets the real paths and may raise OSError."""

    def register(function):
        @program(name)
        def stand_in(machine, command):
            words = [word.removeprefix(machine.root) for word in command.arguments]
            paths = [machine.path(word) for word in words if word.startswith("/")]
            try:
                return function(command, *paths)
            except OSError as error:
                return failure(1, f"{name}: {error}".replace(machine.root, ""))

    return register


@program("test", "-b")
def is_block_device(machine, command):
    return command.arguments[1] in machine.files.devices


@file_program("test")
def check_file(command, path, *others):
    checks = {
        "-e": path.exists,
        "-f": path.is_file,
        "-d": path.is_dir,
        "-L": path.is_symlink,
        "-s": lambda: path.exists() and path.stat().st_size > 0,
        "-x": lambda: os.access(path, os.X_OK),
    }
    if others or command.arguments[0] not in checks:
        return NotImplemented
    return checks[command.arguments[0]]()


@file_program("cat")
def cat(command, *paths):
    return b"".join(path.read_bytes() for path in paths)


@file_program("touch")
def touch(command, *paths):
    for path in paths:
        path.touch()


@file_program("mkdir")
def mkdir(command, *paths):
    mode = int(command.value("-m") or "755", 8)
    for path in paths:
        path.mkdir(mode, parents=command.has("-p"), exist_ok=command.has("-p"))


@file_program("rm")
def rm(command, *paths):
    for path in paths:
        if command.has("-r", "-rf") and path.is_dir() and not path.is_symlink():
            shutil.rmtree(path)
        else:
            path.unlink(missing_ok=command.has("-f", "-rf"))


@file_program("rmdir")
def rmdir(command, *paths):
    for path in paths:
        if not (command.has("--ignore-fail-on-non-empty") and os.listdir(path)):
            path.rmdir()


@file_program("mv")
def mv(command, source, target):
    source.rename(target / source.name if target.is_dir() and not command.has("-T") else target)


@file_program("cp")
def cp(command, source, target):
    if source.is_dir():
        shutil.copytree(source, target, symlinks=True, dirs_exist_ok=True)
    else:
        shutil.copy(source, target)
