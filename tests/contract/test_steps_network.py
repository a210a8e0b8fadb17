# SPDX-License-Identifier: GPL-2.0-or-later
"""Closed ports and the DNS records of outgoing mail, with real firewalls and a real name server."""

import json
import os

import pytest
from two_machines import ADDRESS, AGENTS, LIBRARY

from mailha.check.ports import PortFacts, compare
from mailha.common import errors
from mailha.products import programs
from mailha.services import contents
from mailha.site.addresses import closed_ports, senders
from mailha.steps import private_ports
from mailha.tasks.setup.steps import baseline, incoming, ports, program_settings
from mailserver import recipe
from twonode import layer
from twonode.pair import INTERFACE, NETWORK

OFFICE = "203.0.113.0/25"
STRANGER, STRANGER6, ALICE6, BOB6 = f"{NETWORK}.77", "2001:db8::77", "2001:db8::11", "2001:db8::12"
PORTS = (25, 143, 993, 4190)
SERVICES = f"OCF_ROOT=/usr/lib/ocf OCF_RESOURCE_INSTANCE=mail_site_services {AGENTS}/site-services"


def nft(*rules):
    return "nft -f - <<END\ntable inet own { chain in {\n" + "\n".join([
        "type filter hook input priority 0; policy drop;", "iif lo accept",
        "ct state established accept", *rules, "}", "}", "END"])


def iptables(program):
    return f"""ipset -exist create office hash:net; ipset -exist add office {OFFICE}
{program} -A INPUT -m conntrack --ctstate ESTABLISHED -j ACCEPT
{program} -A INPUT -p tcp -m multiport --dports 25,993 -j ACCEPT
{program} -A INPUT -p tcp --dport 4190 -m set --match-set office src -j ACCEPT
{program} -A INPUT -p tcp -j REJECT --reject-with tcp-reset"""


FIREWALLS = {
    "nftables": nft(f"iif {INTERFACE} tcp dport {{ 25, 993 }} accept",
                    f"ip saddr {OFFICE} tcp dport 4190 accept"),
    "iptables": iptables("iptables-nft"),
    "mixed": "iptables -A INPUT -p tcp -m multiport --dports 110,143 -j DROP\n" + nft(
        "tcp dport != 4190 accept", f"ip saddr {OFFICE} accept").replace("inet own", "ip filter"),
    "legacy": iptables("iptables-legacy"),
    "ufw": f"echo IPT_SYSCTL=/dev/null >>/etc/default/ufw; ufw allow 25,993/tcp\n"
           f"ufw allow from {OFFICE} to any port 4190; ufw --force enable",
    "firewalld": f"""firewall-offline-cmd --add-service=smtp --add-service=imaps
firewall-offline-cmd --add-rich-rule \\
    'rule family=ipv4 source address={OFFICE} service name=managesieve accept'
mkdir -p /run/dbus; dbus-daemon --system >/dev/null 2>&1; firewalld >/dev/null 2>&1
until firewall-cmd --state; do :; done"""}


@pytest.fixture(scope="module")
def machine_layers():
    return [layer.ensure(os.environ.get("LAB_SUITE", "bookworm"), recipe.NETWORK, print)]


@pytest.fixture
def pair(machines):
    planned = machines.plan(directories=[])
    planned.site.contents = planned.site.contents._replace(units=[contents.SiteUnit(
        "imap.service", "", listens=[f"0.0.0.0:{port}" for port in PORTS])])
    return planned


def exposed(pair):
    return private_ports.exposed(pair, pair.active, is_single=True)


def listen(host, numbers=PORTS, prefix=""):
    host.sh(f"""{prefix} python3 -c "import os, signal, socket
servers = [socket.create_server(('', port), family=socket.AF_INET6, dualstack_ipv6=True)
           for port in {numbers}]
os.fork() or signal.pause()" >/dev/null 2>&1""")


def reached(host, source, target, numbers=(143, 993), prefix=""):
    """Return the ports that accept a connection from one address of a machine."""
    return json.loads(host.sh(f"""{prefix} python3 -c "import socket
def accepts(port):
    try:
        return socket.create_connection(('{target}', port), 2, ('{source}', 0))
    except OSError:
        return False
print(list(filter(accepts, {numbers})))" """))


