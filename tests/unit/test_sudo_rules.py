# SPDX-License-Identifier: GPL-2.0-or-later
"""Which accounts sudo is asked for, and what setup and check do with its answers.

tests/contract/test_steps_needs.py has the real sudo.
"""

from __future__ import annotations

import pytest
from fake_pair import serving_pair

from mailha.check.needs import facts as needs
from mailha.check.needs import sudo
from mailha.check.node import Facts, parse
from mailha.findings.readiness import readiness

RULE = "suite ALL=(vmail) NOPASSWD: /usr/bin/doveadm"
FILE, SETUP = "/etc/sudoers.d/suite", "setup --answers /root/answers"
PASSWD = """root:x:0:0::/root:/bin/sh
suite:x:1001:1001::/var/vmail/suite:/bin/sh
www-data:x:33:33::/var/www:/bin/false
admin:x:1000:1000::/home/admin:/bin/sh
nagios:x:120:120::/var/lib/nagios:/bin/false
zabbix:x:121:121::/var/lib/zabbix:/bin/false
"""
LISTING = b"User suite may run the following commands on a:\n    (vmail) /usr/bin/doveadm s3cret\n"
NO_RULE = b"User suite is not allowed to run sudo on b.\n"
ASK = ["sh", "-ec", sudo.LIST]
ORIGINAL, SUDO_RS = b"Sudo version 1.9.13p3\n", b"sudo-rs 0.2.15\n"


@pytest.fixture
def pair():
    pair = serving_pair(recipient="")
    for machine in (pair.alice, pair.bob):
        machine.write(sudo.PROGRAM, "")
        machine.write(sudo.FILE, "root ALL=(ALL) ALL\n@includedir /etc/sudoers.d\n")
        machine.write("/etc/passwd", PASSWD)
        machine.write("/etc/group", "root:x:0:\nwww-data:x:33:\nstaff:x:50:suite\n")
        machine.write("/root/answers", "", 0o600)
        machine.children.answer(sudo.VERSION, stdout=ORIGINAL)
        machine.children.answer(ASK, stdout=LISTING if machine is pair.alice else NO_RULE)
    return pair


def reported(pair):
    facts = {}
    for machine in (pair.alice, pair.bob):
        with machine.process():
            found = needs.NeedsFacts(sudo_accounts=sudo.collect(machine, pair.site.contents))
        text = Facts("", 0, needs=found).to_json()
        assert "s3cret" not in text and '"sudo"' not in text, "1.3 reads its own format there"
        facts[machine.name] = machine.facts["needs"] = parse(text).needs
    findings = list(needs.compare(facts, ["alice"], []))
    assert not readiness(findings, "bob").switchover
    return [(finding.check, finding.level, finding.node) for finding in findings]


@pytest.mark.parametrize("text", [RULE, "%www-data ALL=ALL", "#33 ALL=ALL", "@include ../more"])
def test_rule_on_one_node_refuses_no_switchover(pair, text):
    pair.alice.write("/etc/more", RULE)
    pair.alice.write(FILE, text)
    assert reported(pair) == [("sudo-rule", "note", "bob")]


@pytest.mark.parametrize("trial", [LISTING, LISTING.replace(b"vmail", b"root")])
def test_setup_shows_the_rule_and_installs_it_only_if_sudo_agrees(pair, trial):
    pair.alice.write(FILE, RULE)
    pair.bob.children.answer(["unshare"], stdout=trial)
    assert reported(pair)
    result = pair.run(SETUP)
    said = " ".join((result.out + result.err).split())
    assert result.code == 0 and f"suite ALL=(vmail) /usr/bin/doveadm s3cret (from {FILE})" in said
    assert bool(pair.bob.glob("/etc/sudoers.d/*")) == (trial == LISTING) != ("visudo" in said)


