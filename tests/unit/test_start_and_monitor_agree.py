# SPDX-License-Identifier: GPL-2.0-or-later
"""Each fault that a fake machine knows, on each agent: the monitor foretells the next start.

The faults are not listed. They are derived from the units, files, mounts, addresses and ports that
the machine has while the resource runs.
"""

from __future__ import annotations

import functools
import itertools
import re

import cyrus_instance
import pytest
import test_dovecot_agent
import test_mariadb_agent
import test_postfix_queue_mounts
import test_site_mounts_agent
import test_site_services_agent
from fake_agent_machine import run_agents_on
from hangs import set_cluster_status
from mariadb_programs import set_default_directory

from mailha.agent import next_start, run
from mailha.common import errors
from mailha.products.postfix import agent as postfix_agent
from mailha.services import release
from mailha.services.contents import MAILSERVER
from mailha.site.agents import mounts_agent

pytestmark = pytest.mark.all

WITH_VERSION = ("bluemind", "kopano", "cyrus", "dovecot", "mariadb")


class Resource:
    """A resource on a fake machine. call(action, level): returns the exit code and the reason."""

    def __init__(self, machine, call):
        self.machine, self.call = machine, call


def caller(agent, **parameters):
    """Return a function that runs an action with an interval, and returns its exit code."""

    def perform(action, interval):
        environment = {"OCF_RESOURCE_INSTANCE": "it", "HA_logfacility": "none"}
        for name, value in {"CRM_meta_interval": interval * 1000, **parameters}.items():
            environment[f"OCF_RESKEY_{name}"] = str(value)
        return run.perform(agent, [agent.name, action], environment)

    return perform


@pytest.fixture
def make(make_node, make_bluemind, tmp_path, monkeypatch, capfd, as_root):
    numbers = itertools.count()

    def with_answers(node):
        def call(action, level=0):
            answer = node.monitor(level=level) if action == "monitor" else node.call(action)
            return answer.code, answer.reason

        return Resource(node.machine, call)

    def with_codes(node, perform):
        def call(action, level=0):
            capfd.readouterr()
            code = perform(action, 10 if action == "monitor" else 0)
            return code, capfd.readouterr().err.partition("ocf-exit-reason:")[2]

        run_agents_on(monkeypatch, node.machine)
        return Resource(node.machine, call)

    def cyrus():
        trees = tmp_path / f"cyrus{next(numbers)}"
        trees.mkdir()
        node = cyrus_instance.Node(trees, capfd)
        cyrus_instance.prepare(monkeypatch, node)
        return with_answers(node)

    def dovecot():
        node = test_dovecot_agent.Node(tmp_path / f"dovecot{next(numbers)}")
        return with_codes(
            node, lambda action, interval: node.call(action, CRM_meta_interval=str(interval))
        )

    def mariadb():
        node = test_mariadb_agent.Node(capfd)
        directory = tmp_path / f"mariadb{next(numbers)}"
        directory.mkdir()
        node.machine.files.make_directory(f"{directory}/mysql")
        node.machine.children.answer(["mariadbd", "--version"], stdout=b"x Ver 10.11.6-MariaDB")
        set_default_directory(node.machine, str(directory))
        run_agents_on(monkeypatch, node.machine)
        return Resource(
            node.machine,
            lambda action, level=0: node.call(action, 20 if action == "monitor" else 0),
        )

    def postfix():
        node = test_postfix_queue_mounts.Node(tmp_path / f"postfix{next(numbers)}")
        return with_codes(node, caller(postfix_agent.AGENT, queue_dir=node.shared))

    def site_mounts():
        node = test_site_mounts_agent.Node(tmp_path / f"mounts{next(numbers)}")
        return with_codes(node, caller(mounts_agent.AGENT))

    def site_services():
        node = test_site_services_agent.Node(MAILSERVER)
        return with_codes(node, node.call)

    makers = {
        "bluemind": lambda: with_answers(make_bluemind("5.1")),
        "kopano": lambda: with_answers(make_node()),
        "cyrus": cyrus,
        "dovecot": dovecot,
        "mariadb": mariadb,
        "postfix": postfix,
        "site-mounts": site_mounts,
        "site-services": site_services,
    }

    def running(agent):
        resource = makers[agent]()
        assert resource.call("start")[0] == 0
        return resource

    return running


def unit_faults(machine):
    for name, unit in machine.systemd._units.items():
        for load in ("masked", "not-found"):
            yield f"{name} is {load}", functools.partial(setattr, unit, "load", load)


