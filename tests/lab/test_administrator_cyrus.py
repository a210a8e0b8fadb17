# SPDX-License-Identifier: GPL-2.0-or-later
"""The example for Cyrus with Postfix and config-sync, while an administrator changes it."""

import re

import administrator
import pytest
from administrator import ACTIVE, STANDBY
from failover.products.cyrus import Cyrus
from waiting import wait_for

pytestmark = pytest.mark.weekly

CONTAINERS = {
    "copy": "unshare --mount",
    "with its own processes": "unshare --mount --pid --fork --mount-proc",
    "rootless": "setpriv --reuid=nobody unshare --user --map-root-user --mount",
}
"""Commands that give a process a private copy of all mounts."""


@pytest.fixture(scope="module")
def cluster(mail_layer):
    product = Cyrus()
    product.over = ("../config-sync/cyrus.crm",)
    with administrator.example(product) as admin:
        yield admin


@pytest.fixture
def admin(cluster):
    yield cluster
    cluster.run("systemctl stop container || true; systemctl reset-failed")
    cluster.restore()


def copies_of_the_disks(admin):
    return admin.run("grep -l ' /dev/san-' /proc/[0-9]*/mountinfo || true").stdout.split()


def start_container(admin, command):
    admin.run(f"systemd-run --unit=container -p KillSignal=KILL {command} sleep infinity")
    wait_for("the container", lambda: admin.run("pgrep -fx 'sleep infinity'", check=False).stdout)


def test_cyrus_does_not_outlive_its_stop_after_a_rename(admin):
    sender = admin.pids("mailha sync send")
    administrator.rename_all_and_stop(admin, "cyrmaster", "cyrus")
    assert sender and admin.pids("mailha sync send") == []
    assert admin.run("systemctl is-active postfix@-", check=False).returncode != 0
    admin.start("cyrus")
    admin.run("mailha sync push")
    assert admin.warnings() == []


def test_stop_of_the_old_names_leaves_the_mail_running(admin):
    before = admin.pids("cyrmaster")
    admin.rename({"cyrus_imapd": "imap", "postfix": "mta"}, refresh=False)
    assert admin.pids("cyrmaster") == before
    admin.run("mountpoint /var/spool/postfix")
    admin.require_no_failure()


def test_sender_of_a_deleted_resource_ends(admin):
    admin.change("crm_attribute --name stop-orphan-resources --update false")
    admin.change("crm --force configure delete cyrus_config")
    wait_for("the end of the sender", lambda: not admin.pids("mailha sync send"))
    admin.change("crm_attribute --name stop-orphan-resources --delete")


def test_check_is_not_green_while_the_deleted_server_keeps_running(admin):
    admin.change("pcs property set stop-orphan-resources=false")
    admin.change("pcs resource delete cyrus_imapd --force")
    [finding] = [found for found in admin.warnings() if found["check"] == "runs-outside"]
    admin.run(finding["remedy"].rpartition(": ")[2])
    assert not admin.pids("cyrmaster")
    assert "runs-outside" not in [found["check"] for found in admin.warnings()]


def test_each_mistyped_parameter_is_degraded(admin):
    administrator.mistype_each_parameter(admin, "cyrmaster")


@pytest.mark.parametrize("slip", ["policy=Strict", "imapd_conf=/etc/imapd.cnf"])
def test_mistyped_parameter_is_not_green_and_its_remedy_works(admin, slip):
    admin.run(f"pcs resource update cyrus_storage {slip}")
    name, _, value = slip.partition("=")
    wait_for("degraded", lambda: value in admin.degraded("cyrus_storage"))
    [finding] = admin.warnings()
    assert finding["check"] == "cannot-start" and value in finding["found"]
    for command in ("status", "switchover --yes"):
        result = admin.run(f"mailha {command}", check=False)
        assert result.returncode != 0 and value in result.stdout + result.stderr
    right = {"policy": "strict", "imapd_conf": "/etc/imapd.conf"}[name]
    remedy = finding["remedy"].rpartition(": ")[2]
    admin.change(remedy.replace("PARAMETER", name).replace("VALUE", right))
    wait_for("no warning", lambda: not admin.warnings())
    admin.run("mailha switchover --yes")
    assert admin.status().places["cyrus_imapd"] == {STANDBY}


