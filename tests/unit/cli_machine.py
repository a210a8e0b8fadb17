# SPDX-License-Identifier: GPL-2.0-or-later
"""A fake cluster node with Kopano, and a function that runs `mailha` on it."""

from __future__ import annotations

import io
from typing import Dict, List, NamedTuple, Optional

from fake_machine import FakeMachine, FakeUnit, Ran
from ledger import book

from mailha.cli.main import perform
from mailha.cluster.cib import QUERY
from mailha.console.terminal import Terminal
from mailha.node.commands import ChildFailed, ChildResult

SERVICES = ("server", "spooler", "dagent", "monitor", "gateway", "ical")
VERSION = "11.0.0-0+1.1"


class CliResult(NamedTuple):
    """The exit code and the output of one run of `mailha`."""

    code: int
    out: str
    err: str


def call(machine: FakeMachine, *argv: str) -> CliResult:
    """Run `mailha` on a machine, and assert that its error output is well-formed."""
    out, err = io.StringIO(), io.StringIO()
    code = perform(argv, machine, Terminal(out, err))  # type: ignore[arg-type]
    book.add_options(argv, code)
    result = CliResult(code, out.getvalue(), err.getvalue())
    assert "Traceback" not in result.err and "internal error" not in result.err, result.err
    assert all(line.startswith("mailha: ") for line in result.err.splitlines()), result.err
    assert result.err == "" or result.err.endswith("\n")
    return result


def kopano(name: str, *, template: str = "", **parameters: str) -> str:
    """Return the primitive of a resource, in XML."""
    pairs = "".join(f'<nvpair id="{name}-{key}" name="{key}" value="{value}"/>'
                    for key, value in parameters.items())
    kind = f'template="{template}"' if template else 'class="ocf" provider="mailha" type="kopano"'
    return (f'<primitive id="{name}" {kind}><instance_attributes id="{name}-a">{pairs}'
            "</instance_attributes></primitive>")


FILESYSTEM = '<primitive id="fs" class="ocf" provider="heartbeat" type="Filesystem"/>'


def configuration(*resources: str) -> bytes:
    """Return a cluster's configuration with these resources."""
    return ('<configuration><nodes><node id="1" uname="alice"/><node id="2" uname="bob"/></nodes>'
            f"<resources>{''.join(resources)}</resources></configuration>").encode()


def node(*resources: str, version: Optional[str] = VERSION, units: bool = True) -> FakeMachine:
    """Return a node. resources: the XML of its cluster's resources; none means no cluster runs."""
    machine = FakeMachine()
    if resources:
        machine.children.answer(QUERY, stdout=configuration(*resources))
    else:
        machine.children.answer(QUERY, code=102, stderr=b"Could not connect: Not connected")
    if version is not None:
        machine.children.answer(["dpkg-query"], function=lambda ran: ChildResult(
            0, f"installed {version}\n".encode(), b"") if ran.argv[-1] == "kopano-server"
               else _unknown(ran))
    machine.files.directories.add("/etc/systemd/system")
    for name in SERVICES if units else ():
        machine.systemd.add(f"kopano-{name}.service",
                            FakeUnit(properties={"enabled": "disabled"}))
    return machine


def _unknown(ran: Ran) -> ChildResult:
    """Fail as dpkg-query does for a package that is not installed."""
    raise ChildFailed("no packages found", command=ran.argv, exit_code=1)


def activate(machine: FakeMachine, resource: str) -> None:
    """Mark a resource as active on the node."""
    machine.files.put(f"/run/mailha/active/{resource}", b"format 1\n")


def guarded(machine: FakeMachine) -> Dict[str, str]:
    """Return the first line of each guard on the node, by unit."""
    return {path.split("/")[4][:-len(".d")]: text.decode().partition("\n")[0]
            for path, text in machine.files.content.items() if path.endswith("/zz-mailha.conf")}


def widest(text: str) -> int:
    """Return the length of the longest line."""
    lines: List[str] = text.splitlines()
    return max(map(len, lines), default=0)
