# SPDX-License-Identifier: GPL-2.0-or-later
"""``mailha prove`` as its users call it: options, files, messages and exit codes.

What it finds is tested in test_prove_dangers.py and test_prove_clusters.py.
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

pytestmark = pytest.mark.releases

SOUND: Set[str] = set()

LINE = "" if os.environ.get("LAB_SUITE") == "trixie" else ", line 2,"
"""Pacemaker 3 does not say where a file is wrong."""

SOUND_PAIR = """# nodes: alice bob
pcs resource create disk Filesystem device=/dev/sdb directory=/srv --group service
pcs resource create db pgsql --group service
pcs stonith create strip fence_apc \\
    ip=192.0.2.3 pcmk_host_map="alice:1;bob:2" pcmk_delay_max=5s
pcs resource defaults update resource-stickiness=200 migration-threshold=3 failure-timeout=10min
"""
"""As a script of pcs, which is read ten times as fast as a file for crmsh."""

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


def test_it_works_where_fips_forbids_md5(sandbox: Sandbox) -> None:
    """It ended with "defect of mailha": Pacemaker's digests of parameters are MD5."""
    sandbox.path("/fips.cnf").write_text(FIPS)
    sandbox.path("/draft").write_text(SOUND_PAIR)
    strict = ["env", "OPENSSL_CONF=/fips.cnf"]
    forbidden = sandbox.run([*strict, "python3", "-c", "import hashlib; hashlib.md5()"],
                            timeout=LIMIT)
    # Only OpenSSL 3 has this setting.
    assert "unsupported" in forbidden.stderr.lower() or os.environ.get("LAB_SUITE") == "bullseye"
    done = sandbox.run([*strict, "mailha", "prove", "/draft"], timeout=LIMIT)
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.parametrize("text, cause, fault", [
    (SOUND_PAIR.replace("failure-timeout=10min", ""), "away:refused",
     ["refused:db@bob", "power:alice"]),
    pytest.param(PAIR_WITH_BMCS, "hostage", ["power+bmc:bob", "crash:disk@alice"],
                 marks=pytest.mark.matrix)],
    ids=["a failed start that is never forgotten", "an idle node that cannot be fenced"])
def test_what_only_a_second_fault_shows(sandbox: Sandbox, text: str, cause: str, fault: List[str]
                                        ) -> None:
    document = prove(sandbox, text, "--double", code=1)
    assert document["faults"]["double"] > document["faults"]["single"]
    struck = [each for finding in document["findings"] if finding["cause"] == cause
              for each in [finding["fault"], *finding["alike"]]]
    assert fault in struck and {len(each) for each in struck} == {2}


@pytest.mark.matrix
def test_what_belongs_on_one_node_and_finds_none_for_all_of_it_is_not_held_against_the_cluster(
        sandbox: Sandbox) -> None:
    """The guard can run on alice only then, and the mirror is promoted on bob only."""
    text = NODES + STRIP + DEFAULTS + DRBD.format(
        roles="role=Slave op monitor interval=20s role=Master") + """
primitive guard Dummy op monitor interval=20s
colocation together inf: guard mirrors:Master
order first Mandatory: guard:start mirrors:promote
"""
    document = prove(sandbox, text, "--double", code=None)
    assert not [each for each in document["findings"]
                if ["broken:guard@bob", "broken:mirror@alice"] in [each["fault"], *each["alike"]]]


@pytest.mark.parametrize("votes, expected", [
    ("", {"service quorum power:alice"}),
    pytest.param("two_node: 1", SOUND, marks=pytest.mark.matrix),
    pytest.param(DEVICE, SOUND, marks=pytest.mark.matrix)],
    ids=["nothing", "two_node", "a quorum device"])
def test_the_votes_are_those_of_the_file(sandbox: Sandbox, votes: str, expected: Set[str]) -> None:
    sandbox.path("/corosync.conf").write_text(COROSYNC.format(votes=votes))
    assert found(prove(sandbox, SOUND_PAIR, "--corosync", "/corosync.conf", code=None)) == expected


