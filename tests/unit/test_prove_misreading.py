# SPDX-License-Identifier: GPL-2.0-or-later
"""``mailha prove`` refuses a draft that it would misread, such as one pasted from a web page."""

from xml.etree import ElementTree

import pytest

from mailha.cluster.quorum import Quorum
from mailha.common import errors
from mailha.prove import crmsh, reading, shell, values
from mailha.prove.configuration import ProvedConfiguration

BEGINNING = "pcs resource create a Dummy\npcs resource create b Dummy\n"


def read(line):
    """Return the CIB and the notes for a script whose third line this is."""
    cib, notes = ElementTree.fromstring("<cib><configuration/></cib>"), []
    reading._apply_script("draft", f"{BEGINNING}{line}\n", cib, notes)
    values.require_valid(cib)
    return cib, notes


@pytest.mark.parametrize(
    "command, message",
    [
        ("property set stonith-enabled=“true”", "stonith-enabled of the cluster .* '“true”'"),
        ("property set fencing-enabled=ture", "'ture'; write true or false"),
        ("property set stonith-enabled=$FENCING", "stonith-enabled"),
        ("property set no-quorum-policy=ignroe", "no-quorum-policy"),
        ("property set stonith-watchdog-timeout=ten", "stonith-watchdog-timeout"),
        ("resource defaults update migration-threshold=three", "migration-threshold"),
        ("resource op defaults update on-fail=ignored", "on-fail"),
        ("resource meta a requires=none", "requires of a"),
        ("resource meta a target–role=Stopped", "typographic dash"),
        ("resource clone a clone-max=1O", "clone-max of a-clone"),
        ("resource update a op stop on-fail=“ignore”", "on-fail"),
        ("resource update a device=“/dev/sdb”", "device of a is in typographic quotes"),
        ("stonith create f fence_apc pcmk_host_check=static", "pcmk_host_check of f"),
        ("constraint colocation add a with b INFINTY", "score"),
        ("constraint location a prefers alice=–50", "score"),
        ("constraint order a then b kind=Mandantory", "kind"),
        ("constraint order set a b sequential=flase", "sequential"),
    ],
)
def test_invalid_value_is_refused(command, message):
    with pytest.raises(errors.Failed, match=message):
        read(f"pcs {command}")


@pytest.mark.parametrize(
    "command, word",
    [
        ("resource create c Dummy x=1 –group mail", "–group"),
        ("resource create c Dummy op monitor interval=5s —group mail", "—group"),
        ("resource create c Dummy op monitor interval=5s -group mail", "-group"),
        ("resource create c Dummy --gruop mail", "--gruop"),
        ("resource create c Dummy --group", "--group"),
        ("resource create c Dummy x = 1", "x"),
        ("resource create c Dummy x=1 x=2", "x="),
        ("resource create c Dummy meta priority 5", "priority"),
        ("resource create c Dummy op interval=5s", "interval=5s"),
        ("resource create c Dummy op monitor interval=5s mail", "mail"),
        ("resource create c Dummy op stop onfail=ignore", "onfail="),
        ("resource create c Dummy group mail extra", "extra"),
        ("resource update a clone", "clone"),
        ("resource clone a twins notify true", "notify"),
        ("stonith create f fence_apc pcmk_host_list=alice bob", "bob"),
        ("property set stonith-enabled false", "stonith-enabled"),
        ("property set stonith_enabled=false", "stonith_enabled"),
        ("constraint order a then b Optional", "Optional"),
        ("constraint order a then b symetrical=false", "symetrical="),
        ("constraint colocation add a with b 5 INFINITY", "INFINITY"),
        ("constraint colocation set a b setoptions INFINITY", "INFINITY"),
        ("constraint location a rule score=5 defined x y", "y"),
    ],
)
def test_word_that_pcs_would_refuse_is_not_dropped(command, word):
    with pytest.raises(errors.Failed, match=f"line 3: unexpected word '{word}'"):
        read(f"pcs {command}")


