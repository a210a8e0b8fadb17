# SPDX-License-Identifier: GPL-2.0-or-later
"""A site with Postfix and Dovecot on machines with their own kernels, for tests of a real DRBD."""

from __future__ import annotations

import contextlib
import threading
from concurrent.futures import ThreadPoolExecutor
from xml.etree import ElementTree

import dovecot_site
from bare_machines import let_in, machines, set_up_unattended
from mailha.steps.state import COMMITTED
from mailserver.recipe import DOVECOT
from mirrored import LONG_PAUSE, LONG_TIMEOUT, disable_throttling, query
from twonode.kernels import Kernels
from waiting import wait_for
from whole_sites import sh, words

USER = "anna@town.example"
MOUNT_POINT, VOLUME = "/var/lib/mailha-disk", "/dev/data/mailha"

AWAITED_AGENTS = ("drbd", "fencing-guard", "config-sync")
"""A task may have to wait for their next monitor."""

SLOWER = 5


@contextlib.contextmanager
def single_server(provision=dovecot_site.package_defaults):
    """Start two machines with a volume group each, and the site on alice."""
    with machines("kd", provision, disks={"mail": 256}, layers=(DOVECOT,), kind=Kernels) as lab:
        lab.execute("alice", ["sh", "-eux"], input=dovecot_site.VIRTUAL, timeout=120)
        for node in lab.plan.nodes:
            # Half of the disk stays free for the tests of `mailha grow`.
            sh(lab, node, "pvcreate --yes --setphysicalvolumesize 128M /dev/ubdb\n"
               "vgcreate data /dev/ubdb")
        yield lab


def set_up(lab, *answers):
    """Make the pair, with a logical volume of each node below DRBD."""
    let_in(lab)
    result = set_up_unattended(lab, "disk.alice: data", "disk.bob: data", *answers, disk="drbd")
    assert result.returncode == 0 and "Dovecot is running in the cluster, on alice" in result.stdout
    assert "DRBD suspends all writes for 120 s" in words(result)
    disable_throttling(lab)


def slow_down_operations(lab):
    """Lengthen the timeouts and most monitor intervals, as for very slow hardware.

    On a busy host, the usual monitors fill a machine's only core. Then they time out during a task,
    and the machine is fenced.
    """
    resources = ElementTree.fromstring(sh(lab, "alice", "cibadmin --query --scope resources"))
    for resource in resources.iterfind(".//primitive[@class='ocf']"):
        names = ["timeout"] if resource.get("type") in AWAITED_AGENTS else ["timeout", "interval"]
        for operation in resource.iter("op"):
            for name in names:
                operation.set(name, f"{SLOWER * int(operation.get(name).removesuffix('s'))}s")
    lab.execute("alice", ["cibadmin", "--modify", "--scope", "resources", "--xml-pipe"], timeout=60,
                input=ElementTree.tostring(resources))
    # `crm_resource --wait` would never end if one of these monitors has once reported "degraded".
    wait_for("the new monitors", lambda: "S_IDLE" in query(
        lab, "alice", "crmadmin --status $(crmadmin --quiet --dc_lookup) 2>&1"),
        timeout=LONG_TIMEOUT, max_pause=LONG_PAUSE)


@contextlib.contextmanager
def slow_operations(lab):
    """Slow the operations down as soon as the setup within this block has loaded them.

    On a slow host, the usual monitors time out before the site's first start has ended.
    """
    has_ended = threading.Event()
    loaded = f"test -e {COMMITTED} && cibadmin --query --scope resources | grep -w group"

    def slow_down_when_loaded():
        while not query(lab, "alice", loaded):
            if has_ended.wait(LONG_PAUSE) and not query(lab, "alice", loaded):
                return
        disable_throttling(lab)
        slow_down_operations(lab)

    with ThreadPoolExecutor(1) as pool:
        job = pool.submit(slow_down_when_loaded)
        try:
            yield
        finally:
            has_ended.set()
        job.result()


def shows(lab, node, script, text):
    wait_for(f"'{text}' on {node}", lambda: text in query(lab, node, script), timeout=LONG_TIMEOUT,
             max_pause=LONG_PAUSE)


def volumes(lab):
    """Return the size of each node's logical volume, in MiB."""
    return [int(sh(lab, node, f"blockdev --getsize64 {VOLUME}")) >> 20 for node in lab.plan.nodes]


def file_system(lab, node):
    """Return the size of the file system as df shows it, in MiB."""
    return int(sh(lab, node, f"df -m --output=size {MOUNT_POINT}").split()[-1])
