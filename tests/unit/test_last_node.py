# SPDX-License-Identifier: GPL-2.0-or-later
"""A service that does not start fails the start while another node can try, and only then."""

from __future__ import annotations

from xml.etree import ElementTree

import cyrus_instance
import pytest
import test_dovecot_agent
import test_mariadb_agent
import test_site_services_agent
import test_task_update_release
from configurations import BOTH, Pacemaker, configuration, properties
from fake_agent_machine import run_agents_on
from fake_machine import FakeUnit, Program, Script
from fake_pair import pacemaker as fake_pacemaker
from hangs import set_cluster_status

from mailha.cli import sync_defer
from mailha.cluster import last_node, pacemaker
from mailha.node.commands import ChildResult
from mailha.services import contents, launch, partial, records, updating
from mailha.services.contents import MAILSERVER, MTA, SiteUnit
from mailha.sync import deferral

NGINX_LOG = b"""nginx: configuration file /etc/nginx/nginx.conf test failed
nginx: [emerg] host not found in upstream "wiki.example.com" in /etc/nginx/nginx.conf:12
"""
POSTGRESQL_LOG = b"""Examine the log output.
pg_ctl: could not start server
2027-01-08 19:00:01.120 UTC [812] FATAL:  required WAL directory "pg_wal" does not exist
Error: /usr/lib/postgresql/15/bin/pg_ctl start -D /var/lib/postgresql/15/main exited with status 1:
"""
"""The newest line comes first, as journalctl --reverse prints them."""

START_DEFERRAL = ["systemctl", "start", deferral.UNIT]


def as_last(node, resource=None):
    node.pacemaker.define(resource or node.resource)
    node.pacemaker.nodes["bob"] = "off"
    node.machine.children.answer(START_DEFERRAL)
    return node


@pytest.fixture
def last(mailnode):
    """BlueMind on the only node that is online."""
    return as_last(mailnode)


def breaks(node, name):
    node.unit(name).program.exit_after = 0


def repairs(node, name):
    node.unit(name).program.exit_after = None


def watch(node, seconds):
    """Run the monitor every 30 s, and return its distinct exit codes in order."""
    codes, end = [], node.machine.clock.monotonic() + seconds
    while node.machine.clock.monotonic() + 30 <= end:
        node.machine.clock.sleep(30)
        codes.append(node.monitor().code)
    return list(dict.fromkeys(codes))


def starts(node, name):
    return node.launched().count(node.unit(name).name)


def is_up(node, name):
    return node.unit(name).name in node.alive()


def near_threshold(node, resource):
    history = f'<resource_history id="{resource}" migration-threshold="3" fail-count="2"/>'
    set_cluster_status(
        node.machine, f'<node_history><node name="alice">{history}</node></node_history>'
    )


# Which node is the last?


def test_start_fails_while_another_node_can_try(last):
    last.pacemaker.nodes["bob"] = "online"
    breaks(last, "nginx")
    assert last.start().code == 1
    last.stops()


def test_unknown_answer_fails_the_start_unless_the_node_was_recalled(last):
    breaks(last, "nginx")
    last.pacemaker.silent.add("crm_simulate")
    answer = last.start()
    assert answer.code == 1 and "it is unknown whether" in answer.log
    assert len(last.machine.children.detached) == 1
    last.stops()
    last.machine.files.make_directory(partial.RECALLED_DIRECTORY)
    last.machine.files.write_atomic(f"{partial.RECALLED_DIRECTORY}/{last.resource}", b"")
    assert last.start().code == 0


def test_start_by_hand_fails_as_before(last):
    last.in_cluster = False
    breaks(last, "nginx")
    assert last.start().code == 1 and not last.machine.children.detached


