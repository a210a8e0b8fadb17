# SPDX-License-Identifier: GPL-2.0-or-later
"""Planned stops in a pair whose MTA delivers through a pipe, while mail keeps arriving.

Each test builds on the tests before it.
"""

import re
from typing import NamedTuple

import pytest

from bare_machines import set_up_unattended
from journeys import healthy, messages_to, succeed, switch_over
from mailserver import sites
from waiting import wait_for
from whole_sites import check, sh, site, words

pytestmark = pytest.mark.weekly


class PipeSite(NamedTuple):
    archive: object
    script: str
    recipient: str
    login: str
    server: str
    mta: str
    flush: str
    log: str


SITES = {
    "postfix-dovecot": PipeSite(
        sites.FOR_TOWN,
        sites.SHOP_WITH_LDA,
        "anna@shop.example",
        "anna@shop.example",
        "dovecot_imapd",
        "postfix",
        "postqueue -f",
        "journalctl -o cat -t postfix/pipe",
    ),
    "exim-cyrus": PipeSite(
        sites.FOR_COLLEGE,
        sites.COLLEGE,
        "anna@college.example",
        "anna",
        "cyrus_imapd",
        "cyrus_site_mta",
        "exim4 -qf",
        "cat /var/log/exim4/mainlog 2>/dev/null || :",
    ),
}

MAX_STOP = 30
"""A stop that waits for the end of the mail lasts 90 s or more."""


@pytest.fixture(scope="module", params=SITES)
def kind(request):
    return SITES[request.param]


@pytest.fixture(scope="module")
def lab(image, kind):
    with site("p", kind.archive, kind.script) as lab:
        assert set_up_unattended(lab).returncode == 0
        yield lab


@pytest.fixture(scope="module")
def traffic(lab, kind):
    with messages_to(lab, kind.recipient, kind.login, sites.PASSWORD, per_second=5) as sent:
        yield sent


def stops(lab, node, resource):
    """Return the begin and the end of each stop of a resource. All must have succeeded."""
    journal = sh(lab, node, "journalctl -u pacemaker -o short-unix")
    event = rf"(?m)^([\d.]+) .*(?:execution|Result) of stop operation for {resource} on \w+(.*)"
    events = re.findall(event, journal)
    assert all(result.lower().startswith(": ok") for _, result in events[1::2]), events
    times = [float(time) for time, _ in events]
    print(
        f"stops of {resource} on {node}:",
        [round(b - a, 1) for a, b in zip(times[::2], times[1::2])],
    )
    return list(zip(times[::2], times[1::2]))


def test_new_pair_has_the_order_and_the_setting(lab):
    result = check(lab, "alice")
    assert result.returncode == 0 and "[stop-order]" not in words(result), result.stdout


def test_repeated_setup_repairs_a_pair_of_an_earlier_release(lab, kind):
    order = f'<rsc_order id="{kind.mta}_after_{kind.server}" symmetrical="false"/>'
    sh(lab, "alice", f"cibadmin --modify --xml-text '{order}'")
    expected = ["[stop-order]"]
    if kind.server == "cyrus_imapd":
        sh(lab, "alice", "sed -i /temp_errors/d /etc/exim4/conf.d/transport/30_local_cyrus")
        sh(lab, "alice", "systemctl reload exim4")
        expected.append("[site-setting]")
    found = words(check(lab, "alice"))
    assert all(name in found for name in expected), found
    succeed(lab, "alice", "setup", "--answers", "/root/answers")
    found = words(check(lab, "alice"))
    assert not any(name in found for name in expected), found
    assert not stops(lab, "alice", kind.server) and not stops(lab, "alice", kind.mta)


def test_restart_of_the_server_does_not_wait_for_the_end_of_the_mail(lab, kind, traffic):
    for _ in range(3):
        traffic.flows("before the restart", 10)
        sh(lab, "alice", f"crm_resource --restart --resource {kind.server}")
    seconds = [end - begin for begin, end in stops(lab, "alice", kind.server)]
    assert len(seconds) == 3 and max(seconds) < MAX_STOP
    assert not stops(lab, "alice", kind.mta)


@pytest.mark.parametrize("kill_mode", ["", "control-group"])
def test_switchover_stops_the_mta_first_and_in_time(lab, kind, traffic, kill_mode):
    node = healthy(lab)
    if kill_mode and kind.mta != "postfix":  # as with the unit of Debian 13
        directory = "/run/systemd/system/exim4.service.d"
        sh(lab, node, f"mkdir -p {directory}")
        lab.copy_in(node, f"{directory}/kill.conf", b"[Service]\nKillMode=control-group\n", 0o644)
        sh(lab, node, "systemctl daemon-reload")
    traffic.flows("before the switchover", 10)
    switch_over(lab, traffic, node)
    mta, server = stops(lab, node, kind.mta)[-1], stops(lab, node, kind.server)[-1]
    assert mta[1] <= server[0] and server[1] - mta[0] < MAX_STOP


def test_nothing_has_bounced_and_no_node_was_fenced(lab, kind, traffic):
    traffic.stop()
    node = healthy(lab)
    log = "\n".join(sh(lab, name, kind.log) for name in lab.plan.nodes)
    assert re.search("status=deferred| == ", log), "no delivery has met a stopped server"
    assert not re.findall(r".*(?:status=bounced| \*\* |[Ff]rozen).*", log)

    def has_all():
        sh(lab, node, kind.flush)
        return not traffic.missing()

    wait_for("every acknowledged message", has_all)
    assert not traffic.rejections()
    assert not re.search("reboot|turn", sh(lab, node, "stonith_admin --history '*'"))
