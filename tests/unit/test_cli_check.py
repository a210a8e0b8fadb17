# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha check` with text, JSON and Nagios output, on a fake node."""

from __future__ import annotations

import json
import os
import socket
import threading

import pytest
import this_host
from cli_machine import call, widest
from configurations import Pacemaker, configuration
from fake_machine import FakeMachine, FakeUnit
from test_check import COROSYNC, DEVICES, MAIL

from mailha.check import next_start, safety
from mailha.cluster import boot, pacemaker, stonith
from mailha.cluster.cib import QUERY
from mailha.flow import result
from mailha.flow.result import MESSAGE, SMTP, Outcome, ProbeResult
from mailha.node import documents, space
from mailha.node.commands import Children, ChildResult, ChildTimedOut
from mailha.pair.paths import KEY
from mailha.peering import peers, ssh
from mailha.peering.peers import Peer
from mailha.prove import proof
from mailha.prove.proof import Proof, ProofFinding
from mailha.site.records import watch_settings

CRM_MON = """<r><summary><current_dc with_quorum="true"/></summary>
<nodes><node name="alice" online="true"/><node name="bob" online="true"/></nodes>
<resources>{}</resources><fence_history><fence_event target="alice" action="off" status="success"/>
<fence_event target="bob" action="off" status="success"/></fence_history></r>"""


@pytest.fixture
def proof_result():
    """The result of simulating every single fault. It has no findings unless a test adds some."""
    return Proof(single=40)


@pytest.fixture
def node(monkeypatch, proof_result):
    """Return alice, the active node. bob accepts SSH logins of root."""
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    monkeypatch.setattr(proof, "prove", lambda cib, votes, limit: proof_result)
    fill(monkeypatch, 400 << 20)
    machine = FakeMachine()
    machine.children.answer(["cibadmin", "--query"], stdout=b"<cib><configuration/></cib>")
    machine.children.answer(["cibadmin", "--empty"], stdout=b"<cib crm_feature_set='3.16.2'/>")
    cluster = Pacemaker(machine)
    cluster.configuration = configuration(resources=DEVICES + MAIL)
    cluster.fencer = {"alice": "st-alice", "bob": "st-bob"}
    running = "".join(f'<resource id="{name}"><node name="alice"/></resource>'
                      for name in ("guard", "lib", "imapd", "ip", "st-alice", "st-bob"))
    machine.children.answer(pacemaker.MONITOR, stdout=CRM_MON.format(running).encode())
    machine.children.answer(["/usr/sbin/corosync-cfgtool"], stdout=b"LINK ID 0 udp\n")
    machine.children.answer(["/usr/sbin/fence_ipmilan"])
    machine.children.answer(["dpkg-query"], stdout=b"installed 3.6.1-4\n")
    machine.children.answer(["systemctl"], stdout=b"")
    machine.children.answer(["ip", "-json"], stdout=b"[]")
    machine.files.put("/usr/lib/cyrus/bin/master", b"")
    machine.files.put("/etc/group", b"root:x:0:\n")
    machine.files.put("/etc/passwd", b"root:x:0:0::/root:/bin/sh\ncyrus:x:107:8::/:/bin/false\n")
    machine.files.put("/etc/imapd.conf", b"configdirectory: /var/lib/cyrus\n")
    machine.files.put(stonith.COROSYNC, COROSYNC.encode())
    machine.files.put(boot.LINK, b"")
    machine.files.put("/sys/class/block/san/dev", b"8:21\n")
    machine.mount("/var/lib/cyrus", source="/dev/san")
    machine.systemd.add("pacemaker.service", FakeUnit(active="active"))
    machine.files.put("/etc/systemd/system/cyrus-imapd.service.d/needs-mount.conf",
                      b"[Unit]\nAssertPathIsMountPoint=/var/lib/cyrus\n")
    machine.systemd.add("cyrus-imapd.service", FakeUnit(active="active"))
    machine.files.put(watch_settings.LINK, b"")
    probed(machine, Outcome(MESSAGE, "probe@example.com", "ok", "a test message arrives"))
    answer_for_bob(machine)
    return machine


def probed(node, *tests):
    """Store a probe result, as if the timer had just run."""
    probe_result = ProbeResult(node.clock.wall(), list(tests))
    probe_result.count_failures(result.read(node) or ProbeResult(0.0))
    documents.write(node, result.FILE, probe_result)


