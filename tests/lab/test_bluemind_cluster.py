# SPDX-License-Identifier: GPL-2.0-or-later
"""The example's BlueMind cluster: updates of both nodes, in the right and in a wrong order.

All tests share one cluster, and each builds on the previous one. Mail arrives by SMTP all the time.
At the end, every acknowledged message is read by IMAP.
"""

from __future__ import annotations

import os
import socket
import sys
import time
from pathlib import Path
from typing import Dict, Generator, List, Optional
from xml.etree import ElementTree

import pytest
import runbooks
from conftest import SUITE, keep
from waiting import wait_for

from bluemind import packages
from bluemind.layout import DATA
from bluemind.releases import DEFAULT, RELEASES
from bluemind.standin import core, installed
from failover import faults
from failover.cluster import Cluster
from failover.product import places
from failover.products.bluemind import SERVICES, BlueMind, ReplicatedBlueMind
from twonode.lab import LabError

pytestmark = [pytest.mark.each_debian, pytest.mark.release]

FIRMWARE_SECONDS = 5.0

LIMIT = 240.0
"""Seconds for a switchover: fourteen mounts and twenty services, one after the other."""

# The installed version is the only package source. The last line answers apt's question.
SUBSCRIBE = f"""
for repository in /{packages.CACHE}/*; do
    cd $repository
    {packages.INDEX}
done
: >/etc/apt/sources.list
echo '{installed.subscription(DEFAULT).strip()}' >{installed.SUBSCRIPTION}
echo 'APT::Get::Assume-Yes "true";' >/etc/apt/apt.conf.d/90yes
"""


class Site:
    """The cluster, and the administrator's actions."""

    def __init__(self, cluster: Cluster) -> None:
        """Take over a running cluster, and start the mail load."""
        self.cluster = cluster
        self.lab = cluster.lab
        [self.sender] = cluster.product.senders(self._connect)
        self.sender.per_second = 1.0       # each keeps five processes busy
        self.sender.start()

    @property
    def active(self) -> str:
        """The node on which BlueMind runs. Waits for the end of a recovery."""
        def query() -> Optional[str]:
            state = self.cluster.state()
            return state.only_place(SERVICES) if state is not None else None

        return self.cluster.wait_until("BlueMind runs in one place", query) or ""

    @property
    def standby(self) -> str:
        """The other node."""
        return next(node for node in self.cluster.nodes if node != self.active)

    def sh(self, node: str, script: str, *, check: bool = True) -> str:
        """Run a shell script on a node and return what it printed."""
        result = self.lab.execute(node, ["/bin/sh", "-ec", script], timeout=LIMIT, check=check)
        return result.stdout

    def run_runbook(self, block: str, *, on: str, **words: str) -> str:
        """Run the commands of a runbook on a node. block, words: see runbooks.run."""
        return runbooks.run(self.lab, on, block, **words)

    def version(self, node: str) -> str:
        """Return the version of BlueMind's packages on a node."""
        return self.sh(node, "dpkg-query -W -f '${Version}' bm-core").partition("-")[0]

    def all_run(self, on: str) -> None:
        """Wait until everything runs on a node, with both nodes there and no failure left."""
        self.cluster.wait_until(f"everything runs on {on}",
                                lambda: self.cluster.all_run(on), timeout=LIMIT)

    def mail_is_accepted(self) -> None:
        """Wait until the next message is accepted."""
        now = time.time()
        wait_for("mail", lambda: self.sender.acknowledged_since(now))

    def failures(self) -> Dict[str, str]:
        """Return the reason of each failed operation that crm_mon lists, by operation and node."""
        root = ElementTree.fromstring(
            self.sh(self.cluster.running_nodes()[0], "crm_mon -1 --output-as=xml"))
        return {f"{failure.get('op_key')} {failure.get('node')} {failure.get('exitcode')}":
                str(failure.get("exitreason")) for failure in root.iter("failure")}

    def _connect(self, address: str, port: int, timeout: float) -> socket.socket:
        try:
            return self.lab.connect(address, port, timeout)
        except LabError as error:
            raise OSError(str(error)) from error


