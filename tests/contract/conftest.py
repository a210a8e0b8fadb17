# SPDX-License-Identifier: GPL-2.0-or-later
"""The fixtures that give a test module a sandbox, or a test two machines."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Iterator

import pytest
import two_machines

from twonode import image
from twonode.sandbox import Sandbox


@pytest.fixture(scope="module")
def sandbox() -> Iterator[Sandbox]:
    """A sandbox in which mailha is installed."""
    if os.geteuid():
        pytest.skip("the sandbox needs root")
    with Sandbox(image.ensure(os.environ.get("LAB_SUITE", "bookworm"))) as machine:
        yield machine


@pytest.fixture(scope="session")
def checkout_layer(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A layer with the library and the executables of this checkout."""
    return two_machines.install(tmp_path_factory.mktemp("checkout"))


@pytest.fixture
def machine_layers() -> list[Path]:
    """More software for `machines`. A module overrides this with results of layer.ensure()."""
    return []


@pytest.fixture
def machines(checkout_layer: Path, machine_layers: list[Path]
             ) -> Iterator[two_machines.TwoMachines]:
    """Two new machines for the steps of setup."""
    if os.geteuid():
        pytest.skip("the machines need root")
    with two_machines.start([checkout_layer, *machine_layers]) as started:
        yield started
