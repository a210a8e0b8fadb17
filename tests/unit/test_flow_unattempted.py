# SPDX-License-Identifier: GPL-2.0-or-later
"""The probe warns of mail that has waited five minutes without a delivery attempt."""

from __future__ import annotations

import json
import time
from unittest.mock import Mock

import pytest
from fake_machine import FakeMachine
from test_flow import instance

from mailha.flow import probe
from mailha.flow.result import ProbeResult
from mailha.products.postfix import queue_files
from mailha.site.records.watch_settings import WatchSettings

# The beginning of a file that Exim 4.96 has written for `exim -odq`. After `exim -M` it lacked
# "-deliver_firsttime", and after `exim -Mf` it had "-frozen 1799435024" below that line.
EXIM_ID, EXIM_TIME = "1xmFFY-000359-1O", 1799435024
EXIM_HEADER = f"""\
{EXIM_ID}-H
root 0 0
<dora@example.net>
{EXIM_TIME} 0
-received_time_usec .433807
-received_time_complete 1799435024.445376
-ident root
-received_protocol local
-body_linecount 0
-max_received_linelength 10
-allow_unqualified_recipient
-allow_unqualified_sender
-deliver_firsttime
-tls_resumption A
XX
1
anna@example.com

176P Received: from root by mail.example.com with local (Exim 4.96)
"""
TRIED = EXIM_HEADER.replace("-deliver_firsttime\n", "")
FROZEN = EXIM_HEADER.replace("-tls_", "-frozen 1799435024\n-tls_")

WARNING = "a message has been waiting for 5 min without a delivery attempt"


def outcome_at(machine, now, instances):
    machine.clock.wall_offset += now - machine.clock.wall()
    running = probe._Probe(machine, Mock(), WatchSettings(), ProbeResult(now), False)
    running._start = Mock()
    return running._test_queue(instances)


def in_postfix(directory, queue, seconds, recipient="anna@example.com", mode=0o700, age=0):
    """Return the outcome for one message that was moved into a queue some seconds ago."""
    (directory / queue).mkdir()
    (directory / queue / "A1").touch(mode)
    listed = {"queue_id": "A1", "queue_name": queue, "arrival_time": time.time() - age}
    listed.update(sender="dora@example.net", recipients=[{"address": recipient}])
    machine = FakeMachine()
    machine.children.answer(["sh"], stdout=json.dumps(listed).encode())
    return outcome_at(machine, time.time() + seconds, [instance(f"queue_directory = {directory}")])


@pytest.mark.parametrize(
    "queue, recipient",
    [("active", "anna@example.com"), ("incoming", "far@example.net"), ("maildrop", "root")],
)
def test_message_that_postfix_has_not_tried_is_a_warning(tmp_path, queue, recipient):
    outcome = in_postfix(tmp_path, queue, 310, recipient)
    assert (outcome.state, outcome.text) == ("warning", WARNING)


@pytest.mark.parametrize(
    "queue, seconds, more",
    [
        pytest.param("active", 240, {}, id="four minutes"),
        pytest.param("hold", 310, {}, id="on hold"),
        pytest.param("active", 310, {"recipient": "far@example.net"}, id="slow remote server"),
        pytest.param("incoming", 310, {"mode": 0o600}, id="slow client"),
        pytest.param("active", 5, {"age": 600}, id="second attempt"),
    ],
)
def test_ordinary_wait_in_postfix_is_no_warning(tmp_path, queue, seconds, more):
    assert in_postfix(tmp_path, queue, seconds, **more).state == "ok"


@pytest.fixture
def exim(tmp_path):
    (tmp_path / "input/Y").mkdir(parents=True)
    machine = FakeMachine()
    machine.children.answer(["/usr/sbin/exim4"], stdout=f"spool_directory = {tmp_path}\n".encode())
    return machine


@pytest.mark.parametrize(
    "place, header, seconds, state",
    [
        ("input", EXIM_HEADER, 301, "warning"),
        ("input/Y", EXIM_HEADER, 301, "warning"),
        ("input", EXIM_HEADER, 299, "ok"),
        ("input", TRIED, 301, "ok"),
        ("input", TRIED + "-deliver_firsttime\n", 301, "ok"),
        ("input", FROZEN, 301, "ok"),
        ("input", "", 301, "ok"),
    ],
)
def test_only_a_message_that_exim_has_not_tried_is_a_warning(
    exim, tmp_path, place, header, seconds, state
):
    (tmp_path / place / f"{EXIM_ID}-H").write_text(header)
    outcome = outcome_at(exim, EXIM_TIME + seconds, [])
    assert outcome.state == state and (state == "ok" or outcome.text == WARNING)


def test_slow_first_attempt_of_exim_is_no_warning(exim, tmp_path):
    (tmp_path / f"input/{EXIM_ID}-H").write_text(EXIM_HEADER)
    exim.files.locked_by_others.add(f"{tmp_path}/input/{EXIM_ID}-D")
    assert outcome_at(exim, EXIM_TIME + 301, []).state == "ok"


def test_older_deferred_mail_and_newer_mail_hide_nothing_in_exim(exim, tmp_path, monkeypatch):
    monkeypatch.setattr(queue_files, "LONG", 3)
    (tmp_path / f"input/{EXIM_ID}-H").write_text(EXIM_HEADER)
    for number in range(10):
        for moment in ("1xmA00", "1xmFJ0"):
            (tmp_path / f"input/{moment}-00000{number}-00-H").write_text(TRIED)
    assert outcome_at(exim, EXIM_TIME + 301, []).text == WARNING


def test_queue_of_another_mta_is_unknown():
    assert outcome_at(FakeMachine(), EXIM_TIME, []).state == "unknown"
