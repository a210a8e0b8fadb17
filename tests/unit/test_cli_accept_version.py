# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha accept-version`: the administrator approves a newer release of the mail server."""

from __future__ import annotations

import errno
from pathlib import Path

import pytest
from cli_machine import FILESYSTEM, VERSION, call, configuration, kopano, node, widest
from fake_machine import FakeMachine

from mailha.cluster.cib import QUERY
from mailha.node import packages
from mailha.node.packages import Version
from mailha.services import release
from mailha.services.release import Record


pytestmark = pytest.mark.usefixtures("as_root")


def accepted(machine: FakeMachine, name: str = "mail") -> str:
    """Return the accepted version of a resource, as its start would read it."""
    version = machine.call(release.accepted_version, name)
    return str(version) if version is not None else ""


def record_last_run(directory: Path, version: str) -> None:
    """Record that a version last ran on the data in a directory."""
    record = Record("kopano", Version(version), "bob", 1_700_000_000.0)
    (directory / ".mailha-last-run").write_bytes(record.content())


def test_installed_version_is_accepted_and_next_steps_are_shown() -> None:
    machine = node(FILESYSTEM, f'<group id="g">{kopano("mail")}</group>')
    result = call(machine, "accept-version", "mail")
    assert (result.code, result.err) == (0, "") and accepted(machine) == VERSION
    text = " ".join(result.out.split())
    assert f"Accepted: Kopano {VERSION}" in text
    assert "unknown on this node: '/var/lib/kopano' is not a mount point" in text
    assert "upgrades the database. After that, no node can go back" in text \
        and "'mailha backup --" in text
    assert "\n     mailha switchover --ignore version-differs --ignore config-sync " in result.out
    assert f"Install {VERSION} on the other nodes as well" in text
    assert "\n     crm_resource --cleanup -r mail\n" in result.out
    assert "\n     mailha accept-version --withdraw mail\n" in result.out
    assert widest(result.out) < 80


def test_last_version_is_shown_if_the_data_is_mounted(tmp_path: Path) -> None:
    record_last_run(tmp_path, "8.7.25.0-0+1")
    machine = node(kopano("mail", data_dir=str(tmp_path)))
    machine.mount(str(tmp_path))
    result = call(machine, "accept-version", "mail")
    text = " ".join(result.out.split())
    assert result.code == 0 and accepted(machine) == VERSION
    assert ("Kopano 8.7.25.0-0+1 last ran on the data, on node 'bob', started 2023-11-14 22:13 UTC."
            in text)
    assert "The next start of 'mail' on this node upgrades the database" in text


def test_unmounted_data_is_not_read(tmp_path: Path) -> None:
    record_last_run(tmp_path, "12.0")
    machine = node(kopano("mail", data_dir=str(tmp_path)))
    assert call(machine, "accept-version", "mail").code == 0
    assert accepted(machine) == VERSION
    machine = node(kopano("mail", data_dir=str(tmp_path), require_mount="no"))
    assert call(machine, "accept-version", "mail").code == 1
    assert accepted(machine) == ""


def test_older_software_is_refused(tmp_path: Path) -> None:
    record_last_run(tmp_path, "12.0.1")
    machine = node(kopano("mail", data_dir=str(tmp_path)))
    machine.mount(str(tmp_path))
    result = call(machine, "accept-version", "mail")
    assert result.code == 1 and accepted(machine) == "" and result.out == ""
    assert "older than 12.0.1" in result.err and "update this node" in result.err
    assert "mailha update" not in result.err, "it refuses a release that converts the data"


def test_remedy_for_an_older_build_is_update(tmp_path: Path) -> None:
    record_last_run(tmp_path, f"{VERSION.partition('-')[0]}.99")
    machine = node(kopano("mail", data_dir=str(tmp_path)))
    machine.mount(str(tmp_path))
    assert "'mailha update'" in call(machine, "accept-version", "mail").err


