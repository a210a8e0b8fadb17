# SPDX-License-Identifier: GPL-2.0-or-later
"""``mailha prove`` as its users call it: options, files, messages and exit codes.

test_prove_dangers.py and test_prove_clusters.py test the findings.
"""

from __future__ import annotations

import bz2
import os
import re
from pathlib import Path
from typing import List, Set
from xml.etree import ElementTree

import pytest
from proving import DATABASE, DEFAULTS, DRBD, LIMIT, NODES, STRIP, found, prove

from twonode.sandbox import Sandbox

pytestmark = pytest.mark.each_debian

SOUND: Set[str] = set()

LINE = "" if os.environ.get("LAB_SUITE") == "trixie" else ", line 2,"
"""Pacemaker 3 does not report the line of an error."""

SOUND_PAIR = """# nodes: alice bob
pcs resource create disk Filesystem device=/dev/sdb directory=/srv --group service
pcs resource create db pgsql --group service
pcs stonith create strip fence_apc \\
    ip=192.0.2.3 pcmk_host_map="alice:1;bob:2" pcmk_delay_max=5s
pcs resource defaults update resource-stickiness=200 migration-threshold=3 failure-timeout=10min
"""
"""A pcs script, which mailha reads ten times as fast as a crmsh file."""

PAIR_WITH_BMCS = SOUND_PAIR.replace("fence_apc", "fence_ipmilan").replace(
    'pcmk_host_map="alice:1;bob:2"', "pcmk_host_list=alice") + """
pcs stonith create other fence_ipmilan ip=192.0.2.4 pcmk_host_list=bob
"""

COROSYNC = """
totem {{
    version: 2
}}
nodelist {{
    node {{
        name: alice
    }}
    node {{
        name: bob
    }}
}}
quorum {{
    provider: corosync_votequorum
    {votes}
}}
"""
DEVICE = "device {\n model: net\n net {\n algorithm: ffsplit\n }\n }"


FIPS = """openssl_conf = start
[start]
alg_section = algorithms
[algorithms]
default_properties = fips=yes
"""


def test_prove_works_if_fips_forbids_md5(sandbox: Sandbox) -> None:
    """Pacemaker's parameter digests are MD5, which once caused an internal error."""
    sandbox.path("/fips.cnf").write_text(FIPS)
    sandbox.path("/draft").write_text(SOUND_PAIR)
    fips_env = ["env", "OPENSSL_CONF=/fips.cnf"]
    forbidden = sandbox.run([*fips_env, "python3", "-c", "import hashlib; hashlib.md5()"],
                            timeout=LIMIT)
    # Only OpenSSL 3 has this setting.
    assert "unsupported" in forbidden.stderr.lower() or os.environ.get("LAB_SUITE") == "bullseye"
    result = sandbox.run([*fips_env, "mailha", "prove", "/draft"], timeout=LIMIT)
    assert result.returncode == 0, result.stdout + result.stderr


@pytest.mark.parametrize("text, cause, fault", [
    (SOUND_PAIR.replace("failure-timeout=10min", ""), "away:refused",
     ["refused:db@bob", "power:alice"]),
    pytest.param(PAIR_WITH_BMCS, "hostage", ["power+bmc:bob", "crash:disk@alice"],
                 marks=pytest.mark.weekly)],
    ids=["a failed start that is never forgotten", "an idle node that cannot be fenced"])
def test_double_finds_flaws_that_need_two_faults(sandbox: Sandbox, text: str, cause: str,
                                                 fault: List[str]
                                                 ) -> None:
    document = prove(sandbox, text, "--double", code=1)
    assert document["faults"]["double"] > document["faults"]["single"]
    faults = [sequence for finding in document["findings"] if finding["cause"] == cause
              for sequence in [finding["fault"], *finding["alike"]]]
    assert fault in faults and {len(sequence) for sequence in faults} == {2}


