# SPDX-License-Identifier: GPL-2.0-or-later
"""The commands in a shell script, read and never run.

A script that builds a cluster would build it. So variables and loops are followed here, every
branch is taken once, and what only a running shell could know is refused where it matters.
"""

from __future__ import annotations

import fnmatch
import itertools
import re
from typing import Iterator, NamedTuple

from mailha.common import errors

_REDIRECTION = re.compile(r"\d*(<<<|<<-?|>>|>&|<&|<>|>\||>|<)|&>>?")
_SEPARATOR = re.compile(r"&&|\|\||;;|[;&|()\n]")
_VARIABLE = r"""
    \$\(\(\s*\$?(?P<left>\w+)\s*(?P<sign>[-+*])\s*\$?(?P<right>\w+)\s*\)\)
    | (?P<command>\$\([^()]*(?:\([^()]*\)[^()]*)*\)|`[^`]*`)
    | \$\{(?P<braced>\w+)(?::?-(?P<default>[^}]*))?\} | \$(?P<name>\w+|[@*#?!$-])
    | (?P<other>\$\{[^}]*\})"""
_PIECE = re.compile(
    r"""\\(?P<escaped>.) | '(?P<single>[^']*)' | "(?P<double>(?:[^"\\]|\\.)*)" |"""
    + _VARIABLE + r"""| (?P<plain>\$|[^\s\0-\x1f;&|()<>'"\\$`]+)""", re.VERBOSE | re.DOTALL)
_INSIDE = re.compile(
    r"""\\(?P<escaped>[$`"\\\n]) |""" + _VARIABLE + r"""| (?P<plain>\\|\$|[^\\$`]+)""",
    re.VERBOSE | re.DOTALL)
_LINE_END = re.compile(r"[ \t]*(#.*)?\n")
_ASSIGNMENT = re.compile(r"([A-Za-z_]\w*)=(.*)", re.DOTALL)

_LOOPS = ("for", "while", "until", "select")
_STRUCTURE = ("if", "then", "else", "elif", "fi", "do", "done", "{", "}", "!", "while", "until",
              "time", "function", "export", "local", "readonly", "sudo", "env", "exec", "command")
"""Words before a command that do not change what is read of it."""

_MOST, _DEEPEST, _LONGEST = 10000, 50, 1 << 16
"""Commands that a script may lead to, levels of functions and loops, characters in a word."""

_MOST_WORDS = 20 * _MOST

UNKNOWN = "\0"
"""Begins and ends the name of what only a running shell could know."""


_VARIABLES = re.compile(rf"(?:[^{UNKNOWN}]|{UNKNOWN}\$[A-Za-z_]\w*{UNKNOWN})*")
"""A word in which nothing but variables is unknown."""


class Command(NamedTuple):
    """A command with its arguments, and the line that leads to it. body: its here document."""

    words: list[str]
    line: int
    body: str = ""

    def known(self) -> list[str]:
        """Return the words; the name of a variable stands for a value that is not in the script.

        Raises errors.Failed for one that another command prints.
        """
        for word in self.words:
            if UNKNOWN in word and not _VARIABLES.fullmatch(word):
                raise errors.Failed(f"line {self.line}: the value of {word.split(UNKNOWN)[1]} is "
                                    "not in the script", remedy="write it into a copy")
        return [word.replace(f"{UNKNOWN}$", "").replace(UNKNOWN, "") for word in self.words]

    def unknown(self) -> set[str]:
        """Return the variables whose names stand for their values."""
        return {name for word in self.words for name in word.split(UNKNOWN)[1::2]}


class _Token(NamedTuple):
    """A word as it is written, or an operator. body: of a here document, after its delimiter."""

    text: str
    line: int
    operator: bool = False
    body: str = ""


def commands(script: str) -> list[Command]:
    """Return every command that a script leads to, in this order. Raises errors.Failed."""
    tokens = list(itertools.islice(_tokens(script), _MOST_WORDS + 1))
    if len(tokens) > _MOST_WORDS:
        raise errors.Failed(f"line {tokens[-1].line}: the script has more than {_MOST_WORDS} words")
    reader = _Reader()
    reader.follow(tokens)
    return reader.found


