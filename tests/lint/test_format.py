# SPDX-License-Identifier: GPL-2.0-or-later
"""New and rewritten files are formatted by ruff, and their expressions are plain."""

import ast

import formatting
import pytest

COMPREHENSIONS = (ast.ListComp, ast.SetComp, ast.DictComp, ast.GeneratorExp)


def test_files_are_formatted():
    assert formatting.run("--diff") == 0, "run 'make format'"


def test_list_of_unformatted_files_names_none_that_is_gone():
    assert [file for file in formatting.unformatted() if not file.exists()] == []


def is_condition(node):
    if isinstance(node, (ast.Compare, ast.BoolOp, ast.UnaryOp)):
        return True
    name = ast.unparse(getattr(node, "func", node)).split(".")[-1].lstrip("_")
    return name in ("bool", "any", "all") or name.startswith(("is_", "has_", "needs_"))


def is_dense(node):
    """Return True for an expression that should be a loop or an if statement."""
    if isinstance(node, ast.BinOp) and isinstance(node.op, ast.Mult):
        return ast.unparse(node.left).lstrip("f")[0] in "[('\"" and is_condition(node.right)
    if not isinstance(node, COMPREHENSIONS):
        return False
    loops = [inner for inner in ast.walk(node) if isinstance(inner, ast.comprehension)]
    if len(loops) > 1 or len(loops[0].ifs) > 1:
        return True
    items = getattr(loops[0].iter, "elts", [])
    return len(items) == 1 and not isinstance(items[0], ast.Starred)


@pytest.mark.parametrize(
    "code", ["[x] * is_on", "'s' * (n > 1)", "[x for x in [v] if x]", "[y for x in a for y in x]"]
)
def test_dense_expression_is_noticed(code):
    assert is_dense(ast.parse(code, mode="eval").body)


def test_expressions_of_the_library_are_plain():
    places = []
    for file in formatting.formatted():
        if file.is_relative_to(formatting.CHECKOUT / "lib"):
            for node in filter(is_dense, ast.walk(ast.parse(file.read_text()))):
                places.append(f"{file}:{node.lineno}")
    assert not places, "write a loop or an if statement:\n" + "\n".join(places)
