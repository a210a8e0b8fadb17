# SPDX-License-Identifier: GPL-2.0-or-later
"""Kopano recovers without an administrator, with a real Postfix and the example's own intervals.

Run with -s to see how long each outage lasts.
"""

from __future__ import annotations

import contextlib
import json
import os
import shutil
import time
from pathlib import Path

import pytest

from backlog import Backlog
from cluster_view import ClusterView
from conftest import SUITE, keep
from failover.cluster import Cluster
from failover.mail import MailSender, Smtp
from failover.product import EXAMPLES
from failover.products import kopano
from failover.products.kopano import DATABASE, KOPANO, KOPANO_ADDRESS, LMTP_PORT
from journeys import succeed
from kopano.provision import USERS
from kopano_faults import refuse
from mailserver.recipe import POSTFIX
from mirrored import task
from recipients import reply_code
from waiting import wait_for
from whole_sites import sh, succeeds, words

pytestmark = pytest.mark.weekly

NODES = EXAMPLES / "kopano-shared-storage/nodes"
MAIN_CF = """
compatibility_level = 3.6
myhostname = mail.example.com
mydestination =
virtual_mailbox_domains = example.com
virtual_mailbox_maps = texthash:/etc/postfix/kopano-mailboxes
alias_maps =
inet_protocols = ipv4
maillog_file = /var/log/mail.log
"""

# The dagent cannot reach the server while 20 clients connect, and replies 421 to each.
TWENTY_REFUSALS = f"""
chmod 0 /run/kopano/server.sock
for n in $(seq 20); do
    timeout 3 head -n 1 </dev/tcp/{KOPANO_ADDRESS}/{LMTP_PORT} || break
done
chmod 666 /run/kopano/server.sock
"""


class KopanoWithPostfix(kopano.Kopano):
    """The example with Postfix and config-sync. Its dagent uses threads as Kopano 9 to 11 do."""

    layers = (POSTFIX,)
    over = ("../config-sync/kopano.crm",)

    def provision(self, node, disk, plan):
        layer = Path(plan.layers[-1])
        (disk / "etc/postfix").mkdir(parents=True)
        for name in ("passwd", "group", "shadow", "gshadow"):       # with Postfix's users
            shutil.copy2(layer / "etc" / name, disk / "etc" / name)
        super().provision(node, disk, plan)
        with open(disk / "etc/kopano/dagent.cfg", "a", encoding="ascii") as file:
            file.write("process_model = thread\nplugin_enabled = no\n")
        for name, text in {
            "main.cf": (NODES / "main.cf").read_text().replace("203.0.113.100", KOPANO_ADDRESS)
            + MAIN_CF,
            "master.cf": (layer / "usr/share/postfix/master.cf.dist").read_text(),
            "kopano-replies": (NODES / "kopano-replies").read_text(),
            "kopano-pipe-replies": (NODES / "kopano-pipe-replies").read_text(),
            "kopano-mailboxes": "".join(f"{user.email} x\n" for user in USERS),
        }.items():
            (disk / "etc/postfix" / name).write_text(text)


@pytest.fixture(scope="module")
def site(image):
    cluster = Cluster(KopanoWithPostfix(), f"t{os.getpid()}-o", SUITE, as_shipped=True)
    with keep(cluster.lab):
        cluster.up()
        view = ClusterView(cluster)
        for node in cluster.nodes:
            sh(cluster.lab, node, "SYSTEMCTL_SKIP_SYSV=1 systemctl enable --now postfix")
        yield view


@pytest.fixture
def mail(site):
    """Send a message a second to Postfix. Afterwards all must be delivered, and none bounced."""
    node = site.active
    sender = MailSender(lambda timeout: site.cluster.connect(KOPANO_ADDRESS, 25, timeout),
                        [user.email for user in USERS], 1.0, protocol=Smtp)
    sender.start()
    await_delivery(site, sender)
    yield sender
    assert sender.finish(60) == 0
    site.run("postqueue", "-f", node=node)
    accepted = {receipt.message_id for receipt in sender.receipts}
    site.wait_until("all messages are delivered", lambda: accepted <= stored(site))
    assert accepted <= kopano.by_pop3(site.cluster.connect)
    assert "status=bounced" not in site.run("cat", "/var/log/mail.log", node=node)
    assert site.active == node and site.fenced() == []
    print(f"{len(accepted)} messages delivered, none bounced")


