# SPDX-License-Identifier: GPL-2.0-or-later
"""The screen that lists what moves with the mail, and asks which parts should stay."""

from __future__ import annotations

import os
import re
from typing import Iterable, NamedTuple, Sequence

from mailha.common import errors
from mailha.console.questions import FatalError, Questions
from mailha.console.terminal import Terminal
from mailha.pair.node import Node
from mailha.products import programs
from mailha.services.contents import JOBS, MAILSERVER, SERVICES, SERVICES_AGENT, Contents, SiteUnit
from mailha.site.docker import engine
from mailha.site.inventory import survey
from mailha.site.inventory.inventory import Inventory
from mailha.site.inventory.places import may_move
from mailha.site.inventory.survey import SiteSurvey
from mailha.site.inventory.units import ports_of
from mailha.site.model.model import Pair
from mailha.steps import docker

MACHINE = "machine"
"""The name of the answer that lists what belongs to the machine, and so does not move."""

MOVE = "move"
"""The name of the answer that lists additional directories for the mail disk."""

NOTHING = "nothing"
"""The default for the MACHINE answer."""

SERVICE_PREFIX = "service."
"""The prefix of the answers for individual services, such as "service.rspamd.service: both"."""
MAIL, BOTH, STAYS = "mail", "both", "stays"
"""Where a service runs: with the mail, on both nodes, or only on the machine that has it now."""

MAX_SHOWN = 12

NO_AGENT_NOTE = """\
mailha has no agent for {}, so it gets the generic protection: fencing, its data on the mail disk, \
and a restart or failover when its processes die. mailha does not check its banners and logins, so \
it does not notice a server that hangs. It does not repair mailboxes after a power cut, and does \
not prevent an older release from opening newer data."""


class MoveOverrides(NamedTuple):
    """The administrator's exceptions to the rule that everything moves.

    stays: the services, packages and paths that belong to the machine.
    both: the services that run on both nodes.
    moves: additional directories that move to the mail disk.
    """

    stays: Sequence[str] = ()
    both: Sequence[str] = ()
    moves: Sequence[str] = ()


def show(
    terminal: Terminal,
    node: Node,
    inventory: Inventory,
    contents: Contents,
    before: Contents = Contents(),
) -> bool:
    """Show what moves, except what is already in `before`. Return True if anything was shown."""
    old_units = {unit.name for unit in before.units}
    units = [
        unit
        for unit in contents.units
        if unit.name not in old_units and (unit.part or unit.name in contents.guarded)
    ]
    files = [path for path in contents.files if path not in before.files]
    both = [name for name in inventory.both if name not in before.both]
    if not units and not files and not both and not inventory.directories:
        return False
    directories, copied = inventory.directories, _summarize_files(files)
    if not before.units:
        directories = [path for path in directories if path not in inventory.minor]
        copied.insert(0, "/etc /usr/local")
    rows = [
        ("Services", _format_units(unit for unit in units if unit.part != JOBS)),
        ("Jobs", _format_units(unit for unit in units if unit.part == JOBS)),
        ("Data", _format_directories(directories)),
        ("Other disks", " ".join(inventory.volumes)),
        ("Files", " ".join(copied)),
        ("On both nodes", " ".join(name.removesuffix(".service") for name in both)),
    ]
    terminal.say(
        f"The following on {node.name} is not part of the operating system, so it moves "
        "with the mail. Services and jobs run on the active node only, data move to the "
        "mail disk, and files are copied to the standby:"
    )
    terminal.items([(f"  {heading}", text) for heading, text in rows if text])
    _show_staying(terminal, node, inventory)
    return True


