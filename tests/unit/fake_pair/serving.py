# SPDX-License-Identifier: GPL-2.0-or-later
"""A pair as `mailha setup` leaves it."""

from __future__ import annotations

import sample_sites
from fake_pair import openssh, registry
from fake_pair.pair import ADDRESSES, FakePair

from mailha.cluster import boot, stonith
from mailha.services import contents
from mailha.site.hardware.devices import FencingDevice
from mailha.site.records import watch_settings
from mailha.site.render import render

COROSYNC = """totem {
    version: 2
    cluster_name: mail
}
quorum {
    provider: corosync_votequorum
    two_node: 1
}
nodelist {
    node {
        name: alice
        nodeid: 1
        ring0_addr: %(alice)s
    }
    node {
        name: bob
        nodeid: 2
        ring0_addr: %(bob)s
    }
}
"""

SETTINGS = """alert-to: admin@example.net
alert-relay: relay.example.net
test-mailbox: probe@example.com
test-password: secret
"""


def serving_pair(group="dovecot", mirror="", **changes):
    """Return a healthy pair whose active node is alice. Its attribute `site` is the Site.

    The arguments are those of sample_sites.site().
    """
    fencing = {"alice": [_bmc("alice", "192.0.2.124")], "bob": [_bmc("bob", "192.0.2.125")]}
    defaults = {"nodes": list(ADDRESSES), "active": "alice", "fencing": fencing}
    pair = FakePair()
    site = pair.site = sample_sites.site(group, mirror, **{**defaults, **changes})
    with pair.alice.process():
        openssh.pair_for_sync(pair.alice, pair.bob)
        for machine in (pair.alice, pair.bob):
            machine.write(stonith.COROSYNC, COROSYNC % ADDRESSES)
            machine.write(contents.FILE, site.contents.to_json())
            machine.write(watch_settings.FILE, SETTINGS, watch_settings.MODE)
            registry.notify(("serving pair",), machine, site)
            units = ["corosync", "pacemaker", boot.UNIT, watch_settings.TIMER]
            machine.execute("systemctl", "enable", "--now", *units)
            pair.cluster.fenced[machine.name] = pair.clock.wall() - 30 * 86400
        pair.cluster.modify(str(render.new_pair(site, old=False)))
    pair.clock.sleep(3600)
    return pair


def _bmc(node, address):
    return FencingDevice("fence_ipmi", node, {"ip": address, "node": node, **sample_sites.LOGIN})
