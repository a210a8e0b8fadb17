# SPDX-License-Identifier: GPL-2.0-or-later
"""What the site's configuration names must exist on the standby, and so must a name server."""

from __future__ import annotations

import json
import os
import sys
from dataclasses import replace

import pytest
from fake_machine import FakeMachine
from test_check import MAIL, primitive, situation, status
from test_site_inventory import Server

from mailha.check import standby
from mailha.check.needs import facts as needs
from mailha.check.needs import paths, resolver
from mailha.check.node import Facts, parse
from mailha.check.site import SiteFacts
from mailha.findings.effects import Takeover
from mailha.findings.readiness import readiness
from mailha.peering import peers
from mailha.services import contents, records
from mailha.services.contents import Contents, SiteUnit
from mailha.site.inventory import packages
from mailha.steps import new_paths
from mailha.sync.settings import SyncSettings

SITE = Contents(
    units=[SiteUnit("filter.service", "services")],
    owned=["/etc/redis"],
    mounts={"/srv": "/disk/srv", "/var/log/moves": "/disk/var/log/moves"},
    machine=["/mnt/usb"],
)
CONF, STORE = "/etc/redis/redis.conf", "/usr/lib/jvm/jdk/lib/security/cacerts"


@pytest.fixture
def nodes(tmp_path, monkeypatch):
    add = packages.PackageDatabase._add
    monkeypatch.setattr(  # all packages were installed long ago
        packages.PackageDatabase,
        "_add",
        lambda self, package, files: add(self, package._replace(installed=0), files),
    )
    servers = Server(tmp_path / "alice"), Server(tmp_path / "bob")
    for server in servers:
        server.install("jdk", STORE, "/usr/share/doc/jdk/README")
        server.install("base", "/var/log/", "/var/cache/", "/var/backups/", "/var/tmp/", "/run/")
        server.put(paths.RECORD, json.dumps({"time": server.machine.clock.wall()}))
    return servers


def facts_of(server, **site):
    search = paths.PathSearch(server.machine, SITE, ["/disk"])
    found = needs.NeedsFacts(paths=replace(search.named(), changed=search.changed()))
    site = SiteFacts(**{"installed": {"redis": "1"}, "listed": ["redis"], **site})
    return parse(Facts("", 0, site=site, needs=found).to_json())


def reported(alice, bob, **site):
    findings = list(standby._paths(facts_of(alice, **site), facts_of(bob), "bob", ""))
    assert bool(findings) == (readiness(findings, "bob").verdict is Takeover.DOUBTFUL)
    return [finding.found for finding in findings]


def of_pair(alice, bob):
    """Return the findings in a pair of setup whose active node is alice."""
    state = situation(MAIL + primitive("config", "ocf:mailha:config-sync"))
    state.status = status(active="alice")
    alice.put(records.path_of(SITE.resource(contents.SERVICES)))
    for name, server, listed in ("alice", alice, ["redis"]), ("bob", bob, []):
        server.put(contents.FILE, SITE.to_json())
        found = needs.NeedsFacts()
        needs.add_site(server.machine, state.cib, found, packages.PackageReader(server.machine))
        site = SiteFacts(installed={"redis": "1"}, listed=listed)
        state.facts[name] = Facts(name, 0, site=site, needs=found)
    return list(standby.find_problems(state))


def configure(nodes, text, file=CONF):
    for server in nodes:
        server.put(file, text)


@pytest.mark.parametrize("name", ["/root/users", "/etc/redis/users"])
@pytest.mark.parametrize("parameter", ["include", "exclude"])
def test_named_file_with_another_content_is_reported_until_the_remedy(nodes, name, parameter):
    configure(nodes, f"maps = {name}")
    for server in nodes:
        server.put("/root/users", "anna")
        os.symlink("/root/users", server.machine.root + "/etc/redis/users")
    assert not reported(*nodes)
    nodes[0].put("/root/users", "anna dora")
    [finding] = of_pair(*nodes)
    assert finding.found == f"bob has another version of /root/users, which {CONF} names"
    assert f"add it to '{parameter}' of config" in finding.remedy
    settings = SyncSettings("config", "alice", 1, profile="site", **{parameter: ["/root/users"]})
    settings.write(nodes[0].machine)
    assert not of_pair(*nodes)


@pytest.mark.parametrize(
    "line, path, lacks",
    [
        ("pid = /root/app/app.pid", "/root/app/app.pid", "/root/app"),
        ("ssl_cert = </root/.acme.sh/mail/cert.pem", "/root/.acme.sh/mail/cert.pem", ""),
        ("maps = hash:/root/map, hash:/etc/map", "/root/map", ""),
        ('key = "/root/my key"', "/root/my key", ""),
        ("command = /usr/bin/procmail -a x", "/usr/bin/procmail", ""),
    ],
)
def test_standby_without_a_named_path_does_not_count_as_ready(nodes, line, path, lacks):
    alice, bob = nodes
    configure(nodes, line)
    bob.put("/usr/bin/")
    assert reported(alice, bob) == []
    alice.put(path)
    assert reported(alice, bob) == [f"bob lacks {lacks or path}, which {CONF} names"]
    bob.put(f"{lacks}/" if lacks else path)
    assert reported(alice, bob) == []