@pytest.mark.weekly
def test_no_finding_if_no_node_can_run_all_colocated_resources(
        sandbox: Sandbox) -> None:
    """After both faults the guard can run only on alice, and only bob can promote the mirror."""
    text = NODES + STRIP + DEFAULTS + DRBD.format(
        roles="role=Slave op monitor interval=20s role=Master") + """
primitive guard Dummy op monitor interval=20s
colocation together inf: guard mirrors:Master
order first Mandatory: guard:start mirrors:promote
"""
    document = prove(sandbox, text, "--double", code=None)
    assert not [finding for finding in document["findings"]
                if ["broken:guard@bob", "broken:mirror@alice"] in [finding["fault"],
                                                                   *finding["alike"]]]


@pytest.mark.parametrize("votes, expected", [
    ("", {"service quorum power:alice"}),
    pytest.param("two_node: 1", SOUND, marks=pytest.mark.weekly),
    pytest.param(DEVICE, SOUND, marks=pytest.mark.weekly)],
    ids=["nothing", "two_node", "a quorum device"])
def test_votes_come_from_corosync_conf(sandbox: Sandbox, votes: str, expected: Set[str]) -> None:
    sandbox.path("/corosync.conf").write_text(COROSYNC.format(votes=votes))
    assert found(prove(sandbox, SOUND_PAIR, "--corosync", "/corosync.conf", code=None)) == expected


@pytest.mark.parametrize("node, decides, other", [
    ("highest", "bob", "alice"), pytest.param("lowest", "alice", "bob", marks=pytest.mark.weekly)])
def test_only_the_tie_breaker_runs_alone(sandbox: Sandbox, node: str, decides: str, other: str
                                         ) -> None:
    sandbox.path("/corosync.conf").write_text(COROSYNC.format(
        votes=f"auto_tie_breaker: 1\nauto_tie_breaker_node: {node}"))
    document = prove(sandbox, SOUND_PAIR.replace("pcmk_delay_max=5s", ""), "--corosync",
                     "/corosync.conf", code=1)
    [finding] = document["findings"]
    assert {fault for [fault] in [finding["fault"], *finding["alike"]]} == {
        f"power:{decides}", f"blackout:{decides}", f"blackout:{other}"}
    assert "instead of auto_tie_breaker" in finding["remedy"]


def test_a_script_from_windows_keeps_its_continued_lines(sandbox: Sandbox) -> None:
    """Regression: the device lost its pcmk_host_map, and the file name broke the JUnit XML."""
    sandbox.path("/new\x1b").write_bytes(SOUND_PAIR.replace("\n", "\r\n").encode("utf-8-sig"))
    result = sandbox.run(["mailha", "prove", "/new\x1b", "--junit", "/junit.xml"], timeout=LIMIT)
    assert result.returncode == 0 \
        and "the nodes are" not in result.stdout, result.stdout + result.stderr
    assert ElementTree.parse(sandbox.path("/junit.xml")).getroot().get("failures") == "0"
    assert "without a byte order mark" in result.stderr


@pytest.mark.parametrize("options, words", [
    (["--corosync", "/dev/zero"], "/dev/zero is larger than the limit of 1 MiB"),
    (["--junit", "/missing/junit.xml"], "cannot write /missing/junit.xml")])
def test_options_are_checked_before_the_configuration(
        sandbox: Sandbox, options: List[str], words: str) -> None:
    result = sandbox.run(["mailha", "prove", "/missing/draft", *options], timeout=LIMIT)
    assert result.returncode == 3 and words in result.stderr


@pytest.mark.weekly
def test_a_remedy_may_exceed_the_limit_of_resources(sandbox: Sandbox) -> None:
    """Regression: after the whole simulation, 100 resources were refused as 101."""
    text = PAIR_WITH_BMCS + "".join(f"pcs resource create p{number} Dummy --disabled\n"
                                    for number in range(96))
    assert "Remedy: a second way to fence each node" in read(sandbox, text, code=1)


@pytest.mark.parametrize("agent, named, absent", [
    ("ocf:mailha:dovecot", ['run "mailha takeover"', 'is dead, run "mailha takeover"'],
     "--confirm"),
    pytest.param("pgsql", ["stonith_admin --confirm", "cancel_wait_for_all"], "mailha takeover",
                 marks=pytest.mark.weekly)])
