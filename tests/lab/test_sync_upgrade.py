# SPDX-License-Identifier: GPL-2.0-or-later
"""A pair is updated from the package of an earlier release, node by node.

The first test has config-sync alone. The second has a cluster that serves mail, for each release.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Callable, Iterator, NamedTuple

import pytest
from conftest import SUITE, keep
from sync_nodes import APP, Node, SyncNodes

import mailha
from failover import configuration, mailboxes
from failover.behind_postfix import ADDRESS, IMAP_PORT
from failover.cluster import Cluster
from failover.mail import MailSender
from failover.products import cyrus
from twonode import package
from twonode.lab import Lab
from twonode.pair import Pair
from twonode.plan import BMC_USER


class Release(NamedTuple):
    """An earlier release.

    agent: the agent for Cyrus in its example. modern: True if it has protocol 2 and `mailha check`.
    """

    commit: str
    version: str
    agent: str = "ocf:mailha:cyrus"
    modern: bool = True


FIRST_OF_PROTOCOL_2 = Release("45c9429", "0.2.0")
RELEASES = [Release("f096341", "0.1.0", "systemd:cyrus-imapd", modern=False),
            Release("7455e9c", "0.2.0")]

LMTP_PORT = 24
SHARED, OWN = "/etc/postfix/shared", "/etc/postfix/nodes.cidr"

FENCE = """
primitive fence_{node} stonith:fence_ipmi params ip={address} username={user} \
    password_script=/etc/mailha/bmc-password node={node} pcmk_host_list={node}
location fence_{node}_not_there fence_{node} -inf: {node}
"""

RESOURCES = """
property stonith-enabled=true stonith-timeout=120s
rsc_defaults resource-stickiness=200
op_defaults timeout=120s
primitive guard ocf:mailha:fencing-guard op monitor interval=30s
primitive lib ocf:heartbeat:Filesystem params device=/dev/san-lib directory=/var/lib/cyrus \
    fstype=ext4
primitive spool ocf:heartbeat:Filesystem params device=/dev/san-spool directory=/var/spool/cyrus \
    fstype=ext4
primitive storage ocf:mailha:cyrus-storage params policy=strict op monitor interval=30s
primitive address ocf:heartbeat:IPaddr2 params ip={address} cidr_netmask=24 nic=eth0
primitive imapd {agent} op monitor interval=10s
primitive config ocf:mailha:config-sync params profile=cyrus generation_dir=/var/spool/cyrus \
    meta critical=false op monitor interval=10s
group cyrus guard lib spool storage address imapd config
location preferred cyrus 50: alice
"""

CERTIFICATE = """
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -days 30 \
    -subj /CN=mail.example.com -keyout /etc/ssl/mail.key -out /etc/ssl/mail.crt 2>/dev/null
