# SPDX-License-Identifier: GPL-2.0-or-later
"""Add the active node's new services and data to a running pair.

The same code converts a pair that was made by hand, in which only the services with a cluster
resource move with the mail. The resources for the whole site are added, and everything that had no
resource counts as new. Unlike the first setup, a conversion has no copy of the data on which to
rehearse a failover, so the result is tested with a real switchover.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Sequence

from mailha.products import programs
from mailha.products.mariadb.product import PRODUCT as MARIADB
from mailha.products.postfix.product import PRODUCT as POSTFIX
from mailha.site.agents import unstarted
from mailha.site.inventory import survey
from mailha.site.render import render
from mailha.site.render.patch import Patch
from mailha.steps import cluster, config_sync, corosync, local_mail, units
from mailha.steps.named_paths import AddNamedPaths
from mailha.steps.retiring import DisableUnits
from mailha.steps.standby import standby_steps
from mailha.steps.step import Step
from mailha.tasks import unfinished
from mailha.tasks.extension import Extension
from mailha.tasks.setup.steps import adoption, continuity, postfix
from mailha.tasks.setup.steps.adoption import Adoption
from mailha.tasks.setup.steps.clients import AddClientResources


def steps(extension: Extension, repairs: Sequence[Step] = ()) -> list[Step]:
    """Return the steps that extend the pair, with those of mailha.tasks.setup.repair."""
    pair, site_survey = extension.pair, extension.survey
    site, active, new_contents = pair.site, pair.active, pair.site.contents
    is_old_pacemaker = cluster.is_old_pacemaker(active)
    new_programs = _new_programs(extension)
    is_database_new = site.database is not None and not cluster.has_element(
        active, site.database.name
    )
    current_site = replace(site, database=None) if is_database_new else site

    def database_patch() -> Patch:
        patch = Patch(old=is_old_pacemaker)
        render.add_database(patch, site)
        return patch

    result = [
        *standby_steps(pair, site_survey.inventory, may_renumber=extension.may_renumber),
        *map(corosync.DelayBoot, pair.nodes),
        adoption.ConfigurePrograms(pair, new_programs),
    ]
    if added := [name for name in new_contents.both if name not in extension.before.both]:
        result.append(units.StartOnBoth(pair.standby, pair, added))
    if extension.converts:
        result += [
            adoption.CreateSiteList(pair),
            cluster.ApplyPatch(
                active,
                "add the site's resources",
                lambda: render.conversion_patch(current_site, old=is_old_pacemaker),
            ),
            cluster.ApplyPatch(
                active,
                "make the mail services depend on their directories",
                lambda: render.mount_constraints(current_site, old=is_old_pacemaker),
            ),
        ]
    for batch in _adoptions(extension):
        result += [adoption.CopyDirectories(batch), adoption.MountDirectories(batch)]
    if site.mta is None and POSTFIX.agent.name in site_survey.products:
        result.append(postfix.AddPostfix(pair))
    result += [*_disable_steps(extension), adoption.CompleteSiteList(extension)]
    prepared = unstarted.prepared(extension.before)
    if names := [name for name in prepared if name in new_contents.guarded]:
        result.append(continuity.StartUnits(active, names))
    if is_database_new:
        result += [
            cluster.ApplyPatch(active, "add the MariaDB resource", database_patch),
            cluster.GuardProducts(pair.standby, [MARIADB.resource]),
        ]
    result += [
        local_mail.RelayLocalMail(node, pair, new_programs, keeps_files=True) for node in pair.nodes
    ]
    result += [local_mail.SetRelayOrigin(node, active) for node in pair.nodes]
    result += repairs
    if extension.converts:
        result.append(AddClientResources(pair))
    result += [adoption.SyncWholeSite(pair), config_sync.PushConfiguration(pair)]
    result.append(AddNamedPaths(pair))
    if extension.converts or unfinished.read(active, unfinished.CONVERSION):
        result.append(adoption.SwitchoverTest(pair))
    return result


def _disable_steps(extension: Extension) -> list[Step]:
    """Return the steps for the units that leave the site. They must run before any guard goes."""
    pair = extension.pair
    result: list[Step] = []
    if retired := extension.retired:
        for node in (pair.standby, pair.active):
            result.append(DisableUnits(node, retired, f"the retired {', '.join(retired)}"))
    if own := extension.only_on_active:
        what = f"{', '.join(own)}, which only {pair.active.name} will run"
        result.append(DisableUnits(pair.standby, own, what))
    return result


def _new_programs(extension: Extension) -> list[programs.Program]:
    """Return the programs whose settings must be adjusted. A new Postfix has its own step."""
    known = [] if extension.pair.site.mta else [programs.POSTFIX]
    if not extension.converts:
        known += programs.rows_for_site(extension.before)
    return [row for row in programs.rows_for_site(extension.pair.site.contents) if row not in known]


def _adoptions(extension: Extension) -> list[Adoption]:
    """Return the new directories, grouped by the units that use them."""
    pair = extension.pair
    units_by_directory = pair.active.call(
        adoption.units_using,
        directories=extension.survey.inventory.directories,
        names=[unit.name for unit in pair.site.contents.units],
        timeout=survey.INVENTORY_TIMEOUT,
    )
    batches: dict[tuple[str, ...], list[str]] = {}
    for directory, names in units_by_directory.items():
        batches.setdefault(tuple(names), []).append(directory)
    return [Adoption(pair, directories, names) for names, directories in batches.items()]
