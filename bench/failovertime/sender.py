# SPDX-License-Identifier: GPL-2.0-or-later
"""A real Postfix on a third machine, which sends during the faults, and what it has to defer.

All its timers have their defaults, so a deferred message would wait at least five minutes. The
benchmark counts that message, and deletes it. Only the messages of the clients are checked for
loss.

Each run has its own transport, because Postfix suspends a destination that has failed. The next run
would otherwise find its messages deferred before the fault.
"""

from __future__ import annotations

import contextlib
import itertools
import random
import re
import smtplib
import threading
import time
from dataclasses import dataclass
from typing import Iterator, Mapping, Sequence

from failover.watchdogs import WITNESS
from failovertime.pairs import BySetup, NotMeasured, Pair
from failovertime.ranges import median_and_range
from failovertime.sites import SWITCHOVER
from mailserver.pairs import ADDRESS, sh
from mailserver.sites import INSTALL, POSTFIX_UNIT
from sidebyside import ending
from sidebyside.table import render
from twonode.plan import LAN, OUTSIDE_NUMBER

TARGET = 10.0
"""The longest allowed delay of a message in a switchover, in seconds."""

PAUSE = (0.25, 0.75)
"""The range of the seconds between two messages. It varies, so that no fault is in step with it."""

FIRST_ATTEMPT = 35.0
"""Seconds from a message's arrival until it counts as deferred: more than smtp_connect_timeout."""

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
    """One message in the log.

    arrival: in seconds since the epoch.
    delay: the seconds in the queue, if the pair has accepted the message at the first attempt.
    """

    arrival: float
    sender: str = ""
    is_tried: bool = False
    delay: float | None = None

    @property
    def is_deferred(self) -> bool:
        """True also while a session with the dead node hangs, which Postfix ends after minutes."""
        return self.delay is None


Messages = Mapping[tuple[str, str], Sequence[Sequence[Message]]]
"""The messages of each run, by fault and title of the pair."""


def install(pair: Pair, runs: int) -> None:
    """Start Postfix on the third machine of a pair's lab. The machine may still be booting."""
    script = [_SCRIPT]
    for fault in pair.site.faults:
        for number in range(runs):
            name = _transport(fault, number)
            script.append(f"postconf -M '{name}/unix={name} unix - - n - - smtp'")
            route = f"{_address(fault, number)} {name}:[{ADDRESS}]"
            script.append(f"echo '{route}' >>/etc/postfix/routes")
    script.append(f"systemctl restart {POSTFIX_UNIT}")
    sh(pair.lab, WITNESS, "\n".join(script))


@contextlib.contextmanager
def sending(pair: Pair, fault: str, number: int) -> Iterator[None]:
    """Give Postfix messages for the pair while the context is open, if the site has a sender.

    number: the run, from 0.
    """
    if not pair.site.has_sender:
        yield
        return
    end = threading.Event()
    submitting = ending.in_background(_submit, pair, _address(fault, number), end)
    try:
        yield
    finally:
        end.set()
    submitting.result()


def finish(pair: Pair, fault: str, number: int) -> list[Message]:
    """Return the messages of a run, once Postfix has tried each. Raises NotMeasured."""
    if not pair.site.has_sender:
        return []
    address = _address(fault, number)
    while any(map(_is_waiting, messages := _read_messages(pair, address))):
        time.sleep(1)
    if not messages:
        raise NotMeasured(f"{fault}, {pair.title}: the sender's log shows no message")
    sh(pair.lab, WITNESS, "postsuper -d ALL deferred")  # their retries would disturb a later run
    return messages


def parse(log: str) -> list[Message]:
    """Return the messages in the output of journalctl --output=short-unix."""
    messages: list[Message] = []
    queue: dict[str, Message] = {}
    for stamp, queue_id, text in _LOG_LINE.findall(log):
        if text.startswith("client="):
            queue[queue_id] = Message(float(stamp))
            messages.append(queue[queue_id])
        message = queue.get(queue_id)
        if message is None or message.is_tried:
            continue
        if activation := re.match(r"from=<(.*)>, .*queue active", text):
            message.sender = activation.group(1)
        elif "status=sent" in text:
            message.is_tried = True
            message.delay = float(stamp) - message.arrival
        elif "status=deferred" in text:
            message.is_tried = True
    return messages


def table(messages: Messages) -> str:
    """Return a row for each fault and pair."""
    rows = []
    for (fault, pair), runs in messages.items():
        in_all_runs = list(itertools.chain.from_iterable(runs))
        shares = [_percent_deferred(run) for run in runs]
        affected = [share for share in shares if share]
        longest = _longest_delay(in_all_runs)
        rows.append(
            (
                fault,
                pair,
                f"{_count_deferred(in_all_runs)} of {len(in_all_runs)}",
                f"{_percent_deferred(in_all_runs):.1f}",
                median_and_range(shares),
                f"{len(affected)} of {len(runs)}",
                "" if longest is None else f"{longest:.1f}",
            )
        )
    heads = ("fault", "pair", "deferred by Postfix", "%", "% in a run", "runs with any")
    return render((*heads, "longest delay of the others, s"), rows, texts=2)


def verdicts(messages: Messages) -> dict[str, bool]:
    """Return each target with its measurement, and whether it is met."""
    ours = list(itertools.chain.from_iterable(messages[SWITCHOVER, BySetup.title]))
    deferred = _count_deferred(ours)
    met = {f"{SWITCHOVER}: {deferred} of {len(ours)} messages deferred, target 0": not deferred}
    longest = _longest_delay(ours)
    if longest is not None:
        met[f"{SWITCHOVER}: longest delay {longest:.1f} s, target {TARGET:g}"] = longest <= TARGET
    return met


def _count_deferred(messages: Sequence[Message]) -> int:
    return len([message for message in messages if message.is_deferred])


def _percent_deferred(messages: Sequence[Message]) -> float:
    return 100 * _count_deferred(messages) / len(messages)


def _longest_delay(messages: Sequence[Message]) -> float | None:
    """Return the longest delay of a message that was not deferred; None if all were."""
    return max((message.delay for message in messages if message.delay is not None), default=None)


def _is_waiting(message: Message) -> bool:
    return not message.is_tried and time.time() - message.arrival < FIRST_ATTEMPT


def _read_messages(pair: Pair, address: str) -> list[Message]:
    log = sh(pair.lab, WITNESS, "journalctl --quiet --output=short-unix --facility=mail")
    return [message for message in parse(log) if message.sender == address]


def _submit(pair: Pair, address: str, end: threading.Event) -> None:
    host = pair.lab.plan.address(WITNESS)
    with pair.lab.network(), smtplib.SMTP(host, 25, "outside", timeout=60) as postfix:
        while not end.wait(random.uniform(*PAUSE)):
            postfix.sendmail(address, pair.site.account.address, "Subject: news\n\nx\n")


def _transport(fault: str, number: int) -> str:
    return f"{fault.replace(' ', '-')}-{number}"


def _address(fault: str, number: int) -> str:
    return f"{_transport(fault, number)}@sender.example"