def _tokens(script: str) -> Iterator[_Token]:
    """Return the words and operators of a script; a redirection is left out with its target."""
    place, line, document = 0, 1, ""
    redirected = False
    pending: list[tuple[str, int]] = []
    while place < len(script):
        rest = re.compile(r"(?:[ \t\r]|\\\n)*(?:\#[^\n]*)?").match(script, place)
        assert rest is not None
        line += rest[0].count("\n")
        place = rest.end()
        operator = _REDIRECTION.match(script, place) or _SEPARATOR.match(script, place)
        if place >= len(script):
            return
        if operator:
            place = operator.end()
            redirected = operator.re is _REDIRECTION
            document = operator[1] or "" if redirected else ""
            if redirected:
                continue
            yield _Token(operator[0], line, operator=True)
            if operator[0] == "\n":
                line += 1
                for delimiter, at in pending:
                    end = re.compile(rf"^\t*{re.escape(delimiter)}$", re.MULTILINE).search(
                        script, place)
                    body = script[place:end.start() if end else len(script)]
                    place = end.end() if end else len(script)
                    line += body.count("\n")
                    yield _Token("", at, body=body)
                pending = []
            continue
        start = place
        while piece := _PIECE.match(script, place):
            place = piece.end()
        if place == start and not script[place].isprintable():
            raise errors.Failed(f"line {line}: there is the invisible character "
                                f"U+{ord(script[place]):04X}", remedy="type the line again")
        if place == start:
            raise errors.Failed(f"line {line}: a quotation mark has no end")
        if script[start:place] in ("\\ ", "\\\t") and _LINE_END.match(script, place):
            raise errors.Failed(f"line {line}: a blank follows the backslash, so the command does "
                                "not continue on the next line", remedy="end the line with the "
                                "backslash")
        if not redirected:
            yield _Token(script[start:place], line)
        elif document in ("<<", "<<-"):
            pending.append((script[start:place].strip("'\"\\"), line))
        redirected = False
        line += script.count("\n", start, place)


