# SPDX-License-Identifier: GPL-2.0-or-later
"""The example's cluster under mail load, for tests that inject faults.

All tests share one cluster. Each test begins with a healthy cluster that accepts mail. It ends when
the cluster is healthy again and no acknowledged message is lost; see begin() and end().
"""

from __future__ import annotations

import re
import socket
import time
from pathlib import Path
from typing import Callable, Dict, List, Optional
from xml.etree import ElementTree

import runbooks
from cluster_view import ClusterView
from failover import configuration
from failover.cluster import Cluster
from failover.mail import MailSender
from failover.products import kopano
from failover.products.kopano import DATABASE, KOPANO, Kopano
from twonode.lab import LabError

FIRMWARE_SECONDS = 5.0
"""A node must not be back before the fencing that killed it has returned; that takes about 3 s."""

MESSAGES_PER_SECOND = 2.0
"""A low rate, because sending, storing and reading share the cores with the cluster."""

DEEP_INTERVAL = 8
"""Seconds between two monitors of depth 10; tests wait for them."""

EXAMPLES = Path(__file__).resolve().parents[2] / "examples"

SET_ASIDE = "/var/lib/kopano/.before-restore-* /var/lib/mysql/lost+found/.before-restore-*"
"""Where a restore leaves the previous data."""

SECTIONS = ("crm_config", "constraints", "resources", "rsc_defaults", "op_defaults")
"""The CIB sections that a test may change. end() restores them in this order, because a constraint
must be removed before its resource.
"""


