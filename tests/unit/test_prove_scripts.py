# SPDX-License-Identifier: GPL-2.0-or-later
"""Scripts that build a cluster, as ``mailha prove`` reads them. None of them is ever run."""

from __future__ import annotations

from xml.etree import ElementTree

import pytest

from mailha.common import errors
from mailha.prove import crmsh, pcs, shell


def words(script):
    return [command.words for command in shell.commands(script)]


@pytest.mark.parametrize("script, expected", [
    ("pcs a 'b c' \"d $X\" e\\ f # more\n", [["pcs", "a", "b c", "d \0$X\0", "e f"]]),
    ("X=1 Y='2 3'\npcs $X ${Y} \"$Y\" ${Z:-4}", [["pcs", "1", "2", "3", "2 3", "4"]]),
    ("sudo pcs a \\\n   b && pcs c >/dev/null 2>&1 || exit 1",
     [["pcs", "a", "b"], ["pcs", "c"], ["exit", "1"]]),
    ("n=1\nfor x in a b; do\n  for y in c; do pcs $x$y$n; done\n  n=$((n+1))\ndone\npcs end",
     [["pcs", "ac1"], ["pcs", "bc2"], ["pcs", "end"]]),
    ("if pcs status; then pcs a; else pcs b; fi", [["pcs", "status"], ["pcs", "a"], ["pcs", "b"]]),
    ('case $#:${1-} in\n  0:) run() { pcs "$@"; } ;;\n  *) exit 2 ;;\nesac\nrun a "b c"',
     [["pcs", "a", "b c"]])],
    ids=["quotes", "variables", "operators", "loops", "branches", "functions"])
def test_a_script_is_followed_without_running_it(script, expected):
    assert words(script) == expected


@pytest.mark.parametrize("script, message", [
    ("for x in a; do\npcs $x\n", "line 1: the matching 'done' is missing"),
    ("pcs 'a\n", "line 1: unterminated quote"),
    ("f() { f; }\nf", "line 1: the script never ends"),
    ("pcs\xa0a\n", "line 1: unexpected invisible character U.00A0"),
    ("pcs a \\ \n  b\n", "line 1: a space follows the backslash"),
    ("for x in 0 1 2 3 4 5 6 7 8 9; do " * 9 + "y=1; " + "done; " * 9, "more than 10000 commands"),
    ("for x in 0; do " * 60 + "pcs; " + "done; " * 60, "more than 50 levels"),
    ("x=a\n" + "x=$x$x\n" * 60, "more than 65536 characters")],
    ids=["loop", "quote", "recursion", "invisible", "backslash", "long loops", "deep loops",
         "long value"])
def test_invalid_script_is_refused_with_its_line(script, message):
    with pytest.raises(errors.Failed, match=message):
        shell.commands(script)


def build_cib(script, cib="<cib><configuration/></cib>"):
    root = ElementTree.fromstring(cib)
    draft = pcs.CibBuilder(root)
    for command in shell.commands(script):
        draft.run(command)
    draft.finish()
    return root


def test_command_substitution_is_refused_where_it_matters():
    with pytest.raises(errors.Failed, match=r"line 2: the value of \$\(hostname\) is not in"):
        build_cib('pcs -f "$(mktemp)" status\npcs resource create $(hostname) Dummy')


SCRIPT = """
pcs cluster setup mail alice bob
pcs property set stonith-enabled=true no-quorum-policy=stop
pcs resource defaults update resource-stickiness=100
pcs stonith create off fence_apc ip=192.0.2.1 pcmk_host_map="alice:1;bob:2" op monitor interval=60s
pcs resource create mirror ocf:linbit:drbd drbd_resource=r0 promotable notify=true promoted-max=1
pcs resource create disk Filesystem device=/dev/drbd0 directory=/srv fstype=ext4 --group all
pcs resource create db systemd:postgresql op monitor interval=20s meta priority=5 --group all
pcs constraint colocation add all with Promoted mirror-clone INFINITY
pcs constraint order promote mirror-clone then start all
pcs constraint location all prefers alice=50 bob
pcs constraint location all rule score=-INFINITY pingd lt 1 or not_defined pingd
pcs constraint order set mirror-clone action=promote sequential=false set all
pcs stonith level add 1 alice off
"""


