# SPDX-License-Identifier: GPL-2.0-or-later
"""Compare an answers file with a running pair, and refuse what setup cannot change."""

from __future__ import annotations

from typing import Collection, Iterator, Sequence

from mailha.check.companions import ONE_NODE_FILE, parse_one_node_list
from mailha.cluster import secrets
from mailha.cluster.fence_agents import BMC, BMC_DEVICE, SETUP_OFFERS, method_of, setup_offer
from mailha.common import errors
from mailha.console.questions import NO, YES, Questions
from mailha.console.terminal import Terminal
from mailha.pair.node import Node
from mailha.pair.paths import MARKER
from mailha.site.addresses import closed_ports
from mailha.site.hardware import devices
from mailha.site.hardware.devices import FencingDevice
from mailha.site.model import model
from mailha.site.model.model import Site
from mailha.steps import disk, runner
from mailha.steps.step import Step
from mailha.tasks.setup import (
    alert_questions,
    change,
    change_questions,
    inventory_screen,
    routed_questions,
)
from mailha.tasks.setup.alert_answers import RECIPIENT, wants_no_alerts
from mailha.tasks.setup.change_questions import NONE
from mailha.tasks.setup.fencing_questions import WATCHDOG
from mailha.tasks.setup.network_questions import CLOSE_PORTS
from mailha.tasks.setup.running_pair import CONVERT, places_of_service
from mailha.tasks.setup.steps import alerts
from mailha.tasks.setup.watchdog_questions import SBD_DISK


def compare_answers(terminal: Terminal, questions: Questions, node: Node) -> Step | None:
    """Check the answers file against the pair. Return the step for a new alert address in it.

    Raises errors.Failed, for example if an answer differs from the pair's current setting and
    cannot be applied.
    """
    if not questions.is_unattended:
        return None
    try:
        site = model.read(node)
    except errors.Failed:
        return None  # not a pair; the caller reports that
    answers = questions.given("")
    settings = alert_questions.settings_with_answers(questions, node, site.recipient)
    if wants_no_alerts(answers.get(RECIPIENT, "")) and settings.alert_to:
        raise errors.Failed(
            f"the answer '{RECIPIENT}' cannot be applied: alerts go to {settings.alert_to}",
            remedy=f"'alert-relay: {NONE}' turns them off",
        )
    alert_questions.warn_of_undeliverable_alerts(terminal, questions, node, settings)
    if settings.has_alerts:
        answers.pop(RECIPIENT, "")  # alert_questions.update() applies it
    inapplicable = [
        *_find_inapplicable_answers(answers, site, node),
        *_changed_since_first_setup(questions, site, node),
    ]
    for name, reason, deciding_names in _find_unused_answers(answers, site, node):
        # The first setup accepts an answer that another one makes needless. Its file stays valid.
        if not any(map(answers.get, deciding_names)):
            inapplicable.append((name, reason))
        elif not inapplicable:
            terminal.warn(f"the answer '{name}' is ignored: {reason}")
    for name, reason in inapplicable:
        raise errors.Failed(
            f"the answer '{name}' cannot be applied: {reason}",
            remedy="nothing was changed; correct the answers file",
        )
    recipient = answers.get(RECIPIENT) or NONE
    step = alerts.SetRecipient(node, site, recipient)
    if wants_no_alerts(recipient) or step.done():
        return None
    questions.require_valid(RECIPIENT, lambda _, text: alerts.recipient_error(node, text))
    return step


def apply(terminal: Terminal, questions: Questions, step: Step, *, dry_run: bool) -> None:
    """Apply the result of compare_answers(), or only show it. Raises errors.Failed."""
    if dry_run or not questions.agree("load", step.title):
        runner.show([step], terminal.line)
    else:
        runner.run([step], terminal.line)


