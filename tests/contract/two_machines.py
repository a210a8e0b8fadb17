# SPDX-License-Identifier: GPL-2.0-or-later
"""Two sandboxes on which a test applies the real steps of setup, without a cluster.

They have the programs of the lab's image, and alice reaches bob over a real SSH. Only systemctl is
a stand-in. The test itself runs on the host, so it must reach the machines through their nodes:
node.call(function), never function(Machine()).
"""

from __future__ import annotations

import compileall
import contextlib
import json
import os
import shutil
import stat
import subprocess
from pathlib import Path
from unittest import mock

from mailha.node import login_text
from mailha.node.commands import Children
from mailha.node.machine import Machine
from mailha.pair.node import Node
from mailha.pair.paths import DIRECTORY, KEY
from mailha.products.product import Volume
from mailha.services import contents
from mailha.site.addresses import addresses
from mailha.site.inventory import survey
from mailha.site.model.model import Pair, Site
from mailha.site.render import render
from mailha.tasks.setup.disk_questions import MOUNT_POINT
from twonode import image, linux, pair
from twonode.bare import BareSandbox
from twonode.enter import KINDS

CHECKOUT = Path(__file__).resolve().parents[2]
LIBRARY = "/usr/lib/ocf/lib/mailha"
AGENTS = "/usr/lib/ocf/resource.d/mailha"
UNITS = "/run/stand-in-units"
ADDRESS = f"{pair.NETWORK}.100"


def install(layer):
    """Fill a layer from the checkout, which is much faster than building the package."""
    compileall.compile_dir(CHECKOUT / "lib", quiet=1)
    for source, target in (("lib/mailha", LIBRARY), ("agents", AGENTS), ("bin", "/usr/sbin")):
        shutil.copytree(CHECKOUT / source, layer / target[1:])
    (layer / "usr/bin").mkdir()
    shutil.copy(CHECKOUT / "tests/contract/data/systemctl", layer / "usr/bin")
    # The real sync would wait for every disk of the host.
    (layer / "usr/bin/sync").symlink_to("true")
    return layer


class _ChildrenInside(Children):
    """Runs each program in a sandbox."""

    def __init__(self, sandbox):
        super().__init__()
        dropped = ",".join(f"-{name}" for name in linux.DANGEROUS_CAPABILITIES)
        self._enter = ["nsenter", f"--target={sandbox.process}", *KINDS.values(),
                       "setpriv", f"--bounding-set={dropped}"]

    def run(self, argv, **options):
        return super().run([*self._enter, *argv], **options)


