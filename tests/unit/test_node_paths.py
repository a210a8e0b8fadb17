# SPDX-License-Identifier: GPL-2.0-or-later
"""Symbolic links are followed only on file systems that cannot hang."""

from __future__ import annotations

import errno
import os
from pathlib import Path
from typing import Any, Callable, Dict, List, NoReturn

import pytest
from fake_machine import FakeMachine

from mailha.common import errors
from mailha.node import mounts, paths
from mailha.node.machine import Machine

TABLE = mounts.MountTable(b"""\
1 0 8:1 / / rw - ext4 /dev/vda1 rw
2 1 8:2 / /srv rw - xfs /dev/vdb1 rw
3 1 0:9 / /net rw - nfs4 filer:/export rw
4 1 0:10 / /auto rw - autofs systemd-1 rw
""")


def links(**targets: str) -> Callable[[str], str]:
    """Return a readlink for a tree with only these links. It records its calls."""
    table: Dict[str, str] = {f"/{name.replace('__', '/')}": target
                             for name, target in targets.items()}
    calls: List[str] = []

    def readlink(path: str) -> str:
        calls.append(path)
        if path in table:
            return table[path]
        raise OSError(errno.EINVAL, "Invalid argument")

    readlink.calls = calls  # type: ignore[attr-defined]
    return readlink


def follow(path: str, readlink: Callable[[str], str]) -> str:
    """Follow a path with TABLE as the mount table."""
    return paths.follow(TABLE, path, mounts.is_local, readlink)


@pytest.mark.parametrize("target, result", [
    ("/srv/kopano", "/srv/kopano/x"), ("../../srv/kopano", "/srv/kopano/x"),
    ("other", "/var/lib/other/x"), ("./other/.", "/var/lib/other/x"), ("/", "/x"),
    ("../../../../..", "/x"), ("//srv//k", "/srv/k/x")])
def test_links_lead_where_the_kernel_leads(target: str, result: str) -> None:
    assert follow("/var/lib/kopano/x", links(var__lib__kopano=target)) == result


@pytest.mark.parametrize("target, mount", [("/net/mail", "nfs4"), ("/auto/mail", "autofs")])
def test_path_on_a_network_mount_is_never_accessed(target: str, mount: str) -> None:
    readlink: Any = links(var__lib__kopano=target)
    with pytest.raises(paths.MountRejected) as caught:
        follow("/var/lib/kopano/x", readlink)
    assert caught.value.mount.fstype == mount
    assert not [path for path in readlink.calls if path.startswith(("/net", "/auto"))]


def test_mount_point_is_not_accessed() -> None:
    readlink: Any = links()
    follow("/srv/x", readlink)
    assert readlink.calls == ["/srv/x"]


def test_link_loop_fails() -> None:
    with pytest.raises(errors.Failed) as caught:
        follow("/a", links(a="/b", b="/a"))
    assert "symbolic links" in str(caught.value)


def test_real_links_are_resolved_in_a_child(tmp_path: Path) -> None:
    (tmp_path / "real").mkdir()
    (tmp_path / "link").symlink_to("real")
    assert paths.resolve(Machine(), str(tmp_path / "link" / "missing"), timeout=20,
                         accept=lambda mount: True) == str(tmp_path.resolve() / "real/missing")


@pytest.mark.parametrize("number, remedy", [(errno.EACCES, "run as root"),
                                            (errno.EIO, "namei -l /x")])
def test_readlink_error_has_a_remedy(monkeypatch: pytest.MonkeyPatch, number: int,
                                     remedy: str) -> None:
    def refuse(path: str) -> NoReturn:
        raise OSError(number, os.strerror(number), path)

    monkeypatch.setattr(os, "readlink", refuse)
    with pytest.raises(errors.Failed) as caught:
        paths.resolve(Machine(), "/x/y", timeout=20, accept=lambda mount: True)
    assert os.strerror(number) in caught.value.reason and remedy in caught.value.remedy


def test_unresponsive_disk_is_named() -> None:
    machine: Any = FakeMachine()
    machine.children.hanging.add("*")
    with pytest.raises(paths.DiskTimedOut) as caught:
        paths.resolve(machine, "/var/lib/kopano", timeout=3)
    assert caught.value.reason == "'/var/lib/kopano' did not respond within 3 s"


def test_rejection_includes_the_rest_of_the_path(tmp_path: Path) -> None:
    with pytest.raises(paths.MountRejected) as caught:
        follow("/var/x", links(var__x="/net/a/../b"))
    assert (caught.value.path, caught.value.rest) == ("/net", "a/../b")
    (tmp_path / "link").symlink_to("/proc/self/cwd")
    with pytest.raises(paths.MountRejected) as caught:
        paths.resolve(Machine(), str(tmp_path / "link"), timeout=20, accept=lambda mount:
                      mount.fstype != "proc")
    assert (caught.value.path, caught.value.rest) == ("/proc", "self/cwd")
