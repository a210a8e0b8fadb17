# SPDX-License-Identifier: GPL-2.0-or-later
"""The library keeps its layers, and builds no shell text from values."""

import ast
import re
from pathlib import Path

import mailha

LIBRARY = Path(mailha.__file__).parent
SOURCES = {path.relative_to(LIBRARY): path.read_text() for path in LIBRARY.rglob("*.py")}
PACKAGES = re.findall(r"^([a-z]+)  ", mailha.__doc__, re.MULTILINE)


def test_every_module_is_in_a_listed_package():
    assert {path.parts[0] for path in SOURCES} == {*PACKAGES, "__init__.py"}


def test_packages_import_only_packages_listed_before_them():
    assert [(str(path), imported) for path, source in SOURCES.items() if len(path.parts) > 1
            for imported in re.findall(r"^\s*from mailha\.(\w+)", source, re.MULTILINE)
            if PACKAGES.index(imported) > PACKAGES.index(path.parts[0])] == []


def test_no_task_is_imported_by_another_task_or_by_the_frame():
    for path, source in SOURCES.items():
        if path.parts[0] == "tasks":
            folders = re.findall(r"from mailha\.tasks\.(\w+)", source)
            others = {name for name in folders if (LIBRARY / "tasks" / name).is_dir()}
            assert others <= {path.parts[1]}, f"{path}: move the shared code to mailha.steps"


def test_no_value_becomes_shell_text():
    """mypy accepts a string in children.run(), and a formatted string as a script."""
    places = []
    for path, source in SOURCES.items():
        if path.parts[0] in ("steps", "tasks") or "mailha.pair" in source:
            places += [f"{path}:{line}" for line in lines_with_shell_text(source)]
    assert places == [], 'pass a list of arguments, or a constant script that uses "$1"'


def lines_with_shell_text(source):
    for call in ast.walk(ast.parse(source)):
        if isinstance(call, ast.Call) and call.args:
            name, text = ast.unparse(call.func).split(".")[-1], call.args[0]
            if name in ("run", "attempt", "succeeds", "script", "shell", "run_editor") \
                    and isinstance(text, (ast.Constant, ast.JoinedStr)):
                yield call.lineno


def test_only_the_editor_edits_the_files_of_the_administrator():
    """>> joins two lines if the final newline is missing, and sed -i replaces a symbolic link."""
    pattern = re.compile(r"""\s>>(?! \d)|\btee +-a|\b(sed|perl)\b[^|;]*[ "]-(\w*i\b|-in-place)""")
    # Two logs and a record in /run of mailha's own, and advice that mailha does not run.
    allowed = ('>>"$log"', '>>"$0"', ">>{BOOT_RECORD}", "remedy=")
    edits = []
    for path, source in SOURCES.items():
        edits += [f"{path}: {line}" for line in source.splitlines()
                  if pattern.search(line) and not any(text in line for text in allowed)]
    assert edits == [], "use mailha.node.editing, or `edit` in Node.run_editor()"
