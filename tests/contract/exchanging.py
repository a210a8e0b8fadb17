# SPDX-License-Identifier: GPL-2.0-or-later
"""A sandbox in which a test backs up and restores real servers; see data/exchange-data."""

from __future__ import annotations

import contextlib
import json
import os
import re
from pathlib import Path

import pytest

from mailha.tasks import description
from twonode import image, layer
from twonode.bare import BareSandbox

CHECKOUT = Path(__file__).resolve().parents[2]
SUITE = os.environ.get("LAB_SUITE", "bookworm")

AWAIT = """await() { timeout 300 sh -c "until $* >/dev/null 2>&1; do sleep 0.1; done"; }\n"""


def documented(word, page="restore.md"):
    """Return the manual's shell block that contains a word."""
    blocks = re.findall(r"```sh\n(.*?)```", (CHECKOUT / "docs" / page).read_text(), re.DOTALL)
    [block] = [block for block in blocks if word in block]
    return block


class Server:
    """The sandbox. functions: the beginning of each script."""

    def __init__(self, sandbox, functions):
        self.sandbox, self._functions = sandbox, AWAIT + functions
        self.write("/root/functions", self._functions)
        self.write(
            "/usr/bin/exchange-data", (CHECKOUT / "tests/contract/data/exchange-data").read_text()
        )
        self.sh("chmod +x /usr/bin/exchange-data")

    def sh(self, script):
        result = self.sandbox.run(["sh", "-ec", f"{self._functions}\n{script}"], timeout=900)
        assert result.returncode == 0, result.stdout + result.stderr
        return result.stdout.strip()

    def write(self, path, text):
        self.sandbox.path(path).write_text(text)

    def mount_disk(self, directory, mebibytes=400):
        """Mount a new ext4 file system."""
        file = self.sandbox.scratch / Path(directory).name
        file.touch()
        os.truncate(file, mebibytes << 20)
        device = self.sandbox.device(file)
        self.sh(f"mkfs.ext4 -q {device}; mkdir -p {directory}; mount {device} {directory}")

    def date_back(self, days):
        """Make the backup older."""
        facts = json.loads(self.sandbox.path(f"/backup{description.FILE}").read_text())
        facts["time"] -= days * 86400
        self.write(f"/backup{description.FILE}", json.dumps(facts))

    def restore(self, where, ignored=""):
        """Restore, with the functions `stop` and `start`. Return the notes and warnings."""
        return self.sh(f"IGNORED={ignored} exchange-data {where} '. /root/functions; stop'; start")


@contextlib.contextmanager
def server(checkout_layer, functions, *recipes):
    if os.geteuid():
        pytest.skip("the sandbox needs root")
    layers = [checkout_layer, *(layer.ensure(SUITE, recipe, print) for recipe in recipes)]
    with BareSandbox(image.ensure(SUITE), layers=layers) as sandbox:
        yield Server(sandbox, functions)