def test_takeover_is_advised_only_for_a_mail_pair(sandbox: Sandbox, agent: str, named: List[str],
                                                  absent: str) -> None:
    report = " ".join(read(sandbox, PAIR_WITH_BMCS.replace("pgsql", agent), code=1).split())
    assert all(words in report for words in named) and absent not in report, report


def test_two_devices_for_one_bmc_are_not_safe(sandbox: Sandbox) -> None:
    text = PAIR_WITH_BMCS.replace("192.0.2.4", "192.0.2.3")
    report = read(sandbox, text, "--bmc-power", "own", code=1)
    assert "both power off the machine with the BMC at 192.0.2.3" in report and "NOT SAFE" in report


@pytest.mark.parametrize("text, remedy", [
    (SOUND_PAIR.replace("fence_apc", "fence_compute"), "a fence device for each node that really"),
    pytest.param(SOUND_PAIR + "pcs property set fencing-enabled=false\n",
                 "working fencing: fencing-enabled=true", marks=pytest.mark.weekly)])
def test_stonith_enabled_is_not_advised_where_it_changes_nothing(
        sandbox: Sandbox, text: str, remedy: str) -> None:
    report = read(sandbox, text, code=1)
    assert f"Remedy: {remedy}" in report and "stonith-enabled" not in report


@pytest.mark.parametrize("text, words", [
    ("<cib>", "not well-formed"), ("<crm_mon/>", "begins with <crm_mon>"),
    ("<cib validate-with='pacemaker-3.0' epoch='1' num_updates='0' admin_epoch='0'>\n<wrong/>"
     "</cib>",
     f"/draft{LINE} violates Pacemaker's schema: Did not expect element wrong there"),
    ("<cib validate-with='pacemaker-9.0' epoch='1' num_updates='0' admin_epoch='0'><new/></cib>",
     "run this command on a node of that cluster"),
    ("<!DOCTYPE cib []><cib/>", "document type"),
    ("Dear all,\nplease find attached\n", "/draft is not a configuration"),
    ("pcs resource create x Dummy bundle\n",
     "line 1: cannot interpret 'pcs resource create x Dummy bundle'"),
    ("pcs constraint colocation a with b\n",
     "line 1: cannot interpret 'pcs constraint colocation a with b'"),
    ("if true; then\npcs resource create x Dummy\n", "not a valid shell script: line 3"),
    ("Cluster Name: x\nResources:\n", "is the output of 'pcs config'"), ("\n", "/draft is empty"),
    ("".join(f"pcs resource create p{number} Dummy\n" for number in range(101)), "too many")],
    ids=["cut off", "no CIB", "schema", "newer schema", "document type", "no configuration",
         "script", "forgotten word", "unfinished script", "pcs config", "nothing", "size"])
def test_invalid_input_is_refused_in_one_line(
        sandbox: Sandbox, text: str, words: str) -> None:
    sandbox.path("/draft").write_text(text)
    result = sandbox.run(["mailha", "prove", "/draft"], timeout=LIMIT)
    assert (result.returncode, result.stdout, result.stderr.count("\n")) == (3, "",
                                                                             1), result.stderr
    assert words in result.stderr
    assert list(sandbox.path("/dev/shm").iterdir()) == []


def read(sandbox: Sandbox, text: str, *options: str, code: int) -> str:
    """Return the text report for a configuration, on one line."""
    sandbox.path("/draft").write_text(text)
    result = sandbox.run(["mailha", "prove", "/draft", *options], timeout=LIMIT)
    assert result.returncode == code, result.stdout + result.stderr
    return " ".join(result.stdout.split())


def test_the_summary_does_not_contradict_the_findings(sandbox: Sandbox) -> None:
    report = read(sandbox, SOUND_PAIR.replace("pcs stonith", "true"), code=1)
    assert "service NEVER STARTS" in report and "recovers" not in report
    report = read(sandbox, SOUND_PAIR, code=0)
    faults = int(report.partition(" ")[0])
    assert report.count("only alice comes back") == report.count("And 1 similar") == 1
    assert f"recovers automatically after {faults - 2} of {faults} single failures; see below" \
        in report


