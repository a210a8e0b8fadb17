# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha guards on`, `off` and `show`."""

from __future__ import annotations

import errno
from typing import Any, Dict, List

import pytest
from cli_machine import FILESYSTEM, SERVICES, activate, call, guarded, kopano, node, widest
from fake_machine import FakeMachine, FakeUnit

from mailha.services import guards
from mailha.services.service import Service

SERVICE = Service("server", "kopano-server.service")
UNITS = [f"kopano-{name}.service" for name in SERVICES]
MARK = "# mailha guard of the cluster resource "


pytestmark = pytest.mark.usefixtures("as_root")


def put(machine: FakeMachine, unit: str, text: str, name: str = "zz-mailha.conf") -> str:
    """Write a drop-in and reload systemd; return the path of the drop-in."""
    path = f"/etc/systemd/system/{unit}.d/{name}"
    machine.files.put(path, text.encode())
    machine.systemd.reload()
    return path


def unit(machine: FakeMachine, name: str) -> FakeUnit:
    return machine.systemd._units[f"kopano-{name}.service"]


def starts(machine: FakeMachine, name: str) -> bool:
    """Return True if systemd starts the unit of a service on request."""
    machine.systemd.start(f"kopano-{name}.service")
    started = unit(machine, name).active == "active"
    machine.systemd.stop(f"kopano-{name}.service")
    return started


# on

def test_on_guards_only_the_units_of_the_resource() -> None:
    machine = node(FILESYSTEM, f'<group id="g">{kopano("mail", services="server gateway")}</group>')
    result = call(machine, "guards", "on", "mail")
    assert (result.code, result.err) == (0, "") and widest(result.out) < 80
    assert guarded(machine) == {"kopano-server.service": MARK + "mail",
                                "kopano-gateway.service": MARK + "mail"}
    assert machine.systemd.reloads == 1
    assert not starts(machine, "server") and not starts(machine, "gateway") and starts(machine,
                                                                                       "ical")
    assert "kopano-server.service   guarded\n" in result.out
    assert "Only the cluster resource 'mail' can start these units" in result.out


def test_on_uses_the_default_services() -> None:
    machine = node(kopano("mail"))
    assert call(machine, "guards", "on", "mail").code == 0
    assert sorted(guarded(machine)) == sorted(UNITS)


def test_on_a_second_time_changes_nothing() -> None:
    machine = node(kopano("mail"))
    call(machine, "guards", "on", "mail")
    result = call(machine, "guards", "on", "mail")
    assert result.code == 0 and "guarded as before" in result.out and machine.systemd.reloads == 1


def test_on_writes_guards_before_the_software_is_installed() -> None:
    """Otherwise the installation of a package would start its service outside the cluster."""
    machine = node(kopano("mail"), units=False)
    result = call(machine, "guards", "on", "mail")
    assert result.code == 0 and "guarded as soon as it is installed" in result.out
    machine.systemd.add("kopano-server.service", FakeUnit())
    assert not starts(machine, "server")


def test_on_guards_a_masked_unit() -> None:
    machine = node(kopano("mail", services="server gateway"))
    unit(machine, "gateway").load = "masked"
    result = call(machine, "guards", "on", "mail")
    assert result.code == 0 and "masked: it cannot be started at all" in result.out
    assert "kopano-gateway.service" in guarded(machine)


def test_on_resolves_a_unit_alias() -> None:
    machine = node(kopano("mail", services="server"), units=False)
    machine.systemd.add("zarafa-server.service", FakeUnit(aliases=["kopano-server.service"]))
    assert call(machine, "guards", "on", "mail").code == 0
    assert list(guarded(machine)) == ["zarafa-server.service"]


def test_on_fails_if_another_drop_in_overrides_the_guard() -> None:
    machine = node(kopano("mail", services="server"))
    unit(machine, "server").properties["restart"] = "always"
    result = call(machine, "guards", "on", "mail")
    assert result.code == 1 and "not in effect: Restart=always" in result.err
    assert "systemctl cat kopano-server.service" in result.err


