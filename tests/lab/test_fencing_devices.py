# SPDX-License-Identifier: GPL-2.0-or-later
"""The simulated fencer of tests/unit and the guard agree with Pacemaker's real fencer.

Each configuration is loaded into a running cluster in maintenance mode, so nothing starts. The
fencer applies a CIB change with a delay, so the test waits for its answer.
"""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Callable, Set
from xml.etree import ElementTree

import pytest
from waiting import wait_for

from twonode.lab import Lab

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "unit"))

from configurations import DATA, FENCER  # noqa: E402

pytestmark = pytest.mark.weekly

QUERY = ["cibadmin", "--query", "--local", "--scope", "configuration"]
GUARD = "/usr/lib/ocf/resource.d/mailha/fencing-guard"


@pytest.fixture(scope="module")
def lab(make_lab: Callable[..., Lab]) -> Lab:
    """Return a lab with an empty cluster and the newest CIB schema."""
    lab = make_lab()
    lab.execute("alice", ["cibadmin", "--upgrade", "--force"], timeout=90)
    lab.execute("alice", ["crm_attribute", "--name", "maintenance-mode", "--update", "true"],
                timeout=90)
    return lab


def configure(lab: Lab, *sections: ElementTree.Element) -> None:
    """Replace all of the configuration but the cluster's options and its nodes."""
    root = ElementTree.fromstring(lab.execute("alice", QUERY, timeout=90).stdout)
    for section in list(root):
        if section.tag not in ("crm_config", "nodes"):
            root.remove(section)
    root.extend(section for section in sections if section.tag not in ("crm_config", "nodes"))
    lab.execute("alice", ["cibadmin", "--replace", "--scope", "configuration", "--xml-pipe"],
                timeout=90, input=ElementTree.tostring(root))


def fences(lab: Lab, asked: str, target: str) -> Set[str]:
    """Return the devices with which a node's fencer would fence the other one."""
    listed = lab.execute(asked, ["stonith_admin", "--output-as=xml", "--list", target], timeout=90,
                         check=False)
    return {item.text or "" for item in ElementTree.fromstring(listed.stdout).iter("item")}


@pytest.mark.parametrize("name", [name for name in FENCER if FENCER[name]])
def test_fencer_and_guard_agree_on_devices(lab: Lab, name: str) -> None:
    configure(lab, ElementTree.Element("resources"), ElementTree.Element("constraints"))
    for asked, target in (("alice", "bob"), ("bob", "alice")):
        wait_for(f"{asked} to have forgotten all devices", lambda: not fences(lab, asked, target))
    configuration = ElementTree.parse(DATA / name).getroot().find("configuration")
    assert configuration is not None
    configure(lab, *configuration)
    for asked, target in (("alice", "bob"), ("bob", "alice")):
        expected = set(FENCER[name].get(target, "").split())
        wait_for(f"{asked} to fence {target} with {expected}",
                 lambda: fences(lab, asked, target) == expected)
        started = lab.execute(asked, [
            "env", "OCF_RESOURCE_INSTANCE=guard", f"OCF_RESKEY_CRM_meta_on_node={asked}", GUARD,
            "start"], timeout=90, check=False)
        assert started.returncode == (0 if expected else 5), started.stderr