@pytest.mark.parametrize(
    "file",
    [
        "/etc/filter/settings.py",
        "/etc/systemd/system/filter.service",
        "/etc/included",
    ],
)
def test_path_counts_in_any_file_of_the_site(nodes, file):
    configure(nodes, "include /etc/included")
    configure(nodes, "run /root/filter", file)
    nodes[0].put("/root/filter/")
    assert reported(*nodes) == [f"bob lacks /root/filter, which {file} names"]


@pytest.mark.parametrize(
    "link, target, lacks",
    [("/etc/cert", "../root/cert", "/root/cert"), ("/root/link", "/etc/passwd", "/root/link")],
)
def test_link_and_its_target_are_needed(nodes, link, target, lacks):
    configure(nodes, f"cert = {link}")
    nodes[0].put("/root/cert")
    for server in nodes if link.startswith("/etc/") else nodes[:1]:
        (server.root / link[1:]).symlink_to(target)
    assert reported(*nodes) == [f"bob lacks {lacks}, which {CONF} names"]


@pytest.mark.parametrize(
    "path",
    """/run/app/socket /tmp/app/ /var/tmp/app/ /var/log/app.log /root/app.log /var/lib/misc/app.pid
    /var/backups/all.sql /var/spool/postfix/etc/hosts /srv/www/ /disk/queue/ /mnt/usb/dumps/
    /mnt/nas/dumps/ /etc/not-yet-copied /etc/ssh/key /root/.ssh/key /var/log/zabbix/agent.log
    /var/lib/zabbix/ /backup/""".split(),
)
def test_path_that_only_the_active_node_needs_is_no_difference(nodes, path):
    alice, bob = nodes
    configure(nodes, f"setting = {path}")
    alice.mount("/mnt/nas", "nfs4")
    alice.install("zabbix-agent", "/var/lib/zabbix/")
    alice.put(path)
    assert reported(alice, bob) == []


@pytest.mark.parametrize(
    "file, text",
    [
        (CONF, "# key = /root/key"),
        (CONF, "url = https://example.net/root/key"),
        (f"{CONF}.bak", "key = /root/key"),
        ("/etc/redis/hook", "#!/bin/sh\ntest -e /root/key"),
        ("/etc/cron.d/dump", "@daily root dump >/root/key"),
        ("/etc/monitoring/conf", "key = /root/key"),
    ],
)
def test_path_outside_the_settings_is_no_difference(nodes, file, text):
    configure(nodes, text, file)
    nodes[0].put("/root/key")
    assert reported(*nodes) == []


def test_paths_are_not_compared_twice_or_between_releases(nodes):
    alice, bob = nodes
    configure(nodes, "directory /var/lib/app")
    for server in nodes:
        server.put("/var/lib/")
    alice.put("/var/lib/app/")
    assert reported(alice, bob)
    assert not reported(alice, bob, directories=["/var/lib/app"])
    assert not reported(alice, bob, installed={"redis": "2"})
    earlier = replace(facts_of(bob), needs=needs.NeedsFacts())
    assert not list(standby._paths(facts_of(alice), earlier, "bob", ""))


def levels(alice, bob):
    findings = list(standby._paths(facts_of(alice), facts_of(bob), "bob", ""))
    return [finding.level for finding in findings], bool(readiness(findings, "bob").switchover)


@pytest.mark.parametrize("file", ["/etc/cron.d/report", "/etc/report.conf"])
def test_path_that_only_a_job_names_refuses_no_switchover(nodes, file):
    configure(nodes, "@daily root report -c /etc/report.conf", "/etc/cron.d/report")
    configure(nodes, "@daily root mkdir -p /root/report /var/log/report", file)
    for path in ("/root/report/", "/var/log/report/"):
        nodes[0].put(path)
    assert levels(*nodes) == (["note"], False)
    configure(nodes, "include /etc/included")
    configure(nodes, "directory /root/report", "/etc/included")
    assert levels(*nodes) == (["warning"], True)


@pytest.fixture
def send(nodes, monkeypatch):
    """A function that sends alice's new paths to bob, and returns the number of logins so far."""
    (alice, bob), requests = nodes, []
    configure(nodes, SITE._replace(group="mail").to_json(), contents.FILE)
    alice.put(new_paths.SENT)
    peers.write(alice.machine, peers.Peer("bob", "192.0.2.12"))

    def run_remote(machine, node, command, timeout, request):
        requests.append(request)
        yield new_paths.receive(bob.machine, request)

    def send(occasion=""):
        new_paths.send(alice.machine, occasion)
        return len(requests)

    monkeypatch.setattr(new_paths.records, "is_active", lambda machine, _: machine is alice.machine)
    monkeypatch.setattr(new_paths.ssh, "run_remote", run_remote)
    return send


