# SPDX-License-Identifier: GPL-2.0-or-later
"""A power loss after Kopano has acknowledged messages without syncing them."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

import pytest
from kopano.standin.attachments import Attachments

from mailha.node.machine import Machine
from mailha.services import synchronous


@pytest.mark.parametrize("flagged", ["never", "at the start", "before a restore"])
def test_recent_messages_survive_power_loss(tmp_path: Path, flagged: str) -> None:
    disk, after, place = tmp_path / "disk", tmp_path / "after", tmp_path / "mnt"
    place.mkdir()
    disk.touch()
    subprocess.run(["truncate", "-s", "100M", disk], check=True)
    subprocess.run(["mkfs.ext4", "-q", disk], check=True)
    subprocess.run(["mount", "-o", "loop", disk, place], check=True)
    try:
        attachments = Attachments(place / "attachments")
        for number in range(200):
            attachments.path(number).parent.mkdir(parents=True, exist_ok=True)
        subprocess.run(["sync", "-f", place], check=True)
        top = str(place / "attachments")
        if flagged == "before a restore":  # which keeps only the top directory
            subprocess.run(["chattr", "+S", top], check=True)
        assert not synchronous.is_enabled(Machine(), top, 60)
        if flagged != "never":
            assert not synchronous.enable(Machine(), f"{top}/missing", 2, 60)
            assert synchronous.enable(Machine(), top, 2, 60)
            assert synchronous.is_enabled(Machine(), top, 60)
        for number in range(20):
            attachments.store(number, b"%d" % number * 5000)
        # The copy has only the data that has reached the disk, as after a power loss.
        shutil.copyfile(disk, after)
    finally:
        subprocess.run(["umount", place], check=True)
    subprocess.run(["mount", "-o", "loop", after, place], check=True)
    try:
        whole = [number for number in range(20)
                 if attachments.path(number).with_suffix(".gz").exists()
                 and attachments.fetch(number) == b"%d" % number * 5000]
    finally:
        subprocess.run(["umount", place], check=True)
    assert len(whole) == (0 if flagged == "never" else 20)
