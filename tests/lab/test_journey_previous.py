# SPDX-License-Identifier: GPL-2.0-or-later
"""The journey of a pair that the previous release has set up.

At first only bob has this release, and the daily tasks must work between the two releases. After
`mailha update`, the pair follows the manual's way back, and is upgraded again. Setup then changes
the addresses and BMCs of the pair, and --undo removes it.
"""

from __future__ import annotations

import time

import pytest

import runbooks
from alert_relay import AlertRelay
from bare_machines import ADDRESS, booted, let_in, machines, set_up_unattended
from failover import mail, mailboxes
from journeys import back_up, healthy, messages_to, repeat_until_success, succeed, switch_over
from ledger.recorder import CHECKOUT_SUMS, INSTALLED_SUMS
from mailserver.outages import down
from mailserver.sites import FOR_TOWN, PASSWORD, TOWN
from mirrored import other, query, task
from newer_packages import offer_this_release, require_finished
from twonode import bmc, package
from twonode.plan import BMC_PASSWORD, BMC_USER
from waiting import wait_for
from whole_sites import check, sh, succeeds, wait_for_pair, words

from mailha.sync import sent_mark

pytestmark = [pytest.mark.release, pytest.mark.timeout(3600)]

PREVIOUS_RELEASE = "b3faffb3"

ANNA = "anna@town.example"
NEW, NEW6, OUTSIDE6 = "198.51.100.120", "2001:db8::100", "2001:db8::1"
MOVED_BMC, ALIAS_OF_ALICE = "192.0.2.112", "192.0.2.111"

TIMER = "mailha-watch.timer"
MAIL = "systemctl show --property=MainPID --value dovecot postfix@-"
STATE = "cibadmin -Q -o resources; cat /etc/mailha/bmc-password /etc/mailha/site.json; " \
    "ls /etc/mailha"

# A remote mail server that records the source address of its first client. The relay for the alerts
# has port 2525 of the same machine.
PEER = """
import socket, sys
server = socket.create_server((sys.argv[1], 2526), family=socket.AF_INET6 if ":" in sys.argv[1]
                              else socket.AF_INET)
open("/tmp/listening", "w").close()
open("/tmp/source", "w").write(server.accept()[1][0])
"""


class Dns:
    """The address that the clients use."""

    address = ADDRESS


def failures(lab):
    """Return the failure counts of all resources."""
    return query(lab, "alice", "cibadmin --query --scope status | grep fail-count")


def add_ipv6(lab, node):
    sh(lab, node, f"ip address replace 2001:db8::1{lab.plan.number(node) + 1}/64 dev eth0 nodad")


@pytest.fixture(scope="module")
def lab(image):
    with machines("jp", lambda node, disk: None, disks={"mail": 256}, layers=(FOR_TOWN,)) as lab:
        for node in lab.plan.nodes:
            lab.install(node, package.ensure(lab.plan.suite, commit=PREVIOUS_RELEASE))
        sh(lab, "alice", TOWN)
        let_in(lab)
        yield lab


@pytest.fixture(scope="module")
def traffic(lab):
    with messages_to(lab, ANNA, ANNA, PASSWORD, lambda: Dns.address) as sent:
        yield sent


@pytest.fixture(scope="module")
def relay(lab):
    with AlertRelay(lab) as server:
        yield server


def set_up_with_alerts(lab, relay):
    answers = ["alert-to: admin@elsewhere.example", f"alert-relay: {relay.address}"]
    assert set_up_unattended(lab, *answers).returncode == 0


def follow_manual(lab, node, word, directory):
    """Run the block of docs/upgrading.md that has this word, and agree to its questions."""
    block = runbooks.from_document("upgrading.md", word)
    print(sh(lab, node, f"cd {directory}; yes | {{\n{block}}}"))


def go_back(lab, node):
    """Give a node the packages of the previous release, and install them as the manual says."""
    deb = package.ensure(lab.plan.suite, commit=PREVIOUS_RELEASE)
    directory = f"/var/cache/{PREVIOUS_RELEASE}"
    for file in package.parts(deb):
        lab.copy_in(node, f"{directory}/{file.name}", file.read_bytes(), 0o644)
    follow_manual(lab, node, "--allow-downgrades", directory)
    assert succeed(lab, node, "--version") == f"mailha {deb.name.split('_')[1]}"
    wait_for_pair(lab)


