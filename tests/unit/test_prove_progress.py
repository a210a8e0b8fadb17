# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha prove` shows its progress, and checks its limits before it starts."""

from __future__ import annotations

import math
import threading
from xml.etree import ElementTree

import pytest

from mailha.cluster.quorum import Quorum
from mailha.prove import proof
from mailha.prove.configuration import ProvedConfiguration, UnsupportedConfiguration


def cib(resources):
    return ElementTree.fromstring("<cib><configuration><resources>" + "".join(
        f'<primitive id="r{number}" class="ocf" provider="heartbeat" type="Dummy"/>'
        for number in range(resources)) + "</resources></configuration></cib>")


def test_one_long_task_shows_progress(monkeypatch):
    monkeypatch.setattr(proof, "PROGRESS_INTERVAL", 0.01)
    shown, repeated = [], threading.Event()

    def progress(text):
        shown.append(text)
        if len(shown) == 2:
            repeated.set()

    with proof._Workers(ProvedConfiguration(cib(1), Quorum()), 0, progress) as workers:
        assert workers.run("remedies", math.inf, repeated.wait, [(300,)]) == [True]
    assert shown[:2] == ["remedies: 0 of 1"] * 2 and shown[-1] == ""


def test_resource_limit_is_checked_before_the_baseline_runs():
    shown = []
    with pytest.raises(UnsupportedConfiguration,
                       match="101 resources are too many: the limit is 100"):
        proof.prove(cib(101), baseline=cib(100), progress=shown.append)
    assert not shown
