# SPDX-License-Identifier: GPL-2.0-or-later
"""Passwords are read from a program or a file, and are never shown."""

from __future__ import annotations

import os
import stat
from pathlib import Path
from typing import Callable

import pytest
from fencing_node import Node, call

from mailha.fencing import secrets, ssh
from mailha.fencing.deadline import Deadline
from mailha.fencing.failures import FencingFailed
from mailha.fencing.log import FenceLog

Program = Callable[..., str]


@pytest.fixture
def program(tmp_path: Path) -> Program:
    """Return a function that writes a shell script and returns its path."""
    def make(*lines: str, interpreter: str = "#!/bin/sh") -> str:
        path = tmp_path / f"program{len(list(tmp_path.iterdir()))}"
        path.write_text("\n".join([interpreter, *lines, ""]))
        path.chmod(0o755)
        return str(path)
    return make


@pytest.mark.parametrize("printed, password", [
    ("sesame\\n", "sesame"), ("sesame", "sesame"), ("  two words \\n", "  two words "),
    ("sesame\\r\\n", "sesame"), ("sesame\\n\\n\\r\\n", "sesame"),
    ("\\303\\274ber\\n", "\u00fcber"), ("\\t\\n", "\t")])
def test_program_output_is_the_password_including_spaces(
        program: Program, printed: str, password: str) -> None:
    assert secrets.from_program(program(f"printf '{printed}'"), Deadline(25)) == password


def test_password_script_runs_in_a_shell(tmp_path: Path) -> None:
    path = tmp_path / "passwords"
    path.write_text("alice sesame\nbob simsim\n")
    assert secrets.from_program(f"grep bob {path} | cut -d' ' -f2", Deadline(25)) == "simsim"
    assert secrets.from_program(f"read name word < {path}; echo $word", Deadline(25)) == "sesame"


@pytest.mark.parametrize("text", ["", " ", "relative/path", "./x", "/no/such"])
def test_invalid_command_is_refused(text: str) -> None:
    with pytest.raises(FencingFailed, match="option password_script"):
        secrets.from_program(text, Deadline(25))


@pytest.mark.parametrize("lines, complaint", [
    (("echo sesame-hidden", "exit 3"), "exited with code 3"),
    (("echo sesame-hidden", "kill -9 $$"), "exited with code 137"), (("true",), "no password"),
    (("echo",), "no password"), (("printf 'sesame-hidden\\nb\\n'",), "more than one line"),
    (("printf 'sesame-hidden\\000'",), "NUL"),
    (("head -c 5000 /dev/zero | tr '\\0' a",), "more than")])
def test_failed_program_does_not_give_an_empty_password(
        program: Program, lines: tuple[str, ...], complaint: str) -> None:
    path = program(*lines)
    node = Node()
    result = call(node, {"ip": "192.0.2.7", "action": "off", "password_script": path})
    assert result.code == 1 and complaint in result.stderr and path in result.stderr
    assert "sesame-hidden" not in result.everything and node.events == []


def test_hanging_program_is_killed_after_half_the_time(program: Program) -> None:
    with pytest.raises(FencingFailed, match="did not finish within 0.1 s and was killed"):
        secrets.from_program(program("sleep 1000"), Deadline(0.2))


def test_program_overrides_the_password_option() -> None:
    node = Node()
    assert call(node, {"ip": "192.0.2.7", "action": "off", "password": "old",
                       "password_script": "/bin/echo new"}).code == 0
    assert node.passwords == ["new"]


def test_a_program_is_run_once_however_often_the_agent_logs_in(program: Program,
                                                               tmp_path: Path) -> None:
    from mailha.fencing.failures import SessionLost
    count = tmp_path / "count"
    path = program(f"echo x >> {count}", "echo sesame")
    node = Node()
    node.read_failures = [SessionLost("gone"), SessionLost("gone")]
    assert call(node, {"ip": "192.0.2.7", "action": "off", "password_script": path}).code == 0
    assert node.passwords == ["sesame"] * 3 and count.read_text() == "x\n"


@pytest.mark.parametrize("content, password", [
    (b"sesame\n", "sesame"), (b"sesame", "sesame"), (b" a b \n", " a b "), (b'"a"\n', '"a"'),
    (b"sesame\r\n", "sesame"), (b"#a=b\n", "#a=b")])
def test_the_one_line_of_a_file_is_the_password(tmp_path: Path, content: bytes,
                                                password: str) -> None:
    path = tmp_path / "password"
    path.write_bytes(content)
    path.chmod(0o600)
    node = Node()
    assert call(node, {"ip": "192.0.2.7", "action": "off", "password_file": str(path)}).code == 0
    assert node.passwords == [password]


