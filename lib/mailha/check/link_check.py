# SPDX-License-Identifier: GPL-2.0-or-later
"""Would a restart of the clients' switch stop the mail?

Since resource-agents 4.17, IPaddr2 fails without a carrier, unless check_link_status is false. A
switch takes the carrier from both nodes, so both are barred until their failures expire.
"""

from __future__ import annotations

import re
from typing import Iterator

from mailha.check.cluster import Situation, is_on
from mailha.check.companions import BY_SETUP
from mailha.check.maintenance import MODE
from mailha.cluster.cib import (
    Cib,
    Resource,
    all_resources,
    boolean,
    is_zero,
    join_layers,
    possible_values,
)
from mailha.common import errors
from mailha.findings import catalog
from mailha.findings.finding import NOTE, WARNING, Finding
from mailha.node.machine import Machine
from mailha.products.catalog import mail_servers
from mailha.site.addresses.addresses import LINK_CHECK, is_address
from mailha.site.model.model import has_site

AGENT = "/usr/lib/ocf/resource.d/heartbeat/IPaddr2"

TIMEOUT = 5.0

ON, OFF, ABSENT = "on", "off", "absent"
"""The default of the parameter in a node's agent. An old agent lacks the parameter."""

HOLD = "mailha-link-check"
"""The id of the resource defaults with which setup keeps Pacemaker from acting on the change."""


def collect(machine: Machine) -> str:
    """Return ON, OFF or ABSENT; "" if the agent is not installed. Raises errors.Failed."""
    if not machine.files.exists(AGENT):
        return ""
    command = ["env", "OCF_ROOT=/usr/lib/ocf", AGENT, "meta-data"]
    text = machine.children.run(command, timeout=TIMEOUT).stdout.decode("utf-8", "replace")
    parameters = dict(re.findall(r'(?s)<parameter name="(\w+)"(.*?)</parameter>', text))
    if "ip" not in parameters:
        raise errors.Failed(f"'{AGENT} meta-data' has not listed the agent's parameters")
    if LINK_CHECK not in parameters:
        return ABSENT
    return OFF if 'default="false"' in parameters[LINK_CHECK] else ON


def exposed_addresses(cib: Cib) -> list[Resource]:
    """Return the addresses of a mail cluster for which the check is not switched off."""
    if not mail_servers(cib):
        return []
    addresses = filter(is_address, all_resources(cib))
    return [address for address in addresses if not _is_switched_off(cib, address)]


def is_pending(cib: Cib) -> bool:
    """Return True if an address lacks the parameter, or if its change was interrupted."""
    return bool(exposed_addresses(cib)) or cib.by_id(HOLD) is not None


def _is_switched_off(cib: Cib, address: Resource) -> bool:
    """The examples for crmsh set it in the operations, where an old crmsh accepts any name."""
    of_resource, actions = address.values(LINK_CHECK), set()
    for operation in address.operations():
        name = operation.get("name")
        if name == "start" or not is_zero(operation.get("interval", "0")):
            own = possible_values(cib, cib.children(operation, "instance_attributes"), LINK_CHECK)
            if not _are_false(join_layers([own, of_resource])):
                return False
            actions.add(name)
    return "start" in actions or _are_false(of_resource)


def _are_false(values: frozenset[str | None]) -> bool:
    return all(value is not None and boolean(value) is False for value in values)


def find_problems(situation: Situation) -> Iterator[Finding]:
    """Yield a warning if an agent checks the link, and a note if it will after an upgrade."""
    cib = situation.cib
    defaults = {node: facts.link_check for node, facts in situation.facts.items()}
    if cib.by_id(HOLD) is not None:
        found = f"mailha has not finished switching off {LINK_CHECK}"
        why = "For five minutes, Pacemaker recovers no resource. Then it may restart the mail."
        yield Finding(catalog.LINK_CHECK, WARNING, found, why, BY_SETUP)
    addresses = exposed_addresses(cib)
    if not addresses or not any(defaults.values()):
        return
    is_switched_on = any(address.possible(LINK_CHECK) for address in addresses)
    checking = (ON, OFF) if is_switched_on else (ON,)
    nodes = sorted(node for node, default in defaults.items() if default in checking)
    names = errors.join_names([f"'{address.identifier}'" for address in addresses])
    when = f"on {errors.join_names(nodes)}" if nodes else "after an upgrade of resource-agents"
    yield Finding(
        catalog.LINK_CHECK,
        WARNING if nodes else NOTE,
        f"{when}, a lost carrier is a failure of {names} ({LINK_CHECK})",
        "A restart of the switch then stops the mail, and it does not come back with the switch.",
        BY_SETUP if has_site(cib) else _commands(cib, addresses),
    )


def _commands(cib: Cib, addresses: list[Resource]) -> str:
    """Return commands that restart nothing: after a refresh, Pacemaker knows no earlier value."""
    commands = []
    for address in addresses:
        resource = f"crm_resource -r {address.identifier}"
        commands += [f"{resource} -p {LINK_CHECK} -v false", f"{resource} --refresh --force"]
    commands.append("crm_resource --wait --timeout 60s")
    if is_on(cib, MODE):
        return " && ".join(commands)
    mode = f"crm_attribute --name {MODE}"
    return f"{mode} --update true && {' && '.join(commands)}; {mode} --delete"
