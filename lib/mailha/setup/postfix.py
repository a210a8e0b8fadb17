# SPDX-License-Identifier: GPL-2.0-or-later
"""Postfix moves with the mail from now on, in a cluster that has run without it.

The mail server is not restarted. Postfix begins on the disk of the mail while the cluster does not
know it yet: whatever keeps it from that moves no mail, and Postfix goes on as before. The cluster
finds it running.
"""

from __future__ import annotations

import shlex
from typing import Sequence

from mailha import errors
from mailha.check import node, postfix
from mailha.check.postfix import PostfixPlace
from mailha.cluster import cib
from mailha.cluster.cib import Cib, every
from mailha.postfix.agent import AGENT, STANDBY, USUAL_QUEUE
from mailha.postfix.product import OWN, PRODUCT, own_letters
from mailha.prove import scheduler
from mailha.setup import configuration, corosync, data
from mailha.setup.host import DIRECTORY, SetupHost, how_to_install, login
from mailha.setup.interruptions import Uninterrupted

NODES = "/etc/postfix/mailha-nodes.cidr"
"""The addresses of the nodes, for mynetworks."""

START = 240.0
"""Seconds for a start or stop of the agent, which ends within its own 180 s."""

FILE = "/etc/mailha/postfix"
"""What the cluster has loaded, with the ending of its shell."""

CARRIED = ("/etc/postfix", "/etc/aliases", "/etc/aliases.db")
"""What Postfix needs on the other node where no config-sync carries it."""

CALL = (f"OCF_EXIT_REASON_PREFIX= OCF_ROOT=/usr/lib/ocf OCF_RESOURCE_INSTANCE={PRODUCT.resource} "
        f"OCF_RESKEY_CRM_meta_timeout=180000 OCF_RESKEY_queue_dir={{queue}} "
        f"/usr/lib/ocf/resource.d/mailha/{AGENT.name} {{action}}")
"""The agent, called by hand."""

STOP = """\
units=$(systemctl list-units --plain --no-legend {units} | cut -d ' ' -f 1)
[ -z "$units" ] || systemctl stop $units
"""

MOVED = "moved"
"""How the names of letters begin that come from the other node: no letter has such a number."""

TO_MAILDROP = f"""\
[ ! -e /etc/postfix/main.cf ] || postsuper -r ALL incoming active deferred
cd {USUAL_QUEUE}/maildrop 2>/dev/null || exit 0
for letter in *; do
case $letter in '*'|{MOVED}*) continue ;; esac
# One that is still written has no such permission yet.
[ ! -x "$letter" ] || mv "$letter" "{MOVED}$letter"
done
ls | grep ^{MOVED} | head -n 1 || :"""
"""Prints the name of a letter if any waits."""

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
"""Letters that a start has taken along go back into the node's own queue."""


