# SPDX-License-Identifier: GPL-2.0-or-later
"""A node with BlueMind installed from packages, on which the agent is called as by Pacemaker.

Only the machine is fake. The agent reads its environment, parses the parameters, dispatches the
action and prints the reason. The directory with the record of the last run is real, because a child
process writes it without using the machine.

Every call is also checked against the rules for all actions: a failed action prints a one-line
reason and a successful one prints none, no secret is printed, and the action ends within its
timeout.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any, Dict, List, NamedTuple, Optional, Sequence, Union

import pytest
from configurations import Pacemaker
from fake_agent_machine import run_agents_on
from fake_machine import FakeMachine, FakeUnit, Program, Running, Script

from mailha.agent import run
from mailha.agent.declaration import Call
from mailha.products.bluemind import agent, profile
from mailha.services import records

RESOURCE = "bluemind_services"
ADDRESS = "192.0.2.100"
JAVA = "/usr/lib/jvm/bm-jdk/bin/java"
MUX = "/var/spool/postfix/var/run/saslauthd/mux"
SECRET = "correct-horse"
REASON = "ocf-exit-reason:"
VERSIONS = {"3.5": "3.5.19-1", "4.1": "4.1.6-1", "4.9": "4.9.2-1", "5.1": "5.1.0-1"}
TIMEOUTS = {"start": 900, "stop": 600, "monitor": 60, "validate-all": 20, "reload-agent": 20}
ABSENT = {"mq", "ips", "keydb", "zookeeper", "kafka", "xivobridge", "syncclient0", "syncclient1",
          "syncclient2", "syncclient3"}
"""Services that only some nodes have."""
HTTP = b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n"
PASSWORD_WANTED = b"R\0\0\0\x17\0\0\0\x0aSCRAM-SHA-256\0\0"
MILTER = b"\0\0\0\x0dO" + bytes(12)
BANNERS = {"imap": b"* OK Cyrus ready\r\n", "pop3": b"+OK ready\r\n", "lmtp": b"220 lmtp\r\n",
           "smtp": b"220 mail ESMTP\r\n"}


def json_answer(text: str) -> bytes:
    """Return an HTTP response with this body."""
    return f"HTTP/1.1 200 OK\r\nContent-Length: {len(text)}\r\n\r\n{text}".encode()


class Answer(NamedTuple):
    """The result of one call of the agent. seconds: its duration by the machine's clock."""

    code: int
    reason: str
    log: str
    seconds: float


