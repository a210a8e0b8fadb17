# SPDX-License-Identifier: GPL-2.0-or-later
"""The one screen with all that moves, and the one question: what of it belongs to the machine?"""

from __future__ import annotations

import os
import re
import shlex
from typing import Iterable, NamedTuple, Sequence

from mailha.common import errors
from mailha.console.questions import Hopeless, Questions
from mailha.console.terminal import Terminal
from mailha.products import programs
from mailha.services.contents import JOBS, MAILSERVER, SERVICES_AGENT, Contents, SiteUnit
from mailha.site.inventory import Inventory
from mailha.site.model import Site
from mailha.site.node import SiteNode
from mailha.site.places import may_move
from mailha.site.units import ports_of

MACHINE, MOVE, NOTHING = "machine", "move", "nothing"
"""The names of two answers, and the default of the first."""

EARLIER = "neighbour."
"""How the answers begin that earlier releases asked for each service."""
MAIL, BOTH, STAYS = "mail", "both", "stays"

GENERAL = """\
mailha has no agent for {}, so it gets the general protection: fencing, its data on the mail disk, \
and a restart or failover when its processes die. That does not include a check of its banners and \
users, so a server that hangs is not noticed; nor a repair of mailboxes after a power cut; nor \
protection against an older release that opens newer data."""


class Exceptions(NamedTuple):
    """What the administrator says against the rule. See inventory.take() for the members."""

    stays: Sequence[str] = ()
    both: Sequence[str] = ()
    moves: Sequence[str] = ()


def show(terminal: Terminal, node: SiteNode, inventory: Inventory, listed: Contents,
         before: Contents = Contents()) -> bool:
    """Show what moves and is not in an earlier list; return whether there is any such thing."""
    known = {unit.name for unit in before.units}
    units = [unit for unit in listed.units if unit.name not in known
             and (unit.part or unit.name in listed.guarded)]
    files = [path for path in listed.files if path not in before.files]
    rows = [("Services", _units(unit for unit in units if unit.part != JOBS)),
            ("Jobs", _units(unit for unit in units if unit.part == JOBS)),
            ("Data", _folded(inventory.directories)),
            ("Other disks", " ".join(inventory.volumes)),
            ("Files", " ".join([*([] if before.units else ["/etc /usr/local"]),
                                *_counted(files)]))]
    if not units and not files and not inventory.directories:
        return False
    terminal.say(f"This is on {node.name} and is not the operating system, so it moves with the "
                 "mail. Services and jobs run on the active node only, data move to the mail disk, "
                 "and files are copied to the standby:")
    terminal.items([(f"  {heading}", text) for heading, text in rows if text])
    staying = [unit.name.removesuffix(".service") for unit in inventory.staying if unit.daemon
               and not re.match(r"systemd-|dbus|mailha-|user@|.*getty", unit.name)]
    terminal.say(f"On each machine stay: {' '.join([*staying, *inventory.network])} and the "
                 "configuration of its network, firewall, disks and sudo.")
    if inventory.strays:
        terminal.warn(f"no unit starts what listens on {errors.listed(inventory.strays)}, so it "
                      "will be missing after a failover")
    return True


def ask(questions: Questions, node: SiteNode, inventory: Inventory, *, settled: bool) -> Exceptions:
    """Return the exceptions from the rule. Raises errors.Failed."""
    units = [*inventory.units, *inventory.staying]
    names = {name for unit in units
             for name in (unit.name, unit.name.removesuffix(".service"), unit.package) if name}

    def trouble(text: str) -> str:
        return next((f"{node.name} has no '{word}'" for word in _words(text.replace("+/", "/"))
                     if not (node.exists(word) if word.startswith("/") else word in names
                             or word in inventory.packages)), "")

    named = _words(questions.ask(MACHINE, "what of this belongs to the machine and stays on it, "
                                 "such as a monitoring agent or a backup disk; names or paths "
                                 "(+PATH adds a directory that moves)", NOTHING, trouble,
                                 settled=settled))
    stays, both = [word for word in named if not word.startswith("+/")], []
    moves = [*(word[1:].rstrip("/") for word in named if word not in stays),
             *(word.rstrip("/") for word in _words(questions.given(MOVE).get("", "")))]
    # In the names of a file of answers capitals do not matter.
    spelling = {name.lower(): name for name in names}
    for name, answer in questions.as_written(EARLIER).items():
        word, _, directory = answer.partition(" ")
        stays += [spelling.get(name.lower(), name)] if word == STAYS else []
        both += [spelling[name.lower()]] if word == BOTH and name.lower() in spelling else []
        moves += directory.split()
    for path in moves:
        quoted = shlex.quote(path)
        if not may_move(path) or not node.test(f"[ -d {quoted} ] && [ ! -L {quoted} ]"):
            raise errors.Failed(f"{MOVE}: {path} is no directory of a service on {node.name}",
                                remedy="correct the answer")
    return Exceptions(stays, both, moves)


