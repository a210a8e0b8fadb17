# SPDX-License-Identifier: GPL-2.0-or-later
"""Running a fence agent: actions, exit codes, reasons, the log line, and checks of options."""

from __future__ import annotations

import os
import re
from pathlib import Path
from typing import Dict

import pytest
from fencing_node import FENCER, GOOD, Clock, Node, agent_for, call, off

from mailha.agent import values as agent_values
from mailha.fencing import checks, failures, fence_ipmi, values
from mailha.fencing.deadline import Phases
from mailha.fencing.declaration import FenceSettings
from mailha.fencing.failures import FenceTimedOut

HERE = os.uname().nodename


@pytest.mark.parametrize("is_on, action, code, stdout", [
    (True, "status", 0, "Status: ON\n"), (False, "status", 2, "Status: OFF\n"),
    (True, "monitor", 0, ""), (False, "monitor", 0, "")])
def test_status_and_monitor_read_once(
        is_on: bool, action: str, code: int, stdout: str) -> None:
    node = Node(is_on)
    result = call(node, {**GOOD, "action": action})
    assert (result.code, result.stdout, result.stderr) == (code, stdout, "")
    assert node.names() == ["login", "read", "close"]


@pytest.mark.parametrize("action", ["status", "monitor", "on", "off", "reboot"])
def test_failed_login_gives_one_reason(action: str) -> None:
    node = Node()
    node.login_failures = [failures.LoginRefused("192.0.2.7 does not know the user fencer",
                                                 remedy="check username")]
    result = call(node, {**GOOD, "action": action})
    assert (result.code, result.stdout) == (1, "")
    assert result.stderr == "192.0.2.7 does not know the user fencer; check username\n"
    assert 'result=failed' in result.logged and "LoginRefused" not in result.everything


def test_spaces_around_a_refused_password_are_mentioned() -> None:
    for password, mentioned in (("trail ", True), (" lead", True), ("in side", False)):
        node = Node()
        node.login_failures = [failures.LoginRefused("192.0.2.7 does not take the password")]
        result = off(node, password=password)
        assert ("spaces around" in result.stderr) is mentioned \
            and password.strip() not in result.stderr


@pytest.mark.parametrize("action", ["diag", "cycle", "list", "", "off\u00a0", "enable", "stop"])
def test_unknown_action_has_the_wording_pacemaker_expects(action: str) -> None:
    node = Node()
    result = call(node, {**GOOD, "action": action})
    assert result.code == (0 if action.strip() == "off" else 1)
    if result.code:
        assert result.stderr.startswith("unrecognised action") and node.events == []


def test_the_log_has_one_line_with_the_time_of_each_phase() -> None:
    node = Node()
    result = off(node)
    (line,) = result.logged.splitlines()
    assert re.fullmatch(
        r"INFO: action=off node=bob ip=192\.0\.2\.7 result=ok login=0\.010 order=0\.010 "
        r"verify=0\.520 close=0\.000 total=0\.540 logins=1 orders=1 reads=2 found=on", line), line


def test_log_distinguishes_a_power_cut_from_a_hang() -> None:
    node = Node()
    node.is_on = False
    assert off(node).logged.endswith(" found=off\n")


def test_monitor_logs_at_debug_level() -> None:
    node = Node()
    assert call(node, {**GOOD, "action": "monitor"}).logged.startswith("DEBUG: action=monitor ")


def test_verbose_logs_to_stderr_and_quiet_prints_nothing() -> None:
    node = Node()
    assert off(node, verbose="1").stderr.startswith("INFO: action=off ")
    for more in ({"verbose_level": "2"}, {"verbose": "on", "quiet": "1"}):
        assert off(Node(), **more).stderr != ""
    assert off(Node(), verbose="1", verbose_level="0").stderr == ""
    failing = Node()
    failing.login_failures = [failures.LoginRefused("no")]
    assert (off(failing, quiet="1").code, off(failing, quiet="1").stderr) == (1, "")


def test_debug_file_gets_the_log_and_cannot_fail_the_action(
        tmp_path: Path) -> None:
    path = tmp_path / "debug"
    assert off(Node(), debug_file=str(path)).code == 0
    assert "action=off node=bob" in path.read_text() and path.stat().st_mode & 0o077 == 0
    assert GOOD["password"] not in path.read_text()
    for bad in (tmp_path, tmp_path / "no/such"):
        result = off(Node(), debug=str(bad))
        assert result.code == 0 and "cannot write to" in result.logged


@pytest.mark.parametrize("name", ["timeout", "Timed Out", "power_timeout"])
def test_only_a_real_timeout_mentions_a_timeout(name: str) -> None:
    node = Node()
    node.login_failures = [failures.LoginRefused(f"192.0.2.7 said {name}")]
    result = off(node)
    assert result.code == 1 and "192.0.2.7 said" in result.stderr
    assert "timeout" not in result.stderr.lower() and "timed out" not in result.stderr.lower()
    assert "timed out" in str(_time_up(Node()))


