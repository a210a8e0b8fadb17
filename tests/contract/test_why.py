# SPDX-License-Identifier: GPL-2.0-or-later
"""``mailha why`` on incidents that were recorded in a lab, each with a known cause."""

from __future__ import annotations

import base64
import bz2
import calendar
import json
import os
import re
import shutil
import struct
import subprocess
from pathlib import Path
from typing import Any, Dict, List, Sequence

import pytest

from twonode import bmc
from twonode.sandbox import Sandbox

pytestmark = pytest.mark.each_debian

RECORDED = Path(__file__).resolve().parents[1] / "unit/data/why"

SUITE = os.environ.get("LAB_SUITE", "bookworm")
"""The Debian release. In some releases pyghmi has bugs."""

LIMIT = 120.0


def incidents_of(machine: Sandbox, case: str, *options: str, codes: Sequence[int] = (0, 1)
                 ) -> List[Dict[str, Any]]:
    """Return the incidents that were recorded for a case."""
    directory = machine.path(f"/why/{case}")
    if not directory.exists():
        shutil.copytree(RECORDED / case, directory)
    nodes = sorted(f"/why/{case}/{node.name}" for node in directory.iterdir())
    result = machine.run(["mailha", "why", "--json", "--all", *options, *nodes], timeout=LIMIT)
    assert result.returncode in codes, result.stderr
    incidents: List[Dict[str, Any]] = json.loads(result.stdout)["incidents"]
    return incidents


@pytest.mark.parametrize("case, kind, text, code", [
    ("monitor-timeout", "failure", "the monitor of cafe timed out on bob", 1),
    ("failure-timeout", "time",
     "the failure of till on alice expired after its failure-timeout", 0),
    ("start-fails", "failure", "cafe was no longer running on alice", 1),
    ("parameter", "configuration", "colour of cafe was set to blue", 1),
    ("maintenance", "failure", "cafe was no longer running on bob", 0),
    ("gateway", "connectivity", "bob no longer reached its ping hosts", 0),
    ("shutdown", "shutdown", "bob was shut down, or Pacemaker was stopped there", 1),
    ("power-cut", "node-lost", "bob was lost", 1),
    ("network-cut", "network", "the network between alice and bob was cut", 1),
    ("stonith-by-hand", "fenced-by-hand", "an administrator fenced alice", 1),
    # Pacemaker 3.0 on three nodes. Two run a stand-in for DRBD that replicates nothing.
    ("promoted-fails", "failure", "mirror was no longer running on alice", 1),
    ("promoted-power-cut", "node-lost", "alice died", 1),
    ("three-nodes", "network", "the network between carol and the others was cut", 0),
])
def test_the_true_cause_is_named(sandbox: Sandbox, case: str, kind: str, text: str, code: int
                                 ) -> None:
    causes = [cause for incident in incidents_of(sandbox, case, codes=[code])
              for cause in incident["causes"]]
    assert (kind, text) in {(cause["kind"], cause["text"]) for cause in causes}


@pytest.mark.weekly
def test_sbd_reset_and_watchdog_wait_are_explained(sandbox: Sandbox) -> None:
    report = run_why(sandbox, "watchdog", "--all").stdout
    assert "because bob or its Corosync stalled" in report
    assert "bob reset itself at 12:28:50, because Corosync did not respond to sbd" in report
    assert "alice counted bob as fenced after its watchdog timeout" in report
    assert "alice could not reach the witness from 12:23:10 to at least 12:23:36" in report


def test_crash_of_kopanos_database_is_an_outage_of_the_mail(sandbox: Sandbox) -> None:
    """No input has Kopano's stop, because its next start has replaced that in the history."""
    report = run_why(sandbox, "database-crash").stdout
    assert re.search(r"Mail was down for at least 3\d s \(.*\), because mysqld was", report)
    slowest = incidents_of(sandbox, "database-crash")[-1]["slowest"]
    assert slowest == {"action": "start", "resource": "kopano_services", "node": "bob",
                       "began": 1799502701, "seconds": 14.164}


def test_two_faults_within_a_second_are_two_incidents(sandbox: Sandbox) -> None:
    first, second, *_ = incidents_of(sandbox, "two-causes")
    assert [cause["text"] for cause in first["causes"]] == ["alice was lost"]
    assert [cause["text"] for cause in second["causes"]] == ["cafe was no longer running on bob"]


