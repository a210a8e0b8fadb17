# SPDX-License-Identifier: GPL-2.0-or-later
"""Two real Cyrus instances, each the other's buddy: switchover, node failure and crashes.

All tests share one cluster, and both instances receive mail all the time. After each test, every
acknowledged message is verified at the address to which it was delivered.
"""

from __future__ import annotations

import os
import re
import socket
import sys
from pathlib import Path
from typing import Callable, Generator, List, Set

import pytest

from failover.cluster import Cluster
from failover.faults import switchover, node_failure
from failover.mail import MailSender
from failover.product import EXAMPLES, Move
from failover.products.buddies import LMTP_PORT, SERVERS, Server, product
from twonode.lab import LabError

from backlog import Backlog
from conftest import SUITE, keep
from whole_sites import sh

pytestmark = pytest.mark.weekly

AGENT = "/usr/lib/ocf/resource.d/mailha/cyrus"
ONE, TWO = SERVERS

RELAY = f"""
cp /usr/share/postfix/master.cf.dist /etc/postfix/master.cf
touch /etc/postfix/main.cf
postconf compatibility_level=3.6 myhostname=relay.example.com alias_maps= inet_protocols=ipv4 \\
    virtual_mailbox_domains=server1.example.com virtual_transport=lmtp:{ONE.address}:{LMTP_PORT} \\
    lmtp_destination_recipient_limit=1
SYSTEMCTL_SKIP_SYSV=1 systemctl enable --now postfix
"""


class Buddies:
    """The cluster, and the mail load on both instances."""

    def __init__(self, cluster: Cluster) -> None:
        """Take over a cluster that is up."""
        self.cluster = cluster
        self.senders: List[MailSender] = []

    def begin(self) -> None:
        """Start the mail load on both instances."""
        self.senders = self.cluster.product.senders(self.connect)
        for sender in self.senders:
            sender.per_second = 1.0
            sender.start()
        self.wait_until("the first messages are accepted", lambda: all(
            sender.receipts for sender in self.senders))

    def end(self) -> None:
        """Wait for a healthy cluster, and verify every acknowledged message."""
        self.wait_until("the cluster is healthy", self.cluster.all_run)
        for sender in self.senders:
            assert sender.finish(60) == 0, sender.refusals[-1:]
        acknowledged = {receipt.message_id for sender in self.senders
                        for receipt in sender.receipts}
        stored = self.cluster.product.look_for(acknowledged, self.cluster.lab, {}, self.connect,
                                               say)
        assert acknowledged <= stored, f"{len(acknowledged - stored)} messages are lost"

    def connect(self, address: str, port: int, timeout: float) -> socket.socket:
        """Connect to a floating address; raises OSError."""
        try:
            return self.cluster.lab.connect(address, port, timeout)
        except LabError as error:
            raise OSError(str(error)) from error

    def run(self, node: str, *argv: str, timeout: float = 60.0, check: bool = True) -> str:
        """Run a command on a node and return what it printed."""
        return self.cluster.lab.execute(node, list(argv), timeout=timeout, check=check).stdout

    def wait_until(self, what: str, condition: Callable[[], object]) -> None:
        """Wait until `condition` returns a true value."""
        self.cluster.wait_until(what, condition)

    def place(self, server: Server) -> str:
        """Return the node on which an instance runs."""
        state = self.cluster.state()
        place = state.only_place(server.resource) if state else None
        assert place is not None, f"{server.name} does not run in one place"
        return place

    def processes(self, node: str, server: Server) -> Set[str]:
        """Return the pids of all processes of an instance on a node."""
        return set(self.run(node, "pgrep", "-f", f"{server.root}/etc/imapd.conf",
                            check=False).split())

    def master(self, node: str, server: Server) -> Set[str]:
        """Return the pid of an instance's master."""
        return self.cluster.product.processes(self.cluster.lab, node, server.unit)

    def move(self, server: Server, node: str) -> None:
        """Switch an instance over to a node."""
        switchover(self.cluster, self.senders, Move(server.name, server.resource, node), say)

    def agent(self, action: str, *, level: int = 0) -> "tuple[int, str]":
        """Call the first instance's agent on its home node; return the exit code and stderr."""
        result = self.cluster.lab.execute(ONE.home, [
            "env", "OCF_ROOT=/usr/lib/ocf", f"OCF_RESOURCE_INSTANCE={ONE.resource}",
            f"OCF_RESKEY_ip={ONE.address}", f"OCF_RESKEY_instance_root={ONE.root}",
            "OCF_RESKEY_CRM_meta_timeout=120000", f"OCF_CHECK_LEVEL={level}", AGENT, action],
              timeout=150, check=False)
        return result.returncode, result.stderr


def say(text: str) -> None:
    """Print progress, which pytest shows after a failure."""
    print(text, file=sys.stderr)


@pytest.fixture(scope="module")
def shared(image: Path) -> Generator[Buddies, None, None]:
    """Return the running cluster, with each instance on its home node."""
    cluster = Cluster(product(), f"t{os.getpid()}-c", SUITE, post_seconds=5.0)
    with keep(cluster.lab):
        cluster.up(say)
        yield Buddies(cluster)


