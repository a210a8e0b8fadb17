# SPDX-License-Identifier: GPL-2.0-or-later
"""The standby's test of the ports, and the test of the next start, with the real programs."""

from __future__ import annotations

import json
import shlex
import sys

import pytest
from conftest import SUITE
from probed_site import ADDRESS, ADDRESS6, LOG, ProbedSite
from waiting import wait_for

from mailha.node import editing
from mailha.products import programs
from mailserver.recipe import GUARDED_DOVECOT
from twonode import layer
from twonode.bare import BareSandbox

pytestmark = pytest.mark.weekly

STANDBY, STANDBY6 = "192.0.2.2", "2001:db8:1::2"
PORTS = (25, 110, 143, 465, 587, 993, 995, 4190)
JAILS = ("postfix", "dovecot")

NETWORK = f"""
ip netns add standby; ip link add cable type veth peer name eth0 netns standby
ip address add 192.0.2.1/24 dev cable; ip address add 2001:db8:1::1/64 dev cable nodad
ip link set cable up
printf '%s\\n' 'link set eth0 up' 'address add {STANDBY}/24 dev eth0' \\
    'address add {STANDBY6}/64 dev eth0 nodad' 'route add {ADDRESS} via 192.0.2.1' \\
    'route add {ADDRESS6} via 2001:db8:1::1' | nsenter --net=/run/netns/standby ip -batch -
"""
FAIL2BAN = f"""
printf '%s\\n' '[DEFAULT]' 'banaction = dummy' 'maxretry = 1' '[sshd]' 'enabled = false' \\
    >/etc/fail2ban/jail.local
printf '[%s]\\nenabled = true\\nbackend = polling\\nlogpath = {LOG}\\nfilter = %s\\n' \\
    postfix 'postfix[mode=aggressive]' dovecot 'dovecot[mode=aggressive]' >>/etc/fail2ban/jail.local
mkdir -p /run/fail2ban; fail2ban-client start </dev/null >/dev/null 2>&1
"""
POSTSCREEN = """
postconf -M 'smtp/inet=smtp inet n - y - 1 postscreen' 'smtpd/pass=smtpd pass - - n - - smtpd'
postconf postscreen_cache_map= postscreen_greet_action=enforce
"""
LOOK = f"""
from mailha.node.machine import Machine
from mailha.site.model.mail_service import MailService
from mailha.site.observe import reach, routed

routed.TEST_PORTS, MailService.addresses = {PORTS}, ["{ADDRESS}", "{ADDRESS6}"]
for _ in range(10):
    result = reach.test(Machine(), MailService("", "", [], "", [], True), "bob")
print(sum(not path.failures for path in result.paths.values()), len(result.served))
"""
CONNECT = f"""
import socket
for port in 25, 143, 587:
    socket.create_connection(("{ADDRESS}", port)).recv(999)
"""
# The sandbox has neither systemd nor Pacemaker.
NEXT_START = """
import json
from mailha.check import next_start
from mailha.cluster import cib
from mailha.node.machine import Machine
from mailha.node.systemd import Unit

machine, next_start.TIMEOUT = Machine(), 100
machine.systemd.running = next_start.records.is_active = lambda *_: True
machine.systemd.units = lambda names, **_: {n: Unit(n, "loaded", "active", "") for n in names}
machine.cgroups.processes = lambda group: []
cluster = cib.parse(b'''<cib><configuration><nodes><node id="1" uname="alice"/></nodes><resources>
<primitive id="imap" class="ocf" provider="mailha" type="dovecot"><instance_attributes id="a">
<nvpair id="b" name="require_mount" value="false"/></instance_attributes></primitive>
</resources></configuration></cib>''')
units = ["dovecot.service", "postfix.service", "opendkim.service"]
print(json.dumps([vars(problem) for problem in next_start.collect(machine, cluster, units)]))
"""


