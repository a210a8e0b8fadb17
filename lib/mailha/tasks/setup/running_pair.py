# SPDX-License-Identifier: GPL-2.0-or-later
"""The questions of ``mailha setup`` for a running pair: add new services, or convert the pair.

In a pair from an earlier release, only the services with a cluster resource move with the mail.
After the conversion, the whole site moves: all services, jobs and data. Only a pair that moves its
whole site has a value in site.contents.group.
"""

from __future__ import annotations

import shlex
from typing import Iterator

from mailha.check import node as facts
from mailha.check import postfix as postfix_check
from mailha.check.companions import ONE_NODE_FILE
from mailha.cluster.cib import Cib
from mailha.cluster.fence_agents import BMC, SETUP_OFFERS, setup_offer
from mailha.common import errors, text_files
from mailha.console.questions import YES, Questions
from mailha.console.terminal import Terminal
from mailha.pair.cluster import Cluster
from mailha.pair.node import Node
from mailha.products.catalog import mail_servers, of_resource
from mailha.site import devices, model
from mailha.site.model import Pair, Site
from mailha.steps import configuration, runner
from mailha.steps.postfix import AddPostfix
from mailha.steps.standby import standby_changes
from mailha.tasks import preflight
from mailha.tasks.extension import moves_whole_site, plan_extension
from mailha.tasks.setup import alert_questions, change, change_questions, extend, inventory_screen
from mailha.tasks.setup.alert_questions import RECIPIENT, wants_no_alerts
from mailha.tasks.setup.change_questions import NONE
from mailha.tasks.setup.fencing_questions import WATCHDOG
from mailha.tasks.setup.steps import alerts

CONVERT, POSTFIX = "convert", "postfix"
"""The names of two yes/no answers.

Both default to no, so that an answers file from an earlier release changes nothing.
"""


def mail_server_title(configuration_now: Cib) -> str:
    """Return the name of the cluster's mail server, capitalized to begin a sentence."""
    product = of_resource(mail_servers(configuration_now)[0])
    return product.name if product else "The mail server"


def compare_answers(terminal: Terminal, questions: Questions, node: Node, *, dry_run: bool) -> None:
    """Check the answers file against the pair, and apply the alert address in it.

    Raises errors.Failed, for example if an answer differs from the pair's current setting and
    cannot be applied.
    """
    if not questions.is_unattended:
        return
    try:
        site = model.read(node)
    except errors.Failed:
        return  # not a pair; the caller reports that
    answers = questions.given("")
    settings = alert_questions.settings_with_answers(questions, node, site.recipient)
    if wants_no_alerts(answers.get(RECIPIENT, "")) and settings.alert_to:
        raise errors.Failed(
            f"the answer '{questions.name_in_file(RECIPIENT)}' cannot be applied: alerts go to "
            f"{settings.alert_to}",
            remedy=f"'alert-relay: {NONE}' turns them off",
        )
    alert_questions.warn_of_undeliverable_alerts(terminal, questions, node, settings)
    if settings.has_alerts:
        answers.pop(RECIPIENT, "")  # alert_questions.update() applies it
    for name, reason in _find_inapplicable_answers(answers, site, node):
        raise errors.Failed(
            f"the answer '{questions.name_in_file(name)}' cannot be applied: {reason}",
            remedy="nothing was changed; correct the answers file",
        )
    recipient = answers.get(RECIPIENT) or NONE
    step = alerts.SetRecipient(node, site, recipient)
    if wants_no_alerts(recipient) or step.done():
        return
    questions.require_valid(RECIPIENT, lambda _, text: alerts.recipient_error(node, text))
    if dry_run or not questions.agree("load", step.title):
        runner.show([step], terminal.line)
    else:
        runner.run([step], terminal.line)


