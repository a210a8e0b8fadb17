# SPDX-License-Identifier: GPL-2.0-or-later
"""The faults of a SAN that the journey and the examples share."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from xml.etree import ElementTree

from whole_sites import sh

DEGRADED = 190


def ride_out_outage(lab, node):
    """Take all paths from a node while each of its monitors runs. Nothing may be restarted."""
    since, commands = sh(lab, node, "date +%s"), _monitor_commands(lab, node)

    def run(command):
        return lab.execute(node, command, timeout=30, check=False)

    lab.cut_paths(node)
    lab.wait_for_paths(node, 0)
    # The lab has lengthened Pacemaker's intervals, so the test calls the monitors itself.
    with ThreadPoolExecutor(3) as executor:
        results = list(executor.map(run, commands))
    lab.heal_paths(node)
    lab.wait_for_paths(node)
    reports = "".join(f"{result.returncode} {result.stderr}\n" for result in results)
    assert {result.returncode for result in results} == {0, DEGRADED}, reports
    assert "the resource fails after 600 s" in reports
    assert "stop operation" not in sh(lab, node, f"journalctl -u pacemaker --since @{since}")


def _monitor_commands(lab, node):
    """Return a command for each recurring monitor of mailha's agents on a node."""
    status = ElementTree.fromstring(sh(lab, node, "crm_mon -1 --output-as=xml"))
    running = {row.get("id") for row in status.iterfind(f".//resource/node[@name='{node}']/..")}
    resources = ElementTree.fromstring(sh(lab, node, "cibadmin --query --scope resources"))
    commands = []
    for resource in resources.iterfind(".//primitive[@provider='mailha']"):
        if resource.get("id") not in running:
            continue
        values = {"CRM_meta_on_node": node, "CRM_meta_interval": 30000, "CRM_meta_timeout": 60000}
        for pair in resource.iterfind("instance_attributes/nvpair"):
            values[pair.get("name")] = pair.get("value")
        command = ["env", "OCF_ROOT=/usr/lib/ocf", f"OCF_RESOURCE_INSTANCE={resource.get('id')}"]
        command += [f"OCF_RESKEY_{name}={value}" for name, value in values.items()]
        agent = f"/usr/lib/ocf/resource.d/mailha/{resource.get('type')}"
        for operation in resource.iterfind("operations/op[@name='monitor']"):
            level = [f"{pair.get('name')}={pair.get('value')}" for pair in operation.iter("nvpair")]
            commands.append([*command, *level, agent, "monitor"])
    return commands