def finish_way_back(lab, traffic, relay):
    """Follow the last step of the way back. The timer itself must then report an outage."""
    node = healthy(lab)
    for name in lab.plan.nodes:
        result = check(lab, name)
        assert result.returncode == 0, words(result)
        sh(lab, name, f"systemctl is-enabled {TIMER}; systemctl is-active {TIMER}")
    assert succeed(lab, node, "alert", "test").count("sent by email") == 2
    assert "vmail" in back_up(lab, node) and failures(lab) == ""
    print(relay.subjects())
    relay.messages.clear()
    fault, repair = down("opendkim")
    sh(lab, node, f"{fault}; systemctl start mailha-watch.service")
    wait_for("the alert", lambda: "451 4.7.1" in " ".join(relay.subjects()))
    sh(lab, node, repair)

    def has_reported_the_end():
        sh(lab, node, "systemctl start mailha-watch.service")
        return relay.subjects()[-1].startswith(("all clear", "resolved: mail is refused"))

    # Until then, the same fault in a later stage would cause no alert.
    wait_for("the all-clear", has_reported_the_end, timeout=600)
    traffic.flows("after the way back")
    traffic.wait_for_all()


def call_setup(lab, node, *options, typed="", answers=()):
    """Run setup on a node of the pair."""
    if answers:
        lab.copy_in(node, "/root/again", "\n".join([*answers, ""]).encode(), 0o600)
        options += ("--answers", "/root/again")
    result = lab.execute(node, ["mailha", "setup", *options], input=typed, timeout=900, check=False)
    print(result.stdout, result.stderr)
    return result


def refused(lab, *answers):
    """Run setup with answers that must fail and change nothing; return its output."""
    before = [sh(lab, node, STATE) for node in lab.plan.nodes]
    result = call_setup(lab, "alice", answers=answers)
    assert result.returncode == 1 and [sh(lab, node, STATE) for node in lab.plan.nodes] == before
    return words(result)


def kill_task_at(lab, node, text):
    """Kill the next task of a node as soon as it starts the step with this text."""
    log = "/run/mailha/task/log"
    sh(lab, node, f"rm -f {log}; systemd-run --quiet --collect sh -c 'until grep -qs \"{text}\" "
       f"{log}; do sleep 0.1; done; systemctl kill --signal=KILL mailha-task'")


def source_of_mail(lab, node, peer):
    """Return the address from which the site's outgoing instance connects to another server."""
    lab.client("sh", "-c", 'rm -f /tmp/listening /tmp/source; setsid timeout 300 python3 -c "$1" '
               '"$2" >/dev/null 2>&1 &', "sh", PEER, peer)
    wait_for("the peer", lambda: not lab.client("ls", "/tmp/listening", check=False).returncode)
    out = "-c /etc/postfix-out"
    sh(lab, node, f"postsuper {out} -d ALL; postconf {out} -e defer_transports= "
       f"'relayhost=[{'ipv6:' if ':' in peer else ''}{peer}]:2526'; "
       # A reload is not used, because master must have read the addresses already.
       "kill $(pgrep -P $(cat /var/spool/postfix-out/pid/master.pid)); "
       "echo x | sendmail far@elsewhere.example")
    wait_for("the connection", lambda: lab.client("cat", "/tmp/source", check=False).stdout)
    return lab.client("cat", "/tmp/source").stdout


def local_mail_arrives(lab, standby, active, subject):
    sh(lab, standby, f"printf 'Subject: {subject}\\n\\nx\\n' | sendmail {ANNA}")
    wait_for("the standby's message",
             lambda: sh(lab, active, f"doveadm search -u {ANNA} subject {subject}"))


