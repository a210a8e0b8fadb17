# SPDX-License-Identifier: GPL-2.0-or-later
"""What the mailha commands need to know about Postfix."""

from __future__ import annotations

from typing import Collection, Iterable, Sequence

from mailha.cluster.cib import Cib, Resource
from mailha.cluster.update_labels import KNOWN_USERS, RELEASE_COMMAND
from mailha.common import errors
from mailha.node.machine import Machine
from mailha.node.packages import Version
from mailha.node.systemd import Unit
from mailha.products.postfix.agent import AGENT, DEFAULT_QUEUE, INSTANCE, PLAIN, unit_name
from mailha.products.postfix.settings import MAIN_CF, MASTER_CF
from mailha.products.product import ManagedResource, Primitive, Product, Volume
from mailha.services.service import Service


class PostfixProduct(Product):
    """Postfix, whose queue moves with the mail."""

    def runs_with_any_agent(self, resource: Resource) -> bool:
        """Return True if a resource runs Postfix, even if it uses another provider's agent."""
        return self.runs(resource) or resource.type == "postfix"

    def installed_version(self, machine: Machine, timeout: float) -> Version:
        """Return the version of the package. Without main.cf, Postfix counts as not installed."""
        if not machine.files.exists(self.files[0]):
            raise errors.NotInstalled(f"{self.files[0]} does not exist on this node")
        return super().installed_version(machine, timeout)

    def find_units(self, machine: Machine, names: Iterable[str], timeout: float,
                   resource: ManagedResource) -> dict[str, Unit]:
        """Return the unit that runs Postfix itself."""
        units = machine.systemd.units([INSTANCE, PLAIN], timeout=timeout)
        return {AGENT.name: units[unit_name(units)]}

    def dangers(self, machine: Machine, cib: Cib | None) -> Sequence[tuple[str, str, str]]:
        """Return soft_bounce if an upgrade has left it on."""
        if not machine.files.exists(KNOWN_USERS):
            return []
        return [("soft_bounce = yes", "no sender learns of a wrong address", RELEASE_COMMAND)]

    def resources(self, machine: Machine, volumes: Sequence[Volume], units: Collection[str]
                  ) -> list[Primitive]:
        """Return the resource, with the queue on the first mail disk."""
        return [self.primitive({"queue_dir": f"{volumes[0].place}/postfix"})]


PRODUCT = PostfixProduct(
    name="Postfix", agent=AGENT, services={AGENT.name: Service(AGENT.name, PLAIN)},
    units=(INSTANCE, PLAIN), users=("postfix",),
    files=(MAIN_CF, MASTER_CF), directories=(DEFAULT_QUEUE,),
    resource="postfix", package="postfix", version_service=AGENT.name, has_mailboxes=False,
    any_uid=True,
    certificate_options=(r"\w*tls_cert_file", r"smtpd_tls_\w*cert_file", "smtpd_tls_chain_files"))
