# SPDX-License-Identifier: GPL-2.0-or-later
"""Two fake machines, alice and bob, on which `mailha` runs in this process and in virtual time.

    def test_switchover_is_continued():
        for pair in interrupted(serving_pair, "switchover bob --yes"):
            assert pair.cluster.active == "bob"

    pair = serving_pair()                # alice is active; FakePair() has no cluster
    pair.bob.write("/etc/motd", "text")  # the files are in a temporary directory
    pair.bob.children.answer(["lvextend"], code=5)  # overrides a stand-in for one test
    code, out, err = pair.run("grow --yes", on="bob")
    with pair.nodes() as (alice, bob):   # the product's Node, to try one step
        ...

Everything that the product runs needs a stand-in, or the test fails. It also fails if the product
reaches for a file, a process or a socket of the real host. Each module in this package is loaded,
and registers its stand-ins with the decorators of fake_pair.registry:

    @program("drbdadm", "role")          # or @script(drbd.CONSTANT)
    def role(machine, command):
        return machine.roles[command.arguments[-1]]

    @remote("blocks.fingerprint")        # or run_unchanged("blocks.fingerprint")
    def fingerprint(machine, path):
        return "0123"

This tests the logic of a task. Only the lab shows that the real programs behave like these.

The stand-ins for DRBD and for a SAN replay output that was recorded from DRBD 8.4 and from iSCSI
with multipath. DRBD 9 is not recorded, because Debian has no such module. test_kernels_states.py
and test_kernels_san_states.py in tests/lab record each state again, and compare.
"""

import importlib
import pkgutil

from fake_pair.interruptions import interrupted
from fake_pair.pair import FakePair
from fake_pair.serving import serving_pair

__all__ = ["FakePair", "interrupted", "serving_pair"]

for _module in pkgutil.iter_modules(__path__):
    importlib.import_module(f"{__name__}.{_module.name}")