def _time_up(node: Node) -> FenceTimedOut:
    from mailha.fencing.deadline import Deadline
    deadline = Deadline(1, node.clock, node.clock.sleep)
    with pytest.raises(FenceTimedOut) as caught:
        deadline.pause(2)
    return caught.value


@pytest.mark.parametrize("error", [ValueError("x"), OSError(5, "I/O"), MemoryError(), KeyError(),
                                   RecursionError("deep"), KeyboardInterrupt(), SystemExit(0),
                                   UnicodeDecodeError("utf-8", b"\xff", 0, 1, "bad")])
def test_internal_error_gives_one_line_and_no_traceback(error: BaseException) -> None:
    node = Node()

    def fail() -> None:
        raise error
    node.after = fail
    result = off(node)
    assert (result.code, result.stdout) == (1, "")
    assert result.stderr.count("\n") == 1 and "Traceback" not in result.stderr
    assert len(result.stderr) > 20


def test_a_secret_that_a_device_repeats_is_hidden() -> None:
    node = Node()
    node.login_failures = [failures.LoginRefused("192.0.2.7 said: horse battery? no")]
    result = off(node)
    assert "192.0.2.7 said: (secret)? no" in result.stderr
    assert "horse battery" not in result.everything
    node = Node()

    def fail() -> None:
        raise RuntimeError("Login(u'horse battery')")
    node.after = fail
    assert "horse battery" not in off(node).everything


def test_misnamed_user_option_is_reported() -> None:
    node = Node()
    node.login_failures = [failures.LoginRefused("192.0.2.7 requires a user name")]
    result = call(node, {"ip": "192.0.2.7", "user": "root", "passwd": "calvin", "action": "off"})
    assert "username is not set; unknown and ignored: user" in result.stderr


def test_hiding_a_short_secret_does_not_reveal_it() -> None:
    node = Node()
    node.login_failures = [failures.LoginRefused("the administrator said admin, not adm")]
    result = off(node, password="admin")
    assert result.stderr == "the administrator said (secret), not adm\n"


# The right node


@pytest.mark.parametrize("action", ["on", "off", "reboot", "status"])
def test_action_for_another_node_is_refused(action: str) -> None:
    node = Node()
    result = call(node, {**GOOD, "action": action, "node": "alice", "nodename": "bob",
                         "plug": "bob"})
    assert result.code == 1 and node.events == []
    assert "alice" in result.stderr and "bob" in result.stderr


@pytest.mark.parametrize("nodename", ["", "bob", "BOB"])
def test_node_name_is_case_insensitive(nodename: str) -> None:
    node = Node()
    assert call(node, {**GOOD, "action": "off", "node": "Bob", "nodename": nodename}).code == 0


def test_empty_node_option_is_refused() -> None:
    node = Node()
    result = call(node, {**GOOD, "action": "off", "node": "", "nodename": "bob"})
    assert result.code == 1 and "option node" in result.stderr and node.events == []


@pytest.mark.parametrize("options", [{"node": HERE}, {"nodename": HERE}, {"node": HERE.upper()}])
@pytest.mark.parametrize("action", ["off", "reboot"])
def test_manual_call_cannot_power_off_the_local_node(action: str,
                                                     options: Dict[str, str]) -> None:
    for environment in ({}, {"PCMK_service": "stonith_admin"}):
        node = Node()
        result = call(node, {**GOOD, "action": action, **options}, environment=environment)
        assert result.code == 1 and "by hand" in result.stderr and node.events == []
    node = Node()
    assert call(node, {**GOOD, "action": action, **options}, environment=FENCER).code == 0


@pytest.mark.parametrize("name, hostname, same", [
    ("bob", "bob", True), ("bob", "bob.example.com", True), ("bob.example.com", "bob", True),
    ("Bob", "bOB", True), ("bob.example.com", "bob.example.net", False), ("bob", "bobby", False),
    ("bob2", "bob", False)])
def test_a_machine_is_known_with_and_without_its_domain(name: str, hostname: str,
                                                        same: bool) -> None:
    settings = FenceSettings(fence_ipmi.AGENT, {"ip": "192.0.2.7", "node": name})
    if same:
        with pytest.raises(failures.FencingFailed):
            checks.require_right_node(settings, "off", by_fencer=False, hostname=hostname)
    else:
        checks.require_right_node(settings, "off", by_fencer=False, hostname=hostname)


# Values


@pytest.mark.parametrize("more", [
    {"verbose": "2"}, {"verbose": "0"}, {"lanplus": "y"}, {"debug": "1"}, {"debug_file": "log"},
    {"login_timeout": "7200"}, {"power_timeout": "86400"}, {"retry_on": "-1"}, {"delay": "-1"},
    {"power_wait": "-2"}, {"shell_timeout": "99999"}, {"stonith_status_sleep": "2"}])
