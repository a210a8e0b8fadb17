# SPDX-License-Identifier: GPL-2.0-or-later
"""Each task in the examples for Kopano, BlueMind and the Cyrus buddies, while messages arrive.

The tests of one example share a cluster. After each task, a backup must be possible, and no
acknowledged message may be missing. Kopano and BlueMind's Java services are stand-ins.
"""

from __future__ import annotations

import json
import os
import re

import pytest
import runbooks
from bare_machines import drill, install_again, start_ssh, wait_for_end_of_fencing
from bluemind.layout import USERS as BLUEMIND_USERS
from conftest import SUITE, keep
from drbd_pair import shows
from example_site import under_load
from failover.cluster import Cluster
from failover.products import bluemind, buddies, kopano
from journeys import succeed
from kopano.provision import USERS as KOPANO_USERS
from mirrored import other, task
from newer_packages import add_repository, packages, publish
from twonode.layer import Recipe
from waiting import wait_for
from whole_sites import sh, words

pytestmark = [pytest.mark.weekly, pytest.mark.timeout(1800)]

ACCOUNTS = {
    "kopano": (KOPANO_USERS[0].login, KOPANO_USERS[0].password),
    "bluemind": (BLUEMIND_USERS[0].email, BLUEMIND_USERS[0].password),
    "buddies": (buddies.SERVERS[1].users[0], buddies.PASSWORD),
}

PAGES = {
    "kopano": "mailha-kopano",
    "bluemind": "mailha-bluemind",
    "buddies": "mailha-cyrus-buddies",
}

DAMAGE_DATABASE = """
systemctl kill --signal STOP mariadb
for file in ibdata1 ib_logfile0; do
    dd if=/dev/urandom of=/var/lib/mysql/$file bs=16k count=20 conv=notrunc,fsync
done
pkill -KILL -x mariadbd
"""

LIBRARY = "/usr/lib/postfix/libpostfix-util.so"

FILL_RUN = """
mount -o remount,size=$(($(df -k --output=used /run | tail -n 1) + 1024))k /run
cat /dev/zero >/run/fill || true
"""

WHILE_POSTGRESQL_IS_STOPPED = """
crm_attribute -n maintenance-mode -v true; crm_resource --wait
cd /var/lib/postgresql/*/main; unit=postgresql@$(basename $(dirname $PWD))-main
systemctl stop $unit; {}; systemctl start $unit
crm_attribute -n maintenance-mode --delete; crm_resource --wait
"""

XFS = Recipe("xfs", ("xfsprogs",))

TO_XFS = """
mount $disk /mnt; cp -a /mnt /root/disk; umount /mnt; mkfs.xfs -q -f $disk
mount $disk /mnt; cp -a /root/disk/. /mnt; umount /mnt; rm -r /root/disk
"""
"""The nodes may lack the capability that ext4 needs to grow online; test_journey_san has ext4."""


@pytest.fixture(scope="module", params=[buddies.Buddies, kopano.Kopano, bluemind.BlueMind])
def site(image, request):
    product = request.param()
    product.disks = {name: max(size, 320) for name, size in product.disks.items()}  # for XFS
    product.layers += (XFS,)
    cluster = Cluster(product, f"t{os.getpid()}-et", SUITE, as_shipped=True)
    with keep(cluster.lab):
        cluster.up()
        with under_load(cluster) as site:
            yield site


def finish_installation(site, node):
    start_ssh(site.lab, node)
    runbooks.run(site.lab, node, "replace.guards", PAGES[site.name])
    if site.name == "kopano":
        sh(site.lab, node, "mailha guards on mysqld")
    if site.name == "buddies":  # Debian's Cyrus depends on an MTA
        sh(site.lab, node, "echo 'inet_interfaces = loopback-only' >/etc/postfix/main.cf")


def require_sound(site):
    site.require_backup()
    site.flows()
    site.require_all()


def with_login(lab, node, *arguments):
    """Run a task that needs the other node, and follow its advice if it cannot log in."""
    result = task(lab, node, *arguments)
    if line := re.search(r"mailha setup --join '.*'", words(result)):
        sh(lab, other(lab, node), line.group())
        return task(lab, node, *arguments)
    return result


