# SPDX-License-Identifier: GPL-2.0-or-later
"""A node with Kopano installed from packages, on which the agent is called as by Pacemaker.

Only the machine is fake. The agent reads its environment, parses the parameters, dispatches the
action and prints the reason. The data directory is real, because a child process writes the record
of the last run without using the machine.

Every call is also checked against the rules for all actions: a failed action prints a one-line
reason and a successful one prints none, no password is printed, and the action ends within its
timeout.
"""

from __future__ import annotations

import os
import struct
from pathlib import Path
from typing import Any, Dict, List, NamedTuple, Optional, Sequence

import pytest
from configurations import Pacemaker
from fake_agent_machine import run_agents_on
from fake_machine import FakeMachine, FakeUnit, Program, Ran, Running, Script
from kopano_machine import ADDRESS, BANNERS, NAMES, RESOURCE, program, unit

from mailha.agent import run
from mailha.agent.declaration import Call
from mailha.node.commands import ChildResult
from mailha.node.processes import Process
from mailha.products.kopano import agent
from mailha.services import records

VERSION = "8.7.25.0-0+123.1"
DATABASE = ("192.0.2.101", 3306)
PASSWORD = "correct horse"
REASON = "ocf-exit-reason:"
SOCKET, PRIORITY = "/var/run/kopano/server.sock", "/var/run/kopano/prio.sock"
LMTP = (ADDRESS, 2003)
NO_SESSION = b"421 internal error: GetSession failed\r\n"
TIMEOUTS = {"start": 600, "stop": 600, "monitor": 60, "validate-all": 20, "reload-agent": 20}


class Answer(NamedTuple):
    """The result of one call of the agent. seconds: its duration by the machine's clock."""

    code: int
    reason: str
    log: str
    seconds: float


