# SPDX-License-Identifier: GPL-2.0-or-later
"""The entries of one run. Each pytest process appends to the file that MAILHA_LEDGER names."""

from __future__ import annotations

import contextlib
import os
import re
import subprocess
from pathlib import Path
from typing import Iterable, List, Sequence, Set, Tuple
from xml.etree import ElementTree

from ledger import recorder
from twonode import package
from twonode.lab import Lab, LabError

VARIABLE = "MAILHA_LEDGER"


def add(entries: Iterable[str]) -> None:
    """Add entries. Outside the runner there is no ledger, and this does nothing."""
    if VARIABLE in os.environ:
        with open(os.environ[VARIABLE], "ab", buffering=0) as book:
            book.write("".join(f"{entry}\n" for entry in entries).encode())


def add_options(argv: Sequence[str], code: int) -> None:
    """Add the options of a run of `mailha` on a fake machine, if it has succeeded."""
    if entries := recorder.option_entries(argv, code):
        add(entries)


def add_fencing(agent: str, action: str, code: int) -> None:
    """Add the call of a fence agent outside a node, if it has powered a machine off."""
    if code == 0 and action in ("off", "reboot"):
        add([f"fence agent {agent}"])


def read() -> Set[str]:
    """Return the entries so far."""
    return set(Path(os.environ[VARIABLE]).read_text().splitlines())


def install(disk: Path, suite: str) -> None:
    """Put the recorder on the local disk of a node, before its first boot."""
    for path, data, mode in _recorder_files(suite):
        file = disk / path.lstrip("/")
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_bytes(data)
        file.chmod(mode)


def install_on_witness(lab: Lab) -> None:
    """Put the recorder on the running witness, which gets no provisions."""
    for path, data, mode in _recorder_files(lab.plan.suite):
        lab.copy_in(lab.plan.witness, path, data, mode)


def _recorder_files(suite: str) -> List[Tuple[str, bytes, int]]:
    """Return the path, the contents and the mode of each file of the recorder."""
    module = Path(recorder.CHECKOUT_SUMS).with_suffix("")
    sums = subprocess.check_output(["dpkg-deb", "--info", package.ensure(suite), "md5sums"])
    return [(recorder.CHECKOUT_SUMS, sums, 0o644),
            (f"{module}.py", Path(recorder.__file__).read_bytes(), 0o644),
            (f"{module}.pth", f"import {module.name}; {module.name}.start()\n".encode(), 0o644),
            (recorder.ENTRIES, b"", 0o666)]     # Pacemaker runs the alert agent as hacluster


def collect(lab: Lab) -> None:
    """Add the entries of the machines that are up. The others keep theirs for the next call."""
    for machine in lab.plan.machines:
        try:
            entries = _output(lab, machine, "sort", "--unique", recorder.ENTRIES)
            add(entries.replace("\0", "").splitlines())     # a power cut can leave zeros
            if machine in lab.plan.nodes and not _has_other_release(lab, machine):
                add(agent_actions(_output(lab, machine, "cibadmin", "--query"), machine))
        except LabError:
            continue


def times(lab: Lab, since: float) -> List[Tuple[float, float, str]]:
    """Return the beginning, the end and name of the commands and steps that have ended since."""
    calls = []
    for machine in lab.plan.machines:
        with contextlib.suppress(LabError):
            text = _output(lab, machine, "cat", recorder.ENTRIES + recorder.TIMES)
            for begin, end, name in re.findall(r"(?m)^([\d.]+) ([\d.]+) (.*)$", text):
                if float(end) >= since:
                    calls.append((float(begin), float(end), f"{machine}: {name}"))
    return sorted(calls)


def agent_actions(cib: str, node: str) -> List[str]:
    """Return the actions of mailha's resource agents that Pacemaker has seen succeed on a node."""
    if not cib:
        return []       # Pacemaker is not running
    entries = []
    resources = f"status/node_state[@uname='{node}']//lrm_resource[@provider='mailha']"
    for resource in ElementTree.fromstring(cib).iterfind(resources):
        for operation in resource.iterfind("lrm_rsc_op[@rc-code='0']"):
            entries.append(f"agent {resource.get('type')} {operation.get('operation')}")
    return entries


def _has_other_release(lab: Lab, node: str) -> bool:
    """Return True if a node has another package than the checkout's; see the recorder."""
    return lab.execute(node, ["cmp", "--silent", recorder.INSTALLED_SUMS, recorder.CHECKOUT_SUMS],
                       timeout=120, check=False).returncode == 1


def _output(lab: Lab, machine: str, *argv: str) -> str:
    """Return the output of a command, or "" if it fails."""
    result = lab.execute(machine, argv, timeout=120, check=False)
    return "" if result.returncode else result.stdout