@pytest.mark.parametrize("version", [VERSION, "11.0.0", "11.0.0-0+9"])
def test_unnecessary_approval_is_not_stored(tmp_path: Path, version: str) -> None:
    """A leftover approval could allow an upgrade that the administrator did not intend."""
    record_last_run(tmp_path, version)
    machine = node(kopano("mail", data_dir=str(tmp_path)))
    machine.mount(str(tmp_path))
    result = call(machine, "accept-version", "mail")
    assert result.code == 0 and accepted(machine) == ""
    assert "needs no approval" in result.out and "the same release" in " ".join(result.out.split())


def test_unresponsive_disk_does_not_block_the_command(tmp_path: Path) -> None:
    machine = node(kopano("mail", data_dir=str(tmp_path)))
    machine.mount(str(tmp_path))
    machine.children.hanging.add("*")
    begin = machine.clock.monotonic()
    result = call(machine, "accept-version", "mail")
    assert result.code == 0 and accepted(machine) == VERSION
    assert machine.clock.monotonic() - begin < 20.0
    assert "did not respond" in " ".join(result.out.split())


@pytest.mark.parametrize("content, word", [
    ("format 9\n", "damaged"), (None, "no record")])
def test_damaged_or_missing_record_does_not_block_approval(tmp_path: Path, content: str,
                                                           word: str) -> None:
    if content:
        (tmp_path / ".mailha-last-run").write_text(content)
    machine = node(kopano("mail", data_dir=str(tmp_path)))
    machine.mount(str(tmp_path))
    result = call(machine, "accept-version", "mail")
    assert result.code == 0 and accepted(machine) == VERSION and word in result.out


@pytest.mark.parametrize("name, words", [
    ("nothing", ["no resource 'nothing'", "specify one of 'mail', 'leaves'"]),
    ("fs", ["ocf:heartbeat:Filesystem", "specify one of 'mail', 'leaves'"]),
    ("g", ["'g' is a group of fs, mail", "specify 'mail'"]),
    ("g2", ["'g2' is a clone of fs2", "specify one of 'mail', 'leaves'"]),
    ("leaves", ["does not run Kopano's server", "specify 'mail'"]),
    ("mail:0", ["not in a clone", "specify 'mail'"]),
    ("-x/../y", ["unrecognized arguments"]), ("a b", ["contains a space"]), ("", ["is blank"]),
    ("../etc", ["'/'"]), ("x" * 300, ["no resource"])])
def test_wrong_resource_error_lists_the_valid_names(name: str, words: "list[str]") -> None:
    machine = node(f'<group id="g">{FILESYSTEM}{kopano("mail")}</group>',
                   f'<clone id="g2">{FILESYSTEM.replace("fs", "fs2")}</clone>',
                   kopano("leaves", services="gateway ical"))
    result = call(machine, "accept-version", name)
    assert result.code == (2 if name.startswith("-") else 1) and result.out == ""
    assert result.err.count("\n") == 1
    if not name.startswith("-"):
        assert all(word in result.err for word in words), result.err
    assert not machine.files.names(release.APPROVAL_DIRECTORY)


def test_cluster_without_a_mail_server_is_reported() -> None:
    result = call(node(FILESYSTEM), "accept-version", "mail")
    assert result.code == 1 and "no resource uses one of 'ocf:mailha:" in result.err


def test_invalid_resource_parameter_is_reported() -> None:
    result = call(node(kopano("mail", services="server sever")), "accept-version", "mail")
    assert result.code == 1 and "parameter services of 'mail'" in result.err \
        and "sever" in result.err


def test_approval_is_stored_under_the_instance_name() -> None:
    anonymous = node(f'<clone id="c">{kopano("mail")}</clone>')
    assert call(anonymous, "accept-version", "mail:1").code == 0
    assert anonymous.files.names(release.APPROVAL_DIRECTORY) == ["mail"]
    unique = node(f'<clone id="c"><meta_attributes id="m"><nvpair id="n" name="globally-unique" '
                  f'value="true"/></meta_attributes>{kopano("mail")}</clone>')
    result = call(unique, "accept-version", "mail:1")
    assert result.code == 0 and unique.files.names(release.APPROVAL_DIRECTORY) == ["mail:1"]
    assert "crm_resource --cleanup -r mail\n" in result.out


