# SPDX-License-Identifier: GPL-2.0-or-later
"""Options that change something, and that the tests of their own command do not run to the end."""

from __future__ import annotations

import pytest
from fake_pair import FakePair, serving_pair
from fake_pair import restore as fake_restore
from fake_pair.fencing import BMCS
from test_task_backup import Site, scopes  # noqa: F401
from test_task_drill import FENCING_TIME, answer_drill, drill
from test_task_replace import assert_is_replaced, with_new_machine
from test_task_restore import served, with_data
from test_task_update import offering

from mailha.agent import install
from mailha.site.addresses import closed_ports
from mailha.site.hardware.devices import FencingDevice
from mailha.steps.watchdog_config import WatchdogConfig
from mailha.check import safety
from mailha.common import errors
from mailha.findings import catalog
from mailha.findings.finding import WARNING, Finding
from mailha.node.commands import ChildResult
from mailha.tasks.restore import command as restore_command

pytestmark = pytest.mark.all


def test_backup_leaves_out_one_dump():
    site = Site()
    assert site.pair.run("backup --no-dump mariadb -- true").code == 0
    assert site.saved == [(["cib.xml", "description.json", "redis.rdb", "sqlite.tar"], True)]


@pytest.mark.parametrize("line", ["switchover", "maintenance on", "update"])
def test_ignore_lets_a_task_start_despite_that_finding(line, monkeypatch):
    def with_finding(*arguments, **options):
        result = run_checks(*arguments, **options)
        result.findings.append(Finding(catalog.SYNC_DEGRADED, WARNING, "old files", "", "", "bob"))
        return result

    pair, run_checks = offering("postfix"), safety.run_checks
    monkeypatch.setattr(safety, "run_checks", with_finding)
    refusal = pair.run(f"{line} --yes")
    assert refusal.code == 1 and "--ignore config-sync" in refusal.err and not pair.applied
    assert pair.run(f"{line} --yes --ignore config-sync").code == 0, pair.result
    assert pair.applied


def test_restore_passes_ignore_on_to_its_unit(monkeypatch):
    def backup(directory, ignored=()):
        if "mariadb" not in ignored:
            raise errors.Failed("the dump is damaged")
        return fake_restore.backup(directory, ignored)

    pair = with_data()
    monkeypatch.setitem(
        fake_restore.isolation.registry.REPLACEMENTS,
        f"{restore_command.__name__}.ExtractedBackup",
        [backup],
    )
    assert "damaged" in pair.run("restore /backup --yes").err
    result = pair.run("restore /backup --yes --ignore mariadb")
    assert result.code == 0, result.err
    assert served(pair) == "restored"


def test_replaced_node_gets_its_new_bmc_and_plug():
    fencing = {}
    for name, address in BMCS.items():
        parameters = {"ip": address, **serving_pair().site.fencing[name][0].parameters}
        fencing[name] = [FencingDevice("fence_ipmi", name, parameters, plug="1")]
    pair = with_new_machine(serving_pair(fencing=fencing))
    pair.bob.bmc = "192.0.2.126"
    pair.run("replace bob --bmc 192.0.2.126 --plug 7", stdin="7\ny\n")
    assert_is_replaced(pair)
    values = pair.cluster.cib.xpath("//primitive[@class='stonith']//nvpair/@value")
    assert {"192.0.2.126", "bob:7"} <= set(values) and BMCS["bob"] not in values


def test_drill_lets_the_watchdog_reset_the_active_node():
    def stop_feeding(ran):
        pair.clock.after(5, lambda: pair.alice.reboot(is_clean=False))
        pair.clock.after(5 + FENCING_TIME, lambda: pair.cluster.confirm_fencing("alice"))
        return ChildResult(0)

    pair = serving_pair(fencing={}, watchdog=WatchdogConfig("witness", witness="192.0.2.9"))
    for option, value in (("have-watchdog", "true"), ("stonith-watchdog-timeout", "20s")):
        pair.bob.execute("crm_attribute", "--name", option, "--update", value)
    answer_drill(pair.bob)
    pair.alice.add_unit("sbd.service", active=True)
    pair.alice.children.answer(["systemd-run"])
    pair.alice.children.answer(["systemctl", "kill"], function=stop_feeding)
    code, text = drill(pair, "--watchdog")
    assert code == 0 and "the watchdog resets alice" in text, text
    assert (pair.cluster.active, pair.alice.boots) == ("bob", 1)


def test_load_ports_applies_the_edited_list():
    pair = serving_pair()
    pair.alice.write(closed_ports.FILE, closed_ports.file_text({"3306": ["192.0.2.0/24"]}))
    pair.alice.children.answer(["nft"])
    assert "is in effect" in pair.run("setup --load-ports").out
    [table] = [ran.stdin for ran in pair.alice.children.ran if ran.argv[0] == "nft"]
    assert b"tcp dport 3306 ip saddr 192.0.2.0/24 accept" in table


def test_install_undo_deletes_the_copies_and_keeps_the_configuration(monkeypatch):
    machine = FakePair().alice
    copied = ["/usr/sbin/mailha", f"{install.MODULES}/__init__.py", f"{install.AGENTS}/postfix"]
    for path in (*copied, "/etc/mailha/watch.conf"):
        machine.write(path, "text")
    for name in ("USR", "MODULES", "AGENTS", "DOCUMENTS", "PROGRAMS", "UNITS"):
        monkeypatch.setattr(install, name, machine.path(str(getattr(install, name))))
    monkeypatch.setattr(install, "Path", lambda top, *rest: machine.path(top).joinpath(*rest))
    monkeypatch.setattr(install, "files", lambda: {machine.path(path): None for path in copied})
    machine.missing_programs |= {"dpkg", "rpm"}
    assert machine.pair.run("install --undo").code == 0, machine.pair.result
    assert not any(map(machine.files.exists, copied)) and machine.read("/etc/mailha/watch.conf")