@pytest.fixture(scope="module")
def site(image: Path) -> Generator[Site, None, None]:
    """Return the BlueMind cluster under mail load; verify at the end that no mail is lost."""
    cluster = Cluster(ReplicatedBlueMind(), f"t{os.getpid()}-m", SUITE,
                      post_seconds=FIRMWARE_SECONDS)
    with keep(cluster.lab):
        cluster.up(lambda line: print(line, file=sys.stderr))
        site = Site(cluster)
        for node in cluster.nodes:
            site.sh(node, SUBSCRIBE)
        site.mail_is_accepted()
        yield site
        waiting = site.sender.finish(60)
        assert waiting == 0, site.sender.refusals[-1:]
        acknowledged = {receipt.message_id for receipt in site.sender.receipts}
        state = cluster.state()
        stored = cluster.product.look_for(acknowledged, cluster.lab,
                                          places(state.active if state else {}), site._connect,
                                          lambda line: print(line, file=sys.stderr))
        assert len(acknowledged - stored) == 0, "acknowledged messages are lost"


# -- the standby --------------------------------------------------------------------------------

PROGRAMS = ("pgrep -af '[b]luemind-standin/run|[c]yrmaster|[p]ostgres|[p]ostfix|[n]ginx' | "
            "grep -Ev 'influxdb|memcached' || :")
"""Lists what only the cluster may start. It does not run the last two, which use no shared data."""


def below_the_mount_points(site: Site, node: str) -> str:
    """List the files below the mount points on the standby's system disk."""
    return site.sh(node, f"cd /var; find {' '.join(DATA)} /srv/bluemind -printf '%p %y %T@\\n'")


def test_update_on_standby_starts_and_writes_nothing(site: Site) -> None:
    """BlueMind's packages start it from a dpkg trigger, from each package, and from scriptlets."""
    standby = site.standby
    site.run_runbook("update-bluemind.guards", on=standby)
    before = below_the_mount_points(site, standby)
    # Reinstall the same packages: their scripts do the same, and the nodes stay equal.
    site.sh(standby, f"dpkg -i /var/cache/bluemind/{site.version(standby)}/*.deb")
    site.sh(standby, "dpkg-trigger --by-package=bm-node bluemindtarget; "
                     "dpkg --triggers-only --pending")
    site.sh(standby, "/usr/share/bluemind-standin/rpm-scriptlets")
    site.sh(standby, "systemctl start bluemind.target postfix postgresql")
    assert site.sh(standby, "dpkg --audit; " + PROGRAMS) == ""
    assert below_the_mount_points(site, standby) == before
    output = site.sh(standby, "mailha guards show")
    for unit in ("bm-core.service", "bm-ysnp.service", "bm-cyrus-imapd.service"):
        assert unit in output
    site.mail_is_accepted()


# -- the procedure of the man page --------------------------------------------------------------

WRITTEN_BY_WIZARD = "/etc/bm/local/lab.ini"


def ask_core(site: Site, request: str) -> None:
    """Send bm-core a request of the administration console or of the setup wizard."""
    site.sh(site.active,
            f"curl -sf -X POST 'http://127.0.0.1:{core.STATE_PORT}{core.API}/{request}'")


