# SPDX-License-Identifier: GPL-2.0-or-later
"""Extract the commands from a shell script without running it.

Running the script would build the cluster. This module expands variables and loops, and takes every
branch once. If a value is needed that only a running shell could compute, it reports an error.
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
_PIECE_IN_QUOTES = re.compile(
    r"""\\(?P<escaped>[$`"\\\n]) |""" + _VARIABLE + r"""| (?P<plain>\\|\$|[^\\$`]+)""",
    re.VERBOSE | re.DOTALL)
_ZERO_WIDTH = re.compile("[\u00ad\u200b\u2060\ufeff]")
_LINE_END = re.compile(r"[ \t]*(#.*)?\n")
_ASSIGNMENT = re.compile(r"([A-Za-z_]\w*)=(.*)", re.DOTALL)

_LOOPS = ("for", "while", "until", "select")
_SKIPPED_WORDS = ("if", "then", "else", "elif", "fi", "do", "done", "{", "}", "!", "while", "until",
                  "time", "function", "export", "local", "readonly", "sudo", "env", "exec",
                  "command")
"""Words in front of a command that the parser skips."""

_MAX_COMMANDS = 10000
"""The maximum number of commands that a script may run."""

_MAX_DEPTH = 50
"""The maximum nesting of functions and loops."""

_MAX_LENGTH = 1 << 16
"""The maximum number of characters in an expanded word."""

_MAX_WORDS = 20 * _MAX_COMMANDS

UNKNOWN = "\0"
"""The marker before and after the name of a value that only a running shell could compute."""


_ONLY_VARIABLES_UNKNOWN = re.compile(rf"(?:[^{UNKNOWN}]|{UNKNOWN}\$[A-Za-z_]\w*{UNKNOWN})*")
"""Matches a word whose only unknown parts are variables."""


class Command(NamedTuple):
    """A command with its arguments and its line number.

    body: the text of its here document.
    """

    words: list[str]
    line: int
    body: str = ""

    def resolved_words(self) -> list[str]:
        """Return the words. A variable that the script does not set is replaced by its name.

        Raises errors.Failed for a word that depends on the output of another command.
        """
        for word in self.words:
            if UNKNOWN in word and not _ONLY_VARIABLES_UNKNOWN.fullmatch(word):
                raise errors.Failed(f"line {self.line}: the value of {word.split(UNKNOWN)[1]} is "
                                    "not in the script",
                                    remedy="put the value into a copy of the script")
        return [word.replace(f"{UNKNOWN}$", "").replace(UNKNOWN, "") for word in self.words]

    def unknown(self) -> set[str]:
        """Return the variables that the script does not set."""
        return {name for word in self.words for name in word.split(UNKNOWN)[1::2]}


class _Token(NamedTuple):
    """An unexpanded word, or an operator.

    body: the text of a here document.
    """

    text: str
    line: int
    operator: bool = False
    body: str = ""


def commands(script: str) -> list[Command]:
    """Return the commands that a script would run, in order. Raises errors.Failed."""
    tokens = list(itertools.islice(_tokens(script), _MAX_WORDS + 1))
    if len(tokens) > _MAX_WORDS:
        raise errors.Failed(f"line {tokens[-1].line}: the script has more than {_MAX_WORDS} words")
    reader = _Reader()
    reader.interpret(tokens)
    return reader.commands


def invisible_character(line: int, character: str) -> errors.Failed:
    """Return the error for a character that was pasted from a web page, and cannot be seen."""
    return errors.Failed(f"line {line}: unexpected invisible character U+{ord(character):04X}",
                         remedy="type the line again")


def _tokens(script: str) -> Iterator[_Token]:
    """Yield the words and operators of a script, without redirections and their targets."""
    position, line, redirection = 0, 1, ""
    redirected = False
    pending_here_documents: list[tuple[str, int]] = []
    while position < len(script):
        blank = re.compile(r"(?:[ \t\r]|\\\n)*(?:\#[^\n]*)?").match(script, position)
        assert blank is not None
        line += blank[0].count("\n")
        position = blank.end()
        operator = _REDIRECTION.match(script, position) or _SEPARATOR.match(script, position)
        if position >= len(script):
            return
        if operator:
            position = operator.end()
            redirected = operator.re is _REDIRECTION
            redirection = operator[1] or "" if redirected else ""
            if redirected:
                continue
            yield _Token(operator[0], line, operator=True)
            if operator[0] == "\n":
                line += 1
                for delimiter, first_line in pending_here_documents:
                    end = re.compile(rf"^\t*{re.escape(delimiter)}$", re.MULTILINE).search(
                        script, position)
                    body = script[position:end.start() if end else len(script)]
                    position = end.end() if end else len(script)
                    line += body.count("\n")
                    yield _Token("", first_line, body=body)
                pending_here_documents = []
            continue
        start = position
        while piece := _PIECE.match(script, position):
            position = piece.end()
        if position == start and not script[position].isprintable():
            raise invisible_character(line, script[position])
        if position == start:
            raise errors.Failed(f"line {line}: unterminated quote")
        if hidden := _ZERO_WIDTH.search(script, start, position):
            raise invisible_character(line, hidden[0])
        if script[start:position] in ("\\ ", "\\\t") and _LINE_END.match(script, position):
            raise errors.Failed(f"line {line}: a space follows the backslash, so the command does "
                                "not continue on the next line",
                                remedy="end the line with the backslash")
        if not redirected:
            yield _Token(script[start:position], line)
        elif redirection in ("<<", "<<-"):
            pending_here_documents.append((script[start:position].strip("'\"\\"), line))
        redirected = False
        line += script.count("\n", start, position)


class _Reader:
    """Interprets a script.

    commands: the commands collected so far.
    """

    def __init__(self) -> None:
        self.commands: list[Command] = []
        self._variables: dict[str, str] = {}
        self._functions: dict[str, list[_Token]] = {}
        self._arguments: list[str] = []
        self._call_depth = self._nesting = self._command_count = self._line = 0

    def interpret(self, tokens: list[_Token]) -> None:
        """Collect the commands in these tokens."""
        if self._nesting > _MAX_DEPTH and tokens:
            raise errors.Failed(f"line {tokens[0].line}: the script never ends, or has more than "
                                f"{_MAX_DEPTH} levels of functions and loops")
        self._nesting += 1
        position = 0
        while position < len(tokens):
            end = next((number for number in range(position, len(tokens))
                        if tokens[number].operator),
                       len(tokens))
            words = tokens[position:end]
            while words and words[0].text in _SKIPPED_WORDS:
                words = words[1:]
            if words and words[0].text == "for" and len(words) > 1:
                position = self._loop(words, tokens, end)
            elif words and words[0].text == "case" and len(words) > 1:
                position = self._case(words[1].text, tokens, end)
            elif [token.text for token in tokens[end:end + 2]] == ["(", ")"] and len(words) == 1:
                first = next(number for number in range(end + 2, len(tokens))
                             if tokens[number].text == "{")
                position = _find_end(tokens, first + 1, ("{",), "}")
                self._functions[words[0].text] = tokens[first + 1:position]
            elif words and not words[0].text and words[0].body:
                if self.commands:
                    self.commands[-1] = self.commands[-1]._replace(body=words[0].body)
                position = end
            else:
                self._command(words)
                position = end
            position += 1
        self._nesting -= 1

    def _loop(self, words: list[_Token], tokens: list[_Token], position: int) -> int:
        """Interpret a loop's body once for each value, and return the position of the loop's end.

        position: the position just after the loop's header.
        """
        end = _find_end(tokens, position, _LOOPS, "done")
        values = [value for word in words[3:] for value in self._expand(word.text)]
        for value in values or [f"{UNKNOWN}${words[1].text}{UNKNOWN}"]:
            self._variables[words[1].text] = value
            self.interpret(tokens[position:end])
        return end

    def _case(self, word: str, tokens: list[_Token], position: int) -> int:
        """Interpret the matching branch of a "case", and return the position of its "esac".

        If the value is unknown, interpret every branch.
        """
        end = _find_end(tokens, position, ("case",), "esac")
        value = "".join(self._expand(word))
        while position < end:
            bracket = next((number for number in range(position, end)
                            if tokens[number].text == ")"),
                           end)
            last = next((number for number in range(bracket, end)
                         if tokens[number].text == ";;"), end)
            patterns = ["".join(self._expand(token.text)) for token in tokens[position:bracket]
                        if not token.operator]
            matches = any(fnmatch.fnmatchcase(value, pattern) for pattern in patterns)
            if matches or UNKNOWN in value:
                self.interpret(tokens[bracket + 1:last])
            if matches:
                break
            position = last + 1
        return end

    def _command(self, words: list[_Token]) -> None:
        """Record a command, interpret a function call, or assign variables."""
        assigned = {}
        self._command_count += bool(words)
        if self._command_count > _MAX_COMMANDS:
            raise errors.Failed(f"line {words[0].line}: the script never ends, or runs more "
                                f"than {_MAX_COMMANDS} commands")
        while words and (assignment := _ASSIGNMENT.fullmatch(words[0].text)):
            assigned[assignment[1]] = " ".join(self._expand(assignment[2]))
            words = words[1:]
        if not words:
            # If the value is unknown, such as a command's output, use the variable's name instead.
            self._variables.update({name: value if UNKNOWN not in value
                                    else f"{UNKNOWN}${name}{UNKNOWN}"
                                    for name, value in assigned.items()})
            return
        if not self._call_depth:
            self._line = words[0].line
        values = [value for word in words for value in self._expand(word.text)]
        if values and values[0] in self._functions:
            outer, self._arguments = self._arguments, values[1:]
            self._call_depth += 1
            self.interpret(self._functions[values[0]])
            self._call_depth -= 1
            self._arguments = outer
        elif values:
            self.commands.append(Command(values, self._line))

    def _expand(self, word: str) -> list[str]:
        """Expand a word as a shell does. A variable that contains spaces yields several words."""
        if word.strip('"') in ("$@", "$*"):
            return self._arguments
        result, split = "", False
        for piece in _PIECE.finditer(word):
            if piece["double"] is not None:
                result += "".join(map(self._value, _PIECE_IN_QUOTES.finditer(piece["double"])))
            elif piece["single"] is not None:
                result += piece["single"]
            else:
                result += self._value(piece)
                split = split or bool(piece["braced"] or piece["name"])
            if len(result) > _MAX_LENGTH:
                raise errors.Failed(
                    f"the value of {word[:40]} has more than {_MAX_LENGTH} characters")
        return result.split() if split else [result]

    def _value(self, piece: re.Match[str]) -> str:
        """Return the value of a piece of a word."""
        if piece["plain"] is not None:
            return piece["plain"]
        if piece["escaped"] is not None:
            return "" if piece["escaped"] == "\n" else piece["escaped"]
        if piece["sign"]:
            numbers = [self._variables.get(piece[side], piece[side]) for side in ("left", "right")]
            if all(re.fullmatch(r"-?\d+", number) for number in numbers):
                left, right = map(int, numbers)
                return str({"+": left + right, "-": left - right, "*": left * right}[piece["sign"]])
        name = piece["braced"] or piece["name"] or ""
        if name == "#":
            return str(len(self._arguments))
        if name.isdigit() and 0 < int(name) <= len(self._arguments):
            return self._arguments[int(name) - 1]
        if name in self._variables:
            return self._variables[name]
        if piece["default"] is not None:
            return piece["default"]
        return f"{UNKNOWN}${name}{UNKNOWN}" if name else f"{UNKNOWN}{piece[0]}{UNKNOWN}"


def _find_end(tokens: list[_Token], position: int, begin: tuple[str, ...], end: str) -> int:
    """Return the position of the keyword that closes the block that is open at this position."""
    depth = 1
    for number in range(position, len(tokens)):
        if tokens[number - 1].operator or tokens[number - 1].text in _SKIPPED_WORDS:
            depth += (tokens[number].text in begin) - (tokens[number].text == end)
        if not depth:
            return number
    raise errors.Failed(f"line {tokens[position - 1].line}: the matching '{end}' is missing")
