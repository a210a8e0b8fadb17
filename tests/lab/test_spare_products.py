# SPDX-License-Identifier: GPL-2.0-or-later
"""The spares of the stand-ins for BlueMind and Kopano, whose sites name their floating addresses.

The tests of each class build on each other.
"""

from __future__ import annotations

import shlex
import socket

import bluemind_site
import kopano_site
import pytest
from bare_machines import ADDRESS, booted, let_in, log_in, message_arrives, set_up_unattended
from foreign_server import ADDRESS as OUTSIDE
from journeys import succeed
from kept_addresses import restart
from mirrored import active, other, task
from second_site import NODES, SPARE, copy_and_prove, finished_copies, join_and_run
from test_restore_products import BLUEMIND_REPOSITORY, WITHOUT_BLUEMIND, WITHOUT_KOPANO
from waiting import wait_for
from whole_sites import sh, succeeds, words

from bluemind import layout
from bluemind.releases import RELEASES
from kopano import provision
from twonode.layer import Recipe

pytestmark = [pytest.mark.weekly, pytest.mark.timeout(3600)]

VERSION = "4.9.2"
ADDRESS6, FURTHER = "2001:db8::100", "198.51.100.101"

# Each program records that it has run. On carol, dpkg halts after it has enabled them.
FETCHER = r"""
cd $(mktemp -d); mkdir -p DEBIAN lib/systemd/system etc/init.d; chmod 755 .
printf '%s\n' 'Package: fetcher' 'Version: 1' 'Architecture: all' 'Maintainer: lab' \
    'Description: fetcher' >DEBIAN/control
printf '%s\n' [Service] 'ExecStart=sh -c "touch /var/tmp/ran-%p; exec sleep infinity"' \
    [Install] WantedBy=multi-user.target |
    tee lib/systemd/system/{fetcher,unwanted,fetch-one@}.service >/dev/null
printf '%s\n' [Service] 'ExecStart=touch /var/tmp/ran-timer' >lib/systemd/system/poll.service
printf '%s\n' [Timer] OnActiveSec=0 AccuracySec=1ms [Install] WantedBy=timers.target \
    >lib/systemd/system/poll.timer
printf '%s\n' '#!/bin/sh' '### BEGIN INIT INFO' '# Provides: oldfetch' '# Default-Start: 2 3 4 5' \
    '# Default-Stop:' '### END INIT INFO' '[ $1 != start ] || touch /var/tmp/ran-script' \
    >etc/init.d/oldfetch
printf '%s\n' '#!/bin/sh' 'systemctl enable fetcher unwanted fetch-one@anna poll.timer' \
    'update-rc.d oldfetch defaults' \
    'if [ -e /root/halt ]; then mv /root/halt /root/halted; sync; sleep infinity; fi' \
    >DEBIAN/postinst
chmod 755 DEBIAN/postinst etc/init.d/oldfetch
SOURCE_DATE_EPOCH=1 dpkg-deb --build . /var/cache/bluemind/$(cat /usr/share/bm-core/version)
"""

NEW_SERVICES = r"""
apt-get --quiet=2 update; apt-get --quiet=2 --yes install fetcher; systemctl disable unwanted
sed s/%p/by-hand/ /lib/systemd/system/fetcher.service >/etc/systemd/system/by-hand.service
printf '%s\n' '#!/bin/sh' 'touch /var/tmp/ran-rc.local' >/etc/rc.local; chmod 755 /etc/rc.local
systemctl enable by-hand; systemctl start by-hand fetcher fetch-one@anna poll.timer oldfetch
"""

NAMED_ADDRESSES = f"""
postconf -MX smtp/inet
for ip in {ADDRESS} {FURTHER} '[{ADDRESS6}]'; do
    echo "$ip:smtp inet n - y - - smtpd" >>/etc/postfix/master.cf
done
postconf -e virtual_transport=lmtp:{FURTHER}:2003; postfix reload
"""


def make_pair(lab, user, *answers):
    mailbox = [f"test-mailbox: {user[0]}", f"test-user: {user[1]}", f"test-password: {user[2]}"]
    assert set_up_unattended(lab, *answers).returncode == 0
    for node in ("alice", "bob"):
        sh(lab, node, f"umask 077; printf '%s\\n' {shlex.join(mailbox)} >>/etc/mailha/watch.conf")


def first_copy(lab):
    return join_and_run(lab, active(lab), "carol", "spare", SPARE, "--yes", "--interval=600")


def have_run(lab):
    names = sh(lab, "carol", "ls /var/tmp").split()
    return {name.removeprefix("ran-") for name in names if name.startswith("ran-")}


def lose_pair(lab):
    finished_copies(lab)
    for node in ("alice", "bob"):
        lab.pull_plug(node)


