# SPDX-License-Identifier: GPL-2.0-or-later
"""A node with two instances of Cyrus, on which the agent is called as by Pacemaker.

Only the machine is fake. The directory trees of the instances are real, because a child process
checks their owner and record without using the machine. Every call is also checked against the
rules for all actions: at most one reason, no internal error, and an end within the timeout.
"""

from __future__ import annotations

import os
import pwd
from pathlib import Path
from typing import Any, Dict, List, NamedTuple, Optional

import pytest
from configurations import Pacemaker
from fake_agent_machine import run_agents_on
from fake_machine import FakeMachine, FakeUnit, Program, Running, Script

from mailha.agent import run
from mailha.products.cyrus import agent
from mailha.services import records

BIN = "/usr/lib/cyrus/bin"
MASTER = f"{BIN}/master"
VERSION = "3.6.1-Debian-3.6.1-4+deb12u5"
USER = pwd.getpwuid(os.getuid()).pw_name
REASON = "ocf-exit-reason:"
TIMEOUTS = {"start": 600, "stop": 300, "monitor": 60, "validate-all": 20, "reload-agent": 20}
PORTS = {"imap": 143, "pop3": 110, "lmtp": 24, "sieve": 4190}
BANNERS = {"imap": b"* OK [CAPABILITY IMAP4rev1] server ready\r\n", "pop3": b"+OK ready\r\n",
           "lmtp": b"220 server ready\r\n", "sieve": b'"IMPLEMENTATION" "Cyrus timsieved"\r\n'}
PROGRAMS = {"imap": "imapd", "pop3": "pop3d", "lmtp": "lmtpd", "sieve": "timsieved"}


class Answer(NamedTuple):
    """The result of one call of the agent."""

    code: int
    reason: str
    log: str


class Instance:
    """One instance. number: 1 or 2. root: its directory tree. scripts: its replies, by protocol."""

    def __init__(self, number: int, trees: Path) -> None:
        self.resource = f"server{number}"
        self.address = f"192.0.2.{10 + number}"
        self.root = str(trees / f"cyrus-server{number}")
        self.imapd, self.conf = self.root + "/etc/imapd.conf", self.root + "/etc/cyrus.conf"
        self.socket = self.root + "/data/conf/socket/lmtp"
        self.unit = f"mailha-cyrus@{self.resource}.service"
        self.parameters = {"ip": self.address, "instance_root": self.root}
        self.scripts = {name: Script(banner=text) for name, text in BANNERS.items()}
        for name in ("data/conf", "data/partition1", "data/sieve"):
            (Path(self.root) / name).mkdir(parents=True)
        self.imapd_text = (f"configdirectory: {self.root}/data/conf\n"
                           f"partition-default: {self.root}/data/partition1\n"
                           f"sievedir: {self.root}/data/sieve\n")
        lines = [f'  {name} cmd="{program} -C {self.imapd}" listen="{self.address}:{PORTS[name]}" '
                 "maxchild=3" for name, program in PROGRAMS.items()]
        self.conf_text = "\n".join([
            "START {", f'  recover cmd="ctl_cyrusdb -C {self.imapd} -r"', "}", "SERVICES {",
            *lines, f'  unix cmd="lmtpd -C {self.imapd}" listen="{self.socket}"', "}",
            "DAEMON {", f'  idled cmd="idled -C {self.imapd}"', "}", ""])

    def child(self, name: str) -> Program:
        """Return a program of the instance, as the master starts it."""
        return Program(f"{BIN}/{name}", arguments=[name, "-C", self.imapd])

    def master(self, **behaviour: Any) -> Program:
        """Return its master."""
        return Program(MASTER, arguments=["/usr/sbin/cyrmaster", "-C", self.imapd, "-M", self.conf],
                       listens={**{(self.address, PORTS[name]): script
                                   for name, script in self.scripts.items()},
                                self.socket: Script()},
                       children=[self.child("imapd"), self.child("idled")],
                       binds_strictly=False, **behaviour)


class Alone(Instance):
    """The distribution's Cyrus: the only instance on its node, with Debian's configuration."""

    def __init__(self, trees: Path) -> None:
        super().__init__(3, trees)
        self.parameters = {}
        self.unit = "cyrus-imapd.service"
        self.conf_text = self.conf_text.replace(f" -C {self.imapd}", "").replace(
            self.address + ":", "")
        self.imapd, self.conf, self.address = "/etc/imapd.conf", "/etc/cyrus.conf", "0.0.0.0"

    def child(self, name: str) -> Program:
        return Program(f"{BIN}/{name}", arguments=[name])


