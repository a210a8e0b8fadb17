# SPDX-License-Identifier: GPL-2.0-or-later
"""mailha.validation keeps its promise, and runs a daemon through systemd on a fake machine."""

import inspect
import re
import subprocess
import sys
from pathlib import Path
from xml.etree import ElementTree

import cli_machine
import kopano_node
import pytest
from configurations import Pacemaker
from fake_machine import FakeMachine, FakeUnit, Program, Script

from mailha import validation
from mailha.agent import loading, run
from mailha.node import disks
from mailha.services import records
from mailha.validation import Parameter

LIBRARY = Path(loading.LIBRARY)
PAGE = Path(__file__).resolve().parents[2] / "docs/validation-library.md"
PROGRAM = "/opt/ldap/slapd"
PROMISE = "agents outside mailha rely on this: only add to it, and give an argument a default"


class Node:
    """A cluster node with a daemon. declaration: the arguments of validation.run()."""

    def __init__(self, data, capfd):
        self.machine = FakeMachine()
        self.machine.mount(data, "ext4", "/dev/vdb")
        self.machine.files.put(PROGRAM, b"\x7fELF")
        program = Program(PROGRAM, listens={("127.0.0.1", 389): Script()})
        self.machine.systemd.add("slapd.service", FakeUnit(program=program))
        self.pacemaker = Pacemaker(self.machine).load("crm_two_devices.xml")
        self.declaration = dict(
            description="Runs slapd.",
            package="slapd",
            unit="slapd.service",
            program=PROGRAM,
            port=389,
            data_dir=data,
        )
        self._capfd = capfd

    def call(self, action, **parameters):
        """Return the exit code, and keep the output."""
        environment = {"OCF_RESOURCE_INSTANCE": "ldap", "HA_logfacility": "none"}
        parameters.update(CRM_meta_on_node="alice", CRM_meta_interval="30000")
        for name, value in parameters.items():
            environment[f"OCF_RESKEY_{name}"] = value

        def main(agent):
            sys.exit(run.perform(agent, ["openldap", action], environment))

        with pytest.MonkeyPatch.context() as patch, pytest.raises(SystemExit) as ended:
            patch.setattr(run, "main", main)
            validation.run("openldap", **self.declaration)
        self.out, self.err = self._capfd.readouterr()
        return ended.value.code


@pytest.fixture
def node(tmp_path, capfd, monkeypatch):
    node = Node(str(tmp_path), capfd)
    kopano_node.prepare(monkeypatch, node)
    monkeypatch.setattr(loading, "_last_change", lambda library: 0.0)
    return node


def test_promised_names_and_signatures():
    assert validation.__all__ == ["Parameter", "run"], PROMISE
    assert Parameter._fields == ("name", "kind", "default", "description"), PROMISE
    signature = inspect.getfullargspec(validation.run)
    required = {"description", "package", "unit", "program", "port", "data_dir"}
    optional = {"parameters", "arguments", "check", "require_block_device"}
    assert signature.args == ["name"], PROMISE
    assert set(signature.kwonlyargs) == required | optional, PROMISE
    assert set(signature.kwonlydefaults) == optional, PROMISE


def test_promised_parameters_and_values(node):
    seen = {}
    node.declaration.update(
        parameters=[
            Parameter("file", "path", "/etc/a", "A."),
            Parameter("user", "user", "b", "B."),
        ],
        check=lambda values: seen.update(values) or (),
    )
    assert node.call("validate-all", port="390", file="/etc//c/") == 0
    assert seen == {
        "port": 390,
        "data_dir": node.declaration["data_dir"],
        "manager": "systemd",
        "require_mount": True,
        "require_stonith": True,
        "manual_node": "",
        "file": "/etc/c",
        "user": "b",
    }, PROMISE
    assert node.call("start", file="relative") == 6


def test_text_parameter_reaches_the_functions_of_the_author(node):
    seen = {}
    node.declaration.update(
        parameters=[
            Parameter("database", "text", "notes", "A."),
            Parameter("suffix", "text", "dc=example", "B."),
            Parameter("title", "text", "", "C."),
        ],
        check=lambda values: seen.update(values) or (),
    )
    assert node.call("start", suffix=" o=Müller & Co, c=DE ") == 0
    assert (seen["database"], seen["suffix"], seen["title"]) == ("notes", "o=Müller & Co, c=DE", "")