def test_approval_without_a_cluster_prints_a_warning() -> None:
    machine = node()
    begin = machine.clock.monotonic()
    result = call(machine, "accept-version", "mail")
    assert result.code == 0 and accepted(machine) == VERSION
    assert result.err.startswith("mailha: warning: cannot read the local CIB")
    assert "cannot verify that the resource 'mail' exists" in result.err
    assert "it runs Kopano, the only installed product" in result.err
    assert machine.clock.monotonic() - begin < 10.0


def test_two_products_without_a_cluster_need_the_product_option() -> None:
    machine = node()
    machine.children.answer([*packages._DPKG, "bm-core"], stdout=b"installed 4.9.2-1\n")
    result = call(machine, "accept-version", "mail")
    assert result.code == 1 and accepted(machine) == "" and result.out == ""
    assert "Kopano and BlueMind are installed here; specify --product" in result.err
    result = call(machine, "accept-version", "--product", "bluemind", "mail")
    assert result.code == 0 and "it runs BlueMind, as given by --product" in result.err
    assert accepted(machine) == "4.9.2-1" and "BlueMind 4.9.2-1" in result.out
    assert call(machine, "accept-version", "--product", "exchange", "mail").code == 2


def test_product_option_must_match_the_resource_agent() -> None:
    machine = node(kopano("mail"))
    result = call(machine, "accept-version", "--product", "cyrus", "mail")
    assert result.code == 1 and "'mail' uses the agent ocf:mailha:kopano" in result.err
    assert call(machine, "accept-version", "--product", "kopano", "mail").code == 0


def test_missing_software_is_refused() -> None:
    machine = node(kopano("mail"), version=None)
    result = call(machine, "accept-version", "mail")
    assert result.code == 1 and "not installed here" in result.err and accepted(machine) == ""


def test_full_disk_is_reported() -> None:
    machine = node(kopano("mail"))
    machine.files.failing["/var/lib/mailha"] = errno.ENOSPC
    result = call(machine, "accept-version", "mail")
    assert result.code == 1 and "No space left" in result.err and result.out == ""


def test_show_compares_the_approval_with_the_installed_version() -> None:
    machine = node(kopano("mail"))
    assert call(machine, "accept-version", "--show", "mail").out == (
        "No version is accepted for 'mail' on this node.\n")
    call(machine, "accept-version", "mail")
    result = call(machine, "accept-version", "--show", "mail")
    assert result.code == 0 and VERSION in result.out and "This version of Kopano is" in result.out
    machine.children.answer(["dpkg-query"], stdout=b"installed 11.1.0-1\n")
    result = call(machine, "accept-version", "--show", "mail")
    assert VERSION in result.out and "But Kopano 11.1.0-1 is installed" in result.out
    machine.children.answer(["dpkg-query"], code=1)
    assert "not installed here" in call(machine, "accept-version", "--show", "mail").out


def test_approval_of_a_deleted_resource_can_be_withdrawn() -> None:
    machine = node(kopano("mail"))
    call(machine, "accept-version", "mail")
    machine.children.answer(QUERY, stdout=configuration(FILESYSTEM))
    result = call(machine, "accept-version", "--withdraw", "mail:0")
    assert result.code == 0 and "Withdrawn" in result.out and accepted(machine) == ""
    result = call(machine, "accept-version", "--withdraw", "mail")
    assert result.code == 0 and "No version was accepted for 'mail'" in result.out


def test_damaged_approval_fails_show_and_can_be_withdrawn() -> None:
    machine = node(kopano("mail"))
    machine.files.put(f"{release.APPROVAL_DIRECTORY}/mail", b"garbage")
    result = call(machine, "accept-version", "--show", "mail")
    assert result.code == 1 and "does not contain exactly one accepted version" in result.err
    assert call(machine, "accept-version", "--withdraw", "mail").code == 0
    assert machine.files.names(release.APPROVAL_DIRECTORY) == []


@pytest.mark.parametrize("option", ["--show", "--withdraw"])
def test_path_as_resource_name_is_refused(option: str) -> None:
    result = call(node(kopano("mail")), "accept-version", option, "../mail")
    assert result.code == 1 and result.err.count("\n") == 1
    assert "specify a resource name" in result.err
