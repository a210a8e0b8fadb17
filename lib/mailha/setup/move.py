# SPDX-License-Identifier: GPL-2.0-or-later
"""The mail moves onto the disks of the cluster, by a systemd unit on the machine that has it.

So neither a lost connection nor Ctrl-C ends it. Most is copied while the mail server runs; then it
stops, the rest follows, and the file COMMITTED is made. Until that is there the data count that lie
where they were, and whatever ends the unit lets the mail server start again. From then on the data
on the disks count, and the unit starts again until the cluster has them, after a power cut, too.
"""

from __future__ import annotations

import contextlib
import json
import os
import shlex
import threading
import time
from dataclasses import asdict, dataclass, field
from typing import Any, Callable, Iterator, Sequence

from mailha import errors
from mailha.check.finding import CRITICAL, Finding
from mailha.node.machine import Machine
from mailha.product import Move, Volume
from mailha.setup import corosync, drbd, users
from mailha.setup.answering import LIST_ENABLED
from mailha.setup.data import (COPY, STOP, configure, join_groups, require_mounts, running,
                               set_aside, settle)
from mailha.setup.disk import MOVED, PLACE, mounted
from mailha.setup.host import BEFORE, DIRECTORY, ENABLED, SetupHost, in_time
from mailha.setup.interruptions import Uninterrupted
from mailha.setup.mailgroup import MailGroup

UNIT = "mailha-move.service"
UNIT_FILE = f"/etc/systemd/system/{UNIT}"

PLAN = f"{DIRECTORY}/move"
"""What is to be done, on the machine with the mail: there as long as it is under way."""
COMMITTED = f"{DIRECTORY}/moved"
"""From now on the data on the disks count."""
OFF = "/run/mailha-moving"
"""There while the mail server is off and the rest is copied. A power cut removes it."""
LOG = f"{DIRECTORY}/move.log"

PROGRAM = "/usr/sbin/mailha setup"

UNIT_TEXT = f"""\
# Made by 'mailha setup', and removed when the cluster has the mail.
[Unit]
Description=The mail moves onto the disks of the cluster
Documentation=man:mailha(8)
ConditionPathExists={PLAN}
After=network-online.target pacemaker.service
StartLimitIntervalSec=0

[Service]
ExecStart={PROGRAM} --move
# However it has ended: the mail server starts again as long as nothing has changed.
ExecStopPost={PROGRAM} --put-back
Restart=on-failure
RestartSec=15
TimeoutStopSec={STOP:.0f}
# A disk that is mounted for the copy goes with it.
PrivateMounts=yes
StandardOutput=append:{LOG}
StandardError=append:{LOG}

[Install]
WantedBy=multi-user.target
"""

GUARD = "mailha-moving.conf"
GUARD_TEXT = f"""# Made by 'mailha setup'.
[Unit]
# Its data are being moved: what it would write now would be lost.
AssertPathExists=!{OFF}
AssertPathExists=!{COMMITTED}
"""

PROGRESS = 600.0
"""Seconds between two words about a copy that takes long."""

LOOK = 1.0
"""Seconds between two looks at the unit."""


@dataclass
class Plan:
    """What the unit has to know.

    other, address: name of the other machine, and how this one reaches it. server, installed: see
    MailGroup. ip: that of the mail clients. mirrored: whether DRBD has the disks. load: the command
    that gives the cluster its configuration. setup: what tells this one from earlier ones. ran: the
    units that ran before, by machine. moved: what has moved; known when the mail server stops.
    """

    other: str
    address: str
    server: str
    installed: Sequence[str]
    volumes: Sequence[Volume]
    ip: str
    mirrored: bool
    load: str
    setup: str
    ran: dict[str, str] = field(default_factory=dict)
    moved: Move = field(default_factory=lambda: Move([]))

    @classmethod
    def read(cls, machine: Machine) -> Plan:
        """Return the one that is under way on this machine."""
        found: dict[str, Any] = json.loads(machine.files.read(PLAN))
        found["volumes"] = [Volume(**each) for each in found["volumes"]]
        found["moved"] = Move(**found["moved"])
        return cls(**found)

    def write(self, machine: Machine) -> None:
        """Keep it for the next start of the unit."""
        machine.files.write_atomic(PLAN, json.dumps(asdict(self)).encode(), 0o600)

    @property
    def group(self) -> MailGroup:
        """Return the mail server with all that moves with it."""
        return MailGroup.of(self.server, self.installed)

    def hosts(self, machine: Machine) -> list[SetupHost]:
        """Return both machines, this one first, which has the mail."""
        return [SetupHost(machine, os.uname().nodename.partition(".")[0]),
                SetupHost(machine, self.other, self.address)]