def test_status_names_the_node_of_each_server(site):
    for node in site.cluster.nodes:
        finish_installation(site, node)
    result = task(site.lab, "bob", "status", "--probe")
    output = words(result)
    assert result.returncode == (0 if site.name == "bluemind" else 3), "the others have no MTA"
    assert "alice can take over" in output and f"is running on {site.roles()[0]}" in output


def assert_takeover_in_doubt(site, name, text):
    """Assert that status and switchover both name a finding."""
    node = site.roles()[0]
    wait_for(name, lambda: text in words(task(site.lab, node, "status", "--probe")))
    report = json.loads(task(site.lab, node, "status", "--json").stdout)
    assert report["takeover"]["text"].startswith("in doubt")
    assert name in [finding["check"] for finding in report["findings"]]
    refusal = task(site.lab, node, "switchover", "--dry-run")
    assert refusal.returncode == 1 and "nothing was changed" in words(refusal)


def wait_for_green_status(site):
    node = site.roles()[0]
    wait_for("a green status", lambda: task(site.lab, node, "status", "--probe").returncode == 0)


@pytest.fixture
def bluemind_site(site):
    """Yield BlueMind's cluster with paired nodes, so that `mailha check` can ask the standby."""
    if site.name != "bluemind":
        pytest.skip("one example is enough")
    lab = site.lab
    offers = {node: sh(lab, node, "mailha sync pair --offer") for node in site.cluster.nodes}
    for node, offer in offers.items():
        accept = f"cat >/root/offer; mailha sync pair {node} --accept /root/offer"
        lab.execute(other(lab, node), ["sh", "-ec", accept], input=offer, timeout=60)
    yield site
    for node in offers:
        sh(lab, other(lab, node), f"mailha sync pair {node} --remove")


def test_standby_with_a_full_run_and_a_lost_library_is_in_doubt(bluemind_site):
    site, standby = bluemind_site, bluemind_site.roles()[1]
    sh(site.lab, standby, f"mv {LIBRARY} /root")
    assert_takeover_in_doubt(site, "path-missing", f"{standby} lacks {LIBRARY}")
    sh(site.lab, standby, f"mv /root/{os.path.basename(LIBRARY)} {LIBRARY}; {FILL_RUN}")
    assert_takeover_in_doubt(site, "cannot-write", f"{standby} cannot create a file in /run")
    sh(site.lab, standby, "rm /run/fill; mount -o remount,size=20% /run")
    wait_for_green_status(site)


def test_database_log_on_the_own_disk_is_in_doubt(bluemind_site):
    site, node = bluemind_site, bluemind_site.roles()[0]
    move_away = "mv pg_wal /var/lib/pg-wal; ln -s /var/lib/pg-wal pg_wal"
    sh(site.lab, node, WHILE_POSTGRESQL_IS_STOPPED.format(move_away))
    assert_takeover_in_doubt(site, "linked-data", "pg_wal is a link to /var/lib/pg-wal")
    assert "[site-data]" not in words(task(site.lab, node, "check"))
    move_back = "rm pg_wal; mv /var/lib/pg-wal pg_wal"
    sh(site.lab, node, WHILE_POSTGRESQL_IS_STOPPED.format(move_back))
    wait_for_green_status(site)


def test_switchover_moves_all_disks_of_one_server(site):
    if site.name == "kopano":
        follow_remedy_for_older_example(site.lab)
    site.switch_over()
    if site.name == "buddies":
        assert site.cluster.all_run("bob")
    require_sound(site)


def follow_remedy_for_older_example(lab):
    sh(lab, "bob", "crm configure delete mysql_near_kopano")
    findings = json.loads(task(lab, "bob", "check", "--json").stdout)["findings"]
    [remedy] = [finding["remedy"] for finding in findings if finding["check"] == "disks-apart"]
    sh(lab, "bob", remedy)
    assert "disks-apart" not in words(task(lab, "bob", "check"))


def test_maintenance_moves_each_server_first(site):
    site.maintain(site.roles()[0])
    require_sound(site)


