# SPDX-License-Identifier: GPL-2.0-or-later
"""Refusals, interruptions and rollbacks of `mailha setup`, with Debian's Postfix and Cyrus.

One setup that is undone fences through Proxmox.
"""

from __future__ import annotations

import pytest

import proxmox_host
from bare_machines import INTERRUPT, STEPWISE, answer, answer_until_restart, booted, let_in
from cyrus_site import has_old_mail, message_arrives, single_server
from mailha.steps.state import BEGUN, STOPPED
from proxmox_host import HOST
from waiting import wait_for

pytestmark = [pytest.mark.each_debian, pytest.mark.weekly]

SLOW = f"""\
#!/bin/sh
# Pauses the migration, either while the mail server is stopped or while it still runs.
[ -e {STOPPED} ] && moment=off || moment=running
while [ -e {BEGUN} ] && [ -e /run/slow-$moment ]; do sleep 0.1; done
exec /usr/bin/rsync "$@"
"""

STEP = {"running": "copy the data to the mail disk while",
        "off": "copy what has changed in the meantime"}
"""The step at which SLOW pauses the migration."""

CONFIGURATION = ["sh", "-euc", "cat /etc/imapd.conf /etc/postfix/main.cf /etc/postfix/master.cf; "
                 "find /etc/systemd/system /run/systemd/system -name '*mailha*' "
                 "! -path '*/corosync.service.wants/*'"]
"""Prints what the migration changes and the rollback restores. The empty cluster stays."""


@pytest.fixture(scope="module")
def lab(mail_layer):
    with single_server(mail_layer) as lab:
        yield lab


def test_disk_with_data_is_not_formatted(lab):
    """Setup reports the data before it powers off any node."""
    result = answer(lab, ["disk for the mail", "/dev/san-full"], ["disk for the mail", INTERRUPT])
    assert "/dev/san-full holds ext4 with precious" in result.stdout
    assert "The mail server is running as before; run 'mailha setup' to continue" in result.stdout
    assert "BMC" not in result.stdout
    lab.execute("alice", ["sh", "-euc", "mount /dev/san-full /mnt; cat /mnt/precious; umount /mnt"],
                timeout=60)


@pytest.mark.weekly
def test_wrong_password_is_reported_and_asked_again(lab):
    result = answer(lab, ["password", "wrong"], STEPWISE, ["restart bob", INTERRUPT])
    assert "has another password for user 'operator'" in result.stdout
    assert "Each machine can reach the fencing device of the other machine" in result.stdout


@pytest.mark.weekly
def test_undo_before_migration_removes_the_cluster(lab):
    answer(lab, STEPWISE, ["restart alice", "n"], ["restart bob", "n"],
           ["move the mail", INTERRUPT])
    assert lab.online("alice") == {"alice", "bob"}
    result = lab.execute("alice", ["mailha", "setup", "--undo"], input="\n", timeout=300)
    assert "alice and bob are as they were before the setup" in result.stdout
    for node in lab.plan.nodes:
        leftovers = lab.execute(node, [
            "sh", "-c", "ls /etc/corosync/corosync.conf /etc/mailha/bmc-* /var/lib/mailha/setup; "
            "systemctl is-active corosync pacemaker; grep mailha-setup /root/.ssh/authorized_keys"],
            timeout=60, check=False)
        assert leftovers.stdout.split() == ["inactive", "inactive"]
    let_in(lab)


@pytest.fixture(scope="module")
def hypervisor(lab):
    with proxmox_host.serving(lab):
        yield


@pytest.mark.weekly
def test_virtual_machines_are_fenced_by_proxmox(lab, hypervisor):
    answers = [STEPWISE, ["fencing method", "proxmox"], ["address of the host", HOST],
               ["host on which .* alice", "one"], ["^host on which", "two"],
               ["Login name", "fencing@pve"],
               ["machine alice .VMID", "101"], ["machine bob .VMID", "102"]]
    first = answer(lab, *answers)
    assert "not protected against the failure of a host" in " ".join(first.stdout.split())
    wait_for("alice after the restart", lambda: booted(lab, "alice"))
    output = " ".join(answer(lab, *answers, ["move the mail", "n"]).stdout.split())
    for number, node in (("101", "alice"), ("102", "bob")):
        assert f"{HOST} {number} is the right device for {node}: it has restarted {node}" in output
    lab.execute("alice", ["mailha", "setup", "--undo"], input="\n", timeout=300)
    let_in(lab)


@pytest.mark.weekly
def test_swapped_bmc_addresses_are_detected(lab):
    alice, bob = map(lab.plan.bmc_address, lab.plan.nodes)
    answer_until_restart(lab, ["addresses of the BMCs", f"{bob} {alice}"])
    output = " ".join(answer(lab, ["carry out this plan", INTERRUPT]).stdout.split())
    assert f"{alice} belongs to alice, not to bob" in output
    assert f"in this order [{alice} {bob}]" in output


@pytest.fixture(scope="module")
def ready(lab):
    """The same machines after all steps of setup except the migration."""
    # alice may already have restarted, in the test with the swapped BMC addresses.
    answer_until_restart(lab, STEPWISE, ["move the mail", INTERRUPT])
    lab.execute("alice", ["sh", "-euc", f"cat >/usr/local/sbin/rsync <<'END'\n{SLOW}END\n"
                          "chmod 755 /usr/local/sbin/rsync"], timeout=60)
    return lab


def require_single_server(lab, configuration, subject):
    """Assert that alice serves alone, with its configuration from before the migration."""
    assert lab.execute("alice", CONFIGURATION, timeout=60).stdout == configuration
    address = lab.plan.address("alice")
    wait_for("Cyrus as before", lambda: has_old_mail(lab, address))
    message_arrives(lab, subject, address)


@pytest.mark.weekly
@pytest.mark.parametrize("moment", STEP)
def test_ctrl_c_rolls_back_the_migration(ready, moment):
    before = ready.execute("alice", CONFIGURATION, timeout=60).stdout
    ready.execute("alice", ["touch", f"/run/slow-{moment}"], timeout=60)
    result = answer(ready, until=[STEP[moment]], interrupted=True)
    ready.execute("alice", ["rm", f"/run/slow-{moment}"], timeout=60)
    assert "The single server is running on alice as before" in " ".join(result.stdout.split())
    require_single_server(ready, before, f"interrupted-{moment}")


@pytest.mark.weekly
def test_failed_copy_is_rolled_back(ready):
    before = ready.execute("alice", CONFIGURATION, timeout=60).stdout
    # More files than the disk has inodes, but few bytes.
    ready.execute("alice", ["sh", "-euc", "cd /var/spool/cyrus; mkdir many; cd many; "
                            "seq 20000 | xargs touch"], timeout=120)
    result = answer(ready)
    ready.execute("alice", ["rm", "-r", "/var/spool/cyrus/many"], timeout=60)
    assert result.returncode == 1 and "No space left on device" in " ".join(result.stdout.split())
    require_single_server(ready, before, "full")


def test_closed_terminal_does_not_stop_the_migration(ready):
    """Regression: after a lost connection, mail stayed down and nothing reported it."""
    ready.execute("alice", ["touch", "/run/slow-off"], timeout=60)
    answer(ready, until=[STEP["off"]])
    check_result = ready.execute("alice", ["mailha", "check"], timeout=60, check=False)
    ready.execute("alice", ["rm", "/run/slow-off"], timeout=60)
    assert check_result.returncode == 1 \
        and "Cyrus is stopped: its mail is being moved" in check_result.stdout
    assert answer(ready).returncode == 0 and has_old_mail(ready)