def file_faults(machine):
    content = machine.files.content
    for path in list(content):
        # Without its file, a real Kopano service would use its default port. A fake one does not.
        if not path.startswith(("/proc/", "/sys/", "/run/", "/var/", "/etc/systemd/", "/etc/kop")):
            yield f"{path} is deleted", functools.partial(content.pop, path)
        if path.startswith("/etc/") and not path.startswith("/etc/systemd/"):
            yield f"{path} is garbled", functools.partial(machine.files.put, path, b"[{ !\n")


def address_faults(machine):
    for address in sorted(machine.sockets.addresses - {"127.0.0.1", "::1"}):
        yield f"{address} is gone", functools.partial(machine.sockets.addresses.discard, address)


def program_faults(machine):
    """A version that cannot be read is no refusal yet, and a monitor cannot try a mount.

    Pacemaker's tools fail only with Pacemaker.
    """
    for command in sorted({ran.argv[0] for ran in machine.children.ran} - {"systemctl"}):
        is_exempt = command.endswith(("dpkg-query", "dovecot", "cyr_info", "mount"))
        if not is_exempt and not command.startswith("/usr/sbin/"):
            yield f"{command} fails", functools.partial(machine.children.answer, [command], code=89)


def port_faults(machine):
    for name, unit in machine.systemd._units.items():
        for endpoint, script in unit.program.listens.items():
            if endpoint == "/run/dovecot/auth-userdb":
                continue  # another node may reach the user database, so the start leaves it a try
            for mode in ("closes", "resets", "unresponsive"):
                fault = functools.partial(setattr, script, "mode", mode)
                yield f"{name} {mode} at {endpoint}", fault


def foretell(resource):
    """Return the worst result of the monitors, once they have had the time to look at all."""
    set_cluster_status(resource.machine)
    for pause in (0, next_start.INTERVAL, next_start.CONFIRM_AFTER):
        resource.machine.clock.sleep(pause)
        results = [resource.call("monitor", level) for level in (0, 10)]
        for code, reason in results:
            if code not in (0, 190):
                return code, reason
    return max(results)


@pytest.mark.parametrize(
    "faults", [unit_faults, file_faults, address_faults, program_faults, port_faults]
)
@pytest.mark.parametrize("agent", [*WITH_VERSION, "postfix", "site-mounts", "site-services"])
def test_monitor_foretells_the_next_start(make, agent, faults):
    disagreements = []
    for name, _ in list(faults(make(agent).machine)):
        resource = make(agent)
        dict(faults(resource.machine)).get(name, lambda: None)()
        code, reason = foretell(resource)
        resource.call("stop")
        for unit in resource.machine.systemd._units.values():
            if unit.main is not None:
                unit.main.die()
        start, why = resource.call("start")
        if code == 0 and start != 0:
            disagreements.append(f"{name}: all is green, but the start fails: {why}")
        elif reason.startswith(next_start.REFUSED) and start == 0:
            disagreements.append(f"{name}: the start succeeds in spite of: {reason}")
        elif faults is port_faults and code == 190 and start != 0:
            disagreements.append(f"{name}: the monitor tolerates it, but the start fails: {why}")
    assert not disagreements, "\n".join(disagreements)


def test_unreadable_package_lock_does_not_unmount_the_site(make, monkeypatch):
    def is_locked(path):
        raise errors.Failed(f"cannot check the lock on {path}")

    resource = make("site-mounts")
    monkeypatch.setattr(resource.machine.files, "is_locked", is_locked)
    assert resource.call("monitor")[0] == 0


def test_frequent_monitor_leaves_the_validation_to_the_deep_one(make):
    resource = make("cyrus")
    ran, validating = resource.machine.children.ran, set()
    for level in [0, 0, 0, 0, 10] * 8:
        resource.machine.clock.sleep(0 if level else 30)
        ran.clear()
        assert resource.call("monitor", level)[0] == 0
        if any("version" in command.argv for command in ran):
            validating.add(level)
    assert validating == {10}


@pytest.mark.parametrize("agent", WITH_VERSION)
def test_monitor_foretells_that_the_version_is_refused(make, tmp_path, disk, agent):
    resource = make(agent)
    name = release.RECORD_FILE_NAME
    for record in [*tmp_path.rglob(name), *disk.rglob(name)]:
        record.write_text(re.sub(r"(?m)^version .*", "version 99.1.0", record.read_text()))
    code, reason = foretell(resource)
    assert code == 190 and reason.startswith(next_start.REFUSED) and "older than 99.1.0" in reason
    assert resource.call("stop")[0] == 0 and resource.call("start")[0] == 5
