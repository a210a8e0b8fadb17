# SPDX-License-Identifier: GPL-2.0-or-later
"""Kopano's single server on machines with Ubuntu's shape, whose administrator uses sudo."""

from __future__ import annotations

import contextlib
import json

import kept_addresses
import newer_packages
from bare_machines import let_in, machines
from kept_addresses import BOTH, NEW
from kopano import single
from mailserver import ubuntu
from twonode.lab import Lab
from twonode.plan import FIRST_NODE_NUMBER, INTERCONNECT, LAN
from whole_sites import check, sh

ALICE = LAN.address(FIRST_NODE_NUMBER)

# As docs/install.md asks.
FIREWALL = f"""
ufw allow 22,25,143,587/tcp
for peer in {ALICE} {NEW} {INTERCONNECT.address(0)}/24; do
    ufw allow proto udp from $peer to any port 5405,5406
done
ufw --force enable
"""


class SudoLab(Lab):
    """A lab in which the administrator calls mailha from his home directory, through sudo."""

    mailha = (
        *("setpriv", "--reuid", ubuntu.ADMINISTRATOR, "--regid", ubuntu.ADMINISTRATOR),
        *("--init-groups", "--reset-env", "sh", "-c", 'cd && exec sudo mailha "$@"', "sh"),
    )

    def execute(self, node, argv, **options):
        if argv[0] == "mailha":
            argv = [*self.mailha, *argv[1:]]
        return super().execute(node, argv, **options)


@contextlib.contextmanager
def single_server():
    """Start two machines. bob serves the mail at two addresses."""

    def provision(node, disk):
        single.provisioner(ubuntu.SUITE, ubuntu.RECIPE)(node, disk)
        ubuntu.provisioner({"alice": [ALICE], "bob": BOTH})(node, disk)

    disks = {"mail": 512, "more": 64, **single.DISKS}
    with machines(
        "k", provision, disks=disks, layers=(ubuntu.RECIPE,), kind=SudoLab, suite=ubuntu.SUITE
    ) as lab:
        for node in lab.plan.nodes:
            sh(lab, node, FIREWALL)
        sh(lab, "bob", single.SCRIPT + kept_addresses.POSTFIX)
        let_in(lab)
        yield lab


def configure_network(lab, *addresses):
    """Write bob's addresses for its next boot, and give its name the first one."""
    text = ubuntu.netplan(lab.plan.number("bob"), addresses)
    lab.copy_in("bob", ubuntu.NETPLAN, text.encode(), 0o600)
    sh(lab, "alice", f"sed -i 's/.* bob$/{addresses[0]} bob/' /etc/hosts {ubuntu.HOSTS_TEMPLATE}")


def upgrade_unattended(lab, node, package):
    """Let unattended-upgrades install a newer build. As on Ubuntu, needrestart does not ask."""
    newer_packages.add_repository(lab)
    newer_packages.publish(lab, package, nodes=[node])
    lab.copy_in(node, "/etc/needrestart/conf.d/ubuntu.conf", b"$nrconf{restart} = 'a';\n")
    origins = b'Unattended-Upgrade::Origins-Pattern { "origin=*"; };\n'
    lab.copy_in(node, "/etc/apt/apt.conf.d/52lab", origins)
    print(sh(lab, node, "apt-get update; unattended-upgrade --verbose"))


def invocations(lab, node, *units):
    """Return a text that changes when one of the units is restarted."""
    return sh(lab, node, f"systemctl show --property=Id,InvocationID {' '.join(units)}")


def findings(lab, name):
    """Return the findings of `mailha check` that have a name."""
    report = json.loads(check(lab, "alice", "--json").stdout)
    return [finding for finding in report["findings"] if finding["check"] == name]
