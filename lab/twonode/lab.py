# SPDX-License-Identifier: GPL-2.0-or-later
"""The interface of the lab: create it, run commands in it, inject faults, remove it."""

from __future__ import annotations

import array
import json
import os
import shutil
import socket
import subprocess
import sys
import time
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Callable, Dict, Iterable, Iterator, List, Mapping, Optional, Sequence, Union
from xml.etree import ElementTree

from twonode import (bmc, chassislog, configuration, idracaccess, image, launcher, layer, loop,
                     package, rootfs)
from twonode.bare import BareSandbox
from twonode.chassislog import Entry, Mount
from twonode.enter import KINDS, Door
from twonode.layer import Recipe
from twonode.plan import BMC_PASSWORD, BMC_USER, CLUSTER_LINKS, Places, Plan
from twonode.supervisor import MAXIMUM_REQUEST, OUTSIDE

Provision = Callable[[str, Path], None]

START_LIMIT = 30.0
"""Timeout in seconds for the start of the supervisor, which takes 0.1 s."""

ANSWER_LIMIT = 60.0
"""Timeout in seconds for a reply of the supervisor. A power-off takes 0.1 s."""


class LabError(Exception):
    """The lab cannot perform a request."""


@dataclass(frozen=True)
class BmcLogin:
    """The address of a node's BMC, and its login."""

    address: str
    user: str = BMC_USER
    password: str = BMC_PASSWORD


