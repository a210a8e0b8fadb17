# SPDX-License-Identifier: GPL-2.0-or-later
"""Kopano is refused only if a failover would lose attachments, and `check` says so beforehand."""

from __future__ import annotations

import pytest
from cli_machine import configuration, kopano
from kopano_node import PASSWORD

from mailha.check import next_start
from mailha.cluster import cib

NO_DATABASE = b"ERROR 1049 (42000): Unknown database 'kopano'\n"
NO_TABLE = b"ERROR 1146 (42S02) at line 1: Table 'kopano.settings' doesn't exist\n"
DENIED = b"ERROR 1045 (28000): Access denied for user 'kopano'@'localhost' (using password: YES)\n"


def problems(node):
    """Return what `mailha check` knows about the next start."""
    resource = kopano(node.resource, data_dir=str(node.data))
    return next_start.collect(node.machine, cib.parse(configuration(resource)), [])


def use_auto(node, directory, **answer):
    text = node.machine.files.content["/etc/kopano/server.cfg"].decode()
    text = text.replace(str(node.data), directory).replace("storage = files", "storage = auto")
    node.write("server", text)
    node.machine.children.answer(["sh", "-c"], **answer)


@pytest.mark.parametrize("kind", ["ext4", "xfs", "nfs4", "overlay", "tmpfs"])
def test_file_system_without_danger_is_not_refused(node, kind):
    node.machine.mount(str(node.data), kind, "/dev/drbd1")
    assert problems(node.started()) == []


def test_running_server_on_btrfs_is_told_and_left_alone(node):
    node.started().machine.mount(str(node.data), "btrfs", "/dev/drbd1")
    [problem] = problems(node)
    assert problem.is_certain and "'sync' option" in problem.remedy and node.monitor().code == 0
    node.machine.mount(str(node.data), "btrfs", "/dev/drbd1", "rw,sync")
    assert problems(node) == []


@pytest.mark.parametrize(
    "answer",
    [
        {"stdout": b"files\n"},
        {"stdout": b"files_v2\n"},
        {"stdout": b""},
        {"code": 1, "stderr": NO_DATABASE},
        {"code": 1, "stderr": NO_TABLE},
    ],
)
def test_auto_with_files_on_the_system_disk_is_told_and_then_refused(node, answer):
    use_auto(node.started(), "/srv/kopano", **answer)
    [problem] = problems(node)
    assert problem.is_certain and "below data_dir" in problem.remedy and node.monitor().code == 0
    node.stops()
    answer = node.start()
    assert answer.code == 1 and "/srv/kopano/attachments" in answer.reason and not node.alive()


@pytest.mark.parametrize("is_on_btrfs", [False, True])
@pytest.mark.parametrize("storage", [b"database\n", b"s3\n"])
def test_auto_without_files_starts(node, storage, is_on_btrfs):
    node.machine.mount(str(node.data), "btrfs" if is_on_btrfs else "ext4", "/dev/drbd1")
    use_auto(node, str(node.data) if is_on_btrfs else "/srv/kopano", stdout=storage)
    assert problems(node.started()) == []
    queries = [ran for ran in node.machine.children.ran if PASSWORD.encode() in ran.stdin]
    assert queries and not any(PASSWORD in " ".join(ran.argv) for ran in queries)


@pytest.mark.parametrize("answer", [{"code": 1, "stderr": DENIED}, {"code": 127}, {"takes": 1e6}])
def test_unknown_storage_is_a_warning(node, answer):
    use_auto(node, "/srv/kopano", **answer)
    result = node.start()
    assert result.code == 0 and "if Kopano's database selects file storage" in result.log


def test_database_is_not_asked_about_a_safe_directory(node):
    use_auto(node, str(node.data))
    assert not any(PASSWORD.encode() in ran.stdin for ran in node.started().machine.children.ran)