def answer_for_bob(node, **different):
    """Make bob return alice's facts over SSH, without units and disks. Return them as JSON."""
    facts = json.loads(call(node, "check", "--facts").out)
    facts.update({"node": "bob", "units": {}, "disks": {}, **different})
    node.children.answer(["ssh"], stdout=json.dumps(facts).encode())
    return json.dumps(facts)


def mount_twice(node):
    """Make bob report that it has mounted the disk, too."""
    answer_for_bob(node, disks={"lib": {"device": "/dev/san", "mounted": ["/mnt"]}})


def test_healthy_cluster_as_text(node):
    output = call(node, "check")
    assert (output.code, output.err) == (0, "")
    assert output.out.startswith("No danger to the mail was found on alice and bob: a test message")


@pytest.mark.parametrize(
    "code, links", [(1, b""), (0, b"LINK ID 0\n\t\tnodeid  2:\tlink enabled:1\tlink connected:0\n")]
)
def test_links_are_not_healthy_because_corosync_is_not_understood(node, code, links):
    node.children.answer(["/usr/sbin/corosync-cfgtool"], code=code, stdout=links)
    output = call(node, "check")
    assert output.code == 3 and "Corosync's links" in " ".join((output.out + output.err).split())


REFUSED = Outcome(SMTP, "192.0.2.50:25", "critical", "192.0.2.50:25 answers '451 4.7.1 Service "
                  "unavailable'", "see the log")


@pytest.mark.parametrize("option", [[], ["--nagios"], ["--json"]])
def test_refused_mail_is_critical(node, option):
    probed(node, REFUSED)
    probed(node, REFUSED)
    output = call(node, "check", *option)
    assert output.code and "critical" in output.out.lower() and "451 4.7.1" in output.out


def test_the_standby_reports_the_probe_of_the_active_node(node):
    probed(node, REFUSED)
    probed(node, REFUSED)
    facts = json.loads(call(node, "check", "--facts").out)
    node.files.remove(result.FILE)
    node.children.answer(pacemaker.OWN_NAME, stdout=b"bob\n")
    node.children.answer(["ssh"], stdout=json.dumps(facts).encode())
    assert "CRITICAL  mail is refused" in call(node, "check").out


def test_one_failed_probe_is_neither_outage_nor_all_clear(node):
    probed(node, REFUSED)
    output = call(node, "check")
    assert output.code == 0 and "No danger" not in output.out
    assert "one probe has failed" in " ".join(output.out.split())


def test_policy_that_refuses_only_the_probe_is_a_note(node):
    last = result.read(node)
    last.policy_reply = "554 5.7.1 Spam message rejected"
    documents.write(node, result.FILE, last)
    output = call(node, "check")
    assert output.code == 0 and "[probe-refused]" in output.out


def test_missing_timer_exits_with_0_but_is_not_called_safe(node):
    node.files.remove(watch_settings.LINK)
    node.files.remove(result.FILE)
    output = call(node, "check")
    assert output.code == 0 and "No danger" not in output.out
    assert "systemctl enable --now mailha-watch.timer" in output.out


def test_a_timer_that_has_stopped_is_a_warning(node):
    node.clock.sleep(400)
    answer_for_bob(node)
    output = call(node, "check")
    assert output.code == 1 and "[probe-old]" in output.out


@pytest.mark.parametrize("free, inodes, words", [
    (20 << 20, 900, "WARNING  the mail disk /var/lib/cyrus is 96 % full, 20 MiB left"),
    (1 << 20, 900, "CRITICAL  the mail disk /var/lib/cyrus is 100 % full"),
    (400 << 20, 0, "CRITICAL  the mail disk /var/lib/cyrus has used 100 % of its inodes"),
    (60 << 20, 900, "No danger")])
def test_nearly_full_disk_is_reported(node, monkeypatch, free, inodes, words):
    fill(monkeypatch, free, inodes)
    assert words in call(node, "check").out


def fill(monkeypatch, free, inodes=900):
    """Set the free bytes and inodes of the mail disk, which has 500 MiB and 1000 inodes."""
    statistics = os.statvfs_result((1, 1, 500 << 20, free, free, 1000, inodes, inodes, 0, 255))
    monkeypatch.setattr(space, "measure",
                        lambda *_: [space._from_statvfs("/var/lib/cyrus", statistics)])


@pytest.mark.parametrize("option, words", [
    ([], "CRITICAL  'st-bob' reports bob as off, but the node is running"),
    (["--nagios"], "MAILHA CRITICAL")])
