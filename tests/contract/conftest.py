# SPDX-License-Identifier: GPL-2.0-or-later
"""The fixture that gives each test module a sandbox."""

from __future__ import annotations

import os
from typing import Iterator

import pytest

from twonode import image
from twonode.sandbox import Sandbox


@pytest.fixture(scope="module")
def sandbox() -> Iterator[Sandbox]:
    """A sandbox in which mailha is installed."""
    if os.geteuid():
        pytest.skip("the sandbox needs root")
    with Sandbox(image.ensure(os.environ.get("LAB_SUITE", "bookworm"))) as machine:
        yield machine
