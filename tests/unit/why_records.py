# SPDX-License-Identifier: GPL-2.0-or-later
"""Small inputs of the scheduler for the tests of ``mailha why``. Times count from BEGIN."""

from __future__ import annotations

import time

from mailha.why.inputs import SchedulerInput, read_in_order
from mailha.why.logs import Logs
from mailha.why.record import LOG, NodeRecord

BEGIN = 1798079000

MAIL = '<primitive id="mail" class="ocf" provider="mailha" type="kopano"/>'
CLONE = f'<clone id="all">{MAIL}</clone>'
PROMOTABLE = f'<master id="all">{MAIL}</master>'

STATES = {"online": 'in_ccm="true" crmd="online" join="member" expected="member"',
          "lost": 'in_ccm="false" crmd="offline" join="down" expected="member"',
          "left": 'in_ccm="false" crmd="offline" join="down" expected="down"'}


def operation(kind, at, code=0, *, expected=0, interval=0, dc="first", seconds=0, more=""):
    """Return an operation of the resource mail. dc: the UUID of the DC that scheduled it."""
    return (f'<lrm_rsc_op id="{kind}" operation="{kind}" interval="{interval}" rc-code="{code}" '
            f'op-status="0" exec-time="{seconds * 1000}" last-rc-change="{BEGIN + at}" {more} '
            f'transition-key="1:{at}:{expected}:{dc}"/>')


def cib(at, updates, alice="", bob="", *, dc="alice", states=("online", "online"), quorum=True,
        resources=MAIL, names=("alice", "bob")):
    """Return an input. at: None for no execution-date. alice, bob: their operations."""
    date = "" if at is None else f' execution-date="{BEGIN + at}"'
    nodes = "".join(f'<node id="{name}" uname="{name}"/>' for name in names)
    status = "".join(
        f'<node_state id="{name}" uname="{name}" {STATES[state]}><lrm><lrm_resources>'
        + f'<lrm_resource id="mail">{history}</lrm_resource>' * bool(history)
        + "</lrm_resources></lrm></node_state>"
        for name, state, history in zip(names, states, (alice, bob)))
    return (f'<cib epoch="1" num_updates="{updates}" dc-uuid="{dc}" have-quorum="{int(quorum)}"'
            f"{date}><configuration><nodes>{nodes}</nodes><resources>{resources}</resources>"
            f"</configuration><status>{status}</status></cib>").encode()


def series(*inputs) -> list[SchedulerInput]:
    """Return inputs in the order that ``mailha why`` gives them."""
    files = {f"pe-input-{number}.bz2": data for number, data in enumerate(inputs)}
    ordered, torn = read_in_order([NodeRecord("copy", files)])
    assert not torn
    return ordered


def logs(**lines) -> Logs:
    """Return the logs of nodes, each given as pairs of a time and a text."""
    return Logs([NodeRecord(node, {LOG: "".join(
        f"{time.strftime('%b %d %H:%M:%S', time.localtime(BEGIN + at))} {node} {text}\n"
        for at, text in log).encode()}) for node, log in lines.items()], {}, BEGIN)
