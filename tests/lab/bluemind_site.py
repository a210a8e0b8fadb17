# SPDX-License-Identifier: GPL-2.0-or-later
"""A single server with BlueMind's stand-in, for the tests of `mailha setup`."""

from __future__ import annotations

import contextlib

from bare_machines import ADDRESS, machines
from bluemind.layout import DATA
from bluemind.provision import Provision
from bluemind.releases import COMPANIONS, DEFAULT
from bluemind.units import FIREWALL
from labs import SUITE
from mailserver.recipe import MAIL
from twonode import image, layer
from twonode.lab import LabError
from whole_sites import sh

IPTABLES = layer.Recipe("iptables", ("iptables",))

BACKUP = "/var/backups/bluemind/generation-1"

# The state that BlueMind's packages and its setup wizard leave on a single machine.
INSTALLED = f"""
mount /dev/san-bluemind /mnt
for directory in {' '.join(DATA)}; do cp -a -T /mnt/$directory /var/$directory; done
umount /mnt
# The image has no links for init scripts, so "enable" would fail on them.
export SYSTEMCTL_SKIP_SYSV=1
systemctl enable bluemind.target postfix bm-nginx postgresql {' '.join(COMPANIONS.values())}
echo old >{BACKUP}
touch /etc/bm/bm-eas.disabled
"""

# No wizard has run on a new machine. So it has no firewall script, and none of the roles.
NEW = f"rm {FIREWALL}; touch /etc/bm/bm-milter.disabled /etc/bm/bm-keycloak.disabled"

SYNC_CLIENTS = "systemctl enable bm-cyrus-syncclient@0 bm-cyrus-syncclient@1"


@contextlib.contextmanager
def single_server(*more_layers, version=DEFAULT, address=ADDRESS, **options):
    """Start two machines, with BlueMind's databases on alice."""
    provision = Provision(version, address)

    def install(node, disk):
        provision.node(disk, image.place(SUITE), [layer.place(SUITE, MAIL)])

    with machines("b", install, disks={"bluemind": 1024, "mail": 1024},
                  layers=(MAIL, IPTABLES, *more_layers), **options) as lab:
        provision.fill(lab.execute, "alice")
        lab.execute("alice", ["sh", "-eux"], input=INSTALLED, timeout=120)
        sh(lab, "bob", NEW)
        for node in lab.plan.nodes if provision.release.has_cyrus else ():
            sh(lab, node, SYNC_CLIENTS)
        yield lab


def is_open(lab, port):
    """Return True if a stranger can connect to a port of the floating address."""
    try:
        lab.connect(ADDRESS, port, 1).close()
    except (OSError, LabError):
        return False
    return True


def require_whole_site(lab, node):
    """Assert that the active node has what the single server had."""
    for unit in ("bm-iptables", "bm-pimp", "bm-milter", *COMPANIONS.values()):
        sh(lab, node, f"systemctl is-active {unit}")
    assert sh(lab, node, f"cat {BACKUP}; ls /etc/bm/*.disabled").split() == [
        "old", "/etc/bm/bm-eas.disabled"]
    assert not is_open(lab, 5432)