def first_line(lab, node, address, port, source=""):
    """Return a server's banner. source: the address to connect from."""
    client = f"socket.create_connection({(address, port)}, 30, {(source, 0) if source else None})"
    code = f"import socket; print({client}.recv(200).decode())"
    return sh(lab, node, shlex.join(["python3", "-c", code]))


class TestBlueMind:
    PROBE, USER = ((user.email, user.email, user.password) for user in layout.USERS[:2])

    @pytest.fixture(scope="class")
    def lab(self, image):
        with bluemind_site.single_server(version=VERSION, nodes=NODES) as lab:
            for node in NODES:
                sh(lab, node, FETCHER + BLUEMIND_REPOSITORY)
            files = " ".join(layout.files(RELEASES[VERSION], ADDRESS))
            sh(lab, "carol", f"{WITHOUT_BLUEMIND}cd /; rm -f {files}")
            let_in(lab)
            make_pair(lab, self.PROBE)
            message_arrives(lab, "old", *self.USER)
            yield lab

    def test_core_that_binds_to_the_floating_address_runs_in_the_daily_test(self, lab):
        assert "last restore test" in first_copy(lab)
        assert f"{ADDRESS}:5701" in sh(lab, "carol", "systemctl is-active bm-core; ss -ltn")

    def test_daily_test_fails_for_a_dead_service_unless_that_is_ignored(self, lab):
        sh(lab, "carol", "systemctl mask --runtime bm-tika")
        result = task(lab, "carol", "spare", "--prove")
        assert result.returncode == 1 and "bm-tika.service is not running" in words(result)
        assert "mailha restore" not in words(result)
        output = succeed(lab, "carol", "spare", "--prove", "--ignore", "bm-tika.service")
        assert "has arrived through port 25" in output
        sh(lab, "carol", "systemctl unmask --runtime bm-tika")

    def test_daily_test_fails_for_a_damaged_folder(self, lab):
        node = active(lab)
        index = f"$(/usr/lib/cyrus/bin/mbpath -m user/{self.USER[0]})/cyrus.index"
        sh(lab, node, f"cp -p {index} /root; head -c 300 /dev/zero | dd of={index} conv=notrunc")
        succeed(lab, node, "spare", "--copy")  # the restore repairs what changes during a copy
        result = copy_and_prove(lab, node)
        sh(lab, node, f"cp -p /root/cyrus.index {index}")
        assert result.returncode == 1 and f"cannot read user/{self.USER[0]}" in words(result)

    def test_new_service_stays_off_after_a_power_cut_during_its_installation(self, lab):
        node = active(lab)
        sh(lab, node, NEW_SERVICES)
        succeed(lab, node, "spare", "--copy")
        finished_copies(lab)
        sh(lab, "carol", "touch /root/halt; systemd-run --collect mailha spare --prove")
        wait_for("the installation", lambda: succeeds(lab, "carol", "test -e /root/halted"))
        lab.poweroff("carol")
        lab.poweron("carol")
        wait_for("the boot", lambda: booted(lab, "carol"))
        sh(lab, "carol", "systemctl is-enabled fetcher; systemctl is-active ssh")
        assert have_run(lab) == set()

    def test_new_service_stays_off_after_the_daily_test_and_a_reboot(self, lab):
        assert "continues" in succeed(lab, "carol", "spare", "--prove")
        assert "only since its last 'mailha setup'" in succeed(lab, "carol", "spare", "--prove")
        restart(lab, "carol")
        sh(lab, "carol", "systemctl is-active bm-core; systemctl start fetcher by-hand oldfetch")
        assert have_run(lab) == set()

    def test_takeover_with_a_dead_service_serves_but_does_not_end_with_0(self, lab):
        lose_pair(lab)
        sh(lab, "carol", "systemctl mask --runtime bm-tika")
        result = task(lab, "carol", "spare", "--pair-is-gone", "--yes", f"--address={SPARE}")
        assert result.returncode == 1 and "serves only in part: bm-tika" in words(result)
        assert words(result).index("repair the folders") < words(result).index("end the isolation")
        message_arrives(lab, "in-part", *self.USER, SPARE)
        sh(lab, "carol", "systemctl unmask --runtime bm-tika")
        assert "and serves at" in succeed(lab, "carol", "spare", "--pair-is-gone", "--yes")

    def test_what_ran_on_the_pair_runs_after_the_takeover_and_a_reboot(self, lab):
        sh(lab, "carol", "rm /var/tmp/ran-*")
        restart(lab, "carol")
        expected = {"fetcher", "fetch-one", "timer", "script", "by-hand", "rc.local"}
        wait_for("the new services", lambda: have_run(lab) >= expected)
        assert have_run(lab) == expected
        message_arrives(lab, "rebooted", *self.USER, SPARE)
        assert log_in(lab, *self.USER[1:], SPARE).select("INBOX")[1] == [b"3"]
        assert "/var/spool/cyrus" in succeed(lab, "carol", "backup", "--dry-run")


