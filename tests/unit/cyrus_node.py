# SPDX-License-Identifier: GPL-2.0-or-later
"""A node with Cyrus as a small tree of files: /proc, /sys and the configuration.

The real code runs, from the agent's handlers down. Only the machine's root directory differs.
Nothing is mounted.
"""

from __future__ import annotations

import os
import time
from pathlib import Path
from typing import Any, Dict, List, NamedTuple, Optional

import pytest
from storage_tree import NoChildren

from mailha.agent import run
from mailha.agent.declaration import Call
from mailha.agent.run import perform
from mailha.node.machine import Machine
from mailha.services import data
from mailha.products.cyrus.storage_agent import AGENT

IMAPD_CONF = """\
# Cyrus as Debian configures it, on two disks of the cluster
configdirectory: /var/lib/cyrus
proc_path: /run/cyrus/proc
mboxname_lockpath: /run/cyrus/lock
sieveusehomedir: yes
partition-default: /var/spool/cyrus/mail
"""

SPLIT_CONF = """\
configdirectory: /var/lib/cyrus
metapartition_files: header index cache expunge squat annotations lock dav archivecache
@include: /etc/cyrus-partitions
"""

PARTITIONS = """\
partition-example_org:/var/spool/cyrus/data/example_org
metapartition-example_org:/var/spool/cyrus/meta/example_org
"""


class Answer(NamedTuple):
    """The result of a call: the exit code and stderr."""

    code: int
    err: str

    @property
    def reason(self) -> str:
        """The exit reason; there must be exactly one."""
        [line] = [line for line in self.err.splitlines() if line.startswith("ocf-exit-reason:")]
        return line[len("ocf-exit-reason:"):]

    @property
    def warnings(self) -> List[str]:
        """The warnings in the log."""
        return [line[len("WARNING: "):] for line in self.err.splitlines()
                if line.startswith("WARNING: ")]