def _find_inapplicable_answers(
    answers: dict[str, str], site: Site, node: Node
) -> Iterator[tuple[str, str]]:
    """Yield (name, reason) for each answer that asks for a change that setup cannot make."""
    yield from _inapplicable_to_fencing(answers, site, node)
    if answers.get("address6") == NONE and site.address6:
        yield (
            "address6",
            "setup cannot remove an address; delete the resource "
            f"{site.address6.name} with crm or pcs first",
        )
    if answers.get("disk") and not _is_mail_disk(answers["disk"], site, node):
        yield "disk", f"the mail is on {site.volumes[0].device}, and setup does not move it"
    for host, present in site.backing.items():
        name = f"disk.{_short_name(host)}"
        if answers.get(name) and list(map(disk.device, answers[name].split())) != present:
            yield name, f"DRBD uses {' '.join(present)} on {host}; 'mailha replace' changes that"
    for name, answer in answers.items():
        if name.startswith(inventory_screen.SERVICE_PREFIX):
            places = places_of_service(name.removeprefix(inventory_screen.SERVICE_PREFIX), site)
            wanted = answer.partition(" ")[0]
            is_way_back = wanted == inventory_screen.MAIL or inventory_screen.BOTH in places
            if is_way_back and wanted not in ("", *places):
                yield name, f"the pair has '{places[0]}', and setup cannot take that back"
    if wants_no_alerts(answers.get(RECIPIENT, "")) and site.recipient:
        yield (
            RECIPIENT,
            f"alerts go to {site.recipient}; to turn them off, delete the alert "
            f"{model.ALERT} with crm or pcs",
        )
    if not site.contents.group and answers.get(CONVERT, "").lower() not in YES:
        for name in _exceptions_to_what_moves(answers, node):
            yield name, f"it needs '{CONVERT}: yes'; {ONE_NODE_FILE} lists what stays in this pair"


def _changed_since_first_setup(
    questions: Questions, site: Site, node: Node
) -> Iterator[tuple[str, str]]:
    """Yield (name, reason) for each changed answer that only a new pair uses."""
    answers = questions.given("")
    # Only the node that ran the first setup remembers its answers.
    holders = [questions.known("mail"), site.active] if questions.known("mail") else site.nodes
    if answers.get("mail") and _short_name(answers["mail"]) not in map(_short_name, holders):
        yield "mail", "the mail is in the cluster; 'mailha switchover' moves it to the other node"
    if wanted := answers.get(CLOSE_PORTS, "").lower():
        listed = node.read(closed_ports.FILE) or ""
        was_declined = questions.known(CLOSE_PORTS).lower() in NO
        would_open = wanted in NO and listed.startswith(MARKER)
        would_close = wanted in YES and was_declined and not listed
        if would_open or would_close:
            yield CLOSE_PORTS, f"in a running pair, only {closed_ports.FILE} decides that"


def _find_unused_answers(
    answers: dict[str, str], site: Site, node: Node
) -> Iterator[tuple[str, str, Collection[str]]]:
    """Yield each answer about a part that the pair lacks.

    Each is (name, reason, the names of the answers that decide whether a pair has that part).
    """
    tie_breaker = answers.get(WATCHDOG) or site.watchdog
    needed_tie_breakers = {model.WITNESS: model.WITNESS, SBD_DISK: model.DISK}
    used = _used_fencing_answers(answers, site, node)
    for name in filter(answers.get, answers):
        if name in needed_tie_breakers and tie_breaker != needed_tie_breakers[name]:
            yield name, f"it needs '{WATCHDOG}: {needed_tie_breakers[name]}'", [WATCHDOG]
        elif name.startswith("disk.") and not site.mirror:
            yield name, "the pair has no DRBD", ["disk"]
        elif name in (routed_questions.TIMEOUT, routed_questions.TEST) and not site.address_command:
            yield name, "the pair has no address command", ["address"]
        elif name.startswith(("bmc", "fence-")) and name not in used:
            yield name, "no fencing device uses it", {"fencing", "bmc-user"} - {name}


def _used_fencing_answers(answers: dict[str, str], site: Site, node: Node) -> set[str]:
    """Return the names of the fencing answers that setup applies, or compares with the pair."""
    current = _fencing_values(site)
    used = {*current, *_default_values(answers, current, node), change_questions.BMC_CONFIRM_ANSWER}
    for host in change.bmcs(site):
        used.update(["bmc-user", f"bmc.{host}"])
    for name, script in change_questions.PASSWORD_SCRIPTS.items():
        if script in change.password_scripts(site):
            used.add(name)
    return used


def _short_name(node: str) -> str:
    return node.partition(".")[0].lower()


def _exceptions_to_what_moves(answers: dict[str, str], node: Node) -> Iterator[str]:
    """Yield the names of the answers that only a converted pair can apply."""
    staying = [name.lower() for name in parse_one_node_list(node.read(ONE_NODE_FILE) or "")]
    for name, answer in answers.items():
        if name in (inventory_screen.MACHINE, inventory_screen.MOVE):
            if answer not in ("", inventory_screen.NOTHING):
                yield name
        elif name.startswith(inventory_screen.SERVICE_PREFIX) and answer == inventory_screen.STAYS:
            if name.removeprefix(inventory_screen.SERVICE_PREFIX) not in staying:
                yield name


