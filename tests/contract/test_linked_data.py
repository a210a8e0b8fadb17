# SPDX-License-Identifier: GPL-2.0-or-later
"""A real Cyrus whose packaged directories are symbolic links, from the refusal to the standby."""

import os

import pytest
from two_machines import AGENTS, LIBRARY

from mailha.common import errors
from mailha.services import contents
from mailha.site.directories import originals
from mailha.steps import configuration, volumes
from mailha.tasks.setup.disk_questions import MOUNT_POINT
from mailha.tasks.setup.steps import transfer
from mailserver import recipe
from twonode import layer

pytestmark = pytest.mark.weekly

SITE_MOUNTS = f"OCF_ROOT=/usr/lib/ocf OCF_RESOURCE_INSTANCE=mounts {AGENTS}/site-mounts"

FINDINGS = f"""cd {LIBRARY}/..; python3 -c "
import time
from mailha.agent.declaration import Call
from mailha.node.machine import Machine
from mailha.products.cyrus import validation
from mailha.products.cyrus.agent import AGENT
call = Call(AGENT, 'start', dict(OCF_RESOURCE_INSTANCE='cyrus'), time.monotonic)
print(*validation.CyrusValidation(call, Machine()).configuration())"
"""


@pytest.fixture
def machine_layers():
    return [layer.ensure(os.environ.get("LAB_SUITE", "bookworm"), recipe.MAIL, print)]


def test_link_in_place_of_a_bind_mount_works_on_both_nodes(machines):
    alice, disk = machines.alice, machines.add_disk()
    alice.sh("""sed -i -E '/^\\s*(nntp|http)\\s/d' /etc/cyrus.conf
mkdir /data; mv /var/lib/cyrus /data/lib; ln -s ../../data/lib /var/lib/cyrus
mv /var/spool/cyrus /data/spool; echo mail >/data/spool/message
mkdir /var/spool/cyrus; mount --bind /data/spool /var/spool/cyrus""")
    with pytest.raises(errors.Failed, match="replace the bind mount with a symbolic link"):
        machines.plan(disk)
    alice.sh("umount /var/spool/cyrus; rmdir /var/spool/cyrus; ln -s /data/spool /var/spool/cyrus")

    pair = machines.plan(disk, stays=["/var/lib/mysql"])
    volumes.FormatDisk(pair, pair.site.volumes[0], "id", journal_data=False).apply()
    transfer.FirstCopy(pair, transfer.CopyState()).apply()
    assert configuration.copy(pair, pair.site.contents) == ""
    alice.node.call(originals.set_aside, directories=["/data"])
    for host in machines.hosts:
        host.write(contents.FILE, pair.site.contents.to_json())
        assert host.sh("ls /var/spool/cyrus/") == "", "dpkg would replace a dangling link"
        assert "is not a mount point" in host.sh(FINDINGS)
        host.sh(f"mkdir -p {MOUNT_POINT}; mount {disk} {MOUNT_POINT}; {SITE_MOUNTS} start")
        assert (host.sh(FINDINGS), host.sh("cat /var/spool/cyrus/message")) == ("", "mail")
        host.sh("mkdir /root/mail; rm -rf /data/spool/mail; ln -s /root/mail /data/spool")
        assert "/var/spool/cyrus/mail (resolves to /root/mail)" in host.sh(FINDINGS)
        host.sh("rm /data/spool/mail")
        host.sh(f"{SITE_MOUNTS} stop; umount {MOUNT_POINT}")
