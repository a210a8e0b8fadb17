# SPDX-License-Identifier: GPL-2.0-or-later
"""The manual's three ways lead from working servers to a cluster that reports its failures."""

import contextlib
import json
import re

import bluemind_site
import pytest
from alert_relay import AlertRelay
from bare_machines import ADDRESS, MAKE_MAILBOX, log_in, machines, message_arrives
from bluemind.layout import USERS as BLUEMIND_USERS
from bluemind.provision import Provision
from bluemind.releases import COMPANIONS
from kopano import provision as kopano_provision
from kopano import single
from labs import SUITE
from mailserver.recipe import MAIL, POSTFIX
from manual_reader import LONG, NETWORK_CONFIGURATION, Reader
from twonode import image as images
from twonode import layer
from twonode.plan import LAN
from waiting import wait_for
from whole_sites import check, sh

pytestmark = [pytest.mark.weekly, pytest.mark.timeout(3600)]

SECOND_ADDRESS = "198.51.100.101"

FLOATING_ADDRESS_AT_BOOT = f"""\
[Unit]
Before=basic.target
DefaultDependencies=no
[Service]
Type=oneshot
ExecStart=/bin/ip address add {ADDRESS}/24 dev eth0
[Install]
WantedBy=basic.target
"""

# A stand-in for kopano-search: only its name, its socket and its index directory are Kopano's.
SEARCH = """
cat >/usr/sbin/kopano-search <<'END'
#!/usr/bin/python3
import os, pathlib, socket
os.makedirs("/var/lib/kopano/search", exist_ok=True)
pathlib.Path("/run/kopano/search.sock").unlink(missing_ok=True)
server = socket.socket(socket.AF_UNIX)
server.bind("/run/kopano/search.sock")
server.listen()
while True:
    server.accept()[0].close()
END
chmod +x /usr/sbin/kopano-search
touch /etc/kopano/search.cfg
sed s/monitor/search/ /lib/systemd/system/kopano-monitor.service \\
    >/lib/systemd/system/kopano-search.service
SYSTEMCTL_SKIP_SYSV=1 systemctl enable --now kopano-search apache2 postfix
"""

CYRUS = """
sed -i -E '/^\\s*(nntp|http)\\s/d
    s/^SERVICES .*/&\\n\\tlmtp cmd="lmtpd -a" listen="24" prefork=0/' /etc/cyrus.conf
echo 'admins: cyrus' >>/etc/imapd.conf
touch /etc/postfix/main.cf; cp /usr/share/postfix/master.cf.dist /etc/postfix/master.cf
for user in cyrus {user} probe; do echo s3cret | saslpasswd2 -p -c $user; done
chown cyrus:mail /etc/sasldb2
SYSTEMCTL_SKIP_SYSV=1 systemctl enable --now cyrus-imapd
"""


@contextlib.contextmanager
def followed(lab, way, tool, values, test_mailbox):
    """Follow a way, and then cut the power of bob, which must cause an alert."""
    with AlertRelay(lab) as relay:
        watch = {"alert-to": "admin@example.net", "alert-relay": relay.address, **test_mailbox}
        reader = Reader(lab, values, watch)
        reader.follow(way, tool)
        assert len([subject for subject in relay.subjects() if "test" in subject]) == 2
        yield reader
        reader.wait_for_takeover("alice")
        before = len(relay.messages)
        lab.poweroff("bob")
        wait_for(
            "an alert about bob",
            lambda: any("bob" in subject for subject in relay.subjects()[before:]),
            timeout=LONG,
        )
        print(*relay.subjects(), sep="\n")


def findings(lab):
    """Return all findings, except the notes about the lab: its BMCs, and its slow CPU."""
    found = json.loads(check(lab, "bob", "--json").stdout)["findings"]
    assert {finding["level"] for finding in found} == {"note"}, found
    about_lab = re.compile("its BMC lose power|ended the simulation early")
    others = [finding for finding in found if not about_lab.search(finding["found"])]
    return {finding["check"]: finding["found"] for finding in others}


def append(lab, user, password, address):
    client = log_in(lab, user, password, address)
    assert client.append("INBOX", None, None, b"Subject: from before\r\n\r\nx\r\n")[0] == "OK"


def has_old_mail(lab, user, password, address=ADDRESS):
    client = log_in(lab, user, password, address)
    client.select("INBOX")
    return client.search(None, "SUBJECT", "before")[1] != [b""]


def eventually(action):
    """Repeat an action until the server is there."""

    def works():
        with contextlib.suppress(OSError):
            return action() is not False

    wait_for("the mail server", works, timeout=LONG)


