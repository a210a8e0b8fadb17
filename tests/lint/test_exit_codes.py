# SPDX-License-Identifier: GPL-2.0-or-later
"""No function reads the output of a program that may have failed, unless it reads the exit code.

Otherwise a failure looks like "there is nothing". Use run() with the exit codes that are answers.
exit_codes.ini lists the functions in which a missing output cannot mislead, each with the reason.
"""

import ast
import configparser

import pytest
from formatting import CHECKOUT

LIBRARY = CHECKOUT / "lib/mailha"

UNCHECKED_METHODS = {"attempt", "capture"}

OUTPUT = {"stdout", "stderr"}


def name_of(call):
    return getattr(call.func, "attr", None) or getattr(call.func, "id", "")


def accepts_failure(node, wrappers):
    """Return True for a call that returns a result, whatever the exit code is."""
    if not isinstance(node, ast.Call):
        return False
    accepted = [ast.unparse(keyword.value) for keyword in node.keywords if keyword.arg == "accept"]
    return name_of(node) in UNCHECKED_METHODS | wrappers or "range(" in "".join(accepted)


def drops_exit_code(function, wrappers):
    variables = set()
    for node in ast.walk(function):
        if isinstance(node, ast.Assign) and accepts_failure(node.value, wrappers):
            variables.update(map(ast.unparse, node.targets))
        if isinstance(node, ast.NamedExpr) and accepts_failure(node.value, wrappers):
            variables.add(node.target.id)
    read = set()
    for node in ast.walk(function):
        if isinstance(node, ast.Attribute):
            if node.attr in OUTPUT and accepts_failure(node.value, wrappers):
                return True
            read.add(ast.unparse(node))
    for variable in variables:
        reads_output = any(f"{variable}.{stream}" in read for stream in OUTPUT)
        if reads_output and f"{variable}.code" not in read:
            return True
    return False


def careless_functions(text):
    functions = [node for node in ast.walk(ast.parse(text)) if isinstance(node, ast.FunctionDef)]
    wrappers = set()
    for function in functions:
        last = function.body[-1]
        if isinstance(last, ast.Return) and accepts_failure(last.value, set()):
            wrappers.add(function.name)
    return [function.name for function in functions if drops_exit_code(function, wrappers)]


def test_each_output_is_read_with_its_exit_code():
    found = set()
    for file in LIBRARY.rglob("*.py"):
        module = file.relative_to(LIBRARY).with_suffix("")
        found.update(f"{module} {name}" for name in careless_functions(file.read_text()))
    table = configparser.ConfigParser(interpolation=None)
    table.optionxform = str
    table.read_string((CHECKOUT / "tests/lint/exit_codes.ini").read_text())
    listed = set()
    for section in table.sections():
        listed.update(name for name, reason in table[section].items() if reason)
    assert sorted(found - listed) == [], "name the exit codes that are answers"
    assert sorted(listed - found) == [], "delete these from exit_codes.ini"


@pytest.mark.parametrize(
    "body, is_careless",
    [
        ("return node.attempt(argv).stdout", True),
        ("result = self.capture(argv); return result.stdout", True),
        ("return children.run(argv, accept=range(256)).stderr", True),
        ("return wrapper().stdout", True),
        ("a = node.attempt(argv); b = node.attempt(argv); return a.code, b.stdout", True),
        ("result = node.attempt(argv); return '' if result.code else result.stdout", False),
        ("return children.run(argv, accept=(0, 1)).stdout", False),
    ],
)
def test_search_finds_each_form(body, is_careless):
    text = f"def wrapper(): return node.attempt(argv)\ndef function(): {body}"
    assert careless_functions(text) == (["function"] if is_careless else [])