class TestKopano:
    """carol is in the pair's own network."""

    PROBE, USER = ((user.email, user.login, user.password) for user in provision.USERS[:2])

    @pytest.fixture(scope="class")
    def lab(self, image):
        with kopano_site.single_server(Recipe("nftables", ("nftables",)), nodes=NODES) as lab:
            for number, node in enumerate(NODES, 11):
                sh(lab, node, f"ip address add 2001:db8::{number}/64 dev eth0 nodad")
            sh(lab, "carol", WITHOUT_KOPANO)
            make_pair(lab, self.PROBE, f"address6: {ADDRESS6}", f"more-addresses: {FURTHER}")
            sh(lab, active(lab), NAMED_ADDRESSES)
            yield lab

    def test_listeners_and_transport_at_the_floating_addresses_pass_the_daily_test(self, lab):
        assert "last restore test" in first_copy(lab)
        sh(lab, "carol", "postconf -e smtpd_banner=carol; postfix reload")
        for address in (ADDRESS, FURTHER, ADDRESS6):
            assert first_line(lab, "carol", address, 25) == "220 carol"

    def test_spare_leaves_the_addresses_to_the_living_pair(self, lab):
        node, own = active(lab), lab.plan.address("carol")
        assert first_line(lab, node, own, 22, source=ADDRESS).startswith("SSH-")
        ask = f"ip neigh flush to {ADDRESS}; ping -c 1 -W 2 {ADDRESS}"
        sh(lab, node, "echo 8 >/proc/sys/net/ipv4/conf/all/arp_ignore")
        answered = succeeds(lab, other(lab, node), ask)
        sh(lab, node, "echo 0 >/proc/sys/net/ipv4/conf/all/arp_ignore")
        assert not answered

    def test_floating_address_alone_shows_that_the_pair_still_serves(self, lab):
        sh(lab, "carol", "ip route add unreachable 192.0.2.0/28")  # the copies come from there
        result = task(lab, "carol", "spare", "--pair-is-gone", "--dry-run")
        sh(lab, "carol", "ip route flush type unreachable")
        assert result.returncode == 1 and f"of {ADDRESS} accepts" in words(result)

    def test_daily_test_passes_despite_greylisting_and_restrictions_that_need_dns(self, lab):
        node = active(lab)
        rules = "reject_rbl_client rbl.example, reject_unknown_sender_domain, "
        rules += "check_recipient_access static:{DEFER_IF_PERMIT Greylisted}"
        sh(lab, node, f"postconf -e 'smtpd_recipient_restrictions={rules}'")
        result = copy_and_prove(lab, node)
        sh(lab, node, "postconf -X smtpd_recipient_restrictions")
        assert result.returncode == 0 and "arrived through sendmail" in words(result)

    def test_daily_test_fails_for_a_dead_transport(self, lab):
        node = active(lab)
        sh(lab, node, f"postconf -e virtual_transport=lmtp:{FURTHER}:2004")
        result = copy_and_prove(lab, node)
        assert result.returncode == 1 and "a test message is deferred" in words(result)
        assert "Connection refused" in words(result)

    def test_mail_arrives_at_the_spares_own_address_and_no_test_message_survives(self, lab):
        lose_pair(lab)
        own = lab.plan.address("carol")
        sh(lab, "carol", "ip -6 address flush scope global")
        succeed(lab, "carol", "spare", "--pair-is-gone", "--yes", f"--address={own}")
        assert self.PROBE[0] not in sh(lab, "carol", "mailq")
        sh(lab, "carol", f"postconf -e virtual_transport=lmtp:{ADDRESS}:2003; postfix reload")
        message_arrives(lab, "new", *self.USER, own)

    def test_mail_still_arrives_after_a_reboot_and_a_restart_of_the_firewall(self, lab):
        own = lab.plan.address("carol")
        restart(lab, "carol")
        message_arrives(lab, "rebooted", *self.USER, own)
        sh(lab, "carol", "systemctl restart nftables")
        wait_for("the table", lambda: "mailha_lost" in sh(lab, "carol", "nft list tables"))
        message_arrives(lab, "firewall", *self.USER, own)

    def test_connection_from_the_old_address_leaves_from_the_new_one(self, lab):
        own = lab.plan.address("carol")
        with lab.network():
            server = socket.create_server((OUTSIDE, 0))
        with server:
            port = server.getsockname()[1]
            code = f"import socket; socket.create_connection({(OUTSIDE, port)}, 30, {(ADDRESS, 0)})"
            sh(lab, "carol", shlex.join(["python3", "-c", code]))
            assert server.accept()[1][0] == own
