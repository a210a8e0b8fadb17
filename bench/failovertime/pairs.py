# SPDX-License-Identifier: GPL-2.0-or-later
"""A site on two machines: as `mailha setup` makes it, and as tutorials build it by hand."""

from __future__ import annotations

import abc
import re
import subprocess
import time
from pathlib import Path

from failover import configuration
from failover.cluster import parse, wait_for
from failover.watchdogs import NODES, WITNESS
from failovertime.sites import SUITE, Site
from mailserver import pairs
from mailserver.pairs import ADDRESS, SETUP, sh
from mailserver.sites import INSTALL
from twonode import package
from twonode.lab import Lab, LabError
from twonode.plan import BMC_USER

TIMEOUT = 600.0

FIRMWARE = 12.0
"""Seconds until a fenced node boots. It must not take the CPU from the failover."""

WITH_PORTBLOCK = "by hand, portblock"

REPAIR_PORTBLOCK = "sed -i '/DROP${w}/s/${1}/[tcp6]*/' /usr/lib/ocf/resource.d/heartbeat/portblock"
"""Debian 12's iptables lists TCP as "6". The agent then misses its own rule, and never unblocks."""


class NotMeasured(Exception):
    """The run cannot be measured, because it was not a regular failover."""


def other(node: str) -> str:
    """Return the other node."""
    return NODES[1 - NODES.index(node)]


class Pair(abc.ABC):
    """Two nodes with a shared disk and BMCs. token: of Corosync, in seconds.

    disk, address: the names of these resources.
    """

    title: str
    disk: str
    address: str
    lab: Lab
    kind: type[Lab] = Lab

    def __init__(self, site: Site, token: int) -> None:
        self.site = site
        self.token = token

    @abc.abstractmethod
    def build(self) -> None:
        """Install the site, and make the cluster. The lab is up, but may still be booting."""

    @abc.abstractmethod
    def switch_over(self, active: str) -> None:
        """Switch over to the standby, as an administrator would."""

    def query(self, node: str, script: str) -> str:
        """Return the output of a script; "" if the node is down."""
        try:
            return self.lab.execute(node, ["sh", "-c", script], timeout=TIMEOUT,
                                    check=False).stdout
        except (LabError, subprocess.SubprocessError):
            return ""

    def wait_until_idle(self) -> str:
        """Return the active node, as soon as both are online and all resources run."""
        return wait_for(f"the cluster is idle ({self.title})", self._active, TIMEOUT)

    def coordinator(self) -> str:
        """Return Pacemaker's DC. Its death costs an election."""
        return self.query(NODES[0], "crmadmin --dc_lookup").split()[-1]

    def _active(self) -> str:
        if any(self.lab.online(node) != set(NODES) for node in NODES):
            return ""
        state = parse(self.query(NODES[0], "crm_resource --wait >&2; crm_mon -1 --output-as=xml"))
        # DRBD has other roles than Started.
        if not state or not all(state.active[name] for name in state.active if "drbd" not in name):
            return ""
        if self.site.has_watchdog and not all(
                re.search(r"Total votes: +3|2Node", self.query(node, "corosync-quorumtool -s"))
                for node in NODES):
            return ""
        return state.only_place(self.address) or ""


class BySetup(Pair):
    """The site is installed on alice, and `mailha setup` does the rest."""

    title = "mailha setup"

    def __init__(self, name: str, site: Site, token: int) -> None:
        super().__init__(site, token)
        self.lab = pairs.machines(
            name, site.archive, site.mebibytes, disks=site.disks, provision=site.provision,
            post_seconds=FIRMWARE, watchdogs=NODES if site.has_watchdog else (),
            witness=WITNESS if site.has_watchdog or site.has_sender else "", kind=self.kind,
            suite=SUITE)

    def build(self) -> None:
        """Call setup until it has finished: the tests of BMC and watchdog restart alice."""
        lab, answers = self.lab, [f"node-timeout: {self.token}"]
        if self.site.has_watchdog:
            answers += ["watchdog: witness", f"witness: {WITNESS}", "reset.alice: yes",
                        "reset.bob: yes"]
        self._install(answers)
        if self.site.has_nftables:        # as in Debian's standard system
            for node in NODES:
                sh(lab, node, f"{INSTALL} nftables")
        while not self._call_setup():
            wait_for("alice has booted", lambda: self.query(
                "alice", "systemctl is-system-running").strip() in ("running", "degraded"), TIMEOUT)
        self.disk, self.address = (
            re.findall(rf"(\S+)\s+\(ocf:+heartbeat:{agent}\)", sh(lab, "alice", "crm_mon -1r"))[0]
            for agent in ("Filesystem", "IPaddr2"))

    def _install(self, answers: list[str]) -> None:
        pairs.build(self.lab, self.site.script, answers)

    def _call_setup(self) -> bool:
        """Return whether setup has finished. Raises NotMeasured if another call would not help."""
        begin = time.time()
        output = self.query("alice", f"{SETUP} 2>&1; echo exit $?")
        if line := re.search(r"mailha witness .*'", output):
            sh(self.lab, WITNESS, line.group())
        elif output.endswith("exit 0\n") and "is running in the cluster" in output:
            return True
        elif output.endswith("exit 1\n"):
            raise NotMeasured(f"setup has failed: {output}")
        else:
            wait_for("alice has restarted", lambda: any(
                (entry.who, entry.what) == ("power", "on")
                for entry in self.lab.chassis_log("alice", begin)), TIMEOUT)
        return False

    def switch_over(self, active: str) -> None:
        """Call `mailha switchover`, which refuses until config-sync has seen a new standby."""
        wait_for("the switchover succeeds", lambda: self.query(
            active, "mailha switchover --yes >&2 </dev/null && echo done"), TIMEOUT)