@pytest.mark.parametrize(
    "options, inner, verdict",
    [
        ("", "", last_node.YES),
        (properties(start_failure_is_fatal="false"), "", last_node.NO),
        ("", '<operations><op id="o" name="start" on-fail="block"/></operations>', last_node.NO),
        (
            "",
            '<meta_attributes id="m"><nvpair id="r" name="target-role" value="Stopped"/>'
            "</meta_attributes>",
            last_node.NOT_PLACED,
        ),
    ],
)
def test_settings_that_forbid_a_move_count(last, options, inner, verdict):
    last.pacemaker.nodes["bob"] = "online"
    resource = f'<primitive id="imap" class="ocf">{inner}</primitive>'
    last.pacemaker.configuration = configuration(options=options, resources=resource)
    assert last_node.can_another_try(last.machine, "imap", "alice", 10).verdict == verdict


def test_failure_of_the_other_node_does_not_expire_during_a_long_start(last):
    timeout = '<nvpair id="t" name="failure-timeout" value="10min"/>'
    defaults = f'<rsc_defaults><meta_attributes id="d">{timeout}</meta_attributes></rsc_defaults>'
    resource = '<primitive id="imap" class="ocf"/>'
    last.pacemaker.configuration = configuration(resources=resource, more=defaults)
    last_node.can_another_try(last.machine, "imap", "alice", 10)
    draft = ElementTree.fromstring(last.machine.children.ran[-1].stdin)
    assert draft.find(".//nvpair[@id='t']").get("value") == "0"


@pytest.mark.parametrize(
    "lacked, age, code", [("nginx", 60, 0), ("core", 60, 1), ("nginx", 3600, 1)]
)
def test_node_that_has_just_run_without_the_service_is_not_tried_again(last, lacked, age, code):
    """A preferred node gets the resource back whenever its failure expires."""
    breaks(last, lacked)
    last.machine.children.answer([pacemaker.ATTRIBUTES])
    last.started().stops()
    [value] = [ran.argv[-1] for ran in last.machine.children.ran if "--update" in ran.argv]
    reply = f'name="x" host="bob" value="{value}"'.encode()
    last.machine.children.answer([pacemaker.ATTRIBUTES], stdout=reply)
    last.pacemaker.nodes["bob"] = "online"
    last.machine.clock.sleep(age)
    repairs(last, lacked)
    breaks(last, "nginx")
    assert last.start().code == code


class FirstNode:
    """The view of a node whose start has failed, while it stands by."""

    def __init__(self, node):
        node.pacemaker.nodes["bob"] = "online"
        breaks(node, "nginx")
        assert node.start().code == 1
        self.node, self.children = node, node.machine.children
        self.rounds, self.other_runs, self.is_wanted = 0, range(0), True
        self.children.answer(pacemaker.MONITOR, function=self._status)
        self.children.answer(last_node.SCHEDULER, function=self._schedule)
        self.children.answer(last_node.CLEANUP)
        state = f"""<status><node_state uname="alice"><instance_attributes>
            <nvpair name="fail-count-{node.resource}#start_0" value="INFINITY"/>
            </instance_attributes></node_state></status>"""
        self.children.answer(last_node.QUERY, stdout=f"<cib>{state}</cib>".encode())

    def _status(self, ran):
        self.rounds += 1
        name = self.node.resource
        place = '<node name="bob"/>' if self.rounds in self.other_runs else ""
        failure = f'<failure op_key="{name}_start_0" node="alice"/>' if self.rounds < 60 else ""
        return ChildResult(0, f'<r><resource id="{name}">{place}</resource>{failure}</r>'.encode())

    def _schedule(self, ran):
        start = ""
        if self.is_wanted and b"fail-count" not in ran.stdin:
            start = f"""<synapse><action_set><rsc_op operation="start" on_node="alice"
                operation_key="{self.node.resource}_start_0"/></action_set></synapse>"""
        return ChildResult(0, f"<transition_graph>{start}</transition_graph>".encode())

    def lifts_its_ban(self):
        [stand_by] = self.children.detached
        stand_by()
        return any(ran.argv[:2] == list(last_node.CLEANUP) for ran in self.children.ran)


