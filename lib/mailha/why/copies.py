# SPDX-License-Identifier: GPL-2.0-or-later
"""Records that were copied from the nodes: directories, archives of crm_report, single inputs."""

from __future__ import annotations

import lzma
import tarfile
import zlib
from functools import partial
from pathlib import Path, PurePath
from typing import IO, Iterable, Iterator

from mailha.common import errors
from mailha.why.record import (BOOTS, FENCINGS, LARGEST, LOG, LOGS, NOW, PLACE, NodeRecord,
                               relevant_lines)

MOST = 20000
"""Inputs in one directory or archive. By default a node keeps 9,000 and those with errors."""

DEPTH = 4
"""Levels of a directory that are searched, as in REPORT/NODE/pengine/FILE."""

_NAMES = {
    NOW: NOW, FENCINGS: FENCINGS, BOOTS: BOOTS, "cib.xml": NOW, "cib.xml.live": NOW,
    **dict.fromkeys((*LOGS, *(f"{log}.extract.txt" for log in LOGS), "ha-log.txt",
                     "cluster-log.txt", "journal.log"), LOG)}
"""The other files, also as crm_report and crmsh call them, and their name in a record."""

_ARCHIVES = (".tar", ".tar.bz2", ".tar.gz", ".tar.xz", ".tbz2", ".tgz")

_REMEDY = f"name a copy of a node's {PLACE}, an archive of crm_report, or a pe-input file"


def read(paths: Iterable[str]) -> list[NodeRecord]:
    """Return the records in directories, archives and single inputs. Raises errors.Failed.

    A node has the name of the directory that holds its files or its directory "pengine".
    """
    places: dict[PurePath, dict[str, bytes]] = {}
    for given in paths:
        try:
            for path, name, stream in _files(Path(given).resolve()):
                place = path.parent.parent if path.parent.name == Path(PLACE).name else path.parent
                _add(places.setdefault(place, {}), name, stream)
        except (OSError, EOFError, tarfile.TarError, lzma.LZMAError, zlib.error) as error:
            raise errors.Failed(f"cannot read {given}: {getattr(error, 'strerror', '') or error}",
                                remedy=_REMEDY) from None
    nodes: dict[str, dict[str, bytes]] = {}
    for place, files in places.items():
        # The top of a report has the merged logs of its nodes.
        if files.keys() - {LOG} or not any(place in other.parents for other in places):
            nodes.setdefault(place.name, {}).update(files)
    return [NodeRecord(node, files) for node, files in nodes.items()]


def _add(files: dict[str, bytes], name: str, stream: IO[bytes]) -> None:
    """Add a file to the record of a node; of a log only the lines that matter."""
    if name == LOG:
        files[LOG] = files.get(LOG, b"") + relevant_lines(iter(partial(stream.readline, 4096), b""))
        return
    data = stream.read(LARGEST)
    if name != NOW or b"<node_state" in data:       # the cib.xml on a node's disk has no status
        files[name] = data


def _files(top: Path) -> Iterator[tuple[PurePath, str, IO[bytes]]]:
    """Yield each file of interest: its path, its name in a record, and its open stream."""
    if top.is_dir():
        paths = [path for depth in range(DEPTH) for path in sorted(top.glob("*/" * depth + "*"))
                 if _name(path) and path.is_file()]
        _check_number(top, len(paths))
        for path in paths:
            with path.open("rb") as stream:
                yield path, _name(path), stream
    elif top.name.endswith(_ARCHIVES):
        count = 0
        with tarfile.open(top) as archive:          # nothing is unpacked
            for member in archive:
                name = _name(PurePath(member.name))
                content = archive.extractfile(member) if name and member.isfile() else None
                if content:
                    count += 1
                    _check_number(top, count)
                    yield top / member.name, name, content
    else:
        with top.open("rb") as stream:
            yield top, _name(top) or f"{top.stem}.xml", stream


def _name(path: PurePath) -> str:
    """Return the name that a file has in a record; "" if it is of no interest."""
    if path.suffix == ".bz2" and not {".tar", ".log"} & set(path.suffixes):
        return path.name
    return _NAMES.get(path.name, "")


def _check_number(top: Path, count: int) -> None:
    """Raise errors.Failed if there are too many files."""
    if count > MOST:
        raise errors.Failed(f"{top} has more than {MOST:,} inputs of the scheduler",
                            remedy="copy those of the days in question into another directory")
