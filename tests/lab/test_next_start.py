# SPDX-License-Identifier: GPL-2.0-or-later
"""What only a start reads. Each verdict of `mailha check` is compared with a real restart."""

import json

import pytest
from conftest import SUITE, keep
from dovecot_node import Node
from mailserver.sites import POSTFIX_OUT_UNIT

pytestmark = pytest.mark.each_debian

COLLECT = """
import json, sys
sys.path.insert(0, "/usr/lib/ocf/lib")
from mailha.check import next_start
from mailha.cluster import cib
from mailha.node.machine import Machine

next_start.TIMEOUT = 100
cluster = cib.read(Machine(), 60)
print(json.dumps([vars(found) for found in next_start.collect(Machine(), cluster, sys.argv[1:])]))
"""
UNITS = ("dovecot.service", "postfix.service", "postfix@-.service", "cron.service")

# Up to Debian 12, the restart of postfix.service does not wait for Postfix.
RESTART = {
    "postfix": "systemctl stop postfix 'postfix@*'; systemctl reset-failed; "
    "systemctl start postfix; systemctl is-system-running --wait; postfix status",
    "dovecot": "systemctl stop dovecot; systemctl reset-failed; systemctl start dovecot && "
    "doveadm service status",
}

SECOND_POSTFIX = f"""
postmulti -e init; postmulti -I postfix-out -e create; postmulti -i postfix-out -e enable
postconf -c /etc/postfix-out master_service_disable=smtp/inet
echo '2526 inet n - n - - smtpd' >>/etc/postfix-out/master.cf
systemctl start {POSTFIX_OUT_UNIT}
"""


def smtpd(name, program="smtpd"):
    return "postfix", f"echo '{name} inet n - y - - {program}' >>/etc/postfix/master.cf"


def dovecot(*lines):
    return "dovecot", "cat >>/etc/dovecot/local.conf <<'END'\n" + "\n".join(lines) + "\nEND"


def service(*lines, program="/bin/cat"):
    return dovecot("service own {", f"executable = {program}", *lines, "}")


@pytest.fixture(scope="module")
def alice(image):
    node = Node(SUITE)
    with keep(node.lab):
        node.start()
        node.sh("touch /opt/data /opt/scratch; cp -a /etc/postfix /root; systemctl start dovecot")
        yield node
        node.close()


def problems(node, *units):
    return json.loads(node.python(COLLECT, *(units or UNITS)))


def judge(node, server, change):
    """Return the problems after a change, and whether the server then starts."""
    node.sh(change)
    try:
        return problems(node), node.sh(f"({RESTART[server]}) >&2 && echo yes || :") == "yes\n"
    finally:
        node.sh(f"cp -a /root/{server} /etc; set +e; {RESTART[server]}")


@pytest.mark.parametrize(
    "edit, reason",
    [
        (smtpd("smpts"), "unknown port smpts"),
        (smtpd("192.0.2.77:2525"), "192.0.2.77 port 2525, which is not an address"),
        (smtpd("143"), "port 143, which another program uses"),
        (("postfix", "postconf mynetworks=127.0.0.1 inet_interfaces=192.0.2.77"), "192.0.2.77"),
        (service("inet_listener own {", "port = 25", "}"), "port 25, which another program uses"),
        (dovecot("listen = nowhere.invalid"), "nowhere.invalid"),
        (service(program="/opt/gone"), "/opt/gone does not exist"),
        (service("unix_listener /opt/gone/own {", "}"), "/opt/gone does not exist"),
        (service("unix_listener own {", "user = postfx", "}"), "the user postfx does not exist"),
    ],
)
def test_change_that_only_a_start_would_reject_is_named(alice, edit, reason):
    found, starts = judge(alice, *edit)
    assert not starts
    assert len(found) == 1 and found[0]["is_certain"] and reason in found[0]["reason"], found


@pytest.mark.parametrize(
    "edit",
    [
        smtpd("localhost:submissions"),
        ("postfix", f"{smtpd('smpts')[1]}; postconf master_service_disable=smpts/inet"),
        service("inet_listener own {", "port = 2345", "}"),
        dovecot(
            "protocols = imap", "service pop3-login {", "inet_listener pop3 {\nport = 25\n}\n}"
        ),
    ],
)
def test_change_that_a_start_accepts_is_not_reported(alice, edit):
    assert judge(alice, *edit) == ([], True)


def test_misspelt_program_in_master_cf_is_named(alice):
    """Postfix starts, but serves no client on that port."""
    [problem], _ = judge(alice, *smtpd("2525", program="smptd"))
    assert problem["is_certain"] and problem["reason"].endswith("/smptd does not exist")


def test_second_postfix_is_tested_with_its_own_files_and_ports(alice):
    alice.sh(SECOND_POSTFIX)
    assert alice.sh("ss -Hltn sport = 2526") and problems(alice) == []
    alice.sh("echo 'smpts inet n - n - - smtpd' >>/etc/postfix-out/master.cf")
    [problem] = problems(alice)
    alice.sh("rm /etc/postfix-out/master.cf")
    [without_file] = problems(alice, alice.sh(f"echo {POSTFIX_OUT_UNIT}").strip() + ".service")
    alice.sh(f"cp /root/postfix/master.cf /etc/postfix-out; systemctl stop {POSTFIX_OUT_UNIT}")
    alice.sh("cp -a /root/postfix /etc")
    assert "smpts" in problem["reason"] and "/etc/postfix-out/master.cf" in problem["remedy"]
    assert without_file["is_certain"] and "/etc/postfix-out/master.cf" in without_file["reason"]


def test_unit_whose_program_was_deleted_is_named(alice):
    alice.sh("cp /bin/sleep /opt/filter; systemd-run --unit=filter -p Type=exec /opt/filter 600")
    assert problems(alice, "filter.service") == []
    alice.sh("rm /opt/filter")
    [problem] = problems(alice, "filter.service")
    assert problem["is_certain"] and problem["reason"] == "/opt/filter does not exist"


FIND_SCRATCH = """
import sys
sys.path.insert(0, "/usr/lib/ocf/lib")
from mailha.check import scratch_files
from mailha.node.machine import Machine

print(*scratch_files.find(Machine(), dict.fromkeys(sys.argv[1:], "nanny.service")))
"""


def test_only_the_file_that_a_start_creates_is_scratch(alice):
    start = "doveconf -n; rm /opt/scratch; touch /opt/data /opt/scratch"
    alice.sh(f"systemd-run --unit=nanny -p Type=oneshot -p RemainAfterExit=yes sh -c '{start}'")
    found = alice.python(FIND_SCRATCH, "/opt/data", "/opt/scratch", "/opt/gone")
    assert found.split() == ["/opt/scratch"]