def test_report_starts_with_the_outage_and_ends_with_tasks(sandbox: Sandbox) -> None:
    incidents_of(sandbox, "power-cut")
    result = sandbox.run(["env", "TZ=UTC", "mailha", "why", "--all", "/why/power-cut/alice",
                          "/why/power-cut/bob"], timeout=LIMIT)
    assert result.stdout.startswith("""\
Thursday, 2026-12-24
Mail was down for at least 55 s (02:34:56 to 02:35:51), because bob was lost.
  Possible causes: power, hardware, a kernel panic, a hang or a network
  failure. Check its BMC with --bmc bob. Its log will show more when it is
  back.
  The slowest recorded action was the fencing of bob: 12 s.
  02:35:11  alice fenced bob
  02:35:31  bob came back
""")
    assert result.stdout.endswith(
        "Left to do:\n  bob is not in the cluster, so it cannot take over.\n")


def run_why(machine: Sandbox, case: str, *options: str, nodes: bool = True
            ) -> subprocess.CompletedProcess[str]:
    """Run `mailha why` on a case; return the result with stdout on one line.

    nodes: pass the directory of each node, and not their parent.
    """
    directory = machine.path(f"/why/{case}")
    if not directory.exists():
        shutil.copytree(RECORDED / case, directory)
    result = machine.run(["env", "TZ=UTC", "mailha", "why", *options, *(
        f"/why/{case}/{node.name}" for node in directory.iterdir() if nodes),
          *([] if nodes else [f"/why/{case}"])], timeout=LIMIT)
    return subprocess.CompletedProcess(result.args, result.returncode,
                                       " ".join(result.stdout.split()),
                                       result.stderr)


def test_unexplained_fencing_is_not_blamed_on_earlier_failure(
        sandbox: Sandbox) -> None:
    """cafe had died 5 s before."""
    result = run_why(sandbox, "network-cut")
    assert result.stdout.startswith(
        "Thursday, 2026-12-24 Mail went down at 02:41:52, because bob was fenced for a "
        "reason that these records do not show. See 'journalctl -u pacemaker' for that minute on "
        "all nodes. 02:41:52 alice fenced bob"), result.stdout


def test_failure_that_expires_needs_no_action(sandbox: Sandbox) -> None:
    result = run_why(sandbox, "maintenance")
    assert "cafe has failed on bob, and the failure counts until Thursday, 02:43:46 " \
        "(failure-timeout)." in result.stdout, result.stdout
    assert "Left to do" not in result.stdout and result.returncode == 0


@pytest.mark.parametrize("case, text", [
    ("monitor-timeout", "shop was down at the end of the records (02:30:26). To see the "
     "current state, run: crm_mon -1"),
    ("network-cut", "cafe, kopano and mysql were down at the end of the records (02:41:52)."),
    ("two-causes", "kopano and mysql were down at the end of the records (02:48:50)."),
    ("start-fails", "cafe was down at the end of the records (02:32:29)."),
])
def test_service_down_at_end_of_records_needs_action(sandbox: Sandbox, case: str,
                                                     text: str) -> None:
    result = run_why(sandbox, case)
    assert text in result.stdout and result.returncode == 1, result.stdout


def test_possible_death_in_maintenance_mode_is_reported(sandbox: Sandbox) -> None:
    result = run_why(sandbox, "maintenance")
    assert ("because cafe was no longer running on bob. It may have died in maintenance mode, "
            "which ended at 02:33:38." in result.stdout), result.stdout
    assert "maintenance" not in run_why(sandbox, "monitor-timeout").stdout


def test_parent_of_the_node_directories_is_accepted(sandbox: Sandbox) -> None:
    assert run_why(sandbox, "two-causes", nodes=False).stdout == run_why(sandbox,
                                                                         "two-causes").stdout


def test_pengine_directory_is_named_after_its_parent(
        sandbox: Sandbox) -> None:
    """"scp -r" and the reports of crmsh create this layout."""
    for node in (RECORDED / "two-causes").iterdir():
        shutil.copytree(node, sandbox.path(f"/why/whole/{node.name}/pengine"))
    expected = run_why(sandbox, "two-causes").stdout
    assert run_why(sandbox, "whole").stdout == run_why(sandbox, "whole",
                                                       nodes=False).stdout == expected


