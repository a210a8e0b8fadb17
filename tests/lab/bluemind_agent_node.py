# SPDX-License-Identifier: GPL-2.0-or-later
"""A node with real systemd and the lab's BlueMind, for calls of the agent.

PostgreSQL, Cyrus, Postfix and nginx are real; the Java services are stand-ins. Pacemaker does not
run here: the tests call the agent in its place. They also set up the address and the disk, which
the earlier members of the group would provide.
"""

from __future__ import annotations

from typing import Any, List

import agent_node
import bluemind_nodes
from bluemind import layout
from bluemind.provision import ADDRESS, PLACE
from calling import Answer, Running

AGENT = "/usr/lib/ocf/resource.d/mailha/bluemind"
RESOURCE = "bluemind_services"
KEPT = "/root/bm.kept"

_RESET = """
systemctl kill --signal=KILL {units} 2>/dev/null || :
pkill -KILL -f '[n]et.bluemind|[o]rg.elasticsearch|[o]rg.keycloak|[e]xchange.http' || :
ip addr show dev lo | grep -q {address} || ip addr add {address}/32 dev lo
for directory in {directories}; do
    mountpoint -q /var/$directory || mount --bind {place}/$directory /var/$directory
done
rm -rf /run/mailha /var/log/java_pid* /etc/bm /var/spool/bm-docs/.mailha-last-run /var/lib/mailha
cp -a {kept} /etc/bm
find /etc/bluemind-standin -type f ! -name users -delete
systemctl stop {units} 2>/dev/null || :
systemctl reset-failed
"""

# The control groups of all units in which there is a process.
_RUNNING = "grep -rl --include=cgroup.procs . /sys/fs/cgroup 2>/dev/null || :"


class BlueMindNode(agent_node.Node):
    """A node with a release of BlueMind. units: the systemd units of its services."""

    def __init__(self, node: bluemind_nodes.Node) -> None:
        """Take over a lab node whose disk is mounted."""
        super().__init__(node.lab, node.name)
        self.release = node.release
        self.sh(f"[ -e {KEPT} ] || cp -a /etc/bm {KEPT}")
        version = self.sh("ls /etc/postgresql").strip()
        self.units = [f"{name}.service" for name in node.release.own_units if name != "bm-pimp"]
        self.units += ["postfix@-.service"]
        if node.release.database == "postgresql":
            self.units += [f"postgresql@{version}-main.service"]

    def begin(self, action: str, **options: Any) -> Running:
        """Call the agent and return at once; see agent_node.Node.begin."""
        usual = {"start": 900.0, "stop": 600.0}.get(action, 60.0)
        return super().begin(action, **{"resource": RESOURCE, "program": AGENT, "timeout": usual,
                                        **options})

    def stopped(self, **options: Any) -> Answer:
        """Stop the resource, and assert that no process and no job is left."""
        answer = self.stop(**options)
        assert answer.code == 0, str(answer)
        assert self.running() == [], str(answer)
        assert self.jobs() == "", f"jobs are left in systemd's queue: {self.jobs()}"
        return answer

    def reset(self) -> None:
        """Kill every service and undo a test's changes. The guards stay, as in production."""
        self.sh(_RESET.format(units=" ".join(self.units), address=ADDRESS, place=PLACE, kept=KEPT,
                              directories=" ".join(layout.DATA)), timeout=180)

    def running(self) -> List[str]:
        """Return the units whose cgroups have a process, regardless of their state in systemd."""
        groups = self.sh(_RUNNING).split()
        return sorted(unit for unit in self.units if any(
            "/system.slice/" in group and group.endswith(f"{unit}/cgroup.procs")
            for group in groups))

    def jobs(self) -> str:
        """Return systemd's queued jobs for BlueMind's units."""
        return self.sh("systemctl list-jobs --no-legend --plain | "
                       "grep -E 'bm-|postfix|postgresql' || :")

    def pid(self, unit: str) -> int:
        """Return the main pid of a unit, or else its first pid; 0 if it has no process."""
        main_pid = int(self.sh(f"systemctl show -P MainPID {unit}"))
        return main_pid or int([*self.sh("cat $(find /sys/fs/cgroup -path "
                                         f"'*/system.slice/*{unit}/cgroup.procs' | tail -n 1)"
                                         ).split(), 0][0])

    def state(self, unit: str) -> str:
        """Return the state of a unit in systemd."""
        return self.sh(f"systemctl is-active {unit} || :").strip()

    def configure_standin(self, unit: str, **settings: object) -> None:
        """Set the behaviour of a stand-in; without settings, restore the default."""
        path = f"/etc/bluemind-standin/{unit}"
        if settings:
            self.write(path, "\n".join(f"{key} = {value}" for key, value in settings.items()))
        else:
            self.sh(f"rm -f {path}")
