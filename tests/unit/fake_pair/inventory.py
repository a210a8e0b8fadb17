# SPDX-License-Identifier: GPL-2.0-or-later
"""What setup finds on a machine: the services of add_service(), and no firewall."""

from __future__ import annotations

import socket
from dataclasses import asdict
from types import SimpleNamespace

import sample_sites
from fake_pair import isolation
from fake_pair.registry import on, remote, replaces, run_unchanged

from mailha.products.catalog import MAIL_SERVERS, PRODUCTS
from mailha.site.inventory import survey
from mailha.site.inventory.inventory import Inventory, is_named
from mailha.site.inventory.units import InventoryUnit

run_unchanged("survey.count_files")


@on("new")
def have_no_site(machine):
    machine.inventory = Inventory()


@on("serving pair")
def have_the_site(machine, site):
    for unit in site.contents.units:
        machine.add_unit(unit.name)
        machine.inventory.units.append(InventoryUnit(unit.name, daemon=True, listens=unit.listens))


def add_service(machine, name, *directories, listens=()):
    """Install and start a service. Each directory gets the file "data", with the service's name."""
    machine.add_unit(name, enabled=True, active=True)
    unit = InventoryUnit(name, enabled=True, active=True, daemon=True, listens=list(listens))
    machine.inventory.units.append(unit)
    for directory in directories:
        machine.write(f"{directory}/data", name)
        machine.inventory.directories.append(directory)


@remote("survey.describe")
def describe(machine, moves=(), taken=(), stays=(), both=(), strict=False):
    directories = {*machine.inventory.directories, *moves}.difference(taken, stays)
    site = Inventory(directories=sorted(directories))
    for unit in machine.inventory.units:
        if is_named(unit, [*stays, *both]):
            site.staying.append(unit)
        else:
            site.units.append(unit)
            site.related.append(unit.name)
    result = survey.SiteSurvey(site, products=[""])
    for product in PRODUCTS:
        names = [name for name in site.related if product.runs_unit(name)]
        if not names or product.contains:
            continue
        result.claimed.update(dict.fromkeys(names, product.resource))
        if product in MAIL_SERVERS:
            result.products[0], result.title = product.agent.name, product.name
        else:
            result.products.append(product.agent.name)
    return asdict(result)


@remote("survey.primitives")
def primitives(machine, **arguments):
    installed = SimpleNamespace(**{**vars(sample_sites.INSTALLED), "files": machine.files})
    return survey.primitives(installed, **arguments)


@remote("private_ports.closed")
def no_closed_ports(machine, listed, is_single, is_serving):
    return {}


@remote("senders.own_sources")
def own_sources(machine, floating):
    return [machine.address]


@remote("senders.remarks_before_binding")
def no_remarks(machine, sources):
    return []


@replaces("socket.getaddrinfo")
def resolve(host, port, *arguments, **options):
    for machine in isolation.current_pair().machines.values():
        if host in (machine.name, machine.address):
            return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", (machine.address, port or 0))]
    raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
