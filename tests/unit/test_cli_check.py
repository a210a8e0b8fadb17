# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha check` as people, programs and Nagios call it, on a node in memory."""

from __future__ import annotations

import json
import os
import socket

import pytest
from cli_machine import call, widest
from configurations import Pacemaker, configuration
from fake_machine import FakeMachine, FakeUnit
from test_check import COROSYNC, DEVICES, MAIL

from mailha.cluster import boot, pacemaker, stonith
from mailha.cluster.cib import QUERY
from mailha.flow import result
from mailha.flow.result import MESSAGE, SMTP, Outcome, ProbeResult
from mailha.node import documents, space
from mailha.node.commands import Children, ChildResult, ChildTimedOut
from mailha.prove import proof
from mailha.prove.proof import Proof, ProofFinding
from mailha.site import watch_settings
from mailha.site.node import KEY
from mailha.sync import peers, ssh
from mailha.sync.peers import Peer

CRM_MON = """<r><summary><current_dc with_quorum="true"/></summary>
<nodes><node name="alice" online="true"/><node name="bob" online="true"/></nodes>
<resources>{}</resources><fence_history><fence_event target="alice" action="off" status="success"/>
<fence_event target="bob" action="off" status="success"/></fence_history></r>"""


@pytest.fixture
def played():
    """What playing every single fault finds: nothing, as long as a test puts nothing in."""
    return Proof(single=40)


@pytest.fixture
def node(monkeypatch, played):
    """Return alice, on which the mail runs; bob lets root in by SSH."""
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    monkeypatch.setattr(proof, "prove", lambda cib, votes, limit: played)
    fill(monkeypatch, 400 << 20)
    made = FakeMachine()
    made.children.answer(["cibadmin", "--query"], stdout=b"<cib><configuration/></cib>")
    made.children.answer(["cibadmin", "--empty"], stdout=b"<cib crm_feature_set='3.16.2'/>")
    cluster = Pacemaker(made)
    cluster.configuration = configuration(resources=DEVICES + MAIL)
    cluster.fencer = {"alice": "st-alice", "bob": "st-bob"}
    running = "".join(f'<resource id="{name}"><node name="alice"/></resource>'
                      for name in ("guard", "lib", "imapd", "ip", "st-alice", "st-bob"))
    made.children.answer(pacemaker.MONITOR, stdout=CRM_MON.format(running).encode())
    made.children.answer(["/usr/sbin/corosync-cfgtool"], stdout=b"LINK ID 0 udp\n")
    made.children.answer(["/usr/sbin/fence_ipmilan"])
    made.children.answer(["dpkg-query"], stdout=b"installed 3.6.1-4\n")
    made.children.answer(["systemctl"], stdout=b"")
    made.files.put("/usr/lib/cyrus/bin/master", b"")
    made.files.put("/etc/passwd", b"root:x:0:0::/root:/bin/sh\ncyrus:x:107:8::/:/bin/false\n")
    made.files.put("/etc/imapd.conf", b"configdirectory: /var/lib/cyrus\n")
    made.files.put(stonith.COROSYNC, COROSYNC.encode())
    made.files.put(boot.LINK, b"")
    made.files.put("/sys/class/block/san/dev", b"8:21\n")
    made.mount("/var/lib/cyrus", source="/dev/san")
    made.systemd.add("pacemaker.service", FakeUnit(active="active"))
    made.files.put("/etc/systemd/system/cyrus-imapd.service.d/needs-mount.conf",
                   b"[Unit]\nAssertPathIsMountPoint=/var/lib/cyrus\n")
    made.systemd.add("cyrus-imapd.service", FakeUnit(active="active"))
    made.files.put(watch_settings.LINK, b"")
    probed(made, Outcome(MESSAGE, "probe@example.com", "ok", "a test message arrives"))
    answer_for_bob(made)
    return made


def probed(node, *tests):
    """Let the timer have probed the mail just now."""
    done = ProbeResult(node.clock.wall(), list(tests))
    done.count_failures(result.read(node) or ProbeResult(0.0))
    documents.write(node, result.FILE, done)