def test_disabled_resources_are_simulated(sandbox: Sandbox) -> None:
    """Regression: the configuration passed because nothing ever started."""
    lines = [line + " --disabled" * line.startswith("pcs resource create")
             for line in SOUND_PAIR.splitlines()]
    report = read(sandbox, "\n".join(lines), code=0)
    assert "before each fault" in report and "all resources are enabled" in report
    assert "there is no resource that could start" in read(sandbox, lines[0] + "\npcs property set "
                                                           "stonith-enabled=false\n", code=0)


MISTAKES = """# nodes: alice bob
pcs stonith create one fence_ipmilan ip=192.0.2.4 pcmk_host_list=alice pcmk_delay_base=10s \\
    method=cycle
pcs stonith create two fence_ipmilan ip=192.0.2.5 pcmk_host_list=bob pcmk_delay_base=10s
pcs resource create mirror ocf:linbit:drbd drbd_resource=r0 promotable notify=true
pcs resource create disk Filesystem device=/dev/drbd0 directory=/srv
pcs constraint order mirror-clone then disk
pcs constraint colocation add disk with mirror-clone
"""


def test_a_remedy_fits_the_mistake(sandbox: Sandbox) -> None:
    """Equal delays, a disk that may follow the secondary, and a BMC that checks nothing."""
    report = read(sandbox, MISTAKES, code=1)
    assert "Remedy: pcmk_delay_base=15s for one, so that alice survives" in report
    assert "NOT ALL RESOURCES START" in report and "'promote CLONE then start'" in report
    assert "as soon as one reports success, which method=cycle does not check" in report
    forgotten = [line for line in MISTAKES.splitlines() if not line.startswith("pcs constraint")]
    assert "'promote CLONE then start'" in read(sandbox, "\n".join(forgotten), code=1)
    # An order constraint cannot override the order of a group.
    report = read(sandbox, SOUND_PAIR + "pcs resource group add service disk --after db\n", code=1)
    assert "Remedy: put disk before db in the group." in report


def test_storage_fencing_does_not_protect_an_address(
        sandbox: Sandbox) -> None:
    text = SOUND_PAIR.replace("fence_apc", "fence_scsi") \
        + "pcs resource create address IPaddr2 ip=192.0.2.10 --group service\n"
    assert "Remedy: a fence device that cuts the power" in read(sandbox, text, code=1)


def test_summary_does_not_refer_to_omitted_findings(sandbox: Sandbox) -> None:
    text = SOUND_PAIR + "pcs property set stonith-enabled=false\n"
    report = read(sandbox, text, "--ignore", "doubled", code=1)
    assert "data NOT SAFE, but accepted with --ignore or --baseline service" in report


def test_ignored_finding_is_omitted_and_does_not_fail(sandbox: Sandbox) -> None:
    """A script can then load the configuration if prove exits with 0."""
    report = read(sandbox, PAIR_WITH_BMCS, code=1)
    assert "[unfenced]" in report
    accepted = read(sandbox, PAIR_WITH_BMCS, "--ignore", "unfenced", code=0)
    assert "[unfenced]" not in accepted and "Omitted with --ignore: unfenced." in accepted
    line = re.search(r"recovers automatically after \d+ of \d+", report)
    assert line and line[0] in accepted
    assert "[unfenced]" not in read(sandbox, PAIR_WITH_BMCS, "--bmc-power", "own", code=0)


def test_service_restricted_to_one_node_is_reported(
        sandbox: Sandbox) -> None:
    """Regression: the configuration passed because no node was left to take over."""
    sandbox.path("/old").write_text(SOUND_PAIR)
    text = SOUND_PAIR + "pcs constraint location service avoids bob=INFINITY\n"
    document = prove(sandbox, text, "--baseline", "/old", "--junit", "/junit.xml", code=1)
    assert found(document) == {"service one-node power:alice"}
    assert "service can run on alice only" in document["findings"][0]["story"]
    suite = ElementTree.fromstring(sandbox.path("/junit.xml").read_text())
    assert "power:alice" in [case.get("name") for case in suite if len(case)]
    prove(sandbox, text, "--ignore", "one-node:service", code=0)