class CyrusNode:
    """The node. root: the root directory of the tree."""

    def __init__(self, root: Path, monkeypatch: pytest.MonkeyPatch,
                 capfd: pytest.CaptureFixture[str]) -> None:
        self.root = root
        self.machine = Machine(str(root))
        self.machine.children = NoChildren()    # type: ignore[assignment]
        monkeypatch.setattr(data, "probe_write", lambda *_, **__: "")
        monkeypatch.setattr(os, "fsync", lambda descriptor: None)
        self._capfd = capfd
        self._patch = monkeypatch
        self._mounts: Dict[str, List[str]] = {}
        self._next = 20
        self._disks = 0
        for directory in ("proc/self/ns", "sys/dev/block", "sys/class/block", "run", "etc", "dev"):
            (root / directory).mkdir(parents=True)
        self.link("/proc/self/ns/mnt", "mnt:[1]")
        self.link("/proc/self/ns/pid", "pid:[1]")
        self.mount("/", source=self.disk("vda"))
        self.mount("/run", "tmpfs", "tmpfs")
        self.put("/etc/imapd.conf", IMAPD_CONF)

    def put(self, path: str, content: Any) -> None:
        """Create a file."""
        file = self.root / path[1:]
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_bytes(content if isinstance(content, bytes) else content.encode())

    def link(self, path: str, target: str) -> None:
        """Create a symbolic link."""
        file = self.root / path[1:]
        file.parent.mkdir(parents=True, exist_ok=True)
        file.symlink_to(target)

    def disk(self, name: str, *, place: str = "pci0000:00") -> str:
        """Add a disk and return its device. place: its parent below /sys/devices."""
        self._disks += 1
        number = f"8:{16 * self._disks}"
        home = self.root / "sys/devices" / place / "block" / name
        home.mkdir(parents=True)
        for key, value in (("dev", number), ("size", "2048"), ("ro", "0")):
            (home / key).write_text(value + "\n")
        self.link(f"/sys/dev/block/{number}", f"../../devices/{place}/block/{name}")
        self.link(f"/sys/class/block/{name}", f"../../devices/{place}/block/{name}")
        self.put(f"/dev/{name}", "")
        return f"/dev/{name}"

    def mount(self, point: str, fstype: str = "ext4", source: str = "/dev/sdb",
              options: str = "rw", root: str = "/") -> None:
        """Mount a file system, on top of any existing mount at that point."""
        (self.root / point[1:]).mkdir(parents=True, exist_ok=True)
        below = [other for other in self._mounts if other != point
                 and (point + "/").startswith(other.rstrip("/") + "/")]
        parent = self._mounts[max(below, key=len)][-1].split(" ")[0] if below else "1"
        if point in self._mounts:
            parent = self._mounts[point][-1].split(" ")[0]
        number = "0:50"
        if source.startswith("/dev/"):
            number = (self.root / "sys/class/block" / source[5:] / "dev").read_text().strip()
        self._next += 1
        self._mounts.setdefault(point, []).append(
            f"{self._next} {parent} {number} {root} {point} rw,relatime shared:1 - {fstype} "
            f"{source} {options}")
        self._write_mounts()

    def unmount(self, point: str) -> None:
        """Remove the topmost mount."""
        self._mounts[point].pop()
        if not self._mounts[point]:
            del self._mounts[point]
        self._write_mounts()

    def _write_mounts(self) -> None:
        self.put("/proc/self/mountinfo", self.table())

    def table(self) -> str:
        """Return the kernel's mount table."""
        return "".join(line + "\n" for lines in self._mounts.values() for line in lines)

    def mount_the_usual(self) -> None:
        """Mount two disks at the data directories of Debian's Cyrus."""
        self.mount("/var/lib/cyrus", source=self.disk("sdb"))
        self.mount("/var/spool/cyrus", "xfs", self.disk("sdc"))
        (self.root / "var/spool/cyrus/mail").mkdir()

    def run_cyrus(self, pid: int = 4711, *, executable: str = "/usr/lib/cyrus/bin/master",
                  arguments: str = "/usr/sbin/cyrmaster\0-l\x0032\0-C\0/etc/imapd.conf\0",
                  namespace: str = "mnt:[1]") -> None:
        """Add a running process."""
        fields = ["S", "1", "1", "1", "0", "-1", "0"] + ["0"] * 12 + ["100"] + ["0"] * 15 + ["17"]
        self.put(f"/proc/{pid}/stat", f"{pid} (master) {' '.join(fields)} 0\n")
        self.put(f"/proc/{pid}/cmdline", arguments)
        self.link(f"/proc/{pid}/exe", executable)
        self.link(f"/proc/{pid}/ns/mnt", namespace)
        self.link(f"/proc/{pid}/ns/pid", "pid:[1]")

    @property
    def running(self) -> bool:
        """True if the marker file of the resource exists."""
        return (self.root / "run/mailha/cyrus-storage/cyrus_storage").exists()

    def boot(self) -> None:
        """Simulate a reboot, which empties /run."""
        marker = self.root / "run/mailha/cyrus-storage/cyrus_storage"
        if marker.exists():
            marker.unlink()

    def do(self, action: str, *, interval: int = 0, level: int = 0, timeout: int = 60000,
           cluster: bool = True, **parameters: str) -> Answer:
        """Call the agent as Pacemaker does, and return the result."""
        environment = {"OCF_RESOURCE_INSTANCE": "cyrus_storage", "HA_logfacility": "none",
                       "OCF_RESKEY_CRM_meta_timeout": str(timeout)}
        if cluster:
            environment["OCF_RESKEY_CRM_meta_on_node"] = "alice"
        if interval:
            environment["OCF_RESKEY_CRM_meta_interval"] = str(interval)
        if level:
            environment["OCF_CHECK_LEVEL"] = str(level)
        for name, value in parameters.items():
            environment["OCF_RESKEY_" + name] = value
        self._capfd.readouterr()
        self._patch.setattr(run, "Machine", lambda: self.machine)
        self._patch.setattr(os, "geteuid", lambda: 0)
        code = perform(AGENT, ["cyrus-storage", action], environment)
        return Answer(code, self._capfd.readouterr().err)

    def start(self, **parameters: str) -> Answer:
        """Start the resource."""
        return self.do("start", **parameters)

    def probe(self, **parameters: str) -> Answer:
        """Probe the resource."""
        return self.do("monitor", **parameters)

    def monitor(self, level: int = 0, **parameters: str) -> Answer:
        """Call the recurring monitor."""
        return self.do("monitor", interval=30000, level=level, **parameters)

    def stop(self, **parameters: str) -> Answer:
        """Stop the resource."""
        return self.do("stop", **parameters)

    def validate(self, level: int = 0, **parameters: str) -> Answer:
        """Check the parameters."""
        return self.do("validate-all", level=level, **parameters)

    def call(self, action: str, parameters: Optional[Dict[str, str]] = None) -> Call:
        """Return a call of the agent without performing it."""
        environment = {"OCF_RESOURCE_INSTANCE": "cyrus_storage", "HA_logfacility": "none"}
        environment.update({f"OCF_RESKEY_{key}": value
                            for key, value in (parameters or {}).items()})
        return Call(AGENT, action, environment, time.monotonic)

    def files(self) -> List[str]:
        """Return the sorted paths of all files outside /proc and /sys."""
        return sorted(str(path.relative_to(self.root)) for path in self.root.rglob("*")
                      if path.is_file() and path.relative_to(self.root).parts[0]
                      not in ("proc", "sys"))