def test_second_fencing_is_not_blamed_on_the_first_cause(sandbox: Sandbox) -> None:
    """alice lost its network, was fenced, came back, and is powered off again 30 s later."""
    directory = sandbox.path("/why/again/bob")
    shutil.copytree(RECORDED / "network-cut" / "bob", directory)
    fencings = directory / "fencing.xml"
    fencings.write_text(fencings.read_text().replace(
        'target="bob" client="pacemaker-fenced.46"', 'target="alice" client="pacemaker-fenced.46"'))
    assert "at 02:41:52, because alice was fenced for a reason that these records do not " \
        "show" in run_why(sandbox, "again").stdout


def test_early_end_of_records_does_not_deny_a_fencing(sandbox: Sandbox) -> None:
    shutil.copytree(RECORDED / "network-cut" / "alice", sandbox.path("/why/early/alice"))
    assert "bob is lost, and no record shows that it was fenced" \
        in run_why(sandbox, "early").stdout


def test_change_while_dead_node_was_dc_is_not_a_cause(sandbox: Sandbox) -> None:
    """The dead node's inputs are unavailable, so the previous input predates the configuration."""
    directory = sandbox.path("/why/gap/alice")
    shutil.copytree(RECORDED / "power-cut" / "alice", directory)
    file = directory / "pe-input-60.bz2"
    text = re.sub(rb"<(resources|constraints|lrm_resources)>.*?</\1>", rb"<\1/>",
                  bz2.decompress(file.read_bytes()), flags=re.DOTALL)
    file.write_bytes(bz2.compress(re.sub(
        rb'epoch="27"(.*?)dc-uuid="1"', rb'epoch="20"\1dc-uuid="2"', text, count=1)))
    first = incidents_of(sandbox, "gap")[0]
    assert [cause["text"] for cause in first["causes"]] == ["bob was lost"]


def test_default_shows_last_outage_and_counts_the_rest(
        sandbox: Sandbox) -> None:
    """The records end after Pacemaker decided to stop the services, but before they stopped."""
    result = run_why(sandbox, "two-causes")
    assert result.stdout.startswith(
        "Thursday, 2026-12-24 kopano and mysql had to stop at 02:48:50, because bob no longer "
        "reached its ping hosts."), result.stdout
    assert result.stdout.endswith("2 more incidents since 02:47:35: --all"), result.stdout
    # Both cases have a later incident: an administrator stopped shop, and an idle node died.
    assert "cafe was down for" in run_why(sandbox, "maintenance").stdout
    assert "Mail was down for" in run_why(sandbox, "power-cut").stdout


@pytest.mark.parametrize("found, text", [
    ("off", "because bob lost its power"), ("on", "because bob was lost with its power on")])
def test_fence_agent_log_distinguishes_power_cut_from_hang(sandbox: Sandbox, found: str,
                                                           text: str) -> None:
    directory = sandbox.path(f"/why/{found}")
    shutil.copytree(RECORDED / "power-cut", directory)
    with (directory / "alice" / "corosync.log").open("a") as log:
        log.write(f"Dec 24 02:35:11 alice fence_ipmi[77]: action=reboot node=bob found={found}\n")
    result = sandbox.run(["env", "TZ=UTC", "mailha", "why", "--all", f"/why/{found}/alice",
                          f"/why/{found}/bob"], timeout=LIMIT)
    assert text in " ".join(result.stdout.split())


POWER_SUPPLY = struct.pack("<HBBB", 0, 0x51, 0x02, 37) + bytes(
    [0x20, 0, 2, 0x0a, 2, 0x67, 0x40, 0x08, 0x6f, *[0x7f, 0] * 3, 0xc0, 0, 0, 1, *[0] * 7, 0xca]
) + b"PS2 Status"
"""The description of a sensor (IPMI 2.0, 43.2)."""

POWER_INPUT_LOST = bytes([0x20, 0, 4, 0x08, 2, 0x6f, 3, 0xff, 0xff])
"""An event of that sensor (32.1): the bytes after the timestamp."""


