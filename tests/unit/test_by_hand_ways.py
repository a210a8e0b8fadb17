# SPDX-License-Identifier: GPL-2.0-or-later
"""The ways to a cluster made by hand stay short, and adapt.py writes the site's values."""

import re
import stat
import subprocess
import sys

import by_hand
import pytest

EXAMPLES = by_hand.DOCS.parent / "examples"

IN_EACH_WAY = {
    "install Pacemaker, on each node": 2,
    "install mailha, on each node": 2,
    "install the mail server on alice": 1,
    "create a user in each BMC": 2,
    "create the test mailbox, and let it log in": 2,
}
IN_ONE_WAY = {
    "BlueMind 5": {"change bob's network configuration, twice": 2, "exclude files": 1},
    "Kopano": {"copy the certificates": 1, "adapt main.cf": 1},
    "several Cyrus servers": {"add LMTP on each node, and its firewall rule": 4},
}
"""The commands and edits that the pages describe in words."""


@pytest.mark.parametrize("tool", ["pcs", "crmsh"])
@pytest.mark.parametrize("way", by_hand.PAGES)
def test_way_has_at_most_50_commands_and_ends_with_alerts_and_a_drill(way, tool):
    commands = [command.text for command in by_hand.commands(way, tool)]
    assert len(commands) + sum(IN_EACH_WAY.values()) + sum(IN_ONE_WAY[way].values()) <= 50
    assert commands[-4:] == ["mailha alert test", "mailha drill", "mailha drill", "mailha check"]


def adapt(tmp_path, values):
    (tmp_path / "values.conf").write_bytes(values if isinstance(values, bytes) else values.encode())
    command = [sys.executable, EXAMPLES / "scripts/adapt.py", "values.conf", "cluster"]
    return subprocess.run(command, cwd=tmp_path, capture_output=True, text=True)


def test_each_value_of_the_examples_is_replaced(tmp_path):
    shipped = re.findall(r"(?m)^([\w-]+): (.*)$", (EXAMPLES / "values.conf").read_text())
    lines = []
    for number, (name, value) in enumerate(shipped, 1):
        if re.fullmatch(r"[\d.]{7,}", value):
            lines.append(f"{name}: 10.0.0.{number}")
        else:
            lines.append(f"{name}: {22 if name == 'prefix-length' else 'own' + 'x' * number}")
    assert adapt(tmp_path, "\n".join(lines)).returncode == 0
    copy = tmp_path / "cluster"
    assert stat.S_IMODE(copy.stat().st_mode) == 0o700
    files = [*copy.glob("*/cluster.*"), *copy.glob("nodes/*"), *copy.glob("kopano-s*/nodes/*")]
    left = r"bob|alice|203\.0\.113|192\.0\.2|/dev/mapper|CHANGE-ME|=24\b|eth0|=fencing|`kopano`"
    for path in files:
        code = re.sub(r"(?m)^\s*(#|--|//).*", "", path.read_text())
        assert not re.findall(f"{left}|server search", code), path
    assert ":24" in (copy / "cyrus-buddies/nodes/cyrus.conf").read_text()


def test_nodes_can_exchange_their_names(tmp_path):
    assert adapt(tmp_path, "bob: alice\nalice: bob\n").returncode == 0
    text = (tmp_path / "cluster/nodes/corosync.conf").read_text()
    assert re.findall(r" name: (\w+)", text) == ["alice", "bob"]


def test_file_from_windows_gives_the_same_result(tmp_path):
    values = "\ufeff# Müller\r\nBob :  mail1 \r\nbmc-password: a: #b\r\n"
    assert adapt(tmp_path, values).returncode == 0
    assert "name: mail1\n" in (tmp_path / "cluster/nodes/corosync.conf").read_text()
    password = subprocess.check_output(["sh", tmp_path / "cluster/nodes/bmc-password"])
    assert password == b"a: #b\n"


@pytest.mark.parametrize(
    "values, complaint",
    [
        ("bob-adress: 10.0.0.1", "did you mean bob-address?"),
        ("bob-address: 10.0.0.1/24", "without a prefix length"),
        ("bob: mail1 # the old one", "without quotes or a comment"),
        ("bob mail1", "line 1 of values.conf is not 'name: value'"),
        ("bob: a\nbob: b", "sets bob a second time"),
        ("bob:", "has no value"),
        ("bmc-password: it's", "contains a quote"),
        ("kopano-services: kopano-server", "leave out 'kopano-'"),
        ("bob: mail1".encode("utf-16"), "save it again as UTF-8"),
    ],
)
def test_mistake_is_named_and_nothing_is_written(tmp_path, values, complaint):
    result = adapt(tmp_path, values)
    assert result.returncode == 1 and complaint in result.stderr
    assert not (tmp_path / "cluster").exists()


def test_edited_copy_is_not_overwritten(tmp_path):
    adapt(tmp_path, "")
    key = (tmp_path / "cluster/nodes/authkey").read_text()
    assert "cluster exists" in adapt(tmp_path, "").stderr
    assert (tmp_path / "cluster/nodes/authkey").read_text() == key