@pytest.fixture
def buddies(shared: Buddies) -> Generator[Buddies, None, None]:
    """Return the cluster under mail load; verify at the end that no mail is lost."""
    shared.begin()
    yield shared
    shared.end()


def test_move_crash_and_stop_do_not_affect_the_buddy(buddies: Buddies) -> None:
    node = TWO.home
    buddies.move(ONE, node)
    master, before = buddies.master(node, TWO), buddies.master(node, ONE)

    # A dead master is recovered in place, and its children are gone with it.
    orphans = buddies.processes(node, ONE)
    buddies.cluster.product.kill(buddies.cluster.lab, node, ONE.unit)
    buddies.wait_until("the killed one is recovered", lambda: buddies.cluster.all_run()
                       and buddies.master(node, ONE) - before)
    assert buddies.place(ONE) == node
    assert not orphans & buddies.processes(node, ONE)
    assert buddies.master(node, TWO) == master

    # A stop ends all processes of one instance, and none of the other.
    role = ["crm_resource", "--resource", ONE.name, "--meta", "--set-parameter", "target-role",
            "--parameter-value"]
    buddies.run(node, *role, "Stopped")
    buddies.wait_until("it has stopped", lambda: not buddies.processes(node, ONE))
    assert buddies.master(node, TWO) == master
    buddies.run(node, *role, "Started")
    buddies.wait_until("both run", buddies.cluster.all_run)
    buddies.cluster.clean_up()

    buddies.move(ONE, ONE.home)
    assert buddies.master(node, TWO) == master
    assert buddies.senders[1].refusals == [], "the other instance's users have noticed"


def test_buddy_runs_both_instances_until_manual_failback(buddies: Buddies) -> None:
    master = buddies.master(TWO.home, TWO)
    fault = node_failure(buddies.cluster, buddies.senders, say)
    assert "alice fenced by bob" in [event.text for event in fault.happenings]
    assert buddies.place(ONE) == buddies.place(TWO) == TWO.home
    assert buddies.master(TWO.home, TWO) == master
    buddies.move(ONE, ONE.home)
    assert buddies.place(ONE) == ONE.home and buddies.place(TWO) == TWO.home


def test_leftovers_of_crash_do_not_block_start(buddies: Buddies) -> None:
    # In maintenance mode the group's disk and address stay, regardless of manual actions.
    maintenance = ["crm_resource", "--resource", ONE.name, "--meta", "--set-parameter",
                   "maintenance", "--parameter-value"]
    buddies.run(ONE.home, *maintenance, "true")
    buddies.wait_until("the cluster is idle", buddies.cluster.is_idle)
    assert buddies.agent("stop")[0] == 0
    assert buddies.processes(ONE.home, ONE) == set()

    # A crash leaves sockets, locks, a pid file, and databases that were not closed.
    assert buddies.agent("start")[0] == 0
    buddies.run(ONE.home, "systemctl", "kill", "--signal=KILL", ONE.unit)
    buddies.wait_until("all processes have exited", lambda: not buddies.processes(ONE.home, ONE))
    assert buddies.run(ONE.home, "find", f"{ONE.root}/data/conf/socket", "-type", "s") != ""
    code, stderr = buddies.agent("start")
    assert code == 0, stderr
    code, stderr = buddies.agent("monitor", level=10)
    assert code == 0, stderr

    assert buddies.agent("stop")[0] == 0
    result = buddies.cluster.lab.execute(ONE.home, [
        "ocf-tester", "-n", ONE.resource, "-o", f"ip={ONE.address}", "-o",
        f"instance_root={ONE.root}", AGENT], timeout=300, check=False)
    assert result.stdout.endswith(f"{AGENT} passed all tests\n"), result.stdout + result.stderr

    buddies.run(ONE.home, *maintenance, "false")
    buddies.run(ONE.home, "crm_resource", "--cleanup", timeout=60)
    buddies.wait_until("it runs again", buddies.cluster.all_run)
    assert buddies.senders[1].refusals == [], "the other instance's users have noticed"


def test_relay_on_the_buddy_delivers_after_a_power_cut_under_a_backlog(shared: Buddies) -> None:
    """The frozen server lets each LMTP session of its buddy's Postfix wait for a reply."""
    lab = shared.cluster.lab
    page = (EXAMPLES.parent / "docs/cyrus-buddies.md").read_text()
    [short_backoff] = re.findall(r"(?s)postconf minimal_backoff_time.*?postfix reload", page)
    for node in (ONE.home, TWO.home):
        sh(lab, node, f"{RELAY}{short_backoff}")
    backlog = Backlog(lab, TWO.home, f"{ONE.users[0]}@server1.example.com", LMTP_PORT)
    backlog.follow_remedy_of_check()
    backlog.deliver_to_frozen(ONE.home, ONE.unit)
    lab.poweroff(ONE.home)
    shared.wait_until("the failover", lambda: shared.cluster.survivor_runs(TWO.home))
    headers = f"grep -rih ^Message-ID: {ONE.root}/data/partition1 --include='*.' || true"
    backlog.deliver_new_message("new", lambda: sh(lab, TWO.home, headers))