def test_bmc_event_log_names_the_failed_power_supply(sandbox: Sandbox) -> None:
    incidents_of(sandbox, "gateway")
    when = calendar.timegm((2026, 12, 24, 2, 48, 0))
    sandbox.path("/bmc/state").mkdir(parents=True)
    sandbox.path("/bmc/simulation").write_text("\n".join([
        "mc_setbmc 0x20", "mc_add 0x20 0 has-device-sdrs 0x23 9 8 0x9f 0x1291 0xf02",
        "sel_enable 0x20 1000 0x0a", f"main_sdr_add 0x20 {as_hex(POWER_SUPPLY)}",
        "sensor_add 0x20 0 2 0x08 0x6f",
        f"sel_add 0x20 0x02 {as_hex(struct.pack('<I', when) + POWER_INPUT_LOST)}",
        "mc_enable 0x20", ""]))
    sandbox.path("/bmc/lan.conf").write_text(bmc.LAN_CONF.format(
        node="bob", address="192.0.2.102", number=2, directory="/bmc", user="admin",
        operator="operator", operators_number=bmc.OPERATORS_NUMBER, password="hidden"))
    install_password_script(sandbox)
    result = sandbox.run(["sh", "-c", """
        ip link set lo up; ip address add 192.0.2.102/32 dev lo
        ipmi_sim -n -c /bmc/lan.conf -f /bmc/simulation -s /bmc/state >/bmc/log 2>&1 &
        until ipmitool -I lanplus -C 3 -H 192.0.2.102 -U operator -P hidden -L operator mc info
        do :; done >/dev/null 2>&1
        mailha why --bmc bob /why/gateway/bob; kill $!"""], timeout=LIMIT)
    works = SUITE != "bullseye"
    assert ("PS2 Status: Power input lost" in result.stdout) == works, result.stdout + result.stderr
    assert ("installed pyghmi has a bug" in result.stderr) != works
    assert "hidden" not in result.stdout + result.stderr


REDFISH = """
import http.server, json, os, ssl
ROOT = "/redfish/v1/"
PAGES = {
    ROOT: {"Systems": {"@odata.id": ROOT + "Systems"}},
    ROOT + "Systems": {"Members": [{"@odata.id": ROOT + "Systems/" + name} for name in "01"]},
    ROOT + "Systems/1": {"Links": {"ManagedBy": [{"@odata.id": ROOT + "Managers/1"}]},
                         "Status": {"Health": "OK"}},
    ROOT + "Managers/1": {"LogServices": {"@odata.id": ROOT + "Logs"}},
    ROOT + "Logs": {"Members": [{"@odata.id": ROOT + "Logs/1"}]},
    ROOT + "Logs/1": {"Entries": {"@odata.id": ROOT + "Logs/1/Entries"}},
    ROOT + "Logs/1/Entries": {"Members": [
        {"Created": "2026-12-24T02:48:00+00:00", "Message": "Uncorrectable memory error, DIMM A2"},
    ]}}

class Service(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        authorized = self.headers.get("Authorization") or self.path == ROOT
        body = json.dumps(PAGES[self.path] if authorized else {}).encode()
        self.send_response(200 if authorized else 401)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)
    def log_message(self, *_):
        pass

server = http.server.ThreadingHTTPServer(("127.0.0.1", 8443), Service)
context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
context.load_cert_chain("/bmc/pem")
server.socket = context.wrap_socket(server.socket, server_side=True)
child = os.fork()
if child == 0:
    server.serve_forever()
"""
"""A stand-in for a Redfish BMC with two systems and a log."""


def test_redfish_log_is_read_only_with_known_certificate(sandbox: Sandbox) -> None:
    sandbox.path("/bmc").mkdir(exist_ok=True)
    sandbox.path("/bmc/redfish").write_text(REDFISH)
    result = sandbox.run(["sh", "-ec", """
        ip link set lo up
        openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=bmc -keyout /bmc/key -out /bmc/crt
        cat /bmc/key /bmc/crt >/bmc/pem
        python3 /bmc/redfish >/dev/null 2>&1
        openssl x509 -in /bmc/pem -noout -fingerprint -sha256"""], timeout=LIMIT, check=True)
    install_password_script(sandbox)
    fingerprint = result.stdout.strip().partition("=")[2]
    for case, known in (("known", fingerprint), ("unknown", "ab" * 32)):
        directory = sandbox.path(f"/why/{case}/bob")
        shutil.copytree(RECORDED / "gateway" / "bob", directory)
        for file in directory.iterdir():
            text = bz2.decompress(file.read_bytes()).replace(b"fence_ipmi", b"fence_bmc_redfish")
            file.write_bytes(bz2.compress(re.sub(
                rb'value="192.0.2.102"(.*?/>)', rb'value="127.0.0.1"\1<nvpair id="port" '
                b'name="ipport" value="8443"/><nvpair id="known" name="certificate_sha256" '
                b'value="%s"/><nvpair id="system" name="systems_uri" '
                b'value="/redfish/v1/Systems/1"/>' % known.encode(), text)))
        why = sandbox.run(["mailha", "why", "--bmc", "bob", f"/why/{case}/bob"], timeout=LIMIT)
        works = case == "known" and SUITE != "trixie"
        assert ("Uncorrectable memory error, DIMM A2" in why.stdout) == works, why.stderr