def findings(machines, pair, active="bob"):
    """Return what `mailha check` says about the ports."""
    facts = {}
    for host in machines.hosts:
        host.write(contents.FILE, pair.site.contents.to_json())
        facts[host.name] = PortFacts(**json.loads(host.sh(f"""cd {LIBRARY}/..; python3 -c "
import dataclasses, json
from mailha.check.ports import Machine, collect
from mailha.services.contents import read
facts = collect(Machine(), read(Machine()), is_active={host.name == active})
print(json.dumps(dataclasses.asdict(facts)))" """)))
    return [finding.found for finding in compare(facts, [active])]


def add_addresses(host, *addresses, interface=INTERFACE):
    for address in addresses:
        suffix = "64 nodad" if ":" in address else "24"
        host.sh(f"ip address add dev {interface} {address}/{suffix}")


def add_inner_network(host, interface, network):
    """Connect a machine with the address .1 to a client with .2. Return the client's prefix."""
    host.sh(f"""unshare --net sh -c 'echo $$ >/run/{interface}; exec sleep 600' >/dev/null 2>&1 &
until [ -s /run/{interface} ]; do :; done; client=$(cat /run/{interface})
ip link add {interface} up type veth peer name client netns $client
ip address add {network}.1/24 dev {interface}
nsenter -n -t $client sh -ec 'ip link set client up; ip address add {network}.2/24 dev client
    ip route add default via {network}.1'""")
    return f"nsenter -n -t $(cat /run/{interface})"


@pytest.mark.parametrize("name", ["iptables", *(
    pytest.param(name, marks=pytest.mark.weekly)
    for name in ("mixed", "legacy", "ufw", "firewalld"))])
def test_closed_ports_are_found_with_any_firewall(machines, pair, name):
    machines.alice.sh(FIREWALLS[name])
    assert exposed(pair) == {pair.standby: {"143": [], "4190": [OFFICE]}}


@pytest.mark.weekly
def test_backup_keeps_the_ipv6_clients_of_a_closed_port(machines):
    office6, address6 = "2001:db8:7::/48", "2001:db8:1::100"
    machines.alice.sh(f"ip address add 2001:db8:1::11/64 dev {INTERFACE} nodad")
    machines.alice.sh(nft("meta l4proto icmpv6 accept", "tcp dport { 25, 993 } accept",
                          f"ip saddr {OFFICE} tcp dport 4190 accept",
                          f"ip6 saddr {office6} tcp dport 4190 accept"))
    found = machines.alice.sh(f"""cd {LIBRARY}/..; python3 -c "
from mailha.steps.private_ports import Machine, find, firewall
print(find(Machine(), firewall.read(Machine()), {[ADDRESS, address6]}, {PORTS}))" """)
    assert found == str({"143": [], "4190": [office6, OFFICE]})


def test_standby_does_not_open_a_port_that_the_single_server_closes(machines, pair):
    alice, bob = machines.hosts
    alice.sh(nft("meta l4proto icmpv6 accept", "tcp dport { 25, 993 } accept"))
    add_addresses(alice, ALICE6)
    add_addresses(bob, BOB6)
    rules = alice.sh("nft list ruleset")
    for host in machines.hosts:
        listen(host)
    assert f"alice closes ports 143, 4190 at {ADDRESS}, but bob does not" \
        in ports.CompareFirewalls(pair, may_close=False).apply()
    assert bob.read(closed_ports.FILE) is None

    assert ports.CompareFirewalls(pair, may_close=True).apply() \
        == f"bob closes ports 143, 4190 at all its addresses: see {closed_ports.FILE} there"
    assert (alice.sh("nft list ruleset"), alice.read(closed_ports.FILE)) == (rules, None)
    bob.write(contents.FILE, pair.site.contents.to_json())
    bob.sh(f"nft flush ruleset; ip address add {ADDRESS}/24 dev {INTERFACE}; {SERVICES} start")
    assert findings(machines, pair) == []
    add_addresses(alice, STRANGER, STRANGER6)
    for node, stranger, target in ((alice.address, STRANGER, ADDRESS), (ALICE6, STRANGER6, BOB6),
                                   (alice.address, STRANGER, bob.address)):
        assert reached(alice, node, target) == [143, 993]
        assert reached(alice, stranger, target) == [993]
    assert reached(bob, "::1", "::1") == reached(bob, ADDRESS, bob.address) == [143, 993]

    bob.write(closed_ports.FILE, closed_ports.file_text({"143": [f"{NETWORK}.64/26"]}))
    assert "is in effect" in bob.sh("mailha setup --load-ports")
    assert reached(alice, STRANGER, ADDRESS) == [143, 993]

    bob.write(closed_ports.FILE, closed_ports.file_text({"imap": []}))
    assert "line 5 of" in bob.sh(f"{SERVICES} start 2>&1")
    assert "dport" in bob.sh(f"{SERVICES} stop; nft list ruleset")
    assert bob.node.call(ports.remove) and bob.read(closed_ports.FILE) is None
    assert bob.sh("nft list ruleset") == ""


