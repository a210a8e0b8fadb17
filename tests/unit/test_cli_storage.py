# SPDX-License-Identifier: GPL-2.0-or-later
"""``mailha storage``: its table and its JSON output, for good and bad storage."""

from __future__ import annotations

import json
import os
from pathlib import Path
from typing import Any, Tuple

import cli_machine
import pytest
from cyrus_node import IMAPD_CONF, CyrusNode

from mailha.node import data_links, paths
from mailha.node.commands import ChildResult


@pytest.fixture
def node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch,
         capfd: pytest.CaptureFixture[str]) -> CyrusNode:
    """A node on which Cyrus's two disks are mounted."""
    node = CyrusNode(tmp_path, monkeypatch, capfd)
    node.mount_the_usual()
    return node


def storage(node: CyrusNode, *arguments: str) -> cli_machine.CliResult:
    """Call the tool."""
    return cli_machine.call(node.machine, "storage", *arguments)     # type: ignore[arg-type]


def document(node: CyrusNode, *arguments: str) -> Tuple[int, Any]:
    """Call the tool with --json; return the exit code and the parsed output."""
    result = storage(node, "--json", *arguments)
    return result.code, json.loads(result.out)


def test_suitable_paths_are_listed_with_exit_code_0(node: CyrusNode) -> None:
    result = storage(node)
    assert (result.code, result.err) == (0, "")
    lines = [line.split() for line in result.out.splitlines()]
    assert lines[0] == ["PATH", "FOR", "RULE", "MOUNT", "TYPE", "ON", "VERDICT"]
    assert ["/var/lib/cyrus", "configdirectory", "block", "/var/lib/cyrus", "ext4", "sdb",
            "fit"] in lines
    assert ["/var/spool/cyrus/mail", "partition-default", "block", "/var/spool/cyrus", "xfs", "sdc",
            "fit"] in lines
    assert ["/run/cyrus/proc", "proc_path", "ephemeral", "/run", "tmpfs", "tmpfs", "fit"] in lines


def test_unsuitable_path_shows_its_reason_with_exit_code_1(node: CyrusNode) -> None:
    node.mount("/var/spool/cyrus", "nfs4", "nas:/cyrus")
    result = storage(node)
    assert result.code == 1
    lines = result.out.splitlines()
    [row] = [number for number, line in enumerate(lines) if line.endswith("UNFIT")]
    assert lines[row].split()[:2] == ["/var/spool/cyrus/mail", "partition-default"]
    below = " ".join(" ".join(lines[row + 1:row + 6]).split())
    assert "is on nfs4 'nas:/cyrus', mounted at '/var/spool/cyrus'" in below
    assert "it must be on a block device" in below
    assert result.err == ("mailha: 1 of 5 paths are unfit for Cyrus on this node: "
                          "/var/spool/cyrus/mail\n")


