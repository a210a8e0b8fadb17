# SPDX-License-Identifier: GPL-2.0-or-later
"""Change a node's power state and verify it: the rules for off, on and reboot.

off: the command is always sent. The state must then be read as off twice, half a second apart, in
one session. A single reading proves little, because BMCs reply from a cache and some nodes power
themselves on again. The command is repeated while the node stays on.

reboot: the node is powered off as above, and then powered on until the state is read as on. The
node is fenced once it is off, so a failed power-on does not fail the action.

A power cycle or reset is never used, because there is no way to verify that the node was ever off
(fence_ipmilan with method=cycle reports success even if nothing happened).
"""

from __future__ import annotations

from typing import Callable, TypeVar

from mailha.fencing.deadline import Deadline, Phases
from mailha.fencing.declaration import PowerSession
from mailha.fencing.failures import (FenceTimedOut, FencingFailed, LoginRefused,
                                     PowerCommandRefused, PrivilegeTooLow, SessionsExhausted)

OFF_READING_INTERVAL = 0.5
"""Guarantee: two "off" readings, this many seconds apart, prove that a node is off."""

FIRST_PAUSE = 0.05
MAX_PAUSE = 1.0
"""Seconds between readings while the node is not in the requested state. The pause doubles each
time, from FIRST_PAUSE up to MAX_PAUSE."""

FIRST_RESEND_DELAY = 2.0
"""Seconds before a command is repeated; doubled each time. Repeating is necessary because many BMCs
accept but ignore an "on" that comes soon after "off"."""

FIRST_RETRY_PAUSE = 0.25
MAX_RETRY_PAUSE = 2.0
"""Seconds before a failed request is tried again with a new login. The pause doubles each time,
from FIRST_RETRY_PAUSE up to MAX_RETRY_PAUSE."""

POWER_ON_TIMEOUT = 10.0
"""Guarantee: after the power-off of a reboot, the agent tries for at most this many seconds to
power the node on. The limit is short because the cluster waits for the agent before it starts the
resources elsewhere."""

MIN_LOGIN_TIME = 0.5
"""A new login is attempted only if more than this many seconds remain."""

Result = TypeVar("Result")


class Power:
    """Reads and sets the power state of a node, and logs in to its BMC again when needed.

    connect: logs in; raises FencingFailed.
    phases: records the duration of each phase.
    address: the BMC's address, for messages.
    session: the number of the current session; each login increments it.
    """

    def __init__(self, connect: Callable[[], PowerSession], deadline: Deadline, phases: Phases,
                 address: str) -> None:
        self._connect = connect
        self.deadline = deadline
        self.phases = phases
        self.address = address
        self._bmc: PowerSession | None = None
        self._command_accepted = self._has_polled = False
        self.session = 0

    def is_on(self) -> bool:
        """Read the power state, retrying transient errors. Raises FencingFailed."""
        return self._retry("reads", lambda bmc: bmc.is_on())

    def set_power(self, on: bool) -> None:
        """Send a power command, and repeat it if it may have been lost. Raises FencingFailed."""
        self._retry("orders", lambda bmc: self._send(bmc, on))
        self._command_accepted = True

    def _send(self, bmc: PowerSession, on: bool) -> None:
        """Send a power command. Before the first "off", poll the power state for the log.

        The cluster cannot tell a power cut from a hung node. The log field found=off or found=on
        shows which it was, and `mailha why` reads that field.
        """
        if not (on or self._has_polled):
            self._has_polled = True
            was_on = bmc.poll_power()
            if was_on is not None:
                self.phases.note("found", "on" if was_on else "off")
        bmc.set_power(on)

    def close(self) -> None:
        """End the session, if there is one."""
        bmc, self._bmc = self._bmc, None
        if bmc is not None:
            with self.phases("close"):
                bmc.close()

    def _retry(self, counter: str, request: Callable[[PowerSession], Result]) -> Result:
        """Send a request to the BMC. After a transient failure, retry in a new session.

        counter: the log field that counts these requests.
        """
        pause = FIRST_RETRY_PAUSE
        last_failure: FencingFailed | None = None
        while True:
            try:
                self.deadline.time_left()
                bmc = self._session()
                self.phases.count(counter)
                return request(bmc)
            except FenceTimedOut:
                # The previous failure is more informative than an interrupted attempt.
                if last_failure is not None:
                    raise last_failure from None
                raise
            except FencingFailed as failure:
                # BMCs can reject a valid user for a few seconds during a power change (OpenBMC
                # issue 1812). So after an accepted command, a rejection is retried too.
                is_transient = failure.transient or self._command_accepted and isinstance(
                    failure, (LoginRefused, PrivilegeTooLow))
                if not is_transient:
                    raise
                self.close()
                has_answered = self.session > 0 or isinstance(failure, SessionsExhausted)
                remaining = self.deadline.end - self.deadline.clock() if has_answered \
                    else self.deadline.contact_time_left()
                if remaining <= pause + MIN_LOGIN_TIME:
                    raise
                last_failure = failure
                self.deadline.pause(pause)
                pause = min(pause * 2, MAX_RETRY_PAUSE)

    def _session(self) -> PowerSession:
        """Return the current session, logging in if there is none."""
        if self._bmc is None:
            with self.phases("login"):
                self.phases.count("logins")
                self._bmc = self._connect()
            self.session += 1
        return self._bmc


