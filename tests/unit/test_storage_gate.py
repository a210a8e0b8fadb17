# SPDX-License-Identifier: GPL-2.0-or-later
"""With an unusable imapd.conf, the last node runs Postfix, but nothing else on the disk."""

from __future__ import annotations

import pytest

from mailha.agent import run
from mailha.agent.declaration import Action, Agent
from mailha.common import errors
from mailha.products.cyrus.imapd import ConfigurationUnusable
from mailha.services.storage_gate import StorageGate
from mailha.sync import deferral

TYPO = ConfigurationUnusable("/etc/imapd.conf, line 3, has no colon")
UNFIT = errors.NotAllowedHere("/var/lib/cyrus is on NFS")


class Storage:
    """The resource that checks the storage, before BlueMind in its group."""

    def __init__(self, node):
        self.node, self.finding = node, TYPO
        gate = StorageGate(self._check, lambda *_: None, lambda *_: None, ConfigurationUnusable)
        actions = tuple(
            Action(name, getattr(gate, name), 60) for name in ("start", "stop", "monitor")
        )
        self._agent = Agent("storage", "", "", (), actions)
        node.pacemaker.define("storage", node.resource)
        node.pacemaker.nodes["bob"] = "off"
        node.machine.children.answer(["systemctl", "start", deferral.UNIT])

    def _check(self, call, machine):
        if self.finding:
            raise self.finding

    def call(self, action):
        self.node.machine.clock.sleep(30)
        environment = self.node.environment(interval=30 if action == "monitor" else 0)
        environment["OCF_RESOURCE_INSTANCE"] = "storage"
        return run.perform(self._agent, ["storage", action], environment)


@pytest.fixture
def storage(mailnode):
    return Storage(mailnode)


def test_unfit_storage_is_refused_on_the_last_node(storage):
    storage.finding = UNFIT
    assert storage.call("start") == 5


def test_typo_fails_the_start_while_another_node_can_try(storage, mailnode):
    mailnode.pacemaker.nodes["bob"] = "online"
    assert storage.call("start") == 5


def test_only_postfix_touches_the_data_until_the_check_has_passed(storage, mailnode):
    def writers():
        services = [mailnode.profile.services[name] for name in mailnode.names]
        running = [service for service in services if service.unit in mailnode.alive()]
        return {service.name for service in running if service.touches_data}

    assert storage.call("start") == 0 and "line 3" in mailnode.started().monitor().reason
    for storage.finding in (TYPO, UNFIT):
        assert (storage.call("monitor"), mailnode.monitor().code) == (190, 190)
        assert writers() == {"postfix"}
    storage.finding = None
    assert (storage.call("monitor"), mailnode.monitor().code) == (0, 0) and "cyrus" in writers()