def test_port_that_is_closed_only_for_ipv6_stays_so(machines, pair):
    alice, bob = machines.hosts
    add_addresses(alice, ALICE6)
    add_addresses(bob, BOB6)
    alice.sh("ip6tables -A INPUT -p tcp --dport 143 -j DROP")
    listen(bob)
    assert findings(machines, pair) == [f"alice closes port 143, but bob leaves it open at {BOB6}"]
    ports.CompareFirewalls(pair, may_close=True).apply()
    assert findings(machines, pair) == []
    add_addresses(alice, STRANGER, STRANGER6)
    assert reached(alice, STRANGER, bob.address) == [143, 993]
    assert reached(alice, STRANGER6, BOB6) == [993]


def test_list_never_locks_out_ssh_or_the_other_node(machines, pair):
    alice, bob = machines.hosts
    add_addresses(alice, STRANGER)
    listen(bob, (143, 2222))
    bob.write("/etc/ssh/sshd_config.d/own.conf", "Port 2222\n")
    bob.write("/etc/corosync/corosync.conf", f"node {{\n  ring0_addr: {alice.address}\n}}\n")
    bob.write(contents.FILE, pair.site.contents.to_json())
    bob.sh(f"printf '22\\n143\\n2222\\n' >{closed_ports.FILE}; mailha setup --load-ports")
    assert reached(alice, STRANGER, bob.address, (22, 143, 2222)) == [22, 2222]
    assert reached(alice, alice.address, bob.address, (143,)) == [143]


def test_running_pair_closes_each_address_and_keeps_the_clients_of_a_vpn(
        machines, pair, monkeypatch):
    alice, bob = machines.hosts
    monkeypatch.setattr(private_ports.ClosePorts, "_original", lambda step: pair.active)
    add_inner_network(alice, "vpn0", "10.8.0")
    vpn, guest = add_inner_network(bob, "tun7", "10.8.0"), add_inner_network(bob, "gst0", "10.9.0")
    alice.sh(nft("iifname vpn0 accept", "tcp dport != 143 accept"))
    listen(bob)
    # The list and the table of release 1.5.0.
    bob.write(closed_ports.FILE, f"* {alice.address} {bob.address}\n143\n")
    bob.sh(f"""nft 'table inet mailha {{ chain closed_ports {{
type filter hook prerouting priority -140; ip daddr {ADDRESS} tcp dport 143 drop; }}; }}'""")
    assert findings(machines, pair) == [
        f"bob leaves port 143 open at {bob.address}, 10.8.0.1 and 10.9.0.1, in spite of "
        f"{closed_ports.FILE}"]

    bob.sh(f"{SERVICES} start")
    assert reached(bob, "10.8.0.2", "10.8.0.1", prefix=vpn) == [143, 993]
    assert "open at 10.8.0.1 and 10.9.0.1" in findings(machines, pair)[0]

    private_ports.ClosePorts(pair).apply()
    assert (findings(machines, pair), alice.read(closed_ports.FILE)) == ([], None)
    assert reached(bob, "10.8.0.2", "10.8.0.1", prefix=vpn) == [143, 993]
    assert reached(bob, "10.9.0.2", "10.9.0.1", prefix=guest) == [993]
    listed = bob.read(closed_ports.FILE)
    private_ports.ClosePorts(pair).apply()
    assert bob.read(closed_ports.FILE) == listed


def test_firewall_of_the_standby_never_closes_a_mail_port_on_the_active_node(
        machines, pair, monkeypatch):
    monkeypatch.setattr(private_ports.ClosePorts, "_original", lambda step: pair.standby)
    unit = pair.site.contents.units[0]
    pair.site.contents.units[0] = unit._replace(listens=[*unit.listens, "0.0.0.0:6379"])
    machines.bob.sh(nft("tcp dport { 22, 25, 143, 4190 } accept"))
    assert "alice closes port 6379 at" in private_ports.ClosePorts(pair).apply()


def test_replaced_node_closes_what_the_remaining_one_does(machines, pair):
    machines.alice.sh(FIREWALLS["nftables"])
    private_ports.ClosePorts(pair, is_new_standby=True).apply()
    assert machines.bob.read(closed_ports.FILE).endswith(f"\n143\n4190 {OFFICE}\n")


