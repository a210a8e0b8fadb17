# SPDX-License-Identifier: GPL-2.0-or-later
"""Read records that were copied from the nodes: directories, crm_report archives, single inputs.

A record is the scheduler inputs (pe-input files), the fencing history and the logs of one node.
"""

from __future__ import annotations

import lzma
import tarfile
import zlib
from functools import partial
from pathlib import Path, PurePath
from typing import IO, Iterable, Iterator

from mailha.common import errors
from mailha.why.record import (BOOTS, CURRENT_CIB, FENCINGS, LOG, LOGS, MAX_SIZE, PENGINE_DIRECTORY,
                               NodeRecord, relevant_lines)

MAX_INPUTS = 20000
"""The maximum number of inputs in a directory or archive.

By default a node keeps 9,000 inputs, plus those with errors.
"""

SEARCH_DEPTH = 4
"""How many directory levels are searched, as in REPORT/NODE/pengine/FILE."""

_RECORD_NAMES = {
    CURRENT_CIB: CURRENT_CIB, FENCINGS: FENCINGS, BOOTS: BOOTS, "cib.xml": CURRENT_CIB,
    "cib.xml.live": CURRENT_CIB,
    **dict.fromkeys((*LOGS, *(f"{log}.extract.txt" for log in LOGS), "ha-log.txt",
                     "cluster-log.txt", "journal.log"), LOG)}
"""For each file that is not an input: its name in a record, by its name in a copy or a report."""

_ARCHIVE_SUFFIXES = (".tar", ".tar.bz2", ".tar.gz", ".tar.xz", ".tbz2", ".tgz")

_REMEDY = f"specify a copy of {PENGINE_DIRECTORY}, a crm_report archive, or a pe-input file"


def read(paths: Iterable[str]) -> list[NodeRecord]:
    """Return the records in directories, archives and single inputs. Raises errors.Failed.

    A node is named after the directory that contains its files or its "pengine" directory.
    """
    directories: dict[PurePath, dict[str, bytes]] = {}
    for argument in paths:
        try:
            for path, name, stream in _files(Path(argument).resolve()):
                directory = path.parent.parent if path.parent.name == Path(PENGINE_DIRECTORY).name \
                    else path.parent
                _add(directories.setdefault(directory, {}), name, stream)
        except (OSError, EOFError, tarfile.TarError, lzma.LZMAError, zlib.error) as error:
            reason = getattr(error, "strerror", "") or error
            raise errors.Failed(f"cannot read {argument}: {reason}", remedy=_REMEDY) from None
    nodes: dict[str, dict[str, bytes]] = {}
    for directory, files in directories.items():
        # Skip the top directory of a report, which contains the merged logs of all nodes.
        if files.keys() - {LOG} or not any(directory in other.parents for other in directories):
            nodes.setdefault(directory.name, {}).update(files)
    return [NodeRecord(node, files) for node, files in nodes.items()]


def _add(files: dict[str, bytes], name: str, stream: IO[bytes]) -> None:
    """Add a file to the record of a node. A log is reduced to its relevant lines."""
    if name == LOG:
        files[LOG] = files.get(LOG, b"") + relevant_lines(iter(partial(stream.readline, 4096), b""))
        return
    data = stream.read(MAX_SIZE)
    if name != CURRENT_CIB \
            or b"<node_state" in data:       # skip a cib.xml from disk: it has no status
        files[name] = data


def _files(top: Path) -> Iterator[tuple[PurePath, str, IO[bytes]]]:
    """Yield each file of interest: its path, its name in a record, and its open stream."""
    if top.is_dir():
        paths = [path for depth in range(SEARCH_DEPTH)
                 for path in sorted(top.glob("*/" * depth + "*"))
                 if _name_in_record(path) and path.is_file()]
        _check_count(top, len(paths))
        for path in paths:
            with path.open("rb") as stream:
                yield path, _name_in_record(path), stream
    elif top.name.endswith(_ARCHIVE_SUFFIXES):
        count = 0
        with tarfile.open(top) as archive:          # nothing is unpacked
            for member in archive:
                name = _name_in_record(PurePath(member.name))
                content = archive.extractfile(member) if name and member.isfile() else None
                if content:
                    count += 1
                    _check_count(top, count)
                    yield top / member.name, name, content
    else:
        with top.open("rb") as stream:
            yield top, _name_in_record(top) or f"{top.stem}.xml", stream


def _name_in_record(path: PurePath) -> str:
    """Return the name that a file has in a record; "" if it is of no interest."""
    if path.suffix == ".bz2" and not {".tar", ".log"} & set(path.suffixes):
        return path.name
    return _RECORD_NAMES.get(path.name, "")


def _check_count(top: Path, count: int) -> None:
    """Raise errors.Failed if there are too many files."""
    if count > MAX_INPUTS:
        raise errors.Failed(f"{top} has more than {MAX_INPUTS:,} scheduler inputs",
                            remedy="copy the inputs of the relevant days into another directory")