def test_on_warns_of_a_running_unit() -> None:
    machine = node(kopano("mail", services="server gateway"))
    machine.systemd.start("kopano-gateway.service")
    result = call(machine, "guards", "on", "mail")
    assert result.code == 0 and result.err.count("\n") == 1
    assert "kopano-gateway.service is running outside the cluster" in result.err
    activate(machine, "mail")
    assert call(machine, "guards", "on", "mail").err == ""


def test_on_never_changes_a_foreign_file() -> None:
    machine = node(kopano("mail"))
    text = "[Service]\nNice=5\n"
    path = put(machine, "kopano-server.service", text)
    result = call(machine, "guards", "on", "mail")
    assert result.code == 1 and path in result.err and "not a mailha guard" in result.err
    assert machine.files.content[path] == text.encode() and len(guarded(machine)) == 1


@pytest.mark.parametrize("other_is", ["configured", "active"])
def test_on_refuses_a_unit_of_another_resource(other_is: str) -> None:
    others = [kopano("other", services="server gateway")] if other_is == "configured" else []
    machine = node(kopano("mail"), *others)
    put(machine, "kopano-gateway.service", guards.text("other", SERVICE))
    if other_is == "active":
        activate(machine, "other")
    result = call(machine, "guards", "on", "mail")
    assert result.code == 1 and "guarded for the resource 'other'" in result.err
    assert list(guarded(machine)) == ["kopano-gateway.service"]


def test_on_replaces_the_guard_of_a_deleted_resource() -> None:
    machine = node(kopano("mail"))
    put(machine, "kopano-gateway.service", guards.text("old", SERVICE))
    result = call(machine, "guards", "on", "mail")
    assert result.code == 0 and "guarded, previously for 'old'" in result.out
    assert guarded(machine)["kopano-gateway.service"] == MARK + "mail"


def test_on_for_a_resource_without_units_is_refused() -> None:
    result = call(node(kopano("mail", manager="direct")), "guards", "on", "mail")
    assert result.code == 1 and "without systemd (manager=direct)" in result.err


def test_on_needs_systemd() -> None:
    machine = node(kopano("mail"))
    machine.systemd.is_running = False
    result = call(machine, "guards", "on", "mail")
    assert result.code == 1 and "systemd is not running" in result.err and not guarded(machine)


def test_on_fails_if_systemd_is_unresponsive() -> None:
    machine = node(kopano("mail"))
    machine.systemd.unavailable = True
    begin = machine.clock.monotonic()
    result = call(machine, "guards", "on", "mail")
    assert result.code == 1 and "systemd is not responding" in result.err
    assert machine.clock.monotonic() - begin < 120.0


def test_on_fails_during_a_start_or_stop() -> None:
    machine = node(kopano("mail"))
    machine.files.locked_by_others.add("/run/mailha/lock/mail")
    result = call(machine, "guards", "on", "mail")
    assert result.code == 1 and "another start or stop of 'mail'" in result.err \
        and not guarded(machine)


def test_on_reports_a_read_only_disk() -> None:
    machine = node(kopano("mail"))
    machine.files.failing["/etc"] = errno.EROFS
    result = call(machine, "guards", "on", "mail")
    assert result.code == 1 and "Read-only" in result.err and not guarded(machine)
    assert not machine.files.locked


@pytest.mark.parametrize("services", [
    ["server", "gateway"], ["server gateway"], ["server,gateway"]])
def test_on_without_a_cluster_uses_the_services_option(services: List[str]) -> None:
    machine = node()
    result = call(machine, "guards", "on", "mail", "--services", *services)
    assert result.code == 0 and "warning: cannot read the local CIB" in result.err
    assert sorted(guarded(machine)) == ["kopano-gateway.service", "kopano-server.service"]


def test_on_without_a_cluster_requires_the_services_option() -> None:
    machine = node()
    result = call(machine, "guards", "on", "mail")
    assert result.code == 1 and "--services" in result.err and not guarded(machine)


@pytest.mark.parametrize("services, word", [
    (["sever"], "the unknown word 'sever'"), (["ical"], "'mail' does not run ical"),
    (["server", "server"], "twice"), ([""], "the value is blank")])
