# SPDX-License-Identifier: GPL-2.0-or-later
"""The checks of `mailha replace` before it erases a disk."""

from __future__ import annotations

import os
from types import SimpleNamespace

import pytest

from mailha.common import errors
from mailha.site.model.model import Pair, backing_disks
from mailha.steps import drbd
from mailha.tasks.replace.steps import require_other_disk

RESOURCE = """resource mail {
    disk { c-max-rate 50M; }
    volume 0 { device /dev/drbd0 minor 0; meta-disk internal; }
    on alice { volume 0 { disk "/dev/a0"; } volume 1 { disk /dev/a1; } }
    on bob { volume 0 { disk "/dev/b0"; } volume 1 { disk /dev/b1; } }
}
"""


@pytest.mark.parametrize("node", ["alice", "bob"])
def test_new_disks_are_written_only_for_the_replaced_node(node):
    changed = drbd.with_disks(RESOURCE, node, ["/dev/new0", "/dev/new1"])
    assert backing_disks(changed) == {**backing_disks(RESOURCE), node: ["/dev/new0", "/dev/new1"]}


class Files(SimpleNamespace):
    """A node whose disks are files."""

    def succeeds(self, argv):
        return os.path.exists(argv[-1])

    def run(self, argv):
        return os.path.getsize(argv[-1])

    def call(self, function, **arguments):
        return function(None, **arguments)


def test_the_disk_of_the_surviving_copy_is_refused_by_its_last_block(tmp_path, monkeypatch):
    monkeypatch.setattr(os, "O_DIRECT", 0)      # tmpfs may lack it
    for name, last in (("own", b"1"), ("same", b"1"), ("old copy", b"2")):
        (tmp_path / name).write_bytes(b"mail" * 2048 + last * 4096)
    pair = Pair(SimpleNamespace(active="alice", backing={"alice": [str(tmp_path / "own")]}),
                Files(name="alice"), Files(name="bob"))
    require_other_disk(pair, str(tmp_path / "old copy"))
    with pytest.raises(errors.Failed, match="alice has the only copy"):
        require_other_disk(pair, str(tmp_path / "same"))