@pytest.mark.parametrize(
    "path, is_named",
    [
        ("/var/log/dovecot-lda.log", False),
        ("/var/log/app/mail/errors", False),
        ("/var/spool/postfix/opendkim/", False),
        ("/var/cache/app/", False),
        ("/var/cache/app/index/", True),
        ("/var/log/w/x/y/z/lda-2027", True),
        ("/root/app/app.log", True),
    ],
)
def test_standby_gets_a_new_log_or_directory_without_a_warning(nodes, send, path, is_named):
    original, copy = (server.root / path[1:] for server in nodes)
    configure(nodes, f"path = {path}" if is_named else "")
    nodes[1].put("/var/spool/postfix/")
    nodes[0].put(path, "private")
    assert not reported(*nodes) and not copy.exists()
    for mode in 0o700, 0o750:
        original.chmod(mode)
        send()
        assert copy.stat().st_mode == original.stat().st_mode
    assert copy.is_dir() or not copy.read_text()


def test_new_paths_leave_alone_what_is_not_theirs(nodes, send):
    alice, bob = nodes
    unwanted = "moves/x.log zabbix/agent.log app-2027-01-02.log x.log.1 linked/x.log web/in/x.log"
    for name in (*unwanted.split(), "own/x.log", "used.log", "web/x.log"):
        alice.put(f"/var/log/{name}")
    for path in ("/var/log/own/x.log", "/var/log/moves/", "/var/log/web/", "/srv/"):
        bob.put(path)
    logs = bob.root / "var/log"
    (logs / "web").chmod(0o777)
    for link, target in ("linked", "srv"), ("web/in", "../etc"), ("web/x.log", "../etc/x.log"):
        (logs / link).symlink_to(f"../../{target}")
    send()
    (logs / "used.log").write_text("private")
    kept = [logs / name for name in ("own", "own/x.log", "used.log")]
    for path in kept:
        path.chmod(0o700)
    send()
    assert not [name for name in unwanted.split() if (logs / name).exists()]
    assert {path.stat().st_mode & 0o777 for path in kept} == {0o700}
    assert (logs / "used.log").read_text() == "private"


def test_log_that_cannot_be_created_is_reported(nodes, send):
    (alice, bob), log = nodes, "/var/log/app.log"
    configure(nodes, f"log = {log}")
    alice.put(log)
    for record in "", '{"time": 1}':  # an earlier release; the active node cannot send
        bob.put(paths.RECORD, record)
        assert levels(*nodes) == (["note"], False)
    new_paths.receive(bob.machine, json.dumps([[log, 0o100600, 1, 1, "no-such-user", "", {}]]))
    assert levels(*nodes) == (["warning"], True)
    bob.put(log)
    assert not reported(*nodes)


def test_timer_logs_in_only_after_a_change_or_a_comparison(nodes, send):
    assert (send("first"), send("first"), send("second")) == (1, 1, 2)
    nodes[0].put("/var/log/new.log")
    assert send("second") == 3


def test_facts_have_no_part_of_a_secret(nodes):
    configure(nodes, "password = /s3cret/x")
    assert "s3cret" not in facts_of(nodes[1]).to_json()


def test_changed_trust_store_does_not_stay_behind(nodes):
    alice, bob = nodes
    alice.put("/usr/share/doc/jdk/README", "notes")
    assert alice.inventory().files == []
    alice.put(STORE, "our authority")
    assert alice.inventory().files == [STORE]
    assert reported(alice, bob, files=[STORE]) == [f"bob lacks the changes to the packaged {STORE}"]
    bob.put(STORE, "our authority")
    assert reported(alice, bob, files=[STORE]) == []


@pytest.mark.parametrize("active", [True, False, None])
@pytest.mark.parametrize("other", [True, False, None])
def test_standby_without_a_name_server_does_not_count_as_ready(active, other):
    facts = {"alice": needs.NeedsFacts(resolves=active), "bob": needs.NeedsFacts(resolves=other)}
    findings = list(needs.compare(facts, ["alice"], []))
    is_doubtful = readiness(findings, "bob").verdict is Takeover.DOUBTFUL
    assert is_doubtful == ((active, other) == (True, False))


@pytest.mark.parametrize(
    "answer, resolves", [({}, True), ({"stdout": b"failed\n"}, False), ({"takes": 99}, None)]
)
def test_lookup_that_does_not_end_is_unknown(answer, resolves):
    machine = FakeMachine()
    machine.children.answer([sys.executable], **answer)
    assert resolver.collect(machine) is resolves