def answer_for_bob(node, **different):
    """Let bob say by SSH that it has what alice has, without the mail, and return that."""
    told = json.loads(call(node, "check", "--facts").out)
    told.update({"node": "bob", "units": {}, "disks": {}, **different})
    node.children.answer(["ssh"], stdout=json.dumps(told).encode())
    return json.dumps(told)


def mount_twice(node):
    """Let bob have the disk, too."""
    answer_for_bob(node, disks={"lib": {"device": "/dev/san", "mounted": ["/mnt"]}})


def test_a_healthy_cluster_for_people(node):
    said = call(node, "check")
    assert (said.code, said.err) == (0, "")
    assert said.out.startswith("No danger to the mail was found on alice and bob: a test message")


REFUSED = Outcome(SMTP, "192.0.2.50:25", "critical", "192.0.2.50:25 answers '451 4.7.1 Service "
                  "unavailable'", "see the log")


@pytest.mark.parametrize("option", [[], ["--nagios"], ["--json"]])
def test_refused_mail_was_no_danger(node, option):
    probed(node, REFUSED)
    probed(node, REFUSED)
    said = call(node, "check", *option)
    assert said.code and "critical" in said.out.lower() and "451 4.7.1" in said.out


def test_the_standby_reports_the_probe_of_the_active_node(node):
    probed(node, REFUSED)
    probed(node, REFUSED)
    facts = json.loads(call(node, "check", "--facts").out)
    node.files.remove(result.FILE)
    node.children.answer(pacemaker.OWN_NAME, stdout=b"bob\n")
    node.children.answer(["ssh"], stdout=json.dumps(facts).encode())
    assert "CRITICAL  mail is refused" in call(node, "check").out


def test_one_failed_probe_is_no_outage_and_no_all_clear(node):
    probed(node, REFUSED)
    said = call(node, "check")
    assert said.code == 0 and "No danger" not in said.out and "one probe has failed" in " ".join(
        said.out.split())


def test_a_pair_without_the_timer_keeps_its_exit_code_and_is_not_called_safe(node):
    node.files.remove(watch_settings.LINK)
    node.files.remove(result.FILE)
    said = call(node, "check")
    assert said.code == 0 and "No danger" not in said.out
    assert "systemctl enable --now mailha-watch.timer" in said.out


def test_a_timer_that_has_stopped_is_a_warning(node):
    node.clock.sleep(400)
    answer_for_bob(node)
    said = call(node, "check")
    assert said.code == 1 and "[probe-old]" in said.out


@pytest.mark.parametrize("free, inodes, words", [
    (20 << 20, 900, "WARNING  the mail disk /var/lib/cyrus is 96 % full, 20 MiB left"),
    (1 << 20, 900, "CRITICAL  the mail disk /var/lib/cyrus is 100 % full"),
    (400 << 20, 0, "CRITICAL  the mail disk /var/lib/cyrus has used 100 % of its inodes"),
    (60 << 20, 900, "No danger")])
def test_a_nearly_full_disk_was_ok(node, monkeypatch, free, inodes, words):
    fill(monkeypatch, free, inodes)
    assert words in call(node, "check").out


def fill(monkeypatch, free, inodes=900):
    """Let the mail disk of 500 MiB and 1000 inodes have so much left."""
    numbers = os.statvfs_result((1, 1, 500 << 20, free, free, 1000, inodes, inodes, 0, 255))
    monkeypatch.setattr(space, "measure",
                        lambda *_: [space._from_statvfs("/var/lib/cyrus", numbers)])


@pytest.mark.parametrize("option, words", [
    ([], "CRITICAL  'st-bob' reports bob as off, but the node is running"),
    (["--nagios"], "MAILHA CRITICAL")])
def test_a_device_that_says_off_of_a_node_that_runs_is_for_another_machine(node, option, words):
    def power(ran):
        return ChildResult(2 if b"ip=192.0.2.2\n" in ran.stdin else 0)

    node.children.answer(["/usr/sbin/fence_ipmilan"], function=power)
    said = call(node, "check", *option)
    assert words in said.out and "st-alice" not in said.out