def test_pcs_commands_become_the_cib_that_pcs_makes():
    """Compared with pcs 0.11.5 once, for 17 published scripts."""
    cib = build_cib(SCRIPT)
    assert [node.get("uname") for node in cib.iter("node")] == ["alice", "bob"]
    pairs = {(pair.get("name"), pair.get("value")) for pair in cib.iter("nvpair")}
    assert {("stonith-enabled", "true"), ("resource-stickiness", "100"), ("promotable", "true"),
            ("notify", "true"), ("priority", "5"), ("device", "/dev/drbd0")} <= pairs
    agents = {primitive.get("id"): (primitive.get("class"), primitive.get("provider"),
                                    primitive.get("type"))
              for primitive in cib.iter("primitive")}
    assert agents == {"off": ("stonith", None, "fence_apc"), "mirror": ("ocf", "linbit", "drbd"),
                      "disk": ("ocf", "heartbeat", "Filesystem"),
                      "db": ("systemd", None, "postgresql")}
    assert [member.get("id") for member in cib.find(".//group[@id='all']")] == ["disk", "db"]
    assert cib.find(".//clone[@id='mirror-clone']/primitive[@id='mirror']") is not None
    monitors = [op.get("role") for op in cib.iterfind(".//primitive[@id='mirror']//op")]
    assert monitors == [None, "Master"], "pcs takes them from the agent"
    colocation, order = cib.find(".//rsc_colocation"), cib.find(".//rsc_order")
    assert (colocation.get("rsc"), colocation.get("with-rsc-role")) == ("all", "Master")
    assert (order.get("first-action"), order.get("then")) == ("promote", "all")
    assert [location.get("score")
            for location in cib.iter("rsc_location")] == ["50", "INFINITY", None]
    assert cib.find(".//rule").get("boolean-op") == "or" and len(cib.findall(".//expression")) == 2
    assert len(cib.findall(".//resource_set")) == 2
    assert cib.find(".//fencing-level").get("devices") == "off"


def test_constraint_id_is_not_part_of_the_rule():
    """Regression: prove reported that the mail stays on a node that its users cannot reach."""
    cib = build_cib("pcs resource create a Dummy\n"
                    "pcs constraint location a rule constraint-id=here score=5 not_defined pingd")
    assert cib.find(".//rsc_location").get("id") == "here"
    assert [(expression.get("attribute"), expression.get("operation"))
            for expression in cib.iter("expression")] == [
        ("pingd", "not_defined")]


def test_then_action_defaults_to_start_after_promote():
    """Pacemaker defaults then-action to first-action, so a correct DRBD setup seemed broken."""
    cib = build_cib("pcs resource create drbd ocf:linbit:drbd promotable\npcs resource create fs "
                    "Filesystem\npcs constraint order promote drbd-clone then fs")
    order = cib.find(".//rsc_order")
    assert (order.get("first-action"), order.get("then-action")) == ("promote", "start")


def test_remote_nodes_guests_and_bundles_are_read():
    cib = build_cib("""
        pcs cluster setup pair alice bob
        pcs cluster node add-remote carol 192.0.2.3 reconnect_interval=60 op monitor interval=30s
        pcs resource create machine VirtualDomain config=/etc/dave.xml
        pcs cluster node add-guest dave machine remote-addr=192.0.2.4
        pcs resource bundle create web container podman image=web replicas=2 network port=80
        pcs resource create apache apache bundle web""")
    remote = cib.find(".//primitive[@id='carol']")
    assert (remote.get("provider"), remote.get("type")) == ("pacemaker", "remote")
    assert remote.find(".//nvpair[@name='server']").get("value") == "192.0.2.3"
    assert cib.find(".//primitive[@id='machine']//nvpair[@name='remote-node']").get(
        "value") == "dave"
    assert cib.find(".//bundle[@id='web']/podman").attrib == {"image": "web", "replicas": "2"}
    assert cib.find(".//bundle/primitive").get("id") == "apache"


