# SPDX-License-Identifier: GPL-2.0-or-later
"""An example's cluster, as an administrator runs it with pcs and crm."""

import contextlib
import json
import os
from xml.etree import ElementTree

from failover.cluster import Cluster
from labs import SUITE, keep
from waiting import wait_for
from wrong_values import wrong_value

from mailha.agent import loading
from mailha.cluster import cib
from mailha.cluster.pacemaker import Status
from mailha.products.catalog import PRODUCTS

ACTIVE, STANDBY = "bob", "alice"
"""The examples prefer bob."""


@contextlib.contextmanager
def example(product):
    """Yield the Administrator of a new cluster."""
    cluster = Cluster(product, f"t{os.getpid()}-m", SUITE)
    with keep(cluster.lab):
        cluster.up()
        admin = Administrator(cluster)
        for resource in admin.resources():
            if resource.type in (product.agent.name for product in PRODUCTS):
                admin.run(f"mailha guards on {resource.identifier}", STANDBY)
        yield admin


class Administrator:
    """Runs commands, on the active node unless another one is named."""

    def __init__(self, cluster):
        self.cluster = cluster
        self._original = self.run("cibadmin --query --scope configuration").stdout

    def run(self, script, node=ACTIVE, **options):
        return self.cluster.lab.execute(node, ["sh", "-ec", script], timeout=300, **options)

    def change(self, script):
        """Run commands, and wait until the cluster has reacted."""
        self.run(f"{script}\ncrm_resource --wait --timeout 240s")

    def status(self):
        return Status(ElementTree.fromstring(self.run("crm_mon -1r --output-as=xml").stdout))

    def resources(self):
        """Return the resources of mailha's agents."""
        configuration = cib.parse(self.run("cibadmin --query").stdout.encode())
        return [found for found in cib.all_resources(configuration) if found.provider == "mailha"]

    def pids(self, pattern, node=ACTIVE):
        """Return the processes that have a program, also behind an interpreter."""
        return self.run(f"pgrep -f '[/]{pattern}' || true", node).stdout.split()

    def warnings(self):
        """Return the findings of `mailha check` that are not notes."""
        facts = self.run("mailha check --facts", STANDBY).stdout
        answer = self.run("mailha check --json --with -", input=facts, check=False).stdout
        return [found for found in json.loads(answer)["findings"] if found["level"] != "note"]

    def degraded(self, resource):
        """Return the reason for which a resource is degraded, or ""."""
        failures = [found for found in self.status().failures if found.resource == resource]
        return next((found.reason for found in failures if found.code == "190"), "")

    def rename(self, names, *, refresh=True):
        """Rename running resources in maintenance mode. names: the new name for each old one."""
        self.change("crm configure property maintenance-mode=true")
        for old, new in names.items():
            self.change(f"crm configure rename {old} {new}")
            if refresh:
                self.change(f"crm_resource --refresh --resource {old}")
        self.change("crm_attribute --name maintenance-mode --delete")

    def stop(self, resource):
        self.change(f"crm_resource -r {resource} --meta -p target-role -v Stopped")

    def start(self, resource):
        self.change(f"crm_resource -r {resource} --meta -d target-role")

    def require_no_failure(self):
        status = self.status()
        assert (status.failures, status.fenced, status.lost) == ([], {}, [])

    def restore(self):
        """Load the example's configuration again, and wait until all resources run."""
        self.run("crm_attribute --name maintenance-mode --delete")
        self.change("crm_attribute --name stop-all-resources --update true; crm_resource --cleanup")
        self.run("cibadmin --replace --scope configuration --xml-pipe", input=self._original)
        self.cluster.wait_until("all resources run", self.cluster.all_run)
        self.cluster.clean_up()


def rename_all_and_stop(admin, program, group):
    """Each resource keeps running under a new name, and its stop leaves nothing."""
    before = admin.pids(program)
    names = {found.identifier: f"{found.identifier}_new" for found in admin.resources()}
    for old, new in names.items():
        admin.rename({old: new})
    assert before and set(before) & set(admin.pids(program)), "the server was not restarted"
    assert all(admin.status().places[name] == {ACTIVE} for name in names.values())
    admin.stop(group)
    admin.require_no_failure()
    assert admin.pids(program) == admin.pids(program, STANDBY) == []
    return names


def mistype_each_parameter(admin, program):
    """Each wrong value that causes no restart makes its resource degraded, until it is undone."""
    before = admin.pids(program)[0]
    for resource in admin.resources():
        name = resource.identifier
        for parameter in loading.declaration(resource.type).parameters:
            if not parameter.reloadable:
                continue
            command = f"crm_resource -r {name} -p {parameter.name} -v"
            # crm_resource --wait does not end while a first monitor has reported "degraded".
            admin.run(f'{command} "{wrong_value(parameter)}"')
            reason = f"the next start will be refused: parameter {parameter.name}: "
            wait_for(reason, lambda name=name, reason=reason: reason in admin.degraded(name))
            right = resource.value(parameter.name)
            admin.change(
                f'{command} "{right}"' if right else f"crm_resource -r {name} -d {parameter.name}"
            )
            wait_for(f"a healthy {name}", lambda name=name: not admin.degraded(name))
    assert admin.pids(program)[0] == before, "the server was not restarted"