def test_first_node_returns_as_soon_as_the_other_one_drops_out(last):
    first = FirstNode(last)
    first.other_runs = range(30)
    assert first.lifts_its_ban() and first.rounds == 30


def test_first_node_keeps_its_failure_while_the_other_one_serves(last):
    first = FirstNode(last)
    first.other_runs = range(1000)
    assert not first.lifts_its_ban()


def test_first_node_keeps_its_failure_if_the_resource_would_not_start_here_anyway(last):
    first = FirstNode(last)
    first.is_wanted = False
    assert not first.lifts_its_ban()


# A group of services


@pytest.mark.parametrize(
    "name, log, cause",
    [
        ("nginx", NGINX_LOG, 'host not found in upstream "wiki.example.com"'),
        ("postgresql", POSTGRESQL_LOG, 'FATAL: required WAL directory "pg_wal" does not exist'),
        ("elasticsearch", b"", "elasticsearch exited right after its start"),
    ],
)
def test_postfix_runs_and_the_reason_names_the_cause(last, name, log, cause):
    last.machine.children.answer(["journalctl"], stdout=log)
    breaks(last, name)
    answer = last.started().monitor()
    assert answer.code == 190 and answer.reason.startswith(f"running without {name}")
    assert cause in answer.reason[:128]
    assert is_up(last, "postfix") and not is_up(last, name) and last.probe().code == 0
    assert is_up(last, "core") == (name != "postgresql")
    last.stops()
    assert last.probe().code == 7


@pytest.mark.parametrize("name", ["postgresql", "elasticsearch", "core", "cyrus", "postfix"])
def test_service_returns_within_two_minutes_and_nothing_else_restarts(last, name):
    breaks(last, name)
    last.started()
    others = [other for other in last.names if is_up(last, other)]
    last.pacemaker.nodes["bob"] = "online"
    assert watch(last, 1500) == [190] and last.monitor(10).code == 190
    repairs(last, name)
    assert watch(last, 120)[-1] == 0
    assert all(is_up(last, service) for service in last.names)
    assert {starts(last, other) for other in others} == {1}


@pytest.mark.parametrize("name, defers", [("nginx", False), ("cyrus", True), ("postgresql", True)])
def test_mail_is_deferred_while_a_delivery_may_lack_a_service(last, name, defers):
    breaks(last, name)
    last.started()
    commands = [ran.argv for ran in last.machine.children.ran]
    assert (START_DEFERRAL in commands) == defers
    assert watch(last, 60) == [190] and partial.requests_deferral(last.machine) == defers
    repairs(last, name)
    assert watch(last, 120)[-1] == 0 and not partial.requests_deferral(last.machine)


def test_postfix_accepts_no_mail_that_it_might_bounce(last):
    last.machine.children.answer(START_DEFERRAL, code=1)
    breaks(last, "cyrus")
    last.started()
    assert watch(last, 120) == [190] and starts(last, "postfix") == 0 and is_up(last, "nginx")
    last.machine.children.answer(START_DEFERRAL)
    assert watch(last, 60) == [190] and is_up(last, "postfix")


def test_postfix_needs_no_deferral_once_the_mail_server_has_returned(last):
    last.machine.children.answer(START_DEFERRAL, code=1)
    breaks(last, "cyrus")
    last.started()
    repairs(last, "cyrus")
    assert watch(last, 120)[-1] == 0 and is_up(last, "postfix")


def test_deferral_unit_runs_until_the_mail_server_has_returned(last, monkeypatch):
    was_active = []

    def apply(*_):
        was_active.append(deferral.is_active(last.machine))
        repairs(last, "cyrus")
        watch(last, 120)

    last.machine.children.answer(["systemctl"])
    breaks(last, "cyrus")
    last.started()
    monkeypatch.setattr(sync_defer.soft_bounce, "apply", apply)
    monkeypatch.setattr(sync_defer.soft_bounce, "main_files", lambda machine: [])
    sync_defer.defer_until_current(last.machine, lambda line: None)
    assert was_active == [True] and not deferral.is_active(last.machine)


