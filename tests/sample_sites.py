# SPDX-License-Identifier: GPL-2.0-or-later
"""Sites as the questions of `mailha setup` describe them, for the unit and contract tests."""

from __future__ import annotations

from dataclasses import replace
from types import SimpleNamespace

from mailha.node.commands import ChildResult
from mailha.node.files import Files
from mailha.node.machine import Clock
from mailha.products.catalog import MAIL_SERVERS
from mailha.products.mariadb.product import PRODUCT as MARIADB
from mailha.products.postfix.product import PRODUCT as POSTFIX
from mailha.products.product import Volume
from mailha.services.contents import JOBS, MAILSERVER, MTA, SERVICES, Contents, SiteUnit
from mailha.site.addresses import addresses
from mailha.site.hardware.devices import BMC_PASSWORD, FencingDevice
from mailha.site.inventory import survey
from mailha.site.model.model import Site
from mailha.site.render import render

GENERAL = "mail"
"""The group of a mail server for which mailha has no agent."""

SERVERS = (*(server.agent.name for server in MAIL_SERVERS), GENERAL)

LOGIN = {"username": "fencing", "password_script": BMC_PASSWORD}
FENCING = {"bob": [FencingDevice("fence_ipmi", "bob",
                                 {"ip": "192.0.2.125", "node": "bob", **LOGIN})],
           # Two power supplies, on two strips.
           "alice": [FencingDevice("fence_apc", "alice", {"ip": ip, "ssh": "1", **LOGIN}, "3")
                     for ip in ("192.0.2.31", "192.0.2.32")]}

# BlueMind's resources depend on its release.
INSTALLED = SimpleNamespace(clock=Clock(), files=Files("/nowhere"), children=SimpleNamespace(
    run=lambda argv, **options: ChildResult(0, b"installed 4.9.2", b"")))


def site(group="dovecot", mirror="", **changes):
    """Return a site on two disks, active on bob. Only Kopano needs its MariaDB for the mail."""
    server = survey.product(group)
    volumes = [Volume(f"/dev/drbd{number}" if mirror else f"/dev/mapper/san{number}",
                      f"/var/lib/mailha-disk{suffix}", [directory], f"{group}{number}_disk")
               for number, (suffix, directory) in enumerate([("", "/var/lib/redis"),
                                                             ("-2", "/var/vmail")])]
    contents = Contents(
        group, group if server else "", "203.0.113.100", ["bob", "alice"],
        [SiteUnit("redis.service", SERVICES, True, ["127.0.0.1:6379"]),
         SiteUnit("cron.service", JOBS, True, [])],
        {"redis.service": f"{group}_site_services", "cron.service": f"{group}_site_jobs"},
        {path: volume.place + path for volume in volumes for path in volume.directories},
        files=[], excluded=[], owned=[], packages=[], machine=[], both=[])
    mta = None if group == "bluemind" else POSTFIX.resources(INSTALLED, volumes, [])[0] \
        if server else render.part(contents, MTA)
    return replace(Site(
        server.name if server else "the mail server", ["bob", "alice"], "bob",
        (addresses.new_ipv4(group, contents.address, 24, "eth0"),), volumes,
        # With several disks, cyrus-storage's parameters would need an imapd.conf.
        server.resources(INSTALLED, volumes[:1], []) if server
        else [render.part(contents, MAILSERVER)],
        database=MARIADB.primitive(), needs_database=group == "kopano", mta=mta,
        sync=f"{group}_config", mirror=mirror, fencing=FENCING, gateway="203.0.113.1",
        recipient="admin@example.com", contents=contents), **changes)