def serve_bmc(lab, node, address):
    """Make the BMC of a node respond at a second address."""
    first, copy = f"{bmc.DIRECTORY}/{node}", f"/tmp/bmc-{address}"
    lab.client("sh", "-euc", f"""cp -a {first} {copy}
sed -i 's/addr [0-9.]* 623/addr {address} 623/' {copy}/lan.conf
card=$(ip -o address show to {lab.plan.bmc_address(node)} | awk '{{print $2}}')
ip address add {address}/24 dev $card
setsid {' '.join(bmc.command(node)).replace(first, copy)} >/dev/null 2>&1 </dev/null &""")
    wait_for("the BMC", lambda: not lab.client(
        *bmc.client_command(address, ["power", "status"]), check=False,
        environment={"IPMI_PASSWORD": BMC_PASSWORD}).returncode)


def test_previous_release_sets_up_the_pair(lab, relay):
    set_up_with_alerts(lab, relay)


def test_status_and_check_work_between_the_releases(lab, traffic):
    assert healthy(lab) == "alice"
    offer_this_release(lab, "bob")
    sh(lab, "bob", "apt-get update; apt-get --yes install mailha")
    assert failures(lab) == ""
    for node in lab.plan.nodes:
        wait_for(f"the status on {node}", lambda: "Mail is accepted, and bob can take over"
                 in task(lab, node, "status", "--probe").stdout)
        assert "CRITICAL" not in wait_for(f"a comparison of the nodes on {node}", lambda: (
            "not-compared" not in (output := check(lab, node).stdout) and output))


@pytest.mark.parametrize("caller", ["bob", "alice"])
def test_configuration_and_mail_move_to_the_other_release(lab, traffic, caller):
    """Each release calls the switchover that makes its node the active one."""
    node = other(lab, caller)
    sh(lab, node, f"echo {node} >/etc/dovecot/just-written")
    wait_for("the copy", lambda: query(lab, caller, "cat /etc/dovecot/just-written") == f"{node}\n")
    succeed(lab, node, "sync", "push")
    switch_over(lab, traffic, caller)


def test_standby_with_this_release_takes_over_after_a_power_cut(lab, traffic):
    traffic.cut_power(lab, "alice")
    wait_for_pair(lab)
    wait_for("a standby that can take over",
             lambda: "alice can take over" in task(lab, "bob", "status", "--probe").stdout)
    switch_over(lab, traffic, "bob")


def test_update_installs_this_release_on_the_active_node(lab, traffic):
    before = sh(lab, "alice", MAIL)
    offer_this_release(lab, "alice")
    succeed(lab, "bob", "update", "--yes")
    assert sh(lab, "alice", MAIL) == before
    for node in lab.plan.nodes:
        sh(lab, node, f"cmp {INSTALLED_SUMS} {CHECKOUT_SUMS}")
    assert failures(lab) == ""
    require_finished(lab)


def test_setup_completes_the_upgrade_and_restarts_nothing(lab, traffic, relay):
    before = sh(lab, "alice", MAIL)
    set_up_with_alerts(lab, relay)
    for node in lab.plan.nodes:
        wait_for(f"a check without a warning on {node}", lambda: check(lab, node).returncode == 0)
    wait_for("the mark that the standby has all changes", lambda: "sent revision" in query(
        lab, "alice", f"cat /var/lib/mailha-disk/{sent_mark.NAME}-*"))
    assert sh(lab, "alice", MAIL) == before


def test_way_back_takes_one_switchover(lab, traffic, relay):
    switch_over(lab, traffic, "alice")
    assert succeeds(lab, "bob", "findmnt -S mailha-barrier")
    go_back(lab, "alice")
    repeat_until_success(lab, "alice", "switchover", "--dry-run")
    switch_over(lab, traffic, "alice")
    go_back(lab, "bob")
    finish_way_back(lab, traffic, relay)


def test_pair_is_upgraded_again_after_the_way_back(lab, traffic):
    for node in ("alice", "bob"):
        sh(lab, node, f"apt-get --yes install mailha; cmp {INSTALLED_SUMS} {CHECKOUT_SUMS}")
    switch_over(lab, traffic, healthy(lab))
    switch_over(lab, traffic, healthy(lab))     # the next stages need the mail on alice


