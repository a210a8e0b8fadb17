# SPDX-License-Identifier: GPL-2.0-or-later
"""Every fence agent, as the tools of a cluster see it: the schema, stonith_admin, crm, pcs.

Each agent is compared with the stock agent that it replaces, and must accept the same options.
"""

from __future__ import annotations

import os
import re
import shlex
from xml.etree import ElementTree

import pytest

pytestmark = pytest.mark.each_debian

SUITE = os.environ.get("LAB_SUITE", "bookworm")

PEERS = {"fence_bmc_redfish": "fence_redfish", "fence_ipmi": "fence_ipmilan",
         "fence_libvirt": "fence_virsh", "fence_racadm": "fence_drac5"}
"""Each agent, and the stock agent that it replaces."""

SCHEMA = "/usr/share/cluster/relaxng/metadata.rng"
"""The schema of fence agents. It is in the package resource-agents."""

LIMIT = 120.0
"""Seconds that any tool may take on a busy machine."""

GOOD = {"ip": "127.0.0.1", "username": "fencer", "password": "sesame", "node": "bob"}
OLD = {"ipaddr": "127.0.0.1", "login": "fencer", "passwd": "sesame", "power_wait": "4"}
"""A device definition with the new option names, and one with the old names of the peer."""

MORE = {"fence_bmc_redfish": ({"certificate_sha256": "a1" * 32},
                              {"systems_uri": "/redfish/v1/Systems/1", "ssl_insecure": "1"}),
        "fence_ipmi": ({"lanplus": "1"}, {"lanplus": "1", "cipher": "3", "privlvl": "operator"}),
        # A file that exists, and that only root may read.
        "fence_libvirt": ({"identity_file": "/etc/.pwd.lock", "plug": "mail-bob"},
                          {"identity_file": "/etc/.pwd.lock", "port": "mail-bob", "secure": "1"}),
        "fence_racadm": ({"host_key_checking": "accept-new", "known_hosts_file": "/run/keys"},
                         {"secure": "1", "login_timeout": "10"})}
"""The options that each agent needs in addition to GOOD and to OLD."""

ERROR = re.compile(r"\b(Error|ERROR)\b")
"""The start of an error of pcs. From 0.12 on, its warnings may mention future errors."""

every_agent = pytest.mark.parametrize("agent", PEERS)


def run(machine, *argv):
    """Run a tool on the machine, and return its exit code and output."""
    result = machine.run(argv, timeout=LIMIT)
    return result.returncode, result.stdout + result.stderr


def metadata(machine, agent):
    """Return the metadata as Pacemaker gets them."""
    result = machine.run(["stonith_admin", "--metadata", "--agent", agent], timeout=LIMIT,
                         check=True)
    return result.stdout


def run_on_cib_file(machine, *argv):
    """Run a tool on an empty CIB in /cib.xml, and print the resulting CIB."""
    return run(machine, "sh", "-c", "cibadmin --empty > /cib.xml && export CIB_file=/cib.xml && "
               f"{shlex.join(argv)} && cat /cib.xml")


def as_words(values):
    return [f"{name}={value}" for name, value in values.items()]


@every_agent
def test_metadata_follows_the_schema(sandbox, agent):
    code, text = run(sandbox, f"/usr/sbin/{agent}", "-o", "metadata")
    sandbox.path("/document.xml").write_text(text)
    code, output = run(sandbox, "xmllint", "--noout", "--relaxng", SCHEMA, "/document.xml")
    assert code == 0, output


@every_agent
def test_agent_has_every_parameter_of_its_peer(sandbox, agent):
    ours, theirs = ({element.get("name"): element[1].get("type") for element in
                     ElementTree.fromstring(metadata(sandbox, name)).iter("parameter")}
                    for name in (agent, PEERS[agent]))
    assert {name for name, kind in theirs.items() if ours.get(name) != kind} == set()


@every_agent
def test_stonith_admin_validates_a_definition(sandbox, agent):
    good, old = ({**values, **more} for values, more in zip((GOOD, OLD), MORE[agent]))
    for name, values, valid in ((agent, good, True), (PEERS[agent], old, True), (agent, old, True),
                                (agent, {**good, "delay": "soon"}, False)):
        options = [word for pair in as_words(values) for word in ("--option", pair)]
        code, output = run(sandbox, "stonith_admin", "--validate", "--agent", name, *options)
        assert (code == 0) is valid, output
        assert valid or "ERROR: option delay: 'soon'" in output and "sesame" not in output


@every_agent
def test_pcs_and_crm_create_a_device_by_new_and_by_old_names(sandbox, agent):
    for values, more in zip((GOOD, OLD), MORE[agent]):
        words = [*as_words({**values, **more}), "pcmk_host_list=bob"]
        for command in (["pcs", "-f", "/cib.xml", "stonith", "create", "bmc", agent, *words],
                        ["crm", "configure", "primitive", "bmc", f"stonith:{agent}", "params",
                         *words, "op", "monitor", "interval=60s"]):
            code, output = run_on_cib_file(sandbox, *command)
            assert code == 0 and not ERROR.search(output), output
            assert f'type="{agent}"' in output
            # pcs accepts the old names; from 0.11 on it warns about each.
            assert ("'ipaddr' is deprecated" in output) is (
                values is OLD and command[0] == "pcs" and SUITE != "bullseye")