def test_directory_with_a_link_to_the_system_disk_is_unfit_until_the_remedy(
        node: CyrusNode, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(data_links, "FIRST_USER", os.getuid() + 1)
    link = "/var/spool/cyrus/mail/domain"
    node.put("/srv/big/1.", "a message")
    node.link(link, "/srv/big")
    code, report = document(node)
    [unfit] = [entry for entry in report["paths"] if not entry["fit"]]
    assert (code, unfit["path"]) == (1, "/var/spool/cyrus/mail")
    assert unfit["reason"] == f"'{link}' is a link to '/srv/big', on this node's own disk"
    assert "replace the link with its target" in unfit["remedy"]
    assert storage(node, "--no-require-mount").code == 0
    (node.root / link[1:]).unlink()
    (node.root / "srv/big").rename(node.root / link[1:])
    assert storage(node).code == 0


def test_link_to_a_separate_disk_is_fit(node: CyrusNode, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(data_links, "FIRST_USER", os.getuid() + 1)
    node.mount("/srv/big", source=node.disk("sdx"))
    node.link("/var/spool/cyrus/mail/domain", "/srv/big")
    assert storage(node).code == 0


def test_json_output_has_the_same_facts(node: CyrusNode) -> None:
    code, report = document(node)
    assert code == 0 and report["fit"] is True and report["format"] == 1
    assert report["files"] == ["/etc/imapd.conf"] and report["policy"] == "strict"
    [path] = [entry for entry in report["paths"] if entry["path"] == "/var/spool/cyrus/mail"]
    assert path == {"path": "/var/spool/cyrus/mail", "for": ["partition-default"], "rule": "block",
                    "resolved": "/var/spool/cyrus/mail", "mount": "/var/spool/cyrus", "type": "xfs",
                    "source": "/dev/sdc", "chain": ["sdc"], "exists": True, "fit": True,
                    "reason": "", "remedy": "", "warnings": []}
    assert set(report["rules"]) == {"block", "lasting", "ephemeral", "with-state"}
    node.unmount("/var/lib/cyrus")
    code, report = document(node)
    assert code == 1 and report["fit"] is False
    assert [entry["path"] for entry in report["paths"] if not entry["fit"]] == ["/var/lib/cyrus"]
    assert all(entry["reason"] and entry["remedy"] for entry in report["paths"] if not entry["fit"])


@pytest.mark.parametrize("content", [None, b"\0", b"garbage\n", IMAPD_CONF.encode() + b"x:\n"])
def test_unusable_configuration_exits_with_3_and_one_line(node: CyrusNode, content: Any) -> None:
    (node.root / "etc/imapd.conf").unlink()
    if content is not None:
        node.put("/etc/imapd.conf", content)
    result = storage(node)
    assert result.code == 3 and result.out == "" and result.err.count("\n") == 1
    code, answer = document(node)
    assert code == 3 and answer["fit"] is False and "/etc/imapd.conf" in answer["error"]
    assert content is not None or "--imapd-conf" in result.err


def test_rules_are_explained_in_legend_and_help(node: CyrusNode) -> None:
    result = storage(node)
    rows, _, legend = result.out.partition("\n\n")
    names = {line.split()[2] for line in rows.splitlines()[1:]}
    assert {line.split()[0] for line in legend.splitlines()} == names
    result = cli_machine.call(node.machine, "help", "storage")      # type: ignore[arg-type]
    for word in ("block ", "lasting ", "ephemeral ", "with-state ", "UNFIT", "exit code"):
        assert word in result.out
    assert max(map(len, result.out.splitlines())) < 80


def test_unresponsive_path_does_not_hide_the_others(
        node: CyrusNode, monkeypatch: pytest.MonkeyPatch) -> None:
    real = paths.access_in_child

    def touch(machine: Any, path: str, work: Any, timeout: float) -> bytes:
        if path.startswith("/var/spool"):
            raise paths.DiskTimedOut(f"'{path}' did not respond within 5 s", remedy="look for it")
        return real(machine, path, work, timeout)

    monkeypatch.setattr(paths, "access_in_child", touch)
    result = storage(node)
    assert result.code == 3 and "/var/spool/cyrus/mail" in result.err
    [row] = [line for line in result.out.splitlines() if line.endswith("UNKNOWN")]
    assert row.startswith("/var/spool/cyrus/mail") and "did not respond" in result.out
    assert "/var/lib/cyrus  " in result.out
    code, answer = document(node)
    [path] = [entry for entry in answer["paths"] if "error" in entry]
    assert (code, answer["fit"], path["fit"]) == (3, False, None)
    # A path that is known to be unsuitable decides the exit code.
    node.unmount("/var/lib/cyrus")
    assert storage(node).code == 1


def test_relative_file_names_are_accepted(node: CyrusNode, monkeypatch: pytest.MonkeyPatch) -> None:
    node.put("/srv/b/imapd.conf", IMAPD_CONF)
    for here, name in (("/srv/b", "imapd.conf"), ("/srv", "b/imapd.conf"),
                       ("/", "srv/b/imapd.conf"), ("/srv/b/c/d", "../.././imapd.conf"),
                       ("/srv/b", "./imapd.conf")):
        monkeypatch.setattr(os, "getcwd", lambda here=here: here)
        assert document(node, "--imapd-conf", name)[1]["imapd_conf"] == "/srv/b/imapd.conf"
    result = storage(node, "--imapd-conf", "b/../c")
    assert result.code == 2 and "--imapd-conf" in result.err and "'..'" in result.err


def test_more_paths_devices_and_files_can_be_given(node: CyrusNode) -> None:
    node.put("/srv/imapd.conf", IMAPD_CONF)
    node.put("/srv/partitions", "partition-b: /srv/b\n")
    code, answer = document(node, "--imapd-conf", "/srv/imapd.conf", "--partitions-file",
                            "/srv/partitions", "--paths", "/var/spool/cyrus", "--paths=/srv/c",
                            "--device", "/var/lib/cyrus=/dev/sdc,/var/spool/cyrus=/dev/sdc")
    assert code == 1 and answer["files"] == ["/srv/imapd.conf", "/srv/partitions"]
    assert {entry["path"] for entry in answer["paths"] if not entry["fit"]} == {
        "/srv/b", "/srv/c", "/var/lib/cyrus"}
    (node.root / "srv/c").mkdir()
    assert document(node, "--no-require-mount", "--paths", "/srv/c")[0] == 0


def test_device_for_unused_path_exits_with_3(node: CyrusNode) -> None:
    result = storage(node, "--device", "/var/lib/cyrsu=/dev/sdb")
    assert result.code == 3 and result.out == ""
    assert "/var/lib/cyrsu=/dev/sdb matches no path" in result.err \
        and "/var/lib/cyrus" in result.err


class FakeCibadmin:
    """Fake child processes; every command prints the given cibadmin output."""

    def __init__(self, configuration: bytes, node: CyrusNode) -> None:
        self._configuration = configuration
        self.bounded = node.machine.children.bounded

    def run(self, argv: Any, **more: Any) -> ChildResult:
        return ChildResult(0, self._configuration)


def primitive(name: str, kind: str = "cyrus-storage", **parameters: str) -> str:
    """Return a resource of the cluster, in XML."""
    pairs = "".join(f'<nvpair id="{name}-{key}" name="{key}" value="{value}"/>'
                    for key, value in parameters.items())
    return (f'<primitive id="{name}" class="ocf" provider="mailha" type="{kind}">'
            f'<instance_attributes id="{name}-a">{pairs}</instance_attributes></primitive>')


def test_parameters_come_from_the_named_resource(node: CyrusNode) -> None:
    node.put("/srv/imapd.conf", IMAPD_CONF)
    node.machine.children = FakeCibadmin(cli_machine.configuration(   # type: ignore[assignment]
             primitive("storage", imapd_conf="/srv/imapd.conf", policy="split", paths="/srv/x"),
             primitive("wrong", policy="loose"),
             f'<group id="server1">{primitive("mail", "kopano")}'
             "</group>"), node)
    code, answer = document(node, "storage")
    assert code == 1 and answer["imapd_conf"] == "/srv/imapd.conf" and answer["policy"] == "split"
    assert [entry["path"] for entry in answer["paths"] if not entry["fit"]] == ["/srv/x"]
    assert document(node, "storage", "--policy=strict")[1]["policy"] == "strict"
    code, answer = document(node, "--paths", "/srv/y", "storage")
    assert [entry["path"] for entry in answer["paths"] if not entry["fit"]] == ["/srv/y"]
    for name, words in (("wrong", "parameter policy of 'wrong': 'loose' is unknown"),
                        ("gone", "the cluster has no resource 'gone'"), ("-x", ""),
                        ("server1",
                         "'server1' is a group of mail; specify one of 'storage', 'wrong'"),
                        ("mail", "is run by ocf:mailha:kopano and not by ocf:mailha:cyrus")):
        result = storage(node, name)
        assert result.code == (2 if name == "-x" else 3)
        assert words in result.err and result.err.count("\n") == 1


@pytest.mark.parametrize("where, code", [("bob", 1), ("alice", 0), ("", 0)])
def test_disk_in_use_on_the_other_node_is_unsuitable(
        node: CyrusNode, where: str, code: int) -> None:
    """The administrator mounted it on the standby and forgot it."""
    configuration = cli_machine.configuration(primitive(
        "mail_fs", "Filesystem", directory="/var/spool/cyrus", device="/dev/san").replace(
            'provider="mailha"', 'provider="heartbeat"'))
    answers = {"cibadmin": configuration, "crm_resource": f"{where}\n".encode(),
               "crm_node": b"alice\n"}
    node.put("/usr/sbin/cibadmin", "")
    node.machine.children = FakeCibadmin(b"", node)      # type: ignore[assignment]
    node.machine.children.run = lambda argv, **more: ChildResult(  # type: ignore
           0, answers[argv[0].rpartition("/")[2]])
    result = storage(node)
    assert result.code == code
    assert ("is in use on bob (mail_fs)" in " ".join(result.out.split())) is bool(code)


@pytest.mark.parametrize("arguments, code", [
    (["--paths", "relative"], 2), (["--imapd-conf", "no-such-file"], 3), (["--device", "sdb"], 2),
    (["--paths", "/a\n/b"], 2), (["--imapd-conf", ""], 2), (["--paths", ""], 2),
    (["--policy", "loose"], 2), (["--profile", "exchange"], 2),
    (["one", "two"], 2)])
def test_usage_error_is_one_line(node: CyrusNode, arguments: Any, code: int) -> None:
    result = storage(node, *arguments)
    assert result.code == code and result.out == "" and result.err.count("\n") == 1


def test_unprintable_names_are_escaped(node: CyrusNode) -> None:
    node.put("/etc/imapd.conf", IMAPD_CONF.encode() + b"partition-b: /srv/\x1b[2J\xff x\n")
    result = storage(node)
    assert result.code == 1 and "\\x1b[2J" in result.out
    assert all(character.isprintable() or character == "\n"
               for character in result.out + result.err)
    assert document(node)[0] == 1


def test_root_is_needed_only_for_unreadable_configuration(
        node: CyrusNode, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    assert storage(node).code == 0

    def refuse(self: object, path: str, limit: int = 0) -> bytes:
        raise PermissionError(13, "Permission denied", path)

    real_read = type(node.machine.files).read
    monkeypatch.setattr(type(node.machine.files), "read", lambda self, path, *rest: (
        refuse(self, path) if path.startswith("/etc/") else real_read(self, path, *rest)))
    result = storage(node)
    assert result.code == 3 and "cannot read /etc/imapd.conf: Permission denied; run this as root" \
        in result.err


def test_nothing_is_written(node: CyrusNode) -> None:
    before = node.files()
    storage(node)
    assert node.files() == before
