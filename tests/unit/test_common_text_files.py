# SPDX-License-Identifier: GPL-2.0-or-later
"""Text files are read the same with a byte order mark or CRLF."""

from __future__ import annotations

import codecs

import pytest
from fake_machine import FakeMachine

from mailha.check import companions
from mailha.check.node import Facts
from mailha.cli import check
from mailha.common import errors, text_files
from mailha.console import questions
from mailha.fencing import fence_ipmi, request, secrets

FORMS = {
    "crlf": lambda text: text.replace("\n", "\r\n").encode(),
    "bom": lambda text: text.encode("utf-8-sig"),
    "bom and crlf": lambda text: text.replace("\n", "\r\n").encode("utf-8-sig")}

PASSWORDS = ['"s3cret"', "s3 # cret", "'s3crét' #"]


@pytest.fixture(params=FORMS)
def saved(request, tmp_path):
    """Save a text in one of the forms, and return the path."""
    def save(text):
        path = tmp_path / "file"
        path.write_bytes(FORMS[request.param](text))
        path.chmod(0o600)
        return path
    return save


def test_answers_with_a_byte_order_mark_are_read(saved):
    assert questions.load(saved("---\nother: bob\n# the SAN\ndisk: /dev/san\n")) == {
        "other": "bob", "disk": "/dev/san"}


@pytest.mark.parametrize("password", PASSWORDS)
def test_a_password_loses_only_the_mark_and_the_line_end(saved, password):
    assert secrets.from_file(str(saved(f"{password}\n"))) == password
    assert questions.load(saved(f"bmc-password: {password}\nFence-Password: {password}\n")) == {
        "bmc-password": password, "Fence-Password": password}


def test_the_first_option_of_a_fence_agent_is_not_lost(saved):
    parsed = request.from_lines(saved("ip=192.0.2.1\naction=off\n").read_bytes(),
                                fence_ipmi.AGENT.options)
    assert parsed.texts == {"ip": "192.0.2.1", "action": "off"}


def test_facts_that_went_through_windows_are_read(saved):
    assert check._read(str(saved(Facts("bob", 1.0).to_json() + "\n"))).node == "bob"


def test_the_list_of_services_on_one_node_is_read(saved):
    machine = FakeMachine()
    machine.files.make_directory("/etc/mailha")
    machine.files.write_atomic(companions.ONE_NODE_FILE, saved(
        'a.service\n#b.service\n"c.service"  # backup\n').read_bytes())
    assert companions.read_one_node_list(machine) == ["a.service", "c.service"]


@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-le", "utf-16-be"])
def test_list_of_services_on_one_node_in_utf_16_is_not_ignored(encoding):
    machine = FakeMachine()
    machine.files.make_directory("/etc/mailha")
    machine.files.write_atomic(companions.ONE_NODE_FILE, "a.service\r\n".encode(encoding))
    with pytest.raises(errors.Failed, match="/etc/mailha/one-node is not in UTF-8"):
        companions.read_one_node_list(machine)


@pytest.mark.parametrize("written, meant", [
    ('"bob"', "bob"), ("'bob'  # the standby", "bob"), ("bob\t#standby", "bob"), ("“bob”", "bob"),
    ('"a", "b"', "a, b"), ('"a # b"', "a # b"), ("# later", ""), ("bob # it's \"new\"", "bob"),
    ("admin #2", "admin #2"), ("#admin", "#admin"), ("a#b", "a#b"), ("o'brien", "o'brien"),
    ("DOMAIN\\user", "DOMAIN\\user")])
def test_quotes_and_comments_are_not_part_of_an_answer(tmp_path, written, meant):
    (tmp_path / "answers").write_text(f"bmc-user: {written}\n", encoding="utf-8")
    assert questions.load(tmp_path / "answers") == {"bmc-user": meant}


def test_latin_1_matters_in_an_answer_and_not_in_a_comment(tmp_path):
    path = tmp_path / "answers"
    path.write_bytes("# Zürich\nother: bob # Köln\n".encode("latin-1"))
    assert questions.load(path) == {"other": "bob"}
    path.write_bytes("other: bob\nbmc-password: crét\n".encode("latin-1"))
    with pytest.raises(errors.Failed, match="line 2 .* is not in UTF-8"):
        questions.load(path)


@pytest.mark.parametrize("encoding", ["utf-16-le", "utf-16-be"])
def test_answers_in_utf_16_are_read(tmp_path, encoding):
    text = "\ufeffother: bob\r\nbmc-password: crét\r\n"
    (tmp_path / "answers").write_bytes(text.encode(encoding))
    assert questions.load(tmp_path / "answers") == {"other": "bob", "bmc-password": "crét"}


@pytest.mark.parametrize("read", [secrets.from_file, check._read])
def test_other_files_in_utf_16_get_a_message_about_the_encoding(tmp_path, read):
    path = tmp_path / "file"
    path.write_bytes("text\r\n".encode("utf-16"))
    path.chmod(0o600)
    with pytest.raises(errors.MailhaError, match="UTF-8"):
        read(str(path))


def test_byte_order_mark_of_an_appended_file_is_named(tmp_path):
    (tmp_path / "answers").write_bytes(b"other: bob\n" + codecs.BOM_UTF8 + b"disk: /dev/san\n")
    with pytest.raises(errors.Failed, match="line 2 .* byte order mark"):
        questions.load(tmp_path / "answers")


def test_an_endless_file_is_not_read_whole():
    with pytest.raises(errors.Failed, match="/dev/zero is larger than the limit of 1 MiB"):
        text_files.load("/dev/zero")