def test_device_that_reports_a_running_node_as_off_is_critical(node, option, words):
    def power(ran):
        return ChildResult(2 if b"ip=192.0.2.2\n" in ran.stdin else 0)

    node.children.answer(["/usr/sbin/fence_ipmilan"], function=power)
    output = call(node, "check", *option)
    assert words in output.out and "st-alice" not in output.out


def test_node_that_dies_during_the_check_is_not_a_device_error(node):
    def power(ran):
        node.children.answer(pacemaker.MONITOR, stdout=CRM_MON.format("").replace(
            '"bob" online="true"', '"bob" online="false"').encode())
        return ChildResult(2 if b"ip=192.0.2.2\n" in ran.stdin else 0)

    node.children.answer(["/usr/sbin/fence_ipmilan"], function=power)
    assert "[fence-power]" not in call(node, "check").out


@pytest.mark.parametrize("unresponsive, is_reported", [("192.0.2.2", True), ("192.0.2.1", False)])
def test_only_devices_used_by_this_node_must_respond(node, unresponsive, is_reported):
    def power(ran):
        return ChildResult(1 if f"ip={unresponsive}\n".encode() in ran.stdin else 0, b"",
                           b"no answer")

    node.children.answer(["/usr/sbin/fence_ipmilan"], function=power)
    running = '<resource id="st-alice"><node name="bob"/></resource>' \
              '<resource id="st-bob"><node name="alice"/></resource>'
    node.children.answer(pacemaker.MONITOR, stdout=CRM_MON.format(running).encode())
    assert ("'st-bob' cannot read the power state of bob" in call(node, "check").out) is is_reported


def test_device_that_responds_again_has_no_finding(node):
    failed = CRM_MON.format('<resource id="st-bob" failed="true"/>').replace(
        "</r>", '<failures><failure op_key="st-bob_start_0" node="alice" exitcode="1" '
        'exitreason="no answer"/></failures></r>')
    node.children.answer(pacemaker.MONITOR, stdout=failed.encode())
    assert "fence-device-failed" not in call(node, "check").out
    node.children.answer(["/usr/sbin/fence_ipmilan"], code=1, stderr=b"no answer")
    assert "'st-bob' has failed: no answer" in call(node, "check").out


def test_finding_has_a_reason_and_a_remedy(node):
    mount_twice(node)
    output = call(node, "check")
    assert output.code == 1 and widest(output.out) <= 80
    assert "CRITICAL" in output.out and "[disk-mounted]" in output.out
    assert "          on bob: umount /mnt\n" in output.out
    assert "1 critical finding on alice and bob." in output.out


def test_json_output(node):
    mount_twice(node)
    document = json.loads(call(node, "check", "--json").out)
    assert (document["format"], document["safe"], document["node"]) == (1, False, "alice")
    assert [(finding["check"], finding["level"], finding["node"], finding["remedy"])
            for finding in document["findings"]] == [("disk-mounted", "critical", "bob",
                                                      "umount /mnt")]


def test_finding_can_be_ignored(node):
    mount_twice(node)
    assert call(node, "check", "--ignore", "disk-mounted").code == 0


def test_nagios_output_needs_no_ssh(node):
    output = call(node, "check", "--nagios")
    assert (output.code, output.err) == (0, "")
    assert output.out == "MAILHA OK - nothing endangers the mail | critical=0 warning=0\n"
    assert not [ran for ran in node.children.ran if ran.argv[0] == "ssh"]
    node.files.put("/etc/fstab", b"/dev/san /var/lib/cyrus ext4 defaults 0 2\n")
    output = call(node, "check", "--nagios")
    assert output.code == 2
    first, second = output.out.splitlines()
    assert first.startswith("MAILHA CRITICAL - /dev/san is in /etc/fstab on alice")
    assert first.endswith(" | critical=1 warning=0") and second.startswith("critical: /dev/san")


BMC = ProofFinding(
    "service", "unfenced", ["power+bmc:alice"], "Alice loses power, and its BMC. Alice cannot be "
    "fenced, so mail stays down", "a second fence device",
    "the BMCs share the node's power")
CUT = ProofFinding("data", "doubled", ["cut:alice"], "Alice is cut off. Two nodes write to one "
                   "disk", "working fencing")


@pytest.mark.parametrize("finding, code, level", [(BMC, 0, "note"), (CUT, 1, "CRITICAL")],
                         ids=["conditional", "certain"])