def test_on_refuses_services_that_the_resource_does_not_run(services: List[str], word: str) -> None:
    machine = node(kopano("mail", services="server gateway"))
    result = call(machine, "guards", "on", "mail", "--services", *services)
    assert result.code == 1 and word in result.err and not guarded(machine)


def test_on_requires_the_services_option_if_a_rule_sets_them() -> None:
    rule = ('<instance_attributes id="r" score="10"><rule id="ru" score="0"><expression id="e" '
            'attribute="#uname" operation="eq" value="bob"/></rule><nvpair id="rs" name="services" '
            'value="server"/></instance_attributes></primitive>')
    machine = node(kopano("mail", services="gateway").replace("</primitive>", rule))
    result = call(machine, "guards", "on", "mail")
    assert result.code == 1 and "depend on a rule" in result.err and "--services" in result.err
    assert call(machine, "guards", "on", "mail", "--services", "gateway").code == 0


def test_on_accepts_a_clone_instance() -> None:
    machine = node(f'<clone id="c">{kopano("mail", services="server")}</clone>')
    assert call(machine, "guards", "on", "mail:0").code == 0
    assert guarded(machine) == {"kopano-server.service": MARK + "mail"}


def test_database_can_be_guarded_again_after_off() -> None:
    resource = ('<primitive id="mysqld" class="ocf" provider="mailha" type="mariadb">'
                '<instance_attributes id="a"><nvpair id="u" name="unit" value="mysql"/>'
                "</instance_attributes></primitive>")
    machine = node(resource)
    machine.systemd.add("mysql.service", FakeUnit())
    guards.install(machine, Service("mariadb", "mysql.service"), "mysqld")
    off = call(machine, "guards", "off", "mysqld")
    assert off.code == 0 and "\n    mailha guards on mysqld\n" in off.out and guarded(machine) == {}
    result = call(machine, "guards", "on", "mysqld")
    assert (result.code, result.err) == (0, "")
    assert guarded(machine) == {"mysql.service": MARK + "mysqld"}


# off

def add_guards(machine: FakeMachine) -> FakeMachine:
    """Add the guards of two resources and two foreign drop-ins to a node."""
    for name in ("server", "spooler"):
        put(machine, f"kopano-{name}.service", guards.text("mail", SERVICE))
    put(machine, "kopano-ical.service", guards.text("leaves", SERVICE))
    put(machine, "kopano-gateway.service", "[Service]\nNice=5\n")
    put(machine, "kopano-server.service", "[Service]\nNice=5\n", "override.conf")
    machine.systemd.reloads = 0
    return machine


@pytest.mark.parametrize("cluster", [True, False])
def test_off_removes_only_the_guards_of_the_resource(cluster: bool) -> None:
    machine = add_guards(node(*[kopano("mail")] * cluster))
    unit(machine, "server").properties["enabled"] = "enabled"
    assert not starts(machine, "server")
    result = call(machine, "guards", "off", "mail")
    assert (result.code, result.err) == (0, "") and widest(result.out) < 80
    assert set(guarded(machine)) == {"kopano-ical.service", "kopano-gateway.service"}
    assert "/etc/systemd/system/kopano-server.service.d/override.conf" in machine.files.content
    assert machine.systemd.reloads == 1 and starts(machine, "server")
    assert "kopano-server.service   guard removed; it is enabled at boot\n" in result.out
    assert "kopano-spooler.service  guard removed\n" in result.out
    assert "can be started outside the cluster again" in result.out


def test_off_refuses_while_the_resource_is_active_here() -> None:
    machine = add_guards(node(kopano("mail")))
    activate(machine, "mail")
    before = dict(machine.files.content)
    result = call(machine, "guards", "off", "mail")
    assert result.code == 1 and "'mail' is active on this node" in result.err \
        and "--force" in result.err
    assert result.out == ""
    assert {path: text for path, text in machine.files.content.items()
            if "/lock/" not in path} == before
    assert call(machine, "guards", "off", "leaves").code == 0