# The conversation, on either machine

def begin(home: SetupHost, plan: Plan) -> None:
    """Start the unit on the machine with the mail. Raises errors.Failed."""
    with Uninterrupted():
        home.run(f"rm -f {LOG} {COMMITTED}")
        home.write(UNIT_FILE, UNIT_TEXT)
        home.run(f"systemctl daemon-reload; systemctl enable --quiet {UNIT}")
        # Last: without it the unit does nothing, and with it the next call counts on the unit.
        home.write(PLAN, json.dumps(asdict(plan)), 0o600)
        home.run(f"systemctl start {UNIT}")


def is_under_way(host: SetupHost) -> bool:
    """Tell whether the mail of a machine is being moved, or has to be moved further."""
    return host.ask(f"[ -e {PLAN} ] && echo yes") == "yes"


def follow(home: SetupHost, title: str, show: Callable[[str], None]) -> None:
    """Show what the unit says until it has ended. title: of the mail server.

    Raises errors.Failed if the mail has not moved, or not yet.
    """
    home.run(f"[ ! -e {PLAN} ] || systemctl start {UNIT}")
    shown = 0
    while True:
        try:
            state, *lines = home.run(
                f"if [ -e {PLAN} ]; then systemctl show --property=SubState --value {UNIT}\n"
                f"else echo ended; fi\ncat {LOG} 2>/dev/null || :").splitlines()
        except errors.Failed as error:
            raise errors.Failed(error.reason, remedy="the move goes on there by itself, and "
                                "'mailha setup' shows how far it is") from None
        for line in lines[shown:]:
            show(line)
        shown = len(lines)
        if state == "ended":
            if home.ask(f"[ -e {ENABLED} ] && echo yes"):
                return
            raise errors.Failed("the mail has not moved", remedy="'mailha setup' begins again")
        if "auto-restart" in state or state in ("dead", "failed"):
            raise errors.Failed(f"{title} is off, and the move cannot go on",
                                remedy=f"see to what is said above; {home.name} tries it again all "
                                       "the time, and 'mailha setup' shows how far it is")
        time.sleep(LOOK)


def situation(home: SetupHost, title: str) -> str:
    """Return whether the mail server is off, and what goes on, for somebody who does not wait."""
    try:
        state = home.run(f"[ ! -e {PLAN} ] || echo moving; [ ! -e {OFF} ] || echo off\n"
                         f"[ ! -e {COMMITTED} ] || echo committed; [ ! -e {ENABLED} ] || echo moved"
                         f"\nsystemctl show --property=ActiveState --value {UNIT}").split()
    except errors.Failed as error:
        return f"whether {title} runs was not seen ({error.reason}); 'mailha setup' goes on"
    if "moving" not in state:
        return f"{title} {'is in the cluster' if 'moved' in state else 'runs as before'}; " \
            "'mailha setup' goes on"
    if "inactive" in state or "failed" in state:
        now = "is off, and the move has stopped" if "committed" in state or "off" in state else \
            "runs as before, and the move has not begun"
        return f"{title} {now}; 'mailha setup' goes on"
    goes_on = f"the move goes on by itself on {home.name}, and 'mailha setup' shows how far it is"
    if "committed" in state:
        return f"{title} is off until the cluster starts it; {goes_on}"
    is_off = "is off while its last data are copied" if "off" in state else \
        "runs while most of its data are copied"
    return f"{title} {is_off}; {goes_on}; 'systemctl stop {UNIT}' there ends it, and " \
        f"{title} runs as before"


def examine(machine: Machine) -> list[Finding]:
    """Return what `mailha check` says of a move on this machine."""
    if not machine.files.exists(PLAN) \
            or not (machine.files.exists(OFF) or machine.files.exists(COMMITTED)):
        return []
    return [Finding("mail-moves", CRITICAL, f"{Plan.read(machine).group.title} is off: its mail is "
                    "being moved onto the disks of the cluster", "Nobody gets mail until that is "
                    "done.", "mailha setup     # shows how far it is, and goes on")]


# The unit, on the machine with the mail