class Newcomer:
    """A Postfix outside of the cluster on the node with the mail.

    home: that node. address: from which letters leave then. directory: for its queue.
    """

    def __init__(self, home: SetupHost, other: SetupHost, found: Cib, place: PostfixPlace) -> None:
        self.home = home
        self.address = place.address.value("ip")
        self._other = other
        self._cib = found
        self._place = place
        directories = {each.value("directory").rstrip("/"): each.identifier
                       for each in place.filesystems}
        # The one with most room: letters wait there while the mail server does not run.
        roomiest = home.run("df --output=avail,target "
                            f"{shlex.join(directories)} | tail -n +2 | sort -rn | head -n 1")
        mounted = roomiest.partition(" ")[2].strip()
        if mounted not in directories:
            raise errors.Failed(f"no disk of the mail is mounted on {home.name}",
                                remedy="'mailha check' may know why")
        self._disk = directories[mounted]
        self.directory = f"{mounted}/{PRODUCT.resource}"
        self._shell = "crm" if home.ask("command -v crm") else "pcs"
        self._file = f"{FILE}.{'crm' if self._shell == 'crm' else 'pcs.sh'}"

    def rehearse(self) -> None:
        """Raise errors.Failed where Postfix cannot run on both nodes, or anything else would move.

        Nothing is changed.
        """
        self._require_postfix()
        data.require_movable([self.home, self._other], [USUAL_QUEUE])
        self.home.write(self._file, configuration.in_front(
            self._shell, PRODUCT.primitive({"queue_dir": self.directory}),
            self._place.address.identifier, self._place.server.identifier, self._disk))
        load = configuration.load_command(self._shell, self._file, draft=True)
        graph = f"{DIRECTORY}/graph"
        said = self.home.run(
            f"umask 077\n{load} >/dev/null\n"
            f"crm_simulate --quiet --run --xml-file {configuration.DRAFT} --save-graph {graph} "
            f">/dev/null 2>&1 || :\ncat {graph}; rm -f {graph} {configuration.DRAFT}", timeout=120)
        others = {each.resource or f"{each.operation} {each.node}"
                  for each in scheduler.parse(said.encode()).actions
                  if not each.pseudo and each.operation not in ("monitor", "notify")}
        others.discard(PRODUCT.resource)
        if others:
            raise errors.Failed(
                "Postfix stays as it is: Pacemaker would also start, stop or move "
                f"{', '.join(sorted(others))}", remedy="see 'crm_mon -1rf' and 'mailha check', and "
                "call 'mailha setup' again when the cluster is at rest")

    def _require_postfix(self) -> None:
        """Raise errors.Failed unless both nodes have Postfix."""
        if not self._other.ask(f"command -v postconf && [ -e {USUAL_QUEUE} ] && echo yes"):
            raise errors.Failed(f"{self._other.name} has no Postfix",
                                remedy=how_to_install(self._other, "postfix"))

    def join(self) -> None:
        """Let Postfix move with the mail. Raises errors.Failed, which says so if Postfix is off.

        An interruption waits for the end: no later call would find a Postfix that is half way.
        """
        with Uninterrupted("Postfix is in the cluster."):
            try:
                self._start_on_the_disk()
                self._load()
            except errors.Failed as error:
                if self.home.ask("postfix status && echo yes"):
                    raise
                raise errors.Failed(
                    str(error), remedy=f"Postfix is off on {self.home.name}: if 'crm_mon -1rf' "
                    "does not show it, call 'systemctl start postfix' there") from None

    def _start_on_the_disk(self) -> None:
        """Start Postfix with the queue that moves. After a failure it is started as before."""
        try:
            self._hand_over()
            self.home.run(self._stop())
            for path in PRODUCT.files:
                self.home.keep(path)
            self.home.run(PRODUCT.settle(self.address))
            self.home.run(self._call("start"), timeout=START)
        except BaseException:
            self._take_back()
            raise

    def _load(self) -> None:
        """Give the cluster the Postfix that runs. Raises errors.Failed."""
        self.home.run(f"{configuration.load_command(self._shell, self._file)}\n"
                      "crm_resource --wait --timeout 300", timeout=420)
        if self.home.name not in self.home.run(
                f"crm_resource --locate --resource {PRODUCT.resource} 2>&1"):
            raise errors.Failed("Postfix does not run in the cluster",
                                remedy="'crm_mon -1rf' says why")
        for host in (self.home, self._other):
            host.run(f"mailha guards on {PRODUCT.resource}\n"
                     f"systemctl disable --quiet {shlex.join(PRODUCT.units)} 2>/dev/null || :")
        let_through(self.home, self._other)
        self._carry()

    def _stop(self) -> str:
        return STOP.format(units=shlex.join(PRODUCT.units))

    def _call(self, action: str) -> str:
        return CALL.format(queue=shlex.quote(self.directory), action=action)

    def _hand_over(self) -> None:
        """Stop Postfix on the other node, and let its letters go out from the one with the mail.

        Each letter is on one of the nodes at any time.
        """
        self._other.run(self._stop(), timeout=START)
        if self._other.run(TO_MAILDROP, timeout=START):
            drop = f"{USUAL_QUEUE}/maildrop"
            _copy(self._other, self.home, [f"{drop}/"], f"{drop}/", only=f"{MOVED}*")
            self._other.run(f"find {drop} -name '{MOVED}*' -delete")
        self._other.run(own_letters(self.address))

    def _take_back(self) -> None:
        """Let Postfix run on both nodes as before."""
        self.home.ask(self._call("stop"), timeout=START)
        self.home.ask(f"systemctl stop {STANDBY}\n"
                      + BACK.format(queue=shlex.quote(self.directory)), timeout=START)
        for host in (self.home, self._other):
            host.ask(f"systemctl disable --now {STANDBY}; mailha guards off {PRODUCT.resource}; "
                     "for unit in $(systemctl list-unit-files --plain --no-legend --state=enabled "
                     f"{shlex.join(PRODUCT.units)} | cut -d ' ' -f 1); do systemctl start $unit; "
                     "done", timeout=START)

    def _carry(self) -> None:
        """Give the other node the configuration of Postfix. Raises errors.Failed."""
        carriers = [each.identifier for each in every(self._cib)
                    if each.agent == "ocf:mailha:config-sync"]
        if carriers:
            self.home.run(f"mailha sync push {carriers[0]} --timeout 600", timeout=630)
            return
        for path in CARRIED:
            self._other.keep(path)
        _copy(self.home, self._other, self.home.run(f"ls -d {' '.join(CARRIED)} 2>/dev/null || :"
                                                    ).split(), "/etc/")