def test_a_node_that_dies_while_it_is_looked_at_is_no_wrong_device(node):
    def power(ran):
        node.children.answer(pacemaker.MONITOR, stdout=CRM_MON.format("").replace(
            '"bob" online="true"', '"bob" online="false"').encode())
        return ChildResult(2 if b"ip=192.0.2.2\n" in ran.stdin else 0)

    node.children.answer(["/usr/sbin/fence_ipmilan"], function=power)
    assert "[fence-power]" not in call(node, "check").out


@pytest.mark.parametrize("silent, named", [("192.0.2.2", True), ("192.0.2.1", False)])
def test_only_a_device_that_this_node_uses_has_to_answer_it(node, silent, named):
    def power(ran):
        return ChildResult(1 if f"ip={silent}\n".encode() in ran.stdin else 0, b"", b"no answer")

    node.children.answer(["/usr/sbin/fence_ipmilan"], function=power)
    running = '<resource id="st-alice"><node name="bob"/></resource>' \
              '<resource id="st-bob"><node name="alice"/></resource>'
    node.children.answer(pacemaker.MONITOR, stdout=CRM_MON.format(running).encode())
    assert ("'st-bob' cannot read the power state of bob" in call(node, "check").out) is named


def test_a_device_that_answers_again_has_no_finding(node):
    failed = CRM_MON.format('<resource id="st-bob" failed="true"/>').replace(
        "</r>", '<failures><failure op_key="st-bob_start_0" node="alice" exitcode="1" '
        'exitreason="no answer"/></failures></r>')
    node.children.answer(pacemaker.MONITOR, stdout=failed.encode())
    assert "fence-device-failed" not in call(node, "check").out
    node.children.answer(["/usr/sbin/fence_ipmilan"], code=1, stderr=b"no answer")
    assert "'st-bob' has failed: no answer" in call(node, "check").out


def test_a_finding_comes_with_its_reason_and_its_remedy(node):
    mount_twice(node)
    said = call(node, "check")
    assert said.code == 1 and widest(said.out) <= 80
    assert "CRITICAL" in said.out and "[disk-mounted]" in said.out
    assert "          on bob: umount /mnt\n" in said.out
    assert "1 critical finding on alice and bob." in said.out


def test_json_for_programs(node):
    mount_twice(node)
    answer = json.loads(call(node, "check", "--json").out)
    assert (answer["format"], answer["safe"], answer["node"]) == (1, False, "alice")
    assert [(each["check"], each["level"], each["node"], each["remedy"])
            for each in answer["findings"]] == [("disk-mounted", "critical", "bob", "umount /mnt")]


def test_a_finding_that_is_known_can_be_left_out(node):
    mount_twice(node)
    assert call(node, "check", "--ignore", "disk-mounted").code == 0


def test_nagios_is_answered_in_its_own_way_and_logs_in_nowhere(node):
    said = call(node, "check", "--nagios")
    assert (said.code, said.err) == (0, "")
    assert said.out == "MAILHA OK - nothing endangers the mail | critical=0 warning=0\n"
    assert not [ran for ran in node.children.ran if ran.argv[0] == "ssh"]
    node.files.put("/etc/fstab", b"/dev/san /var/lib/cyrus ext4 defaults 0 2\n")
    said = call(node, "check", "--nagios")
    assert said.code == 2
    first, second = said.out.splitlines()
    assert first.startswith("MAILHA CRITICAL - /dev/san is in /etc/fstab of alice")
    assert first.endswith(" | critical=1 warning=0") and second.startswith("critical: /dev/san")


BMC = ProofFinding(
    "service", "unfenced", ["power+bmc:alice"], "Alice loses power, and its BMC. Alice cannot be "
    "fenced, so mail stays down", "a second way to switch it off",
    "the BMCs have no power of their own")
CUT = ProofFinding("data", "doubled", ["cut:alice"], "Alice is cut off. Two nodes write to one "
                   "disk", "fencing that works")


