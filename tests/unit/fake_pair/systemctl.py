# SPDX-License-Identifier: GPL-2.0-or-later
"""Stand-ins for systemctl and systemd-run. A unit exists after add_unit(), or if it has a file."""

from __future__ import annotations

import fnmatch
import re
import shlex

from fake_pair.registry import Command, failure, on, program

from mailha.cluster import boot, pacemaker
from mailha.pair.node import ProgramResult
from mailha.site.records import watch_settings
from mailha.tasks import unit as task_unit

LINKS = {watch_settings.TIMER: watch_settings.LINK, boot.UNIT: boot.LINK}
"""The links of enabled units for which the product looks."""

INACTIVE, NO_SUCH_UNIT = 3, 5


@on("new")
def install_units(machine):
    machine.relations = {}  # by unit: properties such as Triggers
    for name in ("corosync.service", "pacemaker.service", "mailha-watch.service", *LINKS):
        machine.add_unit(name)


@on("stop", task_unit.UNIT)
def clear_task_attribute(machine):
    """Do what the unit's ExecStopPost does."""
    machine.execute("attrd_updater", "--name", pacemaker.TASK, "--delete")


def full_name(name):
    """Return the name of a unit with its type."""
    has_type = name.endswith((".service", ".timer", ".socket", ".target", ".path", ".mount", "*"))
    return name if has_type else f"{name}.service"


@program("systemctl")
def systemctl(machine, command):
    verb, *words = [word for word in command.operands if word not in command.values("-p")]
    names = [full_name(word) for word in words]
    for name in names:
        if name not in machine.systemd.installed and _unit_file(machine, name):
            machine.add_unit(name)
    if verb == "daemon-reload":
        return machine.systemd.reload()
    if verb == "reboot":
        return machine.pair.in_background(machine, machine.reboot)
    if verb == "is-system-running":
        return "running\n"
    if verb in QUERIES:
        return QUERIES[verb](machine, command, names)
    if verb not in CHANGES:
        return NotImplemented
    result = None
    for name in names:
        units = _matching(machine, [name])
        if not units and "*" not in name:
            code = NO_SUCH_UNIT if verb in ("start", "stop", "restart", "try-restart") else 1
            result = failure(code, f"Failed to {verb} {name}: Unit {name} not found.")
        for unit in units:
            result = CHANGES[verb](machine, command, unit) or result
    return result


def _unit_file(machine, name):
    return machine.read(f"/etc/systemd/system/{name}") or ""


def _matching(machine, patterns):
    units = []
    for pattern in patterns or ["*"]:
        for name in fnmatch.filter(machine.systemd.installed, pattern):
            units.append(machine.systemd.installed[name])
    return units


def _is_active(machine, command, names):
    states = [unit.active for unit in machine.systemd.units(names).values()]
    return ProgramResult(0 if "active" in states else INACTIVE, "\n".join(states) + "\n", "")


def _is_enabled(machine, command, names):
    states = [unit.enabled for unit in machine.systemd.units(names).values()]
    code = 0 if {"enabled", "static"}.intersection(states) else 1
    return ProgramResult(code, "\n".join(states) + "\n", "")


def _list_units(machine, command, names):
    states = (command.value("--state") or "active,failed").split(",")
    units = [unit for unit in _matching(machine, names) if unit.active in states]
    return "".join(f"{unit.name} {unit.load} {unit.active} {unit.sub}\n" for unit in units)


def _list_unit_files(machine, command, names):
    lines = []
    for unit in _matching(machine, names):
        state = unit.properties.get("enabled", "static")
        if state in (command.value("--state") or state).split(","):
            lines.append(f"{unit.name} {state} enabled\n")
    return "".join(lines) or 1


def _show(machine, command, names):
    wanted, blocks = ",".join(command.values("-p", "--property")).split(","), []
    for unit in machine.systemd.units(names or ["-"]).values():
        known = {
            "Id": unit.name,
            "LoadState": unit.load,
            "ActiveState": unit.active,
            "SubState": unit.sub,
            "UnitFileState": unit.enabled,
            "UserspaceTimestamp": f"@{machine.booted_at + machine.clock.wall_offset:.0f}",
            "UserspaceTimestampMonotonic": str(1_000_000 + machine.boots),
            **dict.fromkeys(("Triggers", "TriggeredBy", "WantedBy", "RequiredBy"), ""),
            **dict.fromkeys(("BoundBy", "ConsistsOf", "Transient"), ""),
            **machine.relations.get(unit.name, {}),
        }
        if not set(wanted) <= set(known):
            return NotImplemented
        form = "{1}\n" if command.has("--value") else "{0}={1}\n"
        blocks.append("".join(form.format(name, known[name]) for name in wanted))
    return "\n".join(blocks)


