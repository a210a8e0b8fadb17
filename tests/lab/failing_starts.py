# SPDX-License-Identifier: GPL-2.0-or-later
"""Starts that fail in a way that no check can predict, and the remedies that tasks print."""

from __future__ import annotations

import contextlib
import re

from whole_sites import sh, words

WRAPPER = """#!/bin/sh
[ "$1" != start ] || {{ echo ocf-exit-reason:out of order >&2; exit {code}; }}
exec {original} "$@"
"""


@contextlib.contextmanager
def failing_start(lab, node, agent, code):
    """Make the start of an agent, such as "heartbeat/IPaddr2", exit with a code on one node."""
    path = f"/usr/lib/ocf/resource.d/{agent}"
    original = f"/usr/lib/ocf/resource.d/original/{agent.partition('/')[2]}"
    lab.copy_in(node, f"{path}.new", WRAPPER.format(code=code, original=original).encode(), 0o755)
    sh(lab, node, f"install -D {path} {original}; mv {path}.new {path}")
    try:
        yield
    finally:
        sh(lab, node, f"cp {original} {path}.new; chmod 755 {path}.new; mv {path}.new {path}")


def advised(result):
    """Return the commands that a task tells the administrator to run."""
    return re.findall(r"run '([^']+)'", words(result).rpartition("mailha: ")[2])
