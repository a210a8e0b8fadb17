# SPDX-License-Identifier: GPL-2.0-or-later
"""List the mutants of the safeguards. A mutant is one small change of one module."""

import ast
import collections
import configparser
import re
from dataclasses import dataclass

from cosmic_ray.ast import ast_nodes, get_ast
from cosmic_ray.mutating import mutate_code

from mutation.operators import all_operators

OPERATORS = all_operators()
LISTS = ("tests/mutation/safeguards.ini", "tests/unit/destructive.ini")
# These sections of destructive.ini choose nothing: they write only mailha's own files, or none.
HARMLESS = ("records, logs, dumps", "nothing")
MESSAGE_CALL = re.compile(r"(.*\.)?_?(log|terminal|console)\.\w+|errors\.[A-Z]\w+|print")
MESSAGE_ARGUMENTS = ("remedy", "title", "description", "short", "long")


@dataclass(frozen=True)
class Mutant:
    """name: identifies the mutant in later commits too, while its line has the same text.

    lines: those of its statement, up to the change.
    imported_as: the name of the constant or the default's function, if it runs only at the import.
    """

    name: str
    path: str
    lines: range
    imported_as: str
    operator: str
    occurrence: int

    def apply(self, source):
        return mutate_code(source, OPERATORS[self.operator], self.occurrence)


def population(checkout):
    """Return all mutants of the code that the LISTS name."""
    lists = configparser.ConfigParser()
    lists.read([checkout / path for path in LISTS])
    names = collections.defaultdict(set)
    for title in lists.sections():
        for module, value in lists[title].items():
            if module != "tests" and not title.startswith(HARMLESS):
                names[f"lib/mailha/{module}.py"].update(value.split())
    mutants = []
    for path in sorted(names):
        mutants += _mutants_of(path, (checkout / path).read_text(), names[path])
    return mutants


def _mutants_of(path, source, names):
    tree, lines = ast.parse(source), source.split("\n")
    definitions = _reached(path, tree, names)
    messages = list(_messages_and_types(tree))
    nodes = list(ast_nodes(get_ast(source)))
    repeats = collections.Counter()
    for kind, operator in OPERATORS.items():
        changes = []
        for node in nodes:
            changes += [(node, start) for start, _ in operator.mutation_positions(node)]
        for occurrence, (node, start) in enumerate(changes):
            owners = [name for name, part in definitions if _contains(part, start)]
            if not owners or any(_contains(part, start) for part in messages):
                continue
            if node.parent.type == "parameters":
                continue  # Cosmic Ray takes the bare * of a signature for a multiplication
            name = f"{path} {owners[-1]} {kind}: {lines[start[0] - 1].strip()}"
            repeats[name] += 1
            statement = node.search_ancestor("simple_stmt") or node
            function = node.search_ancestor("funcdef")
            is_in_body = function and start >= function.children[-1].start_pos
            yield Mutant(
                name=f"{name} #{repeats[name]}",
                path=path,
                lines=range(statement.start_pos[0], start[0] + 1),
                imported_as="" if is_in_body else owners[-1],
                operator=kind,
                occurrence=occurrence,
            )


def _reached(path, tree, names):
    """Return (name, node) for the named definitions, and for those that they use in the module."""
    definitions = collections.defaultdict(list)
    for node in tree.body:
        members = node.body if isinstance(node, ast.ClassDef) else []
        for part in [node, *members]:
            if isinstance(part, (ast.FunctionDef, ast.ClassDef)):
                definitions[part.name].append(part)
            elif isinstance(part, (ast.Assign, ast.AnnAssign)):
                for name in re.findall(r"\w+", re.split("[:=]", ast.unparse(part))[0]):
                    definitions[name].append(part)
    unknown = names - definitions.keys() - {"*"}
    if unknown:
        raise SystemExit(f"{path} lacks {', '.join(unknown)}; correct {LISTS[0]}")
    reached = sorted(definitions if "*" in names else names)
    parts = []
    for name in reached:  # the list grows
        for part in definitions[name]:
            parts.append((name, part))
            for used in _used_names(part):
                if used in definitions and used not in reached:
                    reached.append(used)
    return sorted(parts, key=lambda pair: pair[1].lineno)


def _used_names(definition):
    for node in ast.walk(definition):
        if isinstance(node, ast.Name):
            yield node.id
        elif isinstance(node, ast.Attribute) and ast.unparse(node.value) == "self":
            yield node.attr


def _messages_and_types(tree):
    """Yield the nodes that only make a message, and the docstrings and annotations."""
    for node in ast.walk(tree):
        if isinstance(node, ast.Call) and MESSAGE_CALL.fullmatch(ast.unparse(node.func)):
            yield node
        elif isinstance(node, ast.keyword) and node.arg in MESSAGE_ARGUMENTS:
            yield node
        elif isinstance(node, ast.JoinedStr):
            yield node
        elif isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant):
            yield node
        elif isinstance(node, ast.Raise) and node.exc:
            yield node.exc
        yield from filter(None, [getattr(node, "annotation", None), getattr(node, "returns", None)])


def _contains(node, position):
    return (node.lineno, node.col_offset) <= position < (node.end_lineno, node.end_col_offset)
