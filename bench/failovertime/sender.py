# SPDX-License-Identifier: GPL-2.0-or-later
"""A real Postfix on a third machine, which sends during the faults, and the delays in its log.

All its timers have their defaults, and its queue is never flushed. So it retries a deferred message
at the first queue run that is at least five minutes later. The next runs go on meanwhile, and three
rules keep them from changing the figure:

- Each fault has its own transport, because Postfix suspends a destination that has failed.
- A transport gets no more messages after the run in which one of its messages was late.
- A retry that meets a later fault ends the measurement of that message, as a lower bound.
"""

from __future__ import annotations

import contextlib
import random
import re
import smtplib
import threading
import time
from dataclasses import dataclass
from typing import Iterator, Mapping, Sequence

from failover.cluster import NotInTime, wait_for
from failover.watchdogs import WITNESS
from failovertime.pairs import BySetup, NotMeasured, Pair
from failovertime.sites import SWITCHOVER
from mailserver.pairs import ADDRESS, sh
from mailserver.sites import INSTALL, POSTFIX_UNIT
from sidebyside import command, ending
from sidebyside.table import render
from twonode.plan import LAN, OUTSIDE_NUMBER

TARGET = 10.0
"""The longest allowed delay of a message in a switchover, in seconds."""

PAUSE = (0.25, 0.75)
"""The range of the seconds between two messages. It varies, so that no fault is in step with it."""

FIRST_ATTEMPT = 35.0
"""Seconds to wait for the first attempt: a little more than smtp_connect_timeout."""

PATIENCE = 660.0
"""Seconds to wait for a message: a minute more than minimal_backoff_time and queue_run_delay."""

_SCRIPT = f"""
until systemctl start basic.target; do sleep 1; done
echo 'postfix postfix/main_mailer_type select Internet Site' | debconf-set-selections
{INSTALL} postfix
postconf -e myhostname=mail.sender.example inet_protocols=ipv4 \\
    mynetworks={LAN.address(OUTSIDE_NUMBER)} \\
    sender_dependent_default_transport_maps=texthash:/etc/postfix/routes
"""

_LOG_LINE = re.compile(r"(?m)^ *([\d.]+) \S+ postfix/\S+ ([0-9A-F]+): (.*)")


@dataclass
class Message:
    """One message in the log. The times are seconds since the epoch.

    attempt: when the last attempt began. end: when the pair accepted it, or the retry began that
    has failed.
    """

    arrival: float
    sender: str = ""
    attempt: float = 0.0
    is_deferred: bool = False
    is_sent: bool = False
    end: float | None = None

    def delay(self, now: float) -> float:
        """Return the seconds in the queue. This is a lower bound unless the message is sent."""
        return (self.end or now) - self.arrival


Delays = Mapping[tuple[str, str], Sequence[Message]]
"""The messages by fault and title of the pair."""


def install(pair: Pair) -> None:
    """Start Postfix on the third machine of a pair's lab. The machine may still be booting."""
    script = [_SCRIPT]
    for fault in pair.site.faults:
        name = _transport(fault)
        script.append(f"postconf -M '{name}/unix={name} unix - - n - - smtp'")
        script.append(f"echo '{_address(fault)} {name}:[{ADDRESS}]' >>/etc/postfix/routes")
    script.append(f"systemctl restart {POSTFIX_UNIT}")
    sh(pair.lab, WITNESS, "\n".join(script))


@contextlib.contextmanager
def sending(pair: Pair, fault: str) -> Iterator[None]:
    """Give Postfix messages for the pair while the context is open, if the site has a sender."""
    if not pair.site.has_sender or any(map(_is_late, _messages(pair, fault))):
        yield
        return
    end = threading.Event()
    submitting = ending.in_background(_submit, pair, fault, end)
    try:
        yield
    finally:
        end.set()
    submitting.result()