def _show_staying(terminal: Terminal, node: Node, inventory: Inventory) -> None:
    """Show what does not move, and warn if the site needs it."""
    staying = [
        unit.name.removesuffix(".service")
        for unit in inventory.staying
        if (unit.daemon or not unit.of_system or unit.file.startswith("/etc/systemd/"))
        and unit.name not in inventory.both
        and not re.match(r"systemd-|dbus|mailha-|user@|.*getty", unit.name)
    ]
    terminal.say(
        f"Each machine keeps: {' '.join([*staying, *inventory.network])} and the "
        "configuration of its network, firewall, disks and sudo."
    )
    if inventory.behind:
        terminal.say(
            f"These stay on {node.name}, and are missing after a failover: "
            f"{_format_behind(inventory.behind)}"
        )
    users: dict[str, list[str]] = {}
    for path, file in inventory.missing.items():
        users.setdefault(file, []).append(path)
    for file, paths in users.items():
        terminal.warn(
            f"{file} uses {errors.join_names(paths)}, which the other node will not get; "
            "create there what the job needs"
        )
    if inventory.strays:
        terminal.warn(
            f"no systemd unit starts the program that listens on "
            f"{errors.join_names(inventory.strays)}, so it will not run after a failover"
        )


def show_stopped(terminal: Terminal, active: Node, surveys: dict[str, SiteSurvey]) -> None:
    """Name the site's services that the standby runs now, and may need for itself."""
    site, standby = surveys[active.name], next(name for name in surveys if name != active.name)
    running = {unit.name for unit in surveys[standby].inventory.units if unit.daemon}
    names = [
        unit.name.removesuffix(".service")
        for unit in survey.contents(site, Contents(), {}).of_part(SERVICES)
        if unit.name in running
    ]
    if names:
        terminal.say(
            f"{standby} also runs {' '.join(names)}. Setup stops these services "
            "there, unless you assign them to the machine."
        )


def ask(questions: Questions, node: Node, inventory: Inventory, *, reuse: bool) -> MoveOverrides:
    """Ask for the exceptions, and return them. Raises errors.Failed."""
    names: set[str] = set()
    for unit in (*inventory.units, *inventory.staying):
        names.update([unit.name, unit.name.removesuffix(".service"), unit.package])
    names.discard("")

    def exists(word: str) -> bool:
        if word.startswith("/"):
            return node.exists(word)
        return word in names or word in inventory.packages

    def validate(text: str) -> str:
        for word in _split(text.replace("+/", "/")):
            if not exists(word):
                return f"'{word}' was not found on {node.name}"
        return ""

    question = (
        "services or paths that belong to the machine and must not move, such as a "
        "monitoring agent or a backup disk (+PATH adds a directory that moves)"
    )
    stays, both, moves = [], [], []
    for word in _split(questions.ask(MACHINE, question, NOTHING, validate, reuse=reuse)):
        if word.startswith("+/"):
            moves.append(word[1:].rstrip("/"))
        else:
            stays.append(word)
    moves += [word.rstrip("/") for word in _split(questions.given(MOVE).get("", ""))]
    # The names in an answers file are case-insensitive, so look up the real spelling of each.
    spelling = {name.lower(): name for name in names}
    for name, answer in questions.as_written(SERVICE_PREFIX).items():
        word, _, directory = answer.partition(" ")
        if word == STAYS:
            stays.append(spelling.get(name.lower(), name))
        elif word == BOTH and name.lower() in spelling:
            both.append(spelling[name.lower()])
        moves += directory.split()
    for path in moves:
        if not may_move(path) or not _is_real_directory(node, path):
            raise errors.Failed(
                f"{MOVE}: {path} is not a directory of a service on {node.name}",
                remedy="correct the answer",
            )
    return MoveOverrides(stays, both, moves)


def _is_real_directory(node: Node, path: str) -> bool:
    return node.succeeds(["test", "-d", path]) and not node.succeeds(["test", "-L", path])


def show_own_files(terminal: Terminal, paths: list[str]) -> None:
    """List the files that are not copied, because they contain the machine's own address."""
    if paths:
        terminal.say(
            f"Each machine keeps its own {', '.join(paths)}, because its address is "
            "configured there."
        )


def validate_service_answer(name: str, answer: str) -> str:
    """Return the problem with the answer for a single service, "" if there is none."""
    word, _, directory = answer.partition(" ")
    if answer and word not in (MAIL, BOTH, STAYS):
        return f"answer {MAIL}, {BOTH} or {STAYS}"
    if directory and not (
        word == MAIL
        and name.endswith(".service")
        and re.fullmatch(r"\s*/(srv|opt|(var|usr|home)/[\w.@+-]+)(/[\w.@+-]+)+", directory)
    ):
        return f"a directory, such as /var/lib/web, is allowed only after '{MAIL}' for a service"
    return ""