def show_own_files(terminal: Terminal, paths: list[str]) -> None:
    """Name the files that stay because each machine has its own address in them."""
    if paths:
        terminal.say(f"Each machine keeps its own {', '.join(paths)}: its address is in there.")


def earlier_trouble(name: str, answer: str) -> str:
    """Return what is wrong with an answer of an earlier release for a service, "" for nothing."""
    word, _, directory = answer.partition(" ")
    if answer and word not in (MAIL, BOTH, STAYS):
        return f"answer {MAIL}, {BOTH} or {STAYS}"
    if directory and not (word == MAIL and name.endswith(".service") and re.fullmatch(
            r"\s*/(srv|opt|(var|usr|home)/[\w.@+-]+)(/[\w.@+-]+)+", directory)):
        return f"only '{MAIL}' for a service may have a directory behind it, such as /var/lib/web"
    return ""


def confirm_limits(terminal: Terminal, questions: Questions, node: SiteNode, inventory: Inventory
                   ) -> None:
    """Name what setup cannot move or has not been tested with. Raises Hopeless unless accepted."""
    limits = {
        "selinux": inventory.selinux and (
            f"SELinux is enforcing on {node.name}. mailha is not tested with it, and sets no "
            "labels on the mail disk"),
        "containers": inventory.containers and (
            f"containers run on {node.name} ({errors.listed(inventory.containers)}). They and "
            "their data do not move with the mail")}
    for name, limit in limits.items():
        if limit:
            terminal.warn(str(limit))
            if not questions.agree(name, "go on all the same", given="no"):
                raise Hopeless(f"{limit}; nothing was changed", remedy="to go on all the same, "
                               f"answer yes, or write '{name}: yes' into the file of --answers")


def show_notes(terminal: Terminal, site: Site) -> None:
    """Say where the protection of this site ends."""
    if site.server[-1].agent == SERVICES_AGENT and site.contents.of_part(MAILSERVER):
        terminal.say(GENERAL.format(site.title))
    for row in programs.of_site(site.contents):
        if row.note:
            terminal.say(row.note)


def _words(text: str) -> list[str]:
    return [os.path.normpath(word) if word.startswith("/") else word
            for word in re.split(r"[\s,]+", text) if word not in ("", NOTHING)]


def _units(units: Iterable[SiteUnit]) -> str:
    """Return units with their ports, as in "apache2(80,443) memcached(11211)"."""
    return " ".join(unit.name.removesuffix(".service") + (
        f"({','.join(map(str, sorted(ports)))})" if (ports := ports_of(unit.listens)) else "")
        for unit in sorted(units))


def _counted(paths: Sequence[str]) -> list[str]:
    """Return paths; where a program's directory has many, only that and their number."""
    tops: dict[str, list[str]] = {}
    for path in paths:
        tops.setdefault("/".join(path.split("/")[:4]), []).append(path)
    return [" ".join(below) if len(below) < 3 else f"{top} ({len(below)} files)"
            for top, below in tops.items()]


def _folded(paths: Sequence[str]) -> str:
    """Return paths with their common directory named once, as in "/var/lib/{mysql, redis}"."""
    parents: dict[str, list[str]] = {}
    for path in paths:
        parents.setdefault(os.path.dirname(path), []).append(os.path.basename(path))
    return " ".join(f"{parent}/{{{', '.join(names)}}}" if len(names) > 3 and parent != "/"
                    else " ".join(os.path.join(parent, name) for name in names)
                    for parent, names in parents.items())
