# SPDX-License-Identifier: GPL-2.0-or-later
"""Find out what a site uses, by tracing all its programs from their start to a delivery."""

from __future__ import annotations

import os
import re
from typing import NamedTuple

from chaos.promise.alone import SingleServer
from chaos.promise.pair import Pair
from chaos.promise.serving import Client, Layout
from waiting import wait_for

TRACE = """
systemd-run --quiet --unit=trace strace --follow-forks --successful-only --decode-fds=path \\
    --quiet=all --trace=open,openat,execve,bind --output=/root/trace --attach=1
"""

MACHINE_PACKAGES = ("systemd", "dbus", "openssh-server", "pacemaker", "resource-agents", "python3")
"""The machine itself needs these. A node without its C library is no damage to a site."""

OF_MACHINE = re.compile(
    r"/(proc|sys|dev|root|mnt/san-[^/]*|run/(systemd|dbus|user|credentials)|var/log/journal)(/|$)"
    r"|/etc/(passwd|group|g?shadow|nsswitch.conf|host.*|resolv.conf|ld.so.cache|machine-id|pam.d.*)$"
    r"|.*/__pycache__|.*/systemd-private-"
)


class Thing(NamedTuple):
    """Something that the site uses.

    kind: file, directory, port, account or unit.
    name: a path, a number or an account. A unit has the path of its file.
    is_shared: it lies on a shared disk.
    is_written: the site writes in this directory.
    is_of_machine: the site shares this directory with the machine, as with /tmp.
    is_mounted: this directory is a mount point.
    """

    kind: str
    name: str
    is_shared: bool = False
    is_written: bool = False
    is_of_machine: bool = False
    is_mounted: bool = False


def trace(pair: Pair, layout: Layout, client: Client, node: str) -> str:
    """Start the undamaged site under systemd alone, and return what strace has seen."""
    server = SingleServer(pair, layout, node)
    pair.sh(node, TRACE)
    wait_for("strace", lambda: "TracerPid:\t0" not in pair.sh(node, "cat /proc/1/status"))
    missing = client.everything - set(server.start(client))
    assert not missing, f"systemd alone does not serve {', '.join(sorted(missing))}"
    return pair.sh(node, "systemctl stop trace; cat /root/trace")


def paths_in(traced: str) -> dict[str, bool]:
    """Return the paths that the children of systemd have used, in the order of their last use.

    Each has True if it is written. A directory that was only listed, as by find, does not count.
    """
    paths: dict[str, bool] = {}
    for line in traced.splitlines():
        match = re.search(r'(?:= \d+<|execve\("|sun_path=")(/[^">]*)', line)
        if match and not line.startswith("1 ") and "O_DIRECTORY" not in line:
            is_written = bool(re.search(r"O_WRONLY|O_RDWR|sun_path", line))
            paths[match[1]] = paths.pop(match[1], False) or is_written
    return paths


def things(pair: Pair, layout: Layout, traced: str, node: str) -> list[Thing]:
    """Return what the site uses on the active node of the running pair."""
    used = paths_in(traced)
    resolved = pair.sh(node, 'realpath --canonicalize-missing "$@"', *used).splitlines()
    written = {os.path.dirname(path) for path, name in zip(resolved, used) if used[name]}
    of_machine = set(pair.call(node, "paths_of_packages", *MACHINE_PACKAGES))
    candidates = [*resolved, *map(os.path.dirname, resolved)]
    points = {point for _, _, point in layout.mounts}
    found = []
    for path, kind in pair.call(node, "kinds", *candidates).items():
        is_written = path in written
        if not OF_MACHINE.match(path) and (is_written or path not in of_machine):
            is_shared = layout.is_shared(path)
            found.append(
                Thing(kind, path, is_shared, is_written, path in of_machine, path in points)
            )
    show = 'systemctl show --value --property=FragmentPath "$@" | grep . | xargs realpath'
    unit_files = set(pair.sh(node, show, *layout.services).split())
    accounts = pair.sh(node, 'id --name --user "$@"', *map(str, layout.uids)).split()
    found += [Thing("unit", path) for path in sorted(unit_files)]
    found += [Thing("account", name) for name in accounts if name != "nobody"]
    found += [Thing("port", port) for port in layout.ports]
    return found
