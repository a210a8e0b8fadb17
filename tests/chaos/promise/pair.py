# SPDX-License-Identifier: GPL-2.0-or-later
"""The commands for a pair, and a snapshot of all its disks."""

from __future__ import annotations

import json
import subprocess
from pathlib import Path
from typing import Any, NamedTuple
from xml.etree import ElementTree

from bare_machines import ADDRESS, booted
from chaos.harm import NODES, other
from chaos.laboratory import TROUBLE
from mirrored import query
from twonode.lab import Lab
from waiting import wait_for

ON_NODE = Path(__file__).with_name("on_node.py").read_text()

CLEAN_BOOT = "root/clean-boot"

NO_BOOT_DELAY = f"[Unit]\nConditionPathExists=!/{CLEAN_BOOT}\n"
"""Only a node that was fenced needs the delay."""

CONTROLLER = 'crmadmin --quiet --timeout 3s --status "$(crmadmin --dc_lookup --quiet)" 2>&1'


class Look(NamedTuple):
    """What runs on a node.

    units: the active units.
    ages, uids: of each service, the age of its oldest process in seconds, and the users of all.
    ports: the service that listens on each TCP port.
    addresses: the floating addresses.
    mounts: the device, the directory in it and the mount point, for the shared disks.
    """

    units: list[str] = []
    ages: dict[str, float] = {}
    uids: dict[str, list[int]] = {}
    ports: dict[str, str] = {}
    addresses: list[str] = []
    mounts: list[list[str]] = []

    @property
    def has_address(self) -> bool:
        """True if the node has the floating address."""
        return any(address.startswith(f"{ADDRESS}/") for address in self.addresses)


class Pair:
    """A lab with a cluster."""

    def __init__(self, lab: Lab) -> None:
        self.lab = lab
        self._snapshot = lab.places.data / "snapshot"
        self._groups: list[str] = []

    def sh(self, node: str, script: str, *arguments: str) -> str:
        """Return the output of a script. Raises one of TROUBLE."""
        return self.lab.execute(node, ["sh", "-euc", script, "-", *arguments], timeout=120).stdout

    def call(self, node: str, function: str, *arguments: str) -> Any:
        """Call a function of on_node.py. Raises one of TROUBLE."""
        argv = ["python3", "-I", "-", function, *arguments]
        return json.loads(self.lab.execute(node, argv, input=ON_NODE, timeout=120).stdout)

    def look(self, node: str) -> Look:
        """Return what runs on a node; nothing if it is off."""
        try:
            return Look(**self.call(node, "look"))
        except TROUBLE:
            return Look()

    def active(self) -> str | None:
        """Return the node with the floating address."""
        return next((node for node in NODES if self.look(node).has_address), None)

    def is_idle(self) -> bool:
        """Return True if the cluster has nothing to do."""
        return any("S_IDLE" in query(self.lab, node, CONTROLLER) for node in NODES)

    def status(self, node: str) -> dict[str, Any]:
        """Return the report of `mailha status`, after the comparisons that are due in time."""
        script = "mailha sync push >&2; mailha status --probe --json"
        result = self.lab.execute(node, ["sh", "-c", script], timeout=300, check=False)
        try:
            return json.loads(result.stdout)
        except ValueError:
            return {"state": "unknown", "error": result.stderr[-300:]}

    def prefer(self, node: str) -> None:
        """Move the mail to a node. It may return if it fails there."""
        constraints = "".join(
            f'<rsc_location id="wanted-{group}" rsc="{group}" node="{node}" score="INFINITY"/>'
            for group in self._groups
        )
        script = 'cibadmin --create --scope constraints --xml-text "$1"'
        self.sh(node, script, f"<constraints>{constraints}</constraints>")

    def leave_only(self, node: str) -> None:
        """Move the mail to a node, and let no other node try."""
        self.sh(node, f"crm_attribute --node {other(node)} --name standby --update on")

    def release(self, node: str) -> None:
        """Undo prefer() and leave_only()."""
        self.sh(
            node,
            "cibadmin --delete-all --force --xpath '//rsc_location[starts-with(@id, \"wanted-\")]';"
            f"crm_attribute --node {other(node)} --name standby --delete",
        )

    def take_snapshot(self) -> None:
        """Stop the mail, shut both nodes down, and copy all disks."""
        cib = ElementTree.fromstring(self.sh(NODES[0], "cibadmin --query --scope resources"))
        self._groups = [group.attrib["id"] for group in cib.iterfind("group")]
        active = self.active() or NODES[0]
        for node in (other(active), active):
            drop_in = "/etc/systemd/system/mailha-boot-delay.service.d/lab.conf"
            self.lab.copy_in(node, drop_in, NO_BOOT_DELAY.encode())
        for node in (other(active), active):
            self.leave_only(other(node))
        wait_for("the stop of the mail", lambda: not self.active() and self.is_idle())
        for node in NODES:
            self.lab.shutdown(node)
        for node in NODES:
            (self.lab.places.machine_disk(node) / CLEAN_BOOT).touch()
        self._snapshot.mkdir()
        for live, saved in self._disks():
            _copy(live, saved)

    def roll_back(self) -> None:
        """Power both nodes off, and give all disks the state of the snapshot."""
        for node in NODES:
            self.lab.poweroff(node)
        for live, saved in self._disks():
            _copy(saved, live)

    def boot(self, *nodes: str) -> None:
        """Boot nodes after roll_back()."""
        for node in nodes:
            self.lab.poweron(node)
        for node in nodes:
            wait_for(f"the boot of {node}", lambda: booted(self.lab, node))
            self.sh(node, f"rm /{CLEAN_BOOT}")

    def start_anew(self, active: str) -> None:
        """Return to the snapshot, and start the mail on a node."""
        self.roll_back()
        self.boot(*NODES)
        self.lab.wait_online(180)
        self.sh(active, f"crm_attribute --node {active} --name standby --delete")
        wait_for(f"the address on {active}", lambda: self.look(active).has_address)
        self.sh(active, f"crm_attribute --node {other(active)} --name standby --delete")

    def _disks(self) -> list[tuple[Path, Path]]:
        """Return each disk with its copy."""
        places = self.lab.places
        local = [(places.machine_disk(node), self._snapshot / node) for node in NODES]
        images = map(places.disk_image, self.lab.plan.disks)
        return [*local, *((image, self._snapshot / image.name) for image in images)]


def _copy(source: Path, target: Path) -> None:
    """Copy the image of a shared disk, or the upper directory of an overlay."""
    if source.is_dir():
        options = ["-aHAX", "--numeric-ids", "--delete", "--modify-window=-1"]
        argv = ["rsync", *options, f"{source}/", str(target)]
    else:
        argv = ["cp", "--sparse=always", str(source), str(target)]
    subprocess.run(argv, check=True, timeout=300)