def test_harmless_fence_ipmilan_options_allow_fencing(
        more: Dict[str, str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    node = Node()
    result = call(node, {**GOOD, **more, "action": "off"})
    assert (result.code, result.stdout, node.is_on) == (0, "Success: Powered OFF\n", False)
    assert bool(result.stderr) == (more.get("verbose") == "2")
    assert list(tmp_path.iterdir()) == []


def test_relative_debug_file_is_ignored_and_timeout_is_capped() -> None:
    result = call(Node(), {**GOOD, "debug": "1", "action": "off"})
    assert "option debug_file is ignored" in result.everything
    settings = FenceSettings(fence_ipmi.AGENT, {"ip": "192.0.2.7", "power_timeout": "86400"})
    assert settings["power_timeout"] == 3600


def test_terminal_user_gets_a_hint(
        monkeypatch: pytest.MonkeyPatch) -> None:
    assert "terminal" not in call(Node(), {**GOOD, "action": "status"}).everything
    monkeypatch.setattr(os, "isatty", lambda descriptor: descriptor == 0)
    result = call(Node(), {**GOOD, "action": "status"})
    assert (result.code, result.stdout) == (0, "Status: ON\n")
    assert result.stderr.startswith("INFO: reading name=value lines from the terminal until ")


def test_the_command_line_may_give_a_switch_a_value() -> None:
    result = call(Node(), arguments=["-a", "192.0.2.7", "--lanplus=maybe", "-o", "status"])
    assert result.code == 1 and "option lanplus" in result.stderr


@pytest.mark.parametrize("more, complaint", [
    ({"method": "fly"}, "onoff"), ({"lanplus": "maybe"}, "true"), ({"auth": "x"}, "md5"),
    ({"target": "0x20"}, "bridging"), ({"cipher": "zzz"}, "number"),
    ({"cipher": ""}, "is empty"), ({"privlvl": "bogus"}, "operator"),
    ({"hexadecimal_kg": "gkey"}, "od -An -tx1"),
    ({"hexadecimal_kg": "abc"}, "even"), ({"hexadecimal_kg": "xyzw"}, "hexadecimal"),
    ({"hexadecimal_kg": "aa" * 21}, "40 digits"), ({"ipport": "0"}, "65535"),
    ({"ipport": "70000"}, "65535"), ({"ipport": "623x"}, "port"),
    ({"delay": "abc"}, "time"), ({"delay": "1e3"}, "time"),
    ({"delay": "3 weeks"}, "unit"), ({"power_wait": "abc"}, "time"),
    ({"delay": "99999999999999999999"}, "range"), ({"delay": ""}, "is empty"),
    ({"power_timeout": "soon"}, "soon"), ({"retry_on": "x"}, "time"), ({"ip": ""}, "ip"),
    ({"ip": "127.0.0.1 -A none -X"}, "ip"), ({"ip": "-X"}, "dash"), ({"ip": "192.0.2.300"}, "ip"),
    ({"ip": "10.1"}, "ip"), ({"ip": "a b"}, "a space"), ({"ip": "b\u00fccher"}, "ip"),
    ({"ip": "x" * 300}, "ip"), ({"node": "b ob"}, "node"), ({"node": "-x"}, "node"),
    ({"port_as_ip": "perhaps"}, "true"), ({"username": "x" * 17}, "16"),
    ({"password": "x" * 21}, "20"), ({"username": "a\u202eb"}, "username"),
    ({"password_file": "relative"}, "slash"), ({"password_script": "./x"}, "not executable"),
    ({"verbose_level": "very"}, "verbose_level"),
    ({"power_timeout": "-1"}, "time"), ({"verbose": "loud"}, "true")])
def test_invalid_value_is_refused_before_any_action(
        more: Dict[str, str], complaint: str) -> None:
    node = Node()
    result = call(node, {**GOOD, **more, "action": "off"})
    assert result.code == 1 and node.events == []
    (name,) = more
    assert complaint in result.stderr, result.stderr
    assert name.replace("timeout", "time-out") in result.stderr or name in result.stderr
    assert len(result.stderr.splitlines()) == 1
    if name in ("hexadecimal_kg", "password"):
        assert more[name] not in result.everything


def test_invalid_utf_8_is_refused_except_in_a_password() -> None:
    for name in ("ip", "node", "username", "action", "privlvl", "delay"):
        node = Node()
        result = call(node, stdin=b"ip=192.0.2.7\naction=status\n" + name.encode() + b"=\xff\xfe\n")
        assert result.code == 1 and node.events == [] and "Traceback" not in result.everything


@pytest.mark.parametrize("text, value", [
    ("192.0.2.7", "192.0.2.7"), ("2001:DB8::1", "2001:db8::1"), ("[2001:db8::1]", "2001:db8::1"),
    ("fe80::1%eth0", "fe80::1%eth0"), ("BMC-bob.example.com.", "bmc-bob.example.com"),
    ("bob_ipmi", "bob_ipmi"), ("::ffff:127.0.0.1", "::ffff:127.0.0.1"), ("localhost", "localhost")])
def test_address_is_accepted_in_every_notation(text: str,
                                               value: str) -> None:
    assert values.parse_address(text) == value


@pytest.mark.parametrize("text", [
    "fe80::1%", "192.0.2.7%eth0", "fe80::1%a/b", "::1::", "a..b", "-a", "a-", "[::1", "a/b",
    "a:623", "bob ipmi", "$(reboot)", "bob;reboot", "", " ", "fe80::1%eth0 -X",
    "1" * 64 + ".example"])
def test_invalid_address_is_refused(text: str) -> None:
    with pytest.raises(agent_values.Invalid):
        values.parse_address(text)


def test_all_invalid_values_are_reported_at_once() -> None:
    result = call(Node(), {"action": "off", "delay": "x", "privlvl": "y", "method": "fly"})
    for name in ("ip", "delay", "privlvl", "method"):
        assert f"option {name}:" in result.stderr


def test_option_without_effect_is_accepted_and_logged() -> None:
    unused = {"auth": "md5", "login_timeout": "9", "shell_timeout": "9", "retry_on": "3",
              "disable_timeout": "true", "stonith_status_sleep": "2", "plug_separator": ";",
              "ipmitool_path": "/opt/ipmitool", "ipmitool_timeout": "4", "use_sudo": "1",
              "sudo_path": "/usr/bin/sudo"}
    result = off(Node(), **unused)
    assert result.code == 0 and result.stderr == ""
    for name in unused:
        assert f"INFO: {name} has no effect: " in result.logged
    result = call(Node(), {**GOOD, **unused, "action": "validate-all"})
    for name in unused:
        assert f"WARNING: {name} has no effect: " in result.stderr


def test_a_secret_is_never_a_plain_value() -> None:
    settings = FenceSettings(agent_for(Node()), GOOD)
    with pytest.raises(KeyError):
        settings["password"]
    with pytest.raises(KeyError):
        settings.secret("ip")
    assert settings.secret("password") == GOOD["password"]
    assert settings.secret("hexadecimal_kg") == ""


# validate-all


def test_validate_all_does_not_contact_the_bmc() -> None:
    node = Node()
    result = call(node, {**GOOD, "node": "bob", "action": "validate-all"})
    assert (result.code, result.stdout, result.stderr) == (0, "", "") and node.events == []


def test_validate_all_warns_of_a_name_that_cannot_be_resolved(
        monkeypatch: pytest.MonkeyPatch) -> None:
    import _socket

    def fail(*words: object) -> None:
        raise _socket.gaierror(-2, "Name or service not known")
    monkeypatch.setattr("_socket.getaddrinfo", fail)
    result = call(Node(),
                  {**GOOD, "node": "bob", "ip": "no.such.example", "action": "validate-all"})
    assert result.code == 0
    assert result.stderr.startswith("WARNING: option ip: cannot resolve no.such.example "
                                    "on this node: Name or service not known; ")


def test_validate_all_warns_without_node_unless_port_as_ip() -> None:
    assert "option node is not set" in call(Node(), {**GOOD, "action": "validate-all"}).stderr
    result = call(Node(), {"username": "x", "password": "y", "plug": "192.0.2.7", "port_as_ip": "1",
                           "action": "validate-all"})
    assert (result.code, result.stderr) == (0, "")


@pytest.mark.parametrize("action", ["off", "validate-all"])
def test_a_missing_library_is_named_with_its_package(action: str) -> None:
    with pytest.raises(ImportError) as caught:
        import module_that_is_not_there  # noqa: F401
    missing = failures.missing_library("module_that_is_not_there", caught.value)
    node = Node()
    result = call(node, {**GOOD, "node": "bob", "action": action},
                  agent=agent_for(node, missing=missing))
    assert result.code == 1 and node.events == []
    assert "module_that_is_not_there" in missing.remedy
    assert f"is not installed on this node; {missing.remedy}" in result.stderr


# Small parts


def test_repeated_and_failed_phases_are_counted() -> None:
    clock = Clock()
    phases = Phases(clock)
    for _ in range(2):
        with phases("login"):
            clock.sleep(0.25)
    with pytest.raises(ValueError):
        with phases("order"):
            clock.sleep(1)
            raise ValueError
    phases.count("reads")
    assert phases.fields() == ["login=0.500", "order=1.000", "total=1.500", "reads=1"]