@pytest.mark.parametrize("kind", CONTAINERS)
def test_container_with_a_copy_of_the_mounts_gets_no_node_fenced(admin, kind):
    start_container(admin, CONTAINERS[kind])
    admin.stop("cyrus")
    admin.require_no_failure()
    assert copies_of_the_disks(admin) == []
    survives = admin.run("systemctl is-active container", check=False).returncode == 0
    assert survives == (kind != "rootless")


def test_disk_whose_device_depends_on_the_node_does_not_stay_mounted(admin):
    admin.run("ln -sf san-spool /dev/mail-lun")
    definition = (
        "primitive cyrus_spool ocf:heartbeat:Filesystem "
        f"params 2: rule #uname eq {ACTIVE} device=/dev/mail-lun "
        "params 1: device=/dev/san-spool directory=/var/spool/cyrus fstype=ext4 "
        "op start timeout=60s op stop timeout=60s op monitor interval=20s timeout=40s"
    )
    admin.change(f"echo '{definition}' | crm configure load update -")
    assert "depends on a rule" in admin.run("mailha grow --dry-run", check=False).stderr
    assert admin.warnings() == []
    start_container(admin, CONTAINERS["copy"])
    admin.stop("cyrus")
    admin.require_no_failure()
    assert copies_of_the_disks(admin) == []


def test_debug_start_is_refused_without_stonith(admin):
    admin.stop("cyrus")
    admin.change("pcs property set stonith-enabled=false")
    for command in ("pcs resource debug-start {}", "crm_resource --force-start -r {}"):
        for resource in ("cyrus_guard", "cyrus_imapd"):
            result = admin.run(command.format(resource), check=False)
            assert result.returncode != 0 and "STONITH is off" in result.stdout + result.stderr


def test_debug_start_shows_the_commands_and_starts_the_group(admin):
    """This follows "Debug a start" in docs/troubleshooting.md."""
    members = [f"cyrus_{name}" for name in ("guard", "lib", "spool", "storage", "ip", "imapd")]
    admin.change("pcs resource disable cyrus")
    admin.change("crm_attribute --name maintenance-mode --update true")
    for resource in members:
        result = admin.run(f"pcs resource debug-start {resource} --full")
    assert ": running systemctl " in result.stdout + result.stderr and admin.pids("cyrmaster")
    for resource in reversed(members):
        admin.run(f"pcs resource debug-stop {resource}")
    assert not admin.pids("cyrmaster") and copies_of_the_disks(admin) == []
    admin.change("crm_attribute --name maintenance-mode --delete")
    admin.change("pcs resource enable cyrus")
    assert admin.status().places["cyrus_imapd"] == {ACTIVE}
    admin.require_no_failure()


@pytest.mark.parametrize("stopped", [[], ["cyrus_config"], ["cyrus"]])
def test_debug_start_does_not_let_the_standby_overwrite_the_active_node(admin, stopped):
    admin.change("crm_resource -r cyrus_config -d generation_dir")
    admin.run("mailha sync push")
    for resource in stopped:
        admin.stop(resource)
    result = admin.run("pcs resource debug-start cyrus_config", STANDBY, check=False)
    assert result.returncode != 0 and "active" in result.stdout + result.stderr
    assert admin.pids("mailha sync send", STANDBY) == []


def test_trace_is_where_crm_says(admin):
    before = admin.pids("cyrmaster")
    result = admin.run("crm resource trace cyrus_imapd monitor")
    directory = re.search(r"written to (\S+)", result.stdout + result.stderr)[1]
    command = f"cat {directory}/cyrus_imapd.monitor.*"
    wait_for("a trace", lambda: "exit code 0" in admin.run(command, check=False).stdout)
    admin.change("crm resource untrace cyrus_imapd monitor")
    assert admin.pids("cyrmaster") == before
