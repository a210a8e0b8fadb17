# SPDX-License-Identifier: GPL-2.0-or-later
"""The declaration of a fence agent (its options and how it logs in), and a call's option values.

Metadata, --help, the parsers for stdin and the command line, defaults and validation all read the
same declaration. The common options have the same names, short flags, types and defaults as in
fence-agents 4.12 (fencing.py). So an existing device definition keeps working if only the agent
name is changed.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Callable, Iterable, Mapping, Protocol, Union

from mailha.agent.values import TRUE, Boolean, Integer, Invalid, Name, Path, Port
from mailha.fencing import secrets, values
from mailha.fencing.deadline import ACTION_TIMEOUT, Deadline
from mailha.fencing.failures import FencingFailed, InvalidOption

ACTIONS = ("on", "off", "reboot", "status", "monitor", "metadata", "manpage", "validate-all")
"""The advertised actions."""


class PowerSession(Protocol):
    """One session with the BMC of one node.

    Methods raise SessionLost if the session has ended or had to be reopened. The caller needs to
    know, because it proves a power-off with two readings in the same session. A new login between
    the readings may mean that the BMC was reset and does not know the power state yet.
    """

    def is_on(self) -> bool:
        """Read the power state from the device; return True if it is on. Raises FencingFailed."""

    def poll_power(self) -> bool | None:
        """Like is_on(), but return None if the state is not available within 0.1 s."""

    def set_power(self, on: bool) -> None:
        """Send one power-on or power-off command, and return when the BMC has accepted it.

        Never uses a power cycle, a reset or a soft shutdown. Raises FencingFailed.
        """

    def close(self) -> None:
        """Log out from the device. Never raises, and takes at most a second."""


@dataclass(frozen=True)
class FenceOption:
    """An option of a fence agent.

    name: the name as written on stdin. The command line uses "-" instead of "_".
    kind: string, second, integer, boolean or select, as in the schema of fence agents
        (metadata.rng). A boolean takes no value on the command line.
    short: the one-line description.
    default: the default as a string, exactly as shown in the metadata; None if there is no default.
    required: an action fails if the option is not set.
    choices: the values of a select; case is ignored.
    obsoletes: the names that older fence agents use for this option.
    flag: the short command-line option, or "".
    secret: the value is never shown, keeps its spaces, and is read with FenceSettings.secret().
    why_ignored: the reason why the option has no effect, for the log.
    empty: an empty value is allowed and counts as not set.
    check: parses the string, or raises mailha.agent.values.Invalid. By default, the parser is
        chosen according to kind.
    metavar: the placeholder for the value in --help; by default the name.
    """

    name: str
    kind: str
    short: str
    default: str | None = None
    required: bool = False
    choices: tuple[str, ...] = ()
    obsoletes: tuple[str, ...] = ()
    flag: str = ""
    secret: bool = False
    why_ignored: str = ""
    empty: bool = False
    check: Callable[[str], Any] | None = None
    metavar: str = ""

    @property
    def takes_value(self) -> bool:
        """True if the option takes a value on the command line."""
        return self.kind != "boolean"

    def parse(self, text: str) -> Any:
        """Parse the text and return the value. Raises Invalid, which never quotes a secret."""
        if self.secret and ("\0" in text or "\n" in text):
            raise Invalid("the value (not shown) contains a line break or a NUL")
        if self.check is not None:
            return self.check(text)
        if self.secret:
            return text
        if self.choices:
            return values.parse_choice(text, self.choices)
        types = {"boolean": Boolean(), "integer": Integer()}
        return types[self.kind].parse(text) if self.kind in types else values.parse_line(text)


def ignored_option(name: str, kind: str, reason: str, **kwargs: Any) -> FenceOption:
    """Declare an option that is accepted only for compatibility with other fence agents."""
    return FenceOption(name, kind, f"No effect: {reason}", why_ignored=reason,
                       check=values.parse_number if kind in ("integer", "second") else None,
                       **kwargs)


@dataclass
class FenceAgent:
    """The declaration of a fence agent.

    name: the name of the executable.
    short, long: the one-line and the full description.
    vendor_url: the URL of the documentation for the supported devices.
    options: the options specific to this agent. CONNECTION and BEHAVIOUR are added to them; an
        agent's own option replaces a common one with the same name.
    connect: logs in to the BMC within settings.deadline. Raises FencingFailed.
    check: receives valid settings and yields the conflicts between them: a string for a warning, or
        a FencingFailed if every action would fail. It must not use the network.
    missing: the error to report if a library that connect needs is not installed.
    selects_by_plug: True if the option plug always names the machine.
    """

    name: str
    short: str
    long: str
    vendor_url: str
    options: tuple[FenceOption, ...]
    connect: Callable[[FenceSettings], PowerSession]
    check: Callable[[FenceSettings], Iterable[Union[str, FencingFailed]]] = lambda settings: ()
    missing: FencingFailed | None = None
    selects_by_plug: bool = False

    def __post_init__(self) -> None:
        specific = {option.name: option for option in self.options}
        connection = [specific.pop(option.name, option) for option in CONNECTION]
        behaviour = [specific.pop(option.name, option) for option in BEHAVIOUR]
        self.options = (*connection, *specific.values(), *behaviour)


_ONE_DEADLINE_REASON = "one deadline applies to the whole action"

CONNECTION = (
    FenceOption("action", "string", "Fencing action", flag="o", default="reboot", required=True),
    FenceOption("ip", "string", "IP address or host name of the node's BMC", flag="a",
                obsoletes=("ipaddr",), check=values.parse_address),
    FenceOption("ipport", "integer", "Port of the BMC", flag="u",
                check=Port().parse, metavar="port"),
    FenceOption("username", "string", "Login name", flag="l", obsoletes=("login",), empty=True,
                metavar="name"),
    FenceOption("password", "string", "Login password; leading and trailing spaces are part of it",
                flag="p", obsoletes=("passwd",), secret=True, empty=True),
    FenceOption("password_script", "string", "Shell command that prints the password",
                flag="S", obsoletes=("passwd_script",), metavar="command"),
    FenceOption("password_file", "string", "File with the password, accessible only to its owner",
                check=Path().parse, metavar="path"),
    FenceOption("node", "string", "Name of the cluster node that this BMC belongs to; the agent "
                "refuses to act on any other node", check=Name().parse, metavar="name"),
    FenceOption("plug", "string", "Address of the BMC if port_as_ip is set; otherwise ignored",
                flag="n", obsoletes=("port",), empty=True),
    FenceOption("port_as_ip", "boolean", "Use the value of plug as ip"),
)
"""The common options for connecting to the BMC. An agent's specific options follow them."""

