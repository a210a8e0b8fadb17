# SPDX-License-Identifier: GPL-2.0-or-later
"""Helpers for a pair whose floating address only the lab's provider can move."""

from __future__ import annotations

import contextlib
import re
from pathlib import Path

from bare_machines import ADDRESS
from twonode.provider import TOKEN, URL, Provider

MANUAL = Path(__file__).resolve().parents[2] / "docs/rented.md"

COMMAND = "/usr/local/sbin/move-address"
WITH_COMMAND = f"address-command: {COMMAND}"
RESOURCE = "dovecot_route"


@contextlib.contextmanager
def provider_of(lab):
    """Install the manual's example command on alice, and yield the provider that it calls."""
    example = re.search(r"```sh\n(.*?)```", MANUAL.read_text(), re.DOTALL)[1]
    script, count = re.subn(r"https://[\w.]+", URL, example)
    assert count == 1
    lab.copy_in("alice", COMMAND, script.encode(), 0o755)
    lab.copy_in("alice", "/etc/provider-token", f"Authorization: Bearer {TOKEN}\n".encode(), 0o600)
    with Provider(lab, ADDRESS).serving() as provider:
        yield provider