@pytest.mark.parametrize(
    "line",
    [
        "$ sudo pcs resource create c Dummy",
        "[root@alice ~]# pcs -f x constraint order a then b",
        "> pcs property set stonith-enabled=false",
        "psc stonith create f fence_apc",
        "sudo -i pcs resource create c Dummy",
        "$PCS resource create c Dummy",
        "ssh bob 'pcs property set stonith-enabled=false'",
        "bash <<END\npcs resource delete a\nEND",
        "out=$(pcs resource create c Dummy)",
        "$ crm configure <<END\nprimitive c Dummy\nEND",
        "    op monitor interval=5s",
        "    --group mail",
        "pcs cluster steup mail alice bob",
        "pcs resource create c device=/dev/sdb",
        "crm_attribute -n stonith-enabled -v false",
        "cibadmin --replace --xml-file more.xml",
        "crm confgure property stonith-enabled=false",
        "crm resource meta a set requires nothing",
        "crm configure <more.crm",
        "crm -f more.crm",
        "pcs resource create c Dummy\u200b",
    ],
)
def test_line_that_looks_like_a_cluster_command_is_not_skipped(line):
    with pytest.raises(errors.Failed, match="line 3: "):
        read(line)


@pytest.mark.parametrize(
    "line",
    [
        "echo next: pcs resource create c Dummy",
        "fail 'resource create has failed'",
        "apt install pcs crmsh; ssh bob pcs status; crm --version; crm resource cleanup a",
        "cibadmin --query; crm_attribute -n stonith-enabled --query; pcs cluster start --all",
        "pcs property set stonith-enabled=Yes stonith-timeout=2min stonith-max-attempts=5",
        "pcs property unset stonith-enabled",
        "pcs resource meta a failure-timeout=PT5M migration-threshold=INFINITY target-role=",
        "pcs stonith create f fence_apc pcmk_delay_base='alice:5s;bob:0' --force",
        "pcs -- constraint colocation add a with b -5000",
    ],
)
def test_valid_line_is_read(line):
    assert read(line)[1] == []


def test_command_after_the_prompt_of_root_gets_a_note():
    assert read("# pcs resource delete a")[1] == ["the commands after '#' are comments (line 3)"]


def test_update_replaces_an_operation():
    cib, _ = read("pcs resource update a op stop on-fail=ignore\n" * 2)
    assert len(cib.findall(".//op[@name='stop']")) == 1


def test_added_node_and_the_targets_of_a_level_are_read():
    cib, _ = read("pcs cluster node add carol; pcs stonith level add 1 'regexp%c.*' a")
    assert cib.find(".//node").get("uname") == "carol"
    assert cib.find(".//fencing-level").get("target-pattern") == "c.*"


def test_negative_score_of_a_crm_command_is_no_option():
    commands = shell.commands("crm -F configure colocation apart -inf: a b")
    assert crmsh.from_script(commands) == "colocation apart -inf: a b"


def test_second_set_of_properties_does_not_replace_the_first():
    text, _ = crmsh.normalize("property cib-bootstrap-options: a=1\nproperty other: a=2\n")
    assert text == "property a=1\nproperty other: a=2\n"


def test_invisible_character_in_a_crm_file_is_refused_with_its_line():
    crmsh.require_visible('#\xa0note\nprimitive a Dummy description="x\xa0y"\n')
    with pytest.raises(errors.Failed, match="line 3: unexpected invisible character U.00A0"):
        crmsh.require_visible("# note\nprimitive a Dummy \\\n\xa0\xa0params x=1\n")


@pytest.mark.parametrize("first, may_fence", [("ture", True), ("false", False)])
def test_check_judges_the_fence_devices_unless_fencing_is_certainly_off(first, may_fence):
    cib, _ = read("pcs property set stonith-enabled=false no-quorum-policy=Ignore")
    cib.find(".//nvpair[@name='stonith-enabled']").set("value", first)
    configuration = ProvedConfiguration(cib, Quorum())
    assert configuration.may_fence == may_fence and configuration.ignores_quorum
