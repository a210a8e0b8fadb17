# SPDX-License-Identifier: GPL-2.0-or-later
"""What a row of the table consists of, and what the scripts of several rows share."""

from __future__ import annotations

import enum
from typing import NamedTuple, Sequence

CONFIGURE_VARIABLES = "address=$1 nodes=$2 address6=${3:-} first=${4:-} myhostname=${5:-}\n"
BIND_VARIABLES = "address=$1 address6=$2 nodes=\n"
STANDBY_VARIABLES = "address=$1 origin=$2\n"
"""The first line of each kind of script, which names its arguments.

nodes: the fixed IPv4 addresses of both nodes.
first: when a setting is restored, the short name of the node on which the site began.
myhostname: the value that its main.cf had before setup, if any.
"""

FIRST_NAME = """\
first_name() { sed "s/^[^.]*/${first:-&}/"; }
"""
"""A filter that turns this node's host name into that of the node on which the site began."""

WRONG_SOURCE = "Mail leaves from the node's own address, which relays and SPF records may reject."


class Loss(enum.Enum):
    """What it means if a running pair has lost a setting."""

    MINOR = "a note"
    HARMFUL = "a warning"
    TIES_TO_NODE = "a warning, and a takeover is in doubt"


class Setting(NamedTuple):
    """A setting that a pair needs. Its scripts get CONFIGURE_VARIABLES.

    key: its name in the facts that the nodes exchange.
    why: the harm if it is missing.
    find: a script that calls `lacks FILE NAME` for each missing value; NAME has no spaces. It
        accepts the administrator's own value. The timer runs it, so it must change nothing.
    apply: a script that runs for each of those calls, with $file and $name. It changes a file only
        with postconf or with `edit` (mailha.node.editor), and may print a warning.
    """

    key: str
    loss: Loss
    why: str
    find: str
    apply: str


class Program(NamedTuple):
    """The table row for one program.

    units: patterns; the row applies if one of the site's units matches.
    agent: the name of a resource, such as "cyrus_imapd". The row also applies if that resource runs
        one of the site's units.
    begin: the first lines of the settings' scripts. They change nothing.
    end: a script that runs after the settings are applied. It may print a warning.
    reload: a script that makes the running program use a restored setting.
    bind: a script that makes a running MTA send from $address and $address6, either of which may be
        empty. It runs before the mail server gets a new address of its own.
    files: patterns for the files that these scripts may change.
    standby: a script that prepares a node for the standby role. It runs on both nodes once the
        cluster is running the site.
    relay: the unit that the standby script enables, and the file that it writes.
    queues: patterns for the queue directories.
    note: a remark for the administrator.
    """

    units: Sequence[str] = ()
    agent: str = ""
    begin: str = ""
    settings: Sequence[Setting] = ()
    end: str = ""
    reload: str = ""
    bind: str = ""
    files: Sequence[str] = ()
    standby: str = ""
    relay: Sequence[str] = ()
    queues: Sequence[str] = ()
    note: str = ""

    @property
    def inspect(self) -> str:
        """A script that prints "KEY FILE:NAME" for each missing value, and changes nothing."""
        finds = [f"key={setting.key}\n{setting.find}\n" for setting in self.settings]
        return 'lacks() { echo "$key $1:$2"; }\n' + self.begin + "".join(finds)

    @property
    def configure(self) -> str:
        """A script that applies each missing value on the active node."""
        script = 'lacks() { missing="$missing $1:$2"; }\n' + self.begin
        for setting in self.settings:
            script += f"missing=\n{setting.find}\nfor item in $missing; do\n"
            script += f"file=${{item%%:*}} name=${{item#*:}}\n{setting.apply}\ndone\n"
        return script + self.end