def test_original_answers_change_nothing(lab, relay):
    before = sh(lab, "alice", f"{MAIL}; {STATE}")
    set_up_with_alerts(lab, relay)
    assert sh(lab, "alice", f"{MAIL}; {STATE}") == before


def test_new_node_timeout_applies_without_restart(lab):
    before = sh(lab, "alice", f"{MAIL}; pidof corosync; corosync-cmapctl runtime.members.")
    assert "not a whole number of seconds from 1 to 20" in refused(lab, "node-timeout: 3000")
    assert call_setup(lab, "alice", answers=["node-timeout: 20"]).returncode == 0
    lab.pause("bob")
    time.sleep(13)      # the stall; longer than any default
    lab.thaw("bob")
    assert "[open]" not in call_setup(lab, "alice", answers=["node-timeout: 20"]).stdout
    assert call_setup(lab, "bob", answers=["node-timeout: 3"]).returncode == 0
    assert "totem.token (u32) = 3000" in sh(lab, "alice", "corosync-cmapctl runtime.config.")
    assert sh(lab, "alice", f"{MAIL}; pidof corosync; corosync-cmapctl runtime.members.") == before


def test_stolen_pairing_key_gives_no_login(lab):
    before = sh(lab, "bob", "cat /root/.ssh/authorized_keys")
    assert "has announced this key" in sh(
        lab, "alice", "cut -d ' ' -f 1,2 /etc/mailha/sync/key.pub | ssh -i /etc/mailha/sync/key "
        "-o StrictHostKeyChecking=no bob mailha setup --join-task 2>&1 || :")
    assert call_setup(lab, "alice", "--dry-run", answers=[f"address: {NEW}"]).returncode == 0
    assert sh(lab, "bob", "cat /root/.ssh/authorized_keys") == before


def test_inapplicable_answer_is_an_error(lab):
    assert "the answer 'disk' cannot be applied" in refused(lab, "disk: drbd", f"address: {NEW}")
    assert "198.51.100.1 is already in use" in refused(lab, "address: 198.51.100.1")
    assert "is not in any network of alice" in refused(lab, "address: 10.1.1.1")
    assert "which has no IPv6 address" in refused(lab, f"address6: {NEW6}")
    sh(lab, "alice", f"systemd-run --unit=bound python3 -m http.server -b {ADDRESS} 8099")
    wait_for("the listener", lambda: sh(lab, "alice", "ss -Hltn sport = :8099"))
    assert f"python3 listens on {ADDRESS}:8099" in refused(lab, f"address: {NEW}")
    sh(lab, "alice", "systemctl stop bound")


def test_address_change_resumes_and_applies_everywhere(lab):
    sh(lab, "alice", f"echo 'server = {ADDRESS}' >/etc/webmail.conf; "
       f"echo '{ADDRESS} imap.town.example' >>/etc/hosts; mailha sync push")
    before = sh(lab, "bob", STATE)
    output = words(call_setup(lab, "bob", "--change", "--dry-run", typed=f"1\n{NEW}\n"))
    assert f"[open] alice: change the floating address to {NEW}" in output
    assert f"does not change {ADDRESS} in /etc/webmail.conf; change it" in output
    assert sh(lab, "bob", STATE) == before
    kill_task_at(lab, "bob", "bob: write the floating address")
    assert "interrupted" in call_setup(lab, "bob", "--change", typed=f"1\n{NEW}\ny\n").stderr
    result = call_setup(lab, "bob", typed="y\n")
    Dns.address = NEW
    assert result.returncode == 0 and "Mail is accepted, and bob can take over" in words(result)
    for node in lab.plan.nodes:
        assert sh(lab, node, f"grep -rlwF {ADDRESS} /etc; ip -o address show to {ADDRESS}; "
                  "grep mailha-setup /root/.ssh/authorized_keys || :") == "/etc/webmail.conf"
    assert source_of_mail(lab, "alice", "198.51.100.1") == NEW
    local_mail_arrives(lab, "bob", "alice", "relayed")
    assert check(lab, "bob").returncode == 0