def _find_inapplicable_answers(
    answers: dict[str, str], site: Site, node: Node
) -> Iterator[tuple[str, str]]:
    """Yield (name, reason) for each answer that asks for a change that setup cannot make."""
    for name, values in _unchangeable_fencing_values(answers, site, node).items():
        answer = answers.get(name, "")
        if answer not in values and not set(answer.split()) <= values:
            yield (
                name,
                f"the cluster has {' and '.join(sorted(values - {'', NONE})) or NONE}, "
                "and only crm or pcs can change that",
            )
    used_scripts = {
        device.parameters.get("password_script")
        for devices_of_node in site.fencing.values()
        for device in devices_of_node
    }
    for name, script in change_questions.PASSWORD_SCRIPTS.items():
        # The initial setup ignores a password for a kind of device that it does not use, and does
        # not store it. So complain only if a different password is stored.
        if (
            answers.get(name)
            and not used_scripts & set(change_questions.PASSWORD_SCRIPTS.values())
            and node.query(script) not in ("", answers[name])
        ):
            yield name, f"no fencing device takes its password from {script}"
    if answers.get("address6") == NONE and site.address6:
        yield (
            "address6",
            "setup cannot remove an address; delete the resource "
            f"{site.address6.name} with crm or pcs first",
        )
    if answers.get("disk") and not _is_mail_disk(answers["disk"], site, node):
        yield "disk", f"the mail is on {site.volumes[0].device}, and setup does not move it"
    if wants_no_alerts(answers.get(RECIPIENT, "")) and site.recipient:
        yield (
            RECIPIENT,
            f"alerts go to {site.recipient}; to turn them off, delete the alert "
            f"{model.ALERT} with crm or pcs",
        )
    if site.contents.group or answers.get(CONVERT, "").lower() in YES:
        return
    # Exceptions to what moves can be applied only after the pair has been converted.
    staying = text_files.parse_list(node.query(f"cat {ONE_NODE_FILE}").lower())
    for name, answer in answers.items():
        is_exception = name in (inventory_screen.MACHINE, inventory_screen.MOVE) and answer not in (
            "",
            inventory_screen.NOTHING,
        )
        if (
            is_exception
            or answer == inventory_screen.STAYS
            and name.removeprefix(inventory_screen.SERVICE_PREFIX) not in (name, *staying)
        ):
            yield name, f"it needs '{CONVERT}: yes'; {ONE_NODE_FILE} lists what stays in this pair"


def _unchangeable_fencing_values(
    answers: dict[str, str], site: Site, node: Node
) -> dict[str, set[str]]:
    """Return the current values of the fencing answers that setup cannot change, by name."""
    current = {"fencing": {WATCHDOG, *[NONE] * (not site.fencing)}} if site.watchdog else {}
    bmcs = change.bmcs(site)
    for target, devices_of_node in site.fencing.items():
        name = target.partition(".")[0].lower()
        for device in devices_of_node:
            kinds = (
                [BMC]
                if name in bmcs
                else [kind for kind, offer in SETUP_OFFERS.items() if offer.agent == device.agent]
            )
            current.setdefault("fencing", set()).update(kinds, [device.agent])
            values = {
                f"fence-ip.{name}": device.parameters.get("ip", ""),
                f"fence-plug.{name}": device.plug,
                **{f"fence-{key.lower()}": value for key, value in device.parameters.items()},
            }
            if "systems_uri" in device.parameters:
                values[f"bmc-system.{name}"] = device.parameters["systems_uri"]
            if name not in bmcs:
                values.update(
                    {
                        f"bmc.{name}": device.parameters.get("ip", ""),
                        "bmc-user": device.parameters.get("username", ""),
                    }
                )
            for key, value in values.items():
                current.setdefault(key, set()).add(value)
    unset = [
        name
        for name in answers
        if name.startswith("fence-")
        and name not in current
        and name != "fence-password"
        and "." not in name
    ]
    offer = setup_offer(answers.get("fencing", ""))
    if unset and offer and offer.agent:
        needs = devices.read_parameters([node], offer)
        defaults = {
            **dict.fromkeys(needs.optional, ""),
            **{
                name: parameter.default
                for name, parameter in needs.prompted.items()
                if name != "ip"
            },
        }
        current.update(
            {
                f"fence-{name.lower()}": {default, NONE}
                for name, default in defaults.items()
                if f"fence-{name.lower()}" in unset
            }
        )
    return current


def _is_mail_disk(answer: str, site: Site, node: Node) -> bool:
    """Return True if the mail is on the disks that an answer names. Ignore unknown devices."""
    if site.mirror or answer == "drbd":
        return bool(site.mirror) and answer == "drbd"
    used = node.query(
        "lsblk --noheadings --list --inverse --output KNAME "
        + shlex.join(volume.device for volume in site.volumes)
    ).split()
    named = [
        node.query(f"lsblk --noheadings --nodeps --output KNAME {shlex.quote(word)}")
        for word in answer.split()
    ]
    return not used or all(name in ("", *used) for name in named)


