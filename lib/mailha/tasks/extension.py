# SPDX-License-Identifier: GPL-2.0-or-later
"""Compare a running pair with its active node, to find the services and data that are new."""

from __future__ import annotations

from dataclasses import replace
from typing import NamedTuple, Sequence

from mailha.check import companions
from mailha.cluster.cib import Cib, all_resources
from mailha.common import errors
from mailha.pair.cluster import Cluster
from mailha.pair.node import Node
from mailha.products.catalog import in_cluster
from mailha.products.mariadb.product import PRODUCT as MARIADB
from mailha.services.contents import MAILSERVER, MTA, PARTS, Contents
from mailha.site.inventory import survey
from mailha.site.inventory.inventory import is_named
from mailha.site.inventory.survey import SiteSurvey
from mailha.site.inventory.units import is_dropped_instance
from mailha.site.model.model import Pair, Site
from mailha.steps.units import properties


class Extension(NamedTuple):
    """The planned state of a pair.

    pair: the pair with its new Contents, the list of everything that moves with the mail.
    before: the previous Contents.
    converts: True if the pair does not have the site's resources yet.
    survey: the survey of the active node.
    retired: the units that leave the site, and must start on neither node.
    """

    pair: Pair
    before: Contents
    converts: bool
    survey: SiteSurvey
    retired: Sequence[str] = ()

    @property
    def may_renumber(self) -> bool:
        """True if services or data join the site, whose owners must have the same ids."""
        added = self.pair.site.contents.guarded.keys() - self.before.guarded.keys()
        return self.converts or bool(added or self.survey.inventory.directories)

    @property
    def reassigned(self) -> list[str]:
        """The units that leave the site, because they now run on one machine or on both."""
        dropped = self.before.guarded.keys() - self.pair.site.contents.guarded.keys()
        return [unit.name for unit in self.survey.inventory.staying if unit.name in dropped]

    @property
    def only_on_active(self) -> list[str]:
        """The reassigned units that now belong to the machine."""
        staying, both = self.survey.inventory.staying, self.pair.site.contents.both
        shared = {unit.family for unit in staying if is_named(unit, both)}
        own = {unit.name for unit in staying if unit.family not in shared and not unit.of_system}
        return sorted(own.intersection(self.reassigned))


def moves_whole_site(running: Cib, site: Site) -> bool:
    """Return True if a pair moves its whole site, and any conversion is finished."""
    return bool(site.contents.group) and any(
        resource.identifier == site.sync and resource.value("profile") == "site"
        for resource in all_resources(running)
    )


def plan_extension(
    pair: Pair, stays: Sequence[str] = (), both: Sequence[str] = (), moves: Sequence[str] = ()
) -> Extension:
    """Return the pair, extended to include everything on its active node. Changes nothing.

    stays, both, moves: the administrator's new answers; see MoveOverrides in tasks/setup.
    """
    site, running = pair.site, Cluster(pair.active).configuration()
    if not site.sync:
        raise errors.Failed(
            "this cluster has no ocf:mailha:config-sync resource",
            remedy="add one first: 'config-sync' in /usr/share/doc/mailha/docs/by-hand.md",
        )
    before = site.contents if site.contents.group else _initial_contents(pair, running)
    with_answers = before._replace(
        machine=sorted({*before.machine, *stays}), both=sorted({*before.both, *both})
    )
    decisions = {
        **survey.existing_decisions(with_answers, running, pair.active.name),
        "moves": moves,
    }
    site_survey = survey.survey_node(pair.active, **decisions)
    if site.database is None and MARIADB.agent.name in site_survey.products:
        site_survey = survey.survey_node(pair.active, **decisions, strict=True)
    _mark_cluster_units(site_survey, running, before)
    place = site.volumes[-1].place
    parts = [part for part in (MAILSERVER, MTA) if running.by_id(before.resource(part)) is not None]
    sources = {directory: place + directory for directory in site_survey.inventory.directories}
    new_contents = survey.contents(site_survey, with_answers, sources, parts)
    gone = _gone_units(pair.active, before, new_contents)
    new_contents = _keep_existing_units(before, new_contents, site_survey, gone)
    # A unit that another agent runs is not stopped, and keeps that agent's guard.
    site_resources = [before.resource(part) for part in PARTS]
    retired = sorted(name for name in gone if before.guarded.get(name) in site_resources)
    if site.database is None and MARIADB.agent.name in site_survey.products:
        [database] = survey.resources(pair.active, MARIADB.agent.name, [], site_survey)
        site = replace(site, database=database)
    return Extension(
        pair._replace(site=replace(site, contents=new_contents)),
        before,
        not moves_whole_site(running, pair.site),
        site_survey,
        retired,
    )


def _initial_contents(pair: Pair, running: Cib) -> Contents:
    """Return the contents for a pair that has none yet, using the stored list of what stays."""
    site = pair.site
    server = in_cluster(running)[site.server[-1].name].agent.name
    text = pair.active.read(companions.ONE_NODE_FILE) or ""
    stays = companions.parse_one_node_list(text)
    more = [ip for ip in site.ips[1:] if ip != site.ip6]
    listed = Contents(server, server, site.ip, site.nodes, machine=stays, address6=site.ip6)
    return listed._replace(more_addresses=more)


def _mark_cluster_units(site_survey: SiteSurvey, running: Cib, before: Contents) -> None:
    """Mark the units that already have a cluster resource, so that they do not count as new."""
    products = set(in_cluster(running).values())
    for name in list(site_survey.claimed):
        if any(product.runs_unit(name) for product in products):
            site_survey.claimed[name] = before.guarded.get(name, "")
    for resource in all_resources(running):
        if resource.standard in ("systemd", "service", "lsb"):
            name = resource.type if "." in resource.type else f"{resource.type}.service"
            site_survey.claimed[name] = ""


def _keep_existing_units(
    before: Contents, new_contents: Contents, site_survey: SiteSurvey, gone: set[str]
) -> Contents:
    """Return the new contents, plus the units from `before`, even if they are not running now.

    A unit is dropped only if it is gone, or if it now belongs to the machine.
    """
    staying = {unit.name for unit in site_survey.inventory.staying}
    dropped = gone | staying.difference(new_contents.guarded)
    units = {unit.name: unit for unit in before.units}
    for unit in new_contents.units:
        if unit.name not in units:
            units[unit.name] = unit
        elif unit.daemon:
            units[unit.name] = unit._replace(part=units[unit.name].part)
    guarded = {**new_contents.guarded, **before.guarded}
    return new_contents._replace(
        units=[unit for unit in units.values() if unit.name not in dropped],
        guarded={name: resource for name, resource in guarded.items() if name not in dropped},
    )


def _gone_units(node: Node, before: Contents, new_contents: Contents) -> set[str]:
    """Return the units that are removed or masked, with the sockets and timers that start them."""
    listed = {unit.name for unit in before.units}
    wanted = ("LoadState", "Triggers", "ActiveState", "WantedBy")
    states = properties(node, sorted({*listed, *before.guarded}), *wanted)
    absent = {name for name in states if states[name]["LoadState"] in ("not-found", "masked")}
    absent.update(
        unit.name for unit in before.units if is_dropped_instance(unit, states[unit.name])
    )
    # An unused unit keeps its guard while its package is a part of the site.
    gone = {name for name in absent if name in listed or name not in new_contents.guarded}
    for name, values in states.items():
        started = set(values.get("Triggers", "").split())
        if started and started <= (absent if name in listed else gone):
            gone |= {name, *started}
    return gone