class Lab:
    """A cluster of machines in namespaces, which behave like real ones."""

    def __init__(self, name: str = "default", *, suite: str = "bookworm",
                 nodes: Sequence[str] = ("alice", "bob"),
                 disks: Mapping[str, int] = {"kopano": 512, "mysql": 512},
                 layers: Sequence[Recipe] = (), post_seconds: float = 15.0,
                 provision: Iterable[Provision] = (), init: str = Plan.init,
                 watchdogs: Sequence[str] = (), witness: str = "", rented: bool = False) -> None:
        """Describe a lab; `up` builds it.

        name: distinguishes it from other labs; 1 to 10 of a-z, 0-9 and -.
        suite: the Debian release of the nodes, one of image.SUITES.
        disks: name -> MiB of each shared disk; the nodes see it as /dev/san-NAME, with an ext4.
        layers: packages that the nodes have in addition to the image, the uppermost first.
        post_seconds: the firmware's delay at every power-on except the first.
        provision: functions that are called in order before each node's first boot, with its name
            and the directory of its local disk. Files written there appear in the node's root.
        init: the program that the first process of each node executes.
        watchdogs: the nodes that have a /dev/watchdog. The lab then records `mounts`.
        witness: the name of a further machine with the same packages, sshd, and no cluster, shared
            disk, BMC or provision. Commands, power and cables work as for a node.
        rented: each node has a /32 in the LAN, and the outside machine is its gateway.
        Raises plan.BadPlan for invalid names.
        """
        self.name = name
        self.places = Places(name)
        self._recipes = tuple(layers)
        below = [str(layer.place(suite, recipe)) for recipe in self._recipes]
        self._wanted = Plan(name, suite, str(image.place(suite)), tuple(nodes), dict(disks),
                            post_seconds, (str(self.places.suite), *below), init, tuple(watchdogs),
                            witness, rented)
        self._provision = list(provision)

    # -- life -------------------------------------------------------------------------------

    def up(self, wait: bool = True, progress: Callable[[str], None] = lambda line: None) -> None:
        """Build the lab and boot it. A lab that is up is left alone.

        wait: return only when all nodes are online in the cluster.
        progress: called with a line of text for each step.
        Raises LabError, image.ImageFailed, layer.LayerFailed, package.PackageFailed and the errors
        of a provision. The lab is then removed.
        """
        image.ensure(self._wanted.suite, progress)
        for recipe in self._recipes:
            layer.ensure(self._wanted.suite, recipe, progress)
        package.ensure(self._wanted.suite, progress)
        with launcher.alone(self.name):
            if launcher.supervisor(self.name) is not None:
                return
            launcher.sweep(self.name)
            try:
                self._prepare(progress)
                progress("booting")
                self._start_supervisor()
            except BaseException:
                launcher.kill(self.name)
                launcher.sweep(self.name)
                raise
        if wait:
            progress("waiting for the cluster")
            self.wait_online()

    def down(self) -> None:
        """Stop the lab and remove all its files, if it exists. Raises launcher.StillThere."""
        with launcher.alone(self.name):
            launcher.kill(self.name)
            launcher.sweep(self.name)
            if self.places.log.exists():
                self.places.log.unlink()

    def is_up(self) -> bool:
        """Return True if the lab's supervisor runs. The nodes may be off."""
        return launcher.supervisor(self.name) is not None

    def wait_online(self, timeout: float = 90.0) -> None:
        """Wait until every node sees every node online in the cluster.

        Raises LabError at the timeout, or at once when a node has died while booting.
        """
        deadline = time.monotonic() + timeout
        for node in self.plan.nodes:
            while self.online(node) != set(self.plan.nodes):
                if self.status()["nodes"][node]["power"] == "off":
                    console = self.places.console(node)
                    output = console.read_text().strip() if console.exists() else ""
                    raise LabError(f"{node} is off instead of online; its console shows: {output}")
                if time.monotonic() > deadline:
                    raise LabError(f"{node} does not see all nodes online after {timeout:.0f} s")
                time.sleep(0.1)

    def online(self, seen_by: str) -> set[str]:
        """Return the nodes that one node sees online; empty if it does not respond."""
        try:
            monitor = self.execute(seen_by, ["crm_mon", "-1", "--output-as=xml"], timeout=20,
                                   check=False)
        except (LabError, subprocess.TimeoutExpired):
            return set()
        return members(monitor.stdout)

    @property
    def plan(self) -> Plan:
        """The plan of the running lab, or else the requested plan."""
        try:
            return Plan.from_json(self.places.plan.read_text())
        except FileNotFoundError:
            return self._wanted

    def status(self) -> Dict[str, Any]:
        """Return the state of the lab.

        The form is {"name", "suite", "nodes": {name: {"power", "bmc_present", "cut", "address",
        "bmc"}}}. "power" is off, firmware, on or dying. "witness" has the power state of the
        witness, if there is one.
        """
        return self._request(do="status")

    # -- work -------------------------------------------------------------------------------

    def execute(self, node: str, argv: Sequence[str], *, timeout: float,
                input: Union[bytes, str, None] = None, check: bool = True,
                environment: Mapping[str, str] = {}) -> subprocess.CompletedProcess[str]:
        """Run a command on a node, as root; see Door.run. Raises LabError if the node is off."""
        with self.door(node) as door:
            return door.run(argv, timeout=timeout, input=input, check=check,
                            environment=environment)

    def client(self, *argv: str, timeout: float = 60.0, input: Union[bytes, str, None] = None,
               check: bool = True, environment: Mapping[str, str] = {},
               ) -> subprocess.CompletedProcess[str]:
        """Run a command on the outside machine, which is on the LAN and the management network."""
        with self.door(OUTSIDE) as door:
            return door.run(argv, timeout=timeout, input=input, check=check,
                            environment=environment)

    @contextmanager
    def network(self) -> Iterator[None]:
        """Move the calling thread into the outside machine's network namespace temporarily.

        A socket stays in the namespace where it was created, so it still works after this context.
        """
        current = os.open("/proc/thread-self/ns/net", os.O_RDONLY | os.O_CLOEXEC)
        home = Door({"net": current})
        try:
            with self.door(OUTSIDE) as door:
                door.enter_network()
            try:
                yield
            finally:
                home.enter_network()
        finally:
            home.close()

    def connect(self, address: str, port: int, timeout: float) -> socket.socket:
        """Return a TCP connection from the outside machine; raises OSError as connect does."""
        with self.network():
            return socket.create_connection((address, port), timeout)

    def copy_in(self, node: str, path: str, data: bytes, mode: int = 0o644) -> None:
        """Write a file on a running node atomically. It belongs to root."""
        script = ('mkdir -p "$(dirname "$1")" && umask 077 && cat > "$1.new" && '
                  'chmod "$2" "$1.new" && mv "$1.new" "$1"')
        self.execute(node, ["sh", "-c", script, "sh", path, f"{mode:o}"], timeout=30, input=data)

    def copy_logs(self, node: str, target: Path) -> None:
        """Copy what can be read of /var/log on a machine's local disk. The machine may be off."""
        with suppress(OSError):
            shutil.copytree(self.places.machine_disk(node) / "var/log", target, symlinks=True,
                            dirs_exist_ok=True)

    def install(self, node: str, deb: Path) -> None:
        """Install a result of package.ensure() on a node. Raises LabError."""
        for file in package.parts(deb):
            self.copy_in(node, f"{package.ARCHIVES}/{file.name}", file.read_bytes())
        for command in package.install_commands(deb):
            self.execute(node, command, timeout=package.LIMIT)

    def reinstall(self) -> None:
        """Build a package from the checkout, and upgrade every running node to it.

        Raises LabError and the errors of package.ensure().
        """
        deb = package.ensure(self.plan.suite)
        for node, facts in self.status()["nodes"].items():
            if facts["power"] == "on":
                self.install(node, deb)

    def renew(self, node: str) -> None:
        """Reset the local disk of a powered-off node to its state before the first boot.

        This works only on the object that brought the lab up.
        """
        shutil.rmtree(self.places.machine_disk(node))
        self._write_disk(node)

    def door(self, machine: str) -> Door:
        """Return the namespaces of a node or of "outside". Raises LabError if it is off."""
        descriptors = self._request_with_descriptors(do="enter", machine=machine)[1]
        namespaces = dict(zip(KINDS, descriptors))
        return Door(namespaces, *descriptors[len(KINDS):])

    # -- faults -----------------------------------------------------------------------------

    def poweroff(self, node: str) -> None:
        """Cut the node's power, and wait until all its processes are gone."""
        self._request(do="power", node=node, action="off", until=["off"])

    def poweron(self, node: str) -> None:
        """Power the node on. It boots after the firmware's delay."""
        self._request(do="power", node=node, action="on", until=["firmware", "on"])

    def reset(self, node: str) -> None:
        """Press the node's reset button; returns when the old system is gone."""
        self._request(do="power", node=node, action="reset", until=["off", "firmware", "on"])

    def shutdown(self, node: str, timeout: float = 120.0) -> None:
        """Shut the node down cleanly, and wait until it is off. Raises LabError at the timeout."""
        self._request(do="power", node=node, action="shutdown", until=["off"], timeout=timeout)

    def cut(self, node: str, link: Optional[str] = None) -> None:
        """Cut a node's cable: "lan", "interconnect" or "management".

        The default is the first two, which are all links of Corosync.
        """
        self._request(do="carrier", node=node, links=[link] if link else CLUSTER_LINKS, up=False)

    def heal(self, node: str, link: Optional[str] = None) -> None:
        """Undo `cut`."""
        self._request(do="carrier", node=node, links=[link] if link else CLUSTER_LINKS, up=True)

    def separate(self, one: str, other: str) -> None:
        """Drop all packets between two machines. Both still reach the others, and the BMCs."""
        self._request(do="reach", machines=[one, other], up=False)

    def reconnect(self, one: str, other: str) -> None:
        """Undo `separate`."""
        self._request(do="reach", machines=[one, other], up=True)

    def freeze(self, node: str) -> None:
        """Stop all processes of a node, as a lockup does. Its watchdog keeps running."""
        self._request(do="freeze", node=node, watchdog=False)

    def pause(self, node: str) -> None:
        """Stop a node and its watchdog, as a hypervisor pauses a virtual machine."""
        self._request(do="freeze", node=node, watchdog=True)

    def thaw(self, node: str) -> None:
        """Undo `freeze` and `pause`, unless the node has been reset since."""
        self._request(do="thaw", node=node)

    def bmc(self, node: str) -> BmcLogin:
        """Return the address and login of the node's BMC."""
        return BmcLogin(self.plan.bmc_address(node))

    def bmc_off(self, node: str) -> None:
        """Power off the node's BMC. Its address no longer responds."""
        self._request(do="bmc_power", node=node, present=False)

    def bmc_on(self, node: str) -> None:
        """Power on the node's BMC. The power of the node does not change."""
        self._request(do="bmc_power", node=node, present=True)

    def suspend_ipmi(self, node: str) -> None:
        """Make the node's BMC stop responding to IPMI. SSH still works; `bmc_off` stops both.

        The BMC executes the queued commands after `resume_ipmi`, like a BMC that hung.
        """
        self._request(do="suspend_ipmi", node=node, suspended=True)

    def resume_ipmi(self, node: str) -> None:
        """Undo `suspend_ipmi`."""
        self._request(do="suspend_ipmi", node=node, suspended=False)

    def pull_plug(self, node: str) -> None:
        """Cut the power of the node and of its BMC."""
        self.bmc_off(node)
        self.poweroff(node)

    def plug_in(self, node: str) -> None:
        """Undo `pull_plug`. The BMC starts, and the node stays off until it is powered on."""
        self.bmc_on(node)

    def ipmitool(self, node: str, *arguments: str, timeout: float = 60.0,
                 check: bool = True) -> subprocess.CompletedProcess[str]:
        """Run ipmitool against a node's BMC, from the outside machine."""
        login = self.bmc(node)
        return self.client(*bmc.client_command(login.address, list(arguments)),
                           timeout=timeout, check=check,
                           environment={"IPMI_PASSWORD": login.password})

    def racadm(self, node: str, *words: str, timeout: float = 60.0,
               check: bool = True) -> subprocess.CompletedProcess[str]:
        """Run a racadm command in a node's iDRAC, from the outside machine by SSH."""
        return self.client(*idracaccess.client_command(self.bmc(node).address,
                                                       ["racadm", *words]),
                           timeout=timeout, check=check)

    def chassis_log(self, node: Optional[str] = None, since: float = 0.0) -> List[Entry]:
        """Return the power commands, their senders and the power states, in order.

        node: only this node's entries. since: seconds since the epoch.
        """
        return [entry for entry in chassislog.read(self.places.chassis_log)
                if entry.when >= since and node in (None, entry.node)]

    def mounts(self, disk: str) -> List[Mount]:
        """Return which node had a shared disk mounted and when. This needs a lab with watchdogs."""
        return chassislog.mounts(self.chassis_log(), disk)

    # -- internals --------------------------------------------------------------------------

    def _prepare(self, progress: Callable[[str], None]) -> None:
        """Write the shared disks, the plan and the machines' local disks."""
        plan, places = self._wanted, self.places
        places.runtime.mkdir(parents=True, mode=0o700)
        places.data.mkdir(parents=True, mode=0o700)
        places.plan.write_text(plan.to_json())
        for disk, size in plan.disks.items():
            loop.create_image(places.disk_image(disk), size)
        package.install_as_layer(Path(plan.image), [Path(path) for path in plan.layers[1:]],
                                 places.suite, progress)
        progress("preparing disks")
        with BareSandbox(Path(plan.image)) as sandbox:
            secrets = self._secrets = idracaccess.make_secrets(sandbox, plan)
        self._authkey = os.urandom(256)
        for node in plan.machines:
            self._write_disk(node)
        outside = places.machine_disk(OUTSIDE)
        configuration.write_machine(outside, OUTSIDE, plan)
        idracaccess.write_servers(outside, plan, secrets)
        idracaccess.write_client(outside, plan, secrets)

    def _write_disk(self, node: str) -> None:
        """Write the local disk of a node or of the witness."""
        plan, disk_root = self._wanted, self.places.machine_disk(node)
        if node == plan.witness:
            configuration.write_witness(disk_root, plan)
        else:
            configuration.write_node(disk_root, node, plan, self._authkey)
            idracaccess.write_client(disk_root, plan, self._secrets)
            for provision in self._provision:
                provision(node, disk_root)
        rootfs.adopt_directories(disk_root, Path(plan.image), [Path(path) for path in plan.layers])

    def _start_supervisor(self) -> None:
        """Start the launcher, which starts the supervisor, and wait until that is ready."""
        ready, report = os.pipe()
        with open(self.places.log, "wb") as log:
            subprocess.Popen([sys.executable, "-m", "twonode.supervisor", self.name, str(report)],
                             cwd=Path(__file__).resolve().parents[1], stdin=subprocess.DEVNULL,
                             stdout=log, stderr=log, pass_fds=(report,), start_new_session=True)
        os.close(report)
        try:
            reply = os.read(ready, MAXIMUM_REQUEST).decode()
        finally:
            os.close(ready)
        if reply != "ready":
            raise LabError(reply or f"the supervisor died: {self.places.log.read_text().strip()}")

    def _request(self, **request: Any) -> Dict[str, Any]:
        return self._request_with_descriptors(**request)[0]

    def _request_with_descriptors(self, timeout: float = ANSWER_LIMIT,
                                  **request: Any) -> tuple[Dict[str, Any], List[int]]:
        """Send a request to the supervisor. Return its reply and the attached descriptors."""
        with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as connection:
            connection.settimeout(timeout)
            try:
                connection.connect(str(self.places.control))
                connection.send(json.dumps(request).encode())
                packet, descriptors = _receive(connection)
            except socket.timeout as error:
                raise LabError(f"lab {self.name}: {request} timed out after {timeout:.0f} s"
                               ) from error
            except OSError as error:
                raise LabError(f"lab {self.name} is not up") from error
        answer = json.loads(packet or b'{"error": "the lab went down"}')
        if "error" in answer:
            raise LabError(answer["error"])
        return answer, descriptors


def members(crm_mon: str) -> set[str]:
    """Return the nodes that the XML of crm_mon shows as full members of the cluster.

    A node that is still joining is both "online" and "pending". If it is cut off at that moment,
    the other nodes do not fence it.
    """
    try:
        nodes = ElementTree.fromstring(crm_mon).iterfind("nodes/node")
    except ElementTree.ParseError:
        return set()
    return {node.get("name", "") for node in nodes
            if node.get("online") == "true" and node.get("pending") == "false"}


def _receive(connection: socket.socket) -> tuple[bytes, List[int]]:
    """Return one packet and the open descriptors that came with it."""
    size = array.array("i").itemsize
    packet, attachments, _, _ = connection.recvmsg(MAXIMUM_REQUEST, socket.CMSG_SPACE(16 * size),
                                                   socket.MSG_CMSG_CLOEXEC)
    descriptors = array.array("i")
    for level, kind, data in attachments:
        if (level, kind) == (socket.SOL_SOCKET, socket.SCM_RIGHTS):
            descriptors.frombytes(data[:len(data) - len(data) % size])
    return packet, list(descriptors)