def confirm_limits(
    terminal: Terminal, questions: Questions, node: Node, inventory: Inventory
) -> None:
    """Warn about anything that setup cannot move or has not been tested with.

    Raises FatalError unless the administrator accepts each limitation.
    """
    limitations = {}
    if inventory.selinux:
        limitations["selinux"] = (
            f"SELinux is enforcing on {node.name}. mailha is not tested with it, and does not "
            "copy its settings. Its policy may keep DRBD from writing after a node has failed: "
            "see /usr/share/doc/mailha/docs/selinux.md"
        )
    if inventory.containers:
        limitations["containers"] = (
            f"containers are running on {node.name} ({errors.join_names(inventory.containers)}). "
            "They and their data do not move with the mail"
        )
    if inventory.snap_data:
        limitations["snaps"] = (
            f"snaps have data in {errors.join_names(inventory.snap_data)} on {node.name}. Their "
            "services move with the mail, but these data do not"
        )
    for name, limitation in limitations.items():
        terminal.warn(limitation)
        if not questions.accept(name, "continue anyway"):
            raise FatalError(
                f"{limitation}; nothing was changed",
                remedy=f"to continue anyway, answer yes, or write '{name}: yes' "
                "in the answers file",
            )


def show_notes(terminal: Terminal, pair: Pair) -> None:
    """Print the limits of the protection for this site."""
    site = pair.site
    if engine.is_mail_server(site.contents):
        for note in pair.active.call(docker.notes):
            terminal.say(note)
    elif site.server[-1].agent == SERVICES_AGENT and site.contents.of_part(MAILSERVER):
        terminal.say(NO_AGENT_NOTE.format(site.title))
    for row in programs.rows_for_site(site.contents):
        if row.note:
            terminal.say(row.note)


def _split(text: str) -> list[str]:
    return [
        os.path.normpath(word) if word.startswith("/") else word
        for word in re.split(r"[\s,]+", text)
        if word not in ("", NOTHING)
    ]


def _format_units(units: Iterable[SiteUnit]) -> str:
    """Return units with their ports, as in "apache2(80,443) memcached(11211)"."""
    words = []
    for unit in sorted(units):
        name = unit.name.removesuffix(".service")
        ports = ",".join(str(port) for port in sorted(ports_of(unit.listens)))
        words.append(f"{name}({ports})" if ports else name)
    return " ".join(words)


def _summarize_files(paths: Sequence[str]) -> list[str]:
    """Return the paths. Those in a program's directory in /usr are named by the program."""
    shown, changed = [], set()
    for path in paths:
        if match := re.match(r"/usr/(?:share|lib\w*)/(?:[^/]*-linux-[^/]*/)?([^/]+)/.", path):
            changed.add(match[1])
        else:
            shown.append(path)
    if changed:
        shown.append(f"and the files added to {', '.join(sorted(changed))}")
    return shown


def _format_behind(paths: Sequence[str]) -> str:
    """Format the first few paths of each directory."""
    parents: dict[str, list[str]] = {}
    for path in paths:
        parents.setdefault(os.path.dirname(path), []).append(path)
    shown = []
    for parent, members in parents.items():
        shown += members[:MAX_SHOWN]
        if len(members) > MAX_SHOWN:
            shown.append(os.path.join(parent, f"and {len(members) - MAX_SHOWN} more"))
    return _format_directories(shown)


def _format_directories(paths: Sequence[str]) -> str:
    """Format paths with their common directory named once, as in "/var/lib/{mysql, redis}"."""
    parents: dict[str, list[str]] = {}
    for path in paths:
        parents.setdefault(os.path.dirname(path), []).append(os.path.basename(path))
    words = []
    for parent, names in parents.items():
        if len(names) > 3 and parent != "/":
            words.append(parent + "/{" + ", ".join(names) + "}")
        else:
            words += [os.path.join(parent, name) for name in names]
    return " ".join(words)