class ByEarlierSetup(BySetup):
    """The same with the packages of an earlier commit. Raises package.PackageFailed."""

    def __init__(self, name: str, site: Site, token: int, commit: str) -> None:
        super().__init__(name, site, token)
        self.title = self.title_of(commit)
        self._package = package.ensure(SUITE, commit=commit)

    @staticmethod
    def title_of(commit: str) -> str:
        """Return the title of a commit's pair."""
        return f"setup of {commit}"

    def _install(self, answers: list[str]) -> None:
        # A sender does not run mailha, and its dpkg is busy with Postfix.
        for machine in (*NODES, WITNESS) if self.site.has_watchdog else NODES:
            sh(self.lab, machine, "until systemctl start basic.target; do sleep 1; done")
            self.lab.install(machine, self._package)
        super()._install(answers)


class ByHand(Pair):
    """Filesystem on plain ext4, IPaddr2, systemd resources in one group, and fence_ipmilan.

    It has no fencing delay, although a pair needs one. So it is as fast as such a cluster can be.
    """

    title = "by hand"
    disk, address = "disk", "address"
    device = "/dev/san-mail"

    def __init__(self, name: str, site: Site, token: int) -> None:
        super().__init__(site, token)
        self.lab = self.kind(
            name, disks={"mail": site.mebibytes, **site.disks}, layers=(site.archive,),
            post_seconds=FIRMWARE, suite=SUITE, witness=WITNESS if site.has_sender else "",
            provision=[configuration.install_secret, self._set_token, *site.provision])

    def _set_token(self, node: str, disk: Path) -> None:
        path = disk / "etc/corosync/corosync.conf"
        path.write_text(re.sub(r"token: \d+", f"token: {self.token * 1000}", path.read_text()))

    def build(self) -> None:
        """Install the site on both nodes, link its data to the shared disk, and load the group."""
        self.lab.wait_online()
        for node in NODES:
            sh(self.lab, node, self.site.script)
            self._link_data(node)
        self._load(self._configuration())

    def _link_data(self, node: str) -> None:
        units = " ".join(self.site.units)
        sh(self.lab, node, f"""
            SYSTEMCTL_SKIP_SYSV=1 systemctl disable --quiet --now postfix {units}
            cd /; mkdir /srv/mail; mount {self.device} /srv/mail
            for path in {' '.join(self.site.directories)}; do
                [ -e /srv/mail$path ] || cp -a --parents $path /srv/mail
                mv $path $path.old; ln -s /srv/mail$path $path
            done
            umount /srv/mail; sync""")

    def add_portblock(self) -> None:
        """Block the ports before the address starts; unblock and tickle them after the services."""
        self.title = WITH_PORTBLOCK
        for node in NODES:
            sh(self.lab, node, f"{INSTALL} iptables; {REPAIR_PORTBLOCK}")
        sh(self.lab, self.wait_until_idle(), "mkdir /srv/mail/tickle")
        agent = f"ocf:heartbeat:portblock params protocol=tcp portno=25,143 ip={ADDRESS}"
        services = " ".join(unit.rstrip("@-") for unit in self.site.units)
        self._load(f"primitive block {agent} action=block op monitor interval=10s\n"
                   f"primitive unblock {agent} action=unblock tickle_dir=/srv/mail/tickle "
                   "op monitor interval=10s\n"
                   f"group mail disk block address {services} unblock\n")

    def _load(self, text: str) -> None:
        self.lab.execute("alice", ["crm", "--force", "configure", "load", "update", "-"],
                         input=text, timeout=TIMEOUT)

    def _configuration(self) -> str:
        names = {unit: unit.rstrip("@-") for unit in self.site.units}
        return "\n".join([
            "property stonith-enabled=true", "rsc_defaults resource-stickiness=100",
            f"primitive disk ocf:heartbeat:Filesystem params device={self.device} "
            "directory=/srv/mail fstype=ext4 op monitor interval=20s",
            f"primitive address ocf:heartbeat:IPaddr2 params ip={ADDRESS} cidr_netmask=24 "
            "op monitor interval=10s",
            *(f"primitive {name} systemd:{unit} op monitor interval=30s timeout=100s "
              "op start timeout=100s op stop timeout=100s" for unit, name in names.items()),
            f"group mail disk address {' '.join(names.values())}",
            *(f"primitive fence_{node} stonith:fence_ipmilan params lanplus=1 cipher=3 "
              f"ip={self.lab.plan.bmc_address(node)} username={BMC_USER} "
              f"password_script=/etc/mailha/bmc-password pcmk_host_list={node}\n"
              f"location fence_{node}_elsewhere fence_{node} -inf: {node}" for node in NODES), ""])

    def switch_over(self, active: str) -> None:
        """Call crm_resource, and remove its constraint when the group has moved."""
        sh(self.lab, active, f"crm_resource --move -r mail --node {other(active)}; "
                             "crm_resource --wait; crm_resource --clear -r mail")