def _start(machine, command, unit):
    if unit.load == "masked":
        return failure(1, f"Unit {unit.name} is masked.")
    settings = dict(re.findall(r"(?m)^(\w+)=(.*)", _unit_file(machine, unit.name)))
    condition = settings.get("ConditionPathExists", "/")
    if machine.files.exists(condition.lstrip("!")) == condition.startswith("!"):
        return None
    if settings.get("ExecStart", "").startswith("/usr/sbin/mailha ") and unit.active != "active":
        machine.pair.in_background(machine, lambda: _run_service(machine, unit, settings))
    machine.systemd.start(unit.name)
    return failure(1, f"Job for {unit.name} failed.") if unit.active == "failed" else None


def _run_service(machine, unit, settings):
    """Run the commands of a unit file that mailha has written. A restart waits for a `start`."""
    log = settings.get("StandardOutput", "").partition(":")[2]
    result = _run_unit(machine, unit.name, shlex.split(settings["ExecStart"]), log)
    if "ExecStopPost" in settings:
        _run_logged(machine, shlex.split(settings["ExecStopPost"]), log)
    if result and result.code and settings.get("Restart") == "on-failure":
        unit.active, unit.sub = "activating", "auto-restart"


def _stop(machine, command, unit):
    machine.systemd.stop(unit.name)


def _restart(machine, command, unit):
    if command.has("try-restart") and unit.active != "active":
        return None
    _stop(machine, command, unit)
    return _start(machine, command, unit)


def _enable(machine, command, unit):
    unit.properties["enabled"] = "enabled"
    if unit.name in LINKS:
        machine.write(LINKS[unit.name], "")
    return _start(machine, command, unit) if command.has("--now") else None


def _disable(machine, command, unit):
    unit.properties["enabled"] = "disabled"
    if unit.name in LINKS:
        machine.files.remove(LINKS[unit.name])
    if command.has("--now"):
        _stop(machine, command, unit)


def _mask(machine, command, unit):
    unit.load = unit.properties["enabled"] = "masked"


def _unmask(machine, command, unit):
    if unit.load == "masked":
        unit.load, unit.properties["enabled"] = "loaded", "disabled"


QUERIES = {
    "is-active": _is_active,
    "is-enabled": _is_enabled,
    "list-jobs": lambda machine, command, names: "",
    "list-units": _list_units,
    "list-unit-files": _list_unit_files,
    "show": _show,
}

CHANGES = {
    "start": _start,
    "stop": _stop,
    "restart": _restart,
    "try-restart": _restart,
    "reload": lambda machine, command, unit: None,
    "reset-failed": lambda machine, command, unit: machine.systemd.reset_failed(unit.name),
    "enable": _enable,
    "disable": _disable,
    "mask": _mask,
    "unmask": _unmask,
}


@program("systemd-run")
def systemd_run(machine, command):
    argv, options = list(command.arguments), Command([], "", {})
    while argv and (argv[0].startswith("-") or options.arguments[-1:] == ["-p"]):
        options.arguments.append(argv.pop(0))
    if not argv:
        return NotImplemented
    name = full_name(options.value("--unit") or f"run-{len(machine.children.ran)}")
    timer = name.replace(".service", ".timer")
    if machine.is_active(name) or machine.is_active(timer):
        return failure(1, f"Unit {name} was already loaded or has a fragment file.")
    properties = dict(text.split("=", 1) for text in options.values("-p", "--property"))
    log = properties.get("StandardOutput", "").partition(":")[2]

    def run():
        return _run_unit(machine, name, argv, log)

    def elapse(unit):
        if unit.active == "active":
            with machine.process():
                machine.systemd.stop(timer)
                machine.add_unit(name, active=True)
                run()

    if delay := options.value("--on-active"):
        unit = machine.add_unit(timer, active=True)
        return machine.clock.after(float(delay.rstrip("s")), lambda: elapse(unit))
    machine.add_unit(name, active=True)
    if argv[0] == "tail":  # it waits for the process that has started it
        machine.systemd.after_stop[name] = [
            shlex.split(text.removeprefix("ExecStopPost=-"))
            for text in options.values("--property")
            if text.startswith("ExecStopPost=-") and name != task_unit.UNIT
        ]
        return machine.pair.processes[-1].units.append(name)
    if options.has("--wait", "--scope"):
        return run()
    return machine.pair.in_background(machine, run)


def _run_unit(machine, name, argv, log=""):
    if not machine.is_active(name):
        return None  # it was stopped before its turn
    result = _run_logged(machine, argv, log)
    machine.systemd.stop(name)
    return result


def _run_logged(machine, argv, log):
    result = machine.execute(*argv)
    if log:
        machine.write(log, (machine.read(log) or "") + result.stdout + result.stderr)
    return result
