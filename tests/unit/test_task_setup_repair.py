# SPDX-License-Identifier: GPL-2.0-or-later
"""What `mailha check` finds after a change to a running pair, `mailha setup` repairs."""

from __future__ import annotations

import pytest
from fake_pair import serving_pair
from fake_pair.program_settings import ADJUSTED

from mailha.check import ports, requirements, rules, safety, standby
from mailha.check import site as site_check
from mailha.check.cluster import without_cluster
from mailha.check.node import Facts
from mailha.check.site import SiteFacts
from mailha.findings.effects import Takeover
from mailha.findings.readiness import readiness
from mailha.pair.keys import public_key
from mailha.products import programs
from mailha.services import contents, guards
from mailha.site.agents import unit_guards
from mailha.site.inventory.packages import PackageReader
from mailha.site.records import watch_settings
from mailha.steps import users
from mailha.tasks.setup import repair

MAIN_CF, RELAY = "/etc/postfix/main.cf", programs.STANDBY_POSTFIX_FILE
SETUP = "setup --answers /root/answers"


class LiveFacts:
    """Stands for machine.facts, and collects the site's facts whenever they are read."""

    def __init__(self, machine):
        self._machine = machine

    def items(self):
        unknown = []
        packages = PackageReader(self._machine)
        facts = site_check.collect(self._machine, None, self._machine.name, unknown, packages)
        assert not unknown
        return [("site", facts)]


@pytest.fixture
def pair(monkeypatch):
    def add_inventory(machine, cib, node, site, facts, packages):
        facts.listed = ["postfix"]

    pair = serving_pair(recipient="")
    listed = pair.site.contents
    listed = listed._replace(guarded={**listed.guarded, "postfix.service": "postfix"})
    listed = listed._replace(
        units=[*listed.units, contents.SiteUnit("postfix.service", "", True, [])]
    )
    monkeypatch.setattr(site_check, "_add_inventory", add_inventory)
    monkeypatch.setattr(site_check.units, "listeners", lambda machine: {})
    monkeypatch.setattr(
        site_check.records, "is_active", lambda machine, _: machine.name == pair.cluster.active
    )
    for machine in (pair.alice, pair.bob):
        machine.add_unit("postfix.service")
        machine.write(contents.FILE, listed.to_json())
        machine.facts = LiveFacts(machine)
        machine.write("/root/answers", "", 0o600)
        machine.write(MAIN_CF, f"{ADJUSTED}\n")
        machine.write(RELAY, "# edited\nmyorigin = example.com\n")
        with machine.process():
            unit_guards.install(machine, listed)
            machine.execute("systemctl", "enable", "mailha-postfix")
    return pair


def finding_names(pair):
    with pair.alice.process():
        return {finding.check for finding in safety.run_checks(pair.alice, [], login=True).findings}


def start_without_guard(pair):
    pair.bob.files.remove(guards.path_of("redis.service"))
    pair.bob.add_unit("redis.service", active=True)


def close_parent(pair):
    directory, source = next(iter(pair.site.contents.mounts.items()))
    for path in (directory, source):
        pair.alice.files.make_directory(path)
        pair.alice.bind(path, source)
    pair.alice.path(directory).parent.chmod(0o700)


def remove_client_resources(pair):
    for element in pair.cluster.cib.xpath("configuration/*/*[contains(@id, '_clients_')]"):
        element.getparent().remove(element)
    pair.cluster.place()
    for machine in pair.alice, pair.bob:
        machine.write("/usr/lib/ocf/resource.d/mailha/clients", "", 0o755)


def remove_order_of_hold(pair):
    for element in pair.cluster.cib.xpath("configuration/*/*[contains(@id, '_hold_after_')]"):
        element.getparent().remove(element)
    for machine in pair.alice, pair.bob:
        machine.write("/usr/lib/ocf/resource.d/mailha/clients", "", 0o755)


def deliver_with_command(pair):
    pair.alice.write(MAIN_CF, f"{ADJUSTED}\nmailbox_command = /usr/bin/procmail\n")


CHANGES = [
    ("clients", remove_order_of_hold),
    ("clients", remove_client_resources),
    ("site-readable", close_parent),
    ("stop-order", deliver_with_command),
    ("site-setting", lambda pair: pair.alice.write(MAIN_CF, "biff = no\n")),
    ("site-unguarded", lambda pair: pair.alice.files.remove(guards.path_of("redis.service"))),
    ("runs-outside", start_without_guard),
    ("cluster-disabled", lambda pair: pair.bob.execute("systemctl", "disable", "pacemaker")),
    ("local-relay", lambda pair: pair.bob.files.remove(RELAY)),
    ("local-relay", lambda pair: pair.bob.write(RELAY, "myorigin = old.example\n")),
    ("local-relay", lambda pair: pair.alice.execute("systemctl", "disable", "mailha-postfix")),
]


def test_unchanged_pair_has_no_open_step(pair):
    result = pair.run(SETUP)
    assert "nothing to add or to repair" in result.out and not pair.applied, result


@pytest.mark.parametrize("name, change", CHANGES)
def test_difference_is_reported_and_repaired(pair, name, change):
    before = finding_names(pair)
    change(pair)
    assert pair.run(f"{SETUP} --dry-run").code == 0 and name in finding_names(pair) - before
    assert pair.run(SETUP, on="bob").code == 0, pair.result
    assert finding_names(pair) <= before and "CompleteSiteList" not in pair.applied
    assert pair.alice.read(RELAY).startswith("# edited") and pair.cluster.active == "alice"


