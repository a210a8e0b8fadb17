# SPDX-License-Identifier: GPL-2.0-or-later
"""All in which one mail server differs from another."""

from __future__ import annotations

from typing import Mapping

from mailha.agent.declaration import Call
from mailha.common import errors
from mailha.node.machine import Machine
from mailha.services import banners, restarts
from mailha.services.evidence import Health
from mailha.services.release import VersionCheck
from mailha.services.service import Group, Service


class MailServer:
    """One call of an agent that runs a mail server.

    What start(), stop() and monitor() of the modules with these names do is the same for all mail
    servers. Each product derives its own class, and says in these methods what is particular about
    it. Only the first three have no default.

    deadline: of machine.clock, when the action has to have an answer. begin: of the wall clock,
    when the first service was started.
    """

    def __init__(self, call: Call, machine: Machine) -> None:
        self.call = call
        self.machine = machine
        self.deadline = machine.clock.monotonic() + call.left()
        self.begin = 0.0

    # Its services

    def bare_group(self) -> Group:
        """Return the group as the parameters name it, without reading any configuration of it.

        That is enough to find its processes, for a stop or a probe without a record.
        """
        raise NotImplementedError

    def examine(self) -> Group:
        """Return the group as this node would run it. Raises what keeps it from running here."""
        raise NotImplementedError

    def release(self, group: Group) -> VersionCheck | None:
        """Return the version to compare with what last ran on the data.

        None where every release reads what any other one has written. Raises errors.MailhaError.
        """
        raise NotImplementedError

    def unrecorded_group(self) -> Group:
        """Return the group for a probe or a monitor where no start has left its record."""
        return self.bare_group()

    def is_complete(self, recorded: set[str]) -> bool:
        """Return whether the services that a start has recorded are all that the resource names."""
        return recorded == {each.name for each in self.bare_group().services}

    def touches_data(self) -> bool:
        """Return whether two of this resource would damage the data."""
        return any(each.touches_data for each in self.bare_group().services)

    # Its start, in this order

    def make_room(self, group: Group) -> None:
        """Remove what dead services have left, make what the start needs. Raises errors.Failed."""

    def wait(self, group: Group) -> bool:
        """Wait for what is not in the group; return whether that took so long that all may differ.

        Raises errors.BudgetSpent, and errors.Failed when a stop is ordered meanwhile.
        """
        return False

    def environment(self) -> Mapping[str, str]:
        """Return the environment of programs that no unit runs."""
        return {}

    def prepared(self) -> None:
        """Do what has to follow the record of the group, before anything is started."""

    def ask(self, service: Service, timeout: float) -> None:
        """Raise errors.Failed as long as a service does not truly serve."""
        banners.check(self.machine, service, timeout)

    def explain(self, service: Service, release: VersionCheck | None) -> str:
        """Return the last words of a dead service, "" if there are none, or raise a better reason.

        release: to be retracted if the service has refused the data.
        """
        return ""

    def still_prepares(self, group: Group) -> bool:
        """Return whether what does not serve in time is at work that would have to begin again."""
        return False

    def end(self, group: Group) -> None:
        """Report what there is to report about a group that serves."""

    # Its monitor

    def check_state(self, group: Group, seen: list[Health]) -> errors.Degraded | None:
        """Return what degrades a group that serves otherwise; raise errors.Failed for worse."""
        return None

    def check_answers(self, group: Group, seen: list[Health]) -> None:
        """Talk to every service that serves by all other evidence, at depth 10 and deeper.

        Raises errors.Degraded and errors.Failed.
        """
        call, machine = self.call, self.machine
        bad = banners.greet(call, machine, [each.service for each in seen if each.serves])
        bad = banners.ask_again(call, machine, bad)
        banners.judge(group, restarts.greet_again(call, machine, group, bad))

    def excuse(self, group: Group, seen: list[Health]) -> errors.Degraded | None:
        """Return why a group of which something is missing is degraded and not to be recovered."""
        return None

    # Its stop

    def must_go_on(self, state: Health) -> bool:
        """Return whether a service does what must not be cut short, however long it takes."""
        return False

    def group_to_stop(self) -> Group:
        """Return the group with all that a stop has to end, besides what start has recorded."""
        return self.bare_group()

    def tidy_up(self, group: Group) -> None:
        """Remove what the services have left; whatever this raises is a warning."""
