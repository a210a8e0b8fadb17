# SPDX-License-Identifier: GPL-2.0-or-later
"""What becomes one group of the cluster: a mail server, what it needs, and what stands in front."""

from __future__ import annotations

from typing import Collection, Iterable, Sequence

from mailha.node.machine import Machine
from mailha.product import Move, Primitive, Product, Volume
from mailha.products import MAIL_SERVERS, PRODUCTS


class MailGroup:
    """A mail server and all that moves with it.

    server: the mail server. title: its name for people. installed: names of all products on the
    machines, without those that it may need and does not. products: what moves, in the order in
    which it starts. name: of the group; the names of its resources begin so. in_front: what takes
    letters for the mail server, such as Postfix. units: all that runs today, as patterns, in the
    order in which they stop. at_boot: those that must not start at boot any more.
    without_mount_check: those whose agent does not look whether their disk is mounted.
    """

    def __init__(self, server: Product, installed: Collection[str]) -> None:
        self.server = server
        self.title = server.name
        self.installed = installed
        self.name = server.agent.name
        self.in_front = [each for each in PRODUCTS if each.in_front and each.name in installed
                         and each.name not in server.contains]
        self._needs = [*server.needs, *(each for each in server.may_need
                                        if each.name in installed)]
        self.products = [*self._needs, server, *self.in_front]
        self.units = [unit for each in self.products[::-1]
                      for unit in (*each.units, *each.other_units)]
        self.at_boot = [unit for each in self.products for unit in each.at_boot or each.units]
        self.without_mount_check = [each.units[0] for each in self.products if each.needs_mount]

    @classmethod
    def of(cls, name: str, installed: Collection[str]) -> MailGroup:
        """Return the group of this name."""
        return cls(next(each for each in MAIL_SERVERS if each.agent.name == name), installed)

    def move(self, machine: Machine) -> Move:
        """Return what moves from this machine, and what changes on it. Raises errors.Failed."""
        parts = [each.move(machine) for each in self.products]
        return Move(topmost(path for each in parts for path in each.directories),
                    next((each.address for each in parts if each.address), ""),
                    {path: text for each in parts for path, text in each.files.items()},
                    [pair for each in parts for pair in each.single],
                    [path for each in parts for path in each.links])

    def resources(self, machine: Machine, address: Primitive, volumes: Sequence[Volume],
                  enabled: str) -> list[Primitive]:
        """Return what runs on the disks, in its order. See Product.resources.

        What stands in front of the mail server needs the address, also while that is restarted.
        """
        def of(products: Iterable[Product]) -> list[Primitive]:
            return [primitive for each in products
                    for primitive in each.resources(machine, volumes, enabled)]

        behind = of([*self._needs, self.server])
        address_first = self.server.after_address or self.in_front
        return [*([address, *behind] if address_first else [*behind, address]),
                *of(self.in_front)]

    def follower(self, volumes: Sequence[Volume], *, critical: bool) -> Primitive:
        """Return the resource that carries the configuration to the other node.

        critical: whether this Pacemaker knows no resource that is not.
        """
        include = " ".join(filter(None, (each.include for each in self.products)))
        return Primitive(
            f"{self.name}_config", "ocf:mailha:config-sync",
            ("start timeout=60s", "stop timeout=40s on-fail=ignore",
             "monitor interval=30s timeout=60s"),
            {"profile": self.name, "generation_dir": volumes[0].place,
             **({"include": include} if include else {})},
            {**({} if critical else {"critical": "false"}), "migration-threshold": "INFINITY",
             "failure-timeout": "2min"})


def topmost(paths: Iterable[str]) -> list[str]:
    """Return directories without those that are in another one."""
    found = list(dict.fromkeys(paths))
    return [path for path in found
            if not any(path != other and f"{path}/".startswith(f"{other}/") for other in found)]