BEHAVIOUR = (
    FenceOption("method", "select", "Fencing method; cycle is treated as onoff, because a power "
                "cycle cannot be verified", flag="m", default="onoff",
                choices=("onoff", "cycle")),
    FenceOption("delay", "second", "Delay before off or reboot, not counted in the agent's time "
                "limit", default="0", metavar="seconds", check=values.parse_delay),
    FenceOption("race_delay", "second", "Maximum delay before off or reboot if the other node has "
                "left the cluster, still has power, and is running higher-priority resources; "
                "replaces priority-fencing-delay and pcmk_delay_base", default="0",
                metavar="seconds", check=values.parse_delay),
    FenceOption("power_timeout", "second", "Each second above 20 extends the action's time limit "
                "of 25 seconds", default="20", metavar="seconds", check=values.parse_timeout),
    FenceOption("power_wait", "second", "Delay between off and on in a reboot, for BMCs that "
                "ignore a command that comes too soon", default="0", metavar="seconds",
                check=values.parse_delay),
    ignored_option("login_timeout", "second", _ONE_DEADLINE_REASON, default="5", metavar="seconds"),
    ignored_option("shell_timeout", "second", _ONE_DEADLINE_REASON, default="3", metavar="seconds"),
    ignored_option("disable_timeout", "string", "the action always has a deadline",
                   metavar="true/false", empty=True),
    ignored_option("stonith_status_sleep", "second", "the power state is read every 0.05 to 1 s",
                   default="1", metavar="seconds"),
    ignored_option("retry_on", "integer", "a command is repeated until the deadline", default="1",
                   metavar="attempts"),
    ignored_option("plug_separator", "string", "a BMC controls only one node", default=",",
                   metavar="char", empty=True),
    FenceOption("quiet", "boolean", "Print nothing on stderr, unless verbose is set", flag="q"),
    FenceOption("verbose", "boolean", "Also print the syslog messages on stderr",
                flag="v", check=values.parse_verbose),
    FenceOption("verbose_level", "integer", "0 disables verbose, any other value enables it",
                metavar="level"),
    FenceOption("debug_file", "string", "Append the log messages to this file", flag="D",
                obsoletes=("debug",), metavar="path"),
    FenceOption("version", "boolean", "Show the version and exit", flag="V"),
    FenceOption("help", "boolean", "Show this help and exit", flag="h"),
)
"""The common options for timing and output."""