def test_manual_address_change_is_reported_and_completed(lab):
    sh(lab, "alice", f"crm_resource -r dovecot_ip -p ip -v {ADDRESS}; crm_resource --wait")
    Dns.address = ADDRESS
    output = words(check(lab, "bob"))
    assert output.count("[address-old]") == 2 and "/etc/postfix-out/master.cf" in output
    assert call_setup(lab, "alice", "--yes").returncode == 0
    assert source_of_mail(lab, "alice", "198.51.100.1") == ADDRESS
    local_mail_arrives(lab, "bob", "alice", "completed")
    assert check(lab, "bob").returncode == 0


def test_ipv6_address_is_added_without_restart(lab):
    for node in lab.plan.nodes:
        add_ipv6(lab, node)
    lab.client("sh", "-euc", f"ip address add {OUTSIDE6}/64 nodad dev "
               "$(ip -o address show to 198.51.100.1 | awk '{print $2}')")
    before = sh(lab, "alice", MAIL)
    result = call_setup(lab, "alice", answers=[f"address6: {NEW6}"])
    assert result.returncode == 0 and "nothing is listening for IPv6 on port 25," in words(result)
    assert sh(lab, "alice", MAIL) == before
    assert [bool(sh(lab, node, f"ip -o address show to {NEW6}")) for node in ("alice", "bob")] \
        == [True, False]
    assert mailboxes.by_imap(lambda timeout: lab.connect(NEW6, 143, timeout), [(ANNA, PASSWORD)])
    assert call_setup(lab, "alice", answers=[f"address6: {NEW6.upper()}"]).returncode == 0
    sh(lab, "alice", "postconf -e inet_protocols=all; "
       "postconf -c /etc/postfix-out -e inet_protocols=all")


def test_ipv6_address_on_wrong_node_is_reported_and_fixed(lab):
    sh(lab, "alice", "cibadmin --delete-all --force --xpath "
       "'//constraints/*[contains(@id, \"dovecot_ip6\")]'; "
       "crm_resource -r dovecot_ip6 --move -N bob; crm_resource --wait; "
       "crm_resource -r dovecot_ip6 --clear")
    assert "[address-apart]" in check(lab, "alice").stdout
    assert call_setup(lab, "alice", "--change", "--yes", typed=f"2\n{NEW6}\n").returncode == 0
    assert sh(lab, "alice", f"ip -o address show to {NEW6}")
    assert check(lab, "alice").returncode == 0


def test_wrong_bmc_value_changes_nothing_and_fences_no_node(lab):
    serve_bmc(lab, "alice", ALIAS_OF_ALICE)
    serve_bmc(lab, "bob", MOVED_BMC)
    boots = [sh(lab, node, "systemctl show -p UserspaceTimestamp") for node in lab.plan.nodes]
    assert "has another password" in refused(lab, "bmc-password: mistyped")
    assert "belongs to alice, not to bob" in refused(
        lab, f"bmc.bob: {lab.plan.bmc_address('alice')}")
    assert "the same GUID as the BMC of alice" in refused(
        lab, f"bmc.bob: {ALIAS_OF_ALICE}", f"bmc-confirm: {ALIAS_OF_ALICE}")
    assert f"cannot verify that the BMC at {MOVED_BMC} belongs to bob" in refused(
        lab, f"bmc.bob: {MOVED_BMC}")
    assert boots == [sh(lab, node, "systemctl show -p UserspaceTimestamp")
                     for node in lab.plan.nodes]


def test_bmcs_get_new_address_user_and_password(lab):
    for address in (lab.plan.bmc_address("alice"), MOVED_BMC):
        lab.client(*bmc.client_command(address, ["user", "set", "password", "2", "rotated"]),
                   environment={"IPMI_PASSWORD": BMC_PASSWORD})
    before = sh(lab, "alice", MAIL)
    result = call_setup(lab, "alice", answers=[f"bmc.bob: {MOVED_BMC}", f"bmc-confirm: {MOVED_BMC}",
                                               f"bmc-user: {BMC_USER}", "bmc-password: rotated"])
    assert result.returncode == 0 and "rotated" not in words(result)
    resources = sh(lab, "alice", "cibadmin --query")
    assert MOVED_BMC in resources and "rotated" not in resources
    assert resources.count(f'name="username" value="{BMC_USER}"') == 2
    assert sh(lab, "alice", MAIL) == before and check(lab, "bob").returncode == 0
    sh(lab, "alice", "stonith_admin --reboot bob")
    wait_for_pair(lab)
    add_ipv6(lab, "bob")