@pytest.mark.parametrize("name", ["elasticsearch", "core"])
def test_service_that_hangs_does_not_hold_up_postfix(last, name):
    last.unit(name).program.listen_after = 10_000
    begin = last.machine.clock.monotonic()
    last.started()
    waited = last.machine.clock.monotonic() - begin
    [postfix] = last.machine.processes.find(last.unit("postfix").program.executable)
    assert waited - last.machine.processes.age(postfix) < launch.PATIENCE + 30
    assert last.monitor().reason.startswith(f"running without {name}")
    last.unit(name).program.listen_after = 0
    assert watch(last, 150)[-1] == 0


def test_proxy_of_a_missing_service_does_not_hold_up_the_mta(last):
    breaks(last, "cyrus")
    last.unit("lmtpd").program.listen_after = 100
    begin = last.machine.clock.monotonic()
    last.started()
    waited = last.machine.clock.monotonic() - begin
    [postfix] = last.machine.processes.find(last.unit("postfix").program.executable)
    assert waited - last.machine.processes.age(postfix) < 30
    repairs(last, "cyrus")
    assert watch(last, 150)[-1] == 0 and starts(last, "lmtpd") == 1


def test_slow_but_healthy_start_ends_complete(last):
    last.unit("postgresql").program.listen_after = 400
    assert last.started().monitor().code == 0 and starts(last, "postgresql") == 1


def test_monitors_continue_a_start_that_takes_longer_than_one_of_them(last):
    breaks(last, "core")
    last.started()
    repairs(last, "core")
    last.unit("core").program.listen_after = 70
    assert watch(last, 200) == [190, 0] and starts(last, "core") == 2


def test_masked_unit_costs_only_its_service(last):
    last.unit("nginx").load = "masked"
    assert "bm-nginx.service of service nginx is masked" in last.started().monitor().reason
    last.unit("nginx").load = "loaded"
    assert watch(last, 60) == [0] and is_up(last, "nginx")


def test_core_is_never_launched_without_its_token(last):
    token = last.machine.files.content.pop("/etc/bm/bm-core.tok")
    last.started()
    assert watch(last, 120) == [190] and starts(last, "core") == 0 and is_up(last, "postfix")
    last.machine.files.put("/etc/bm/bm-core.tok", token)
    assert watch(last, 120)[-1] == 0


def test_service_that_dies_in_a_partial_group_is_restarted_with_those_that_need_it(last):
    breaks(last, "nginx")
    last.started().main("core").die()
    assert watch(last, 300) == [190]
    assert [starts(last, name) for name in ("core", "cyrus", "postfix")] == [2, 2, 1]


@pytest.mark.parametrize("name", ["postgresql", "elasticsearch", "core"])
def test_service_that_dies_soon_after_each_start_never_fails_the_monitor(last, name):
    last.unit(name).program.exit_after = 0.1
    last.started()
    assert is_up(last, "core") == (name == "elasticsearch")
    last.pacemaker.nodes["bob"] = "online"
    assert set(watch(last, 1500)) <= {0, 190} and starts(last, "postfix") == 1


def test_death_long_after_the_return_is_an_ordinary_failure(last):
    breaks(last, "nginx")
    last.started()
    repairs(last, "nginx")
    assert watch(last, partial.PROBATION + 90) == [0]
    last.main("core").die()
    assert last.monitor().code == 1


def test_third_failure_does_not_bar_the_last_node(last):
    last.started().main("core").die()
    near_threshold(last, last.resource)
    assert watch(last, 150) == [190, 0] and starts(last, "postfix") == 1


def test_third_failure_moves_the_group_if_another_node_can_try(last):
    last.started().main("core").die()
    last.pacemaker.nodes["bob"] = "online"
    near_threshold(last, last.resource)
    assert last.monitor().code == 1


