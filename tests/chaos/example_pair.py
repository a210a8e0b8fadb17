# SPDX-License-Identifier: GPL-2.0-or-later
"""The cluster of an example, made as docs/by-hand.md says, with only the agents' packages."""

from __future__ import annotations

import contextlib
import os
import subprocess
from pathlib import Path
from typing import Iterator

from bare_machines import ADDRESS
from chaos.acts import ACTIVE, RENAMED
from chaos.examples import Example
from chaos.harm import NODES, other
from chaos.judge import Spell
from chaos.laboratory import HOME, Laboratory
from chaos.observers import ServiceWatch
from failover import mailboxes
from failover.cluster import Cluster
from mirrored import query
from twonode import configuration, package
from twonode.lab import LabError

MESSAGES_PER_SECOND = 0.5

TOKEN, CONSENSUS = 8.0, 1.6
"""Corosync's timeouts in seconds. Several labs on a busy host must not lose a node."""

SAVED = "/root/saved.xml"
"""The configuration of the example, on both nodes."""

WITH_TOOL = "/root/with-tool"
"""A copy of the library as it is with the package mailha."""

PREPARE = f"""
cp -a /{package.LIBRARY} {WITH_TOOL}
dpkg --force-unsafe-io --purge mailha
systemctl enable --quiet mailha-boot-delay
ssh-keygen -q -t ed25519 -N '' -f /root/.ssh/id_ed25519
"""

FUNCTIONS = Path(__file__).with_name("acts.sh").read_text()


class PatientCluster(Cluster):
    """The cluster of an example, with Corosync's timeouts for a busy host."""

    def _provision(self, node: str, disk: Path) -> None:
        super()._provision(node, disk)
        path = disk / "etc/corosync/corosync.conf"
        usual = f"token: {configuration.TOKEN_MILLISECONDS}"
        patient = f"token: {TOKEN * 1000:.0f}\n  consensus: {CONSENSUS * 1000:.0f}"
        path.write_text(path.read_text().replace(usual, patient))


class ExamplePair(Laboratory):
    """The cluster of an example. Either node may be active when a round begins."""

    well_within = 180.0
    calm = 5.0
    queue_limit = 90.0

    def __init__(self, example: Example) -> None:
        """Describe the cluster."""
        self.example = example
        name = f"c{example.server[0]}{os.getpid()}"
        self._cluster = PatientCluster(example.product(), name, "bookworm", post_seconds=3.0)
        cleanups = contextlib.ExitStack()
        cleanups.callback(self._cluster.lab.down)
        super().__init__(
            self._cluster.lab, cleanups, example.user, example.intake, MESSAGES_PER_SECOND
        )
        self._services = ServiceWatch(self.lab, "|".join(example.services.values()))
        self._observers.append(self._services)

    def _make_cluster(self) -> None:
        self.lab.up()
        for node in NODES:
            self.lab.execute(node, ["sh", "-euc", PREPARE], timeout=300)
        for node in NODES:  # cibsecret logs in to the other node
            key = query(self.lab, other(node), "cat /root/.ssh/id_ed25519.pub")
            self.lab.execute(
                node, ["tee", "-a", "/root/.ssh/authorized_keys"], input=key, timeout=60
            )
        self._cluster.up()
        self._cluster.guard()
        saved = self.lab.execute(HOME, ["cibadmin", "--query"], timeout=60).stdout
        for node in NODES:
            self.lab.copy_in(node, SAVED, saved.encode())
            self.lab.execute(node, ["sync"], timeout=120)
        user = self.example.user  # Cyrus makes the mailbox at the first login
        mailboxes.log_in(self._port(143), user.login, user.password).logout()
        result = self.check(HOME)
        assert result.returncode == 0, f"the example is not green: {result.stdout}{result.stderr}"

    def send_home(self) -> None:
        """Forget the fencings. A switchover would cost as much time as a round."""
        query(self.lab, HOME, "stonith_admin --cleanup --history '*'")

    def environment(self, node: str) -> dict[str, str]:
        """Return the variables of a script, with the present names of the resources."""
        resources = query(self.lab, node, "cibadmin --query --scope resources")
        variables = {"DISK": self.example.disk}
        for field, name in self.example.names._asdict().items():
            is_renamed = f'id="{name}{RENAMED}"' in resources
            variables[field.upper()] = name + RENAMED if is_renamed else name
        return variables

    def node_of(self, role: str) -> str:
        """Return the node that has a role now. The active node has had the address last."""
        holders = [spell for spell in self.spells() if spell.thing == ADDRESS]
        active = max(holders, key=lambda spell: spell.until).node if holders else HOME
        return active if role == ACTIVE else other(active)

    def services(self) -> list[Spell]:
        """Return the periods in which the nodes ran services."""
        return list(self._services.spells)

    def settle(self) -> None:
        """Wait until the cluster has nothing to do."""
        for node in NODES:
            script = f"{FUNCTIONS}\nsettle; crm_node --quorum"
            with contextlib.suppress(LabError, subprocess.SubprocessError):
                self.lab.execute(node, ["sh", "-c", script], timeout=200)
                return

    def check(self, node: str) -> subprocess.CompletedProcess[str]:
        """Run `mailha check`. Raises LabError if the node is off."""
        with self._tool():
            return self.lab.execute(node, ["mailha", "check"], timeout=300, check=False)

    @contextlib.contextmanager
    def _tool(self) -> Iterator[None]:
        """Give both nodes the library of the package mailha for a while.

        `check` needs it on both, and dpkg cannot remove the package from a running node again.
        """
        for node in NODES:
            query(self.lab, node, f"mount --bind {WITH_TOOL} /{package.LIBRARY}")
        try:
            yield
        finally:
            for node in NODES:
                query(self.lab, node, f"umount --lazy /{package.LIBRARY}")