def test_kopano(image):
    user, probe = kopano_provision.USERS[:2]
    disks = {"kopano": 256, "mysql": 512}
    with machines("hk", single.provisioner(SUITE), disks=disks, layers=(POSTFIX,)) as lab:
        sh(lab, "bob", single.SCRIPT)
        for node in lab.plan.nodes:
            sh(lab, node, SEARCH)
        sh(lab, "bob", "postconf -e minimal_backoff_time=20s")
        account = (user.email, user.login, user.password)
        eventually(lambda: message_arrives(lab, "before", *account, lab.plan.address("bob", LAN)))
        values = {
            "floating-address": ADDRESS,
            "mysql-address": SECOND_ADDRESS,
            "mysql-disk": "/dev/san-mysql",
            "kopano-disk": "/dev/san-kopano",
            "mysql-password": "a new one",
        }
        mailbox = {
            "test-mailbox": probe.email,
            "test-user": probe.login,
            "test-password": probe.password,
        }
        with followed(lab, "Kopano", "pcs", values, mailbox) as reader:
            # The page explains that Postfix's queue stays on its node.
            assert set(findings(lab)) == {"postfix"}
            own = sh(lab, "alice", "postconf -h virtual_mailbox_maps minimal_backoff_time")
            assert own.split() == ["texthash:/etc/postfix/mailboxes", "20s"]
            for part in ("cluster", "kopano"):
                again = reader.type("alice", f"cluster/scripts/apply_files.py {part}")
                assert re.search(r"(?m)^0 of \d+ files were changed", again)
            assert sh(lab, "bob", "systemctl is-active kopano-search") == "active"
        eventually(lambda: has_old_mail(lab, user.login, user.password))
        eventually(lambda: message_arrives(lab, "after", *account, ADDRESS))


def test_bluemind_5(image):
    user, probe = BLUEMIND_USERS[:2]
    provision = Provision("5.1.0")

    def install(node, disk):
        provision.node(disk, images.place(SUITE), [layer.place(SUITE, MAIL)])

    layers = (MAIL, bluemind_site.IPTABLES)
    with machines("hb", install, disks={"bluemind": 1024}, layers=layers) as lab:
        provision.fill(lab.execute, "bob")
        sh(lab, "bob", bluemind_site.INSTALLED)
        sh(lab, "alice", bluemind_site.NEW)
        sh(lab, "alice", f"systemctl enable --now {' '.join(COMPANIONS.values())}")
        lab.copy_in("bob", NETWORK_CONFIGURATION, FLOATING_ADDRESS_AT_BOOT.encode())
        sh(lab, "bob", "systemctl enable --now second-address; systemctl start default.target")
        account = (user.email, user.email, user.password)
        eventually(lambda: message_arrives(lab, "before", *account))
        values = {"floating-address": ADDRESS, "bluemind-disk": "/dev/san-bluemind"}
        mailbox = {"test-mailbox": probe.email, "test-password": probe.password}
        with followed(lab, "BlueMind 5", "pcs", values, mailbox):
            assert findings(lab) == {}
        eventually(lambda: has_old_mail(lab, user.email, user.password))
        eventually(lambda: message_arrives(lab, "after", *account))


@pytest.mark.parametrize("tool", ["pcs", "crmsh"])
def test_cyrus_buddies(image, tool):
    users = {"alice": ("anna", ADDRESS), "bob": ("bert", SECOND_ADDRESS)}
    disks = {"server1": 128, "server2": 128}
    with machines("hc", lambda node, disk: None, disks=disks, layers=(MAIL,)) as lab:
        for node, (user, _) in users.items():
            sh(lab, node, CYRUS.format(user=user))
            for name in (user, "probe"):
                script = MAKE_MAILBOX.format(user=name, password="s3cret")
                lab.execute(node, ["python3", "-c", script], timeout=120)
            append(lab, user, "s3cret", lab.plan.address(node, LAN))
        values = {
            "server1-address": ADDRESS,
            "server1-disk": "/dev/san-server1",
            "server2-address": SECOND_ADDRESS,
            "server2-disk": "/dev/san-server2",
        }
        mailbox = {"test-mailbox": "probe@bob", "test-user": "probe", "test-password": "s3cret"}
        with followed(lab, "several Cyrus servers", tool, values, mailbox):
            assert findings(lab) == {}
        for user, address in users.values():
            eventually(lambda: has_old_mail(lab, user, "s3cret", address))