@pytest.mark.parametrize(
    "file, text",
    [
        (FILE, "admin ALL=(suite) ALL\n%staff ALL=ALL\nnagios, zabbix ALL=/bin/true"),
        (FILE, f"# {RULE}\nDefaults env_reset\nCmnd_Alias UNUSED = /bin/suite"),
        (f"{FILE}.dpkg-old", RULE),
    ],
)
def test_rule_of_the_machine_is_no_difference(pair, file, text):
    pair.alice.write(file, text)
    assert not reported(pair)


@pytest.mark.parametrize("own", [FILE, "/etc/sudoers.d", "suite"])
def test_answer_keeps_a_rule_on_its_machine(pair, own):
    pair.alice.write(sudo.FILE, "User_Alias WEB = suite")
    pair.alice.write(FILE, "WEB ALL=ALL")
    site = pair.site.contents._replace(machine=[own])
    assert not sudo.named_accounts(pair.alice, site)["suite"].is_of_site


@pytest.mark.parametrize("answer", [{"code": 1}, {"stdout": b"something else"}, {"takes": 99}])
def test_sudo_that_fails_is_reported(pair, answer):
    pair.alice.write(FILE, RULE)
    pair.alice.children.answer(ASK, **answer)
    assert reported(pair) == [("sudo-rule", "note", "alice")]


def test_copies_of_1_3_without_an_original_are_a_note(pair):
    for machine in (pair.alice, pair.bob):
        machine.write(FILE, f"{sudo.UNVERIFIED_HEADER}\n{RULE}")
        machine.children.answer(ASK, stdout=LISTING)
    assert reported(pair) == [("sudo-granted", "note", "alice"), ("sudo-granted", "note", "bob")]


@pytest.mark.parametrize("version", [SUDO_RS, b""])
@pytest.mark.parametrize("node", ["alice", "bob"])
def test_setup_copies_no_rule_if_a_node_has_another_sudo(pair, node, version):
    pair.alice.write(FILE, RULE)
    pair.bob.children.answer(["unshare"], stdout=LISTING)
    getattr(pair, node).children.answer(sudo.VERSION, stdout=version)
    assert reported(pair)
    result = pair.run(SETUP)
    said = " ".join((result.out + result.err).split())
    assert result.code == 0 and "not the original sudo" in said and "add it with visudo" in said
    assert not pair.bob.glob("/etc/sudoers.d/*")


def test_rule_in_the_own_file_of_sudo_rs_is_reported(pair):
    pair.alice.write("/etc/sudoers-rs", RULE)
    pair.alice.children.answer(sudo.VERSION, stdout=SUDO_RS)
    assert reported(pair) == [("sudo-rule", "note", "alice")]


@pytest.mark.parametrize("with_copy", ["alice", "bob"])
@pytest.mark.parametrize(
    "command, answer",
    [
        (sudo.VERSION, SUDO_RS),
        (ASK, b"Matching Defaults entries for suite on a:\n    noexec\n\n" + LISTING),
        (ASK, LISTING.replace(b"vmail", b"ALL, !root")),
    ],
)
def test_copy_that_1_4_made_with_sudo_rs_is_a_warning(pair, with_copy, command, answer):
    copy = getattr(pair, with_copy)
    for machine in (pair.alice, pair.bob):
        machine.write(FILE, f"{sudo.HEADER}\n{RULE}" if machine is copy else RULE)
        machine.children.answer(ASK, stdout=LISTING)
    assert not reported(pair)
    copy.other.children.answer(command, stdout=answer)
    assert ("sudo-granted", "warning", with_copy) in reported(pair)


def test_further_rule_on_the_active_node_puts_no_copy_in_doubt(pair):
    pair.alice.write(FILE, f"{sudo.HEADER}\n{RULE}")
    pair.alice.children.answer(ASK, stdout=LISTING + b"    (root) /bin/true\n")
    pair.bob.write(FILE, RULE)
    pair.bob.children.answer(ASK, stdout=LISTING)
    assert reported(pair) == [("sudo-rule", "note", "bob")]