def test_resumed_setup_repairs_too(pair):
    pair.alice.write(MAIN_CF, "biff = no\n")
    with pair.alice.process():
        public_key(pair.alice)
    assert "An earlier run of setup has not finished" in pair.run(SETUP).out
    assert ADJUSTED in pair.alice.read(MAIN_CF)


@pytest.mark.parametrize("active", ["alice", "bob"])
def test_lost_myhostname_is_not_replaced_by_the_name_of_a_node(pair, active):
    if active == "bob":
        assert pair.run("switchover --yes").code == 0
    original = "myhostname = old\nmyhostname = mail.$mydomain\n#myhostname = other\n"
    pair.alice.write(f"{MAIN_CF}.before-mailha", original)
    pair.bob.write(f"{MAIN_CF}.before-mailha", "myhostname = bob\n")
    getattr(pair, active).write(MAIN_CF, "biff = no\n")
    assert pair.run(SETUP).code == 0
    assert "myhostname = mail.$mydomain\n" in getattr(pair, active).read(MAIN_CF)


def test_ignored_difference_is_not_repaired(pair):
    pair.alice.write(MAIN_CF, "biff = no\n")
    text = pair.alice.read(watch_settings.FILE)
    pair.alice.write(watch_settings.FILE, f"{text}ignore: site-setting\n", watch_settings.MODE)
    assert pair.run(SETUP).code == 0 and not pair.applied


def test_address_that_was_changed_by_hand_is_work_for_setup():
    pair = serving_pair(recipient="")
    pair.bob.facts["old_addresses"] = {RELAY: "192.0.2.49"}
    pair.alice.write("/root/answers", "", 0o600)
    assert "[open]" in pair.run(f"{SETUP} --dry-run").out


def test_leftover_of_a_reinstalled_package_is_no_difference():
    files = {"/etc/dovecot/conf.d/90-sieve.conf.ucf-dist": "1 1"}
    facts = {"alice": Facts("alice", 0), "bob": Facts("bob", 0, files=files)}
    assert not list(rules.apply(without_cluster(list(facts.values())), rules.WITHOUT_CLUSTER))


def test_each_requirement_has_a_repair():
    assert {row.kind for row in requirements.TABLE} <= {*repair.REPAIRS, *repair.EXTENDS}


def test_repair_neither_renumbers_nor_shares_an_id():
    passwd = "a:x:200:200::/:/bin/false\nb:x:201:200::/:/bin/false\nc:x:202:200::/:/bin/false\n"
    present = users.AccountFiles("a:x:201:200::/:/bin/false\n", "a:x:200:\n")
    plan = users.compare(users.AccountFiles(passwd, "a:x:200:\n"), present, may_renumber=False)
    assert (plan.create, plan.renumber) == (["c"], [])


ACTIVE = SiteFacts(
    installed={"postfix": "1", "postfix-pcre": "1", "htop": "1"},
    listed=["postfix", "purged"],
    plugins=["postfix-pcre"],
    sockets={"docker.service": ["0.0.0.0:25"], "redis.service": ["127.0.0.1:6379"]},
    both={"sssd.service": True},
)


@pytest.mark.parametrize(
    "facts, verdict, words",
    [
        ({}, "POSSIBLE", ""),  # an earlier release
        ({"installed": {"postfix": "1", "postfix-pcre": "1"}}, "POSSIBLE", ""),
        ({"installed": {"postfix": "2"}}, "POSSIBLE", ""),  # during an update
        ({"installed": {"postfix": "1"}}, "DOUBTFUL", "bob lacks the package postfix-pcre,"),
        ({"installed": {**ACTIVE.installed, "purged": "1"}}, "DOUBTFUL", "alice no longer has"),
        ({"sockets": {"exim4.service": ["127.0.0.1:25"]}}, "IMPOSSIBLE", "on bob uses port 25"),
        ({"sockets": {"": ["[::]:6379"]}}, "DOUBTFUL", "port 6379"),
        ({"sockets": {"own.service": ["127.0.0.2:6379", "[::1]:25"]}}, "POSSIBLE", ""),
        ({"both": {"sssd.service": False}}, "DOUBTFUL", "is stopped on bob"),
    ],
)
def test_changed_standby_does_not_count_as_ready(facts, verdict, words):
    findings = list(standby.compare(ACTIVE, SiteFacts(**facts), "alice", "bob"))
    assert readiness(findings, "bob").verdict is Takeover[verdict]
    assert [words in finding.found for finding in findings] == ([True] if words else [])


@pytest.mark.parametrize(
    "port, active, verdict",
    [(25, "alice", "DOUBTFUL"), (25, "bob", "POSSIBLE"), (3306, "alice", "POSSIBLE")],
)
def test_standby_that_closes_a_mail_port_does_not_count_as_ready(port, active, verdict):
    facts = {
        "alice": ports.PortFacts([port], [port], {"192.0.2.1": []}),
        "bob": ports.PortFacts([port], [], {"192.0.2.1": [port]}),
    }
    [finding] = ports.compare(facts, [active])
    assert readiness([finding], None).verdict is Takeover[verdict]
