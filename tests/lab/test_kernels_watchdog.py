# SPDX-License-Identifier: GPL-2.0-or-later
"""A rented pair: private networks, a real DRBD, softdog, a witness, a provider, and no BMCs.

Messages arrive during each test, and no acknowledged message may be missing at its end.
"""

from __future__ import annotations

import time

import pytest

import dovecot_site
from bare_machines import booted, let_in, machines, set_up_unattended
from drbd_pair import slow_operations
from mailserver.recipe import DOVECOT
from mirrored import LONG_TIMEOUT, active, other, query, wait_for_both_copies
from rented_pair import WITH_COMMAND, provider_of
from test_kernels_dovecot import traffic  # noqa: F401 (a fixture)
from twonode.kernels import Kernels
from twonode.layer import Recipe
from twonode.plan import LAN
from waiting import wait_for
from watchdog_setup import (WITH_WITNESS, WITNESS, plug_in, prepare_witness, pull_plug,
                            wait_for_votes)
from whole_sites import sh, words

# ruff: noqa: F811 (the fixture is a parameter)

pytestmark = [pytest.mark.release, pytest.mark.timeout(7200)]

# Use a single layer, because a second layer would hide the accounts of the first.
SOFTWARE = Recipe("softdog", (*DOVECOT.packages, "sbd", "corosync-qdevice", "corosync-qnetd"),
                  before=DOVECOT.before, after=DOVECOT.after + """
rm -f /etc/systemd/system/*/sbd* /etc/systemd/system/*/corosync-q* /etc/rc?.d/S*""")

BOOT = "cat /proc/sys/kernel/random/boot_id"


@pytest.fixture(scope="module")
def rented(image):
    with machines("kw", dovecot_site.package_defaults, disks={"mail": 128}, layers=(SOFTWARE,),
                  kind=Kernels, witness=WITNESS, rented=True) as lab, provider_of(lab) as provider:
        def call(*lines):
            return set_up_unattended(lab, "fencing: none", *WITH_WITNESS, "disk.alice: data",
                                     "disk.bob: data", "reset.alice: yes", "reset.bob: yes",
                                     WITH_COMMAND, *lines, disk="drbd")

        lab.execute("alice", ["sh", "-eux"], input=dovecot_site.VIRTUAL, timeout=120)
        for node in lab.plan.nodes:
            lab.bmc_off(node)
            sh(lab, node, "vgcreate --yes data /dev/ubdb")
        let_in(lab)
        prepare_witness(lab, call("softdog: yes"))
        before = sh(lab, "alice", BOOT)
        assert "bob in time" in words(call("softdog: yes"))
        wait_for("alice after the reset", lambda: query(lab, "alice", BOOT).strip() not in (
            "", before) and booted(lab, "alice"), timeout=LONG_TIMEOUT)
        with slow_operations(lab):
            result = call()
        assert result.returncode == 0 \
            and "Dovecot is running in the cluster, on alice" in result.stdout
        yield lab, provider


@pytest.fixture(scope="module")
def lab(rented):
    return rented[0]


def test_pulled_plug_with_a_slow_provider_causes_one_failover(rented, traffic, monkeypatch):
    lab, provider = rented
    links = sh(lab, "alice", "drbdadm dump; grep _addr /etc/corosync/corosync.conf")
    assert LAN.prefix not in links
    wait_for_votes(lab)
    monkeypatch.setattr(provider, "delay", 45)
    provider.requests.clear()
    node = pull_plug(lab, traffic)
    plug_in(lab, node)
    assert provider.requests == [wait_for_both_copies(lab)] == [other(lab, node)]


def test_split_resets_standby_and_mail_keeps_running(lab, traffic):
    wait_for_votes(lab)
    node = active(lab)
    standby = other(lab, node)
    boots = {name: sh(lab, name, BOOT) for name in lab.plan.nodes}
    traffic.flows("before the split")
    lab.separate(node, standby)
    begin = time.time()
    wait_for("the reset", lambda: query(lab, standby, BOOT).strip() not in ("", boots[standby]),
             timeout=LONG_TIMEOUT)
    print(f"{traffic.pause_since(begin):.0f} s without mail")
    assert sh(lab, node, BOOT) == boots[node] and active(lab) == node
    lab.reconnect(node, standby)
    assert wait_for_both_copies(lab) == node
