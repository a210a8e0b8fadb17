# SPDX-License-Identifier: GPL-2.0-or-later
"""The kinds of changes: a choice of Cosmic Ray's operators, and those that it lacks."""

import re

from cosmic_ray import plugins
from cosmic_ray.operators.operator import Operator

# Most of the others, such as "%" for "+", cause a TypeError, and would only raise the score.
CORE = re.compile(
    r"""core/(
    ReplaceComparisonOperator_(Eq_NotEq|NotEq_Eq|Lt_LtE|LtE_Lt|Gt_GtE|GtE_Gt|Is_IsNot|IsNot_Is)
    | ReplaceBinaryOperator_(Add_Sub|Sub_Add|Mul_Div|Div_Mul|BitOr_BitAnd)
    | ReplaceUnaryOperator_Delete_Not | AddNot | Replace(True|False|And|Or|Break|Continue)With\w+
    | ExceptionReplacer | NumberReplacer | ZeroIterationForLoop)""",
    re.VERBOSE,
)


class Rewrite(Operator):
    """An operator that replaces neighbouring nodes with a text."""

    def rewrites(self, node):
        """Yield the nodes to replace and the new text, for each change of `node`."""
        raise NotImplementedError

    def mutation_positions(self, node):
        for nodes, _ in self.rewrites(node):
            yield nodes[0].start_pos, nodes[-1].end_pos

    def mutate(self, node, index):
        nodes, text = list(self.rewrites(node))[index]
        leaf, last = nodes[0].get_first_leaf(), nodes[-1].get_last_leaf()
        leaf.value = text
        while leaf is not last:
            leaf = leaf.get_next_leaf()
            leaf.prefix = leaf.value = ""
        return node

    @classmethod
    def examples(cls):
        return ()


def without_each(parts):
    """Yield the rewrites that remove one of `parts`, in which items and separators alternate."""
    for index in range(0, len(parts), 2):
        is_last = index == len(parts) - 1
        yield parts[index - 1 :] if is_last else parts[index : index + 2], ""


class RemoveStatement(Rewrite):
    """Remove a statement of a function, unless later statements need the name that it defines."""

    def rewrites(self, node):
        if node.type != "simple_stmt" or not node.search_ancestor("funcdef"):
            return
        statement = node.children[0]
        if statement.type == "string" or statement.get_code(False) in ("pass", "..."):
            return
        if statement.type == "expr_stmt":
            before = node.search_ancestor("funcdef").get_code().split(node.get_code())[0]
            for name in statement.get_defined_names():
                is_local = name.parent.type != "trailer"
                if is_local and not re.search(rf"\b{name.value}\b(:| =)", before):
                    return
        yield [statement], "pass"


class RemoveCondition(Rewrite):
    """Remove one operand of "and" or "or"."""

    def rewrites(self, node):
        if node.type in ("and_test", "or_test"):
            yield from without_each(node.children)


class FixCondition(Rewrite):
    """Make the condition of an "if" always true, or always false."""

    def rewrites(self, node):
        if node.type in ("if_stmt", "test", "comp_if"):
            for keyword, condition in zip(node.children, node.children[1:]):
                if keyword in ("if", "elif"):
                    yield [condition], "True"
                    yield [condition], "False"


class Opposite(Rewrite):
    """Call the opposite function, or test for the opposite of "in"."""

    FUNCTIONS = {"max": "min", "min": "max", "any": "all", "all": "any"}

    def rewrites(self, node):
        if node.type == "name" and node.value in self.FUNCTIONS and node.get_next_leaf() == "(":
            yield [node], self.FUNCTIONS[node.value]
        elif node.type == "comparison":
            for operator in node.children[1::2]:
                words = operator.get_code(False).split()
                if words[-1] == "in":
                    yield [operator], "not in" if words == ["in"] else "in"


class RemoveCall(Rewrite):
    """Use a value without the call that limits, orders or normalizes it."""

    FUNCTIONS = ("max", "min", "sorted", "reversed")
    METHODS = ("lower", "strip", "rstrip", "lstrip", "on", "_replace")

    def rewrites(self, node):
        if node.type not in ("atom_expr", "power"):
            return
        function, *trailers = node.children
        if function.get_code(False) in self.FUNCTIONS:
            inner = trailers[0].children[1]
            arguments = inner.children[::2] if inner.type == "arglist" else [inner]
            for argument in arguments:
                if not is_keyword_argument(argument):
                    yield [function, trailers[0]], f"({argument.get_code(False)})"
        for method, call in zip(trailers, trailers[1:]):
            if method.get_last_leaf().value in self.METHODS and call.get_first_leaf() == "(":
                yield [method, call], ""


class RemoveArgument(Rewrite):
    """Remove one keyword argument, so that its default applies."""

    def rewrites(self, node):
        if node.type == "arglist":
            for argument, rewrite in zip(node.children[::2], without_each(node.children)):
                if is_keyword_argument(argument):
                    yield rewrite


class RemoveWith(Rewrite):
    """Run the block of a "with" without its context, such as a lock."""

    def rewrites(self, node):
        if node.type == "with_stmt" and node.children[1].type != "with_item":
            yield node.children[:-2], "if True"


class RemoveEntry(Rewrite):
    """Remove one entry of a list, set or dictionary, or of a tuple that is a table."""

    def rewrites(self, node):
        if node.type not in ("testlist_comp", "dictorsetmaker"):
            return
        if node.children[-1].type in ("comp_for", "sync_comp_for"):
            return
        is_tuple = node.get_previous_leaf() == "("
        if is_tuple and not is_in_table(node):
            return
        entry = []
        for child in node.children:
            entry.append(child)
            if child == "," or child is node.children[-1]:
                # The comma keeps a tuple of two entries a tuple.
                is_first_of_pair = is_tuple and len(node.children) == 3 and child == ","
                if is_first_of_pair:
                    yield node.children, node.children[2].get_code(False) + ","
                else:
                    yield entry, ""
                entry = []


class ChangeString(Rewrite):
    """Change a string of a table or of a comparison, unless it is a sentence."""

    def rewrites(self, node):
        if node.type == "string" and is_in_table(node) and len(node.value.split()) < 3:
            quote = node.value[-3:] if node.value.endswith('"""') else node.value[-1]
            yield [node], node.value.removesuffix(quote) + "XX" + quote


class RemoveScriptLine(Rewrite):
    """Remove one line of a constant that is a shell script, unless the syntax needs that line."""

    SYNTAX = re.compile(r"\s*(#|$|(fi|done|esac|else)\b|[})])|.*(\b(then|do|in)|[{(\\|&])$")

    def rewrites(self, node):
        if node.type == "string" and node.parent.type != "simple_stmt" and "$" in node.value:
            lines = node.value.split("\n")
            for index in range(1, len(lines) - 1):
                if not self.SYNTAX.match(lines[index]):
                    yield [node], "\n".join([*lines[:index], ":", *lines[index + 1 :]])


def is_keyword_argument(node):
    return node.type == "argument" and node.children[1] == "="


def is_in_table(node):
    """Return True in a constant, a comparison, or the entries over which a loop runs."""
    if not node.search_ancestor("funcdef") or node.search_ancestor("comparison"):
        return True
    while node.parent.type in ("atom", "testlist_comp"):
        node = node.parent
    return node.get_previous_leaf() == "in"


def all_operators():
    """Return the operators by name."""
    operators = {kind.__name__: kind() for kind in Rewrite.__subclasses__()}
    for name in filter(CORE.fullmatch, plugins.operator_names()):
        operators[name.removeprefix("core/")] = plugins.get_operator(name)()
    return operators
