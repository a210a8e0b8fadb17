# SPDX-License-Identifier: GPL-2.0-or-later
"""The questions of ``mailha setup`` for a running pair: repair, extend or convert it.

In a pair that was made by hand, only the services with a cluster resource move with the mail.
After the conversion, the whole site moves: all services, jobs and data. Only a pair that moves its
whole site has a value in site.contents.group.
"""

from __future__ import annotations

from typing import NamedTuple, Sequence

from mailha.check import safety
from mailha.check.companions import ONE_NODE_FILE
from mailha.check.node import parse
from mailha.check.postfix import find_outside
from mailha.cluster.cib import Cib
from mailha.common import errors
from mailha.console.questions import Questions
from mailha.console.terminal import Terminal
from mailha.findings.finding import NOTE, Finding
from mailha.node.machine import Machine
from mailha.node.mounts import is_within
from mailha.pair.cluster import Cluster
from mailha.products.catalog import mail_servers, of_resource
from mailha.services import contents
from mailha.site.model.model import Pair, Site
from mailha.site.records import watch_settings
from mailha.steps import config_sync, configuration, runner
from mailha.steps.standby import standby_changes
from mailha.steps.step import Step
from mailha.tasks import preflight, unit
from mailha.tasks.extension import moves_whole_site, plan_extension
from mailha.tasks.setup import extend, inventory_screen, repair
from mailha.tasks.setup.other_node import require_unchanged
from mailha.tasks.setup.steps.postfix import AddPostfix

CONVERT, POSTFIX = "convert", "postfix"
"""The names of two yes/no answers.

Both default to no, so that an answers file without them changes nothing.
"""


class Work(NamedTuple):
    """What setup has to do in a running pair.

    extends: True if it must take the inventory again.
    repairs: the findings that have a row in repair.REPAIRS.
    """

    extends: bool = False
    repairs: Sequence[Finding] = ()


def find_work(machine: Machine, terminal: Terminal) -> Work:
    """Run `mailha check`, which needs no root login, and show what it leaves for setup."""
    report = safety.run_checks(machine, [], login=True)
    ignored = watch_settings.read(machine)[0].ignored
    is_whole_site = machine.files.exists(contents.FILE)
    own, others, repairs = [], [], []
    for finding in report.findings:
        is_accepted = finding.check in ignored
        is_possible = is_whole_site or finding.kind in repair.IN_ANY_PAIR
        if is_possible and finding.kind in repair.REPAIRS and not is_accepted:
            repairs.append(finding)
        if finding.kind in repair.EXTENDS or finding in repairs:
            own.append(finding)
        elif finding.level != NOTE and not is_accepted:
            others.append(finding)
    for heading, texts in (
        ("This is not as a pair needs it:", [finding.found for finding in own]),
        ("'mailha check' has the remedy for this:", [finding.found for finding in others]),
        ("This could not be checked:", report.unknown),
    ):
        if texts:
            terminal.say(heading)
            terminal.items([("  -", text) for text in texts])
    return Work(any(finding.kind in repair.EXTENDS for finding in own), repairs)


def mail_server_title(configuration_now: Cib) -> str:
    """Return the name of the cluster's mail server, capitalized to begin a sentence."""
    product = of_resource(mail_servers(configuration_now)[0])
    return product.name if product else "The mail server"


def offer_conversion(terminal: Terminal, questions: Questions, site: Site) -> bool:
    """Offer once to convert a pair that was made by hand. Return True if that is accepted."""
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


def places_of_service(name: str, site: Site) -> list[str]:
    """Return the answers to 'service.NAME' that the pair has. name: in lower case."""
    places = []
    for answer, listed in (
        (inventory_screen.BOTH, site.contents.both),
        (inventory_screen.STAYS, site.contents.machine),
    ):
        stems = {entry.lower().removesuffix(".service") for entry in listed}
        if name.removesuffix(".service") in stems:
            places.append(answer)
    return places or [inventory_screen.MAIL]


