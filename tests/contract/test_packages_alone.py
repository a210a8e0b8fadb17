# SPDX-License-Identifier: GPL-2.0-or-later
"""Each package works without those that need it. The tests remove one after the other.

The scripts of debian/tests run here too. autopkgtest runs them with only the declared dependencies.
"""

import re

import pytest
from packaging_tools import AGENTS, SUITE, shell
from twonode import image, layer, package
from twonode.sandbox import Sandbox

GUARD = "/etc/systemd/system/kopano-server.service.d/zz-mailha.conf"


@pytest.fixture(scope="module")
def machine():
    with Sandbox(image.ensure(SUITE)) as sandbox:
        yield sandbox


def run_autopkgtest(machine, name):
    script = (package.CHECKOUT / "debian/tests" / name).read_text()
    return shell(machine, f"AUTOPKGTEST_TMP=/tmp\n{script}").stdout


@pytest.mark.weekly
def test_tool_works(machine):
    assert "[doubled]" in run_autopkgtest(machine, "tool")


def test_purge_of_the_tool_keeps_the_state_of_the_agents(machine):
    shell(machine, "mkdir -p /etc/mailha/sync /var/lib/mailha; dpkg --purge mailha")
    shell(machine, "ls -d /etc/mailha/sync /var/lib/mailha")
    for path in ("/usr/lib/systemd/system/sbd.service.d", "/etc/needrestart/conf.d/mailha.conf"):
        assert not machine.path(path).exists()


def test_resource_agents_work_without_the_tool(machine):
    assert "passed all tests" in run_autopkgtest(machine, "resource-agents")


def test_cluster_stops_before_the_storage_without_the_tool(machine):
    dump = "SYSTEMD_LOG_LEVEL=debug systemd-analyze verify --man=no {} 2>/dev/null"
    target = shell(machine, dump.format("resource-agents-deps.target")).stdout
    assert "After: open-iscsi.service" in target and "After: blk-availability.service" in target
    assert machine.path("/usr/lib/systemd/system/mailha-storage-timeout.timer").exists()
    pacemaker = shell(machine, dump.format("pacemaker.service")).stdout
    assert "After: resource-agents-deps.target" in pacemaker


def test_commands_of_the_agents_and_their_units_are_installed(machine):
    listed = re.findall(r"(?m)^  ([a-z][a-z-]+)  ", shell(machine, "mailha --help").stdout)
    units = shell(machine, "cat /usr/lib/systemd/system/mailha-*").stdout
    needed = {"guards", "accept-version", "storage", *re.findall(r"sbin/mailha (\S+)", units)}
    assert needed <= set(listed) and "setup" not in listed
    shell(machine, "mailha sync status --help; mailha accept-version --help")


@pytest.mark.parametrize("words", ["", "setup --yes", "help switchover", "check"])
def test_absent_command_names_its_package(machine, words):
    result = shell(machine, f"mailha {words}", check=False)
    assert result.returncode == 2
    assert "is in the package mailha, which is not installed" in result.stderr


@pytest.mark.weekly
def test_resource_agents_stay_on_a_pacemaker_remote_node(machine, tmp_path):
    base, debs = image.ensure(SUITE), tmp_path / "debs"
    layer.fetch(SUITE, ["pacemaker-remote"], base, tmp_path / "apt", debs, layer.aptsources.POCKETS)
    for number, deb in enumerate(debs.glob("*.deb")):
        machine.path(f"/tmp/{number}.deb").write_bytes(deb.read_bytes())
    shell(machine, "echo 'exit 101' >/usr/sbin/policy-rc.d; chmod +x /usr/sbin/policy-rc.d")
    shell(machine, "apt-get --yes install /tmp/*.deb; [ ! -e /usr/sbin/pacemakerd ]")
    assert "passed all tests" in run_autopkgtest(machine, "resource-agents")


def test_resource_agents_go_with_their_guards_unless_one_runs(machine):
    shell(machine, f"mkdir -p $(dirname {GUARD}) /run/mailha/active; echo >/run/mailha/active/mail")
    machine.path(GUARD).write_text("# mailha guard of the cluster resource mail\n[Unit]\n")
    refused = shell(machine, "dpkg --remove resource-agents-mailha", check=False)
    assert "'mail' is running on this node" in refused.stderr and machine.path(GUARD).exists()
    shell(machine, "rm /run/mailha/active/mail; dpkg --remove resource-agents-mailha")
    assert not machine.path(GUARD).exists() and not machine.path(AGENTS).exists()


def test_fence_agents_work_alone(machine):
    assert "fence_ipmi" in run_autopkgtest(machine, "fence-agents")
    assert not list(machine.path("/usr/lib/systemd/system").glob("mailha*"))
