# SPDX-License-Identifier: GPL-2.0-or-later
"""A single server with Postfix, Kopano's stand-in and MariaDB, for the tests of `mailha setup`."""

from __future__ import annotations

import contextlib

from bare_machines import let_in, machines
from kopano import single
from labs import SUITE
from mailserver.recipe import POSTFIX


@contextlib.contextmanager
def single_server(*more_layers, **options):
    """Start two machines, with a database and its users on bob."""
    with machines("k", single.provisioner(SUITE), disks={"mail": 512, "more": 64, **single.DISKS},
                  layers=(POSTFIX, *more_layers), **options) as lab:
        lab.execute("bob", ["sh", "-eux"], input=single.SCRIPT, timeout=240)
        let_in(lab)
        yield lab
