# SPDX-License-Identifier: GPL-2.0-or-later
"""The sudo rules of the site's accounts are compared, and setup and restore bring them along."""

from __future__ import annotations

import pytest
from fake_pair import serving_pair

from mailha.check.needs import facts as needs
from mailha.check.needs import sudo

RULE = "suite ALL=(vmail) NOPASSWD: /usr/bin/doveadm"
FILE, SETUP = "/etc/sudoers.d/suite", "setup --answers /root/answers"
PASSWD = """root:x:0:0::/root:/bin/sh
suite:x:1001:1001::/var/vmail/suite:/bin/sh
www-data:x:33:33::/var/www:/bin/false
admin:x:1000:1000::/home/admin:/bin/sh
nagios:x:120:120::/var/lib/nagios:/bin/false
zabbix:x:121:121::/var/lib/zabbix:/bin/false
"""


@pytest.fixture
def pair():
    pair = serving_pair(recipient="")
    for machine in (pair.alice, pair.bob):
        machine.write(sudo.PROGRAM, "")
        machine.write(sudo.FILE, "root ALL=(ALL) ALL\n@includedir /etc/sudoers.d\n")
        machine.write("/etc/passwd", PASSWD)
        machine.write("/etc/group", "root:x:0:\nwww-data:x:33:\nstaff:x:50:suite\n")
        machine.write("/root/answers", "", 0o600)
        machine.children.answer(["visudo", "-c", "-f", "-"])
    return pair


def reported(pair):
    for machine in (pair.alice, pair.bob):
        with machine.process():
            found = sudo.collect(machine, pair.site.contents)
        machine.facts["needs"] = needs.NeedsFacts(sudo=found)
    facts = {name: machine.facts["needs"] for name, machine in pair.machines.items()}
    return [finding.found for finding in needs.find_problems(facts, ["alice"], [])]


def repair(pair, options=""):
    assert reported(pair)
    result = pair.run(f"{SETUP} {options}")
    assert result.code == 0, result
    return " ".join((result.out + result.err).split())


@pytest.mark.parametrize(
    "text",
    [
        RULE,
        "%www-data ALL=(root) \\\n  NOPASSWD: /bin/true",
        "Defaults:suite !requiretty",
        "Cmnd_Alias MAIL = /usr/bin/doveadm\nUser_Alias WEB = suite, x\nWEB ALL = MAIL",
    ],
)
@pytest.mark.parametrize("file", [FILE, sudo.FILE])
def test_standby_gets_the_sudo_rule_of_the_site(pair, file, text):
    own = pair.bob.read(sudo.FILE)
    pair.alice.write(file, f"admin ALL=(ALL) ALL\n{text}\n")
    assert reported(pair) == [f"bob lacks a sudo rule for an account of the site, from {file}"]
    assert f"{text.split()[-1]} (from {file})" in repair(pair, "--dry-run")
    repair(pair)
    [copy] = pair.bob.glob("/etc/sudoers.d/*")
    assert not reported(pair) and "admin" not in pair.bob.read(copy)
    assert pair.bob.path(copy).stat().st_mode & 0o777 == 0o440 and pair.bob.read(sudo.FILE) == own


@pytest.mark.parametrize(
    "file, text",
    [
        (FILE, "admin ALL=(suite) ALL\n%staff ALL=ALL\nnagios, zabbix ALL=/bin/true"),
        (FILE, f"# {RULE}\nDefaults env_reset\nCmnd_Alias UNUSED = /bin/true"),
        (f"{FILE}.dpkg-old", RULE),
    ],
)
def test_rule_of_the_machine_is_no_difference(pair, file, text):
    pair.alice.write(file, text)
    assert not reported(pair)


def test_same_rule_in_another_form_is_no_difference(pair):
    pair.alice.write(FILE, RULE.replace("ALL", "alice"))
    pair.bob.write("/etc/sudoers.d/50-web", "suite\tbob = (vmail) NOPASSWD:/usr/bin/doveadm # web")
    assert not reported(pair)


def test_earlier_version_of_the_rule_is_replaced_and_kept(pair):
    pair.alice.write(FILE, RULE)
    pair.bob.write(FILE, "suite ALL=ALL\n", 0o440)
    assert f"{FILE} on bob is replaced" in repair(pair, "--dry-run")
    assert f"its previous version is {FILE}.before-mailha" in repair(pair)
    assert pair.bob.read(f"{FILE}.before-mailha") == "suite ALL=ALL\n" and not reported(pair)


@pytest.mark.parametrize("own", ["admin ALL=ALL\n", "admin, suite ALL=ALL\n", "@include /etc/a\n"])
def test_file_with_a_rule_of_the_administrator_is_not_overwritten(pair, own):
    pair.alice.write(FILE, RULE)
    pair.bob.write(FILE, own)
    repair(pair)
    assert pair.bob.read(FILE) == own and not reported(pair)


def test_rule_that_visudo_refuses_is_not_put_in_place(pair):
    pair.alice.write(FILE, RULE)
    pair.bob.children.answer(["visudo", "-c", "-f", "-"], code=1, stderr=b"syntax error")
    assert "with visudo: on bob: syntax error" in repair(pair)
    assert not pair.bob.glob("/etc/sudoers.d/*")
