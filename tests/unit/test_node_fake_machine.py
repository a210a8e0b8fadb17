# SPDX-License-Identifier: GPL-2.0-or-later
"""The fake machine has the methods of the real one."""

from __future__ import annotations

import inspect
from typing import Any

import pytest
from fake_machine import FakeMachine

from mailha.node import sockets
from mailha.node.machine import Machine

PARTS = ["clock", "processes", "cgroups", "systemd", "sockets", "children", "files"]


@pytest.mark.parametrize("part", PARTS)
def test_fakes_have_the_signatures_of_the_real_classes(part: str) -> None:
    real, fake = type(getattr(Machine(), part)), type(getattr(FakeMachine(), part))
    check_same_methods(real, fake)


def test_fake_connection_has_the_real_signatures() -> None:
    from fake_machine import FakeConnection
    check_same_methods(sockets.ClientSocket, FakeConnection)


def check_same_methods(real: Any, fake: Any) -> None:
    names = [name for name, _ in inspect.getmembers(real, inspect.isfunction)
             if not name.startswith("_")]
    assert names
    for name in names:
        wanted = inspect.signature(getattr(real, name)).parameters
        given = inspect.signature(getattr(fake, name)).parameters
        assert [(p.name, p.kind, p.default) for p in wanted.values()] == \
            [(p.name, p.kind, p.default) for p in given.values()], f"{fake.__name__}.{name}"