def test_effect_of_the_next_fault_is_reported(node, proof_result, finding, code, level):
    proof_result.findings.append(finding)
    output = call(node, "check")
    assert output.code == code and widest(output.out) <= 80
    assert output.out.startswith(level) and "[fault]" in output.out
    assert f"{finding.remedy}; 'mailha prove' shows more" in output.out


def test_incomplete_simulation_is_reported_and_exits_with_0(node, proof_result, monkeypatch):
    proof_result.missed = "after 1 s not all faults had been simulated"
    output = call(node, "check")
    assert output.code == 0 and "only 40 failures were simulated" in output.out
    node.children.answer(["cibadmin", "--empty"], code=127, stderr=b"cannot be loaded")
    output = call(node, "check")
    assert output.code == 0 and "no failure was simulated" in output.out


@pytest.mark.parametrize("argv", [[], ["--json"], ["--nagios"]])
def test_unreadable_cib_exits_with_3(node, argv):
    node.children.answer(QUERY, code=102, stderr=b"Could not connect")
    output = call(node, "check", *argv)
    assert output.code == 3 and "cannot read the local CIB" in output.out + output.err


@pytest.mark.parametrize("argv", [[], ["--nagios"]])
def test_check_waits_for_slow_pacemaker_tools(node, argv):
    shown = node.children.run(pacemaker.MONITOR, timeout=1).stdout
    node.children.answer(pacemaker.MONITOR, stdout=shown, takes=3.0)
    node.children.answer(pacemaker.OWN_NAME, stdout=b"alice\n", takes=3.0)
    assert call(node, "check", *argv).code == 0


@pytest.mark.parametrize("tool", [QUERY, pacemaker.MONITOR], ids=["cibadmin", "crm_mon"])
def test_hanging_pacemaker_is_reported_before_nagios_times_out(node, tool):
    node.children.answer(tool, takes=1000)
    output = call(node, "check", "--nagios")
    assert output.out.startswith("MAILHA UNKNOWN") and node.clock.slept < 10


def test_unfinished_setup_is_reported(node):
    node.files.put(KEY, b"key")
    assert "has not finished" in call(node, "check").out


def test_paired_node_is_queried_without_a_root_login(node):
    facts_json = answer_for_bob(node)
    node.children.answer(["ssh"], code=255, stderr=b"Permission denied (publickey).")
    peers.write(node, Peer("bob", "192.0.2.12"))
    node.children.answer(["/usr/bin/ssh"], stdout=facts_json.encode())
    assert "alice and bob" in call(node, "check").out


def test_slow_node_is_not_reported_as_unpaired(node):
    def time_out(ran):
        raise ChildTimedOut("ssh timed out after 15 s", command=["ssh"])

    node.children.answer(["ssh"], function=time_out)
    output = call(node, "check")
    assert output.code == 3
    assert "the facts of bob: it did not answer within 45 s" in output.err
    assert "Some checks could not be run" in output.out and "paired" not in output.out


@pytest.mark.parametrize("listens, reason", [(True, "timed out"), (False, "Connection refused")],
                         ids=["frozen", "stopped"])
def test_paired_node_without_a_working_sshd_is_unknown(node, monkeypatch, listens, reason):
    """The real ssh times out by itself, long before mailha would kill it."""
    this_host.require(ssh.PROGRAM)
    monkeypatch.setattr(ssh, "CONNECT_TIMEOUT", 1)
    node.children.answer([ssh.PROGRAM], function=lambda ran: Children().run(
        ran.argv, timeout=60, accept=range(256)))
    node.children.answer(["ssh"], code=255, stderr=b"Host key verification failed.")
    with socket.socket() as sshd:
        sshd.bind(("127.0.0.1", 0))
        if listens:
            sshd.listen()
        peers.write(node, Peer("bob", *sshd.getsockname()))
        output = call(node, "check")
    assert output.code == 3
    assert "cannot check: the facts of bob" in output.err and reason in " ".join(output.err.split())
    assert "paired" not in output.out and "No danger" not in output.out


def test_unreadable_reply_of_a_paired_node_is_unknown(node):
    peers.write(node, Peer("bob", "192.0.2.12"))
    node.children.answer([ssh.PROGRAM], stdout=b"Welcome\xff\n")
    node.children.answer(["ssh"], code=255, stderr=b"Permission denied (publickey).")
    document = json.loads(call(node, "check", "--json").out)
    assert document["unknown"][0].startswith(
        r"the facts of bob: root's login on bob printed 'Welcome\xff' instead of a reply")