@pytest.mark.parametrize("finding, code, level", [(BMC, 0, "note"), (CUT, 1, "CRITICAL")],
                         ids=["it may be", "it is"])
def test_what_the_next_fault_would_do_is_named(node, played, finding, code, level):
    played.findings.append(finding)
    said = call(node, "check")
    assert said.code == code and widest(said.out) <= 80
    assert said.out.startswith(level) and "[fault]" in said.out
    assert f"{finding.remedy}; 'mailha prove' shows more" in said.out


def test_what_could_not_be_played_is_said_and_is_no_danger(node, played, monkeypatch):
    played.missed = "after 1 s not all faults had been played"
    said = call(node, "check")
    assert said.code == 0 and "only 40 failures were simulated" in said.out
    node.children.answer(["cibadmin", "--empty"], code=127, stderr=b"cannot be loaded")
    said = call(node, "check")
    assert said.code == 0 and "no failure was simulated" in said.out


@pytest.mark.parametrize("argv", [[], ["--json"], ["--nagios"]])
def test_without_an_answer_of_pacemaker_nothing_is_called_safe(node, argv):
    node.children.answer(QUERY, code=102, stderr=b"Could not connect")
    said = call(node, "check", *argv)
    assert said.code == 3 and "cannot read the local CIB" in said.out + said.err


@pytest.mark.parametrize("argv", [[], ["--nagios"]])
def test_a_busy_node_never_got_an_answer(node, argv):
    shown = node.children.run(pacemaker.MONITOR, timeout=1).stdout
    node.children.answer(pacemaker.MONITOR, stdout=shown, takes=3.0)
    node.children.answer(pacemaker.OWN_NAME, stdout=b"alice\n", takes=3.0)
    assert call(node, "check", *argv).code == 0


@pytest.mark.parametrize("tool", [QUERY, pacemaker.MONITOR], ids=["cibadmin", "crm_mon"])
def test_nagios_hears_of_a_hanging_pacemaker_before_it_gives_up(node, tool):
    node.children.answer(tool, takes=1000)
    said = call(node, "check", "--nagios")
    assert said.out.startswith("MAILHA UNKNOWN") and node.clock.slept < 10


def test_who_has_begun_a_setup_is_sent_back_to_it(node):
    node.files.put(KEY, b"key")
    assert "has not finished" in call(node, "check").out


def test_a_node_that_is_paired_is_asked_by_its_key_and_nobody_has_to_let_root_in(node):
    told = answer_for_bob(node)
    node.children.answer(["ssh"], code=255, stderr=b"Permission denied (publickey).")
    peers.write(node, Peer("bob", "192.0.2.12"))
    node.children.answer(["/usr/bin/ssh"], stdout=told.encode())
    assert "alice and bob" in call(node, "check").out


def test_a_node_that_is_slow_is_not_taken_for_one_that_is_not_paired(node):
    def late(ran):
        raise ChildTimedOut("ssh did not end within 15 s", command=["ssh"])

    node.children.answer(["ssh"], function=late)
    said = call(node, "check")
    assert said.code == 3
    assert "the facts of bob: it did not answer within 15 s" in said.err
    assert "Some checks could not be done" in said.out and "paired" not in said.out


@pytest.mark.parametrize("listens, reason", [(True, "timed out"), (False, "Connection refused")],
                         ids=["frozen", "stopped"])
def test_a_paired_node_without_a_working_sshd_was_not_paired_and_no_danger(
        node, monkeypatch, listens, reason):
    """The real ssh gives up by itself, long before it would be killed."""
    monkeypatch.setattr(ssh, "CONNECT_TIMEOUT", 1)
    node.children.answer([ssh.PROGRAM], function=lambda ran: Children().run(
        ran.argv, timeout=60, accept=range(256)))
    node.children.answer(["ssh"], code=255, stderr=b"Host key verification failed.")
    with socket.socket() as sshd:
        sshd.bind(("127.0.0.1", 0))
        if listens:
            sshd.listen()
        peers.write(node, Peer("bob", *sshd.getsockname()))
        said = call(node, "check")
    assert said.code == 3
    assert "cannot check: the facts of bob" in said.err and reason in " ".join(said.err.split())
    assert "paired" not in said.out and "No danger" not in said.out


