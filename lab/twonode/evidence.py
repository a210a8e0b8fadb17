# SPDX-License-Identifier: GPL-2.0-or-later
"""Save the logs of a lab's machines after a failure."""

from __future__ import annotations

import subprocess
from pathlib import Path

from twonode.lab import Lab, LabError

PLACE = Path("/var/tmp/mailha-lab-logs")
"""The directory for saved logs. It survives the lab and a reboot of the host."""

WHAT_NODES_SAY = {
    "crm_mon": ["crm_mon", "-1", "-rfnA"],
    "cib.xml": ["cibadmin", "--query", "--local"],
    "pacemaker.log": ["cat", "/var/log/pacemaker/pacemaker.log"],
    "journal": ["journalctl", "--no-pager", "-o", "short-precise"],
    "processes": ["ps", "axfwww", "-o", "pid,stat,etimes,args"],
    "task.log": ["cat", "/run/mailha/task/log", "/run/mailha/task/record.json"],
    "containers.log": [
        "sh",
        "-c",
        "systemctl is-active docker && docker ps --all --quiet | xargs -n 1 docker logs --tail 200",
    ],
}


def save(lab: Lab, directory: Path) -> None:
    """Write the logs of the supervisor and of every node into a directory.

    Of a node that does not answer, /var/log is copied from its disk; `journalctl -D` reads it.
    """
    directory.mkdir(parents=True, exist_ok=True)
    if lab.places.log.exists():
        (directory / "supervisor.log").write_text(lab.places.log.read_text())
    (directory / "chassis.log").write_text("".join(f"{entry}\n" for entry in lab.chassis_log()))
    for node in lab.plan.machines:
        if not _answers(lab, node):
            lab.copy_logs(node, directory / f"{node}.var-log")
            continue
        for name, argv in WHAT_NODES_SAY.items():
            try:
                result = lab.execute(node, argv, timeout=30, check=False)
                text = result.stdout + result.stderr
            except (LabError, subprocess.SubprocessError) as error:
                text = f"{error}\n"
            (directory / f"{node}.{name}").write_text(text)


def _answers(lab: Lab, node: str) -> bool:
    try:
        return lab.execute(node, ["true"], timeout=30, check=False).returncode == 0
    except (LabError, subprocess.SubprocessError):
        return False