@pytest.mark.parametrize("node, decides, other", [
    ("highest", "bob", "alice"), pytest.param("lowest", "alice", "bob", marks=pytest.mark.matrix)])
def test_only_the_tie_breaker_goes_on_alone(sandbox: Sandbox, node: str, decides: str, other: str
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
    """The device lost its pcmk_host_map. The name of the file made the JUnit report ill-formed."""
    sandbox.path("/new\x1b").write_bytes(SOUND_PAIR.replace("\n", "\r\n").encode("utf-8-sig"))
    done = sandbox.run(["mailha", "prove", "/new\x1b", "--junit", "/junit.xml"], timeout=LIMIT)
    assert done.returncode == 0 and "the nodes are" not in done.stdout, done.stdout + done.stderr
    assert ElementTree.parse(sandbox.path("/junit.xml")).getroot().get("failures") == "0"
    assert "without a byte order mark" in done.stderr


@pytest.mark.parametrize("options, words", [
    (["--corosync", "/dev/zero"], "/dev/zero is larger than the limit of 1 MiB"),
    (["--junit", "/missing/junit.xml"], "cannot write /missing/junit.xml")])
def test_a_wrong_option_is_refused_before_the_configuration_is_read(
        sandbox: Sandbox, options: List[str], words: str) -> None:
    done = sandbox.run(["mailha", "prove", "/missing/draft", *options], timeout=LIMIT)
    assert done.returncode == 3 and words in done.stderr


@pytest.mark.matrix
def test_a_remedy_may_exceed_the_limit_of_resources(sandbox: Sandbox) -> None:
    """After the whole simulation 100 resources were refused as 101."""
    text = PAIR_WITH_BMCS + "".join(f"pcs resource create p{number} Dummy --disabled\n"
                                    for number in range(96))
    assert "Remedy: a second way to fence each node" in read(sandbox, text, code=1)


@pytest.mark.parametrize("agent, named, absent", [
    ("ocf:mailha:dovecot", ['run "mailha takeover"', 'is dead, run "mailha takeover"'],
     "--confirm"),
    pytest.param("pgsql", ["stonith_admin --confirm", "cancel_wait_for_all"], "mailha takeover",
                 marks=pytest.mark.matrix)])
def test_only_a_mail_pair_is_sent_to_takeover(sandbox: Sandbox, agent: str, named: List[str],
                                              absent: str) -> None:
    said = " ".join(read(sandbox, PAIR_WITH_BMCS.replace("pgsql", agent), code=1).split())
    assert all(words in said for words in named) and absent not in said, said


def test_two_devices_with_the_address_of_one_bmc_endanger_the_data(sandbox: Sandbox) -> None:
    text = PAIR_WITH_BMCS.replace("192.0.2.4", "192.0.2.3")
    said = read(sandbox, text, "--bmc-power", "own", code=1)
    assert "both power off the machine with the BMC at 192.0.2.3" in said and "NOT SAFE" in said


@pytest.mark.parametrize("text, remedy", [
    (SOUND_PAIR.replace("fence_apc", "fence_compute"), "a fence device for each node that really"),
    pytest.param(SOUND_PAIR + "pcs property set fencing-enabled=false\n",
                 "working fencing: fencing-enabled=true", marks=pytest.mark.matrix)])
def test_stonith_enabled_is_not_advised_where_it_changes_nothing(
        sandbox: Sandbox, text: str, remedy: str) -> None:
    said = read(sandbox, text, code=1)
    assert f"Remedy: {remedy}" in said and "stonith-enabled" not in said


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
def test_what_cannot_be_simulated_is_refused_in_one_line(
        sandbox: Sandbox, text: str, words: str) -> None:
    sandbox.path("/draft").write_text(text)
    done = sandbox.run(["mailha", "prove", "/draft"], timeout=LIMIT)
    assert (done.returncode, done.stdout, done.stderr.count("\n")) == (3, "", 1), done.stderr
    assert words in done.stderr
    assert list(sandbox.path("/dev/shm").iterdir()) == []


def read(sandbox: Sandbox, text: str, *options: str, code: int) -> str:
    """Return what a person reads about a configuration, on one line."""
    sandbox.path("/draft").write_text(text)
    done = sandbox.run(["mailha", "prove", "/draft", *options], timeout=LIMIT)
    assert done.returncode == code, done.stdout + done.stderr
    return " ".join(done.stdout.split())


def test_the_summary_does_not_contradict_the_findings(sandbox: Sandbox) -> None:
    said = read(sandbox, SOUND_PAIR.replace("pcs stonith", "true"), code=1)
    assert "service NEVER STARTS" in said and "recovers" not in said
    said = read(sandbox, SOUND_PAIR, code=0)
    faults = int(said.partition(" ")[0])
    assert said.count("only alice comes back") == said.count("And 1 similar") == 1
    assert f"recovers automatically after {faults - 2} of {faults} single failures; see below" \
        in said


def test_what_is_disabled_until_the_cluster_is_built_is_simulated(sandbox: Sandbox) -> None:
    """It was passed, as nothing ever started."""
    lines = [line + " --disabled" * line.startswith("pcs resource create")
             for line in SOUND_PAIR.splitlines()]
    said = read(sandbox, "\n".join(lines), code=0)
    assert "before each fault" in said and "all resources are enabled" in said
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
    said = read(sandbox, MISTAKES, code=1)
    assert "Remedy: pcmk_delay_base=15s for one, so that alice survives" in said
    assert "NOT ALL RESOURCES START" in said and "'promote CLONE then start'" in said
    assert "as soon as one reports success, which method=cycle does not check" in said
    forgotten = [line for line in MISTAKES.splitlines() if not line.startswith("pcs constraint")]
    assert "'promote CLONE then start'" in read(sandbox, "\n".join(forgotten), code=1)
    # No order can hold inside of a group.
    said = read(sandbox, SOUND_PAIR + "pcs resource group add service disk --after db\n", code=1)
    assert "Remedy: put disk before db in the group." in said


def test_a_device_that_takes_only_the_disks_away_is_not_enough_for_an_address(
        sandbox: Sandbox) -> None:
    text = SOUND_PAIR.replace("fence_apc", "fence_scsi") \
        + "pcs resource create address IPaddr2 ip=192.0.2.10 --group service\n"
    assert "Remedy: a fence device that cuts the power" in read(sandbox, text, code=1)


def test_nothing_is_said_to_stand_below_that_was_left_out(sandbox: Sandbox) -> None:
    text = SOUND_PAIR + "pcs property set stonith-enabled=false\n"
    said = read(sandbox, text, "--ignore", "doubled", code=1)
    assert "data NOT SAFE, but accepted with --ignore or --baseline service" in said


def test_what_is_accepted_is_left_out_and_does_not_count(sandbox: Sandbox) -> None:
    """So that a script can load what it has proved."""
    said = read(sandbox, PAIR_WITH_BMCS, code=1)
    assert "[unfenced]" in said
    accepted = read(sandbox, PAIR_WITH_BMCS, "--ignore", "unfenced", code=0)
    assert "[unfenced]" not in accepted and "Omitted with --ignore: unfenced." in accepted
    line = re.search(r"recovers automatically after \d+ of \d+", said)
    assert line and line[0] in accepted
    assert "[unfenced]" not in read(sandbox, PAIR_WITH_BMCS, "--bmc-power", "own", code=0)


def test_a_service_that_only_one_node_may_run_is_an_outage_when_that_node_dies(
        sandbox: Sandbox) -> None:
    """It passed, as no node was left that could have taken it over."""
    sandbox.path("/old").write_text(SOUND_PAIR)
    text = SOUND_PAIR + "pcs constraint location service avoids bob=INFINITY\n"
    document = prove(sandbox, text, "--baseline", "/old", "--junit", "/junit.xml", code=1)
    assert found(document) == {"service one-node power:alice"}
    assert "service can run on alice only" in document["findings"][0]["story"]
    suite = ElementTree.fromstring(sandbox.path("/junit.xml").read_text())
    assert "power:alice" in [each.get("name") for each in suite if len(each)]
    prove(sandbox, text, "--ignore", "one-node:service", code=0)


def test_what_keeps_a_service_from_moving_back_does_not_part_it_from_its_address(
        sandbox: Sandbox) -> None:
    """With an infinite stickiness the address stayed where the database was not."""
    text = SOUND_PAIR + """
pcs resource create address IPaddr2 ip=192.0.2.10
pcs constraint colocation add address with service 2000
pcs constraint location service prefers alice=5000
"""
    [finding] = [each for each in prove(sandbox, text, code=0)["findings"]
                 if each["cause"] == "failback"]
    assert "location constraint" in finding["remedy"]


def test_a_live_migration_is_no_outage(sandbox: Sandbox) -> None:
    text = SOUND_PAIR + """
pcs resource create machine VirtualDomain config=/etc/machine.xml meta allow-migrate=true
pcs constraint location machine prefers alice=5000
"""
    assert found(prove(sandbox, text, code=0)) == SOUND


def test_only_what_is_worse_and_not_accepted_is_told(sandbox: Sandbox) -> None:
    """The database has no monitor in the old configuration either, but the address is new."""
    old = SOUND_PAIR + "pcs resource op remove db monitor\n"
    sandbox.path("/old").write_text(old)
    new = old + ("pcs resource create address IPaddr2 ip=192.0.2.10 --group service\n"
                 "pcs resource op remove address monitor\n")
    more = prove(sandbox, new, "--baseline", "/old", "--junit", "/junit.xml", code=1)
    assert found(more) == {"service unwatched crash:address@alice"} and more["known"]
    suite = ElementTree.fromstring(sandbox.path("/junit.xml").read_text())
    assert [each.get("name") for each in suite if len(each)] == ["crash:address@alice"]
    less = prove(sandbox, new, "--ignore", "unwatched:db", "--ignore", "unwatched:disk", code=1)
    assert found(less) == {"service unwatched crash:address@alice"}
    assert (less["accepted"], less["unused"]) == (["unwatched:db"], ["unwatched:disk"])


@pytest.mark.parametrize("options, code, words", [
    (["--ignore", "typo"], 2, "'typo' is not one of"), ([], 3, "not well-formed")],
    ids=["command line", "no answer"])
def test_a_program_gets_a_document_where_there_is_no_answer(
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
    done = sandbox.run(["sh", "-c", "mailha prove - < /script"], timeout=LIMIT)
    assert done.returncode == 1 and "[doubled]" in done.stdout, done.stdout + done.stderr
    assert not sandbox.path("/ran").exists()


def test_the_example_of_the_manual_is_answered_as_it_says(sandbox: Sandbox) -> None:
    page = (Path(__file__).resolve().parents[2] / "man/mailha-prove.8.in").read_text()
    examples = re.findall(r"(?s)\.EX\n(?:\.in 0\n)?(.*?)\.EE", page.partition(".SH EXAMPLE")[2])
    texts = [text.replace("\\e", "\\").replace("\\-", "-").replace("\\(aq", "'")
             for text in examples]
    assert " ".join(texts[1].split()) in read(sandbox, texts[0], code=1)


def test_a_file_is_loaded_over_the_one_before(sandbox: Sandbox) -> None:
    sandbox.path("/more").write_text("location cli-ban-service-on-bob service -inf: bob\n")
    document = prove(sandbox, SOUND_PAIR, "/more", code=1)
    assert found(document) == {"service left-over ", "service one-node power:alice"}
    done = sandbox.run(["mailha", "prove", "/more"], timeout=LIMIT)
    assert done.returncode == 3 and "\x1b" not in done.stderr and "service" in done.stderr


def test_what_pacemaker_keeps_of_its_scheduler_is_read(sandbox: Sandbox) -> None:
    """As in /var/lib/pacemaker/pengine."""
    sandbox.path("/input.bz2").write_bytes(bz2.compress(b"<cib><configuration/></cib>"))
    done = sandbox.run(["mailha", "prove", "/input.bz2"], timeout=LIMIT)
    assert "[no-device]" in done.stdout, done.stderr
    sandbox.path("/input.bz2").write_bytes(b"BZh9 and no more")
    done = sandbox.run(["mailha", "prove", "/input.bz2"], timeout=LIMIT)
    assert done.returncode == 3 and "cannot unpack /input.bz2" in done.stderr


def test_who_has_no_crmsh_is_told_which_package_it_is(sandbox: Sandbox) -> None:
    sandbox.path("/draft").write_text(NODES + DATABASE)
    done = sandbox.run(["unshare", "--mount", "sh", "-c", "mount --bind /dev/null "
                        "$(command -v crm) && mailha prove /draft"], timeout=LIMIT)
    assert done.returncode == 3 and "install the package crmsh" in done.stderr, done.stderr


def test_a_limit_that_is_too_short_is_no_answer(sandbox: Sandbox) -> None:
    sandbox.path("/draft").write_text(SOUND_PAIR)
    done = sandbox.run(["mailha", "prove", "/draft", "--limit", "0"], timeout=LIMIT)
    assert (done.returncode, done.stdout) == (3, "") and "allow more time" in done.stderr


def test_no_password_stays_behind_when_it_is_ended(sandbox: Sandbox) -> None:
    """crmsh needs files."""
    sandbox.path("/draft").write_text(NODES + DATABASE + STRIP + DEFAULTS)
    done = sandbox.run(["sh", "-c", """
        mailha prove /draft & until [ "$(ls /dev/shm)" ]; do sleep 0.05; done
        find /dev/shm -type f -perm /077; kill $!; wait $!; echo $?; ls /dev/shm"""], timeout=LIMIT)
    assert (done.stdout, done.stderr) == ("130\n", "mailha: interrupted\n")


def test_no_copy_of_the_configuration_is_written_to_a_disk(sandbox: Sandbox) -> None:
    """Pacemaker's scheduler makes one for each question."""
    sandbox.path("/draft").write_text(SOUND_PAIR)
    done = sandbox.run(["sh", "-c", """
        cd /var/lib/pacemaker; touch -d 2020-01-01 cib; mailha prove /draft >/dev/null
        find cib -newermt 2020-01-02"""], timeout=LIMIT)
    assert (done.stdout, done.stderr) == ("", "")


def test_who_may_not_ask_the_cluster_is_told_so(sandbox: Sandbox) -> None:
    done = sandbox.run(["setpriv", "--reuid", "65534", "--clear-groups", "mailha", "prove"],
                       timeout=LIMIT)
    assert done.returncode == 3 and "use sudo, or specify a configuration file" in done.stderr


def test_a_person_reads_the_story_and_what_helps(sandbox: Sandbox) -> None:
    sandbox.path("/draft").write_text(SOUND_PAIR + "pcs property set stonith-enabled=false")
    said = sandbox.run(["mailha", "prove", "/draft"], timeout=LIMIT).stdout
    assert "data     NOT SAFE" in said
    assert "bob starts service while alice still runs it" in " ".join(said.split())
    assert "Remedy: working fencing" in said
    assert max(map(len, said.splitlines())) <= 80


def test_each_step_after_a_fault_is_shown(sandbox: Sandbox) -> None:
    sandbox.path("/draft").write_text(SOUND_PAIR)
    done = sandbox.run(["mailha", "prove", "/draft", "--trace", "power:alice"], timeout=LIMIT)
    assert done.stdout.splitlines() == [
        "alice loses power", "    alice is powered off by its fence device",
        "    disk starts on bob", "    db starts on bob", "    => alice: off; bob: db, disk"]