class Node:
    """A node with BlueMind. record: the real directory with the record of the last run.

    state: of bm-core, without the prefix "CORE_STATE_". health: of Elasticsearch.
    """

    def __init__(self, record: Path, capfd: pytest.CaptureFixture[str], release: str = "4.9",
                 *, without: Sequence[str] = ()) -> None:
        self.machine = FakeMachine()
        self.record = record
        self.release = release
        self.profile = profile.of_release(tuple(map(int, release.split("."))))  # type: ignore
        self.parameters: Dict[str, str] = {}
        self.resource = RESOURCE
        self.in_cluster = True
        self.state = "RUNNING"
        self.health = "green"
        self._capfd = capfd
        machine = self.machine
        machine.sockets.addresses.add(ADDRESS)
        machine.files.directories.add("/var/spool/postfix/var/run/saslauthd")
        for path in (*self.profile.directories, *self.profile.other_data, str(record)):
            machine.files.directories.add(path)
            machine.mount(path, "ext4", "/dev/san")
        self.install(VERSIONS[release])
        self.answer_cib("crm_two_devices.xml")
        for name, text in {"bm.ini": f"[global]\nhost={ADDRESS}\ndb=bj\npassword={SECRET}\n",
                           "bm-core.tok": SECRET, "mcast.id": "72D26E8A", "server.uid": "7",
                           }.items():
            machine.files.put(f"/etc/bm/{name}", text.encode())
        self.names = [name for name in self.profile.services
                      if name not in ABSENT and name not in without]
        for name in self.names:
            self.add(name)

    def add(self, name: str) -> FakeUnit:
        """Install the unit of a service, listening on the ports of its profile."""
        service = self.profile.services.get(name) or profile.SERVICES[name]
        listens: Dict[Any, Script] = {}
        for protocol, _, port in (*service.listens, *service.extra_banners):
            listens[("127.0.0.1", port)] = self._script(name, protocol)
        if name == "ysnp":
            listens[MUX] = Script()
        executable = JAVA if service.main else f"/opt/{name}"
        executable += f"/{service.leader}" if service.leader else ""
        program = Program(executable, arguments=[executable, "-cp", "x", service.main or name],
                          listens=listens)
        self.machine.files.put(executable, b"\x7fELF")
        return self.machine.systemd.add(service.unit, FakeUnit(
            program=program, properties={"commands": [program.arguments]}))

    def _script(self, name: str, protocol: str) -> Script:
        """Return the replies of a healthy service in this protocol."""
        if protocol in BANNERS:
            return Script(banner=BANNERS[protocol])
        if protocol == "postgresql":
            return Script(answers={b"postgres": PASSWORD_WANTED})
        if protocol == "milter":
            return Script(answers={b"O": MILTER})
        answers: Dict[bytes, Any] = {}
        if name == "core":
            answers[b"installation/state"] = lambda _: json_answer(f'"CORE_STATE_{self.state}"')
        if name == "elasticsearch":
            answers[b"_cluster/health"] = lambda _: json_answer(f'{{"status":"{self.health}"}}')
        answers[b"HTTP/1.1"] = HTTP
        return Script(answers=answers)

    def install(self, version: Optional[str]) -> None:
        """Set the version of bm-core in the package database; None: not installed."""
        if version is None:
            self.machine.children.answer(["dpkg-query"], code=1)
        else:
            self.machine.children.answer(["dpkg-query"], stdout=f"installed {version}\n".encode())

    def answer_cib(self, name: str) -> None:
        """Load this configuration into Pacemaker."""
        self.pacemaker = Pacemaker(self.machine).load(name)

    # Calling the agent

    def environment(self, *, level: int = 0, interval: int = 0, timeout: float = 0,
                    **parameters: str) -> Dict[str, str]:
        """Return the environment that Pacemaker passes. interval, timeout: in seconds."""
        environment = {"OCF_ROOT": "/usr/lib/ocf", "OCF_RA_VERSION_MAJOR": "1",
                       "HA_logfacility": "none",
                       "OCF_RESOURCE_INSTANCE": self.resource,
                       "OCF_RESKEY_data_dir": str(self.record)}
        for name, value in {**self.parameters, **parameters}.items():
            environment["OCF_RESKEY_" + name] = value
        if self.in_cluster:
            environment["OCF_RESKEY_CRM_meta_on_node"] = "alice"
        if interval:
            environment["OCF_RESKEY_CRM_meta_interval"] = str(interval * 1000)
        if timeout:
            environment["OCF_RESKEY_CRM_meta_timeout"] = str(int(timeout * 1000))
        if level:
            environment["OCF_CHECK_LEVEL"] = str(level)
        return environment

    def call(self, action: str, **more: Any) -> Answer:
        """Call the agent. more: the arguments of environment()."""
        timeout = more.setdefault("timeout", TIMEOUTS[action])
        begin = self.machine.clock.monotonic()
        self._capfd.readouterr()
        code = run.perform(agent.AGENT, ["bluemind", action], self.environment(**more))
        output = self._capfd.readouterr()
        seconds = self.machine.clock.monotonic() - begin
        reasons = [line[len(REASON):] for line in output.err.split("\n") if line.startswith(REASON)]
        assert output.out == "", "stdout is only for meta-data"
        assert output.err.count(REASON) == len(reasons) <= 1
        assert not reasons \
            or output.err.endswith(f"{REASON}{reasons[0]}\n"), "the reason comes last"
        stopped_here = code == 7 and action == "monitor" and not more.get("interval")
        assert bool(reasons) == (code != 0 and not stopped_here), output.err
        assert "Traceback" not in output.err and "internal error in" not in output.err, output.err
        assert SECRET not in output.err
        assert seconds < timeout, "Pacemaker would have killed it"
        return Answer(code, reasons[0] if reasons else "", output.err, seconds)

    def start(self, **more: Any) -> Answer:
        return self.call("start", **more)

    def stop(self, **more: Any) -> Answer:
        return self.call("stop", **more)

    def probe(self, **more: Any) -> Answer:
        return self.call("monitor", **more)

    def monitor(self, level: int = 0, **more: Any) -> Answer:
        """Call the recurring monitor."""
        return self.call("monitor", level=level, interval=30, **more)

    def started(self, **more: Any) -> Node:
        """Start the resource, and assert success."""
        answer = self.start(**more)
        assert answer.code == 0, answer.reason
        return self

    def refuses(self, code: int, *words: str, **more: Any) -> str:
        """Assert that a start is refused with these words and leaves the node unchanged."""
        before, launched = self.files(), self.launched()
        answer = self.start(**more)
        assert answer.code == code, answer
        for word in words:
            assert word in answer.reason
        assert self.launched() == launched and self.alive() == []
        assert self.files() == before and not self.is_marked()
        return answer.reason

    def stops(self) -> None:
        """Assert that a stop succeeds and leaves no process and no record."""
        answer = self.stop()
        assert answer.code == 0, answer.reason
        assert self.alive() == [] and not self.is_marked()

    def handler_call(self, action: str) -> Call:
        """Return the Call that a handler gets."""
        return Call(agent.AGENT, action, self.environment(timeout=TIMEOUTS[action]),
                    self.machine.clock.monotonic)

    # State of the node

    def unit(self, name: str) -> FakeUnit:
        """Return the unit of a service."""
        service = self.profile.services.get(name) or profile.SERVICES[name]
        return self.machine.systemd._units[service.unit]

    def main(self, name: str) -> Running:
        """Return the main process of a service."""
        process = self.unit(name).main
        assert process is not None
        return process

    def script(self, name: str, port: int, host: str = "127.0.0.1") -> Script:
        """Return the replies of a service on a port. Change them to simulate a fault."""
        program = self.unit(name).program
        assert program is not None
        return program.listens[(host, port)]

    def alive(self) -> List[str]:
        """Return the units that have a running process."""
        return sorted({process.cgroup.rpartition("/")[2]
                       for process in self.machine.processes.table.values()
                       if process.cgroup.startswith("/system.slice/") and process.state != "Z"})

    def launched(self) -> List[str]:
        """Return the units that systemd was asked to start, in order."""
        return [call[1] for call in self.machine.systemd.calls if call[0] == "start"]

    def is_marked(self) -> bool:
        """Return True if the record of an active group exists, so that guarded units can start."""
        return self.machine.files.exists(records.path_of(self.resource))

    def files(self) -> Dict[str, bytes]:
        """Return the files that a refused start must not change."""
        ignored = ("/proc/", "/run/mailha/lock/", "/run/mailha/fencing-verdict")
        contents = {path: content for path, content in self.machine.files.content.items()
                    if not path.startswith(ignored)}
        contents.update({str(path): path.read_bytes() for path in sorted(self.record.iterdir())
                         if path.is_file()})
        return contents

    def last_run(self) -> str:
        """Return the version that is recorded with the data, "" for none."""
        path = self.record / ".mailha-last-run"
        if not path.exists():
            return ""
        lines: List[Union[str, Any]] = path.read_text().splitlines()
        return next(line[len("version "):] for line in lines if line.startswith("version "))


def prepare(monkeypatch: pytest.MonkeyPatch, node: Node) -> None:
    """Make the agent use the node's machine and clock instead of the real ones."""
    run_agents_on(monkeypatch, node.machine)
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    # Skip fsync: it would take longer than the rest of the tests, and no test needs the data
    # to survive a power loss.
    monkeypatch.setattr(os, "fsync", lambda descriptor: None)
