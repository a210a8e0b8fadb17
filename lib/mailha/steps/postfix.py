# SPDX-License-Identifier: GPL-2.0-or-later
"""Postfix joins a cluster that has run without it.

The mail server is not restarted. Postfix starts on the mail disk while the cluster does not know it
yet: if that fails, no mail moves, and Postfix goes on as before. The cluster then finds it running.
"""

from __future__ import annotations

import contextlib
import shlex
from dataclasses import replace

from mailha.common import errors
from mailha.products import programs
from mailha.products.postfix.agent import STANDBY, USUAL_QUEUE
from mailha.products.postfix.product import PRODUCT
from mailha.site import model, render
from mailha.site.model import Pair
from mailha.site.node import CommandFailed, how_to_install, rsync
from mailha.steps import cluster, configuration, data, rehearsal, units
from mailha.steps.step import Step

COPIED = ("/etc/postfix", "/etc/aliases", "/etc/aliases.db")
"""What Postfix needs on the standby of a cluster without config-sync."""

MOVED = "moved"
"""How the names of messages from the standby begin: no queue id looks like that."""

TO_MAILDROP = f"""\
[ ! -e /etc/postfix/main.cf ] || postsuper -r ALL incoming active deferred
cd {USUAL_QUEUE}/maildrop 2>/dev/null || exit 0
for file in *; do
case $file in '*'|{MOVED}*) continue ;; esac
# One that is still written has no such permission yet.
[ ! -x "$file" ] || mv "$file" "{MOVED}$file"
done
ls | grep ^{MOVED} | head -n 1 || :"""
"""Prints the name of a message if any waits."""

BACK = f"""\
if [ -d {{queue}} ]; then
mount --bind {{queue}} {USUAL_QUEUE}
postsuper -r ALL incoming active deferred || :
umount {USUAL_QUEUE}
for part in maildrop hold; do
[ ! -d {{queue}}/$part ] || find {{queue}}/$part -type f \
-exec mv -t {USUAL_QUEUE}/$part {{{{}}}} +
done
fi"""
"""Messages that a start has taken along go back into the node's own queue."""

FSTAB = "/etc/fstab"

BINDS = f"""awk -v queue={USUAL_QUEUE}/ '$1 !~ /^#/ && $4 ~ /(^|,)r?bind(,|$)/ &&
    (index($1, queue) == 1 || index($2, queue) == 1) {{ print $1, $2, $4 }}' {FSTAB}"""
"""Prints source, target and options of the bind mounts into and out of the queue directory."""


def require_movable_queue(pair: Pair) -> None:
    """Raise errors.Failed if the queue of a node is a disk. The agent mounts the shared one there.
    """
    for node in pair.nodes:
        if node.test(f"mountpoint -q {USUAL_QUEUE}"):
            raise errors.Failed(f"{USUAL_QUEUE} on {node.name} is a disk of its own",
                                remedy="with Postfix stopped, copy what is on it into the "
                                       "directory below it, and take it out of /etc/fstab")


class CopyQueueMounts(Step):
    """Give the standby the bind mounts into and out of Postfix's chroot. /etc/fstab is not copied.

    Without them Postfix starts there, and cannot reach saslauthd or a database.
    """

    title = "copy the bind mounts of Postfix's chroot from the other node"

    def __init__(self, pair: Pair) -> None:
        super().__init__(pair.standby)
        self._active = pair.active

    def done(self) -> bool:
        """Return whether the standby has each of these mounts in its /etc/fstab."""
        return not self._missing()

    def apply(self) -> str | None:
        """Mount each one and add its line. Return a warning for those that cannot be mounted."""
        warnings = []
        for source, target, options in self._missing():
            try:
                self._add(source, target, options)
            except CommandFailed as error:
                warnings.append(f"warning: {self._active.name} binds {source} to {target}, and "
                                f"that fails {error.reason}; add this mount to /etc/fstab there")
        return "\n".join(warnings) or None

    def _missing(self) -> list[list[str]]:
        """Return source, target and options of each mount that only the active node has."""
        wanted, known = ([line.split() for line in node.ask(BINDS).splitlines()]
                         for node in (self._active, self.node))
        return [row for row in wanted if row[1] not in [target for _, target, _ in known]
                and self._active.test(f"mountpoint -q {shlex.quote(row[1])}")]

    def _add(self, source: str, target: str, options: str) -> None:
        """Add one mount. A missing directory gets the owner and mode of the active node's."""
        paths = f"source={shlex.quote(source)}; target={shlex.quote(target)}\n"
        owner = self._active.ask(
            paths + """[ -d "$source" ] && stat -L -c '-o %U -g %G -m %a' "$source" """)
        make = f'[ -e "$source" ] || install -d {owner} "$source"; mkdir -p "$target"' if owner \
            else 'stat "$source"; [ -e "$target" ] || install -D -m 644 /dev/null "$target"'
        # A source that is missing must not stop the boot.
        if "nofail" not in options.split(","):
            options += ",nofail"
        self.node.keep(FSTAB)
        self.node.run(f"""{paths}{make}
mountpoint -q "$target" || mount -o {shlex.quote(options)} "$source" "$target"
printf '\\n%s %s none %s 0 0\\n' "$source" "$target" {shlex.quote(options)} >>{FSTAB}
sync {FSTAB}; systemctl daemon-reload""", timeout=units.RELOAD)