class Node:
    """One node. parameters: of the resource, in addition to data_dir. data: the data directory.

    resource: the resource that the agent is called for. in_cluster: True if Pacemaker calls the
    agent on node "alice", False if the administrator calls it by hand.
    """

    def __init__(self, data: Path, capfd: pytest.CaptureFixture[str], *,
                 names: Sequence[str] = NAMES, version: str = VERSION,
                 configurations: Optional[Dict[str, str]] = None) -> None:
        self.machine = FakeMachine()
        self.data = data
        self.parameters: Dict[str, str] = {}
        self.resource = RESOURCE
        self.in_cluster = True
        self.names = tuple(names)
        self._capfd = capfd
        machine = self.machine
        machine.sockets.addresses.add(ADDRESS)
        machine.mount(str(data), "ext4", "/dev/drbd1")
        machine.files.directories |= {"/run/kopano", "/var/run/kopano"}
        self.install(version)
        machine.children.answer(["install"], function=self._make_run_directory)
        machine.children.answer(["find"], stdout=b"--S---------e------- /attachments/.\n")
        self.answer_cib("crm_two_devices.xml")
        for name, text in (configurations or configuration_files(str(data))).items():
            machine.files.put(f"/etc/kopano/{name}.cfg", text.encode())
        for name in self.names:
            self._add(name)
        self.database = self._add_database()
        if tuple(names) != NAMES:
            self.parameters["services"] = " ".join(names)

    def _add(self, name: str) -> None:
        """Install a service: its program and its unit."""
        daemon = program(name)
        if name == "server":
            daemon.listens[("127.0.0.1", 236)] = daemon.listens[(ADDRESS, 236)]
            daemon.listens[SOCKET] = Script(answers={
                b"<ns:logon>": soap("logon", er=0, ulSessionId=7, lpszVersion="0,8,7,25"),
                b"<ns:getStore>": soap("getStore", er=0), b"<ns:logoff>": soap("logoff", er=0),
                b"<ns:getGroupListOfUser>": soap("getGroupListOfUser", er=0)})
            daemon.listens[PRIORITY] = Script()
        self.machine.files.put(daemon.executable, b"\x7fELF")
        self.machine.children.programs[daemon.executable] = daemon
        arguments = [daemon.executable, "-l" if name == "dagent" else "-F"]
        self.machine.systemd.add(f"kopano-{name}.service", FakeUnit(
            program=daemon, properties={"commands": [arguments]}))

    def _make_run_directory(self, ran: Ran) -> ChildResult:
        """Simulate install(1). The fake machine does not know that /var/run is /run."""
        self.machine.files.make_directory("/run/kopano", 0o775)
        self.machine.files.directories.add("/var/run/kopano")
        return ChildResult(0)

    def _add_database(self) -> Running:
        """Run MariaDB on another address of the cluster."""
        self.machine.sockets.addresses.add(DATABASE[0])
        return self.machine.processes.run(Program(
            "/usr/sbin/mariadbd", listens={DATABASE: Script(
                banner=mysql_banner(), answers={b"mailha-probe": mysql_refusal()})}),
            cgroup="/system.slice/mariadb.service")

    def install(self, version: str) -> None:
        """Set the version in the package database."""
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
                       "OCF_RESKEY_data_dir": str(self.data)}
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
        code = run.perform(agent.AGENT, ["kopano", action], self.environment(**more))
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
        assert PASSWORD not in output.err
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
        """Assert that a start is refused with these words and leaves the node unchanged.

        Return the reason.
        """
        before, launched = self.state(), self.launched()
        answer = self.start(**more)
        assert answer.code == code, answer
        for word in words:
            assert word in answer.reason
        assert self.launched() == launched and self.alive() == []
        assert self.state() == before and not self.is_marked()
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

    def alive(self) -> List[str]:
        """Return the services that have at least one running process."""
        return sorted({process.program.executable[len("/usr/sbin/kopano-"):]
                       for process in self.machine.processes.table.values()
                       if "/kopano-" in process.program.executable and process.state != "Z"})

    def launched(self) -> List[str]:
        """Return the services that were started, by systemd or directly, in order."""
        units = [call[1] for call in self.machine.systemd.calls if call[0] == "start"]
        return [name[len("kopano-"):-len(".service")] for name in units] \
            + [argv[0][len("/usr/sbin/kopano-"):] for argv, *_ in self.machine.children.spawned]

    def is_marked(self) -> bool:
        """Return True if the record of an active group exists, so that guarded units can start."""
        return self.machine.files.exists(records.path_of(self.resource))

    def state(self) -> Dict[str, bytes]:
        """Return the files that a refused start must not change.

        The lock file is excluded because it has no effect once its holder has exited. The result of
        the fencing check is excluded because it is kept for the next start.
        """
        ignored = ("/proc/", "/run/mailha/lock/", "/run/mailha/fencing-verdict")
        contents = {path: content for path, content in self.machine.files.content.items()
                    if not path.startswith(ignored)}
        contents.update({str(path): path.read_bytes() for path in sorted(self.data.iterdir())
                         if path.is_file()})
        return contents

    def main(self, name: str) -> Running:
        """Return the main process of a service that systemd runs."""
        process = unit(self.machine, name).main
        assert process is not None
        return process

    def lose(self, *names: str) -> None:
        """Kill services so that systemd does not restart them."""
        self.machine.systemd.lose(*(f"kopano-{name}.service" for name in names))

    def processes(self, name: str) -> List[Process]:
        """Return the running processes of a service."""
        return self.machine.processes.find(f"/usr/sbin/kopano-{name}")

    def script(self, name: str, endpoint: Any) -> Script:
        """Return the replies of a service at an endpoint. Change them to simulate a fault."""
        daemon = unit(self.machine, name).program
        assert daemon is not None
        return daemon.listens[endpoint]

    def write(self, name: str, text: str) -> None:
        """Replace a configuration file."""
        self.machine.files.put(f"/etc/kopano/{name}.cfg", text.encode())

    def regain_database(self) -> None:
        """Bring the database back. Kopano reconnects by itself (measured)."""
        self.database = self._add_database()
        self.script("dagent", LMTP).banner = BANNERS["lmtp"]
        self.script("server", SOCKET).answers[b"<ns:getStore>"] = soap("getStore", er=0)

    def lose_database(self) -> None:
        """Kill the database, and make Kopano reply as it does without one (measured)."""
        self.database.die()
        self.script("dagent", LMTP).banner = NO_SESSION
        self.script("server", SOCKET).answers[b"<ns:getStore>"] = soap("getStore", er=0x80000007)


