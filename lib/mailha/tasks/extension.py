# SPDX-License-Identifier: GPL-2.0-or-later
"""Compare a running pair with its active node, to find the services and data that are new."""

from __future__ import annotations

import os
from dataclasses import replace
from typing import NamedTuple, Sequence

from mailha.check import companions
from mailha.cluster.cib import Cib, all_resources
from mailha.common import errors, text_files
from mailha.pair.cluster import Cluster
from mailha.pair.node import Node
from mailha.products.catalog import in_cluster
from mailha.products.mariadb.product import PRODUCT as MARIADB
from mailha.services.contents import MAILSERVER, MTA, Contents, SiteUnit
from mailha.site import survey
from mailha.site.model import Pair, Site
from mailha.site.survey import SiteSurvey


class Extension(NamedTuple):
    """The planned state of a pair.

    pair: the pair with its new Contents, the list of everything that moves with the mail.
    before: the previous Contents.
    converts: True if the pair does not have the site's resources yet.
    survey: the survey of the active node.
    """

    pair: Pair
    before: Contents
    converts: bool
    survey: SiteSurvey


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
            remedy="add one first: /usr/share/doc/mailha/docs/config-sync.md",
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
    new_contents = _keep_existing_units(pair, before, new_contents, site_survey)
    if site.database is None and MARIADB.agent.name in site_survey.products:
        [database] = survey.resources(pair.active, MARIADB.agent.name, [], site_survey)
        site = replace(site, database=database)
    return Extension(
        pair._replace(site=replace(site, contents=new_contents)),
        before,
        not moves_whole_site(running, pair.site),
        site_survey,
    )


def _initial_contents(pair: Pair, running: Cib) -> Contents:
    """Return the contents for a pair that has none yet, using the answers from earlier setups."""
    site = pair.site
    server = in_cluster(running)[site.server[-1].name].agent.name
    text = pair.active.read(companions.ONE_NODE_FILE) or ""
    stays = text_files.parse_list(text_files.decode(os.fsencode(text)))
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
    pair: Pair, before: Contents, new_contents: Contents, site_survey: SiteSurvey
) -> Contents:
    """Return the new contents, plus the units from `before`, even if they are not running now.

    A unit is dropped only if it was removed or masked, or if it now belongs to the machine.
    """
    staying = {unit.name for unit in site_survey.inventory.staying}
    units = {}
    for unit in _loaded(pair.active, before.units):
        if unit.name not in staying:
            units[unit.name] = unit
    gone = {unit.name for unit in before.units} - units.keys()
    for unit in new_contents.units:
        if unit.name not in units:
            units[unit.name] = unit
        elif unit.daemon:
            units[unit.name] = unit._replace(part=units[unit.name].part)
    guarded = {
        name: resource for name, resource in before.guarded.items() if name not in gone | staying
    }
    return new_contents._replace(
        units=list(units.values()), guarded={**new_contents.guarded, **guarded}
    )


def _loaded(node: Node, units: Sequence[SiteUnit]) -> list[SiteUnit]:
    """Return the units that are neither removed nor masked."""
    if not units:
        return []
    names = [unit.name for unit in units]
    states = node.run(["systemctl", "show", "--property=LoadState", "--value", "--", *names])
    return [unit for unit, state in zip(units, states.split()) if state == "loaded"]
