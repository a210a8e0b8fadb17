# SPDX-License-Identifier: GPL-2.0-or-later
"""The simulated BMC of the sandbox, and its chassis.

The BMC is ipmi_sim, configured as in the lab (twonode.bmc). It runs a shell script for each query
and command. The script acts at once, so that only the agent and the network are measured.
"""

from __future__ import annotations

import json
from pathlib import Path
from typing import List

from twonode import bmc

from fencecost import networks
from fencecost.contestants import CERTIFICATE, NODE, PASSWORD, USER
from fencecost.meter import CHASSIS

DIRECTORY = "/etc/bench-bmc"

# Called as "chassis ipmi get power" and "chassis ipmi set power 0". No program is started: the
# shell reads the file by itself.
SCRIPT = f"""\
#!/bin/sh
past={CHASSIS}
do=$2
shift 2
case $do in
get)
    while read -r order; do
        case $order in 0 | 1) power=$order ;; esac
    done < $past
    for what; do
        case $what in
        power) echo power:$power ;;
        boot) echo boot:default ;;
        esac
    done
    ;;
set)
    while [ $# -gt 1 ]; do
        case $1 in
        power) echo $2 >> $past ;;
        *) echo $1 >> $past ;;
        esac
        shift 2
    done
    ;;
esac
"""


def write_files(root: Path) -> None:
    """Write the BMC's configuration and chassis script below the root directory of its machine."""
    directory = root / DIRECTORY.lstrip("/")
    (directory / "state").mkdir(parents=True, exist_ok=True)
    (directory / "chassis").write_text(SCRIPT)
    (directory / "chassis").chmod(0o755)
    (directory / "simulation").write_text(bmc.EMULATION)
    (directory / "redfish.json").write_text(json.dumps({"user": USER, "password": PASSWORD}))
    (directory / "lan.conf").write_text(bmc.LAN_CONF.format(
        node=NODE, address=networks.BMC_ADDRESS, number=1, directory=DIRECTORY, user=USER,
        operator="operator", operators_number=bmc.OPERATORS_NUMBER, password=PASSWORD))


def redfish_command(program: str) -> List[str]:
    """Return the command that runs the BMC's web server, which uses the same chassis.

    program: twonode/redfish.py in the sandbox.
    """
    return ["python3", "-IS", program, "--address", networks.BMC_ADDRESS, "--port", "443",
            "--certificate", CERTIFICATE, "--manners", f"{DIRECTORY}/redfish.json",
            "--chassis", f"{DIRECTORY}/chassis redfish"]


def command() -> List[str]:
    """Return the command that runs the BMC."""
    return ["ipmi_sim", "-n", "-c", f"{DIRECTORY}/lan.conf", "-f", f"{DIRECTORY}/simulation",
            "-s", f"{DIRECTORY}/state"]