@pytest.mark.parametrize("mode", [0o640, 0o604, 0o620, 0o602, 0o777, 0o610])
def test_file_that_others_can_access_is_refused(tmp_path: Path, mode: int) -> None:
    path = tmp_path / "password"
    path.write_text("sesame-hidden\n")
    path.chmod(mode)
    for action in ("off", "validate-all"):
        node = Node()
        result = call(node, {"ip": "192.0.2.7", "action": action, "password_file": str(path)})
        assert result.code == 1 and f"{mode:04o}" in result.stderr and "chmod 0600" in result.stderr
        assert node.events == [] and "sesame-hidden" not in result.everything


def test_file_of_another_user_is_refused(tmp_path: Path,
                                         monkeypatch: pytest.MonkeyPatch) -> None:
    path = tmp_path / "password"
    path.write_text("sesame\n")
    path.chmod(0o600)
    real = os.fstat

    def fstat_with_other_owner(descriptor: int) -> os.stat_result:
        state = list(real(descriptor))
        state[stat.ST_UID] = 4242
        return os.stat_result(state)
    monkeypatch.setattr("os.fstat", fstat_with_other_owner)
    with pytest.raises(FencingFailed, match="4242"):
        secrets.from_file(str(path))


@pytest.mark.parametrize("content, complaint", [
    (b"", "no password"), (b"\n", "no password"), (b"sesame-hidden\nb\n", "more than one line"),
    (b"sesame-hidden\0", "NUL"), (b"sesame-hidden" * 1000, "more than 4096")])
def test_file_with_invalid_content_is_refused(tmp_path: Path, content: bytes,
                                              complaint: str) -> None:
    path = tmp_path / "password"
    path.write_bytes(content)
    path.chmod(0o600)
    with pytest.raises(FencingFailed, match=complaint) as caught:
        secrets.from_file(str(path))
    assert "sesame" not in str(caught.value)


def test_non_regular_file_is_refused_without_blocking(tmp_path: Path) -> None:
    fifo = tmp_path / "fifo"
    os.mkfifo(fifo, 0o600)
    for path in (fifo, tmp_path, tmp_path / "missing", Path("/dev/null")):
        with pytest.raises(FencingFailed, match="password file"):
            secrets.from_file(str(path))


def test_a_program_and_a_file_together_are_refused(tmp_path: Path) -> None:
    path = tmp_path / "password"
    path.write_text("sesame\n")
    path.chmod(0o600)
    for action in ("off", "validate-all"):
        node = Node()
        result = call(node, {"ip": "192.0.2.7", "action": action, "password_file": str(path),
                             "password_script": "/bin/echo x"})
        assert result.code == 1 and "only one" in result.stderr and node.events == []


def test_validate_all_does_not_run_the_program(program: Program, tmp_path: Path) -> None:
    marker = tmp_path / "witness"
    path = program(f"touch {marker}")
    result = call(Node(), {"ip": "192.0.2.7", "node": "bob", "action": "validate-all",
                           "password_script": path})
    assert result.code == 0 and not marker.exists()


@pytest.mark.parametrize("script", ["/no/such/program", "/etc/passwd", "/tmp"])
def test_validate_all_finds_a_program_that_cannot_be_run(script: str) -> None:
    result = call(Node(), {"ip": "192.0.2.7", "node": "bob", "action": "validate-all",
                           "password_script": script})
    assert result.code == 1 and "password_script" in result.stderr
    assert call(Node(), {"ip": "192.0.2.7", "action": "off", "password_script": script}).code == 1


@pytest.mark.parametrize("mode", [0o757, 0o777, 0o702])
def test_a_program_that_others_can_change_is_never_run(program: Program, tmp_path: Path,
                                                       mode: int) -> None:
    marker = tmp_path / "ran"
    path = program(f"touch {marker}", "echo sesame")
    os.chmod(path, mode)
    with pytest.raises(FencingFailed, match=f"mode {mode:04o}.*chmod go-w"):
        secrets.from_program(path, Deadline(25))
    result = call(Node(), {"ip": "192.0.2.7", "action": "validate-all", "password_script": path})
    assert result.code == 1 and "other users could change what runs" in result.stderr
    assert not marker.exists()


def test_password_mistaken_for_an_option_is_not_shown() -> None:
    result = call(Node(), stdin=b"ip=192.0.2.7\nc2VzYW1l=\nc2VzYW1l=x\nsesame=\naction=status\n")
    assert "c2VzYW1l" not in result.everything and "sesame" not in result.everything


def test_non_utf_8_password_is_hidden_in_every_encoding() -> None:
    secret = b"ses\xe4me-hidden".decode("utf-8", "surrogateescape")
    log = FenceLog("fence")
    log.hide(secret)
    for text in (secret, "ses\\xe4me-hidden", secret.encode("utf-8", "backslashreplace").decode()):
        assert "me-hidden" not in log.one_line(f"it said {text}!")
    assert "hidden" not in ssh.quoted(ssh.terminal_text(b"it said ses\xe4me-hidden"), secret)
    assert "hidden" not in ssh.quoted(f"it said {secret} and more", secret, end=16)
