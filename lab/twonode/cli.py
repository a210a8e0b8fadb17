# SPDX-License-Identifier: GPL-2.0-or-later
"""The command line of the lab: one verb per method of Lab."""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
from typing import Any, Callable, Dict, List, Optional

from twonode import bmc, boot, idracaccess, image, launcher, layer, plan, preflight
from twonode.lab import Lab, LabError
from twonode.supervisor import OUTSIDE

Verb = Callable[[Lab, argparse.Namespace], None]

KNOWN_ERRORS = (LabError, plan.BadPlan, image.ImageFailed, layer.LayerFailed,
                boot.BootFailed, launcher.StillThere, subprocess.SubprocessError)

BMC_LOGIN = (f"BMC users: {plan.BMC_OPERATOR} (power control only) and {plan.BMC_USER} "
             f"(administrator); password: {plan.BMC_PASSWORD}")


def parser() -> argparse.ArgumentParser:
    """Return the parser of the command line."""
    top = argparse.ArgumentParser(prog="lab", description="A two-node cluster on one machine.")
    top.add_argument("--name", default="default", help="the name of the lab, if there are several")
    verbs = top.add_subparsers(dest="verb", metavar="VERB", required=True)

    def verb(name: str, text: str, *, node: bool = False) -> argparse.ArgumentParser:
        subparser = verbs.add_parser(name, help=text, description=text.capitalize() + ".")
        if node:
            subparser.add_argument("node", metavar="NODE", help="alice or bob")
        return subparser

    up = verb("up", "build the mailha package and the lab, and wait until all nodes are online")
    up.add_argument("--suite", default="bookworm", choices=image.SUITES)
    up.add_argument("--no-wait", action="store_true", help="return as soon as the nodes boot")
    up.add_argument("--post-seconds", type=float, default=15.0, metavar="S",
                    help="the firmware's delay at every power-on except the first")
    up.add_argument("--watchdog", action="store_true", help="give each node a /dev/watchdog")
    up.add_argument("--witness", default="", metavar="NAME",
                    help="add a machine with sshd and without a cluster")
    verb("down", "stop the lab and remove all its files")
    verb("status", "show nodes, power, cables and the cluster")
    verb("check", "check whether this machine can run a lab")
    verb("reinstall", "build a package from the checkout, and upgrade the running nodes to it")
    execute = verb("exec", "run a command on a node", node=True)
    execute.add_argument("argv", nargs=argparse.REMAINDER, metavar="CMD ...")
    shell = verb("shell", "open a shell on a node, or on the machine outside the cluster")
    shell.add_argument("node", nargs="?", default=OUTSIDE, metavar="NODE")
    for name, text in (("poweroff", "cut the power of a node"),
                       ("poweron", "power a node on"),
                       ("reset", "press a node's reset button"),
                       ("shutdown", "shut a node down cleanly"),
                       ("pull-plug", "cut the power of a node and of its BMC"),
                       ("plug-in", "restore the power of a node's BMC"),
                       ("freeze", "stop all processes of a node; its watchdog keeps running"),
                       ("pause", "stop a node and its watchdog, as a paused virtual machine"),
                       ("thaw", "resume a frozen or paused node"),
                       ("suspend-ipmi", "make a node's BMC ignore IPMI; SSH still works"),
                       ("resume-ipmi", "make a node's BMC respond to IPMI again")):
        verb(name, text, node=True)
    for name, text in (("cut", "cut a node's cables to the cluster, or one cable"),
                       ("heal", "reconnect a node's cables to the cluster, or one cable")):
        verb(name, text, node=True).add_argument("link", nargs="?", metavar="LINK",
                                                 help="lan, interconnect or management")
    for name, text in (("separate", "drop all packets between two machines"),
                       ("reconnect", "stop dropping the packets between two machines")):
        verb(name, text, node=True).add_argument("other", metavar="OTHER")
    ipmitool = verb("bmc", "run ipmitool against a node's BMC", node=True)
    ipmitool.add_argument("argv", nargs=argparse.REMAINDER, metavar="ARGUMENT ...")
    console = verb("idrac", "open a node's iDRAC by SSH, or run a command in it", node=True)
    console.add_argument("argv", nargs=argparse.REMAINDER, metavar="COMMAND ...")
    log = verb("chassis-log", "show the power commands, their senders, and the power states")
    log.add_argument("node", nargs="?", metavar="NODE", help="alice or bob (default: both)")
    return top