class PowerCommand:
    """A power command that is repeated at growing intervals while it has no effect."""

    def __init__(self, power: Power, on: bool) -> None:
        self._power = power
        self._on = on
        self._resend_delay = FIRST_RESEND_DELAY
        self._pause = FIRST_PAUSE
        self._resend_time = 0.0
        self.refusal: PowerCommandRefused | None = None

    def send(self) -> None:
        """Send the command now. Raises FencingFailed.

        A refusal that may mean "already in that state" is only recorded, because the caller reads
        the power state next.
        """
        try:
            self._power.set_power(self._on)
            self.refusal = None
        except PowerCommandRefused as refusal:
            if not refusal.maybe_done:
                raise
            self.refusal = refusal
        self._resend_time = self._power.deadline.clock() + self._resend_delay
        self._resend_delay *= 2
        self._pause = FIRST_PAUSE

    def wait(self) -> None:
        """Wait until the next reading, and repeat the command if it is due.

        Raises FencingFailed.
        """
        deadline = self._power.deadline
        deadline.pause(min(self._pause, self._resend_time - deadline.clock()))
        self._pause = min(self._pause * 2, MAX_PAUSE)
        if deadline.clock() >= self._resend_time:
            self.send()

    def refused(self) -> str:
        """Return the BMC's refusal of the last command, to append to a reason; "" if none."""
        return f" (the last command was refused: {self.refusal.reason})" if self.refusal else ""


def off(power: Power) -> None:
    """Power the node off, and return when that is verified. Raises FencingFailed."""
    command = PowerCommand(power, False)
    with power.phases("order"):
        command.send()
    with power.phases("verify"):
        _verify_off(power, command)


def _verify_off(power: Power, command: PowerCommand) -> None:
    deadline = power.deadline
    was_on: bool | None = None
    came_back_on = False
    first_off: tuple[int, float] | None = None      # session and time of the first "off" reading
    try:
        while True:
            was_on = power.is_on()
            now = deadline.clock()
            if was_on:
                if first_off is not None:
                    came_back_on, first_off = True, None
                    command.send()      # the node, or a person, turned the power on again
                command.wait()
            elif first_off is None or first_off[0] != power.session:
                first_off = (power.session, now)
                deadline.pause(OFF_READING_INTERVAL)
            elif now - first_off[1] >= OFF_READING_INTERVAL:
                return
            else:
                deadline.pause(first_off[1] + OFF_READING_INTERVAL - now)
    except FenceTimedOut:
        if not (was_on or came_back_on):
            raise
        detail = f"{deadline.seconds:.0f} s after the power-off command{command.refused()}"
        raise FencingFailed(
            f"the node at {power.address} keeps powering on again {detail}" if came_back_on
            else f"the node at {power.address} is still on {detail}",
            remedy="check the BMC; if it requests an ACPI shutdown, set HandlePowerKey=ignore in "
                   "that node's logind.conf, or raise power_timeout") from None


def on(power: Power) -> None:
    """Power the node on, and return when it has been read as on. Raises FencingFailed."""
    command = PowerCommand(power, True)
    was_off = False
    try:
        with power.phases("order"):
            command.send()
        with power.phases("verify"):
            while not power.is_on():
                was_off = True
                command.wait()
    except FenceTimedOut:
        if not was_off:
            raise
        raise FencingFailed(
            f"the node at {power.address} is still off {power.deadline.seconds:.0f} s after the "
            f"power-on command{command.refused()}",
            remedy="check whether the BMC can power it on by other means") from None


def power_on_after_reboot(power: Power, power_wait: float) -> str:
    """Power the node on after the power-off of a reboot, and wait until it is read as on.

    power_wait: seconds before the command is sent.

    Returns the error text, or "" on success. It does not raise, because the node is already fenced.
    """
    power.deadline.restart(power_wait + POWER_ON_TIMEOUT)
    try:
        with power.phases("wait"):
            power.deadline.pause(power_wait)
        on(power)
    except FencingFailed as failure:
        return str(failure)
    return ""
