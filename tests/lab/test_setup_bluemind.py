# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha setup` and `mailha drill` from two bare machines with BlueMind."""

from __future__ import annotations

import pytest

from bare_machines import answer, answer_until_restart, drill, let_in, machines
from bluemind.layout import DATA, USERS
from bluemind.provision import Provision
from mailserver.recipe import MAIL
from twonode import image as root_image
from conftest import SUITE

pytestmark = pytest.mark.matrix     # test_setup_cyrus covers setup and the drill

# The state that BlueMind's packages and its setup wizard leave on a single machine.
INSTALLED = f"""
mount /dev/san-bluemind /mnt
for directory in {' '.join(DATA)}; do cp -a -T /mnt/$directory /var/$directory; done
umount /mnt
# The image has no links for init scripts, so "enable" would fail on them.
export SYSTEMCTL_SKIP_SYSV=1
systemctl enable bluemind.target postfix bm-nginx postgresql
"""


@pytest.fixture(scope="module")
def lab(mail_layer):
    """Two machines, and BlueMind's databases on alice."""
    provision = Provision()

    def install(node, disk):
        provision.node(disk, root_image.place(SUITE), [mail_layer])

    with machines("b", install, disks={"bluemind": 1024, "mail": 1024},
                  layers=(MAIL,)) as lab:
        provision.fill(lab.execute, "alice")
        lab.execute("alice", ["sh", "-eux"], input=INSTALLED, timeout=120)
        let_in(lab)
        yield lab


def test_setup_creates_a_working_pair(lab):
    answer_until_restart(lab)
    result = answer(lab)
    assert result.returncode == 0 \
        and "BlueMind is running in the cluster, on alice" in result.stdout
    check_result = lab.execute("alice", ["mailha", "check"], timeout=60, check=False)
    assert check_result.returncode == 0, check_result.stdout


def test_drill_loses_no_message(lab):
    drill(lab, USERS[0].email, USERS[0].password)