def test_off_with_force_continues_with_a_warning() -> None:
    machine = add_guards(node(kopano("mail")))
    activate(machine, "mail")
    machine.files.locked_by_others.add("/run/mailha/lock/mail")
    result = call(machine, "guards", "off", "--force", "mail")
    assert result.code == 0 and result.err.count("warning: ") == 2 and "is active" in result.err
    assert set(guarded(machine)) == {"kopano-ical.service", "kopano-gateway.service"}


def test_off_fails_during_a_start_or_stop() -> None:
    machine = add_guards(node(kopano("mail")))
    machine.files.locked_by_others.add("/run/mailha/lock/mail")
    result = call(machine, "guards", "off", "mail")
    assert result.code == 1 and "another start or stop" in result.err and len(guarded(machine)) == 4


def test_off_for_an_unknown_resource_lists_the_guarded_ones() -> None:
    machine = add_guards(node())
    result = call(machine, "guards", "off", "mial")
    assert result.code == 0 and len(guarded(machine)) == 4
    assert "'mial'; there are guards for 'leaves', 'mail'." in " ".join(result.out.split())
    assert "or for any other resource" in call(node(), "guards", "off", "mail").out


def test_off_removes_the_guards_of_clone_instances() -> None:
    machine = node()
    put(machine, "kopano-server.service", guards.text("mail:0", SERVICE))
    assert call(machine, "guards", "off", "mail").code == 0 and not guarded(machine)


def test_off_reports_the_same_condition_in_another_file() -> None:
    machine = add_guards(node())
    put(machine, "kopano-server.service", guards.text("mail", SERVICE), "50-copied.conf")
    result = call(machine, "guards", "off", "mail")
    assert result.code == 0 \
        and "another file has the same condition" in " ".join(result.out.split())


def test_off_reports_a_failed_reload() -> None:
    machine = add_guards(node())
    machine.systemd.unavailable = True
    result = call(machine, "guards", "off", "mail")
    assert result.code == 1 and "the guards are removed, but systemd" in result.err
    assert "daemon-reload" in result.err and "kopano-server.service" not in guarded(machine)


def test_off_all_removes_only_guards() -> None:
    machine = add_guards(node())
    result = call(machine, "guards", "off", "--all")
    assert (result.code, result.err) == (0, "") and machine.systemd.reloads == 1
    assert guarded(machine) == {"kopano-gateway.service": "[Service]"}
    result = call(machine, "guards", "off", "--all")
    assert result.code == 0 and result.out == "No unit on this node has a guard.\n"


def test_off_all_works_without_systemd_and_without_the_cluster() -> None:
    machine = add_guards(node())
    machine.systemd.is_running = False
    result = call(machine, "guards", "off", "--all")
    assert (result.code, result.err) == (0, "") and "only the files were removed" in result.out
    assert list(guarded(machine)) == ["kopano-gateway.service"] and machine.systemd.reloads == 0
    assert all(ran.argv[0] != "/usr/sbin/cibadmin" for ran in machine.children.ran)


def test_off_all_removes_nothing_while_a_resource_is_active() -> None:
    machine = add_guards(node())
    activate(machine, "mail")
    result = call(machine, "guards", "off", "--all")
    assert result.code == 1 and "'mail' is active" in result.err and len(guarded(machine)) == 4
    assert call(machine, "guards", "off", "--all", "--force").code == 0
    assert list(guarded(machine)) == ["kopano-gateway.service"]


# show

def rows(text: str) -> Dict[str, List[str]]:
    """Return the cells of each row of the table, by unit; notes are left out."""
    return {line.split()[0]: [cell.strip() for cell in line.split("  ") if cell.strip()][1:]
            for line in text.partition("\n\n")[0].splitlines() if not line.startswith(" ")}