class ServingCluster(ClusterView):
    """The cluster, its mail load, and the administrator's actions.

    spoilt: True if it was not seen healthy since its creation, or since the last test began.
    """

    def __init__(self, name: str, suite: str) -> None:
        """Describe the cluster; `up` creates it.

        name, suite: see twonode.lab.Lab.
        """
        cluster = Cluster(Kopano(), name, suite, post_seconds=FIRMWARE_SECONDS)
        cluster.text, changed = re.subn(
            r"op monitor interval=\d+s (timeout=\d+s OCF_CHECK_LEVEL=10)",
            rf"op monitor interval={DEEP_INTERVAL}s \1", cluster.text)
        assert changed, "the example has no monitor of depth 10"
        super().__init__(cluster)
        self.spoilt = True
        self._original: Dict[str, str] = {}
        self._sender: Optional[MailSender] = None
        self._forgotten = 0.0

    # -- from test to test --------------------------------------------------------------------

    def up(self, say: Callable[[str], None]) -> None:
        """Bring it up, with everything running."""
        self.cluster.up(say)
        self._original = self._sections()
        self.spoilt = False

    def begin(self) -> None:
        """Start the mail load, and wait until the first message is accepted."""
        self.spoilt = True
        self.began = time.time()
        self._forgotten = 0.0
        [sender] = self.cluster.product.senders(self._connect)
        sender.per_second = MESSAGES_PER_SECOND
        sender.start()
        self._sender = sender
        self.wait_until("the first message is accepted", lambda: bool(sender.receipts))

    def end(self) -> None:
        """Undo the test's changes, wait for a healthy cluster, and verify all mail.

        Raises failover.cluster.NotInTime, and AssertionError if mail is lost.
        """
        self._restore_machines()
        if self._restore_configuration():
            self.wait_until_idle()
        self.wait_until("the cluster is healthy again", self._is_healthy)
        self._verify_mail()
        self.spoilt = False

    def _restore_machines(self) -> None:
        status = self.lab.status()["nodes"]
        for node, facts in status.items():
            for link in facts["cut"]:
                self.lab.heal(node, link)
            if not facts["bmc_present"]:
                self.lab.bmc_on(node)
            if facts["ipmi_suspended"]:
                self.lab.resume_ipmi(node)
            if facts["power"] == "off":
                self.lab.poweron(node)
        self.lab.wait_online()
        for node in self.nodes_in_state("standby"):
            self.run("crm_standby", "-N", node, "-D")

    def _restore_configuration(self) -> bool:
        """Restore the CIB; return True if the test had changed it."""
        now = self._sections()
        changed = [section for section in SECTIONS
                   if section in self._original and now.get(section) != self._original[section]]
        for section in changed:
            self.run("cibadmin", "--replace", "--scope", section, "--xml-pipe",
                     input=self._original[section])
        return bool(changed)

    def _sections(self) -> Dict[str, str]:
        """Return the text of each section of the configuration."""
        root = ElementTree.fromstring(self.run("cibadmin", "--query", "--scope", "configuration"))
        texts = {}
        for section in root:
            if section.tag not in SECTIONS:
                continue
            for values in section.iter("cluster_property_set"):
                for pair in list(values):
                    # Every cleanup stores its time in this property.
                    if pair.get("name") == "last-lrm-refresh":
                        values.remove(pair)
            texts[section.tag] = ElementTree.tostring(section, encoding="unicode")
        return texts

    def _is_healthy(self) -> bool:
        state = self.cluster.all_run()
        if state is None or not self.idle():
            return False
        if state.failures:
            self.clean_up()
        return state.failures == 0

    def _verify_mail(self) -> None:
        sender = self.sender
        waiting = sender.finish(60)
        assert waiting == 0, f"{waiting} messages are unsent; last reply: {sender.refusals[-1:]}"
        acknowledged = {receipt.message_id for receipt in sender.receipts
                        if receipt.when >= self._forgotten}
        node = self.place_of(DATABASE)
        lost = acknowledged - kopano.in_database(self.lab, node)
        assert not lost, f"{len(lost)} acknowledged messages are not in the database"
        read = kopano.by_pop3(self._connect)
        unreadable = acknowledged - read
        assert not unreadable, f"{len(unreadable)} acknowledged messages cannot be read"
        # The next test need not read these messages again.
        self.run("mariadb", "-e", "DELETE FROM kopano.messages", node=node)

    # -- mail ---------------------------------------------------------------------------------

    @property
    def sender(self) -> MailSender:
        """The client that sends the mail of this test."""
        assert self._sender is not None
        return self._sender

    def refused(self, since: float = 0.0) -> List[str]:
        """Return why messages were not accepted at the first attempt, since a given time."""
        return [why for when, why in list(self.sender.refusals) if when >= since]

    def mail_is_accepted(self) -> None:
        """Wait until the next message is accepted."""
        now = time.time()
        self.wait_until("mail is accepted", lambda: self.sender.acknowledged_since(now))

    def _connect(self, address: str, port: int, timeout: float) -> socket.socket:
        try:
            return self.lab.connect(address, port, timeout)
        except LabError as error:
            # This happens only after a failed test, when the lab ends before the client.
            raise OSError(str(error)) from error

    def forget_mail(self) -> None:
        """Stop expecting the messages accepted so far, because a backup does not have them."""
        self._forgotten = time.time()

    # -- what an administrator does -----------------------------------------------------------

    def run_runbook(self, block: str, *, on: str, **words: str) -> str:
        """Run the commands of a runbook on a node, and return their output.

        block, words: see runbooks.run.
        """
        return runbooks.run(self.lab, on, block, **words)

    def kill(self, node: str, *programs: str) -> None:
        """Kill every process of the programs with signal 9."""
        self.run("killall", "-9", *programs, node=node)

    def set_property(self, name: str, value: str) -> None:
        """Set a property of the cluster."""
        self.run("crm_attribute", "--name", name, "--update", value)

    def set_parameter(self, resource: str, name: str, value: str) -> None:
        """Set a parameter of a resource."""
        self.run("crm_resource", "-r", resource, "--set-parameter", name,
                 "--parameter-value", value)

    def set_meta(self, resource: str, name: str, value: str) -> None:
        """Set a meta-attribute of a resource."""
        self.run("crm_resource", "-r", resource, "--meta", "--set-parameter", name,
                 "--parameter-value", value)

    def disable_deep_monitor(self) -> None:
        """Disable Kopano's monitor of depth 10.

        A failure counts twice if both monitors detect it before the recovery begins.
        """
        path = f"//op[@name='monitor'][@interval='{DEEP_INTERVAL}s']"
        element = ElementTree.fromstring(self.run("cibadmin", "--query", "--xpath", path))
        self.run("cibadmin", "--modify", "--xml-text",
                 f'<op id="{element.get("id")}" enabled="false"/>')
        self.wait_until_idle()

    def clean_up(self) -> None:
        """Clear all failures."""
        self.run("crm_resource", "--cleanup")

    def load(self, path: str) -> None:
        """Load an example file into the CIB, with the lab's addresses and intervals.

        path: relative to examples/.
        """
        text = configuration.adapt((EXAMPLES / path).read_text(), self.lab.plan,
                                   self.cluster.product.differences)
        self.run("crm", "-F", "configure", "load", "update", "-", input=text, timeout=120)

    def bring_to(self, node: str) -> None:
        """Move both groups to a node, and wait until it accepts mail."""
        state = self.state()
        groups = [group for group, member in (("mysql", DATABASE), ("kopano", KOPANO))
                  if state.only_place(member) != node]
        if not groups:
            return
        # The other group follows.
        self.run("crm_resource", "-r", groups[-1], "--move", "--node", node)
        self.wait_until(f"everything runs on {node}", lambda: self.cluster.all_run(node))
        self.run("crm_resource", "-r", groups[-1], "--clear")
        self.wait_until_idle()
        self.mail_is_accepted()