@pytest.mark.parametrize("text", ["--config=/tmp/a", "two\nlines", "'notes'"])
def test_text_that_is_an_option_or_a_mistake_is_refused(node, text):
    node.declaration["parameters"] = [Parameter("database", "text", "notes", "A.")]
    assert node.call("start", database=text) == 6
    assert "parameter database" in node.err


def test_import_during_an_upgrade_needs_only_the_loader():
    script = (
        f"import sys; sys.path.insert(0, {str(LIBRARY.parent)!r}); import mailha.validation\n"
        "print(*sorted(name for name in sys.modules if name.startswith('mailha.')))"
    )
    loaded = subprocess.check_output([sys.executable, "-IS", "-c", script], text=True)
    assert loaded.split() == ["mailha.agent", "mailha.agent.loading", "mailha.validation"]


@pytest.mark.parametrize("command", ["guards off ldap", "removal"])
def test_guard_is_described_and_can_be_removed_after_the_stop(node, command):
    assert node.call("meta-data") == 0
    assert "mailha guards off" in ElementTree.fromstring(node.out).findtext("longdesc")
    assert node.call("start") == 0
    node.machine.children.answer(cli_machine.QUERY, stdout=cli_machine.configuration())
    assert cli_machine.call(node.machine, *command.split()).code == 1
    assert node.call("stop") == 0
    assert "slapd.service" in cli_machine.call(node.machine, "guards", "show").out
    assert cli_machine.call(node.machine, *command.split()).code == 0
    assert cli_machine.guarded(node.machine) == {}


def test_start_is_refused_without_fencing_and_in_a_clone(node):
    assert node.call("start", CRM_meta_clone_max="2") == 6
    node.machine.children.answer(cli_machine.QUERY, stdout=cli_machine.configuration())
    assert node.call("start") == 5
    assert cli_machine.guarded(node.machine) == {}


def test_bug_of_the_author_fails_only_the_start(node):
    assert node.call("start") == 0
    node.declaration.update(check=lambda values: values["typo"], arguments=lambda values: 1 / 0)
    assert [node.call(action) for action in ("monitor", "stop", "monitor", "start")] == [0, 0, 7, 1]
    assert "check() of the agent openldap failed: KeyError: 'typo'" in node.err
    assert node.call("stop", manager="direct") == 0


@pytest.mark.parametrize("manager", ["systemd", "direct"])
def test_remedy_names_no_parameter_that_the_agent_lacks(node, manager):
    node.declaration.update(unit="missing.service", program="/missing")
    assert node.call("start", manager=manager) == 5
    assert node.err.endswith("install slapd\n")


@pytest.mark.parametrize(
    "parameter, reason",
    [
        (Parameter("size", "number", "1", "A."), "has the kind 'number', not path or user or text"),
        (Parameter("port", "path", "/a", "A."), "parameter port exists already"),
        (Parameter("file", "path", "a", "A."), "the default of parameter file"),
    ],
)
def test_mistake_in_a_parameter_is_named(node, parameter, reason):
    node.declaration["parameters"] = [parameter]
    assert node.call("meta-data") == 5
    assert reason in node.err


@pytest.mark.parametrize("answer, code", [("the disk is slow", 5), ("", 0), (None, 0)])
def test_check_may_return_its_reason(node, answer, code):
    node.declaration["check"] = lambda values: answer
    assert node.call("start") == code
    assert not code or "ocf-exit-reason:the disk is slow" in node.err


def test_string_of_arguments_is_not_split_into_letters(node):
    node.declaration["arguments"] = lambda values: "-d 0"
    assert node.call("start", manager="direct") == 1
    assert "must return a list" in node.err


def test_list_of_units_is_named_as_the_mistake(node):
    node.declaration["unit"] = ["a.service", "b.service"]
    assert node.call("meta-data") == 5
    assert "unit must be one name" in node.err


@pytest.mark.parametrize("action", ["start", "validate-all"])
@pytest.mark.parametrize("manager", ["systemd", "direct"])
@pytest.mark.parametrize("unit", ["slapd", "slapd.socket", ".service"])
def test_unit_that_is_no_service_is_refused(node, action, manager, unit):
    node.declaration["unit"] = unit
    assert node.call(action, manager=manager) == 6
    assert f"unit '{unit}' is not of the form NAME.service" in node.err


