# SPDX-License-Identifier: GPL-2.0-or-later
"""A mail server on bob whose addresses come from systemd-networkd, and which is to keep them."""

from __future__ import annotations

import socket

from bare_machines import ADDRESS, booted
from mirrored import query
from twonode.plan import LAN, OUTSIDE_NUMBER
from waiting import PATIENCE, wait_for
from whole_sites import sh

SECOND, NEW, OUTSIDE = LAN.address(101), LAN.address(12), LAN.address(OUTSIDE_NUMBER)
BOTH = (ADDRESS, SECOND)

NETWORK_FILE = "/etc/systemd/network/lan.network"
SINK_PORT = 2525
TRANSPORTS = ("smtp", "slow", "relay")

_ROUTES = ", ".join(f"{name}.example={name}:[{OUTSIDE}]:{SINK_PORT}" for name in TRANSPORTS)

# Postfix does not start without both addresses. Only "relay" has a source address of its own.
POSTFIX = f"""
postconf -M 'slow/unix=slow unix - - y - - smtp'
postconf -P relay/unix/smtp_bind_address={SECOND}
postconf -MX smtp/inet
for service in 127.0.0.1:25 {ADDRESS}:25 {SECOND}:25 {SECOND}:587; do
    postconf -M "$service/inet=$service inet n - y - - smtpd"
done
postconf 'transport_maps = inline:{{{_ROUTES}}}'
systemctl restart postfix 'postfix@*'
"""


def configure_network(lab, *addresses):
    """Write bob's addresses for its next boot, and give its name the first one."""
    text = f"[Match]\nName={LAN.interface}\n[Network]\nLinkLocalAddressing=no\n"
    text += "".join(f"Address={ip}/{64 if ':' in ip else 24}\n" for ip in addresses)
    lab.copy_in("bob", NETWORK_FILE, f"{text}Gateway={OUTSIDE}\n".encode())
    for node in lab.plan.nodes:
        sh(lab, node, f"sed -i 's/.* bob$/{addresses[0]} bob/' /etc/hosts")


def give_old_addresses(lab, *addresses):
    """Replace the address that the lab gives to bob at each boot."""
    configure_network(lab, *addresses)
    drop_ins = "/etc/systemd/system/systemd-networkd.service.d"
    sh(lab, "bob", f"mkdir {drop_ins}")
    flush = f"[Service]\nExecStartPre=+ip address flush dev {LAN.interface} scope global\n"
    lab.copy_in("bob", f"{drop_ins}/lab.conf", flush.encode())
    sh(lab, "bob", "systemctl enable --now systemd-networkd systemd-networkd-wait-online")
    sh(lab, "bob", POSTFIX)


def restart(lab, node):
    """Restart a machine cleanly, and wait for the end of its boot."""
    lab.shutdown(node)
    lab.poweron(node)
    wait_for(f"the boot of {node}", lambda: booted(lab, node))


def holders(lab, *addresses):
    """Return the nodes that have any of the addresses."""
    script = "; ".join(f"ip -oneline address show to {ip}" for ip in addresses)
    return {node for node in lab.plan.nodes if query(lab, node, script)}


def sources(lab, node, transports=TRANSPORTS):
    """Send a message through each transport; return the address that the outside machine sees."""
    with lab.network():
        sink = socket.create_server(("", SINK_PORT), family=socket.AF_INET6, dualstack_ipv6=True)
    with sink:
        sink.settimeout(PATIENCE)
        recipients = " ".join(f"{name}@{name}.example" for name in transports)
        sh(lab, node, f"echo 'Subject: out' | sendmail {recipients}")
        return dict(_receive(sink) for _ in transports)


def _receive(sink):
    """Accept one message. Return the local part of its recipient, and the client's address."""
    connection, client = sink.accept()
    connection.settimeout(PATIENCE)
    with connection, connection.makefile() as lines:
        connection.sendall(b"220 outside\r\n")
        for line in lines:
            if line.startswith("RCPT"):
                name = line.partition("<")[2].partition("@")[0]
            elif line.startswith("DATA"):
                connection.sendall(b"354 go on\r\n")
                assert ".\n" in lines
            elif line.startswith("QUIT"):
                break
            connection.sendall(b"250 ok\r\n")
    return name, client[0].removeprefix("::ffff:")