def test_failed_check_on_the_other_node_is_unknown(node):
    answer_for_bob(node, unknown=["`master -V` timed out after 5 s"])
    output = call(node, "check")
    assert output.code == 3 and "cannot check: on bob: `master -V` timed out" in output.err


def test_both_nodes_collect_their_facts_at_the_same_time(node, monkeypatch):
    meeting, facts_of = threading.Barrier(2, timeout=60), safety.facts_of

    def collect_here(machine, cib, managed_units):
        meeting.wait()
        return []

    def collect_there(machine, name):
        meeting.wait()
        return facts_of(machine, name)

    monkeypatch.setattr(next_start, "collect", collect_here)
    monkeypatch.setattr(safety, "facts_of", collect_there)
    assert call(node, "check").out.startswith("No danger to the mail was found on alice and bob")


def test_root_key_is_used_if_the_pairing_key_fails(node):
    peers.write(node, Peer("bob", "192.0.2.12"))
    node.children.answer([ssh.PROGRAM], code=255, stderr=b"Permission denied (publickey).")
    assert call(node, "check").out.startswith("No danger to the mail was found on alice and bob")


@pytest.mark.parametrize("words", [b"Connection refused", b"Connection timed out"])
def test_a_cluster_that_was_never_paired_needs_no_ssh(node, words):
    node.children.answer(["ssh"], code=255, stderr=b"ssh: connect to host bob port 22: " + words)
    output = call(node, "check")
    assert (output.code, output.err) == (0, "") and "[not-compared]" in output.out


def test_refused_login_is_a_note_and_facts_can_come_from_a_file(node, tmp_path):
    facts_json = answer_for_bob(node)
    node.children.answer(["ssh"], code=255, stderr=b"Permission denied (publickey).")
    output = call(node, "check")
    assert output.code == 0
    assert "ssh bob sudo mailha check --facts | mailha check --with -" in output.out
    facts_file = tmp_path / "bob"
    facts_file.write_text(facts_json)
    assert "alice and bob" in call(node, "check", "--with", str(facts_file)).out
    facts_file.write_text("Permission denied")
    output = call(node, "check", "--with", str(facts_file))
    assert output.code == 3 and "this is not the output of 'mailha check --facts'" in output.err


def test_nodes_can_be_compared_without_a_cluster(node, tmp_path):
    node.children.answer(QUERY, code=102, stderr=b"Could not connect")
    node.systemd.add("pacemaker.service", FakeUnit())
    facts_file = tmp_path / "bob"
    facts_file.write_text(answer_for_bob(node, versions={"Cyrus": "3.4.0"}))
    output = call(node, "check", "--with", str(facts_file))
    assert output.code == 1
    assert "[no-cluster]" in output.out and "[version-differs]" in output.out


@pytest.mark.parametrize("state", ["inactive", "failed"])
def test_stopped_pacemaker_is_reported_without_waiting_for_it(node, state):
    node.children.answer(QUERY, code=102, stderr=b"Could not connect")
    node.systemd.add("pacemaker.service", FakeUnit(active=state))
    begin = node.clock.monotonic()
    assert "[no-cluster]" in call(node, "check").out
    assert node.clock.monotonic() - begin < 1


def test_same_mount_in_another_namespace_is_not_reported(node):
    for process, mount_point in ((77, "/var/lib/cyrus"), (88, "/old")):
        node.files.links[f"/proc/{process}/ns/mnt"] = f"mnt:[{process}]"
        node.files.put(f"/proc/{process}/mountinfo", (
            f"50 1 8:20 / / rw - ext4 /dev/vda1 rw\n"
            f"51 50 8:21 / {mount_point} rw - ext4 /dev/san rw\n"
            ).encode())
    disk = json.loads(call(node, "check", "--facts").out)["disks"]["lib"]
    assert disk["mounted"] == ["/var/lib/cyrus", "/old (process 88)"]


def test_facts_contain_no_secret(node):
    node.files.put("/etc/imapd.conf", b"configdirectory: /var/lib/cyrus\nsql_passwd: hunter2\n")
    output = call(node, "check", "--facts")
    assert output.code == 0 and "hunter2" not in output.out
    facts = json.loads(output.out)
    assert facts["disks"]["lib"]["mounted"] == ["/var/lib/cyrus"]
    assert facts["users"] == {"cyrus": "107:8"} and facts["versions"] == {"Cyrus": "3.6.1-4"}
