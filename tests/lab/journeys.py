# SPDX-License-Identifier: GPL-2.0-or-later
"""What the journeys share.

A journey is a file test_journey_NAME.py. It makes one pair with `mailha setup`, and runs task after
task on it while messages arrive. Each test is a stage, and builds on the stages before it. The last
stage reads back every acknowledged message. After each stage, conftest.py fills the ledger.

To test a new task, add a stage, because a new pair costs minutes. `tests/run all` has the journeys
cyrus and dovecot, without the stages that are marked `release` or `weekly`. So no other stage may
depend on those. A single step needs no cluster: the fixture `machines` in tests/contract applies it
on two sandboxes.
"""

from __future__ import annotations

import contextlib
import re
import time

import pytest

from bare_machines import ADDRESS
from failover import mailboxes
from failover.mail import MailSender, Smtp
from mirrored import LONG_PAUSE, LONG_TIMEOUT, Traffic, active, other, query, task
from waiting import PATIENCE, wait_for
from whole_sites import sh, succeeds, tar_succeeded, wait_for_pair, words

BOOT_ID = "/proc/sys/kernel/random/boot_id"


@contextlib.contextmanager
def messages_to(lab, recipient, login, password, address=lambda: ADDRESS, protocol=Smtp, **options):
    """Send messages by SMTP, and yield their Traffic.

    address: returns the floating address. protocol: for MailSender. options: for Traffic.
    """
    def port(number):
        return lambda timeout: lab.connect(address(), number, timeout)

    sender = MailSender(port(25), [recipient], 1, protocol=protocol)
    with pytest.MonkeyPatch.context() as monkeypatch:
        yield Traffic(monkeypatch, sender,
                      lambda: mailboxes.by_imap(port(143), [(login, password)]), enough=4,
                      **options)
        sender.finish(0)


def healthy(lab):
    """Wait until the status is green, and return the active node."""
    wait_for_pair(lab)
    repeat_until_success(lab, "alice", "status", "--probe", timeout=LONG_TIMEOUT / 2)
    return active(lab)


def repeat_until_success(lab, node, *arguments, timeout=PATIENCE):
    """Run `mailha` on a node until it exits with 0. A timeout reports its last output."""
    results = []

    def has_succeeded():
        results.append(task(lab, node, *arguments))
        return results[-1].returncode == 0

    try:
        wait_for(f"'mailha {' '.join(arguments)}' on {node}", has_succeeded, timeout=timeout)
    except AssertionError as error:
        raise AssertionError(f"{error}: {words(results[-1])}") from None


def succeed(lab, node, *arguments, answer=""):
    """Run `mailha` on a node, assert that it exits with 0, and return its output as one line."""
    result = task(lab, node, *arguments, answer=answer)
    assert result.returncode == 0, f"mailha {' '.join(arguments)} on {node}: {result.stderr}"
    return " ".join(result.stdout.split())


def switch_over(lab, traffic, caller):
    """Run `mailha switchover` on a node, and assert that the other node serves afterwards."""
    node = active(lab)
    assert f"and {node} can take over" in succeed(lab, caller, "switchover", "--yes")
    assert active(lab) == other(lab, node)
    traffic.flows("after the switchover")


def reboot(lab, node):
    """Reboot a machine with its own kernel. Only the cluster may unmount the disk."""
    boot, since = sh(lab, node, f"cat {BOOT_ID}"), time.time()
    query(lab, node, "systemctl reboot")
    wait_for(f"the boot of {node}", lambda: query(lab, node, f"grep -v {boot} {BOOT_ID}"),
             timeout=LONG_TIMEOUT, max_pause=LONG_PAUSE)
    journal = sh(lab, node, f"journalctl -o cat -b {boot.replace('-', '')} --since @{since:.0f}")
    before, stopped, _ = journal.partition("Stopped pacemaker.service")
    assert stopped, f"{node} was fenced"
    assert not re.findall(r"Stopping (?:open-iscsi|blk-avail|multipathd).*|Unmounting .*", before)


def reboot_active_node(lab, traffic):
    """Reboot the active node under mail, end the traffic, and read back each message."""
    node = active(lab)
    traffic.flows("before the reboot")
    reboot(lab, node)
    traffic.flows("after the reboot")
    assert active(lab) == other(lab, node)
    traffic.require_all()


def fail_script_and_resume(lab):
    """Let a script of `mailha run` fail with Postfix stopped, and follow the remedy."""
    node = active(lab)
    result = task(lab, node, "run", "--", "sh", "-c", "systemctl stop 'postfix*.service'; exit 7")
    assert result.returncode == 7 and "mailha run --resume" in result.stderr
    assert "[monitors-paused]" in words(task(lab, node, "status"))
    since = sh(lab, node, "date +%s")
    succeed(lab, node, "run", "--resume")
    wait_for("the flush of the queue", lambda: succeeds(
        lab, node, f"journalctl -u mailha-flush-queue --since @{since} | grep 'flushed the queue'"))


def back_up(lab, node):
    """Run `mailha backup` with tar, and return the names in the archive."""
    result = task(lab, node, "backup", "--", "tar", "-cf", "/root/backup.tar")
    assert tar_succeeded(result), result.stderr
    return sh(lab, node, "tar -tf /root/backup.tar")