def has_new_overrides(questions: Questions, site: Site) -> bool:
    """Return True if the answers about what moves name something that is new to the pair."""
    if not site.contents.group:
        return False
    for name, answer in questions.given(inventory_screen.SERVICE_PREFIX).items():
        wanted, _, directory = answer.partition(" ")
        if wanted and wanted not in places_of_service(name, site):
            return True
        if directory and not is_within(directory.strip(), list(site.contents.mounts)):
            return True
    named: set[str] = set()
    for name in (inventory_screen.MACHINE, inventory_screen.MOVE):
        named.update(questions.given(name).get("", "").replace(",", " ").split())
    return not named <= {inventory_screen.NOTHING, *site.contents.machine, *site.contents.mounts}


def update(
    machine: Machine,
    terminal: Terminal,
    questions: Questions,
    pair: Pair,
    work: Work,
    *,
    dry_run: bool,
) -> None:
    """Repair the pair, and add its new services and data. Raises errors.Failed."""
    running = Cluster(pair.active).configuration()
    if not work.extends:
        steps = [*repair.steps(pair, work.repairs), config_sync.PushConfiguration(pair)]
        if _confirm(terminal, questions, steps, dry_run):
            with unit.reserved(machine, "setup"):
                require_unchanged(pair)
                runner.run(steps, terminal.line)
    elif moves_whole_site(running, pair.site) or offer_conversion(terminal, questions, pair.site):
        try:
            _extend(machine, terminal, questions, pair, work, dry_run)
        finally:
            questions.forget(inventory_screen.MACHINE)
        questions.forget(CONVERT)
    elif _has_postfix_outside(pair):
        _offer_postfix(machine, terminal, questions, pair, dry_run)


def _confirm(
    terminal: Terminal, questions: Questions, steps: Sequence[Step], dry_run: bool
) -> bool:
    """Show the steps, and return False in a dry run. Raises errors.Failed if they are declined."""
    runner.show(steps, terminal.line)
    if dry_run:
        terminal.say("Nothing was changed.")
    elif not questions.agree("load", "apply the pending steps"):
        raise errors.Failed("nothing was changed", remedy="run 'mailha setup' again to continue")
    return not dry_run


def _extend(
    machine: Machine,
    terminal: Terminal,
    questions: Questions,
    pair: Pair,
    work: Work,
    dry_run: bool,
) -> None:
    # Until the steps are confirmed, the next run offers the conversion again.
    is_conversion = bool(questions.known(CONVERT))
    questions.forget(CONVERT)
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
    changes = standby_changes(planned, inventory, may_renumber=extension.may_renumber)
    if changes:
        terminal.say(f"On {pair.standby.name}:")
        terminal.items(changes)
    steps = extend.steps(extension, repair.steps(planned, work.repairs))
    if not _confirm(terminal, questions, steps, dry_run):
        return
    if is_conversion:
        questions.remember(CONVERT, "yes")
    with unit.reserved(machine, "setup"):
        require_unchanged(pair)
        if not questions.is_unattended:
            preflight.require_no_fixed_address(planned, inventory)
        runner.run(steps, terminal.line)
    inventory_screen.show_notes(terminal, planned)
    terminal.say(
        "The whole site moves with the mail. It is running on "
        f"{Cluster(pair.active).locate(pair.site.server[-1].name)}."
    )


def _has_postfix_outside(pair: Pair) -> bool:
    """Return True if `mailha check` would report that Postfix does not move with the mail."""
    reports = [parse(node.run(["mailha", "check", "--facts"])) for node in pair.nodes]
    active, standby = reports
    problems = find_outside(
        Cluster(pair.active).configuration(),
        {report.node: report.neighbours or {} for report in reports},
        {*active.one_node, *standby.one_node},
        [active.node],
    )
    return any(problems)


def _offer_postfix(
    machine: Machine, terminal: Terminal, questions: Questions, pair: Pair, dry_run: bool
) -> None:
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
        with unit.reserved(machine, "setup"):
            require_unchanged(pair)
            runner.run([step], terminal.line)
    else:
        terminal.say(
            "Postfix stays as it is. To silence the warning from 'mailha check', add "
            f"postfix.service to {ONE_NODE_FILE} on both nodes."
        )