@pytest.fixture(scope="module")
def site(image):
    software = layer.ensure(SUITE, GUARDED_DOVECOT, lambda line: print(line, file=sys.stderr))
    with BareSandbox(image, layers=[software]) as sandbox:
        started = ProbedSite(sandbox, software)
        started.change_postfix(POSTSCREEN)
        started.sh(NETWORK + FAIL2BAN)
        yield started


def python(site, code, on_standby=False):
    enter = "nsenter --net=/run/netns/standby" if on_standby else ""
    return site.sh(f"PYTHONPATH=/opt/lib {enter} python3 -c {shlex.quote(code)}")


def bans(site):
    return site.sh("fail2ban-client banned").count(STANDBY)


def test_look_from_the_standby_is_not_logged_whereas_a_plain_connection_is_banned(site):
    assert python(site, LOOK, on_standby=True) == f"{2 * len(PORTS)} 0"
    assert python(site, LOOK) == f"0 {2 * len(PORTS)}"
    python(site, CONNECT)
    wait_for("the log of a later client", lambda: f"rip={ADDRESS}" in site.log())
    assert STANDBY not in site.log() and STANDBY6 not in site.log() and not bans(site)
    assert "unknown[unknown]" not in site.log()
    python(site, CONNECT, on_standby=True)
    wait_for("a ban in each jail", lambda: bans(site) == len(JAILS))
    assert f"CONNECT from [{STANDBY}]" in site.log(), "postscreen has answered"
    site.sh(f"fail2ban-client unban {STANDBY}")
    assert not bans(site)


def fail2ban_script(site, text):
    script = editing.shell_function() + programs.CONFIGURE_VARIABLES + text
    return site.sh(shlex.join(["sh", "-euc", script, "sh", ADDRESS, f"192.0.2.1 {STANDBY}"]))


def test_setup_adds_the_nodes_to_each_jail_and_keeps_the_administrators_addresses(site):
    own, row = "/etc/fail2ban/jail.d/own.conf", programs.FAIL2BAN
    site.sh(f"printf '[DEFAULT]\nignoreip = ::1 192.0.2.0/24\n' >{own}")
    assert "ignoreip" not in fail2ban_script(site, row.inspect)
    site.sh(f"printf '[dovecot]\nignoreip=192.0.2.22 ; office\n  10.0.0.0/8\n' >{own}")
    assert f"{own}:ignoreip={STANDBY}" in fail2ban_script(site, row.inspect)
    fail2ban_script(site, row.configure + row.reload)
    assert not fail2ban_script(site, row.inspect)
    for jail, kept in ("postfix", []), ("dovecot", ["192.0.2.22", "10.0.0.0/8"]):
        ignored = site.sh(f"fail2ban-client get {jail} ignoreip").split()
        assert {"192.0.2.1", STANDBY, *kept} <= set(ignored)
    python(site, CONNECT, on_standby=True)
    wait_for("fail2ban", lambda: f"Ignore {STANDBY} by ip" in site.sh("cat /var/log/fail2ban.log"))


@pytest.mark.parametrize(
    "file, text, place",
    [
        ("/etc/dovecot/local.conf", "!include /etc/club.conf", "/etc/dovecot/local.conf"),
        ("/etc/dovecot/private/dovecot.key", "", "/etc/dovecot/private/dovecot.key"),
        ("/etc/opendkim.conf", "OversignHeader From", "/etc/opendkim.conf, line 1"),
        ("/etc/postfix/master.cf", "smtp inet n", "/etc/postfix/master.cf, line 1"),
    ],
)
def test_file_that_would_stop_the_next_start_is_named(site, file, text, place):
    site.sh(f"cp {file} /opt/saved; echo '{text}' >{file}")
    problems = json.loads(python(site, NEXT_START))
    site.sh(f"cat /opt/saved >{file}")
    assert len(problems) == 1 and problems[0]["is_certain"] and place in problems[0]["reason"]
    assert python(site, NEXT_START) == "[]"