def install_password_script(machine: Sandbox) -> None:
    """Install the password_script of the fence devices in the recorded clusters."""
    script = machine.path("/etc/mailha/bmc-password")
    script.parent.mkdir(exist_ok=True)
    script.write_text("#!/bin/sh\necho hidden\n")
    script.chmod(0o700)


def as_hex(data: bytes) -> str:
    """Return bytes as ipmi_sim reads them."""
    return " ".join(f"{byte:#04x}" for byte in data)


BOOTS = {"alice": [("05:07:58", "05:09:20"), ("05:09:45", "05:11:02"), ("05:11:25", "05:11:32"),
                   ("05:12:29", "05:13:22"), ("05:13:53", "05:15:00")],
         "bob": [("05:07:58", "05:08:30"), ("05:08:57", "05:10:14"), ("05:10:35", "05:11:51"),
                 ("05:12:29", "05:13:14"), ("05:14:41", "05:15:00")]}
"""The start and end of each journal in the case "blackouts".

The lab's nodes have the boot ID of their host, so journalctl does not list these boots.
"""


def test_repeated_power_cuts_and_blackouts_are_explained(sandbox: Sandbox) -> None:
    """The active node lost its power at 05:08:36, 05:09:26, 05:10:16 and 05:11:06; the first time
    its BMC did not answer the reading. Both nodes lost theirs at 05:11:59 and at 05:13:23."""
    for node, boots in BOOTS.items():
        directory = sandbox.path(f"/why/blackouts/{node}")
        shutil.copytree(RECORDED / "blackouts" / node, directory)
        (directory / "boots.txt").write_text("".join(
            f"0 4f0c Sat 2026-12-26 {first} UTC Sat 2026-12-26 {last} UTC\n"
            for first, last in boots))
    result = run_why(sandbox, "blackouts", "--all")
    outage = r"Mail was down for [^(]*\((\S+) to (\S+)\), because ([^.]*)"
    assert re.findall(outage, result.stdout) == [
        ("05:08:36", "05:08:47", "bob died"),
        ("05:09:26", "05:09:32", "alice lost its power"),
        ("05:10:16", "05:10:21", "bob lost its power"),
        ("05:11:06", "05:11:13", "alice lost its power"),
        ("05:11:51", "05:12:40", "alice and bob stopped without a shutdown"),
        ("05:12:53", "05:12:56", "bob was put on standby"),
        ("05:13:22", "05:14:47", "alice and bob stopped without a shutdown")], result.stdout
    assert "down for about 49 s" in result.stdout
    assert "The cause may be a power failure" in result.stdout
    assert "05:09:30 bob fenced alice" in result.stdout, "the fencer has forgotten that"
    assert not result.stderr and result.returncode == 0


def test_lone_node_after_blackout_reports_mail_down(sandbox: Sandbox) -> None:
    """The last input before the blackout starts a switchover; only a log has its result."""
    directory = sandbox.path("/why/alone/alice")
    directory.mkdir(parents=True)
    for name in ("pe-input-5.bz2", "pe-input-6.bz2", "pe-warn-2.bz2", "corosync.log",
                 "pacemaker.log"):
        shutil.copy(RECORDED / "blackouts" / "alice" / name, directory)
    result = run_why(sandbox, "alone", "--all")
    assert "(05:12:52 to 05:12:57), because bob was put on standby" in result.stdout, result.stdout
    assert ("Mail went down at or before 05:13:53, because alice stopped without a shutdown, and "
            "no record shows that bob took over.") in result.stdout, result.stdout
    assert "Nothing starts on alice without quorum" in result.stdout and result.returncode == 1