# The values of the options in one call

class FenceSettings:
    """The option values of one call, with the defaults applied.

    nodename: the target node of the action, as passed by Pacemaker; empty if none was passed.
    problems: one reason for each missing or invalid value.
    deadline: the deadline of the action, which also applies to password_script.
    """

    def __init__(self, agent: FenceAgent, texts: Mapping[str, str], *, nodename: str = "",
                 hide: Callable[[str], None] = lambda secret: None) -> None:
        """Parse the values.

        texts: the raw values by option name.
        hide: called with each secret, so that the log can mask it in all messages.
        """
        self.nodename = nodename
        self.problems: list[str] = []
        self.deadline = Deadline(ACTION_TIMEOUT)
        self._options = {option.name: option for option in agent.options}
        self._given = dict(texts)
        self._hide = hide
        self._values: dict[str, Any] = {}
        self._secrets: dict[str, str] = {}
        self._has_read_password = False
        if texts.get("port_as_ip", "").strip().lower() in TRUE and texts.get("plug"):
            self._given["ip"] = texts["plug"]
        for option in agent.options:
            self._read(option)

    def __getitem__(self, name: str) -> Any:
        """Return the value of an option: str, int, float, bool, or None if it is not set.

        Raises KeyError for an undeclared name. It also does so for a secret, so that a secret
        cannot end up in a message by accident; use secret() instead.
        """
        return self._values[name]

    def has_password(self) -> bool:
        """Return True if password, password_script or password_file is set."""
        return bool(self.cached_secret("password") or self["password_script"]
                    or self["password_file"])

    def ignored_options(self) -> list[str]:
        """Return a message for each option that is set but has no effect."""
        return [f"{name} has no effect: {option.why_ignored}"
                for name, option in self._options.items()
                if option.why_ignored and self._given.get(name)]

    def largest_timeout(self) -> float:
        """Return the largest configured timeout among the options that have an effect."""
        names = ("power_timeout", "login_timeout", "shell_timeout")
        return max(float(self[name]) for name in names if not self._options[name].why_ignored)

    def require(self) -> None:
        """Raise InvalidOption, with all reasons, if any value is invalid."""
        if self.problems:
            raise InvalidOption("; ".join(self.problems))

    def secret(self, name: str) -> str:
        """Return a secret; "" if it is not set.

        If password_script or password_file is set, the password is read from it on first use.
        Invalid UTF-8 is preserved, so encode the result with ("utf-8", "surrogateescape").

        Raises FencingFailed.
        """
        program, path = self["password_script"], self["password_file"]
        if name == "password" and (program or path) and not self._has_read_password:
            self._secrets[name] = secrets.from_program(program, self.deadline) if program \
                else secrets.from_file(path)
            self._hide(self._secrets[name])
            self._has_read_password = True
        return self._secrets[name]

    def cached_secret(self, name: str) -> str:
        """Return the current value of a secret, without running a script or reading a file."""
        return self._secrets[name]

    def address(self) -> str:
        """Return the BMC's address for messages, with the port unless it is the default."""
        host, port = self["ip"] or "(no address)", self["ipport"]
        return host if f"{port}" == self._options["ipport"].default else f"{host} port {port}"

    def _read(self, option: FenceOption) -> None:
        """Parse the value of an option, and add any errors to self.problems."""
        given = self._given.get(option.name)
        if option.secret:
            self._hide(given or "")
        value: Any = False if option.kind == "boolean" else None
        if given == "" and not option.empty:
            self.problems.append(f"option {option.name}: the value is empty")
        elif given is None and option.name == "ip":
            self.problems.append("option ip: not set, expected the address of the node's BMC")
        text = given or option.default
        if text is not None:
            try:
                value = option.parse(text)
            except Invalid as error:
                self.problems.append(f"option {option.name}: {error}")
        if option.secret:
            self._secrets[option.name] = value or ""
            self._hide(value or "")
        else:
            self._values[option.name] = value