class _Reader:
    """Follows a script. found: its commands."""

    def __init__(self) -> None:
        self.found: list[Command] = []
        self._known: dict[str, str] = {}
        self._functions: dict[str, list[_Token]] = {}
        self._arguments: list[str] = []
        self._depth = self._nesting = self._steps = self._line = 0

    def follow(self, tokens: list[_Token]) -> None:
        """Note the commands of these tokens."""
        if self._nesting > _DEEPEST and tokens:
            raise errors.Failed(f"line {tokens[0].line}: the script never ends, or has more than "
                                f"{_DEEPEST} levels of functions and loops")
        self._nesting += 1
        place = 0
        while place < len(tokens):
            end = next((number for number in range(place, len(tokens)) if tokens[number].operator),
                       len(tokens))
            words = tokens[place:end]
            while words and words[0].text in _STRUCTURE:
                words = words[1:]
            if words and words[0].text == "for" and len(words) > 1:
                place = self._loop(words, tokens, end)
            elif words and words[0].text == "case" and len(words) > 1:
                place = self._choose(words[1].text, tokens, end)
            elif [each.text for each in tokens[end:end + 2]] == ["(", ")"] and len(words) == 1:
                first = next(number for number in range(end + 2, len(tokens))
                             if tokens[number].text == "{")
                place = _end(tokens, first + 1, ("{",), "}")
                self._functions[words[0].text] = tokens[first + 1:place]
            elif words and not words[0].text and words[0].body:
                if self.found:
                    self.found[-1] = self.found[-1]._replace(body=words[0].body)
                place = end
            else:
                self._do(words)
                place = end
            place += 1
        self._nesting -= 1

    def _loop(self, words: list[_Token], tokens: list[_Token], place: int) -> int:
        """Follow a loop once for each value, and return where it ends. place: after its head."""
        done = _end(tokens, place, _LOOPS, "done")
        values = [value for word in words[3:] for value in self._expanded(word.text)]
        for value in values or [f"{UNKNOWN}${words[1].text}{UNKNOWN}"]:
            self._known[words[1].text] = value
            self.follow(tokens[place:done])
        return done

    def _choose(self, word: str, tokens: list[_Token], place: int) -> int:
        """Follow the branch of a "case" that fits, and return where it ends.

        Where the value is not known, every branch is followed.
        """
        done = _end(tokens, place, ("case",), "esac")
        value = "".join(self._expanded(word))
        while place < done:
            bracket = next((number for number in range(place, done) if tokens[number].text == ")"),
                           done)
            last = next((number for number in range(bracket, done)
                         if tokens[number].text == ";;"), done)
            patterns = ["".join(self._expanded(each.text)) for each in tokens[place:bracket]
                        if not each.operator]
            fits = any(fnmatch.fnmatchcase(value, pattern) for pattern in patterns)
            if fits or UNKNOWN in value:
                self.follow(tokens[bracket + 1:last])
            if fits:
                break
            place = last + 1
        return done

    def _do(self, words: list[_Token]) -> None:
        """Note one command, follow a function, or note the variables that are set."""
        assigned = {}
        self._steps += bool(words)
        if self._steps > _MOST:
            raise errors.Failed(f"line {words[0].line}: the script never ends, or leads to more "
                                f"than {_MOST} commands")
        while words and (assignment := _ASSIGNMENT.fullmatch(words[0].text)):
            assigned[assignment[1]] = " ".join(self._expanded(assignment[2]))
            words = words[1:]
        if not words:
            # What another command prints is known by the name of the variable.
            self._known.update({name: value if UNKNOWN not in value
                                else f"{UNKNOWN}${name}{UNKNOWN}"
                                for name, value in assigned.items()})
            return
        if not self._depth:
            self._line = words[0].line
        values = [value for word in words for value in self._expanded(word.text)]
        if values and values[0] in self._functions:
            outer, self._arguments = self._arguments, values[1:]
            self._depth += 1
            self.follow(self._functions[values[0]])
            self._depth -= 1
            self._arguments = outer
        elif values:
            self.found.append(Command(values, self._line))

    def _expanded(self, word: str) -> list[str]:
        """Return what a shell makes of a word: several ones, where a variable has blanks."""
        if word.strip('"') in ("$@", "$*"):
            return self._arguments
        made, split = "", False
        for piece in _PIECE.finditer(word):
            if piece["double"] is not None:
                made += "".join(map(self._value, _INSIDE.finditer(piece["double"])))
            elif piece["single"] is not None:
                made += piece["single"]
            else:
                made += self._value(piece)
                split = split or bool(piece["braced"] or piece["name"])
            if len(made) > _LONGEST:
                raise errors.Failed(f"the value of {word[:40]} has more than {_LONGEST} characters")
        return made.split() if split else [made]

    def _value(self, piece: re.Match[str]) -> str:
        """Return the value of a piece of a word."""
        if piece["plain"] is not None:
            return piece["plain"]
        if piece["escaped"] is not None:
            return "" if piece["escaped"] == "\n" else piece["escaped"]
        if piece["sign"]:
            numbers = [self._known.get(piece[side], piece[side]) for side in ("left", "right")]
            if all(re.fullmatch(r"-?\d+", number) for number in numbers):
                one, other = map(int, numbers)
                return str({"+": one + other, "-": one - other, "*": one * other}[piece["sign"]])
        name = piece["braced"] or piece["name"] or ""
        if name == "#":
            return str(len(self._arguments))
        if name.isdigit() and 0 < int(name) <= len(self._arguments):
            return self._arguments[int(name) - 1]
        if name in self._known:
            return self._known[name]
        if piece["default"] is not None:
            return piece["default"]
        return f"{UNKNOWN}${name}{UNKNOWN}" if name else f"{UNKNOWN}{piece[0]}{UNKNOWN}"


def _end(tokens: list[_Token], place: int, begin: tuple[str, ...], end: str) -> int:
    """Return where the word stands that ends what has begun before this place."""
    depth = 1
    for number in range(place, len(tokens)):
        if tokens[number - 1].operator or tokens[number - 1].text in _STRUCTURE:
            depth += (tokens[number].text in begin) - (tokens[number].text == end)
        if not depth:
            return number
    raise errors.Failed(f"line {tokens[place - 1].line}: there is no '{end}' for what begins here")
