# SPDX-License-Identifier: GPL-2.0-or-later
"""The refusals of `mailha setup` while the single server runs, and the accepted exceptions."""

from __future__ import annotations

import contextlib
import io
import json

import pytest
from fake_machine import FakeMachine
from scripted_node import ScriptedNode
from test_site_inventory import Server

import sample_sites
from mailha.common import errors
from mailha.console import questions
from mailha.console.terminal import Terminal
from mailha.site.inventory.inventory import Inventory
from mailha.site.inventory.units import InventoryUnit
from mailha.site.model.model import Pair
from mailha.steps import configuration, drbd
from mailha.tasks import preflight
from mailha.tasks.setup import inventory_screen

NO = errors.Failed("no")


def refused(words):
    """Return a context that expects a refusal with these words; with "" it expects none."""
    return pytest.raises(errors.Failed, match=words) if words else contextlib.nullcontext()


def answers(text):
    return questions.Questions(FakeMachine(), questions.parse(text))


@pytest.mark.parametrize("tool, packages", [
    ("apt", "pacemaker-cli-utils iproute2 openssh-client python3-lxml"),
    ("dnf", "pacemaker-cli iproute openssh-clients python3-lxml"),
    ("zypper", "pacemaker-cli iproute2 openssh-clients python3-lxml")])
def test_missing_packages_have_the_names_of_the_distribution(tool, packages):
    missing = {"cibadmin", "ip", "ssh", "drbdadm", "apt", "dnf", "zypper"} - {tool}
    bob = ScriptedNode("bob", {"lxml": NO})
    bob.has_program = lambda name: name not in missing
    with refused(f"on bob: {tool} install {packages}$"):
        preflight.require_tools([bob])
    with refused(f"on bob: {tool} install drbd"):
        drbd.require_drbd([bob])


@pytest.mark.parametrize("facts, given, words", [
    ({}, "", ""), ({"selinux": True}, "", "SELinux is enforcing on bob.*'selinux: yes'"),
    ({"containers": ["webmail"]}, "selinux: yes",
     "containers are running on bob .webmail.*do not move"),
    ({"selinux": True, "containers": ["webmail"]}, "selinux: yes\ncontainers: yes", "")])
def test_selinux_and_containers_are_refused_without_a_yes(facts, given, words):
    out = io.StringIO()
    with refused(words):
        inventory_screen.confirm_limits(Terminal(out, out), answers(given), ScriptedNode("bob"),
                                        Inventory(**facts))
    assert bool(out.getvalue()) == bool(facts)


def addressed(name, address, outputs=()):
    return ScriptedNode(name, {**dict(outputs), "route": "[]", "ip -json": json.dumps([{
        "ifname": "eth0", "addr_info": [{"local": address, "prefixlen": 24}]}])})


@pytest.mark.parametrize("socket, files, words", [
    ("0.0.0.0:389", {}, ""), ("127.0.0.1:389", {}, ""), ("203.0.113.100:389", {}, ""),
    ("/run/slapd/ldapi", {}, ""),
    ("203.0.113.12:389", {},
     "slapd.service listens on 203.0.113.12:389, an address that only bob has"),
    ("0.0.0.0:389", {"/etc/sogo/sogo.conf": "203.0.113.12"},
     "/etc/sogo/sogo.conf contains 203.0.113.12.*add 203.0.113.11")])
def test_service_bound_to_a_node_address_is_refused(socket, files, words):
    pair = Pair(sample_sites.site(), addressed("bob", "203.0.113.12", {"bound_files": files}),
                addressed("alice", "203.0.113.11"))
    with refused(words):
        preflight.require_no_fixed_address(pair,
                                           Inventory([InventoryUnit("slapd.service",
                                                                    listens=[socket])]))


