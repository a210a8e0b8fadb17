# SPDX-License-Identifier: GPL-2.0-or-later
"""The data of a mail server, and what changes on the machines when they move.

What was in the place of a mount stays beside it as *.before-mailha, on both machines.
"""

from __future__ import annotations

import os
import shlex
from typing import Sequence

from mailha import errors
from mailha.product import Move, Volume
from mailha.setup import symlinks
from mailha.setup.host import BEFORE, SetupHost
from mailha.setup.interruptions import Uninterrupted
from mailha.setup.mailgroup import MailGroup

UNKNOWN = 1 << 40
"""The size of what takes long to count."""

COPY = 7 * 24 * 3600.0
"""Seconds for copying the mail: as long as it takes."""
STOP = 900.0
"""Seconds for a mail server to write what it has in memory."""


def size(host: SetupHost, directories: Sequence[str]) -> int:
    """Return how many MiB a machine has in these directories, or UNKNOWN."""
    names = " ".join(map(shlex.quote, directories))
    # Many have moved a directory to a larger disk, and left a link.
    said = host.ask("timeout 20 du --dereference-args --total --summarize --block-size=1M "
                    f"{names} 2>/dev/null "
                    "| sed -n 's/\\ttotal$//p'")
    return int(said) if said.isdigit() else UNKNOWN


def require_space(home: SetupHost, volumes: Sequence[Volume], rooms: Sequence[int]) -> None:
    """Raise errors.Failed for a disk that is smaller than what is to be on it.

    rooms: the bytes of each.
    """
    for volume, size_of_disk in zip(volumes, rooms):
        room = size_of_disk >> 20
        needed = size(home, volume.directories)
        if room < needed < UNKNOWN:
            raise errors.Failed(f"{volume.device} has {room} MiB, and {home.name} has {needed} MiB "
                                f"in {' and '.join(volume.directories)}",
                                remedy="name a larger disk, or several")


def require_movable(hosts: Sequence[SetupHost], directories: Sequence[str]) -> None:
    """Raise errors.Failed for a directory that is a mount, and so cannot be set aside.

    The same for a link in it to data that would stay behind.
    """
    for host in hosts:
        symlinks.require_none_away(host, directories)
        for each in directories:
            if host.ask(f"[ ! -L {shlex.quote(each)} ] && mountpoint -q {shlex.quote(each)} "
                        "&& echo yes"):
                raise errors.Failed(
                    f"{each} on {host.name} is a disk of its own",
                    remedy="copy what is on it into the directory below it, and take it out of "
                           "/etc/fstab; or set the cluster up by hand: "
                           "/usr/share/doc/mailha/examples")


def move_directory(home: SetupHost, other: SetupHost, unit: str, directory: str, place: str,
                   step: Uninterrupted) -> None:
    """Move the data of another service to the disk of the mail, and leave the service stopped.

    place: where that is mounted. step: lasts until the service runs again; only the copy may be
    interrupted. Raises errors.Failed; if that is before they are copied, the service is started.
    """
    old, new = shlex.quote(directory), shlex.quote(f"{place}{directory}")
    name = shlex.quote(unit)
    try:
        home.run(f"systemctl stop {name}", timeout=STOP)
        with step.lifted():
            home.run(f"""if [ ! -e {old}{BEFORE} ]; then
mkdir -p {os.path.dirname(new)}
rsync -aHAX --numeric-ids --delete {old}/ {new}/
sync -f {new}
fi""", timeout=COPY)
    except BaseException:
        home.ask(f"systemctl start {name}", timeout=STOP)
        raise
    for host in (home, other):
        require_mounts(host, unit, [directory])
        host.run(f"systemctl daemon-reload; systemctl stop {name}\n{set_aside(directory)}",
                 timeout=STOP)


def configure(hosts: Sequence[SetupHost], moved: Move) -> None:
    """Write the configuration that changes with the move, on both. Raises errors.Failed.

    The node on which the mail starts first passes its configuration on to the other one.
    """
    for file, place in moved.single:
        if file in moved.links:
            for host in hosts:
                host.keep(file)
                host.run(f"ln -sfn {shlex.quote(place)} {shlex.quote(file)}")
    for path, text in moved.files.items():
        for host in hosts:
            host.keep(path)
            host.run(f"cat >{shlex.quote(path)}", stdin=text)


def join_groups(home: SetupHost, other: SetupHost, group: MailGroup) -> None:
    """Make the users of the mail server members of the same groups as on the machine with the mail.

    Postfix may open Cyrus's socket by a group, for example. Raises errors.Failed.
    """
    for user in dict.fromkeys(user for each in group.products for user in each.users):
        for name in home.ask(f"id -nG {user}").split():
            number = home.run(f"getent group {name} | cut -d : -f 3")
            other.run(f"""getent group {name} >/dev/null || groupadd --gid {number} {name}
case " $(id -nG {user}) " in *" {name} "*) ;; *) usermod --append --groups {name} {user} ;; esac""")


def settle(host: SetupHost, group: MailGroup, address: str) -> None:
    """Change on a machine what depends on the address of the mail. Raises errors.Failed."""
    scripts = {product: product.settle(address) for product in group.products}
    # One product may change the configuration of another one, such as that of Postfix in front.
    for path in [path for product, script in scripts.items() if script for path in product.files]:
        host.keep(path)
    for script in filter(None, scripts.values()):
        host.run(script)


def running(host: SetupHost, units: Sequence[str]) -> str:
    """Return those of some units that run on a machine, "" for none. units: patterns."""
    return host.run(f"systemctl list-units --plain --no-legend --state=active {shlex.join(units)} "
                    "| cut -d ' ' -f 1").replace("\n", " ")


def require_mounts(host: SetupHost, unit: str, directories: Sequence[str]) -> None:
    """Let a unit start only where its directories are mounted."""
    assertions = "".join(f"AssertPathIsMountPoint={each}\n" for each in directories)
    host.write(f"/etc/systemd/system/{unit}.d/needs-mount.conf", f"""# Made by 'mailha setup'.
[Unit]
# Without its disk it is an empty server: a start ends in an error.
{assertions}""")


def set_aside(directory: str) -> str:
    """Return a script that leaves an empty directory, so that a missing disk shows at once.

    It belongs to root: without the disk Dovecot would else take letters, and lose them there.
    """
    old = shlex.quote(directory)
    return (f"if [ ! -e {old}{BEFORE} ] && [ -e {old} ]; then mv {old} {old}{BEFORE}; fi\n"
            f"mkdir -p {old}")