def find(home: SetupHost, other: SetupHost) -> Newcomer | None:
    """Return a Postfix that stays when the mail moves, None if there is none.

    The rule is that of `mailha check`. Raises errors.Failed.
    """
    found = cib.parse(home.run("cibadmin --query --local --scope configuration").encode())
    place = postfix.place(found)
    if place is None:
        return None
    facts = {host.name: node.parse(host.run("mailha check --facts")) for host in (home, other)}
    beside = {name: each.neighbours or {} for name, each in facts.items()}
    known = {name for each in facts.values() for name in each.one_node}
    if not list(postfix.examine(found, beside, known, [home.name])):
        return None
    return Newcomer(home, other, found, place)


def let_through(home: SetupHost, other: SetupHost) -> None:
    """Let letters of both nodes' own programs go out to other mail servers.

    The standby node sends those of cron, for example, to the address of the mail. From machines
    that Postfix does not know it takes letters for its own users alone. The nodes have a file of
    their own, since config-sync does not carry one that names its node. Raises errors.Failed.
    """
    relay = home.ask(f"postconf -c {OWN} -h relayhost").strip("[]")
    known = home.ask("postconf -h mynetworks").replace(",", " ").split()
    if not relay or f"cidr:{NODES}" in known:
        return
    if not home.ask("postconf -n mynetworks"):
        # Where nobody has set it, it has the node's own addresses, and so main.cf would stay there.
        known = ["127.0.0.0/8", "[::1]/128", *(
            each for each in known
            if not each.startswith(("127.", "[::1]")) and not each.endswith(("/32", "/128")))]
    nodes = [relay, *(card.interface.ip for host in (home, other) for card in corosync.cards(host))]
    for host in (home, other):
        host.write(NODES, "# Made by 'mailha setup': machines that may send letters anywhere.\n"
                   + "".join(f"{node} OK\n" for node in nodes))
    # A table that is not there would end Postfix. config-sync would carry main.cf a moment later.
    setting = shlex.quote(" ".join(["mynetworks =", *known, f"cidr:{NODES}"]))
    home.run(f"postconf -e {setting}; postfix reload")
    other.run(f"postconf -e {setting}")


def _copy(source: SetupHost, target: SetupHost, paths: Sequence[str], place: str, only: str = ""
          ) -> None:
    """Copy files from one node to the other, and return when they are on its disk."""
    away = source if source.address else target
    here = target if source.address else source
    shell = shlex.quote(shlex.join(login(away.address)[:-2]))
    prefix = f"{away.address}:"
    names = [f"{prefix if source is away else ''}{each}" for each in paths]
    filters = ["--include", only, "--exclude", "*"] if only else []
    here.run(f"rsync --archive -e {shell} {shlex.join([*filters, '--', *names])} "
             f"{shlex.quote(f'{prefix}{place}' if target is away else place)}", timeout=data.COPY)
    target.run(f"sync -f {shlex.quote(place)}")