def test_a_paired_node_whose_answer_cannot_be_read_was_not_paired(node):
    peers.write(node, Peer("bob", "192.0.2.12"))
    node.children.answer([ssh.PROGRAM], stdout=b"Welcome\xff\n")
    node.children.answer(["ssh"], code=255, stderr=b"Permission denied (publickey).")
    answer = json.loads(call(node, "check", "--json").out)
    assert answer["unknown"][0].startswith("the facts of bob: this is not the output of")


def test_what_the_other_node_could_not_find_out_was_no_danger(node):
    answer_for_bob(node, unknown=["`master -V` did not end within 5 s"])
    said = call(node, "check")
    assert said.code == 3 and "cannot check: on bob: `master -V` did not end" in said.err


def test_a_key_of_root_is_enough_where_that_of_the_pairing_fails(node):
    peers.write(node, Peer("bob", "192.0.2.12"))
    node.children.answer([ssh.PROGRAM], code=255, stderr=b"Permission denied (publickey).")
    assert call(node, "check").out.startswith("No danger to the mail was found on alice and bob")


@pytest.mark.parametrize("words", [b"Connection refused", b"Connection timed out"])
def test_a_cluster_that_was_never_paired_needs_no_ssh(node, words):
    node.children.answer(["ssh"], code=255, stderr=b"ssh: connect to host bob port 22: " + words)
    said = call(node, "check")
    assert (said.code, said.err) == (0, "") and "[not-compared]" in said.out


def test_a_node_that_lets_nobody_in_is_a_note_and_can_be_asked_by_hand(node, tmp_path):
    told = answer_for_bob(node)
    node.children.answer(["ssh"], code=255, stderr=b"Permission denied (publickey).")
    said = call(node, "check")
    assert said.code == 0
    assert "ssh bob sudo mailha check --facts | mailha check --with -" in said.out
    carried = tmp_path / "bob"
    carried.write_text(told)
    assert "alice and bob" in call(node, "check", "--with", str(carried)).out
    carried.write_text("Permission denied")
    said = call(node, "check", "--with", str(carried))
    assert said.code == 3 and "this is not the output of 'mailha check --facts'" in said.err


def test_before_there_is_a_cluster_two_nodes_can_be_compared(node, tmp_path):
    node.children.answer(QUERY, code=102, stderr=b"Could not connect")
    node.systemd.add("pacemaker.service", FakeUnit())
    carried = tmp_path / "bob"
    carried.write_text(answer_for_bob(node, versions={"Cyrus": "3.4.0"}))
    said = call(node, "check", "--with", str(carried))
    assert said.code == 1
    assert "[no-cluster]" in said.out and "[version-differs]" in said.out


def test_a_service_that_sees_the_same_mounts_is_not_named(node):
    for process, where in ((77, "/var/lib/cyrus"), (88, "/old")):
        node.files.links[f"/proc/{process}/ns/mnt"] = f"mnt:[{process}]"
        node.files.put(f"/proc/{process}/mountinfo", (
            f"50 1 8:20 / / rw - ext4 /dev/vda1 rw\n51 50 8:21 / {where} rw - ext4 /dev/san rw\n"
            ).encode())
    disk = json.loads(call(node, "check", "--facts").out)["disks"]["lib"]
    assert disk["mounted"] == ["/var/lib/cyrus", "/old (process 88)"]


def test_what_a_node_tells_the_others_has_no_secret_in_it(node):
    node.files.put("/etc/imapd.conf", b"configdirectory: /var/lib/cyrus\nsql_passwd: hunter2\n")
    said = call(node, "check", "--facts")
    assert said.code == 0 and "hunter2" not in said.out
    told = json.loads(said.out)
    assert told["disks"]["lib"]["mounted"] == ["/var/lib/cyrus"]
    assert told["users"] == {"cyrus": "107:8"} and told["versions"] == {"Cyrus": "3.6.1-4"}