def test_restore_turns_back_only_its_own_server(site):
    def damage_database(node):
        sh(site.lab, node, DAMAGE_DATABASE)
        shows(site.lab, node, "crm_mon -1 | grep -c 'running without mariadb'", "1")
        sh(site.lab, node, "crm_resource --wait")
        return site.cluster.state().only_place("kopano_fs")

    if site.name == "buddies":
        job = runbooks.from_document("cyrus-buddies.md", "mailha backup")
        for node, archives in zip(site.roles(), (["server1.tar", "server2.tar"], [])):
            sh(site.lab, node, f"mkdir /mnt/backup; set +e; {job} :")
            assert sh(site.lab, node, "ls /mnt/backup").split() == archives
            assert "backup-failed" not in words(task(site.lab, node, "status"))
    if site.name == "kopano":
        site.back_up_and_restore(damage=damage_database)
    else:
        site.back_up_and_restore("--stop")
    require_sound(site)


def test_drill_loses_no_message(site):
    node, standby = site.roles()
    drill(site.lab, *ACCOUNTS[site.name], node=standby)
    assert site.roles() == (standby, node)
    site.switch_over()
    require_sound(site)


def convert_to_xfs(lab, disks):
    sh(lab, "alice", "crm_attribute -n stop-all-resources -v true; crm_resource --wait")
    for name in disks:
        sh(lab, "alice", f"disk=/dev/san-{name}{TO_XFS}")
    sh(lab, "alice", "cibadmin -Q -o resources | sed s/ext4/xfs/ | cibadmin -M -o resources -p")
    sh(lab, "alice", "crm_attribute -n stop-all-resources --delete")


def test_grow_enlarges_each_disk(site):
    lab, disks = site.lab, site.cluster.product.disks
    convert_to_xfs(lab, disks)
    site.roles()  # the buddies now run on different nodes
    for name, size in disks.items():
        os.truncate(lab.places.disk_image(name), (size + 128) << 20)
        for node in lab.plan.nodes:
            sh(lab, node, f"losetup --set-capacity /dev/san-{name}")
    assert with_login(lab, "alice", "grow", "--yes").returncode == 0
    site.switch_over()
    for name, size in disks.items():
        assert (
            int(sh(lab, site.roles()[0], f"df -m --output=size /dev/san-{name} | tail -1")) > size
        )
    require_sound(site)


def test_update_names_its_runbook(site):
    lab, before = site.lab, packages(site.lab, "alice")
    add_repository(lab)
    publish(lab, "cyrus-pop3d" if site.name == "buddies" else "apache2")
    result = with_login(lab, "alice", "update", "--yes")
    assert result.returncode == 1 and packages(lab, "alice") == packages(lab, "bob") == before
    if site.name == "bluemind":  # test_bluemind_cluster.py follows this one
        assert "'Updating BlueMind'" in words(result)
        return
    assert "'Updates by hand'" in words(result)
    answers = {"on": "on --yes", "off": "off --yes", "upgrade": "upgrade --yes"}
    for node in reversed(site.roles()):
        sh(lab, node, runbooks.from_document("update.md", "maintenance on", **answers))
    assert packages(lab, "alice") == packages(lab, "bob") != before
    require_sound(site)


def test_takeover_continues_without_the_dead_node(site):
    lab, (node, standby) = site.lab, site.roles()
    lab.pull_plug(node)
    shows(lab, standby, "crm_mon -1", "UNCLEAN")
    succeed(lab, standby, "takeover", "--yes", answer=f"{node}\n")
    site.flows()
    assert "saved /" in succeed(lab, standby, "backup", *site.selection, "--", "echo", "saved")
    site.require_all()


def test_replace_names_its_runbook(site):
    """The lab installs the new machine like the old one, which stands for steps 2 to 4."""
    lab, [node] = site.lab, site.cluster.running_nodes()
    new = other(lab, node)

    def follow(on, block):
        runbooks.run(lab, on, block, PAGES[site.name], bob=new)

    result = task(lab, node, "replace", new, "--yes")
    assert result.returncode == 1 and "'Replacing a node'" in words(result)
    follow(node, "maintenance.away.crm")
    install_again(lab, new)
    follow(new, "replace.join")
    lab.wait_online()
    finish_installation(site, new)
    follow(node, "replace.fence")
    wait_for_end_of_fencing(lab, new)
    wait_for("the new node", lambda: new in site.cluster.state(node).online)
    follow(node, "maintenance.back.crm")
    site.roles()
    succeed(lab, node, "check", "--with", "-", answer=sh(lab, new, "mailha check --facts"))
    site.switch_over()
    require_sound(site)