def stored(site):
    return kopano.in_database(site.lab, site.place_of(DATABASE))


def await_delivery(site, sender):
    """Wait until a message that Postfix accepts from now on is in a mailbox."""
    now = time.time()
    wait_for("a delivery", lambda: stored(site).intersection(
        receipt.message_id for receipt in sender.acknowledged_since(now)), timeout=400)


def restarted(site, node, before):
    """Return the units whose main process has changed."""
    now = site.processes(node)
    return {unit for unit in before if now.get(unit) != before[unit]}


def test_a_busy_kopano_is_not_restarted(site, mail):
    node = site.active
    before = site.processes(node)
    with contextlib.ExitStack() as clients:
        for _ in range(25):
            clients.enter_context(site.cluster.connect(KOPANO_ADDRESS, LMTP_PORT, 30))
        site.await_failure(KOPANO, "monitor", node=node, code=190, reason="dagent is busy")
    assert not restarted(site, node, before) and site.fail_count(KOPANO, node) == 0


def test_a_dagent_without_threads_is_restarted_alone(site, mail):
    node = site.active
    before = site.processes(node)
    site.run("bash", "-c", TWENTY_REFUSALS, node=node, timeout=120)
    begin = time.monotonic()
    wait_for("a new dagent", lambda: restarted(site, node, before))
    await_delivery(site, mail)
    print(f"mail flows again {time.monotonic() - begin:.0f} s after the last 421")
    assert restarted(site, node, before) == {"kopano-dagent"}
    assert site.fail_count(KOPANO, node) == 0


def test_mail_resumes_after_database_refused_connections(site, mail):
    node = site.active
    before = site.processes(node)
    begin = time.monotonic()
    site.run("sh", "-ec", refuse(6, meanwhile="sleep 5"), node=site.place_of(DATABASE))
    wait_for("a new server", lambda: "kopano-server" in restarted(site, node, before), timeout=400)
    await_delivery(site, mail)
    print(f"mail flows again {time.monotonic() - begin:.0f} s after the refusal began")
    assert "cannot use database 'kopano'" in site.reasons(KOPANO, "monitor", node)
    assert site.fail_count(KOPANO, node) == 1


def reply(lab, node, name):
    return reply_code(lab, lab.plan.address(node), f"{name}@example.com")


def await_reply(lab, node, name, code):
    """Wait for a reply. A user who exists must not be rejected meanwhile."""
    def has_arrived():
        seen = reply(lab, node, name)
        assert seen != 550 or code == 550
        return seen == code

    wait_for(f"the reply {code} for {name} on {node}", has_arrived)


def add_user_during_pause(lab, node, name):
    succeed(lab, node, "sync", "pause")
    sh(lab, node, f"echo '{name}@example.com x' >>/etc/postfix/kopano-mailboxes; postfix reload")


def test_standby_defers_only_while_it_lacks_a_user(site):
    lab, node = site.lab, site.active
    standby = site.other(node)
    wait_for("a comparison", lambda: succeeds(lab, node, "mailha sync push"))
    await_reply(lab, standby, "zoe", 550)
    wait_for("the watch", lambda: succeeds(lab, standby, "systemctl is-active mailha-deferral"))
    add_user_during_pause(lab, node, "carla")
    wait_for("the deferral", lambda: reply(lab, standby, "carla") == 450)
    assert reply(lab, node, "zoe") == 550
    succeed(lab, node, "sync", "resume")
    await_reply(lab, standby, "carla", 250)
    await_reply(lab, standby, "zoe", 550)


