# SPDX-License-Identifier: GPL-2.0-or-later
"""Parse the options of a fence agent from stdin or from the command line.

The syntax is that of fencing.py in fence-agents 4.12.1, so that existing definitions keep their
meaning. stdin contains "name=value" lines, and "#" starts a comment. If an option is repeated, the
last value wins. "-" and "_" are equivalent in a name, double quotes around a value are removed, and
an unknown name is ignored.

There are two differences from fencing.py. First, spaces around a password are kept, whereas
fencing.py strips the line. Second, an ignored line is never logged in full, because it may be a
mistyped password. Only its name is logged, and only if that looks like an option name.

The command line follows getopt(3): "--name=value", "--name value", "-nvalue", combined flags,
unambiguous abbreviations, and "--".
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Iterable, Sequence

from mailha.common import text_files
from mailha.fencing.declaration import CONNECTION, FenceOption
from mailha.fencing.failures import InvalidOption

MAX_INPUT_BYTES = 1 << 20
"""Maximum number of bytes on stdin."""

NODENAME = "nodename"
"""The extra option in which Pacemaker passes the target node."""

_NAME_CHARS = frozenset("abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789_-")
_MAX_NAME_LENGTH = 30


@dataclass
class RawOptions:
    """The raw options of one call.

    texts: the values as text, by option name. A boolean is "1" or "0".
    nodename: the target node that Pacemaker passed.
    unknown: the ignored option names that are safe to show.
    notes: warnings to log as soon as logging is set up.
    """

    texts: dict[str, str] = field(default_factory=dict)
    nodename: str = ""
    unknown: list[str] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)


def read_all(descriptor: int) -> bytes:
    """Read all input. Raises InvalidOption if it is too large or cannot be read."""
    try:
        with open(descriptor, "rb", closefd=False) as stream:
            content = stream.read(MAX_INPUT_BYTES + 1)
    except OSError as error:
        raise InvalidOption(f"cannot read stdin: {error.strerror}") from None
    if len(content) > MAX_INPUT_BYTES:
        raise InvalidOption(
            f"stdin has more than {MAX_INPUT_BYTES} bytes, expected name=value lines")
    return content


def from_lines(content: bytes, options: Iterable[FenceOption]) -> RawOptions:
    """Parse name=value lines. Raises InvalidOption for a syntax error."""
    given = RawOptions()
    names = _by_name(options)
    for number, text in enumerate(text_files.decode(content, "surrogateescape").split("\n"), 1):
        text = text[:-1] if text.endswith("\r") else text
        if not text.strip() or text.lstrip().startswith("#"):
            continue
        name, equals, value = text.partition("=")
        name = name.strip()
        option = names.get(name.replace("-", "_"))
        if option is not None:
            if option.secret and not equals:
                raise InvalidOption(f"option {option.name}: '=' is missing after the name")
            _store(given, option, _unquote(option, value))
        elif name == NODENAME:
            given.nodename = value.strip()
        else:
            # A Base64 password on a line of its own also looks like "name=". So show the name only
            # if it is in lower case and a value follows.
            if name == name.lower() and value.strip("= \t") and _looks_like_a_name(name):
                given.unknown.append(name)
                label = f"option {name}"
            else:
                label = "the option"
            given.notes.append(f"{label} in line {number} of stdin is unknown and ignored; its "
                               "value is not shown")
    return given


def from_arguments(arguments: Sequence[str], options: Iterable[FenceOption]) -> RawOptions:
    """Parse the command line. Raises InvalidOption for a syntax error.

    arguments: the command-line arguments, without the program name.
    """
    given = RawOptions()
    declared = tuple(options)
    names = _by_name(declared)
    flags = {option.flag: option for option in declared if option.flag}
    pending = list(arguments)
    while pending:
        argument = pending.pop(0)
        if argument == "--" or not argument.startswith("-") or argument == "-":
            rest = pending if argument == "--" else [argument]
            if rest:
                # Reject it. fence_ipmilan ignores it, so "fence_ipmilan -a bmc off" runs the
                # default action, a reboot.
                raise InvalidOption("unexpected argument on the command line (not shown, because "
                                    "it may be a password)", remedy="pass the action with -o")
        elif argument.startswith("--"):
            name, equals, value = argument[2:].partition("=")
            option = _find_option(names, name)
            if option.takes_value and not equals:
                value = _next_value(pending, f"--{name}")
            # getopt rejects a value for a boolean (--lanplus=0). Accept it: the intent is clear.
            _store(given, option, value if option.takes_value or equals else "1")
        else:
            _parse_flags(given, argument, flags, pending)
    for option in declared:
        if option.secret and given.texts.get(option.name):
            given.notes.append(f"option {option.name} is on the command line, where every user of "
                               "this machine can see it; pass it on stdin")
    if "plug" in given.texts and names["plug"] in CONNECTION \
            and given.texts.get("port_as_ip") != "1":
        raise InvalidOption("option plug: a BMC has no plugs; on the command line, use it only "
                            "with --port-as-ip")
    return given


def _parse_flags(given: RawOptions, argument: str, flags: dict[str, FenceOption],
                 pending: list[str]) -> None:
    """Parse an argument such as -v, -vP, -ovalue, or -o with the value in the next argument."""
    rest = argument[1:]
    while rest:
        flag, rest = rest[0], rest[1:]
        option = flags.get(flag)
        if option is None:
            raise InvalidOption(f"unknown option -{flag}" if flag in _NAME_CHARS
                                else "unknown short option on the command line")
        if option.takes_value:
            _store(given, option, rest or _next_value(pending, "-" + flag))
            return
        _store(given, option, "1")


def _store(given: RawOptions, option: FenceOption, value: str) -> None:
    """Store the value of an option. The last value wins."""
    if not option.takes_value and not value:
        given.notes.append(f"option {option.name} has no value and is ignored")
        return
    if given.texts.get(option.name, value) != value:
        given.notes.append(f"option {option.name} is given more than once; the last value is used")
    given.texts[option.name] = value


def _unquote(option: FenceOption, text: str) -> str:
    """Return the value in the text after "=". An unquoted secret keeps its spaces."""
    value = text.rstrip() if option.secret else text.strip()
    if len(value) > 1 and value[0] == value[-1] == '"':
        return value[1:-1]
    return text if option.secret else value


def _by_name(options: Iterable[FenceOption]) -> dict[str, FenceOption]:
    """Map all current and obsolete names to their options."""
    names = {}
    for option in options:
        for name in (*option.obsoletes, option.name):
            names[name.replace("-", "_")] = option
    return names


def _find_option(names: dict[str, FenceOption], name: str) -> FenceOption:
    """Return the option for a long name or an unambiguous abbreviation."""
    prefix = name.replace("-", "_")
    option = names.get(prefix)
    if option is not None:
        return option
    label = f"--{name}" if _looks_like_a_name(name) else "(name not shown)"
    matches = {id(names[candidate]): names[candidate] for candidate in names
               if prefix and candidate.startswith(prefix)}
    if not matches:
        raise InvalidOption(f"unknown option {label}", remedy="see --help")
    if len(matches) > 1:
        raise InvalidOption(f"option {label} is ambiguous: it could be "
                            + " or ".join("--" + option.name.replace("_", "-")
                                          for option in matches.values()))
    return next(iter(matches.values()))


def _next_value(pending: list[str], name: str) -> str:
    """Remove and return the next argument, as the value of an option."""
    if not pending:
        raise InvalidOption(f"option {name} requires a value")
    return pending.pop(0)


def _looks_like_a_name(text: str) -> bool:
    """Return True if the text looks like an option name, not a password, and is safe to show."""
    return 0 < len(text) <= _MAX_NAME_LENGTH and _NAME_CHARS.issuperset(text)