def test_nothing_is_started_while_the_package_manager_works(last, monkeypatch):
    breaks(last, "nginx")
    last.started()
    repairs(last, "nginx")
    monkeypatch.setattr(last.machine.files, "is_locked", lambda path: path in updating.LOCKS)
    assert watch(last, 120) == [190]


# What a monitor tolerates, because no restart helps. Another node may still lack the fault.


def test_smtpd_that_does_not_start_moves_the_mail_only_if_another_node_can_try(last):
    machine = last.machine
    machine.processes.run(Program("/showq", listens={"/q/public/showq": Script(banner=b"p\0")}))
    settings = b"queue_directory = /q\ndefault_process_limit = 2\nsmtpd_milters =\n"
    machine.children.answer(["postconf", "-x"], stdout=settings)
    machine.children.answer(["postconf", "-x", "-M"], stdout=b"25 inet n - y - - smtpd\n")
    last.started().script("postfix", 25).mode = "unresponsive"
    [endpoint] = last.unit("postfix").program.listens
    machine.sockets.waiting[endpoint] = 1
    assert "smtpd does not start" in last.monitor(10).reason and last.monitor(10).code == 190
    last.stops()
    last.pacemaker.nodes["bob"] = "online"
    assert last.start().code == 1
    last.stops()
    as_last(last).started()
    launches = starts(last, "postfix")
    assert watch(last, 900) == [190] and is_up(last, "postfix")
    last.script("postfix", 25).mode = "answers"
    assert watch(last, 120)[-1] == 0 and starts(last, "postfix") == launches


def test_user_database_that_is_away_moves_the_mail_only_if_another_node_can_try(dovecot):
    answers = dovecot.unit.program.listens["/run/dovecot/auth-userdb"].answers
    lookup, answers[b"USER"] = answers[b"USER"], b"FAIL\t1\n"
    dovecot.cluster.nodes["bob"] = "online"
    assert dovecot.call("start") == 1 and dovecot.call("stop") == 0
    dovecot.cluster.nodes["bob"] = "off"
    assert dovecot.call("start") == 0 and next_monitor(dovecot) == 190 and dovecot.is_running()
    answers[b"USER"], master = lookup, dovecot.unit.main
    assert next_monitor(dovecot) == 0 and dovecot.unit.main is master


# What endangers the data


def unmount_database(node):
    node.machine.mount("/var/lib/postgresql", "ext4", "/dev/san", options="ro")


def downgrade(node):
    node.started().stops()
    node.install("4.8.0-1")


def disable_fencing(node):
    node.pacemaker.load("crm_stonith_off.xml").define(node.resource)


def make_clone(node):
    node.machine.files.put("/etc/bm/continuous.clone", b"")


@pytest.mark.parametrize("danger", [unmount_database, downgrade, disable_fencing, make_clone])
def test_danger_to_the_data_is_refused_on_the_last_node_too(last, danger):
    danger(last)
    last.unit("nginx").load = "masked"
    assert last.start().code in (1, 5) and last.alive() == []
    assert not last.machine.children.detached
    last.stops()
    assert last.probe().code == 7, "a masked unit must not ban the node"


def test_monitor_does_not_start_old_software_on_newer_data(last):
    breaks(last, "core")
    last.started()
    repairs(last, "core")
    last.install("4.8.0-1")
    assert watch(last, 120) == [190] and "4.8.0" in last.monitor().reason
    assert starts(last, "core") == 1 and is_up(last, "postfix")


# The other agents


def test_kopano_runs_without_a_gateway_whose_file_is_wrong(node):
    as_last(node)
    sound = node.machine.files.content["/etc/kopano/gateway.cfg"]
    node.write("gateway", "imap_listen = 192.0.2.77:143\n")
    assert "gateway.cfg" in node.started().monitor().reason and node.processes("dagent")
    node.machine.files.put("/etc/kopano/gateway.cfg", sound)
    assert watch(node, 60) == [0] and node.processes("gateway")
    assert node.launched().count("server") == 1 and node.monitor(10).code == 0


