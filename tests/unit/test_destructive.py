# SPDX-License-Identifier: GPL-2.0-or-later
"""Each place in setup and the tasks that deletes or overwrites has a row in docs/destructive.md.

destructive.ini assigns the places to the rows.

A place is a function, class or constant at the top level of a module. The search knows the calls
and commands below; add to them when the library begins to use another one.
"""

import ast
import configparser
import importlib
import re
from pathlib import Path

import pytest

CHECKOUT = Path(__file__).resolve().parents[2]
LIBRARY = CHECKOUT / "lib/mailha"
PLACES = "tests/unit/destructive.ini"
FILES = ("steps/*.py", "tasks/**/*.py", "pair/*.py", "site/**/*.py", "flow/*.py", "status/*.py",
         "cli/*.py", "agent/install.py")

CALL = re.compile(r"""
    (.*\.)?(unlink|rmdir|rmtree|rename|f?truncate|write_atomic|write_text|write_bytes|expunge
            |rsync|erase|make_file_system|create_metadata|is_same_disk|allow_erasing|rewrite
            |run_editor|pwrite)
    | .*\.(remove|edit|delete) | (os|safe_paths|.*files)\.replace
    | shutil\.(copy.*|move) | data\.copy | proofs\.record
    | editing\.replace_lines | keys\.revoke
    | (?!.*(stdout|stderr|stream)).*\.write""", re.VERBOSE)

COMMAND = re.compile(r"""
    (^|[\s;(|&'])(rm|mv|cp|tee|shred|wipefs|blkdiscard|sfdisk|parted|(lv|vg|pv)(create|remove)
                  |lvreduce|postsuper|userdel|groupdel)(\s|$)
    | \bmkfs\S*\s | \bsed\ -i | \b(rsync|truncate)\ - | \bof=(?!/dev/null) | \bsbd\ .*\ create\b
    | (^|\s)--?delete\b | cibadmin\ --(erase|replace) | \bnft\ (delete|flush)
    | \b(create|wipe)-md | discard-my-data | drbdadm\ (invalidate|primary)
    | \s>(?!/dev/null)["'/$@]""", re.VERBOSE)


OWN_FILE = re.compile(r"/(run|var/lib)/mailha/.+|/.+/mailha[^/]*")


def touches_only_own_files(call, module):
    """Return True for a write() or remove() whose paths are constants with mailha's name."""
    verb = getattr(call.func, "attr", "")
    if verb not in ("write", "write_atomic", "remove"):
        return False
    names = [name for name in map(ast.unparse, call.args) if name != "machine"]
    paths = [module.get(name) for name in (names if verb == "remove" else names[:1])]
    return bool(paths) and all(OWN_FILE.fullmatch(str(path)) for path in paths)


def constants(parts):
    """Return the parts of a string or of a list of arguments, with "@" for each value."""
    return [str(part.value) if isinstance(part, ast.Constant) else "@" for part in parts]


def destroys(node, module):
    """Return True if code deletes or overwrites. Docstrings and error messages do not count.

    module: the names that its module defines or imports, with their values.
    """
    if isinstance(node, ast.Raise) \
            or isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant):
        return False
    if isinstance(node, ast.Call) and isinstance(node.func, (ast.Name, ast.Attribute)):
        name = ast.unparse(node.func)
        if CALL.fullmatch(name) and not touches_only_own_files(node, module) \
                or name.endswith("open") and re.search(r"'(w|r\+)b?'|O_TRUNC", ast.unparse(node)):
            return True
    if isinstance(node, ast.Attribute) and node.attr == "overwrite_start":      # for Node.call()
        return True
    if isinstance(node, ast.JoinedStr) and COMMAND.search("".join(constants(node.values))):
        return True
    if isinstance(node, ast.List) and COMMAND.search(" ".join(constants(node.elts))):
        return True
    if isinstance(node, ast.Constant):
        return isinstance(node.value, str) and bool(COMMAND.search(node.value))
    return any(destroys(child, module) for child in ast.iter_child_nodes(node))


def places_in_the_code():
    for pattern in FILES:
        for file in LIBRARY.glob(pattern):
            path = file.relative_to(LIBRARY).with_suffix("")
            module = vars(importlib.import_module(".".join(["mailha", *path.parts])))
            for node in ast.parse(file.read_text()).body:
                if destroys(node, module):
                    name = getattr(node, "name", "") or re.match(r"\w+", ast.unparse(node))[0]
                    yield f"{path}: {name}"


def sections():
    parser = configparser.ConfigParser()
    parser.read_string((CHECKOUT / PLACES).read_text())
    return {title: dict(parser[title]) for title in parser.sections()}


def test_each_destructive_place_is_assigned_to_a_row():
    listed = set()
    for section in sections().values():
        del section["tests"]
        assert section
        for module, names in section.items():
            listed.update(f"{module}: {name}" for name in names.split())
    actual = set(places_in_the_code())
    assert not actual - listed, f"add to {PLACES}: {sorted(actual - listed)}"
    assert not listed - actual, f"remove from {PLACES}: {sorted(listed - actual)}"


def test_the_manual_has_each_row_with_its_proof():
    page = (CHECKOUT / "docs/destructive.md").read_text()
    rows = re.findall(r"^- \*\*(.+?):\*\* \S", page.replace("\n  ", " "), re.MULTILINE)
    assert sorted([*rows, "nothing"]) == sorted(sections())


def test_each_row_names_tests_that_exist():
    for section in sections().values():
        assert section["tests"]
        for name in section["tests"].split():
            assert list(CHECKOUT.glob(f"tests/*/test_{name}.py")), name


@pytest.mark.parametrize("code", [
    'node.run(f"cd /; rm -rf {path}")', 'node.run(f"cat >{path}")',
    'node.run(f"sbd -d {disk} create")',
    'node.remove(path)', 'run(["rsync", "--delete"])', "shutil.rmtree(path)",
    'SCRIPT = "cat >$1"', 'open(path, "w")', 'node.run(["sbd", "-d", disk, "create"])'])
def test_new_destructive_place_is_noticed(code):
    assert destroys(ast.parse(code), {"path": "/etc/mailha/watch.conf"})