class Node:
    """The node "alice". Both instances are installed and mounted, and their addresses are up."""

    def __init__(self, trees: Path, capfd: pytest.CaptureFixture[str]) -> None:
        self.machine = FakeMachine()
        self.one, self.two = Instance(1, trees), Instance(2, trees)
        self.parameters: Dict[str, str] = {}
        self.in_cluster = True
        self.units: Dict[str, FakeUnit] = {}
        self._capfd = capfd
        machine = self.machine
        for name in ("master", "ctl_cyrusdb", "idled", *PROGRAMS.values()):
            machine.files.put(f"{BIN}/{name}", b"\x7fELF")
        machine.files.put("/etc/services", b"imap2 143/tcp imap\npop3 110/tcp\nsieve 4190/tcp\n")
        machine.children.answer(["find"])
        self.install(VERSION)
        self.answer_cib("crm_two_devices.xml")
        for instance in (self.one, self.two):
            machine.sockets.addresses.add(instance.address)
            self.add(instance, ["/usr/bin/env", "${MASTER}"])
        machine.files.put("/usr/bin/env", b"\x7fELF")

    def install_alone(self, trees: Path) -> None:
        """Replace the first instance with the distribution's Cyrus."""
        self.one = Alone(trees)
        self.add(self.one, ["/usr/sbin/cyrmaster", "-C", "$CONF"])
        self.machine.files.put("/usr/sbin/cyrmaster", b"\x7fELF")
        self.machine.mount(f"{self.one.root}/data/conf")

    def add(self, instance: Instance, command: List[str]) -> None:
        """Mount the disk of an instance, and write its configuration and its unit."""
        self.machine.mount(instance.root, "ext4", f"/dev/{instance.resource}")
        self.write(instance)
        self.units[instance.resource] = self.machine.systemd.add(instance.unit, FakeUnit(
            program=instance.master(), properties={"commands": [command]}))

    def write(self, instance: Instance) -> None:
        """Write imapd.conf and cyrus.conf of an instance."""
        self.machine.files.put(instance.imapd, instance.imapd_text.encode())
        self.machine.files.put(instance.conf, instance.conf_text.encode())

    def install(self, version: str) -> None:
        """Set the version that Cyrus reports."""
        self.machine.children.answer([f"{BIN}/cyr_info"],
                                     stdout=f"cyrus-imapd {version}\n".encode())

    def answer_cib(self, name: str) -> None:
        """Load this configuration into Pacemaker."""
        self.pacemaker = Pacemaker(self.machine).load(name)

    def call(self, action: str, instance: Optional[Instance] = None, *, level: int = 0,
             interval: int = 0, timeout: int = 0, meta: Optional[Dict[str, str]] = None,
             **parameters: str) -> Answer:
        """Call the agent for an instance; the default is the first one."""
        instance = instance or self.one
        timeout = timeout or TIMEOUTS[action]
        values = {**instance.parameters, "user": USER, **self.parameters, **parameters}
        environment = {"OCF_ROOT": "/usr/lib/ocf", "OCF_RA_VERSION_MAJOR": "1",
                       "HA_logfacility": "none", "OCF_RESOURCE_INSTANCE": instance.resource,
                       "OCF_RESKEY_CRM_meta_timeout": str(timeout * 1000),
                       **{f"OCF_RESKEY_{name}": value for name, value in values.items()},
                       **{f"OCF_RESKEY_CRM_meta_{name}": value
                          for name, value in (meta or {}).items()}}
        if self.in_cluster:
            environment["OCF_RESKEY_CRM_meta_on_node"] = "alice"
        if interval:
            environment["OCF_RESKEY_CRM_meta_interval"] = str(interval * 1000)
        if level:
            environment["OCF_CHECK_LEVEL"] = str(level)
        begin = self.machine.clock.monotonic()
        self._capfd.readouterr()
        code = run.perform(agent.AGENT, ["cyrus", action], environment)
        output = self._capfd.readouterr()
        assert output.out == "" and "Traceback" not in output.err \
            and "internal error in" not in output.err, output
        assert output.err.count(REASON) <= 1
        assert self.machine.clock.monotonic() - begin < timeout, "Pacemaker would have killed it"
        return Answer(code, output.err.partition(REASON)[2].rstrip("\n"), output.err)

    def start(self, instance: Optional[Instance] = None, **more: Any) -> Answer:
        return self.call("start", instance, **more)

    def stop(self, instance: Optional[Instance] = None, **more: Any) -> Answer:
        return self.call("stop", instance, **more)

    def probe(self, instance: Optional[Instance] = None, **more: Any) -> Answer:
        return self.call("monitor", instance, **more)

    def monitor(self, instance: Optional[Instance] = None, level: int = 0, **more: Any) -> Answer:
        return self.call("monitor", instance, level=level, interval=30, **more)

    def started(self) -> Node:
        """Start both instances, which must succeed."""
        for instance in (self.one, self.two):
            answer = self.start(instance)
            assert answer.code == 0, answer
        return self

    def refuses(self, code: int, *words: str, **more: Any) -> None:
        """Assert that a start is refused with these words and starts no unit."""
        launched = list(self.machine.systemd.calls)
        answer = self.start(**more)
        assert answer.code == code, answer
        for word in words:
            assert word in answer.reason, answer
        assert [call for call in self.machine.systemd.calls if call[0] == "start"] == [
            call for call in launched if call[0] == "start"]
        assert not self.machine.files.exists(records.path_of(self.one.resource))

    def alive(self, instance: Instance) -> List[str]:
        """Return the running programs of an instance."""
        return sorted(running.program.executable.rpartition("/")[2]
                      for running in self.machine.processes.table.values()
                      if instance.imapd in running.program.arguments and running.state != "Z")

    def main(self, instance: Instance) -> Running:
        """Return the master of an instance that systemd runs."""
        process = self.units[instance.resource].main
        assert process is not None
        return process


def prepare(monkeypatch: pytest.MonkeyPatch, node: Node) -> None:
    """Make the agent use the node's machine and clock instead of the real ones."""
    run_agents_on(monkeypatch, node.machine)
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    monkeypatch.setattr(os, "fsync", lambda descriptor: None)
