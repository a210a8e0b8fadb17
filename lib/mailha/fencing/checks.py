# SPDX-License-Identifier: GPL-2.0-or-later
"""Check that an action targets the right node, and validate the device's options (validate-all).

Without pcmk_host_list and pcmk_host_map, Pacemaker calls the status action with a node name to find
out whether a device can fence that node. An agent that does not know which node its BMC belongs to
would accept every node, and the wrong node would be powered off. So the 'node' option names the
node that the BMC belongs to. If it is set, status and all power actions fail for any other node
name. If it is not set, Pacemaker's question fails for every node.

validate-all uses the network only to resolve a name. It reports an error for a problem that makes
every action fail, such as an invalid value or a missing file or library. It reports a warning for a
problem that may be intended or temporary.
"""

from __future__ import annotations

import os
from typing import Iterator, Union

from mailha.fencing import secrets, values
from mailha.fencing.declaration import FenceAgent, FenceSettings
from mailha.fencing.failures import FencingFailed, InvalidOption
from mailha.fencing.log import FenceLog

NODE_ACTIONS = ("on", "off", "reboot", "status")
"""The actions that target a node. monitor only checks the device."""

RESOLVE_TIMEOUT = 3.0
"""Timeout in seconds for resolving the BMC's name."""


def require_right_node(settings: FenceSettings, action: str, *, by_fencer: bool,
                       hostname: str = "") -> None:
    """Raise FencingFailed if the action targets the wrong node.

    A manual call must not power off the machine it runs on. Only Pacemaker's fencer may do that.

    by_fencer: True if the caller is Pacemaker's fencer (pacemaker-fenced).
    hostname: the name of the local machine; by default, the name that uname reports.
    """
    if action not in NODE_ACTIONS:
        return
    bmc_node = settings["node"]
    target = settings.nodename
    # Node names are case-insensitive in Pacemaker.
    if bmc_node and target and bmc_node.lower() != target.lower():
        raise FencingFailed(f"{action} was requested for node {target}, but the BMC at "
                            f"{settings.address()} belongs to node {bmc_node}: nothing was done",
                            remedy="set pcmk_host_list to the node that this device fences")
    if action in ("off", "reboot") and not by_fencer:
        local_name = hostname or os.uname().nodename
        for name in (bmc_node, target):
            if name and _is_same_machine(name.lower(), local_name.lower()):
                raise FencingFailed(f"{action} was called by hand on node {name} itself: nothing "
                                    "was done", remedy="run it on another node, or use systemctl")


def require_known_node(agent: FenceAgent, settings: FenceSettings) -> None:
    """Raise FencingFailed if the fencer's status action would claim a node without evidence.

    A status without a node name is a monitor (pcmk_monitor_action), and claims nothing.
    """
    target = settings.nodename
    if settings["node"] or not target:
        return
    # Unless the plug is configured, Pacemaker passes the node's name in it.
    selects_by_plug = agent.selects_by_plug or settings["port_as_ip"]
    if selects_by_plug and (settings["plug"] or target).lower() == target.lower():
        return
    raise FencingFailed(f"the device at {settings.address()} cannot tell whether it fences node "
                        f"{target}", remedy="set node and pcmk_host_list")


def _is_same_machine(first: str, second: str) -> bool:
    """Return True if two host names match. One of them may lack the domain."""
    if "." in first and "." in second:
        return first == second
    return first.partition(".")[0] == second.partition(".")[0]


def findings(agent: FenceAgent, settings: FenceSettings) -> Iterator[Union[str, FencingFailed]]:
    """Yield the problems that remain although each value is valid. Does not use the network.

    A string is a warning. A FencingFailed is an error that would make every action fail.
    """
    if agent.missing is not None:
        yield agent.missing
    try:
        secrets.check(settings["password_script"], settings["password_file"])
        if settings["password_file"]:
            settings.secret("password")
    except FencingFailed as failure:
        yield failure
    yield from agent.check(settings)


def validate_all(agent: FenceAgent, settings: FenceSettings, log: FenceLog) -> bool:
    """Print all problems on stderr. Return True if at least one is an error."""
    has_error = False
    for finding in _all_findings(agent, settings):
        is_error = isinstance(finding, BaseException)
        log.finding("ERROR" if is_error else "WARNING", str(finding))
        has_error = has_error or is_error
    return has_error


def _all_findings(agent: FenceAgent, settings: FenceSettings,
                  ) -> Iterator[Union[str, FencingFailed]]:
    """Yield all problems, including those that only validate-all reports."""
    if settings.problems:
        yield from map(InvalidOption, settings.problems)
        return
    yield from settings.ignored_options()
    yield from findings(agent, settings)
    if not settings["node"] and not settings["port_as_ip"]:
        yield ("option node is not set, so the agent cannot detect a request for the wrong node; "
               "set node and pcmk_host_list")
    if not values.is_numeric(settings["ip"]):
        try:
            values.resolve(settings["ip"], 0, RESOLVE_TIMEOUT)
        except FencingFailed as failure:        # only a warning: another node may resolve it
            yield f"option ip: {failure}"