def test_kopano_waits_for_its_database_in_the_monitors(node):
    as_last(node).lose_database()
    node.started()
    assert watch(node, 300) == [190] and node.alive() == [] and not node.is_marked()
    node.regain_database()
    assert watch(node, 120)[-1] == 0 and node.monitor(10).code == 0


@pytest.fixture
def dovecot(tmp_path, monkeypatch, as_root):
    node = test_dovecot_agent.Node(tmp_path)
    cluster = node.cluster = Pacemaker(node.machine)
    cluster.configuration = configuration(
        resources=BOTH + test_dovecot_agent.GROUP.format(node.disk)
    )
    cluster.fencer = {"alice": "st-alice", "bob": "st-bob"}
    cluster.nodes["bob"] = "off"
    run_agents_on(monkeypatch, node.machine)
    return node


def next_monitor(node):
    node.machine.clock.sleep(30)
    return node.call("monitor", CRM_meta_interval="30000")


def test_guard_stays_closed_while_the_version_is_unchecked(dovecot):
    dovecot.machine.children.answer(["doveconf"], code=89, stderr=b"doveconf: Fatal: line 3")
    assert dovecot.call("start") == 0 and next_monitor(dovecot) == 190
    assert dovecot.call("monitor") == 0 and not records.is_active(dovecot.machine, "imap")
    dovecot.machine.children.answer(["doveconf"], stdout=dovecot.settings.encode())
    assert next_monitor(dovecot) == 0 and dovecot.is_running()


def test_dovecot_that_would_bounce_all_mail_stays_down(dovecot):
    users, dovecot.users = dovecot.users, {"anna": None}
    assert dovecot.call("start") == 0 and not dovecot.is_running()
    assert next_monitor(dovecot) == 190 and not dovecot.is_running()
    assert partial.requests_deferral(dovecot.machine)
    dovecot.users = users
    assert next_monitor(dovecot) == 0 and dovecot.is_running()


def test_dovecot_that_hangs_does_not_hold_up_the_mta_for_its_whole_timeout(dovecot):
    dovecot.unit.program.listen_after = 200
    assert dovecot.call("start", CRM_meta_timeout="900000") == 0
    assert dovecot.machine.clock.slept < launch.PATIENCE + 10
    assert partial.requests_deferral(dovecot.machine) and next_monitor(dovecot) == 190
    assert next_monitor(dovecot) == 0 and dovecot.unit.starts == 1


def test_slow_dovecot_gets_its_whole_timeout_while_another_node_can_try(dovecot):
    dovecot.cluster.nodes["bob"] = "online"
    dovecot.unit.program.listen_after = 150
    assert dovecot.call("start") == 0 and next_monitor(dovecot) == 0 and dovecot.unit.starts == 1


@pytest.mark.parametrize("recovers", [False, True])
def test_cyrus_holds_up_the_mta_only_while_it_recovers(tmp_path, capfd, monkeypatch, recovers):
    node = cyrus_instance.Node(tmp_path, capfd)
    cyrus_instance.prepare(monkeypatch, node)
    program = as_last(node, node.one.resource).units[node.one.resource].program
    program.listen_after, program.children = 400, []
    if recovers:
        command = f"{cyrus_instance.BIN}/ctl_cyrusdb"
        program.children.append(Program(command, arguments=["ctl_cyrusdb", "-r"], exit_after=400))
    assert node.start(timeout=600).code == 0
    assert (node.machine.clock.slept < launch.PATIENCE + 10) != recovers
    assert node.monitor().code == (0 if recovers else 190)


def test_mail_on_a_system_disk_ends_the_attempts(dovecot):
    dovecot.unit.program.exit_after = 0
    assert dovecot.call("start") == 0
    dovecot.unit.program.exit_after = None
    dovecot.users["bert"] = f"home={dovecot.system}"
    assert next_monitor(dovecot) == 1 and not dovecot.is_running()
    assert dovecot.call("stop") == 0 and dovecot.call("start") == 1