def test_a_resource_can_be_changed_and_replaced():
    cib = build_cib("""
        pcs resource create a Dummy x=1
        pcs resource update a x=2 op monitor interval=5s
        pcs resource disable a
        pcs resource create b Dummy
        pcs constraint order a then b
        pcs resource delete b
        pcs resource create b Dummy clone interleave=true""")
    assert {pair.get("value") for pair in cib.iter("nvpair")} == {"2", "Stopped", "true"}
    assert cib.find(".//rsc_order") is None and cib.find(".//clone/primitive[@id='b']") is not None


@pytest.mark.parametrize("script, message", [
    ("pcs resource create a Dummy bundle", "line 1: cannot interpret 'pcs resource create a Dummy"),
    ("\npcs resource update gone x=1", "line 2: the resource gone does not exist"),
    ("pcs constraint colocation add", "cannot interpret"),
    ("pcs resource create a Dummy\npcs constraint location a rule new=1 pingd gt 0",
     "line 2: cannot interpret")])
def test_a_command_that_is_not_known_is_refused_with_its_line(script, message):
    with pytest.raises(errors.Failed, match=message):
        build_cib(script)


def test_crm_session_is_converted_to_a_loadable_file():
    text, notes = crmsh.normalize(
        "primitive a Dummy \\\n  op monitor interval=10s\ncommit\n"
        "property a=1 default-resource-stickiness=5\nproperty a=2 b='3 4'\n")
    assert text.split("\n")[:1] == ["primitive a Dummy    op monitor interval=10s"]
    assert "commit" not in text and "property a=2 'b=3 4'" in text
    assert notes == ["default-resource-stickiness is omitted, because Pacemaker 2 rejects it"]


def test_a_here_document_belongs_to_the_command_that_reads_it():
    script = "function build() {\n  cat <<EOF | crm configure\nprimitive a Dummy\nEOF\n}\nbuild"
    assert [(command.words, command.body) for command in shell.commands(script)] == [
        (["cat"], ""), (["crm", "configure"], "primitive a Dummy\n")]


def test_name_of_the_cib_file_is_not_reported_as_an_unknown_value():
    builder = pcs.CibBuilder(ElementTree.fromstring("<cib><configuration/></cib>"))
    script = "pcs cluster cib $old; pcs -f $new resource create a Dummy fake=$X --group $Y"
    for command in shell.commands(script):
        builder.run(command)
    assert builder.unknown == {"$X", "$Y"}


def test_unknown_variable_becomes_a_placeholder():
    [command] = [parsed for parsed in shell.commands("X=$(hostname)\npcs cluster setup a $X $Y")
                 if parsed.words[0] == "pcs"]
    assert command.resolved_words()[-2:] == ["X", "Y"] and command.unknown() == {"$X", "$Y"}


def test_a_shell_script_of_crm_commands_is_one_configuration():
    script = ("sudo crm configure primitive a Dummy params x='1 2'\ncrm node standby bob\n"
              "crm configure <<EOF\nprimitive b Dummy\ncommit\nEOF\ncrm configure property p=1")
    assert crmsh.from_script(shell.commands(script)).split("\n") == [
        "primitive a Dummy params 'x=1 2'", "primitive b Dummy", "commit", "property p=1"]


def test_a_comment_after_a_line_for_crmsh_is_left_out():
    text, _ = crmsh.normalize("# it's a pair\nprimitive a Dummy \\  # don't\n"
                              '  description="no # comment"  # it\'s one\n'
                              "location l a rule -inf: #uname eq bob #\n")
    assert [" ".join(line.split()) for line in text.splitlines()] == [
        "# it's a pair", 'primitive a Dummy description="no # comment"',
        "location l a rule -inf: #uname eq bob"]
    with pytest.raises(errors.Failed, match="unterminated quote"):
        crmsh.normalize('property cluster-name="mail\n')
