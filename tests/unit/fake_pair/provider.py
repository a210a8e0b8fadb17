# SPDX-License-Identifier: GPL-2.0-or-later
"""A provider that routes the floating address, and the unit that calls it."""

from __future__ import annotations

import io
import os
from unittest import mock

from fake_machine import FakeUnit
from fake_pair.registry import failure, on, program, remote, run_unchanged

from mailha.agent.declaration import Call
from mailha.node.sockets import ConnectionFailed
from mailha.site.addresses.address_move import AGENT, AddressMove
from mailha.site.agents import address_agent
from mailha.tasks.setup import routed_questions

COMMAND, RESOURCE = "/usr/local/sbin/move-address", "dovecot_route"
UNIT = f"mailha-address@{RESOURCE}.service"

run_unchanged(
    "routed.move_here",
    "routed.cancel",
    "routed.wait_for_arrival",
)


class FakeProvider:
    """Becomes pair.provider.

    node: where the address is routed.
    refuses: returns True for a node whose request fails.
    ignored: the nodes whose requests succeed without any effect.
    delay: seconds from a successful request to its effect.
    """

    def __init__(self, pair, ip):
        self.node, self.requests, self.ignored, self.delay = "", [], set(), 0
        self.refuses = lambda node: False
        self._pair, self._ip = pair, ip
        pair.provider = self
        pair.alice.write(COMMAND, "#!/bin/sh\n", 0o755)
        for machine in (pair.alice, pair.bob):
            machine.write("/usr/lib/ocf/resource.d/mailha/address-command", "", 0o755)
            machine.systemd.add(UNIT, FakeUnit())
            machine.functions["observation.reachable"] = self._reachable
            machine.sockets.connect = self._connect
            machine.sockets.knock = self._knock

    def _reachable(self, machine, address, ports):
        holder = self._pair.reach(address)
        return ports if holder and (address != self._ip or holder.name == self.node) else []

    def _knock(self, endpoint, timeout):
        return "" if self._reachable(None, endpoint[0], [endpoint[1]]) else "timeout"

    def _connect(self, endpoint, timeout):
        if not self._reachable(None, endpoint[0], [endpoint[1]]):
            self._pair.clock.sleep(timeout)
            raise ConnectionFailed("timed out", "timeout")
        return io.BytesIO()


@program("move-address")
def move_address(machine, command):
    provider, node = machine.pair.provider, command.arguments[1]
    provider.requests.append(node)
    if provider.refuses(node):
        return failure(22, "HTTP 503")
    if node not in provider.ignored:
        machine.clock.after(provider.delay, lambda: setattr(provider, "node", node))
    return 0


@on("start", UNIT)
def run_unit(machine):
    """Make one attempt at a time, because a background job would run to its end."""

    def attempt():
        with machine.process():
            move = AddressMove(machine, RESOURCE)
            request = machine.is_up and move.request()
            if request and move.attempt(request):
                machine.clock.after(30, attempt)
            else:
                machine.systemd.installed[UNIT].active = "inactive"

    machine.clock.after(0.5, attempt)


def _call(machine, resource, action):
    environment = {f"OCF_RESKEY_{name}": value for name, value in resource.parameters().items()}
    environment.update(OCF_RESOURCE_INSTANCE=RESOURCE, OCF_RESKEY_CRM_meta_on_node=machine.name)
    call = Call(address_agent.AGENT, action, environment, machine.clock.monotonic)

    def run():
        if machine.is_up:
            with machine.process():
                address_agent.AGENT.action(action).handler(call, machine)

    machine.clock.after(0.01, run)  # the agent calls the cluster, which is still placing resources


@on("start", AGENT)
def start_agent(machine, resource):
    _call(machine, resource, "start")


@on("stop", AGENT)
def stop_agent(machine, resource):
    _call(machine, resource, "stop")


@remote("routed_questions.validate_command")
def validate_command(machine, path):
    """Root's files on a fake machine belong to the user who runs the tests."""
    with mock.patch("os.geteuid", return_value=os.stat(machine.root).st_uid):
        return routed_questions._validate_command(machine, path)
