# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha check` compares the nodes' SELinux settings."""

import json

import pytest
from situations import with_fact

from mailha.check import node, selinux
from mailha.node.machine import Machine

ENFORCE, BOOLEAN = "sys/fs/selinux/enforce", "sys/fs/selinux/booleans/httpd_can_sendmail"
STORE = "var/lib/selinux/targeted/active"
PORTS, MODULE = f"{STORE}/ports.local", f"{STORE}/modules/400/webmail/cil"


def facts(root, files):
    """Return the facts of an enforcing node with these files, as its peer gets them."""
    for path, text in {ENFORCE: "1", **files}.items():
        (root / path).parent.mkdir(parents=True, exist_ok=True)
        if text is not None:
            (root / path).write_text(text)
    sent = node.Facts(root.name, 0, selinux=selinux.collect(Machine(str(root))))
    return node.parse(sent.to_json()).selinux


@pytest.mark.parametrize(
    "alice, bob, expected",
    [
        ({PORTS: "# generated\na  1\nb\n"}, {PORTS: "b\n\na 1\n"}, {}),
        ({PORTS: "a"}, {}, {"bob": "warning"}),
        ({PORTS: "a", ENFORCE: "0"}, {ENFORCE: "0"}, {"bob": "note"}),
        ({PORTS: "a", ENFORCE: None}, {ENFORCE: None}, {}),
        ({PORTS: "a"}, {ENFORCE: None}, {"alice": "warning"}),
        ({ENFORCE: "0"}, {}, {"bob": "warning"}),
        ({"etc/selinux/targeted/active/booleans.local": "a=1"}, {}, {"bob": "warning"}),
        ({BOOLEAN: "1 1"}, {BOOLEAN: "0 0"}, {"bob": "warning"}),
        ({BOOLEAN: "1 1"}, {}, {}),
        ({MODULE: "new"}, {MODULE: "old"}, {"alice": "warning", "bob": "warning"}),
        ({f"{STORE}/modules/200/cockpit/cil": "a"}, {}, {}),
    ],
)
def test_node_that_may_deny_more_is_reported(tmp_path, alice, bob, expected):
    both = {"alice": facts(tmp_path / "alice", alice), "bob": facts(tmp_path / "bob", bob)}
    assert {
        found.node: found.level for found in selinux.find_problems(with_fact("selinux", both))
    } == expected


def test_node_with_an_earlier_release_is_not_compared(tmp_path):
    earlier = json.loads(node.Facts("bob", 0).to_json())
    del earlier["selinux"]
    both = {"alice": facts(tmp_path, {PORTS: "a"}), "bob": node.parse(json.dumps(earlier)).selinux}
    assert not list(selinux.find_problems(with_fact("selinux", both)))
