# SPDX-License-Identifier: GPL-2.0-or-later
"""Faults that are injected from outside a node: power, cables, BMC, and the whole machine.

Each function takes the lab and the node's name. The switches drop packets by nftables rules, which
the host's nft loads into the lab's network namespace.
"""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import time
from pathlib import Path
from typing import Callable, Sequence

import newer_packages
from twonode import bmc, cgroup, package
from twonode.lab import Lab

NODES = ("alice", "bob")

Harm = Callable[[Lab, str], object]

CARDS = ("eth0", "eth1", "eth2")
"""The cards of a node: the mail network, the cluster's second one, and that of the BMCs."""

RECEIVES, SENDS = "oifname", "iifname"
"""The nftables matches for packets to a node and from it."""

UNTIL_HALF = r"""
file=$(ls -t /var/cache/apt/archives/mailha_*.deb | head -n 1)
setsid dpkg --force-unsafe-io --install "$file" >/dev/null 2>&1 &
for attempt in $(seq 3000); do
    [ -z "$(find /usr/lib/python3 /usr/lib/ocf -name '*.dpkg-new' -print -quit)" ] || break
done
pkill -KILL dpkg
"""
"""Install the package again, and kill dpkg as soon as it has unpacked something."""

TAKE_OVER = """
timeout 240 sh -c 'until mailha status | grep -q "mailha takeover"; do sleep 2; done' </dev/null
mailha takeover --yes
"""

STRANGER = r"""
ip link add eth0 type veth peer name stranger netns "/proc/$$/fd/0"
ip address add 198.51.100.100/24 dev eth0
ip link set eth0 up
nsenter --net="/proc/$$/fd/0" ip link set stranger master lan up
for second in $(seq 40); do
    ip neighbour flush dev eth0
    bash -c 'echo >/dev/udp/198.51.100.1/9'
    sleep 1
done
"""
"""Act as a third machine with the floating address. Each ARP request announces it.

The script's stdin is the network namespace of the switches.
"""


def other(node: str) -> str:
    """Return the name of the other node."""
    return NODES[node == NODES[0]]


def each(*harms: Harm) -> Harm:
    """Return a function that does these one after the other."""
    def do(lab: Lab, node: str) -> None:
        for harm in harms:
            harm(lab, node)
    return do


def both(harm: Harm) -> Harm:
    """Return a function that does this to both nodes, whichever is named."""
    def do(lab: Lab, node: str) -> None:
        for name in NODES:
            harm(lab, name)
    return do


# -- power ---------------------------------------------------------------------------------------

def plug_in(lab: Lab, node: str) -> None:
    """Give the node and its BMC their power back."""
    lab.plug_in(node)
    lab.poweron(node)


def blink(lab: Lab, node: str) -> None:
    """Cut the power so briefly that the node boots before it is fenced."""
    lab.poweroff(node)
    time.sleep(2.5)
    lab.poweron(node)


def late_return(lab: Lab, node: str) -> None:
    """Power off both nodes, and power on only this one."""
    for name in NODES:
        lab.poweroff(name)
    lab.poweron(node)


# -- cables and switches -------------------------------------------------------------------------

def cut(*links: str) -> Harm:
    """Return a function that cuts these cables of a node."""
    return each(*(lambda lab, node, link=link: lab.cut(node, link) for link in links))


def heal(*links: str) -> Harm:
    """Return a function that reconnects these cables of a node."""
    return each(*(lambda lab, node, link=link: lab.heal(node, link) for link in links))


def flap(lab: Lab, node: str) -> None:
    """Disconnect and reconnect the mail network several times."""
    for _ in range(8):
        lab.cut(node, "lan")
        time.sleep(1.5)
        lab.heal(node, "lan")
        time.sleep(2.5)


def lose(percent: int, ways: Sequence[str] = (RECEIVES, SENDS),
         cards: Sequence[str] = CARDS) -> Harm:
    """Return a function that makes the switches drop a percentage of a node's packets."""
    sample = "" if percent == 100 else f"numgen random mod 100 < {percent} "

    def do(lab: Lab, node: str) -> None:
        rules = "\n".join(f'{way} "{node}-{card}" {sample}drop' for way in ways for card in cards)
        _filter(lab, "\n".join(f"chain {hook} {{ type filter hook {hook} priority 0; {rules}\n}}"
                               for hook in ("forward", "input", "output")))
    return do


def double_packets(lab: Lab, node: str) -> None:
    """Duplicate each packet that a node sends to its peer."""
    _filter(lab, "\n".join(
        f'chain {card} {{ type filter hook ingress device "{node}-{card}" priority 0; '
        f'dup to "{other(node)}-{card}"\n}}' for card in CARDS[:2]), "netdev")


def no_pings(lab: Lab, node: str) -> None:
    """Make the switches drop every ping."""
    _filter(lab, "chain pings { type filter hook input priority 0; ip protocol icmp drop\n}")


def deliver(lab: Lab, node: str) -> None:
    """Remove all packet filters from the switches."""
    for family in ("bridge", "netdev"):
        _filter(lab, "", family)


def _filter(lab: Lab, chains: str, family: str = "bridge") -> None:
    with lab.network():
        subprocess.run(["nft", "-f", "-"], check=True, timeout=30, universal_newlines=True,
                       input=f"table {family} chaos {{}}\ndelete table {family} chaos\n"
                             f"table {family} chaos {{\n{chains}\n}}\n")


def take_address(lab: Lab, node: str) -> None:
    """Give the floating address to a third machine on the mail network for 40 s."""
    with lab.network(), open("/proc/thread-self/ns/net") as switches:
        subprocess.run(["unshare", "--net", "sh", "-euc", STRANGER], stdin=switches, check=True,
                       timeout=120)


