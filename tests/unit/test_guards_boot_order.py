# SPDX-License-Identifier: GPL-2.0-or-later
"""A guard orders its unit before Pacemaker, unless that cycle would keep Pacemaker from booting."""

import pytest
from fake_machine import FakeMachine, FakeUnit

from mailha.services import guards
from mailha.services.service import Service

ETC, USR = "/etc/systemd/system", "/usr/lib/systemd/system"
LATE = "After=pacemaker.service"


def starts_before_pacemaker(files, unit="mail.service"):
    """Write the guard of a unit on a machine with these files, as a start does."""
    machine = FakeMachine()
    machine.systemd.add(unit, FakeUnit())
    for path, text in files.items():
        machine.files.put(path if path.startswith("/") else f"{USR}/{path}", text.encode())
    guards.prepare(machine, [Service("mail", unit)], "mail", timeout=10)
    return "\nBefore=pacemaker.service" in guards.content(machine, unit)


@pytest.mark.parametrize(
    "late",
    """pacemaker.service pacemaker_remote.service multi-user.target graphical.target default.target
    runlevel2.target runlevel3.target runlevel4.target runlevel5.target""".split(),
)
def test_unit_that_starts_after_pacemaker_makes_no_cycle(late):
    assert not starts_before_pacemaker({"mail.service": f"After=network.target {late}"})


@pytest.mark.parametrize(
    "directory",
    """/etc/systemd/system /run/systemd/system /run/systemd/generator /run/systemd/generator.late
    /usr/local/lib/systemd/system /usr/lib/systemd/system /lib/systemd/system""".split(),
)
def test_order_is_found_wherever_systemd_reads_units(directory):
    assert not starts_before_pacemaker({f"{directory}/mail.service": LATE})


LATE_TARGET = {"x.service": LATE, "mail.service": "After=x.target"}


@pytest.mark.parametrize(
    "files",
    [
        {"mail.service.d/override.conf": LATE},
        {"mail.service": "After = network.target \\\n pacemaker.service"},
        {"mail.service": "After=x.service", "x.service": "After=y.service", "y.service": LATE},
        {"x.service": f"{LATE}\nBefore=mail.service"},
        {"x.service": f"{LATE}\nAlias=y.service", "mail.service": "After=y.service"},
        {"x.timer": f"{LATE}\nUnit=mail.service"},
        {"x.socket": f"{LATE}\nService=mail.service"},
        {"mail.socket": LATE},
        {"mail.timer": LATE},
        {"mail.path": LATE},
        {"x@.service": LATE, "mail.service": "After=x@one.service"},
        {**LATE_TARGET, "x.target": "Wants=x.service"},
        {**LATE_TARGET, "x.target": "Requires=x.service"},
        {**LATE_TARGET, "x.target.wants/x.service": ""},
        {**LATE_TARGET, "x.target.requires/x.service": ""},
        {**LATE_TARGET, "x.target.wants/x.service": "", "x.target": "DefaultDependencies=yes"},
        {**LATE_TARGET, "x.target.wants/x.service": "", "x.target": "AllowIsolate=no"},
    ],
)
def test_indirect_order_makes_no_cycle(files):
    assert not starts_before_pacemaker(files)


@pytest.mark.parametrize(
    "files",
    [
        {"mail.service": "After=network.target\nWants=pacemaker.service"},
        {"multi-user.target.wants/mail.service": ""},
        {"mail.service": LATE, f"{ETC}/mail.service": ""},
        {"mail.service.d/a.conf": LATE, f"{ETC}/mail.service.d/a.conf": ""},
        {"mail.service.d/a.conf.disabled": LATE},
        {"mail.service": "After=y.service", "y.service": "Wants=x.service", "x.service": LATE},
        {**LATE_TARGET, "x.target": "Wants=x.service\nBefore=x.service"},
        {**LATE_TARGET, "x.target.wants/x.service": "", "x.target": "DefaultDependencies=no"},
        {**LATE_TARGET, "x.target.wants/x.service": "", "x.target": "DefaultDependencies=false"},
        {
            **LATE_TARGET,
            "x.target.wants/x.service": "",
            "x.service": f"{LATE}\nDefaultDependencies=no",
        },
    ],
)
def test_any_other_unit_is_left_to_pacemaker_at_a_shutdown(files):
    assert starts_before_pacemaker(files)


def test_instance_has_the_order_of_its_template():
    assert not starts_before_pacemaker({"mail@.service": LATE}, "mail@one.service")
