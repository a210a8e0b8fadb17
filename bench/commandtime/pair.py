# SPDX-License-Identifier: GPL-2.0-or-later
"""A pair of `mailha setup` with Postfix and Dovecot, whose site can grow."""

from __future__ import annotations

import contextlib
import json
import os
import shlex
import time
from pathlib import Path
from typing import Iterator, NamedTuple, Sequence

from commandtime import meter
from commandtime.meter import Timing
from failover.cluster import wait_for
from failovertime.pairs import TIMEOUT
from failovertime.sites import SUITE
from mailserver import pairs, sites
from mailserver.pairs import SETUP, sh
from sidebyside import ending
from twonode import package
from twonode.lab import Lab

ACTIVE = "alice"
STANDBY = "bob"

FILES = "/etc/bench"
"""The directory of the site's further configuration files."""

_METER = "/root/meter.py"

_RESOURCE = "ocf:pacemaker:Dummy op monitor interval=60s"

_SETTLING = 6.0
"""Seconds after which config-sync no longer treats a file as just written."""

_ROOT_KEY = f"""
    ssh-keygen -q -t ed25519 -N '' -f /root/bench-key
    ssh-keyscan {STANDBY} >/root/bench-hosts 2>/dev/null
    cat /root/bench-key.pub"""

_FOR_RSYNC = {"RSYNC_RSH": "ssh -i /root/bench-key -o UserKnownHostsFile=/root/bench-hosts"}
"""A login for rsync. mailha does not find this key, so its commands work as in any pair."""

_ANSWERS = [
    "test-mailbox: anna@shop.example",
    "test-user: anna@shop.example",
    f"test-password: {sites.PASSWORD}",
]


class Size(NamedTuple):
    """What a site has in addition to a fresh installation.

    queue: messages that Postfix holds.
    files: in /etc.
    journal: lines.
    """

    users: int = 0
    queue: int = 0
    files: int = 0
    resources: int = 0
    journal: int = 0


USUAL = Size(users=100, queue=100, files=500, resources=2, journal=5_000)
TENFOLD = Size(*(10 * number for number in USUAL))
MANY_FILES = TENFOLD._replace(files=50_000)


class Pair:
    """The running pair. size: what its site has now."""

    def __init__(self, lab: Lab) -> None:
        self.lab = lab
        self.size = Size()

    def grow(self, size: Size) -> None:
        """Add to the site until it has this size, and wait until the standby has the files."""
        self._add_users(range(self.size.users, size.users))
        self._add_messages(size.queue - self.size.queue)
        self._add_files(range(self.size.files, size.files))
        self._add_resources(range(self.size.resources, size.resources))
        for node in (ACTIVE, STANDBY):
            lines = size.journal - self.size.journal
            sh(self.lab, node, f"seq -f 'line %g of the benchmark' {lines} | logger --tag bench")
        self.size = size
        self._wait_for("mailha sync push")
        self._wait_for("crm_resource --wait")
        for command in ("mailha sync push", "mailha watch"):
            time.sleep(_SETTLING)
            self._wait_for(command)

    def time(self, node: str, command: str, limit: float) -> Timing:
        """Run a command line at a terminal, for `limit` seconds at most."""
        argv = ["/usr/bin/python3", _METER, str(limit), command]
        environment = {**_FOR_RSYNC, "TERM": "xterm", "PAGER": "cat"}  # crm pages at a terminal
        result = self.lab.execute(node, argv, timeout=limit + TIMEOUT, environment=environment)
        return Timing(*json.loads(result.stdout))

    def _wait_for(self, command: str) -> None:
        def succeeds() -> bool:
            argv = ["sh", "-c", command]
            return self.lab.execute(ACTIVE, argv, timeout=TIMEOUT, check=False).returncode == 0

        wait_for(f"'{command}' succeeds", succeeds, TIMEOUT)

    def _add_users(self, numbers: range) -> None:
        script = f"""
            for user in $(seq -f user%g {numbers.start} {numbers.stop - 1}); do
                echo "$user@shop.example:{{PLAIN}}$user:5000:5000::/var/vmail/$user::" >&3
                echo "$user@shop.example x" >&4
                mkdir -p /var/vmail/$user/Maildir/{{cur,new,tmp}}
            done 3>>/etc/dovecot/users 4>>/etc/postfix/mailboxes
            chown -R vmail: /var/vmail"""
        sh(self.lab, ACTIVE, script)

    def _add_messages(self, count: int) -> None:
        script = f"""
            echo 'held@shop.example HOLD' >/etc/postfix/held
            postconf -e smtpd_sender_restrictions='check_sender_access texthash:/etc/postfix/held'
            postfix reload
            smtp-source -m {count} -d -f held@shop.example -t anna@shop.example 127.0.0.1"""
        if count:
            sh(self.lab, ACTIVE, script)

    def _add_files(self, numbers: range) -> None:
        script = f"""
            for number in $(seq {numbers.start} {numbers.stop - 1}); do
                directory={FILES}/$((number / 100))
                [ -d $directory ] || mkdir -p $directory
                echo "setting = $number" >$directory/$number.conf
            done"""
        sh(self.lab, ACTIVE, script)

    def _add_resources(self, numbers: range) -> None:
        lines = [f"primitive extra{number} {_RESOURCE}\n" for number in numbers]
        if lines:
            command = ["crm", "--force", "configure", "load", "update", "-"]
            self.lab.execute(ACTIVE, command, input="".join(lines), timeout=TIMEOUT)


@contextlib.contextmanager
def running(commits: Sequence[str]) -> Iterator[list[Pair]]:
    """Make a pair for each commit of mailha, and remove them at the end. "" is this checkout."""
    packages = [package.ensure(SUITE, commit=commit) if commit else None for commit in commits]
    with contextlib.ExitStack() as cleanup:
        labs = []
        for number in range(len(commits)):
            lab = pairs.machines(f"bc{number}{os.getpid()}", sites.FOR_TOWN, 1024, suite=SUITE)
            cleanup.callback(lab.down)
            lab.up(wait=False)
            labs.append(lab)
        for job in [ending.in_background(_build, lab, deb) for lab, deb in zip(labs, packages)]:
            job.result()
        yield [Pair(lab) for lab in labs]


def _build(lab: Lab, other_release: Path | None) -> None:
    for node in (ACTIVE, STANDBY):
        sh(lab, node, "until systemctl start basic.target; do sleep 1; done")
        lab.copy_in(node, _METER, Path(meter.__file__).read_bytes())
        if other_release:
            lab.install(node, other_release)
    pairs.build(lab, sites.SHOP, _ANSWERS)
    sh(lab, ACTIVE, SETUP)
    key = lab.execute(ACTIVE, ["sh", "-ec", _ROOT_KEY], timeout=TIMEOUT).stdout
    sh(lab, STANDBY, f"printf %s {shlex.quote(key)} >>/root/.ssh/authorized_keys")
    for node in (ACTIVE, STANDBY):  # its runs would compete with the commands
        sh(lab, node, "systemctl mask --runtime --now mailha-watch.service")