# -- BMCs ----------------------------------------------------------------------------------------

ORDERED = """\
#!/bin/sh
[ "$2" = get ] || {{ {what}; }}
exec {place}/chassis.real "$@"
"""
"""A wrapper for the chassis script, which the BMC calls for each power command."""


def ignore_orders(lab: Lab, node: str) -> None:
    """Make the BMC of a node acknowledge every power command, and do nothing."""
    _on_command(lab, node, "exit 0")


def wake_slowly(seconds: int) -> Harm:
    """Return a function that makes a BMC hang for some seconds on its next power command."""
    def do(lab: Lab, node: str) -> None:
        _on_command(lab, node, f"mkdir /run/ordered-{node} 2>/dev/null && sleep {seconds}")
    return do


def restart_at_order(lab: Lab, node: str) -> None:
    """Make the BMC of a node drop its next power command, and go offline for 30 s."""
    _on_command(lab, node, f"mkdir /run/ordered-{node} 2>/dev/null && exit 0")
    hang(lab, node)
    lab.client("timeout", "120", "sh", "-c",
               f"until [ -e /run/ordered-{node} ]; do sleep 0.1; done", timeout=150, check=False)
    lab.bmc_off(node)
    time.sleep(30)
    lab.bmc_on(node)


def _on_command(lab: Lab, node: str, what: str) -> None:
    place = f"{bmc.DIRECTORY}/{node}"
    lab.client("/bin/sh", "-euc", f"cd {place}; rm -rf /run/ordered-{node}; "
               "[ -e chassis.real ] || mv chassis chassis.real; cat >chassis; chmod 755 chassis",
               input=ORDERED.format(what=what, place=place))


def obey(lab: Lab, node: str) -> None:
    """Make the BMC of a node execute its commands again."""
    lab.client("/bin/sh", "-euc", f"cd {bmc.DIRECTORY}/{node}; "
               "[ ! -e chassis.real ] || mv chassis.real chassis")


# -- the machine as a whole ----------------------------------------------------------------------

def hang(lab: Lab, node: str) -> None:
    """Freeze a node, as in a kernel lockup or a paused virtual machine."""
    _freeze(lab, node, "1")


def go_on(lab: Lab, node: str) -> None:
    """Undo `hang`."""
    _freeze(lab, node, "0")


def _freeze(lab: Lab, node: str, value: str) -> None:
    """Freeze or thaw a node, except the lab's commands: a dying node waits for those."""
    for place in group_of(lab, node).glob("*/cgroup.freeze"):
        if place.parent.name != cgroup.EXECUTE:
            place.write_text(value)


def send_systemd(number: signal.Signals) -> Harm:
    """Return a function that signals a node's systemd. Only the host can do that."""
    def do(lab: Lab, node: str) -> None:
        with contextlib.suppress(OSError):      # it was fenced
            os.kill(systemd_of(lab, node), number)
    return do


def wake(lab: Lab, node: str) -> None:
    """Continue the lab's commands in a node that is shutting down.

    systemd stops all processes for a moment. nsenter(1) stops with its child, and gets no SIGCONT.
    The node would wait for it forever.
    """
    try:
        processes = (group_of(lab, node) / cgroup.EXECUTE / "cgroup.procs").read_text().split()
    except OSError:
        return      # it is off
    for process in processes:
        try:
            if "(nsenter) T" in Path(f"/proc/{process}/stat").read_text():
                os.kill(int(process), signal.SIGCONT)
        except OSError:
            pass


def systemd_of(lab: Lab, node: str) -> int:
    """Return the host's PID of a node's systemd. Raises OSError if the node is off."""
    processes = (group_of(lab, node) / "init.scope" / "cgroup.procs").read_text().split()
    if not processes:
        raise ProcessLookupError(f"{node} has no systemd")
    return int(processes[0])


def group_of(lab: Lab, node: str) -> Path:
    """Return the cgroup of a node."""
    place = cgroup.hierarchy()
    assert place, "the host has no cgroups of version 2"
    return place / lab.places.cgroup / node


def upgrade_halfway(lab: Lab, node: str) -> None:
    """Start an upgrade of mailha, and kill it halfway."""
    deb = package.ensure(lab.plan.suite)
    lab.copy_in(node, f"{package.ARCHIVES}/{deb.name}", deb.read_bytes())
    lab.execute(node, ["/bin/sh", "-c", UNTIL_HALF], timeout=120, check=False)


def reinstall(lab: Lab, node: str) -> None:
    """Upgrade mailha on both nodes."""
    lab.reinstall()


def restart_alone(lab: Lab, node: str) -> None:
    """Restart the cluster's programs while the other node is shut down for repair."""
    lab.shutdown(other(node))
    lab.execute(node, ["systemctl", "restart", "corosync", "pacemaker"], timeout=300, check=False)


def start_other(lab: Lab, node: str) -> None:
    """Give the other node power."""
    lab.poweron(other(node))


# -- tasks that need a preparation ---------------------------------------------------------------

def take_over(lab: Lab, node: str) -> None:
    """Pull the plug of a node, and confirm on its peer that it is off."""
    lab.pull_plug(node)
    lab.execute(other(node), ["sh", "-c", TAKE_OVER], input=f"{node}\n", timeout=900)


def update(name: str) -> Harm:
    """Return a function that offers a newer build of a package, and runs `mailha update`."""
    def do(lab: Lab, node: str) -> None:
        newer_packages.add_repository(lab)
        newer_packages.publish(lab, name)
        # Exit code 3 means that the other node continues the update.
        lab.execute(node, ["sh", "-c", "mailha update --yes || [ $? = 3 ]"], timeout=900)
    return do