PUBLISH = """sysctl -qw net.ipv4.ip_forward=1
iptables -t nat -N DOCKER; iptables -N DOCKER-USER; iptables -P FORWARD DROP
iptables -t nat -A PREROUTING -m addrtype --dst-type LOCAL -j DOCKER
iptables -A FORWARD -j DOCKER-USER; iptables -A FORWARD -i br-mail -j ACCEPT
for port in 25 143 993 4190; do
    iptables -t nat -A DOCKER ! -i br-mail -p tcp --dport $port -j DNAT --to 172.22.1.2:1$port
    iptables -A FORWARD -d 172.22.1.2 -o br-mail -p tcp --dport 1$port -j ACCEPT
done
"""


def test_port_that_docker_publishes_stays_closed(machines, pair):
    alice, bob = machines.hosts
    unit = pair.site.contents.units[0]
    pair.site.contents.units[0] = unit._replace(name="docker.service", part=contents.MAILSERVER)
    for host in machines.hosts:
        container = add_inner_network(host, "br-mail", "172.22.1")
        listen(host, (1143, 1993), container)
        host.sh(PUBLISH)
    alice.sh("iptables -A INPUT -p tcp -m multiport --dports 143,993 -j DROP")
    add_addresses(alice, ALICE6)
    alice.sh("""nft 'table inet mailha_docker { chain no_proxy {
type filter hook input priority -1; tcp dport 993 reject with tcp reset; }; }'""")
    assert exposed(pair) == {}, "Docker's ports bypass INPUT, and each node guards its proxy"

    alice.sh("iptables -A DOCKER-USER -p tcp -m conntrack --ctorigdstport 143 -j DROP")
    listen(alice)
    assert findings(machines, pair, "alice") \
        == [f"alice closes port 143 at {ADDRESS}, but bob does not"]
    ports.CompareFirewalls(pair, may_close=True).apply()
    assert findings(machines, pair, "alice") == findings(machines, pair, "bob") == []
    add_addresses(alice, STRANGER)
    assert reached(alice, STRANGER, bob.address) == [993]

    alice.sh("iptables -F FORWARD")
    with pytest.raises(errors.Failed, match="no stranger"):
        exposed(pair)


def test_name_server_cannot_connect_to_a_rehearsal(machines, pair):
    alice, bob = machines.hosts
    server, server6, bob6 = f"{NETWORK}.77", "2001:db8::77", "2001:db8::12"
    for host, addresses in ((alice, (server, server6)), (bob, (ADDRESS, bob6))):
        host.sh(f"""ip address add {addresses[0]}/24 dev {INTERFACE}
ip address add {addresses[1]}/64 dev {INTERFACE} nodad
python3 -c "import os, signal, socket
servers = [socket.create_server(('', port), family=socket.AF_INET6, dualstack_ipv6=True)
           for port in (25, 2224, 8025)]
os.fork() or signal.pause()" >/dev/null 2>&1""")
    for public, inside in ((2525, 25), (4190, 8025)):       # as a firewall does, and as Docker does
        bob.sh(f"iptables -t nat -A PREROUTING -p tcp --dport {public} -j REDIRECT --to {inside}")

    def connects(host, source, target, seconds=60):
        return host.node.succeeds(["python3", "-c", "import socket; "
                                   f"socket.create_connection({target}, {seconds}, {source, 0})"])

    ways_in = [(server, (ADDRESS, 25)), (server, (bob.address, 2525)),
               (server, (bob.address, 4190)), (server6, (bob6, 25))]
    findings = baseline.RehearsalResults(nodes=[alice.address, bob.address], servers=[server],
                                         networks=["172.18.0.0/16", "fd00::/64"])
    incoming.PrepareLockout(bob.node, pair, findings).apply()
    assert all(connects(alice, *way) for way in ways_in)

    incoming.close(bob.node, pair.site.contents, findings)
    assert not any(connects(alice, *way, seconds=0.3) for way in ways_in)
    assert connects(alice, alice.address, (ADDRESS, 25)) and connects(bob, "::1", ("::1", 25))
    assert connects(alice, server, (bob.address, 2224)) and connects(bob, ADDRESS, (server, 25))

    for node in pair.nodes:
        incoming.reopen(node)
    assert all(connects(alice, *way) for way in ways_in)