@pytest.mark.parametrize("text, is_bound", [
    ("listen = 203.0.113.12", True), ("mynetworks = 203.0.113.12/32", True),
    ("# listen = 203.0.113.12", False), ("listen = 203.0.113.120", False),
    ("listen = 203.0.113.100", False), ("mynetworks = 203.0.113.12/24", False),
    ("trusted = 203.0.113.12 203.0.113.11", False)])
def test_setting_with_only_one_node_address_is_bound(tmp_path, text, is_bound):
    server = Server(tmp_path)
    machine = server.machine
    machine.sockets.addresses |= {"203.0.113.12", "203.0.113.100"}
    for name in ("sogo.conf", "sogo.conf.bak"):
        server.put(f"/etc/sogo/{name}", f"{text}\n")
    assert configuration.bound_files(machine, sample_sites.site().contents.to_json(), [
        "203.0.113.11"], []) == ({"/etc/sogo/sogo.conf": "203.0.113.12"} if is_bound else {})


@pytest.mark.parametrize("of_standby, stays, words", [
    ("nas:/mail", [], ""), ("", ["/mnt/nas"], ""), ("", [], "/mnt/nas on bob, but not on alice")])
def test_a_network_mount_that_the_standby_lacks_is_refused(of_standby, stays, words):
    pair = Pair(None, ScriptedNode("bob", {"findmnt": "nas:/mail"}),
                ScriptedNode("alice", {"findmnt": of_standby}))
    with refused(words):
        preflight.require_network_mounts(pair, Inventory(network=["/mnt/nas"]), stays)


# Exceptions to the rule that everything moves with the mail

def exceptions(text):
    """Return the lists of an answers file: stays, runs on both nodes, and also moves."""
    units = [InventoryUnit(f"{name}.service", package=name.lower())
             for name in ("rspamd", "Backup")]
    bob = ScriptedNode("bob", {"/gone": NO, "test -L": NO})
    return tuple(inventory_screen.ask(answers(text), bob, Inventory(units), reuse=False))


@pytest.mark.parametrize("text, stays, both, moves", [
    ("", [], [], []),
    ("machine: Backup, /mnt/usb/\nmove: /usr/share/web", ["Backup", "/mnt/usb"], [],
     ["/usr/share/web"]),
    # Answers in the form of earlier releases
    ("service.Backup.service: stays\nservice.rspamd.service: both", ["Backup.service"],
     ["rspamd.service"], []),
    ("service./etc/cron.d/news: stays", ["/etc/cron.d/news"], [], []),
    ("service./etc/cron.d/Backup: stays", ["/etc/cron.d/Backup"], [], []),
    ("service.rspamd.service: mail /var/lib/web", [], [], ["/var/lib/web"]),
    ("service.rspamd.service: mail\nservice.removed.service: both", [], [], [])])
def test_current_and_earlier_answers_define_exceptions(text, stays, both, moves):
    assert exceptions(text) == (stays, both, moves)


@pytest.mark.parametrize("text, words", [
    ("machine: rspam", "'rspam' was not found on bob"),
    ("machine: /gone", "'/gone' was not found on bob"),
    ("move: /var", "/var is not a directory of a service"), ("move: /srv/gone", "not a directory")])
def test_a_typo_in_an_exception_is_refused(text, words):
    with refused(words):
        exceptions(text)


@pytest.mark.parametrize("name, answer, is_valid", [
    ("apache2.service", "mail /var/lib/dbconfig-common/sqlite3/roundcube", True),
    ("apache2.service", "mail /", False), ("apache2.service", "mail /var/lib", False),
    ("apache2.service", "mail /srv/web", True), ("apache2.service", "mail /etc/web", False),
    ("apache2.service", "mail /var/lib/a b", False), ("apache2.service", "mail ../x/y", False),
    ("apache2.service", "both /var/lib/web", False), ("backup.timer", "mail /var/lib/x", False)])
def test_an_earlier_answer_may_name_the_directory_of_a_service(name, answer, is_valid):
    assert (inventory_screen.validate_service_answer(name, answer) == "") is is_valid
