# SPDX-License-Identifier: GPL-2.0-or-later
"""Collect the status of the config-sync resources on this node, with or without a sender."""

from __future__ import annotations

import glob
import re
from dataclasses import asdict
from typing import Any

from mailha.common import errors
from mailha.node.machine import Machine
from mailha.node.mounts import overlap
from mailha.sync import control, outdated, settings
from mailha.sync.control import NoSender
from mailha.sync.generation import SyncState
from mailha.sync.kept import NEEDS_REVIEW, KeptCopies
from mailha.sync.pause import Pause
from mailha.sync.selection import select
from mailha.sync.settings import RUN_DIRECTORY, STATE_DIRECTORY, SyncPlaces

ANSWER_TIMEOUT = 10.0

OTHER_TOOLS = (
    (r"[^-]*source", ("/etc/lsyncd*", "/etc/lsyncd*/*")),
    (r"\s*/", ("/etc/incron.d/*", "/var/spool/incron/*")),
    (r"\s*include", ("/etc/csync2*",)),
    (r"[^#]*\b(rsync|csync2|unison)\b", ("/etc/crontab", "/etc/cron.*/*", "/var/spool/cron/*",
                                         "/var/spool/cron/crontabs/*")))
"""For each third-party replication tool: a pattern for the lines that name the replicated paths,
and the tool's configuration files."""

_PATH = re.compile(r"(?<![\w:.*/-])/[\w.+-][\w./+-]*")


def resource_names(machine: Machine) -> list[str]:
    """Return the names of all resources that have sent from this node or to it."""
    names = {*machine.files.names(RUN_DIRECTORY), *machine.files.names(STATE_DIRECTORY)}
    return sorted(name for name in names if not name.startswith("."))


def resource_status(machine: Machine, places: SyncPlaces) -> dict[str, Any]:
    """Return the status of a resource on this node, as a JSON object."""
    status: dict[str, Any] = {"resource": places.resource, "sender": None}
    try:
        status["sender"] = control.query(machine, places.resource, {"do": "status"}, ANSWER_TIMEOUT)
    except NoSender:
        pass
    except errors.MailhaError as error:
        status["trouble"] = str(error)
    try:
        state = SyncState(machine, places)
        status["received"] = {"generation": state.generation, "node": state.node}
    except errors.MailhaError as error:
        status["received"] = {"error": str(error)}
    # The pause is stored in a file, so it is known even if the sender does not respond.
    status["paused"] = (status["sender"] or {}).get("paused") or Pause(machine, places).reason()
    record = outdated.read(machine, places)
    status["outdated"] = asdict(record) if record else None
    copies = KeptCopies(machine, places).listing()
    status["kept"] = len(copies)
    status["open"] = [{"path": copy.path, "when": copy.when, "why": copy.why, "place": copy.place}
                      for copy in copies if copy.why in NEEDS_REVIEW]
    status["rivals"] = _other_tools(machine, places)
    return status


def _other_tools(machine: Machine, places: SyncPlaces) -> list[str]:
    """Describe other tools that replicate the same paths. This works only on the sending node."""
    try:
        roots = select(machine, settings.read(machine, places.resource)).roots
    except errors.MailhaError:
        return []
    messages = []
    for expression, patterns in OTHER_TOOLS:
        for file in [match for pattern in patterns for match in glob.glob(machine.root + pattern)]:
            file = file[len(machine.root):]
            try:
                text = machine.files.read(file).decode("utf-8", "replace")
            except (OSError, errors.MailhaError):
                continue        # a directory, or not a configuration file
            paths = {path for line in text.splitlines() if re.match(expression, line)
                     for path in _PATH.findall(line)
                     if any(overlap(path.rstrip("/"), root) for root in roots)}
            if paths:
                messages.append(f"{file} also replicates {', '.join(sorted(paths))}")
    return messages