def run(machine: Machine, say: Callable[[str], None]) -> None:
    """Move the mail, or go on with it. Raises errors.Failed."""
    plan = Plan.read(machine)
    hosts, group = plan.hosts(machine), plan.group
    home, other = hosts
    if not machine.files.exists(COMMITTED):
        if plan.ran:
            raise errors.Failed("the move was interrupted", remedy="call 'mailha setup' again")
        _commit(machine, plan, say)
    if not in_time(corosync.START, lambda: corosync.is_up(hosts)):
        raise errors.Failed(f"{home.name} and {other.name} do not see each other in the cluster",
                            remedy="'crm_mon -1rf' says more")
    # After a power cut the cluster may have had the mail for long.
    if not home.ask(f"cibadmin --query --xpath \"//group[@id='{group.name}']\""):
        _hand_over(hosts, plan)
    remove(home)


def put_back(machine: Machine, say: Callable[[str], None]) -> None:
    """Start the mail server again if its data have not moved; called whenever the unit ends."""
    if not machine.files.exists(PLAN) or machine.files.exists(COMMITTED):
        return
    plan = Plan.read(machine)
    _unguard(plan.hosts(machine)[0], plan.group)
    title = plan.group.title
    for host in plan.hosts(machine):
        units = plan.ran.get(host.name)
        if units:
            try:
                host.run(f"systemctl start {units}", timeout=STOP)
                say(f"{title} runs on {host.name}, as before.")
            except errors.Failed as error:
                say(f"{title} is off on {host.name}: {error}")
    # Without it the unit, which systemd starts again after a failure, has nothing to do.
    machine.files.remove(PLAN)


def _commit(machine: Machine, plan: Plan, say: Callable[[str], None]) -> None:
    """Copy the mail, until what is on the disks counts."""
    hosts, group = plan.hosts(machine), plan.group
    home = hosts[0]
    # Whoever finds it there knows that an earlier call has begun.
    plan.ran = {host.name: running(host, group.units) for host in hosts}
    plan.write(machine)
    begun = home.run("date +%s")
    say(f"The mail is copied while {group.title} runs.")
    for volume in plan.volumes:
        with _progress(say):
            home.run(mounted(volume.device, _copy(volume, "ionice -c 3 ")), timeout=COPY)
    plan.moved = group.move(machine)
    plan.write(machine)
    say(f"{group.title} stops now, and what has changed is copied.")
    _guard(home, group)
    for host in hosts:
        _stop(host, group)
    for volume in plan.volumes:
        script = "\n".join([_copy(volume), _copy_changed(volume, begun),
                            *_copy_files(volume, plan.moved)])
        home.run(mounted(volume.device, f"{script}\necho {plan.setup} >$new/{MOVED}; sync -f $new"),
                 timeout=COPY)
    machine.files.write_atomic(COMMITTED, b"")
    say("All of it is on the disk.")


@contextlib.contextmanager
def _progress(say: Callable[[str], None]) -> Iterator[None]:
    """Say from time to time how much is on the disk that is mounted for the copy."""
    ended = threading.Event()

    def tell() -> None:
        while not ended.wait(PROGRESS):
            with contextlib.suppress(OSError):
                disk = os.statvfs(PLACE)
                say(f"{(disk.f_blocks - disk.f_bfree) * disk.f_frsize >> 30} GiB are copied.")

    thread = threading.Thread(target=tell, daemon=True)
    thread.start()
    try:
        yield
    finally:
        ended.set()
        thread.join()


def _hand_over(hosts: Sequence[SetupHost], plan: Plan) -> None:
    """Make both machines ready for the cluster, and give it the mail. The first one has it today.

    Each step may have been done before.
    """
    (home, other), group = hosts, plan.group
    for host in hosts:
        _stop(host, group)
        _hold(host, group, plan.volumes)
    configure(hosts, plan.moved)
    directories = [each for volume in plan.volumes for each in volume.directories]
    owners = users.missing_owners(home, other, directories)
    if owners:
        users.copy(home, other, owners, any_number=False)
    for host in hosts:
        host.run("\n".join(map(set_aside, directories)))
    _unguard(home, group)
    join_groups(home, other, group)
    for host in hosts:
        settle(host, group, plan.ip)
    if plan.mirrored and home.ask(f"drbdadm status {drbd.NAME}"):
        drbd.stop(hosts, home)
    home.run(plan.load, timeout=120)