def test_both_addresses_follow_a_switchover(lab):
    wait_for("a safe pair", lambda: check(lab, "alice").returncode == 0)
    sh(lab, "alice", "mailha switchover --yes")
    assert mail.accepts(lambda timeout: lab.connect(NEW6, 25, timeout), ANNA)
    assert source_of_mail(lab, "bob", OUTSIDE6) == NEW6
    assert not sh(lab, "alice", f"ip -o address show to {NEW6}")
    local_mail_arrives(lab, "alice", "bob", "switched")


def test_undo_asks_first_and_needs_the_other_node(lab):
    assert "[open] alice: stop and disable the cluster" in call_setup(
        lab, "bob", "--undo", "--dry-run").stdout
    assert call_setup(lab, "bob", "--undo", typed="n\n").returncode == 1
    sh(lab, "alice", "systemctl stop ssh")
    result = call_setup(lab, "bob", "--undo", "--yes")
    sh(lab, "alice", "systemctl start ssh")
    assert result.returncode == 1 and "nothing was changed, because the other node" in words(result)
    assert lab.online("bob") == {"alice", "bob"}


def test_undo_leaves_one_server_that_survives_reboot(lab, traffic):
    sh(lab, "bob", "redis-cli set learnt late; postconf -e defer_transports=lmtp; postfix reload; "
       "printf 'Subject: queued\\n\\nx\\n' | sendmail bert@town.example")
    wait_for("the queued message", lambda: "bert@" in sh(lab, "bob", "postqueue -j"))
    kill_task_at(lab, "bob", "bob: stop and disable the cluster")
    assert "interrupted" in call_setup(lab, "bob", "--undo", typed="y\n").stderr
    result = call_setup(lab, "alice", "--undo", "--yes")
    assert result.returncode == 0 and "Dovecot is running on bob alone" in words(result)
    assert "is being killed" not in sh(lab, "bob", "journalctl --quiet"), \
        "a service was not stopped"
    traffic.flows("without the cluster")
    for node in lab.plan.nodes:
        lab.shutdown(node)
        lab.poweron(node)
        wait_for(f"the boot of {node}", lambda: booted(lab, node))
        assert not succeeds(lab, node, "systemctl is-active corosync pacemaker mailha-watch.timer")
        assert not succeeds(lab, node, "grep mailha /root/.ssh/authorized_keys")
    traffic.flows("after the reboot")
    sh(lab, "bob", "postconf -e defer_transports=; postfix reload; postqueue -f")
    wait_for("the queued message",
             lambda: sh(lab, "bob", "doveadm search -u bert@town.example subject queued"))
    assert sh(lab, "bob", "redis-cli get learnt; curl -s localhost:8080") == "late\nopen today"
    assert sh(lab, "bob", "systemctl is-active cron; mailha here; ls /srv/debian/Packages")
    assert "san-mail" in sh(lab, "bob", "findmnt -no SOURCE /var/spool/postfix")
    assert mail.accepts(lambda timeout: lab.connect(NEW6, 25, timeout), ANNA)
    sh(lab, "alice", "systemctl start dovecot cron")
    assert not succeeds(lab, "alice", "systemctl is-active dovecot cron || mailha here || "
                        "findmnt -S /dev/san-mail")
    local_mail_arrives(lab, "alice", "bob", "retired")


def test_services_need_the_mail_disk_after_undo(lab):
    sh(lab, "bob", "systemctl stop mail-site; mv /dev/san-mail /dev/away; mkdir /dev/san-mail")
    assert not succeeds(lab, "bob", "findmnt /var/vmail")
    assert not succeeds(lab, "bob", "systemctl start dovecot")
    sh(lab, "bob", "rmdir /dev/san-mail; mv /dev/away /dev/san-mail; systemctl start dovecot")


def test_no_acknowledged_message_is_lost(traffic):
    traffic.require_all()