def test_no_client_of_today_is_locked_out(machines, pair):
    alice, bob = machines.hosts
    alice.sh(f"ip address add 2001:db8::11/64 dev {INTERFACE} nodad\n" + nft(
        f"ip saddr {bob.address} accept", "tcp dport 993 accept",
        "ip saddr 192.0.2.4-192.0.2.6 tcp dport { 25, 143 } accept",
        "ip6 saddr 2001:db8:7::/48 tcp dport 143 accept", "ip6 version 6 tcp dport 4190 accept"))
    found = exposed(pair)[pair.standby]
    assert {port: set(networks) for port, networks in found.items()} == {
        "143": {"192.0.2.4/31", "192.0.2.6/32", f"{bob.address}/32", "2001:db8:7::/48"},
        "4190": {f"{bob.address}/32", "::/0"}}

    alice.sh("nft flush ruleset\n" + nft("limit rate 1/minute burst 2 packets accept"))
    with pytest.raises(errors.Failed, match="limit the rate"):
        ports.CompareFirewalls(pair, may_close=True).apply()
    with pytest.raises(errors.Failed, match="limit the rate.*same rules"):
        private_ports.ClosePorts(pair, is_new_standby=True).apply()
    assert bob.read(closed_ports.FILE) is None
    bob.sh(alice.sh("echo 'nft -f - <<END'; nft list ruleset; echo END"))
    assert "warning" in private_ports.ClosePorts(pair, is_new_standby=True).apply()


def test_mail_does_not_leave_from_an_unchecked_address(machines, pair):
    alice, old, new = machines.alice, "192.0.2.11", "192.0.2.100"
    pair.site.address.resource.parameters["ip"] = new
    alice.sh(f"ip address add {old}/24 dev {INTERFACE}; ip route add default via 192.0.2.1")
    alice.write("/etc/resolv.conf", "nameserver 127.0.0.1\n")
    alice.write("/etc/hosts", f"127.0.0.1 localhost\n{new} mx.shop.example\n")
    alice.write("/etc/postfix/main.cf", "myhostname = mx.shop.example\ninet_protocols = all\n")
    alice.sh(f"ip address add 2001:db8::11/64 dev {INTERFACE} nodad")

    def remarks(*sources):
        return alice.node.call(senders.remarks_before_binding, sources=sources)

    assert remarks(new) == ["note: the DNS records for outgoing mail were not fully checked: "
                            "the name server gives no answer"]
    alice.sh(f"""dnsmasq --no-resolv --no-hosts --local=/#/ --listen-address=127.0.0.1 \\
        --user=root --host-record=mx.shop.example,{old},2001:db8::11 \\
        --host-record=mx.shop.example,192.0.2.80 \\
        --ptr-record=81.2.0.192.in-addr.arpa,mx.shop.example \\
        --txt-record='shop.example,v=spf1 a:mx.shop.example -all'""")
    assert remarks("192.0.2.80", "2001:db8::11") == []
    forward, ipv6, private = remarks("192.0.2.81", "2001:db8::12", "10.0.0.5")
    assert "192.0.2.81 is not in the forward record" in forward
    assert "unlike 2001:db8::11, the source address 2001:db8::12 has no PTR record" in ipv6
    assert private.startswith("note:") and "10.0.0.5 is a private address" in private

    # An MTA without a source address, and records only for the floating address.
    alice.write(contents.FILE, pair.site.contents._replace(address="192.0.2.80").to_json())
    unbound = f"""cd {LIBRARY}/..; python3 -c "from mailha.check import senders
print(senders.notes(senders.Machine(), ['192.0.2.12']))" """
    assert "unlike 192.0.2.80, the source address 192.0.2.12 has no PTR" in alice.sh(unbound)
    assert alice.sh(f"postconf -e smtp_bind_address=192.0.2.80; {unbound}") == "[]"
    alice.sh("postconf -X smtp_bind_address")

    loss = f"{new} has no PTR record and is not permitted by the SPF record of shop.example"
    assert loss in program_settings.configure(pair, [programs.POSTFIX])
    check = f"""cd {LIBRARY}/..; python3 $options -c "from mailha.check import senders
for finding in senders.notes(senders.Machine(), ['{old}']):
    print(finding.level, finding.check, finding.found)" """
    assert alice.sh(f"options=; {check}") \
        == f"note sender-dns unlike {old}, the source address {loss}"
    without_libraries = alice.sh(f"options=-S; {check}")
    assert "has no PTR record\nnote sender-dns-unknown" in without_libraries
    assert alice.sh(f"postconf -e relayhost=relay.example; options=; {check}") == ""