def configuration_files(data: str) -> Dict[str, str]:
    """Return the files of Kopano 8.7 and later, for the cluster of the whitepaper."""
    return {
        "server": f"server_listen = {ADDRESS}:236 127.0.0.1:236\nserver_listen_tls =\n"
                  f"mysql_host = {DATABASE[0]}\nmysql_user = kopano\nmysql_password = {PASSWORD}\n"
                  f"mysql_database = kopano\nattachment_storage = files\n"
                  f"attachment_path = {data}/attachments\nlog_method = file\n"
                  "log_file = /var/log/kopano/server.log\n",
        "spooler": "smtp_server = localhost\n",
        "dagent": f"lmtp_listen = {ADDRESS}:2003\n",
        "monitor": "mailquota_resend_interval = 1\n",
        "gateway": f"imap_listen = {ADDRESS}:143\npop3_listen = {ADDRESS}:110\n",
        "ical": f"ical_listen = {ADDRESS}:8080\n"}


def old_configuration_files(data: str) -> Dict[str, str]:
    """Return the files of Kopano up to 8.4."""
    server = configuration_files(data)["server"].replace(
        f"server_listen = {ADDRESS}:236 127.0.0.1:236\nserver_listen_tls =\n",
        f"server_bind = {ADDRESS}\nserver_tcp_port = 236\n")
    return {**configuration_files(data), "server": server,
            "dagent": f"server_bind = {ADDRESS}\nlmtp_port = 2003\n",
            "gateway": f"server_bind = {ADDRESS}\nimap_port = 143\npop3_port = 110\n",
            "ical": f"server_bind = {ADDRESS}\nical_port = 8080\n"}


def soap(call: str, **values: object) -> bytes:
    """Return a SOAP response of kopano-server."""
    fields = "".join(f"<{name}>{value}</{name}>" for name, value in values.items())
    body = f"<SOAP-ENV:Envelope><ns:{call}Response>{fields}</ns:{call}Response>".encode()
    return b"HTTP/1.1 200 OK\r\nServer: gSOAP/2.8\r\nContent-Length: %d\r\n\r\n%s" % (
        len(body), body)


def mysql_banner() -> bytes:
    """Return MariaDB's first packet."""
    content = (b"\x0a5.5.5-10.11.6-MariaDB\0" + struct.pack("<I", 42) + b"saltsalt\0"
               + struct.pack("<HBHHB", 0xf7fe, 45, 2, 0x81ff, 21) + bytes(10) + b"saltsaltsalt\0"
               + b"mysql_native_password\0")
    return len(content).to_bytes(3, "little") + b"\0" + content


def mysql_refusal() -> bytes:
    """Return MariaDB's reply to an unknown user."""
    content = b"\xff\x15\x04#28000Access denied for user 'mailha-probe'"
    return len(content).to_bytes(3, "little") + b"\2" + content


def prepare(monkeypatch: pytest.MonkeyPatch, node: Node) -> None:
    """Make the agent use the node's machine and clock instead of the real ones."""
    run_agents_on(monkeypatch, node.machine)
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    # Skip fsync: it would take longer than the rest of the tests, and no test needs the data
    # to survive a power loss.
    monkeypatch.setattr(os, "fsync", lambda descriptor: None)