def _copy(volume: Volume, gently: str = "") -> str:
    """Return a script that makes the directories of a disk what they are today.

    gently: what the command begins with that is not to disturb others.
    """
    lines = []
    for each in volume.directories:
        old = shlex.quote(each)
        missing = shlex.quote(f"{each} was set aside by an earlier call, and is not on "
                              f"{volume.device}; to use it, rename {each}{BEFORE}")
        lines += [f"if [ -e {old}{BEFORE} ]; then\n"
                  f"[ -e $new/{MOVED} ] || {{ echo {missing} >&2; exit 1; }}\nelse",
                  f"mkdir -p $new{shlex.quote(os.path.dirname(each))}",
                  # The code 24 is for files that have gone meanwhile. One that was cut shorter is
                  # an error, and the next time it is not.
                  f"copy() {{ said=$({gently}rsync -aHAX --numeric-ids --delete {old}/ $new{old}/ "
                  "2>&1) || [ $? = 24 ]; }",
                  # Its first line has the reason, its last one only the code.
                  'copy || copy || { echo "$said" | head -n 1 >&2; exit 1; }\nfi']
    return "\n".join(lines)


def _copy_changed(volume: Volume, since: str) -> str:
    """Return a script that copies all files again that were written to while they were copied.

    rsync compares size and second, which may be the same. since: the time when that began.
    """
    lines = []
    for each in volume.directories:
        old = shlex.quote(each)
        lines.append(f"""if [ ! -e {old}{BEFORE} ]; then
changed=$(mktemp)
find {old}/ -type f -newerct @{int(since) - 2} -printf '%P\\0' >$changed
rsync -aHAX --numeric-ids --ignore-times --from0 --files-from=$changed {old}/ $new{old}/ >&2
rm $changed
fi""")
    return "\n".join(lines)


def _copy_files(volume: Volume, moved: Move) -> list[str]:
    """Return the commands that put single files into the directories of a disk."""
    return [f"cp -a {shlex.quote(file)} $new{shlex.quote(place)}\n"
            f"chown --reference={shlex.quote(each)} $new{shlex.quote(place)}"
            for each in volume.directories for file, place in moved.single
            if f"{place}/".startswith(f"{each}/")]


def _stop(host: SetupHost, group: MailGroup) -> None:
    """Stop the mail server."""
    patterns = " ".join(map(shlex.quote, group.units))
    # Each pattern for itself, because their order counts; a unit that is not there is none to stop.
    host.run(f"""for pattern in {patterns}; do
units=$(systemctl list-units --plain --no-legend "$pattern" | cut -d ' ' -f 1)
[ -z "$units" ] || systemctl stop $units
done""", timeout=STOP)


def _guard(home: SetupHost, group: MailGroup) -> None:
    """Let nothing start the mail server while its last data are copied, or when they count no more.

    That is what an update of its package does, or the next boot.
    """
    patterns = " ".join(map(shlex.quote, [*group.units, *group.at_boot]))
    home.run(f"""touch {OFF}
for unit in $(systemctl list-unit-files --plain --no-legend {patterns} | cut -d ' ' -f 1); do
mkdir -p /etc/systemd/system/$unit.d
cat >/etc/systemd/system/$unit.d/{GUARD} <<'END'
{GUARD_TEXT}END
done
systemctl daemon-reload""")


def _unguard(home: SetupHost, group: MailGroup) -> None:
    """Let the mail server start again."""
    home.run(f"""rm -f {OFF}
for file in /etc/systemd/system/*.d/{GUARD}; do
[ ! -e $file ] || {{ rm $file; rmdir --ignore-fail-on-non-empty ${{file%/*}}; }}
done
systemctl daemon-reload""")


def _hold(host: SetupHost, group: MailGroup, volumes: Sequence[Volume]) -> None:
    """Let nothing but the cluster start the mail server."""
    for unit in group.without_mount_check:
        require_mounts(host, unit, [each for volume in volumes for each in volume.directories])
    patterns = " ".join(map(shlex.quote, group.at_boot))
    host.run(f"""mkdir -p {os.path.dirname(ENABLED)}
[ -e {ENABLED} ] || {shlex.join(LIST_ENABLED)} >{ENABLED}
systemctl daemon-reload
for unit in $(systemctl list-unit-files --plain --no-legend --state=enabled {patterns} \
| cut -d ' ' -f 1); do
# Where an init script stands in the way, what was written above keeps it from starting.
systemctl disable --quiet "$unit" || :
done""")


def remove(host: SetupHost) -> None:
    """Leave nothing of the unit but what it has said."""
    host.run(f"[ ! -e {UNIT_FILE} ] || systemctl disable --quiet {UNIT}\n"
             f"rm -f {PLAN} {COMMITTED} {UNIT_FILE}; systemctl daemon-reload")
