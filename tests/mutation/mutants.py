# SPDX-License-Identifier: GPL-2.0-or-later
"""List the mutants of the safeguards. A mutant is one small change of one module."""

import ast
import collections
import configparser
import functools
import pickle
import re
from dataclasses import dataclass

from cosmic_ray.ast import ast_nodes, get_ast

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
    function_line: the first line of the outermost function around it, with its decorators.
    imported_as: the name of the constant or the default's function, if it runs only at the import.
    route: the numbers of the children that lead from the root of the syntax tree to the node.
    index: the number of the change, among those that the operator makes of that node.
    """

    name: str
    path: str
    lines: range
    function_line: int
    imported_as: str
    operator: str
    route: tuple
    index: int

    def apply(self, source):
        tree = pickle.loads(_pickled_tree(source))
        node = tree
        for child in self.route:
            node = node.children[child]
        siblings = node.parent.children
        siblings[self.route[-1]] = OPERATORS[self.operator].mutate(node, self.index)
        return tree.get_code()


@functools.cache
def _pickled_tree(source):
    """Each mutant needs a tree of its own, and parsing is slower than most trials."""
    return pickle.dumps(get_ast(source))


def _route_to(node):
    if node.parent is None:
        return ()
    identities = list(map(id, node.parent.children))
    return (*_route_to(node.parent), identities.index(id(node)))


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
        mutants += mutants_of(checkout, path, names[path], with_messages=False)
    return mutants


def mutants_of(checkout, path, names=frozenset("*"), *, with_messages=True):
    """Yield the mutants of the named definitions of one module."""
    source = (checkout / path).read_text()
    tree, lines = ast.parse(source), source.split("\n")
    definitions = _reached(path, tree, names)
    ignored = list(_docstrings_and_types(tree))
    if not with_messages:
        ignored += _messages(tree)
    nodes = list(ast_nodes(get_ast(source)))
    repeats = collections.Counter()
    for kind, operator in OPERATORS.items():
        changes = []
        for node in nodes:
            for index, (start, _) in enumerate(operator.mutation_positions(node)):
                changes.append((node, index, start))
        for node, index, start in changes:
            owners = [(name, part) for name, part in definitions if _contains(part, start)]
            if not owners or any(_contains(part, start) for part in ignored):
                continue
            if node.parent.type == "parameters":
                continue  # Cosmic Ray takes the bare * of a signature for a multiplication
            owner, definition = owners[-1]
            heads = [*getattr(definition, "decorator_list", []), definition]
            name = f"{path} {owner} {kind}: {lines[start[0] - 1].strip()}"
            repeats[name] += 1
            statement = node.search_ancestor("simple_stmt") or node
            function = node.search_ancestor("funcdef")
            is_in_body = function and start >= function.children[-1].start_pos
            yield Mutant(
                name=f"{name} #{repeats[name]}",
                path=path,
                lines=range(statement.start_pos[0], start[0] + 1),
                function_line=heads[0].lineno,
                imported_as="" if is_in_body else owner,
                operator=kind,
                route=_route_to(node),
                index=index,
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


def _messages(tree):
    """Yield the nodes that only make a message."""
    for node in ast.walk(tree):
        if isinstance(node, ast.Call) and MESSAGE_CALL.fullmatch(ast.unparse(node.func)):
            yield node
        elif isinstance(node, ast.keyword) and node.arg in MESSAGE_ARGUMENTS:
            yield node
        elif isinstance(node, ast.JoinedStr):
            yield node
        elif isinstance(node, ast.Raise) and node.exc:
            yield node.exc


def _docstrings_and_types(tree):
    for node in ast.walk(tree):
        if isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant):
            yield node
        yield from filter(None, [getattr(node, "annotation", None), getattr(node, "returns", None)])


def _contains(node, position):
    return (node.lineno, node.col_offset) <= position < (node.end_lineno, node.end_col_offset)