def wait_for_first_attempts(pair: Pair, fault: str) -> None:
    """Wait until Postfix has tried each message, so that the next fault cannot delay that."""

    def are_tried() -> bool:
        return all(message.is_sent or message.is_deferred for message in _messages(pair, fault))

    if pair.site.has_sender:
        with contextlib.suppress(NotInTime):  # a session with a dead node lasts for minutes
            wait_for("Postfix has tried each message", are_tried, FIRST_ATTEMPT)


def collect(pairs: Sequence[Pair]) -> Delays:
    """Wait for Postfix's retries, and return all messages. Raises NotMeasured."""
    delays = {}
    for fault in pairs[0].site.faults:
        for pair in pairs:
            if any(map(_is_waiting, _messages(pair, fault))):
                command.say(f"{fault}, {pair.title}: waiting up to 11 minutes for Postfix's retry")
            while any(map(_is_waiting, messages := _messages(pair, fault))):
                time.sleep(2)
            if not messages:
                raise NotMeasured(f"{fault}, {pair.title}: the sender's log shows no message")
            delays[fault, pair.title] = messages
    return delays


def parse(log: str) -> list[Message]:
    """Return the messages in the output of journalctl --output=short-unix."""
    messages: list[Message] = []
    queue: dict[str, Message] = {}
    for stamp, queue_id, text in _LOG_LINE.findall(log):
        if text.startswith("client="):
            queue[queue_id] = Message(float(stamp))
            messages.append(queue[queue_id])
        message = queue.get(queue_id)
        if message is None or message.end:
            continue
        if activation := re.match(r"from=<(.*)>, .*queue active", text):
            message.sender, message.attempt = activation.group(1), float(stamp)
        elif "status=sent" in text:
            message.is_sent, message.end = True, float(stamp)
        elif "status=deferred" in text:
            if message.is_deferred:
                message.end = message.attempt
            message.is_deferred = True
    return messages


def table(delays: Delays) -> str:
    """Return a row for each fault and pair."""
    rows = []
    for (fault, pair), messages in delays.items():
        deferred = sum(message.is_deferred for message in messages)
        rows.append((fault, pair, str(len(messages)), str(deferred), _longest(messages)))
    heads = ("fault", "pair", "messages from Postfix", "deferred", "longest delay, s")
    return render(heads, rows, texts=2)


def verdicts(delays: Delays) -> dict[str, bool]:
    """Return the target with its measurement, and whether it is met."""
    messages = delays[SWITCHOVER, BySetup.title]
    is_met = all(message.is_sent and message.delay(time.time()) <= TARGET for message in messages)
    return {f"{SWITCHOVER}: longest delay {_longest(messages)} s, target {TARGET:g}": is_met}


def _longest(messages: Sequence[Message]) -> str:
    now = time.time()
    seconds = max(message.delay(now) for message in messages)
    is_exact = all(message.is_sent for message in messages)
    return f"{seconds:.1f}" if is_exact else f"over {seconds:.1f}"


def _is_late(message: Message) -> bool:
    return message.is_deferred or not message.is_sent


def _is_waiting(message: Message) -> bool:
    return not message.end and message.delay(time.time()) < PATIENCE


def _messages(pair: Pair, fault: str) -> list[Message]:
    log = sh(pair.lab, WITNESS, "journalctl --quiet --output=short-unix --facility=mail")
    return [message for message in parse(log) if message.sender == _address(fault)]


def _submit(pair: Pair, fault: str, end: threading.Event) -> None:
    host = pair.lab.plan.address(WITNESS)
    with pair.lab.network(), smtplib.SMTP(host, 25, "outside", timeout=60) as postfix:
        while not end.wait(random.uniform(*PAUSE)):
            postfix.sendmail(_address(fault), pair.site.account.address, "Subject: news\n\nx\n")


def _transport(fault: str) -> str:
    return fault.replace(" ", "-")


def _address(fault: str) -> str:
    return f"{_transport(fault)}@sender.example"