def test_standby_that_boots_defers_only_if_it_has_missed_a_user(site):
    lab, node = site.lab, site.active
    standby = site.other(node)
    succeed(lab, node, "sync", "pause")
    lab.shutdown(standby)
    lab.poweron(standby)
    await_reply(lab, standby, "zoe", 550)
    site.all_run(node)
    lab.shutdown(standby)
    add_user_during_pause(lab, node, "dora")
    lab.poweron(standby)
    assert wait_for("Postfix", lambda: reply(lab, standby, "dora")) == 450
    site.all_run(node)
    assert reply(lab, standby, "dora") == 450
    log = sh(lab, standby, "journalctl --unit mailha-deferral")
    assert "restarting" not in log.rpartition("deferring the mail")[2]
    succeed(lab, node, "sync", "resume")
    await_reply(lab, standby, "dora", 250)


def test_node_that_takes_over_without_a_user_defers(site):
    lab, newer = site.lab, site.active
    older = site.other(newer)

    def move_to(node):
        sh(lab, node, f"crm_resource -r kopano --move -N {node}")
        site.all_run(node)
        sh(lab, node, "crm_resource -r kopano --clear")

    add_user_during_pause(lab, newer, "emil")
    move_to(older)
    await_reply(lab, older, "emil", 450)
    assert "defers the mail that it would reject" in words(task(lab, older, "status"))
    assert reply(lab, newer, "emil") == 250
    move_to(newer)
    succeed(lab, newer, "sync", "resume")
    await_reply(lab, older, "emil", 250)
    for node in (older, newer):
        await_reply(lab, node, "zoe", 550)


def test_why_calls_a_crash_of_the_database_an_outage_of_the_mail(site):
    node = site.active
    before = site.processes(node)
    sh(site.lab, node, "systemctl kill --signal=KILL mariadb")
    wait_for("a new server", lambda: "kopano-server" in restarted(site, node, before))
    site.all_run(node)
    sh(site.lab, node, "crm_resource --wait")
    explanation = words(task(site.lab, node, "why"))
    assert "Mail was down" in explanation and DATABASE in explanation
    assert "The slowest recorded action was the" in explanation


def test_why_does_not_call_a_reload_an_outage(site):
    def outages():
        report = json.loads(task(site.lab, site.active, "why", "--all", "--json").stdout)
        return [incident["away"] for incident in report["incidents"] if incident["away"]]

    before = outages()
    change = f"crm_resource -r {KOPANO} --{{}}-parameter optional_services".format
    sh(site.lab, site.active, f"{change('set')} --parameter-value ical; crm_resource --wait")
    sh(site.lab, site.active, f"{change('delete')}; crm_resource --wait")
    assert outages() == before


def test_mail_flows_after_a_power_cut_of_the_database_under_a_backlog(site):
    """Kopano's own sessions wait for the frozen database on the other node."""
    lab, node = site.lab, site.active
    other = site.other(node)
    sh(lab, node, f"crm_resource -r kopano --ban -N {other}")
    sh(lab, node, f"crm_resource -r mysql --move -N {other}")
    sh(lab, node, "crm_resource --wait")
    assert (site.active, site.place_of(DATABASE)) == (node, other)
    backlog = Backlog(lab, node, USERS[0].email, LMTP_PORT)
    backlog.follow_remedy_of_check()
    backlog.deliver_to_frozen(other, "mariadb")
    lab.poweroff(other)
    clear = "crm_resource -r mysql --clear && crm_resource -r kopano --clear"
    wait_for("the end of the constraints", lambda: succeeds(lab, node, clear))
    site.survivor_runs(node)
    sh(lab, node, "crm_resource --wait")
    backlog.deliver_new_message("database", lambda: kopano.in_database(lab, node))
    lab.poweron(other)
    site.all_run(node)
    wait_for("an empty queue", lambda: not sh(lab, node, "postqueue -f; postqueue -j"))


def test_survivor_delivers_after_a_power_cut_under_a_backlog(site):
    """The frozen database lets each LMTP session of the standby wait for its reply."""
    lab, node = site.lab, site.active
    standby = site.other(node)
    backlog = Backlog(lab, standby, USERS[0].email, LMTP_PORT)
    backlog.follow_remedy_of_check()
    backlog.deliver_to_frozen(node, "mariadb")
    lab.poweroff(node)
    site.survivor_runs(standby)
    backlog.deliver_new_message("kopano", lambda: kopano.in_database(lab, standby))