def test_failback_remedy_keeps_service_and_address_together(
        sandbox: Sandbox) -> None:
    """With infinite stickiness, the address stayed on a node without the database."""
    text = SOUND_PAIR + """
pcs resource create address IPaddr2 ip=192.0.2.10
pcs constraint colocation add address with service 2000
pcs constraint location service prefers alice=5000
"""
    [finding] = [candidate for candidate in prove(sandbox, text, code=0)["findings"]
                 if candidate["cause"] == "failback"]
    assert "location constraint" in finding["remedy"]


def test_live_migration_is_not_an_outage(sandbox: Sandbox) -> None:
    text = SOUND_PAIR + """
pcs resource create machine VirtualDomain config=/etc/machine.xml meta allow-migrate=true
pcs constraint location machine prefers alice=5000
"""
    assert found(prove(sandbox, text, code=0)) == SOUND


def test_only_new_and_unaccepted_findings_are_reported(sandbox: Sandbox) -> None:
    """The database has no monitor in the old configuration either, but the address is new."""
    old = SOUND_PAIR + "pcs resource op remove db monitor\n"
    sandbox.path("/old").write_text(old)
    new = old + ("pcs resource create address IPaddr2 ip=192.0.2.10 --group service\n"
                 "pcs resource op remove address monitor\n")
    more = prove(sandbox, new, "--baseline", "/old", "--junit", "/junit.xml", code=1)
    assert found(more) == {"service unwatched crash:address@alice"} and more["known"]
    suite = ElementTree.fromstring(sandbox.path("/junit.xml").read_text())
    assert [case.get("name") for case in suite if len(case)] == ["crash:address@alice"]
    less = prove(sandbox, new, "--ignore", "unwatched:db", "--ignore", "unwatched:disk", code=1)
    assert found(less) == {"service unwatched crash:address@alice"}
    assert (less["accepted"], less["unused"]) == (["unwatched:db"], ["unwatched:disk"])


@pytest.mark.parametrize("options, code, words", [
    (["--ignore", "typo"], 2, "'typo' is not one of"), ([], 3, "not well-formed")],
    ids=["command line", "no answer"])
def test_json_is_printed_on_errors_too(
        sandbox: Sandbox, options: List[str], code: int, words: str) -> None:
    document = prove(sandbox, "<cib>", *options, code=code)
    assert document["exit"]["code"] == code and words in document["exit"]["reason"]
    assert document["findings"] == []


def test_a_script_is_read_and_never_run(sandbox: Sandbox) -> None:
    sandbox.path("/script").write_text("""#!/bin/sh
        touch /ran
        pcs cluster setup pair alice bob
        pcs property set stonith-enabled=false
        for name in one two; do pcs resource create $name systemd:$name; done""")
    result = sandbox.run(["sh", "-c", "mailha prove - < /script"], timeout=LIMIT)
    assert result.returncode == 1 and "[doubled]" in result.stdout, result.stdout + result.stderr
    assert not sandbox.path("/ran").exists()


def test_example_of_the_manual_gives_the_output_shown(sandbox: Sandbox) -> None:
    page = (Path(__file__).resolve().parents[2] / "man/mailha-prove.8.in").read_text()
    examples = re.findall(r"(?s)\.EX\n(?:\.in 0\n)?(.*?)\.EE", page.partition(".SH EXAMPLE")[2])
    texts = [text.replace("\\e", "\\").replace("\\-", "-").replace("\\(aq", "'")
             for text in examples]
    assert " ".join(texts[1].split()) in read(sandbox, texts[0], code=1)


def test_later_file_is_loaded_on_top_of_earlier_file(sandbox: Sandbox) -> None:
    sandbox.path("/more").write_text("location cli-ban-service-on-bob service -inf: bob\n")
    document = prove(sandbox, SOUND_PAIR, "/more", code=1)
    assert found(document) == {"service left-over ", "service one-node power:alice"}
    result = sandbox.run(["mailha", "prove", "/more"], timeout=LIMIT)
    assert result.returncode == 3 and "\x1b" not in result.stderr and "service" in result.stderr