def _up(lab: Lab, options: argparse.Namespace) -> None:
    findings = preflight.check()
    if findings:
        raise LabError("this machine cannot run a lab:\n  " + "\n  ".join(findings))
    lab = Lab(options.name, suite=options.suite, post_seconds=options.post_seconds,
              watchdogs=lab.plan.nodes if options.watchdog else (), witness=options.witness)
    lab.up(wait=not options.no_wait, progress=lambda line: print(line, file=sys.stderr, flush=True))
    print(BMC_LOGIN)


def _check(lab: Lab, options: argparse.Namespace) -> None:
    findings = preflight.check()
    print("\n".join(findings) if findings else "this machine can run a lab")
    if findings:
        raise SystemExit(1)


def _status(lab: Lab, options: argparse.Namespace) -> None:
    print(f"lab {lab.name}: {'up' if lab.is_up() else 'down'}")
    if not lab.is_up():
        raise SystemExit(1)
    for node, facts in lab.status()["nodes"].items():
        online = " ".join(sorted(lab.online(node))) if facts["power"] == "on" else ""
        print(f"{node}: power {facts['power']}, address {facts['address']}, "
              f"BMC {facts['bmc']} {_bmc_state(facts)}, "
              f"cut: {' '.join(facts['cut']) or 'none'}, sees online: {online or 'none'}")
    print(BMC_LOGIN)


def _bmc_state(facts: Dict[str, Any]) -> str:
    """Describe the state of a node's BMC."""
    if not facts["bmc_present"]:
        return "off"
    return "on, IPMI suspended" if facts["ipmi_suspended"] else "on"


def _exec(lab: Lab, options: argparse.Namespace) -> None:
    if not options.argv:
        raise LabError(f"give a command to run on {options.node}")
    with lab.door(options.node) as door:
        door.replace_us(options.argv)


def _shell(lab: Lab, options: argparse.Namespace) -> None:
    with lab.door(options.node) as door:
        door.replace_us(["bash", "-l"])


def _bmc(lab: Lab, options: argparse.Namespace) -> None:
    login = lab.bmc(options.node)
    with lab.door(OUTSIDE) as door:
        door.replace_us(bmc.client_command(login.address, options.argv),
                        {"IPMI_PASSWORD": login.password})


def _idrac(lab: Lab, options: argparse.Namespace) -> None:
    with lab.door(OUTSIDE) as door:
        door.replace_us(idracaccess.client_command(lab.bmc(options.node).address, options.argv))


def _chassis_log(lab: Lab, options: argparse.Namespace) -> None:
    if not lab.is_up():
        raise LabError(f"lab {lab.name} is not up")
    if options.node:
        lab.plan.number(options.node)
    for entry in lab.chassis_log(options.node):
        print(entry)


VERBS: Dict[str, Verb] = {
    "up": _up, "check": _check, "status": _status, "exec": _exec, "shell": _shell, "bmc": _bmc,
    "idrac": _idrac, "chassis-log": _chassis_log,
    "down": lambda lab, options: lab.down(),
    "reinstall": lambda lab, options: lab.reinstall(),
    "poweroff": lambda lab, options: lab.poweroff(options.node),
    "poweron": lambda lab, options: lab.poweron(options.node),
    "reset": lambda lab, options: lab.reset(options.node),
    "shutdown": lambda lab, options: lab.shutdown(options.node),
    "pull-plug": lambda lab, options: lab.pull_plug(options.node),
    "plug-in": lambda lab, options: lab.plug_in(options.node),
    "suspend-ipmi": lambda lab, options: lab.suspend_ipmi(options.node),
    "resume-ipmi": lambda lab, options: lab.resume_ipmi(options.node),
    "freeze": lambda lab, options: lab.freeze(options.node),
    "pause": lambda lab, options: lab.pause(options.node),
    "thaw": lambda lab, options: lab.thaw(options.node),
    "separate": lambda lab, options: lab.separate(options.node, options.other),
    "reconnect": lambda lab, options: lab.reconnect(options.node, options.other),
    "cut": lambda lab, options: lab.cut(options.node, options.link),
    "heal": lambda lab, options: lab.heal(options.node, options.link),
}


def main(arguments: Optional[List[str]] = None) -> int:
    """Run the verb, and return the exit code."""
    options = parser().parse_args(arguments)
    if os.geteuid() != 0:
        print("lab: only root can create machines; use sudo", file=sys.stderr)
        return 4
    try:
        VERBS[options.verb](Lab(options.name), options)
    except KNOWN_ERRORS as error:
        print(f"lab: {error}", file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        return 130
    return 0
