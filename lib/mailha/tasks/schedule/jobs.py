# SPDX-License-Identifier: GPL-2.0-or-later
"""The jobs of the site that are running now, and that a switchover would abort."""

from __future__ import annotations

from mailha.node.cgroups import default_path
from mailha.node.machine import Machine
from mailha.services import contents
from mailha.services.contents import JOBS, Contents

MAX_JOB_AGE = 12 * 3600.0
"""An older child of cron is a daemon, such as one from an @reboot line. In seconds."""

TIMEOUT = 30.0


def running(machine: Machine) -> list[str]:
    """Return a description of each running job. Raises errors.Failed."""
    if not machine.files.exists(contents.FILE):
        return []
    site = contents.read(machine)
    jobs = []
    for unit in site.of_part(JOBS):
        if unit.name.endswith(".service") and _has_children(machine, unit.name):
            jobs.append(f"a job of {unit.name}")
    return jobs + _started_by_timers(machine, site)


def _has_children(machine: Machine, scheduler: str) -> bool:
    """Return True if cron runs a job. PAM may move the job itself to another control group."""
    parents = machine.cgroups.processes(default_path(scheduler))
    return any(process.parent in parents and process.alive
               and machine.processes.age(process) < MAX_JOB_AGE
               for process in machine.processes.all())


def _started_by_timers(machine: Machine, site: Contents) -> list[str]:
    timers = [unit.name for unit in site.of_part(JOBS) if not unit.name.endswith(".service")]
    if not timers:
        return []
    output = machine.children.run(["systemctl", "show", "--property=Triggers", "--value", "--",
                                   *timers], timeout=TIMEOUT).stdout.decode("utf-8", "replace")
    daemons = {unit.name for unit in site.units if unit.daemon}
    units = machine.systemd.units(sorted(set(output.split()) - daemons), timeout=TIMEOUT)
    return [name for name, unit in units.items()
            if unit.active == "activating" or unit.sub == "running"]