@pytest.fixture
def database(capfd, monkeypatch, as_root):
    node = test_mariadb_agent.Node(capfd)
    node.pacemaker = Pacemaker(node.machine)
    run_agents_on(monkeypatch, node.machine)
    return as_last(node, "mysqld")


def test_mariadb_returns_by_itself(database):
    database.machine.children.answer(["journalctl"], stdout=b"0 [ERROR] unknown variable 'typo'")
    database.server.exit_after = 0
    database.unit.notify_after = 1
    assert database.call("start")[0] == 0 and database.call("monitor")[0] == 0
    assert database.monitor()[1].startswith("running without mariadb: unknown variable 'typo'")
    assert database.watch(600) == [190]
    database.server.exit_after = None
    database.watch(60)
    assert database.alive() and not partial.of_all_resources(database.machine)


def test_third_crash_of_mariadb_does_not_bar_the_last_node(database):
    assert database.call("start")[0] == 0
    near_threshold(database, "mysqld")
    database.unit.main.die()
    assert set(database.watch(90)) <= {190, 0} and database.alive()


@pytest.mark.parametrize("part", [MAILSERVER, MTA])
def test_site_services_keeps_the_other_units_and_never_fails(monkeypatch, as_root, capfd, part):
    node = test_site_services_agent.Node(part)
    node.pacemaker = Pacemaker(node.machine)
    run_agents_on(monkeypatch, node.machine)
    node.machine.children.answer(["journalctl"], stdout=b"error in line 7")
    as_last(node).units["web.service"].program.exit_after = 0
    assert node.call("start") == 0
    node.pacemaker.nodes["bob"] = "online"
    assert node.watch(900) == [190]
    assert "running without web.service: error in line 7" in capfd.readouterr().err
    assert partial.requests_deferral(node.machine) == (part == MAILSERVER)
    node.units["web.service"].program.exit_after = None
    assert node.watch(120)[-1] == 0 and node.units["redis.service"].starts == 1


def test_mta_of_site_services_accepts_no_mail_that_it_might_bounce(monkeypatch, as_root, capfd):
    node = test_site_services_agent.Node(MAILSERVER)
    node.pacemaker = Pacemaker(node.machine)
    run_agents_on(monkeypatch, node.machine)
    as_last(node).units["web.service"].program.exit_after = 0
    node.machine.children.answer(START_DEFERRAL, code=1)
    assert node.call("start") == 0
    exim = node.machine.systemd.add("exim4.service", FakeUnit(program=Program("/usr/sbin/exim4")))
    node.units["exim4.service"] = exim
    exim.program.listens = {("0.0.0.0", 25): Script()}
    site = contents.read(node.machine)
    site = site._replace(units=[*site.units, SiteUnit("exim4.service", MTA, True, ["0.0.0.0:25"])])
    node.machine.files.put(contents.FILE, site.to_json().encode())
    node.part, node.resource = MTA, f"mail_site_{MTA}"
    as_last(node).machine.children.answer(START_DEFERRAL, code=1)
    assert node.call("start") == 0 and node.watch(200) == [190] and exim.starts == 0
    assert "mail for a missing service could bounce" in capfd.readouterr().err
    node.machine.children.answer(START_DEFERRAL)
    assert node.watch(120)[-1] == 0 and exim.starts == 1


@pytest.mark.all
def test_upgrade_does_not_take_a_missing_mail_server_for_a_started_one(monkeypatch):
    def reason(machine, resource):
        is_missing = (machine, resource) == (pair.machines["bob"], "dovecot_imapd")
        return f"{pacemaker.PARTIAL}dovecot: no user is found" if is_missing else ""

    pair = test_task_update_release.half_upgraded()
    monkeypatch.setattr(fake_pacemaker, "pause_of", reason)
    output = test_task_update_release.run(pair, "bob", 1)
    assert "no user is found" in output and "Mail is down" in output
