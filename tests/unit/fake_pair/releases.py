# SPDX-License-Identifier: GPL-2.0-or-later
"""Stand-ins for `mailha update --release`."""

from __future__ import annotations

from fake_pair.registry import on, program, remote, run_unchanged

from mailha.services import contents
from mailha.site.inventory.packages import DPKG
from mailha.tasks.update import release_checks, release_steps

NEW_UNIT = "php8.4-fpm.service"

run_unchanged("release_checks.test_syntax", "release_checks.modified")
run_unchanged("release_dump.save", "release_dump.pin_directory")


def offer_next_release(pair):
    """Give both nodes the packages of Debian 12 and the sources of Debian 13."""
    old = {"base-files": "12.4", "mariadb-server": "1:10.11.6", "roundcube-core": "1.6.5"}
    new = {"base-files": "13.8", "mariadb-server": "1:11.8.3", "roundcube-core": "1.6.11"}
    for machine in (pair.alice, pair.bob):
        machine.write(f"{DPKG}/status", "\n")
        machine.children.answer(["corosync-quorumtool"], stdout=b"Total votes: 2\nQuorum: 1\n")
        machine.children.answer(["mailha", "accept-version"])
        machine.functions["messages.count"] = lambda machine, **arguments: {"anna": 5}
        machine.apt.installed = {**old, "mailha": "1.2.0", "php8.2-fpm": "8.2"}
        machine.apt.offered = {**new, "mailha": "1.2.0"}
        machine.soft_bounce, machine.stops_cleanly, machine.conversions = "no", True, set()
    return pair


@on("full upgrade")
def install_renamed_unit(machine):
    machine.add_unit(NEW_UNIT, enabled=True)


@remote("release_checks.with_new_units")
def with_new_units(machine, decisions):
    listed = contents.read(machine)
    if NEW_UNIT not in listed.guarded:
        listed.units.append(contents.SiteUnit(NEW_UNIT, contents.SERVICES))
        listed.guarded[NEW_UNIT] = listed.resource(contents.SERVICES)
    return listed.to_json()


@remote("release_checks.packages_on_mail_disk")
def packages_on_mail_disk(machine):
    return ["roundcube-core"]


@remote("delivery.refused")
def refused(machine, **arguments):
    return []


@program("postconf", "-h", "soft_bounce")
def read_soft_bounce(machine, command):
    return machine.soft_bounce


@program("postconf", "-e", "soft_bounce=yes")
@program("postconf", "-X", "soft_bounce")
def set_soft_bounce(machine, command):
    machine.soft_bounce = "yes" if command.has("-e") else "no"


@program("journalctl", "--lines=1")
def last_event_of_mariadb(machine, command):
    is_clean = machine.stops_cleanly and not machine.pair.cluster.places("mysqld")
    return release_steps.STOPPED_CLEANLY if is_clean else ""


@program("prlimit")
def dump(machine, command):
    machine.write(command.environment["file"].removeprefix(machine.root), "dump")


@program("mariadb-upgrade")
@program("runuser", "-u", "www-data")
def convert(machine, command):
    assert machine.pair.cluster.active == machine.name
    machine.conversions.add("roundcube" if command.has("--package=roundcube") else "mariadb")


@program(*release_checks.LIST_MIGRATIONS)
@program("journalctl", "--sync")
@program("journalctl", "--quiet")
@program("mariadb", "--execute")
@program("postfix", "reload")
def succeed(machine, command):
    return 0


@program("mailha", "sync", "kept", "--all-seen")
def no_copy_needs_review(machine, command):
    return 1
