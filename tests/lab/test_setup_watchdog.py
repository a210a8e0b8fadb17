# SPDX-License-Identifier: GPL-2.0-or-later
"""Setup turns the watchdog on in a running pair: a dead watchdog, interruptions, and sbd's disk."""

from __future__ import annotations

import time

import pytest

from bare_machines import set_up_unattended
from mirrored import active, other, task
from waiting import wait_for
from watchdog_setup import (HANDED_OVER, WITH_WITNESS, change, follow, has_sbd, messages, mounted,
                            plug_in, prepare_witness, pull_plug, resets, shop, wait_for_both,
                            write_answers)
from whole_sites import check, sh, succeeds, words

pytestmark = [pytest.mark.weekly, pytest.mark.timeout(3600)]

CONFIGURATION = "cibadmin --query --scope configuration"


@pytest.fixture(scope="module")
def lab(image):
    with shop("ws") as lab:
        assert set_up_unattended(lab).returncode == 0
        yield lab


@pytest.fixture
def traffic(lab, monkeypatch):
    with messages(lab, monkeypatch) as sent:
        yield sent


def test_watchdog_that_does_not_reset_is_refused(lab, traffic):
    begin = time.time()
    prepare_witness(lab, task(lab, "alice", "setup", *write_answers(lab, "alice", *WITH_WITNESS)))
    sh(lab, "bob", "mount --bind /dev/null /dev/watchdog\n"
       "systemd-run --unit=feeder sh -c 'exec sleep infinity 3>/dev/watchdog'")
    held = change(lab, "alice", *WITH_WITNESS)
    sh(lab, "bob", "systemctl stop feeder")
    assert held.returncode == 1 and "sleep holds the watchdog of bob" in words(held)
    refused = change(lab, "alice", *WITH_WITNESS)
    sh(lab, "bob", "umount /dev/watchdog")
    assert refused.returncode == 1 \
        and "the watchdog of bob did not reset the node" in words(refused)
    wait_for_both(lab)
    assert not has_sbd(lab) and "watchdog-timeout" not in sh(lab, "alice", CONFIGURATION)
    assert change(lab, "alice", "watchdog: none").returncode == 0
    assert not mounted(lab, begin)


def test_interrupted_change_resumes_with_one_switchover(lab, traffic):
    begin = time.time()
    options = write_answers(lab, "alice", *WITH_WITNESS)
    prepare_witness(lab, task(lab, "alice", "setup", *options, "--dry-run"))
    for step in ("bob: stop the cluster here", "bob: restart Pacemaker with sbd"):
        sh(lab, "alice", f"mailha setup {' '.join(options)} >/run/output 2>&1 </dev/null &")
        wait_for(step, lambda: succeeds(lab, "alice", f"grep -c '^{step}' /run/output"),
                 timeout=900)
        wait_for("the stop", lambda: lab.online("alice") == {"alice"} or "bob" in has_sbd(lab))
        sh(lab, "alice", "systemctl kill --signal=KILL mailha-task")
        wait_for("the end of the task",
                 lambda: succeeds(lab, "alice", "grep -c 'was interrupted' /run/output"))
        traffic.flows("after the interruption")
        wait_for_both(lab)
        assert "watchdog-timeout" not in sh(lab, "alice", CONFIGURATION)
    result = task(lab, "alice", "setup", "--yes")
    assert result.returncode == HANDED_OVER and "alice is reset now" in words(result)
    assert follow(lab, "alice", result).returncode == 0
    assert resets(lab, begin) == ["bob", "alice"] and mounted(lab, begin) == ["bob"]
    assert has_sbd(lab) == ["alice", "bob"]
    wait_for("a clean check", lambda: check(lab, "alice").returncode == 0)
    assert not succeeds(lab, "alice", "grep mailha-setup /root/.ssh/authorized_keys")
    assert "[open]" not in change(lab, "bob", *WITH_WITNESS).stdout


def test_sbd_disk_replaces_the_witness(lab, traffic):
    assert change(lab, active(lab), "watchdog: none").returncode == 0
    wait_for_both(lab)
    begin, node = time.time(), other(lab, active(lab))
    refused = change(lab, node, "watchdog: disk", "sbd-disk: /dev/san-mail")
    assert refused.returncode == 1 and "that is the mail disk" in words(refused)
    sh(lab, node, "mount /dev/san-sbd /mnt; echo x >/mnt/precious; umount /mnt")
    answers = ("watchdog: disk", "sbd-disk: /dev/san-sbd")
    assert "holds ext4" in words(change(lab, node, *answers))
    result = follow(lab, node, change(lab, node, *answers, "erase: /dev/san-sbd"))
    assert result.returncode == 0 and has_sbd(lab) == ["alice", "bob"]
    assert resets(lab, begin) == [node, other(lab, node)] and mounted(lab, begin) == [node]
    wait_for("a clean check", lambda: check(lab, node).returncode == 0)
    plug_in(lab, pull_plug(lab, traffic))
    assert change(lab, node, "watchdog: none").returncode == 0
    assert not has_sbd(lab) and "fence_sbd" not in sh(lab, node, CONFIGURATION)
