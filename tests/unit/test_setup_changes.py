# SPDX-License-Identifier: GPL-2.0-or-later
"""A changed floating address in the settings of Postfix and Exim, a BMC's identity, and --undo."""

from __future__ import annotations

from types import SimpleNamespace
from uuid import UUID
from xml.etree import ElementTree

import drbd_records
import pytest
from scripted_node import ScriptedNode

import sample_sites
from mailha.cluster import cib
from mailha.common import errors
from mailha.node.files import Files
from mailha.services.contents import Contents
from mailha.site.addresses import address_files
from mailha.site.hardware.devices import FencingDevice
from mailha.site.model.model import Pair
from mailha.site.render import render
from mailha.steps import fencing_changes, runner
from mailha.tasks.setup import dissolve
from mailha.tasks.setup.steps.single import SingleMachine

OLD, NEW, NEW6, OWN = "192.0.2.10", "192.0.2.100", "2001:db8::7", "192.0.2.101"
MASTER, MACROS = "/etc/postfix/master.cf", "/etc/exim4/exim4.conf.localmacros"

FILES = {
    "/etc/postfix/main.cf": "multi_instance_directories =\n  /etc/out\n",
    MASTER: f"smtp unix - - y - - smtp\n    -o smtp_bind_address={OLD}\n"
            f"bulk unix - - y - - smtp -o smtp_bind_address={OWN}\n# -o smtp_bind_address={OLD}\n",
    "/etc/out/master.cf": f"smtp unix - - y - - smtp -o smtp_bind_address={OLD}\n",
    MACROS: f"REMOTE_SMTP_INTERFACE = {OLD}\n",
    "/etc/mailha/exim.conf": f"  route_list = * {OLD}\n",
    "/etc/mailha/site.json": Contents("mail", "", OLD).to_json()}


@pytest.fixture
def machine(tmp_path):
    for path, text in FILES.items():
        (tmp_path / path[1:]).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / path[1:]).write_text(text)
    return SimpleNamespace(files=Files(str(tmp_path)),
                           sockets=SimpleNamespace(local_addresses=lambda: {OWN}))


def correct(machine, *arguments):
    """Apply the corrections, and return the files that have changed."""
    texts = address_files.corrected_texts(machine, *arguments)
    for path, text in texts.items():
        machine.files.write_atomic(path, text.encode())
    assert not address_files.corrected_texts(machine, *arguments)
    return texts


def test_old_address_is_replaced_and_a_node_address_is_kept(machine):
    assert not address_files.find_outdated_addresses(machine, [OLD], is_active=True)
    left = address_files.find_outdated_addresses(machine, [NEW], is_active=True)
    assert left == dict.fromkeys([*FILES][1:], OLD)
    texts = correct(machine, NEW, "", [OLD])
    assert texts.keys() == left.keys() and texts[MASTER] == FILES[MASTER].replace(OLD, NEW, 1)
    assert not address_files.find_outdated_addresses(machine, [NEW], is_active=True)


def test_an_ipv6_address_is_added_changed_and_removed(machine):
    texts = correct(machine, OLD, NEW6, [])
    assert texts[MACROS] == f"REMOTE_SMTP_INTERFACE = <; {OLD} ; {NEW6}\n"
    assert texts[MASTER].count(f"\n    -o smtp_bind_address6={NEW6}\n") == 1
    assert correct(machine, OLD, "2001:db8::8", [NEW6]) == {
        path: text.replace(NEW6, "2001:db8::8") for path, text in texts.items()}
    assert address_files.find_outdated_addresses(machine, [OLD],
                                                 is_active=True)[MACROS] == "2001:db8::8"
    assert correct(machine, OLD, "", ["2001:db8::8"]) == {path: FILES[path] for path in texts}


UUIDS = {"bob": "0b0b0b0b-1111-2222-3333-444444444444",
         "alice": "a11ce000-1111-2222-3333-444444444444"}


def belongs_to_bob(reported="", **in_band):
    """Return True if the BMC at 192.0.2.7 is proven to belong to bob.

    reported: the node whose UUID the BMC reports. in_band: the BMC address that each node reads.
    """
    pair = Pair(sample_sites.site(), *(ScriptedNode(name, {
        "product_uuid": UUIDS[name], "getent ahosts -- 192.0.2.7": "192.0.2.7",
        "query_guid": reported and UUID(UUIDS[reported]).bytes_le.hex(),
        "lan print": "IP Address  : " + in_band.get(name, "0.0.0.0")}) for name in UUIDS))
    return fencing_changes.is_proven(pair, FencingDevice(
        "fence_ipmi", "bob", {"ip": "192.0.2.7", **sample_sites.LOGIN}), None)


def test_bmc_is_identified_by_uuid_or_in_band_address():
    assert belongs_to_bob("bob") and belongs_to_bob(bob="192.0.2.7")
    assert not belongs_to_bob() and not belongs_to_bob(bob="192.0.2.8")


@pytest.mark.parametrize("signs", [{"reported": "alice"}, {"alice": "192.0.2.7"}])
def test_the_bmc_of_the_other_node_is_refused(signs):
    with pytest.raises(errors.Failed, match="belongs to alice, not to bob"):
        belongs_to_bob(**signs)


def configuration(site):
    text = ElementTree.tostring(render.new_pair(site, old=False).root, encoding="unicode")
    return cib.parse(text.replace("<resources>", '<nodes><node id="1" uname="alice"/><node id="2" '
                                  'uname="bob"/></nodes><resources>').encode())


@pytest.mark.parametrize("server", sample_sites.SERVERS)
@pytest.mark.parametrize("mirror", ["", "mail"])
def test_undo_accepts_a_shared_disk_and_drbd(server, mirror):
    dissolve.require_possible(configuration(sample_sites.site(server, mirror=mirror)))


@pytest.mark.parametrize("record, state", [
    (("disk of primary failed", "alice"), "Diskless"),
    (("disk of primary syncing", "alice"), "Inconsistent"),
    (("standby started alone", "bob"), "Outdated"), (("both stopped", "alice"), "down")])
def test_resumed_undo_keeps_the_standby_if_the_active_copy_is_bad(record, state):
    status = drbd_records.output(*record, "drbdadm status mail")
    alice = ScriptedNode("alice", {"drbdadm status": status})
    bob = ScriptedNode("bob")
    planned = SingleMachine("alice", "Dovecot", "", OLD, mirrors=["mail"])
    with pytest.raises(errors.Failed, match=f"is {state}, not UpToDate"):
        runner.run(dissolve.steps([bob, alice], planned), print)
    assert "systemctl" not in alice.log + bob.log
