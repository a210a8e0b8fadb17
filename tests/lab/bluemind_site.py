# SPDX-License-Identifier: GPL-2.0-or-later
"""A single server with BlueMind's stand-in, for the tests of `mailha setup`."""

from __future__ import annotations

import contextlib

from bare_machines import machines
from bluemind.layout import DATA
from bluemind.provision import Provision
from labs import SUITE
from mailserver.recipe import MAIL
from twonode import image, layer

# The state that BlueMind's packages and its setup wizard leave on a single machine.
INSTALLED = f"""
mount /dev/san-bluemind /mnt
for directory in {' '.join(DATA)}; do cp -a -T /mnt/$directory /var/$directory; done
umount /mnt
# The image has no links for init scripts, so "enable" would fail on them.
export SYSTEMCTL_SKIP_SYSV=1
systemctl enable bluemind.target postfix bm-nginx postgresql
"""


@contextlib.contextmanager
def single_server(*more_layers):
    """Start two machines, with BlueMind's databases on alice."""
    provision = Provision()

    def install(node, disk):
        provision.node(disk, image.place(SUITE), [layer.place(SUITE, MAIL)])

    with machines("b", install, disks={"bluemind": 1024, "mail": 1024},
                  layers=(MAIL, *more_layers)) as lab:
        provision.fill(lab.execute, "alice")
        lab.execute("alice", ["sh", "-eux"], input=INSTALLED, timeout=120)
        yield lab