def _inapplicable_to_fencing(
    answers: dict[str, str], site: Site, node: Node
) -> Iterator[tuple[str, str]]:
    """Yield (name, reason) for each fencing answer that setup cannot apply."""
    current = _fencing_values(site)
    current.update(_default_values(answers, current, node))
    for name, values in current.items():
        answer = answers.get(name, "")
        if answer and secrets.PLACEHOLDER in values:
            yield name, "setup cannot compare it with the value in cibsecret"
        elif answer not in values and not set(answer.split()) <= values:
            shown = " and ".join(sorted(values - {"", NONE})) or NONE
            yield name, f"the cluster has {shown}, and only crm or pcs can change that"
    if change.password_scripts(site):
        return
    for name, script in change_questions.PASSWORD_SCRIPTS.items():
        # The initial setup ignores a password for a kind of device that it does not use, and does
        # not store it. So complain only if a different password is stored.
        if answers.get(name) and change.stored_password(node, script) not in ("", answers[name]):
            yield name, f"no fencing device takes its password from {script}"


def _fencing_values(site: Site) -> dict[str, set[str]]:
    """Return the current values of the fencing answers that setup cannot change, by name."""
    current = {}
    if site.watchdog:
        current["fencing"] = {WATCHDOG} if site.fencing else {WATCHDOG, NONE}
    bmcs = change.bmcs(site)
    for target, devices_of_node in site.fencing.items():
        host = _short_name(target)
        for device in devices_of_node:
            for name, value in _answers_for(device, host, is_own_bmc=host in bmcs):
                current.setdefault(name, set()).add(value)
    return current


def _answers_for(
    device: FencingDevice, host: str, *, is_own_bmc: bool
) -> Iterator[tuple[str, str]]:
    """Yield (name, value) for each answer that describes the device of a host.

    is_own_bmc: setup has configured this BMC, and can therefore change its address and user.
    """
    parameters = device.parameters
    yield "fencing", device.agent
    yield f"fence-ip.{host}", parameters.get("ip", "")
    yield f"fence-plug.{host}", device.plug
    for name, value in parameters.items():
        if name != "password":  # a message would show it
            yield f"fence-{name.lower()}", value
    if "systems_uri" in parameters:
        yield f"bmc-system.{host}", parameters["systems_uri"]
    if is_own_bmc or method_of(device.agent).kind == BMC_DEVICE:
        yield "fencing", BMC
    if is_own_bmc:
        return
    for kind, offer in SETUP_OFFERS.items():
        if offer.agent == device.agent:
            yield "fencing", kind
    yield f"bmc.{host}", parameters.get("ip", "")
    yield "bmc-user", parameters.get("username", "")


def _default_values(
    answers: dict[str, str], current: dict[str, set[str]], node: Node
) -> dict[str, set[str]]:
    """Return the fence agent's defaults for the answered parameters that no device sets."""
    parameters = {name for name in answers if name.startswith("fence-") and "." not in name}
    unset = parameters - {*current, "fence-password"}
    offer = setup_offer(answers.get("fencing", ""))
    if not unset or not offer or not offer.agent:
        return {}
    needs = devices.read_parameters([node], offer)
    defaults = {f"fence-{name.lower()}": "" for name in needs.optional}
    for name, parameter in needs.prompted.items():
        if name != "ip":
            defaults[f"fence-{name.lower()}"] = parameter.default
    return {name: {default, NONE} for name, default in defaults.items() if name in unset}


def _is_mail_disk(answer: str, site: Site, node: Node) -> bool:
    """Return True if the mail is on the disks that an answer names."""
    if site.mirror or answer == "drbd":
        return bool(site.mirror) and answer == "drbd"
    used = _kernel_names(node, ["--list", "--inverse"], [volume.device for volume in site.volumes])
    if not used:
        return True
    named = [_kernel_names(node, ["--nodeps"], [word]) for word in answer.split()]
    return all(names and names <= used for names in named)


def _kernel_names(node: Node, options: Sequence[str], paths: Sequence[str]) -> set[str]:
    """Return the devices that lsblk lists; none if a path is not a block device on this node."""
    result = node.attempt(["lsblk", "--noheadings", *options, "--output", "KNAME", *paths])
    return set(result.stdout.split()) if result.code == 0 else set()