class AddPostfix(Step):
    """Let Postfix move with the mail, with the messages that wait on both nodes.

    It cannot be interrupted: no later call would recognise a Postfix that is half way.
    """

    title = "let Postfix move with the mail; it accepts no mail for some seconds"
    interruptible = False

    def __init__(self, pair: Pair) -> None:
        super().__init__(pair.active)
        self._pair = pair
        # The disk with most room: messages wait there while the mail server does not run.
        places = shlex.join(volume.place for volume in pair.site.volumes)
        roomiest = self.node.run(f"df --output=avail,target {places} | tail -n +2 | sort -rn "
                                 "| head -n 1").partition(" ")[2].strip()
        volume = next((volume for volume in pair.site.volumes if volume.place == roomiest), None)
        if volume is None:
            raise errors.Failed(f"no mail disk is mounted on {self.node.name}",
                                remedy="'mailha check' may know why")
        self.queue = f"{volume.place}/{PRODUCT.resource}"
        self._resource = PRODUCT.primitive({"queue_dir": self.queue})
        self._patch = render.Patch(old=cluster.is_old(self.node))
        render.add_mta(self._patch, replace(pair.site, mta=self._resource))
        self._patch.order(volume.resource, PRODUCT.resource)

    def done(self) -> bool:
        """Return whether the cluster has the resource."""
        return cluster.has(self.node, PRODUCT.resource)

    def apply(self) -> str:
        """Start Postfix on the mail disk, and give it to the cluster."""
        standby = self._pair.standby
        if not standby.test(f"command -v postconf && [ -e {USUAL_QUEUE} ]"):
            raise errors.Failed(f"{standby.name} has no Postfix",
                                remedy=how_to_install(standby, "postfix"))
        require_movable_queue(self._pair)
        cluster.require_harmless(self.node, self._patch)
        warning = CopyQueueMounts(self._pair).apply()
        try:
            self._start_on_the_disk()
            self._load()
        except errors.Failed as error:
            if self.node.test("postfix status"):
                raise
            raise errors.Failed(
                str(error), remedy=f"Postfix is off on {self.node.name}: if 'crm_mon -1rf' does "
                "not show it, call 'systemctl start postfix' there") from None
        return f"Postfix is in the cluster, on {self.node.name}. The MX record must lead to " \
            f"{self._pair.site.ip}." + (f"\n{warning}" if warning else "")

    def _start_on_the_disk(self) -> None:
        """Start Postfix with the queue that moves. After a failure it is started as before."""
        pair, rows = self._pair, [programs.POSTFIX]
        try:
            self._hand_over()
            units.stop(self.node, PRODUCT.units)
            configuration.keep(self.node, rows)
            configuration.configure(pair, rows)
            rehearsal.call_agent(self.node, self._resource, "start")
            for node in pair.nodes:
                configuration.RelayOwnMail(node, pair, rows).apply()
        except errors.Failed:
            self._take_back()
            raise

    def _hand_over(self) -> None:
        """Stop Postfix on the standby, and move its messages. Each is on one node at any time."""
        standby, drop = self._pair.standby, f"{USUAL_QUEUE}/maildrop"
        units.stop(standby, PRODUCT.units)
        if standby.run(TO_MAILDROP, timeout=units.STOP):
            rsync(standby, self.node, ["--archive", f"--include={MOVED}*", "--exclude=*"],
                  f"{drop}/", f"{drop}/", timeout=data.COPY)
            standby.run(f"find {drop} -name '{MOVED}*' -delete")

    def _take_back(self) -> None:
        """Let Postfix run on both nodes as before."""
        with contextlib.suppress(errors.Failed):
            rehearsal.call_agent(self.node, self._resource, "stop")
        self.node.ask(f"systemctl stop {STANDBY}\n" + BACK.format(queue=shlex.quote(self.queue)),
                      timeout=units.STOP)
        for node in self._pair.nodes:
            node.ask(f"systemctl disable --now {STANDBY}; mailha guards off {PRODUCT.resource}\n"
                     "for unit in $(systemctl list-unit-files --plain --no-legend --state=enabled "
                     f"{shlex.join(PRODUCT.units)} | cut -d ' ' -f 1); do systemctl start $unit; "
                     "done", timeout=units.STOP)

    def _load(self) -> None:
        """Give the cluster the Postfix that runs, and the standby its configuration."""
        pair = self._pair
        # config-sync of an earlier profile withholds a file that has the address of its node.
        table = programs.POSTFIX.files[-1]
        pair.standby.write(table, self.node.run(f"cat {table}") + "\n")
        self.node.run(cluster.MODIFY, stdin=str(self._patch), timeout=cluster.SIMULATION)
        cluster.settle(self.node)
        if model.locate(self.node, PRODUCT.resource) != self.node.name:
            raise errors.Failed("Postfix does not run in the cluster",
                                remedy="'crm_mon -1rf' says why")
        for node in pair.nodes:
            node.run(f"mailha guards on {PRODUCT.resource}\n"
                     f"systemctl disable --quiet {shlex.join(PRODUCT.units)} 2>/dev/null || :")
        if pair.site.sync:
            self.node.run(f"mailha sync push {pair.site.sync} --timeout 600", timeout=630)
            return
        for path in filter(self.node.exists, COPIED):
            pair.standby.keep(path)
            rsync(self.node, pair.standby, ["--archive"], path, "/etc/")