def test_compressed_scheduler_input_is_read(sandbox: Sandbox) -> None:
    """Pacemaker stores such files in /var/lib/pacemaker/pengine."""
    sandbox.path("/input.bz2").write_bytes(bz2.compress(b"<cib><configuration/></cib>"))
    result = sandbox.run(["mailha", "prove", "/input.bz2"], timeout=LIMIT)
    assert "[no-device]" in result.stdout, result.stderr
    sandbox.path("/input.bz2").write_bytes(b"BZh9 and no more")
    result = sandbox.run(["mailha", "prove", "/input.bz2"], timeout=LIMIT)
    assert result.returncode == 3 and "cannot unpack /input.bz2" in result.stderr


def test_missing_crmsh_names_the_package(sandbox: Sandbox) -> None:
    sandbox.path("/draft").write_text(NODES + DATABASE)
    result = sandbox.run(["unshare", "--mount", "sh", "-c", "mount --bind /dev/null "
                          "$(command -v crm) && mailha prove /draft"], timeout=LIMIT)
    assert result.returncode == 3 and "install the crmsh package" in result.stderr, result.stderr


def test_exceeded_time_limit_exits_with_3(sandbox: Sandbox) -> None:
    sandbox.path("/draft").write_text(SOUND_PAIR)
    result = sandbox.run(["mailha", "prove", "/draft", "--limit", "0"], timeout=LIMIT)
    assert (result.returncode, result.stdout) == (3, "") and "allow more time" in result.stderr


def test_sigterm_leaves_no_file_with_passwords(sandbox: Sandbox) -> None:
    """crmsh needs temporary files, which contain the configuration."""
    sandbox.path("/draft").write_text(NODES + DATABASE + STRIP + DEFAULTS)
    result = sandbox.run(["sh", "-c", """
        mailha prove /draft & until [ "$(ls /dev/shm)" ]; do sleep 0.05; done
        find /dev/shm -type f -perm /077; kill $!; wait $!; echo $?; ls /dev/shm"""], timeout=LIMIT)
    assert (result.stdout, result.stderr) == ("130\n", "mailha: interrupted\n")


def test_no_copy_of_the_configuration_is_written_to_a_disk(sandbox: Sandbox) -> None:
    """Pacemaker's scheduler makes a copy for each query."""
    sandbox.path("/draft").write_text(SOUND_PAIR)
    result = sandbox.run(["sh", "-c", """
        cd /var/lib/pacemaker; touch -d 2020-01-01 cib; mailha prove /draft >/dev/null
        find cib -newermt 2020-01-02"""], timeout=LIMIT)
    assert (result.stdout, result.stderr) == ("", "")


def test_unprivileged_user_is_advised_to_use_sudo(sandbox: Sandbox) -> None:
    result = sandbox.run(["setpriv", "--reuid", "65534", "--clear-groups", "mailha", "prove"],
                         timeout=LIMIT)
    assert result.returncode == 3 and "use sudo, or specify a configuration file" in result.stderr


def test_report_shows_the_sequence_and_the_remedy(sandbox: Sandbox) -> None:
    sandbox.path("/draft").write_text(SOUND_PAIR + "pcs property set stonith-enabled=false")
    report = sandbox.run(["mailha", "prove", "/draft"], timeout=LIMIT).stdout
    assert "data     NOT SAFE" in report
    assert "bob starts service while alice still runs it" in " ".join(report.split())
    assert "Remedy: working fencing" in report
    assert max(map(len, report.splitlines())) <= 80


def test_each_step_after_a_fault_is_shown(sandbox: Sandbox) -> None:
    sandbox.path("/draft").write_text(SOUND_PAIR)
    result = sandbox.run(["mailha", "prove", "/draft", "--trace", "power:alice"], timeout=LIMIT)
    assert result.stdout.splitlines() == [
        "alice loses power", "    alice is powered off by its fence device",
        "    disk starts on bob", "    db starts on bob", "    => alice: off; bob: db, disk"]
