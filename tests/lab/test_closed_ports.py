# SPDX-License-Identifier: GPL-2.0-or-later
"""Only the firewall of the single server closes LMTP, and the second machine has no firewall.

Each test builds on the ones before it.
"""

from __future__ import annotations

import pytest

from bare_machines import ADDRESS, set_up_unattended
from journeys import healthy, repeat_until_success
from mailserver.sites import FOR_MANAGED_SHOP, INSTALL, SHOP
from waiting import wait_for
from whole_sites import check, sh, site, words

pytestmark = pytest.mark.weekly

LMTP = 2424
SERVERS = "pgrep --oldest -x master; pgrep --oldest -x dovecot"

PRIVATE_PORT = f"""
printf 'service lmtp {{\\n inet_listener lmtp {{\\n  port = {LMTP}\\n }}\\n}}\\n' \\
    >>/etc/dovecot/local.conf
systemctl restart dovecot; {INSTALL} nftables
nft 'table inet own {{ chain input {{
    type filter hook input priority 0; iif lo accept; tcp dport {LMTP} drop; }}; }}'
nft list ruleset >/etc/nftables.conf; systemctl enable nftables
"""

OLD_TABLE = f"""
sed -i /interfaces/d /etc/mailha/closed-ports; nft flush ruleset
nft 'table inet mailha {{ chain closed_ports {{
    type filter hook prerouting priority -140; ip daddr {ADDRESS} tcp dport {LMTP} drop; }}; }}'
"""
"""Release 1.5.0 closed a port only at the floating address."""


@pytest.fixture(scope="module")
def lab(image):
    with site("cp", FOR_MANAGED_SHOP, SHOP + PRIVATE_PORT) as lab:
        yield lab


def open_addresses(lab):
    addresses = []
    for address in (ADDRESS, *map(lab.plan.address, lab.plan.nodes)):
        try:
            lab.connect(address, LMTP, 3).close()
        except OSError:
            continue
        addresses.append(address)
    return addresses


def test_port_is_closed_at_each_address_after_a_switchover(lab):
    assert set_up_unattended(lab).returncode == 0
    if healthy(lab) == "alice":
        repeat_until_success(lab, "bob", "switchover", "--yes")
    assert sh(lab, "bob", f"head -c 3 </dev/tcp/127.0.0.1/{LMTP}") == "220"
    assert open_addresses(lab) == []
    assert "firewall-" not in words(check(lab, "bob"))


@pytest.mark.parametrize(
    "loss", [OLD_TABLE, "rm /etc/mailha/closed-ports; nft flush ruleset"], ids=["old", "no list"]
)
def test_open_port_is_reported_and_closed_without_a_restart(lab, loss):
    servers = sh(lab, "bob", SERVERS)
    sh(lab, "bob", loss)
    assert lab.plan.address("bob") in open_addresses(lab)
    wait_for("the finding", lambda: f"port {LMTP}" in words(check(lab, "alice")))
    assert set_up_unattended(lab).returncode == 0
    assert open_addresses(lab) == [] and sh(lab, "bob", SERVERS) == servers


def test_table_is_there_after_a_boot_and_a_restart_of_nftables(lab):
    repeat_until_success(lab, "bob", "switchover", "--yes")
    lab.shutdown("bob")
    lab.poweron("bob")
    lab.wait_online()
    for command in ("is-active mailha-closed-ports", "restart nftables", "reload nftables"):
        sh(lab, "bob", f"systemctl {command}")
        wait_for("the table", lambda: str(LMTP) in sh(lab, "bob", "nft list ruleset"))