chown cyrus /etc/ssl/mail.key
"""


def install(node: Node, package_file: Path) -> None:
    node.sh(f"mkdir -p {package.ARCHIVES}")
    for file in package.parts(package_file):
        shutil.copy(file, node.path(package.ARCHIVES))
    for command in package.install_commands(package_file):
        node.sandbox.run(command, timeout=package.LIMIT, check=True)


@pytest.mark.weekly
def test_sync_works_both_ways_between_releases(image: Path) -> None:
    old = package.ensure(SUITE, commit=FIRST_OF_PROTOCOL_2.commit)
    with Pair(image) as sandboxes:
        nodes = SyncNodes(sandboxes, lambda node: node.sh(f"mkdir -p {APP}"))
        alice, bob = nodes.alice, nodes.bob
        install(alice, old)
        alice.write(f"{APP}/main.cf", "stock\n")
        alice.write(f"{APP}/shared", "from the old release\n")
        nodes.start_sender()
        assert nodes.differences() == []

        alice.kill()
        bob.start(2)
        bob.write(f"{APP}/shared", "from the new release\n")
        bob.wait_flushed()
        assert nodes.differences() == [] and bob.call("diff").returncode == 0
        alice.write(f"{APP}/shared", "changed on the standby\n")
        assert "alice keeps copies" in bob.ask("push")["reason"]
        assert "changed on the standby" in bob.call("kept", "--on", "alice").stdout

        own = f"{sandboxes.peers[1].address} OK\n"
        for name in ("main.cf", "nodes.cidr"):
            bob.write(f"{APP}/{name}", own)
        bob.kill()
        alice.start(3)
        alice.wait_state("behind")
        output = " ".join(alice.call("push").stdout.split())
        assert "main.cf: the peer's file" in output and "nodes.cidr: only the peer has" in output
        assert bob.read(f"{APP}/main.cf") == bob.read(f"{APP}/nodes.cidr") == own
        nodes.end()


class CyrusAlone(cyrus.Cyrus):
    """Cyrus without Postfix, for which the first releases have no agent. The nodes are paired."""

    over = ("../config-sync/cyrus.crm",)

    def prepare_shared(self, lab: Lab, say: Callable[[str], None]) -> None:
        disks = cyrus.DISKS.format(users=" ".join(cyrus.USERS), password=cyrus.PASSWORD)
        # The first releases do not repair a mailbox that a power cut has damaged.
        disks += "for disk in lib spool; do tune2fs -o journal_data /dev/san-$disk; done\n"
        for node, script in (("alice", CERTIFICATE + disks), ("bob", CERTIFICATE)):
            lab.execute(node, ["/bin/sh", "-euc", script], timeout=120)


class ServingPair:
    """Cyrus and config-sync of an earlier release on two nodes, and a client that delivers mail."""

    def __init__(self, release: Release) -> None:
        self.release = release
        self.cluster = Cluster(CyrusAlone(), f"t{os.getpid()}-u", SUITE, post_seconds=1.0)
        self.lab = self.cluster.lab
        self.cluster.text = RESOURCES.format(address=ADDRESS, agent=release.agent) + "".join(
            FENCE.format(node=node, address=self.lab.bmc(node).address, user=BMC_USER)
            for node in self.cluster.nodes)
        self.cluster.resources = configuration.resources(self.cluster.text)
        self.mail_sender = MailSender(
            lambda timeout: self.cluster.connect(ADDRESS, LMTP_PORT, timeout),
            [f"{user}@{cyrus.DOMAIN}" for user in cyrus.USERS], 2.0)
        self._changes = 0

    def up(self) -> None:
        """Install the earlier release, and let alice serve."""
        old = package.ensure(SUITE, commit=self.release.commit)
        self.lab.up(wait=False)
        with ThreadPoolExecutor() as pool:
            list(pool.map(lambda node: self.install(node, old, self.release.version),
                          self.cluster.nodes))
        self.cluster.up()
        for user in cyrus.USERS:        # the first login makes the mailbox
            mailboxes.log_in(lambda timeout: self.cluster.connect(ADDRESS, IMAP_PORT, timeout),
                             user, cyrus.PASSWORD).logout()
        self.mail_sender.start()
        self.serves("alice")

    def install(self, node: str, package_file: Path, version: str) -> None:
        self.lab.install(node, package_file)
        assert self.mailha(node, "--version").stdout == f"mailha {version}\n"

    def update(self, node: str) -> None:
        self.install(node, package.ensure(SUITE), mailha.__version__)

    def sh(self, node: str, script: str) -> str:
        return self.lab.execute(node, ["/bin/sh", "-euc", script], timeout=120).stdout

    def mailha(self, node: str, *argv: str) -> subprocess.CompletedProcess[str]:
        """Run mailha, and assert that it reports no internal error."""
        result = self.lab.execute(node, ["mailha", *argv], timeout=120, check=False)
        output = result.stdout + result.stderr
        # Earlier releases call an internal error a "defect".
        assert not re.search("Traceback|internal error|defect", output), output
        return result

    def reports(self, node: str, text: str) -> None:
        """Wait until the output of `mailha sync status` contains a text."""
        self.cluster.wait_until(f"{node} reports '{text}'", lambda: text in " ".join(
            self.mailha(node, "sync", "status").stdout.split()))

    def serves(self, node: str) -> None:
        """Wait until both nodes are online, and one runs everything and accepts mail."""
        self.cluster.wait_until(f"everything runs on {node}", lambda: self.cluster.all_run(node))
        before = len(self.mail_sender.receipts)
        self.cluster.wait_until("mail is accepted", lambda: len(self.mail_sender.receipts) > before)

    def replicates(self, active: str, standby: str) -> None:
        """Change a file, and wait until the standby has it and the sender reports no problem."""
        self._changes += 1
        self.sh(active, f"echo {self._changes} >{SHARED}")
        self.cluster.wait_until(f"{standby} has the change of {active}", lambda: (
            self.mailha(active, "sync", "push").returncode == 0
            and self.sh(standby, f"cat {SHARED} || :") == f"{self._changes}\n"))

    def check(self, node: str) -> str:
        """Return the output of `mailha check`."""
        result = self.mailha(node, "check")
        assert result.stdout and result.returncode in (0, 1, 2, 3), result.stderr
        return " ".join((result.stdout + result.stderr).split())

    def compare(self, node: str) -> str:
        """Return the output of a check that has reached the peer, which gets only a few seconds."""
        return self.cluster.wait_until(f"a comparison of the nodes on {node}", lambda: (
            "not-compared" not in (output := self.check(node)) and output))


@pytest.fixture(params=RELEASES, ids=lambda release: release.commit)
def pair(image: Path, request: pytest.FixtureRequest) -> Iterator[ServingPair]:
    serving = ServingPair(request.param)
    with keep(serving.lab):
        try:
            serving.up()
            yield serving
        finally:
            if serving.mail_sender.is_alive():
                serving.mail_sender.finish(0)


@pytest.mark.weekly
def test_rolling_update_with_failover_between_releases(pair: ServingPair) -> None:
    old = pair.release
    both_releases = f"alice has mailha {old.version} and bob has {mailha.__version__}"
    pair.replicates("alice", "bob")

    pair.update("bob")
    if old.modern:
        pair.replicates("alice", "bob")
    else:
        pair.sh("bob", "systemctl kill --signal=KILL ssh; systemctl restart ssh")
        pair.reports("alice", "upgrade mailha on the node that is behind")

    # The fencing powers alice on again.
    pair.sh("alice", "sync")
    pair.lab.poweroff("alice")
    pair.serves("bob")
    if old.modern:
        pair.replicates("bob", "alice")
        for node in ("alice", "bob"):
            output = pair.compare(node)
            assert not re.search(r"-differs?\]", output), output
    else:
        pair.mailha("bob", "sync", "push")
        pair.reports("bob", both_releases)
        assert both_releases in pair.check("bob")

    own = f"{pair.lab.plan.address('bob')} OK\n"
    pair.lab.copy_in("bob", OWN, own.encode())
    pair.sh("bob", "crm_resource -r cyrus --move --node alice")
    pair.serves("alice")
    if old.modern:
        pair.reports("alice", f"{OWN}: only the peer has the file")

    # The old sender keeps running, and the new tool queries it.
    pair.update("alice")
    pair.reports("alice", "crm_resource --restart -r config")
    pair.sh("alice", "crm_resource --restart -r config")
    pair.reports("alice", f"{OWN}: only the peer has the file")
    assert pair.sh("bob", f"cat {OWN}") == own
    pair.sh("bob", f"rm {OWN}")
    pair.replicates("alice", "bob")

    assert pair.mail_sender.finish(60) == 0, pair.mail_sender.refusals[-1:]
    acknowledged = {receipt.message_id for receipt in pair.mail_sender.receipts}
    assert acknowledged <= cyrus.by_imap(pair.cluster.connect)
