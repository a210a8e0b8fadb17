# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha setup` on two bare machines, one of which also has Rspamd, OpenDKIM and webmail."""

from __future__ import annotations

import http.client
import re
import sys
import urllib.parse

import pytest

from bare_machines import ADDRESS, answer, booted, drill, let_in, log_in, machines
from conftest import SUITE
from cyrus_site import ACCOUNT, MAIN_CF, PASSWORD, USER, message_arrives, site
from mailserver.recipe import MAIL
from twonode import layer
from twonode.layer import Recipe
from waiting import wait_for

pytestmark = pytest.mark.weekly

SITE = Recipe("site", (*MAIL.packages, "rspamd", "opendkim", "opendkim-tools", "apache2",
                       "libapache2-mod-php", "roundcube-core", "roundcube-sqlite3"),
              before=MAIL.before, after=MAIL.after)

DATABASE = "/var/lib/dbconfig-common/sqlite3/roundcube"

# Postfix accepts no message while a filter is down.
MILTERS = MAIN_CF + """\
smtpd_milters = unix:opendkim/opendkim.sock, inet:127.0.0.1:11332
non_smtpd_milters = $smtpd_milters
milter_default_action = tempfail
"""

# OpenDKIM's socket is in Postfix's queue directory, as Debian's opendkim.conf suggests.
COMPANIONS = r"""
install -d -o opendkim -g postfix -m 750 /var/spool/postfix/opendkim
adduser --quiet postfix opendkim
install -d -o opendkim -m 700 /etc/dkimkeys
opendkim-genkey --directory=/etc/dkimkeys --domain=town.example --selector=mail
chown opendkim /etc/dkimkeys/mail.private
cat >/etc/opendkim.conf <<END
Domain town.example
Selector mail
KeyFile /etc/dkimkeys/mail.private
Mode sv
AlwaysAddARHeader yes
UserID opendkim
UMask 007
Socket local:/var/spool/postfix/opendkim/opendkim.sock
PidFile /run/opendkim/opendkim.pid
END
mkdir -p /etc/rspamd/local.d
echo 'extended_spam_headers = true;' >/etc/rspamd/local.d/milter_headers.conf
echo 'reject = 1000; add_header = 999; greylist = 998;' >/etc/rspamd/local.d/actions.conf
echo 'dns { timeout = 0.1s; retransmits = 1; nameserver = ["127.0.0.1"]; }' \
    >/etc/rspamd/local.d/options.inc
sed -i 's/^#\( *Alias .roundcube\)/\1/' /etc/roundcube/apache.conf
place=/var/lib/dbconfig-common/sqlite3/roundcube
mkdir -p $place
python3 - <<END
import sqlite3
with open("/usr/share/roundcube/SQL/sqlite.initial.sql") as script:
    sqlite3.connect("$place/roundcube").executescript(script.read())
END
chown -R www-data $place
cat >>/etc/roundcube/config.inc.php <<END
\$config['db_dsnw'] = 'sqlite:///$place/roundcube?mode=0640';
END
export SYSTEMCTL_SKIP_SYSV=1
systemctl enable --now rspamd opendkim apache2
"""


@pytest.fixture(scope="module")
def lab(image):
    """Two machines, and on alice a mailbox, filters and a webmail."""
    packages = layer.ensure(SUITE, SITE, lambda line: print(line, file=sys.stderr))
    with machines("s", site(packages, MILTERS), disks={"mail": 512, "full": 16},
                  layers=(SITE,)) as lab:
        lab.execute("alice", ["sh", "-eux"], input=COMPANIONS, timeout=120)
        lab.execute("alice", ["sh", "-eux"], input=ACCOUNT, timeout=120)
        let_in(lab)
        yield lab


def page(lab, address, form=None, cookies=()):
    """Return a page of the webmail and its cookies."""
    class Connection(http.client.HTTPConnection):
        def connect(self):
            self.sock = lab.connect(address, 80, 30)

    connection = Connection(address, timeout=60)
    connection.request("POST" if form else "GET", "/roundcube/?_task=login",
                       urllib.parse.urlencode(form) if form else None,
                       {"Cookie": "; ".join(cookies),
                        "Content-Type": "application/x-www-form-urlencoded"})
    response = connection.getresponse()
    new_cookies = [cookie.partition(";")[0]
                   for cookie in response.headers.get_all("Set-Cookie", [])]
    return response.status, response.read().decode(), new_cookies


def log_in_to_the_webmail(lab):
    _, text, cookies = page(lab, ADDRESS)
    token = re.search(r'name="_token" value="(\w+)"', text).group(1)
    status, text, _ = page(lab, ADDRESS, {
        "_token": token, "_task": "login", "_action": "login", "_user": USER, "_pass": PASSWORD},
        cookies)
    assert status == 302, text


def first_login(lab, node):
    """Return the time of the user's first login, from the webmail's database."""
    return lab.execute(node, ["python3", "-c", f"""
import sqlite3
print(sqlite3.connect("{DATABASE}/roundcube").execute("SELECT created FROM users").fetchall())
"""], timeout=60).stdout


def headers(lab, subject):
    """Return the headers of the message with this subject."""
    client = log_in(lab, USER, PASSWORD)
    client.select("INBOX")
    number = client.search(None, "SUBJECT", subject)[1][0].split()[-1]
    return client.fetch(number, "(BODY[HEADER])")[1][0][1].decode()


def went_through_the_filters(lab, subject):
    text = headers(lab, subject)
    return "Authentication-Results:" in text and "X-Spamd-Result:" in text


def test_setup_moves_companions_without_asking_for_each(lab):
    first = answer(lab)
    wait_for("alice after the reset", lambda: booted(lab, "alice"))
    services = re.search(r"Services (.*?) (Jobs|Data) ", " ".join(first.stdout.split())).group(1)
    assert {"apache2", "opendkim", "rspamd"} <= set(re.findall(r"[\w-]+", services))
    result = answer(lab)
    assert result.returncode == 0, result.stdout
    assert not re.search(r"^\? .*(apache2|opendkim|rspamd)", first.stdout + result.stdout, re.M)
    assert " ".join(result.stdout.split()).count("is stored in the mailbox") == 2
    standby = lab.execute("bob", ["systemctl", "is-active", "apache2", "opendkim", "rspamd"],
                          timeout=60, check=False)
    assert standby.stdout.split() == ["inactive"] * 3
    check_result = lab.execute("alice", ["mailha", "check"], timeout=60, check=False)
    assert check_result.returncode == 0, check_result.stdout


def test_filters_and_webmail_work_after_failover(lab):
    message_arrives(lab, "first")
    assert went_through_the_filters(lab, "first")
    log_in_to_the_webmail(lab)
    before = first_login(lab, "alice")
    drill(lab, USER, PASSWORD)
    message_arrives(lab, "second")
    assert went_through_the_filters(lab, "second")
    log_in_to_the_webmail(lab)
    assert first_login(lab, "bob") == before