def test_shutdown_does_not_hide_the_later_loss_of_the_dc(sandbox: Sandbox) -> None:
    """Both nodes were shut down, alice last. bob was then the DC until it lost its power."""
    report = run_why(sandbox, "after-shutdown").stdout
    assert "cafe went down at 06:21:18, because bob was lost" in report
    assert "was shut down" not in report
    report = run_why(sandbox, "after-shutdown", "--all").stdout
    assert "72 s (06:19:10 to 06:20:22), because alice was shut down" in report


def test_loss_of_quorum_is_a_cause(sandbox: Sandbox) -> None:
    """There is only one input, in which all running resources must stop."""
    text = bz2.decompress((RECORDED / "gateway" / "bob" / "pe-input-34.bz2").read_bytes())
    sandbox.path("/input.xml").write_bytes(text.replace(b'have-quorum="1"', b'have-quorum="0"'))
    result = sandbox.run(["mailha", "why", "/input.xml"], timeout=LIMIT)
    assert re.search(r"had to stop at \S+, because the cluster lost quorum",
                     " ".join(result.stdout.split())), result.stdout


def test_empty_directory_exits_with_3(sandbox: Sandbox) -> None:
    """The node's own records are not used instead of the empty directory."""
    sandbox.path("/why/empty").mkdir(parents=True)
    shutil.copytree(RECORDED / "gateway" / "bob", sandbox.path("/var/lib/pacemaker/pengine"),
                    dirs_exist_ok=True)
    result = sandbox.run(["mailha", "why", "/why/empty"], timeout=LIMIT)
    assert result.returncode == 3 and not result.stdout
    assert "no Pacemaker records found in" in result.stderr and "alice/ bob/" in result.stderr


def test_truncated_file_is_reported_and_skipped(sandbox: Sandbox) -> None:
    incidents_of(sandbox, "gateway")
    torn = sandbox.path("/why/torn/bob")
    shutil.copytree(RECORDED / "gateway" / "bob", torn)
    (torn / "pe-input-99.bz2").write_bytes((torn / "pe-input-33.bz2").read_bytes()[:1000])
    result = sandbox.run(["mailha", "why", "/why/torn/bob"], timeout=LIMIT)
    assert result.returncode == 0 and "because bob no longer" in " ".join(result.stdout.split())
    assert "cannot read bob/pe-input-99.bz2" in result.stderr


def test_no_password_is_shown(sandbox: Sandbox) -> None:
    """An administrator changed a password, so all later inputs contain it."""
    directory = sandbox.path("/why/password/alice")
    directory.mkdir(parents=True)
    for file in (RECORDED / "parameter" / "alice").iterdir():
        text = bz2.decompress(file.read_bytes()).replace(b'name="colour"', b'name="passwd"')
        (directory / file.name).write_bytes(bz2.compress(text))
    incidents = incidents_of(sandbox, "password")
    assert "passwd of cafe was set" in json.dumps(incidents) and "blue" not in json.dumps(incidents)


def add_node_record(machine: Sandbox, node: str, journal: Dict[str, str]) -> None:
    """Add the output of 'mailha why --record' on a machine to the records of a node.

    journal: the output of a stand-in for journalctl, by one of its options.
    """
    cases = "".join(f"*{option}*) cat <<END\n{text}\nEND\n;;\n"
                    for option, text in journal.items())
    program = machine.path("/usr/bin/journalctl")
    program.write_text(f'#!/bin/sh\ncase "$*" in\n{cases}esac\n')
    program.chmod(0o755)
    result = machine.run(["env", "TZ=UTC", "mailha", "why", "--record"], timeout=LIMIT)
    for name, data in json.loads(result.stdout)[1].items():
        machine.path(f"{node}/{name}").write_bytes(base64.b64decode(data))