def test_show_lists_every_guard() -> None:
    machine = add_guards(node())
    unit(machine, "server").properties["enabled"] = "enabled"
    unit(machine, "spooler").properties["stop_timeout"] = "1min 30s"
    put(machine, "gone.service", guards.text("mail", SERVICE))
    put(machine, "kopano-dagent.service", guards.text("leaves", SERVICE))
    unit(machine, "dagent").load = "masked"
    activate(machine, "mail")
    result = call(machine, "guards", "show")
    assert (result.code, result.err) == (0, "") and widest(result.out) < 80
    table = rows(result.out)
    assert table.pop("UNIT") == ["RESOURCE", "GUARD", "AT BOOT", "ACTIVE HERE"]
    assert table == {
        "kopano-server.service": ["mail", "in effect", "enabled", "yes"],
        "kopano-spooler.service": ["mail", "not in effect", "disabled", "yes"],
        "gone.service": ["mail", "not in effect", "-", "yes"],
        "kopano-ical.service": ["leaves", "in effect", "disabled", "no"],
        "kopano-dagent.service": ["leaves", "not in effect", "disabled", "no"],
        "kopano-gateway.service": ["?", "not in effect", "disabled", "-"]}
    text = " ".join(result.out.split())
    assert "its TimeoutStopSec=infinity is not in effect: see 'systemctl cat kopano-spooler" in text
    assert "the unit does not exist (systemd: not-found)" in text
    assert "is masked" in text and "is never changed" in text


def test_show_reports_a_guard_that_systemd_has_not_loaded() -> None:
    machine = node()
    machine.files.put("/etc/systemd/system/kopano-server.service.d/zz-mailha.conf",
                      guards.text("mail", SERVICE).encode())
    result = call(machine, "guards", "show")
    assert result.code == 0 and "systemd does not see its condition" in result.out


def test_show_explains_blocked_starts_and_enabled_units() -> None:
    machine = add_guards(node(kopano("mail")))
    unit(machine, "server").properties["enabled"] = "enabled"
    unit(machine, "spooler").properties["enabled"] = "enabled-runtime"
    text = call(machine, "guards", "show").out
    joined = " ".join(text.split())
    assert "starts only while its resource is active on this node" in joined
    assert "If 'crm_mon -1r' shows it as stopped on all nodes," in joined
    assert "'crm resource start leaves'" in joined and "'pcs resource enable leaves'" in joined
    assert "systemctl disable" not in text


def test_show_reports_orphaned_guards() -> None:
    machine = add_guards(node(kopano("mail")))
    text = call(machine, "guards", "show").out
    assert "Orphaned: the cluster has no resource 'leaves'" in " ".join(text.split())
    assert "\n    mailha guards off leaves\n" in text and "guards off mail" not in text
    assert "Orphaned" not in call(add_guards(node()), "guards", "show").out, "no cluster to query"


def test_show_waits_only_once_for_an_unresponsive_systemd() -> None:
    machine = add_guards(node())
    machine.systemd.unavailable = True
    begin = machine.clock.monotonic()
    result = call(machine, "guards", "show")
    assert result.code == 0 and machine.clock.monotonic() - begin < 15.0
    assert "timed out after" in result.out and "systemd is not responding" in result.out


def test_show_without_systemd() -> None:
    machine = add_guards(node())
    machine.systemd.is_running = False
    result = call(machine, "guards", "show")
    assert result.code == 0 and "it is not running on this node" in result.out


@pytest.mark.parametrize("argv", [["show"], ["off", "--all"], ["on", "mail"]])
def test_unreadable_guard_is_an_error(argv: List[str]) -> None:
    machine: Any = node(kopano("mail"))
    put(machine, "kopano-server.service", guards.text("mail", SERVICE))
    machine.files.failing["/etc/systemd/system/kopano-server.service.d"] = errno.EIO
    result = call(machine, "guards", *argv)
    assert result.code == 1 and "cannot read /etc/systemd/system/kopano-server" in result.err


@pytest.mark.parametrize("first", [MARK, MARK + "a b", MARK + "../x", MARK + "-x", MARK + "x\x7f"])
def test_guard_with_an_invalid_resource_name_is_foreign(first: str) -> None:
    machine = node(kopano("mail"))
    put(machine, "kopano-server.service", first + "\n")
    assert rows(call(machine, "guards", "show").out)["kopano-server.service"][0] == "?"
    assert call(machine, "guards", "off", "--all").code == 0
    assert call(machine, "guards", "on", "mail").code == 1
    assert len(guarded(machine)) == 1
