# SPDX-License-Identifier: GPL-2.0-or-later
"""Stages for a pair of drbd_pair.py: a disk below DRBD dies, and the advice of status is followed.

Each stage begins and ends with two good copies on VOLUME, but the mail may move.
"""

from __future__ import annotations

import json
import re

import runbooks
from drbd_pair import VOLUME, shows
from mirrored import LONG_PAUSE, LONG_TIMEOUT, active, other, query, task, wait_for_both_copies
from waiting import wait_for
from whole_sites import sh, words

RESOURCE = "/etc/drbd.d/mail.res"

FAIL = f"""dmsetup load {VOLUME} --table "0 $(blockdev --getsz {VOLUME}) error"
dmsetup resume {VOLUME}"""
"""Makes each read and write fail. DRBD notices that with the next message."""

BLANK = f"drbdadm detach mail; blkdiscard --force --zeroout {VOLUME}"

SPARE = "/var/tmp/spare-disk"


def replace_disk_of_standby(lab, traffic):
    """The standby's disk fails, and the new one is a plain device with another name."""
    node = wait_for_both_copies(lab)
    standby, started = other(lab, node), _start_of_mail(lab, node)
    size = int(sh(lab, standby, f"blockdev --getsize64 {VOLUME}"))
    _fail(lab, standby)
    command = _advice(lab, f"{VOLUME} on {standby} is dead or new", r"mailha replace .*")
    spare = sh(lab, standby, f"truncate -s {size - 4096} {SPARE}; losetup --find --show {SPARE}")
    for device, refusal in (
        ("/dev/ubda", "is in use by"),
        ("/dev/ubdb", "holds LVM2_member"),
        (spare, "specify a larger disk"),
    ):
        assert refusal in words(_follow(lab, node, command, device))
    wrong_node = command.replace(standby, node)
    assert "may have the only good copy" in words(_follow(lab, node, wrong_node, VOLUME))
    sh(lab, standby, f"truncate -s {size} {SPARE}; losetup -c {spare}; mkswap {spare}")
    sh(lab, standby, f"dmsetup create user --table '0 8 linear {spare} 0'")
    assert "is in use by" in words(_follow(lab, node, command, spare))
    sh(lab, standby, "dmsetup remove --retry user")
    assert "nothing was changed" in words(_follow(lab, node, command, spare, answer="yes\n"))
    _require_replaced(lab, _follow(lab, node, command, spare, answer=f"{spare}\n"), standby, spare)
    assert not query(lab, standby, f"grep -rl {VOLUME} /var/lib/drbd /etc/mailha")
    traffic.flows("with the new disk")

    sh(lab, standby, "drbdadm detach mail")
    sh(lab, standby, _advice(lab, f"{spare} on {standby} is only detached", r"drbdadm adjust \w+"))
    wait_for_both_copies(lab)

    # A disk that still works is replaced, too. The volume's extents hold the old metadata.
    sh(lab, standby, f"drbdadm detach mail; lvremove --yes {VOLUME}")
    _require_replaced(lab, _follow(lab, standby, command, "data"), standby, VOLUME)
    sh(lab, standby, f"losetup --detach {spare}; rm {SPARE}")
    assert _start_of_mail(lab, node) == started


def replace_disk_of_active_node(lab, traffic):
    """The active node's disk fails, and the new one is in a volume group."""
    node = wait_for_both_copies(lab)
    _fail(lab, node)
    traffic.flows("without the active node's disk")
    command = _advice(lab, f"{VOLUME} on {node} is dead or new", r"mailha replace .*")
    sh(lab, node, f"lvremove --yes {VOLUME}")
    _require_replaced(lab, _follow(lab, node, command, "data"), node, VOLUME)
    traffic.flows("with the new disk")


def replace_disk_after_reboot(lab, traffic):
    """The standby boots with an empty disk, so that Pacemaker cannot start DRBD there."""
    node = wait_for_both_copies(lab)
    standby, started = other(lab, node), _start_of_mail(lab, node)
    sh(lab, standby, BLANK)
    lab.shutdown(standby)
    lab.poweron(standby)
    shows(lab, node, "crm_mon -1", "failed to attach")
    command = _advice(lab, f"{VOLUME} on {standby} is dead or new", r"mailha replace .*")
    result = _follow(lab, node, command, VOLUME, answer=f"{VOLUME}\n")
    _require_replaced(lab, result, standby, VOLUME)
    traffic.flows("with the new disk")
    assert _start_of_mail(lab, node) == started


def replace_disk_by_hand(lab, traffic):
    """The standby gets an empty disk, and the runbook brings it into the mirror."""
    standby = other(lab, wait_for_both_copies(lab))
    sh(lab, standby, BLANK)
    runbooks.run(lab, standby, "replace.disk")
    wait_for_both_copies(lab)
    traffic.flows("with the new disk")


def _fail(lab, node):
    sh(lab, node, FAIL)
    shows(lab, node, "drbdadm dstate mail | cut -d / -f 1", "Diskless")


def _start_of_mail(lab, node):
    return sh(lab, node, "systemctl show --property=ActiveEnterTimestampMonotonic dovecot")


def _advice(lab, found, pattern):
    """Wait until status reports a problem, and return the command in its remedy."""
    remedies = []

    def is_reported():
        report = query(lab, active(lab) or "alice", "mailha status --probe --json")
        for finding in json.loads(report or "{}").get("findings", []):
            if found in finding["found"]:
                remedies.append(finding["remedy"])
        return remedies

    wait_for(f"'{found}'", is_reported, timeout=LONG_TIMEOUT, max_pause=LONG_PAUSE)
    return re.search(pattern, remedies[0])[0]


def _follow(lab, node, command, device, answer=""):
    return task(lab, node, *command.replace("DEVICE", device).split()[1:], "--yes", answer=answer)


def _require_replaced(lab, result, node, device):
    assert result.returncode == 0 and "DRBD: both copies are up to date" in result.stdout
    assert sh(lab, node, "drbdadm sh-ll-dev mail") == device
    assert sh(lab, "alice", f"cat {RESOURCE}") == sh(lab, "bob", f"cat {RESOURCE}")
    wait_for_both_copies(lab)