def update(site: Site, version: str) -> None:
    """Follow the update procedure. The console changes the repository of the active node only."""
    active, standby = site.active, site.standby
    assert "partition with quorum" in site.run_runbook("night.look", on=active)
    ask_core(site, f"subscription/_version?version={version}")
    if site.version(active) == site.version(standby):
        site.run_runbook("update-bluemind.push", on=active)
    else:
        assert "packages differ" in site.sh(active, "! mailha sync push 2>&1")
        site.lab.copy_in(standby, installed.SUBSCRIPTION, installed.subscription(version).encode())
    assert site.sh(standby, f"cat {installed.SUBSCRIPTION}") == installed.subscription(version)
    site.run_runbook("update-bluemind.guards", on=standby)
    site.run_runbook("hands.off", on=active)
    site.run_runbook("update-bluemind.pause", on=active)
    before = below_the_mount_points(site, standby)
    for node in (standby, active):
        site.run_runbook("update-bluemind.packages", on=node)
        assert site.run_runbook("update-bluemind.audit", on=node) == ""
        site.run_runbook("update-bluemind.disable", on=node)
        assert site.version(node) == version
        assert site.sh(node, "systemctl is-enabled bluemind.target bm-core", check=False).split() \
            == ["disabled", "enabled"]
    assert site.sh(standby, PROGRAMS) == ""
    assert below_the_mount_points(site, standby) == before
    site.run_runbook("update-bluemind.accept", on=active)
    site.run_runbook("update-bluemind.restart", on=active)
    query_state = runbooks.script("update-bluemind.state")
    wait_for("the upgrade to be due",
             lambda: "UPGRADE" in site.sh(active, query_state, check=False))
    ask_core(site, "_upgrade")
    ask_core(site, "version")
    site.sh(active, f"echo {version} >{WRITTEN_BY_WIZARD}")
    assert "CORE_STATE_RUNNING" in site.run_runbook("update-bluemind.state", on=active)
    assert site.run_runbook("update-bluemind.versions", on=active) == site.run_runbook(
        "update-bluemind.versions", on=standby)
    site.run_runbook("update-bluemind.resume", on=active)
    site.run_runbook("hands.on", on=active)
    site.all_run(active)
    # Failures are tolerated here, because a BMC may respond too late on a busy machine.
    assert "bluemind_services" in site.run_runbook("night.look", on=active)
    site.mail_is_accepted()
    wait_for("the wizard's file on the standby", lambda: version in site.sh(
        standby, f"cat {WRITTEN_BY_WIZARD}", check=False), timeout=LIMIT)
    # Until the record is written, the other node would need an approval.
    wait_for("the record of what runs", lambda: version in site.sh(
        active, "cat /var/spool/bm-docs/.mailha-last-run"), timeout=LIMIT)


def newer(site: Site) -> List[str]:
    """Return the next build of the release, and the next release."""
    product = site.cluster.product
    assert isinstance(product, BlueMind)
    return RELEASES[product.release].successors()


@pytest.mark.release
def test_update_to_new_build(site: Site) -> None:
    update(site, newer(site)[0])
    # The last step of the procedure. The other node needs no approval of its own.
    active, standby = site.active, site.standby
    site.sh(active, "mailha switchover --yes")
    site.all_run(standby)
    assert "CORE_STATE_RUNNING" in site.run_runbook("update-bluemind.state", on=standby)
    site.mail_is_accepted()


@pytest.mark.release
def test_unapproved_release_on_standby_is_refused(site: Site) -> None:
    """The wrong order: update one node, give no approval, and switch over at once."""
    active, standby = site.active, site.standby
    site.sh(standby, f"dpkg -i /var/cache/bluemind/{newer(site)[1]}/*.deb")
    site.run_runbook("maintenance.prefer", on=active, page="mailha-bluemind", alice=standby)
    site.sh(active, "crm_resource --wait")
    wait_for("the refusal", lambda: [
        reason for operation, reason in site.failures().items()
        if operation.startswith(f"{SERVICES}_start") and operation.endswith(f"{standby} 5")
        # Pacemaker keeps 128 characters of a reason; the log has the remedy.
        and "newer release" in reason], timeout=LIMIT)
    assert "mailha accept-version" in site.sh(standby, "journalctl --no-pager -b")
    site.run_runbook("maintenance.clear", on=active, page="mailha-bluemind")
    wait_for("BlueMind on the first node", lambda: _runs(site, active), timeout=LIMIT)
    site.mail_is_accepted()
    site.sh(active, f"crm_resource --cleanup -r {SERVICES} --node {standby}")
    site.all_run(active)


def _runs(site: Site, node: str) -> bool:
    state = site.cluster.state()
    return state is not None and state.only_place(SERVICES) == node


@pytest.mark.release
def test_update_to_new_release(site: Site) -> None:
    update(site, newer(site)[1])


# -- faults -------------------------------------------------------------------------------------

def test_killed_cyrus_is_recovered(site: Site) -> None:
    faults.resource_failure(site.cluster, [site.sender], "bm-cyrus-imapd", print)


def test_failover_after_power_loss_with_new_release(site: Site) -> None:
    survivor = site.standby
    faults.node_failure(site.cluster, [site.sender], print)
    assert site.active == survivor