@pytest.mark.parametrize("case, journal, text", [
    ("ended", {"--list-boots": "-1 4f0c Thu 2026-12-24 01:00:01 UTC—Thu 2026-12-24 02:34:55 UTC"},
     "because bob was lost. Its log ends at 02:34:55."),
    ("killed", {"corosync.service": "Dec 24 02:34:57 bob systemd[1]: corosync.service: Main "
                "process exited, code=killed, status=9/KILL"}, "because Corosync died on bob."),
    ("panic", {}, "because the kernel of bob panicked. Its log shows: Kernel panic - not "
     "syncing: Fatal exception."),
])
def test_records_of_a_returned_node_explain_its_loss(sandbox: Sandbox, case: str,
                                                     journal: Dict[str, str], text: str) -> None:
    shutil.copytree(RECORDED / "power-cut" / "alice", sandbox.path(f"/why/{case}/alice"))
    sandbox.path(f"/why/{case}/bob").mkdir()
    if case == "panic":
        dmesg = sandbox.path("/var/lib/systemd/pstore/1798079/dmesg.txt")
        dmesg.parent.mkdir(parents=True)
        dmesg.write_text("<0>[ 77.1] Kernel panic - not syncing: Fatal exception\n")
        os.utime(dmesg, (1798079731, 1798079731))       # the time at which systemd stored it
    add_node_record(sandbox, f"/why/{case}/bob", journal)
    result = sandbox.run(["env", "TZ=UTC", "mailha", "why", "--all", f"/why/{case}/alice",
                          f"/why/{case}/bob"], timeout=LIMIT)
    assert text in " ".join(result.stdout.split()), result.stdout + result.stderr


def test_cause_is_unknown_if_the_input_is_missing(sandbox: Sandbox) -> None:
    """These cases are from one evening. Together they lack half of its inputs."""
    for case in ("start-fails", "maintenance", "power-cut"):
        shutil.copytree(RECORDED / case / "alice", sandbox.path("/why/evening/alice"),
                        dirs_exist_ok=True)
    causes = {incident["begin"]: [cause["kind"] for cause in incident["causes"]]
              for incident in incidents_of(sandbox, "evening")}
    rule_on_dates = calendar.timegm((2026, 12, 24, 2, 34, 25))
    assert causes[rule_on_dates] == ["unknown"]
    assert causes[calendar.timegm((2026, 12, 24, 2, 34, 59))] == ["node-lost"]


def test_two_sufficient_causes_are_both_named(sandbox: Sandbox) -> None:
    """One change puts alice on standby and bans the databases from it."""
    directory = sandbox.path("/why/both/bob")
    directory.mkdir(parents=True)
    before = (RECORDED / "gateway" / "bob" / "pe-input-34.bz2").read_bytes()
    (directory / "pe-input-34.bz2").write_bytes(before)
    after = bz2.decompress(before)
    for was, now in ((b'epoch="27"', b'epoch="28"'), (b"02:34:45 2026", b"02:51:19 2026"),
                     (b'execution-date="1798080579"', b'execution-date="1798080679"'),
                     (b'name="standby" value="off"', b'name="standby" value="on"'),
                     (b"<constraints>", b'<constraints><rsc_location id="ban" rsc="mysql" '
                      b'node="alice" score="-INFINITY"/>')):
        assert was in after
        after = after.replace(was, now, 1)
    (directory / "pe-input-35.bz2").write_bytes(bz2.compress(after))
    [incident] = incidents_of(sandbox, "both")
    assert [(cause["text"], cause["needed"], cause["alone"]) for cause in incident["causes"]] == [
        ("alice was put on standby", True, True),
        ("the location constraint ban was added", False, True)]


def test_clocks_that_differ_change_no_cause(sandbox: Sandbox) -> None:
    """All times that bob wrote are moved by 90 s."""
    def later(match: "re.Match[bytes]") -> bytes:
        return b'%s="%d"' % (match[1], int(match[2]) + 90)

    shutil.copytree(RECORDED / "monitor-timeout" / "alice", sandbox.path("/why/clocks/alice"))
    for file in sandbox.path("/why/clocks/alice").iterdir():
        before, state, bob = bz2.decompress(file.read_bytes()).partition(b'<node_state id="2"')
        file.write_bytes(bz2.compress(
            before + state + re.sub(rb'(last-rc-change)="(\d+)"', later, bob)))
    result = sandbox.run(["mailha", "why", "--all", "/why/clocks/alice"], timeout=LIMIT)
    assert re.search(r"the clock of bob was about (89|9[01]) s ahead", result.stderr), result.stderr
    assert re.search(r"cafe was down for at least [1-4] s .* because the monitor of cafe timed out "
                     "on bob", " ".join(result.stdout.split())), result.stdout
