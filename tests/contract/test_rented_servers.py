# SPDX-License-Identifier: GPL-2.0-or-later
"""The networks of rented servers, and the manual's command for a provider."""

import re

import pytest
from two_machines import CHECKOUT

from mailha.steps import corosync
from twonode.pair import INTERFACE

PROVIDER = """
import http.server, json, os

class Api(http.server.BaseHTTPRequestHandler):
    active = "203.0.113.11"

    def do_GET(self, code=200):
        self.send_response(code if self.headers["Authorization"] else 401)
        self.end_headers()
        self.wfile.write(json.dumps({"failover": {"active_server_ip": Api.active}}).encode())

    def do_POST(self):
        form = self.rfile.read(int(self.headers["Content-Length"])).decode()
        before, Api.active = Api.active, form.removeprefix("active_server_ip=")
        self.do_GET(409 if before == Api.active else 200)

server = http.server.socketserver.TCPServer(("127.0.0.1", 8080), Api)
os.fork() or server.serve_forever()
"""


def test_private_addresses_behind_a_gateway_are_a_link(machines):
    alice, bob = machines.hosts
    for number, (host, other) in enumerate([(alice, bob), (bob, alice)], 1):
        host.sh(f"""ip address flush dev {INTERFACE}
ip address add 10.9.9.9/32 dev {INTERFACE}; ip address add 10.{number}.0.1/24 dev {INTERFACE}
ip address add {host.address}/32 dev {INTERFACE}
ip route add {other.address} dev {INTERFACE} src {host.address}""")
    [link] = corosync.common_networks(machines.nodes)
    assert str(link) == f"the route between {alice.address} and {bob.address}"


@pytest.mark.weekly
def test_example_succeeds_if_the_address_is_already_there(machines):
    alice, manual = machines.alice, (CHECKOUT / "docs/rented.md").read_text()
    example = re.findall(r"```sh\n(.*?)```", manual, re.DOTALL)[1]
    alice.write("/root/move", re.sub(r"https://[\w.]+", "http://127.0.0.1:8080", example), 0o755)
    alice.write("/etc/provider-login", 'user = "NAME:PASSWORD"\n', 0o600)
    alice.sh('python3 -c "$1" >/dev/null 2>/root/requests', PROVIDER)
    for node in ("alice", "bob", "bob", "alice"):
        alice.node.run(["/root/move", "198.51.100.100", node])
    assert alice.read("/root/requests").count("POST") == 2
    alice.write("/etc/provider-login")
    assert not alice.node.succeeds(["/root/move", "198.51.100.100", "alice"])
