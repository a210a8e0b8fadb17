# SPDX-License-Identifier: GPL-2.0-or-later
"""The configuration of the lab's cluster, derived from an example.

Nothing of the example is repeated here, so the demo shows what an administrator can load. The lab
changes only addresses and devices, and shortens the monitor intervals to detect faults in seconds.
"""

from __future__ import annotations

import re
from pathlib import Path
from typing import Dict, Iterable, List, Mapping

from failover.product import EXAMPLES, NodeFile, Product
from twonode.plan import BMC_OPERATOR, BMC_PASSWORD, BMC_USER, LAN, OUTSIDE_NUMBER, Plan

SECRET = NodeFile("nodes/bmc-password", "etc/mailha/bmc-password", 0o700,
                  {"CHANGE-ME": BMC_PASSWORD})
"""The password script that the fence devices of all examples call."""

FASTER = 5
"""The monitor intervals of the example are divided by this number."""

SHORTEST_INTERVAL = 4
"""Minimum monitor interval in seconds. In the tests, four labs share two cores."""

UNHURRIED = ("stonith:", "ocf:mailha:fencing-guard", "ocf:heartbeat:Filesystem",
             "ocf:heartbeat:IPaddr2")
"""Agents that keep their intervals. No test waits for their monitors, and each costs 70 ms."""


class ExampleChanged(Exception):
    """An example no longer contains a value that the lab replaces."""


def cluster(product: Product, plan: Plan, examples: Path = EXAMPLES, *, as_shipped: bool = False
            ) -> str:
    """Return the input of `crm configure load update` for the cluster of `plan`.

    as_shipped: keep the monitor intervals of the example.
    Raises ExampleChanged if the example no longer matches the product.
    """
    text = "\n".join((examples / product.example / name).read_text()
                     for name in ("cluster.crm", *product.over))
    _replace(text, {**_common(plan), **product.differences})
    return (with_values if as_shipped else adapt)(text, plan, product.differences)


def adapt(text: str, plan: Plan, own: Mapping[str, str] = {}) -> str:
    """Adapt the configuration of any example to the cluster of `plan`.

    own: Product.differences of the example's product.
    Raises ExampleChanged if the text names an address or device that the lab does not have.
    """
    return _with_short_intervals(with_values(text, plan, own))


def with_values(text: str, plan: Plan, own: Mapping[str, str] = {}) -> str:
    """Put the lab's values into a configuration for crmsh or pcs, and keep its intervals.

    own, errors: see adapt().
    """
    by_ssh = {"username=fencing identity_file": f"username={BMC_USER} identity_file"}
    # Kopano's stand-in has no kopano-search.
    without_search = {"server search spooler": "server spooler"}
    differences = {**_common(plan), **by_ssh, **without_search, **own}
    text = _replace(text, {old: new for old, new in differences.items() if old in text})
    leftover = re.search(r"203\.0\.113\.\S*|=192\.0\.2\.(?:[23]\d|12\d)\b"
                         r"|/dev/mapper/\S*|CHANGE-ME", text)
    if leftover:
        raise ExampleChanged(f"an example contains {leftover.group()}, for which the lab has no "
                             "replacement")
    return text


def node_files(files: Iterable[NodeFile], examples: Path = EXAMPLES) -> Dict[str, str]:
    """Return the text of each file by its path, with the lab's values."""
    return {file.place: _replace((examples / file.source).read_text(), file.differences)
            for file in files}


def install(disk_root: Path, files: Iterable[NodeFile]) -> None:
    """Write files of the examples on a node's disk before its first boot."""
    files = list(files)
    texts = node_files(files)
    for file in files:
        path = disk_root / file.place
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(texts[file.place])
        path.chmod(file.mode)


def with_shipped_timeouts(corosync: str) -> str:
    """Replace the section "totem" of the lab's corosync.conf with that of the examples."""
    totem = re.compile(r"(?ms)^totem \{.*?^\}\n")
    [shipped] = totem.findall((EXAMPLES / "nodes/corosync.conf").read_text())
    return totem.sub(shipped.replace("cluster_name: mail", "cluster_name: lab"), corosync)


def install_secret(node: str, disk_root: Path) -> None:
    """Install the password script of the fence devices. This is a provision for Lab."""
    install(disk_root, [SECRET])


def resources(text: str) -> List[str]:
    """Return the names of the primitives in a configuration, in order, without fence devices."""
    return re.findall(r"^primitive (\S+) (?!stonith:)", text, re.MULTILINE)


def _common(plan: Plan) -> Dict[str, str]:
    """Return the replacements for all examples: value in the example -> value in the lab."""
    return {
        "ip=192.0.2.125": f"ip={plan.bmc_address('bob')}",
        "ip=192.0.2.126": f"ip={plan.bmc_address('alice')}",
        "host_list=203.0.113.1": f"host_list={LAN.address(OUTSIDE_NUMBER)}",
        "username=fencing privlvl=operator": f"username={BMC_OPERATOR} privlvl=operator",
    }


def _replace(text: str, differences: Mapping[str, str]) -> str:
    """Apply each replacement, to whole words only."""
    for old, new in differences.items():
        pattern = rf"(?<![\w./-]){re.escape(old)}(?![\w.]*\w)"
        text, times = re.subn(pattern, lambda match: new, text)
        if not times:
            raise ExampleChanged(f"the example no longer contains {old!r}, which the lab replaces "
                                 f"with {new!r}")
    return text


def _with_short_intervals(text: str) -> str:
    """Shorten the monitor intervals, except those of UNHURRIED."""
    lines: List[str] = []
    unhurried = False
    for line in text.splitlines():
        if line.startswith("primitive "):
            unhurried = line.split()[2].startswith(UNHURRIED)
        if not unhurried:
            line = re.sub(r"(op monitor interval=)(\d+)s", _shorten, line)
        lines.append(line)
    return "\n".join(lines) + "\n"


def _shorten(match: re.Match[str]) -> str:
    seconds = max(SHORTEST_INTERVAL, int(match.group(2)) // FASTER)
    return f"{match.group(1)}{seconds}s"