class Host:
    """One machine.

    machine: its Machine, of which only `files` and `children` act in the sandbox.
    node: the node as a setup on this machine sees it.
    """

    def __init__(self, peer):
        self.name, self.address, self.sandbox = peer.name, peer.address, peer.sandbox
        self.path = self.sandbox.path
        self.machine = Machine(str(self.path("/")))
        self.machine.children = _ChildrenInside(self.sandbox)
        self.node = Node(self.machine, self.name)
        self.sh = self.node.script

    def write(self, path, text="", mode=0o644):
        """Create a file and its directories. The path must not lead through an absolute link."""
        file = self.path(path)
        file.parent.mkdir(parents=True, exist_ok=True)
        file.unlink(missing_ok=True)
        file.write_bytes(os.fsencode(text))
        file.chmod(mode)

    def read(self, path):
        """Return the exact text of a file, or None if there is none."""
        return os.fsdecode(self.path(path).read_bytes()) if self.path(path).is_file() else None

    def add_package(self, name, files=(), source=""):
        """Make dpkg report a package as installed, with these files."""
        paths = set(files)
        for file in files:
            paths.update(map(str, Path(file).parents))
        self.write(f"/var/lib/dpkg/info/{name}.list",
                   "".join(f"{path}\n" for path in sorted(paths - {"/"})))
        fields = {"Package": name, "Source": source or name, "Version": "1.0",
                  "Status": "install ok installed", "Architecture": "all", "Priority": "optional",
                  "Maintainer": "root", "Description": name}
        with self.path("/var/lib/dpkg/status").open("a") as status:
            print(*(f"{key}: {value}" for key, value in fields.items()), "", sep="\n", file=status)

    def add_unit(self, name, package="", source="", **properties):
        """Make systemctl report an active unit, of a new package or of the administrator."""
        file = f"/usr/lib/systemd/system/{name}" if package else f"/etc/systemd/system/{name}"
        self.write(file, "[Service]\nExecStart=/usr/bin/sleep infinity\n")
        if package:
            self.add_package(package, [file], source)
        self.write(f"{UNITS}/{name}", json.dumps(dict(
            dict(Id=name, FragmentPath=file, SourcePath="", LoadState="loaded", Transient="no",
                 ActiveState="active", SubState="running", DefaultDependencies="yes", Before=""),
            **properties)))

    def is_active(self, unit):
        """Return True if no step has stopped a unit."""
        return json.loads(self.read(f"{UNITS}/{unit}"))["ActiveState"] == "active"

    @contextlib.contextmanager
    def running(self, script):
        """Run a script, and keep its shell alive until the context ends."""
        with self.sandbox.door.popen(["sh", "-ec", f"{script}\necho ready; read -r end"],
                                     stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
            assert process.stdout.readline() == b"ready\n"
            yield


class TwoMachines:
    """alice has the site and runs setup. nodes: both machines as that setup sees them."""

    def __init__(self, peers):
        self.hosts = self.alice, self.bob = [Host(peer) for peer in peers]
        self.nodes = [self.alice.node, Node(self.alice.machine, "bob", self.bob.address)]

    def add_disk(self, device="/dev/san", hosts=(), mebibytes=64):
        """Connect one empty disk to some machines, by default to both. Return its path."""
        hosts = hosts or self.hosts
        file = hosts[0].sandbox.scratch / Path(device).name
        file.touch()
        os.truncate(file, mebibytes << 20)
        for host in hosts:
            loop = host.path(host.sandbox.device(file))
            os.mknod(host.path(device), stat.S_IFBLK | 0o600, loop.stat().st_rdev)
        return device

    def plan(self, device="/dev/san", directories=None, **answers):
        """Return the Pair that the steps take.

        directories: what moves. Without it, the inventory of alice decides, which is slower.
        answers: see survey.collect().
        """
        listed = contents.Contents("mail", address=ADDRESS, nodes=["alice", "bob"])
        if directories is None:
            surveyed = survey.survey_node(self.alice.node, **answers)
            directories = surveyed.inventory.directories
            listed = survey.contents(surveyed, listed,
                                     {path: MOUNT_POINT + path for path in directories})
        else:
            listed = listed._replace(mounts={path: MOUNT_POINT + path for path in directories},
                                     machine=list(answers.get("stays", ())))
        site = Site(title="the mail server", nodes=["alice", "bob"], active="alice",
                    addresses=(addresses.new_ipv4("mail", ADDRESS, 24, pair.INTERFACE),),
                    volumes=[Volume(device, MOUNT_POINT, directories, "mail_disk")],
                    server=[render.part(listed, contents.MAILSERVER)], contents=listed)
        return Pair(site, *self.nodes)


@contextlib.contextmanager
def start(layers):
    """Yield TwoMachines. layers: the result of install(), and then any others."""
    installed = [f"/{path.relative_to(layers[0])}" for path in layers[0].rglob("*")
                 if "mailha" in str(path.relative_to(layers[0]))]
    base = image.ensure(os.environ.get("LAB_SUITE", "bookworm"))
    # rsync's remote shell is a file of the library, and must have its path in the sandbox.
    with pair.Pair(base, layers=layers, kind=BareSandbox) as sandboxes, \
            mock.patch.object(login_text, "__file__", f"{LIBRARY}/node/login_text.py"):
        machines = TwoMachines(sandboxes.peers)
        for host in machines.hosts:
            host.add_package("mailha", installed)
            host.sh(f"mkdir -p {DIRECTORY} /run/lock /run/systemd/system; hostname >/etc/hostname\n"
                    "mountpoint -q /sys/fs/cgroup || mount -t cgroup2 -o ro none /sys/fs/cgroup")
        key = machines.alice.sh(f"ssh-keygen -q -t ed25519 -N '' -C test -f {KEY}; cat {KEY}.pub")
        # sshd reads this file too, so a test can do what it likes with authorized_keys.
        machines.bob.write("/root/.ssh/authorized_keys2", f"{key}\n", 0o600)
        yield machines
