# SPDX-License-Identifier: GPL-2.0-or-later
"""A site is unchanged after it is saved and loaded, or read back from its cluster."""

from __future__ import annotations

from dataclasses import replace

import pytest
from configurations import NODES, configuration
from lxml import etree
from test_check import CYRUS, GUARD, MAIL, disk, group

import sample_sites
from mailha.cluster import cib
from mailha.common import errors
from mailha.services import contents
from mailha.services.contents import Contents
from mailha.site.model import model
from mailha.site.render import render

BARE = {"database": None, "needs_database": False, "mta": None, "gateway": "", "recipient": ""}

every_site = pytest.mark.parametrize("site", [
    pytest.param(sample_sites.site(server, mirror, **changes), id=f"{server}-{name}")
    for server in sample_sites.SERVERS
    for name, mirror, changes in (("shared", "", {}), ("drbd", "mail", {}), ("bare", "", BARE))])


@every_site
def test_site_survives_a_json_round_trip(site):
    assert model.Site.from_json(site.to_json()) == site


@every_site
@pytest.mark.parametrize("old", [False, True], ids=["2.1", "2.0"])
def test_site_is_read_back_from_its_configuration(site, old):
    root = render.new_pair(site, old=old).root
    root.append(etree.fromstring(f"<nodes>{NODES}</nodes>"))
    read_back = model.site_from_configuration(cib.parse(etree.tostring(root)), site.contents)
    assert read_back == replace(site, active="", nodes=["alice", "bob"])


def test_manual_cluster_is_recognised_by_its_resources():
    site = model.site_from_configuration(cib.parse(configuration(resources=MAIL)), Contents())
    assert (site.title, site.ip, site.volumes[0].place) == ("Cyrus", "192.0.2.50", "/var/lib/cyrus")


@pytest.mark.parametrize("cluster, words", [
    ({}, "has no mail server"), ({"resources": group(GUARD, disk("lib"), CYRUS)}, "not a pair"),
    ({"resources": MAIL, "nodes": NODES + '<node id="3" uname="carol"/>'}, "not a pair")])
def test_cluster_that_is_not_a_mail_pair_is_refused(cluster, words):
    with pytest.raises(errors.Failed, match=words):
        model.site_from_configuration(cib.parse(configuration(**cluster)), Contents())


def test_list_of_a_later_release_is_read_if_its_format_matches():
    listed = sample_sites.site().contents
    assert contents.parse(listed.to_json().replace('"part"', '"new": 1, "part"')) == listed
    for text, words in ((listed.to_json().replace('"format": 1', '"format": 2'), "has format 2"),
                        (listed.to_json()[:-9], "is damaged"), ("[]", "is damaged")):
        with pytest.raises(errors.Failed, match=words):
            contents.parse(text)
