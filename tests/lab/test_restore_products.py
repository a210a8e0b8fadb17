# SPDX-License-Identifier: GPL-2.0-or-later
"""A fresh machine gets Cyrus, or the stand-in of Kopano or BlueMind, from a live backup."""

from __future__ import annotations

import re
import shlex

import bluemind_site
import cyrus_site
import kopano_site
import pytest
from bare_machines import ADDRESS, let_in, log_in, message_arrives, set_up_unattended
from journeys import messages_to, succeed
from kept_addresses import restart
from mirrored import active
from restoring import DIRECTORY, extract, lose_everything, save
from whole_sites import sh, site

from bluemind import layout, packages
from bluemind.releases import RELEASES
from kopano import provision
from mailha.products.counters import MIN_GAP, MIN_UID_GAP
from mailserver.sites import FOR_CYRUS, INSTALL

pytestmark = [pytest.mark.weekly, pytest.mark.timeout(3600)]

CYRUS = f"""
{INSTALL} {" ".join(FOR_CYRUS.packages)}
systemctl stop cyrus-imapd postfix 'postfix@*'
echo {shlex.quote(cyrus_site.MAIN_CF)} >/etc/postfix/main.cf; postconf -F lmtp/unix/chroot=n
sed -i -E '/^\\s*(nntp|http|pop3)\\s/d' /etc/cyrus.conf
sed -i 's/^sasl_pwcheck_method:.*/& saslauthd/; $a admins: cyrus' /etc/imapd.conf
{cyrus_site.ACCOUNT}
"""

BLUEMIND_REPOSITORY = f"""
cd /{packages.CACHE}/$(cat /usr/share/bm-core/version)
{packages.INDEX}
: >/etc/apt/sources.list
echo "deb [trusted=yes] file:$PWD ./" >/etc/apt/sources.list.d/bm.list
"""

# The lab installs a stand-in on each new machine. Kopano's has no packages, so its programs stay.
WITHOUT_KOPANO = """
rm -r /etc/kopano /var/{lib,log}/kopano /etc/postfix/{main.cf,mailboxes} \\
    /etc/mysql/mariadb.conf.d/99-lab.cnf
userdel kopano
"""
WITHOUT_BLUEMIND = f"""{BLUEMIND_REPOSITORY}
dpkg --purge $(sed -n 's/^Package: //p' Packages)
rm -rf /etc/apt/sources.list.d/bm.list /etc/systemd/system/bluemind.target.* /etc/postgresql/*
"""


@pytest.fixture
def cyrus(image):
    with site("rc", FOR_CYRUS, CYRUS, disks={"full": 16}) as lab:
        yield lab


@pytest.fixture
def kopano(image):
    with kopano_site.single_server() as lab:
        yield lab


@pytest.fixture
def bluemind(image, version):
    with bluemind_site.single_server(version=version) as lab:
        for node in lab.plan.nodes:
            sh(lab, node, BLUEMIND_REPOSITORY)
        let_in(lab)
        yield lab


def back_up_and_lose_pair(lab, account, uninstall=":"):
    """Leave a fresh alice with the extracted backup. Return the Traffic from before the backup.

    account: a user's address, login and password.
    """
    assert set_up_unattended(lab).returncode == 0
    with messages_to(lab, *account) as earlier:
        earlier.flows("before the backup")
        earlier.require_all()
    with messages_to(lab, *account) as meanwhile:
        meanwhile.flows("at the start of the backup", 1)
        archive = save(lab, active(lab))
    lose_everything(lab)
    sh(lab, "alice", uninstall)
    extract(lab, "alice", archive)
    return earlier


def restore_isolated(lab, account):
    assert "warning" not in succeed(lab, "alice", "restore", DIRECTORY, "--yes")
    login = f"import imaplib; imaplib.IMAP4('127.0.0.1').login(*{account[1:]})"
    sh(lab, "alice", shlex.join(["python3", "-c", login]))


def open_and_reboot(lab, account, earlier):
    assert "warning" not in succeed(lab, "alice", "restore", "--pair-is-gone", "--yes")
    earlier.wait_for_all()
    message_arrives(lab, "restored", *account)
    restart(lab, "alice")
    earlier.wait_for_all()
    message_arrives(lab, "rebooted", *account)


def next_uid(lab, login, password):
    status = log_in(lab, login, password).status("INBOX", "(UIDNEXT)")[1][0]
    return int(re.search(rb"UIDNEXT (\d+)", status)[1])


def test_cyrus_is_restored_on_a_fresh_machine(cyrus):
    user, password = cyrus_site.USER, cyrus_site.PASSWORD
    account = (f"{user}@town.example", user, password)
    earlier = back_up_and_lose_pair(cyrus, account)
    restore_isolated(cyrus, account)
    open_and_reboot(cyrus, account, earlier)
    assert cyrus_site.has_old_mail(cyrus) and next_uid(cyrus, user, password) > MIN_UID_GAP
    log_in(cyrus, "bert", password)


def test_kopano_is_restored_on_a_fresh_machine(kopano):
    user = provision.USERS[1]
    account = (user.email, user.login, user.password)
    earlier = back_up_and_lose_pair(kopano, account, WITHOUT_KOPANO)
    restore_isolated(kopano, account)
    open_and_reboot(kopano, account, earlier)
    query = "SELECT MIN(auto_increment) FROM tables WHERE table_schema = 'kopano'"
    assert int(sh(kopano, "alice", f'mariadb information_schema -Ne "{query}"')) > MIN_GAP


@pytest.mark.parametrize("version", ["4.9.2"])
def test_bluemind_is_restored_on_a_fresh_machine(bluemind, version):
    user, files = layout.USERS[1], layout.files(RELEASES[version], ADDRESS)
    uninstall = f"{WITHOUT_BLUEMIND}cd /; rm -f {' '.join(files)}"
    account = (user.email, user.email, user.password)
    earlier = back_up_and_lose_pair(bluemind, account, uninstall)
    output = succeed(bluemind, "alice", "restore", DIRECTORY, "--yes")
    assert "load the dump of postgresql@" in output and "warning" not in output
    sh(bluemind, "alice", "systemctl is-active bm-core")  # it binds to the floating address
    open_and_reboot(bluemind, account, earlier)
    assert next_uid(bluemind, user.email, user.password) > MIN_UID_GAP
    bluemind_site.require_whole_site(bluemind, "alice")