def offer_conversion(terminal: Terminal, questions: Questions, site: Site) -> bool:
    """Offer once to convert a pair from an earlier release. Return True if that is accepted."""
    if not site.sync:
        return False
    if site.contents.group or questions.known(CONVERT):
        return True  # an earlier run has started the conversion
    terminal.say(
        "In this pair only services that have a cluster resource move with the mail. "
        "Other services with data, such as an LDAP directory or a spam filter, have empty "
        "or old data after a failover. setup can convert the pair so that the whole site "
        "moves. It shows what would move before it changes anything "
        f"('{CONVERT}: yes' in the answers file)."
    )
    if not questions.agree(CONVERT, "show what would move", given="no"):
        return False
    questions.remember(CONVERT, "yes")
    return True


def has_new_overrides(questions: Questions, site: Site) -> bool:
    """Return True if the answers 'machine' or 'move' name something that is new to the pair."""
    named = {
        word
        for name in (inventory_screen.MACHINE, inventory_screen.MOVE)
        for word in questions.given(name).get("", "").replace(",", " ").split()
    }
    return bool(site.contents.group) and not named <= {
        inventory_screen.NOTHING,
        *site.contents.machine,
        *site.contents.mounts,
    }


def update(terminal: Terminal, questions: Questions, pair: Pair, *, dry_run: bool) -> None:
    """Ask what to do with new services and data, and apply the answers. Raises errors.Failed."""
    running = Cluster(pair.active).configuration()
    if moves_whole_site(running, pair.site) or offer_conversion(terminal, questions, pair.site):
        try:
            _extend(terminal, questions, pair, dry_run)
        finally:
            questions.forget(inventory_screen.MACHINE)
        questions.forget(CONVERT)
    elif _has_postfix_outside(pair):
        _offer_postfix(terminal, questions, pair, dry_run)


def _extend(terminal: Terminal, questions: Questions, pair: Pair, dry_run: bool) -> None:
    extension = plan_extension(pair)
    is_new = inventory_screen.show(
        terminal,
        pair.active,
        extension.survey.inventory,
        extension.pair.site.contents,
        extension.before,
    )
    if is_new or questions.is_unattended:
        answers = inventory_screen.ask(
            questions, pair.active, extension.survey.inventory, reuse=False
        )
        if any(answers):
            extension = plan_extension(pair, *answers)
    planned, inventory = extension.pair, extension.survey.inventory
    inventory_screen.show_own_files(terminal, configuration.exclude_node_specific_files(planned))
    preflight.require_no_fixed_address(planned, inventory)
    changes = standby_changes(planned, inventory)
    if changes:
        terminal.say(f"On {pair.standby.name}:")
        terminal.items(changes)
    steps = extend.steps(extension)
    runner.show(steps, terminal.line)
    if dry_run:
        terminal.say("Nothing was changed.")
        return
    if not questions.agree("load", "apply the pending steps"):
        questions.forget(CONVERT)
        raise errors.Failed("nothing was changed", remedy="run 'mailha setup' again to continue")
    runner.run(steps, terminal.line)
    inventory_screen.show_notes(terminal, planned.site)
    terminal.say(
        "The whole site moves with the mail. It is running on "
        f"{Cluster(pair.active).locate(pair.site.server[-1].name)}."
    )


def _has_postfix_outside(pair: Pair) -> bool:
    """Return True if `mailha check` would report that Postfix does not move with the mail."""
    reports = [facts.parse(node.run("mailha check --facts")) for node in pair.nodes]
    return any(
        postfix_check.find_problems(
            Cluster(pair.active).configuration(),
            {node.node: node.neighbours or {} for node in reports},
            {name for node in reports for name in node.one_node},
            [reports[0].node],
        )
    )


def _offer_postfix(terminal: Terminal, questions: Questions, pair: Pair, dry_run: bool) -> None:
    step = AddPostfix(pair)
    terminal.say(
        f"Postfix is running on {pair.active.name} outside the cluster, and does not move "
        "with the mail. setup can add it to the cluster. Its queue is then in "
        f"{step.queue}, and it sends and accepts mail only at {pair.site.ip}. The queued "
        f"messages on both nodes are kept. {pair.site.title} is not restarted."
    )
    if dry_run:
        runner.show([step], terminal.line)
    elif questions.agree(
        POSTFIX, "add Postfix to the cluster; it accepts no mail for a few seconds", given="no"
    ):
        runner.run([step], terminal.line)
    else:
        terminal.say(
            "Postfix stays as it is. To silence the warning from 'mailha check', add "
            f"postfix.service to {ONE_NODE_FILE} on both nodes."
        )