def test_running_daemon_whose_unit_lacks_the_suffix_is_monitored_and_stopped(node):
    assert node.call("start") == 0
    node.declaration["unit"] = "slapd"
    assert [node.call(action) for action in ("monitor", "stop")] == [190, 0]


@pytest.mark.parametrize("kind", ["nfs4", "cifs"])
@pytest.mark.parametrize("require_mount", ["true", "false"])
def test_network_file_system_is_refused_on_request(node, kind, require_mount):
    node.machine.mount(node.declaration["data_dir"], kind, "filer:/ldap")
    assert [node.call("start"), node.call("stop")] == [0, 0]
    node.declaration["require_block_device"] = True
    assert node.call("start", require_mount=require_mount) == 5
    assert "it is a network file system" in node.err
    assert node.call("stop") == 0


@pytest.mark.parametrize("kind, code", [("", 0), ("nfs", 5)])
def test_block_device_is_accepted_unless_nfs_is_mounted_below(node, monkeypatch, kind, code):
    monkeypatch.setattr(disks, "follow", lambda *arguments: disks.Chain())
    node.declaration["require_block_device"] = True
    if kind:
        node.machine.mount(f"{node.declaration['data_dir']}/index", kind, "filer:/ldap")
    assert node.call("start") == code, node.err


@pytest.mark.parametrize("program", ["/opt/bin/perl5.36.0", "/opt/bin/java", "/opt/python3.11"])
@pytest.mark.parametrize("is_recorded_by_1_3", [False, True])
def test_stop_spares_other_programs_of_the_interpreter(node, program, is_recorded_by_1_3):
    node.declaration["program"] = program
    other = node.machine.processes.run(Program(program))
    assert [node.call("start"), node.call("monitor")] == [0, 0]
    if is_recorded_by_1_3:
        group = records.read(node.machine, "ldap")
        service = group.services[0]._replace(program=program, data_directory="")
        records.write(node.machine, group._replace(services=[service]))
    assert node.call("stop") == 0
    assert [process.pid for process in node.machine.processes.find(program)] == [other.pid]
    assert not node.machine.processes.find(PROGRAM)


@pytest.mark.parametrize(
    "cgroup, suffix, survives",
    [
        ("/system.slice/second.service", "2/data", True),
        ("/system.slice/second.service", "/data", False),
        ("/user.slice/session-1.scope", "2/data", False),
    ],
)
def test_stop_spares_an_instance_with_its_own_unit_and_data(node, cgroup, suffix, survives):
    assert node.call("start") == 0
    node.machine.processes.run(Program(PROGRAM), cgroup)
    node.machine.processes.paths_of = lambda pid: [node.declaration["data_dir"] + suffix]
    assert node.call("stop") == 0
    assert len(node.machine.processes.find(PROGRAM)) == survives


def test_perl_script_is_identified_by_its_unit(node, tmp_path):
    (tmp_path / "postgrey").write_text("#!/usr/bin/perl -T\n")
    node.declaration["program"] = f"{tmp_path}/postgrey"
    assert [node.call(action) for action in ("start", "monitor", "stop", "monitor")] == [0, 0, 0, 7]


def trace(node, action):
    """Return the file and the name of each function of the library that an action calls."""
    calls = []

    def record(frame, event, argument):
        if event == "call":
            code = frame.f_code
            calls.append((code.co_filename.removeprefix(f"{LIBRARY}/"), code.co_name))

    sys.setprofile(record)
    try:
        assert node.call(action) == 0
    finally:
        sys.setprofile(None)
    return calls


def test_page_lists_the_files_in_the_order_of_their_calls(node):
    _, entry, start, monitor = PAGE.read_text().split("\n### ")
    for action, table in (("start", start), ("monitor", monitor)):
        rows = re.findall(r"^\| `(\S+\.py)` \| `(\w+)`", entry + table, re.MULTILINE)
        assert len(rows) > 10
        remaining = iter(trace(node, action))
        for row in rows:
            assert row in remaining, f"{action} does not call {row} at this point"
