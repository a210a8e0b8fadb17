# SPDX-License-Identifier: GPL-2.0-or-later
"""The requests of `mailha spare HOST`. fake_spare.py has the stand-ins that its tests ask for."""

from __future__ import annotations

from fake_pair.registry import run_unchanged

run_unchanged("plan.require_fresh", "plan.require_own_copies", "receiving.admit")
