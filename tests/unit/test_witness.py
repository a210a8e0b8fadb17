# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha witness` on the third machine."""

from __future__ import annotations

import base64
from types import SimpleNamespace

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import rsa

from mailha.common import errors
from mailha.node.files import Files
from mailha.node.machine import Clock
from mailha.tasks.witness import plan as witness

NODES = ["alice=192.0.2.11", "bob=192.0.2.12"]
KEY = "ssh-ed25519 AAAA"


@pytest.fixture
def machine(tmp_path):
    for directory in ("root", "var/lib", witness.DATABASE[1:]):
        (tmp_path / directory).mkdir(parents=True)
    return SimpleNamespace(files=Files(str(tmp_path)), clock=Clock(),
                           sockets=SimpleNamespace(local_addresses=lambda: {"192.0.2.13"}))


def test_a_node_of_the_pair_is_refused(machine):
    with pytest.raises(errors.Failed, match="this machine is bob, a node of the pair"):
        witness.require_possible(machine, "mail", [NODES[0], "bob=192.0.2.13"])


def test_a_second_cluster_needs_another_name(machine):
    witness.admit(machine, "mail", NODES, KEY, "/usr/sbin/mailha")
    witness.require_possible(machine, "mail", NODES[::-1])
    others = ["alice=192.0.2.21", "bob=192.0.2.22"]
    witness.require_possible(machine, "mail-2", others)
    with pytest.raises(errors.Failed, match="another cluster with the name 'mail' .alice=192"):
        witness.require_possible(machine, "mail", others)


def test_manually_added_cluster_keeps_its_name(machine):
    machine.files.write_atomic(f"{witness.DATABASE}/cluster-mail.crt", b"")
    with pytest.raises(errors.Failed, match="another cluster with the name 'mail'"):
        witness.require_possible(machine, "mail", NODES)


def test_each_cluster_has_one_key_with_a_forced_command(machine):
    for cluster, key in ("mail", f"{KEY}1"), ("mail-2", f"{KEY}2"), ("mail", f"{KEY}3"):
        witness.admit(machine, cluster, NODES, key, "/root/my clone/bin/mailha")
    second, first = machine.files.read("/root/.ssh/authorized_keys").decode().splitlines()
    assert first.startswith('restrict,expiry-time="') and f"{KEY}2" in second
    assert f"""command="'/root/my clone/bin/mailha' witness --serve mail" {KEY}3 """ in first


def test_only_a_request_with_the_cluster_name_is_signed(machine):
    key = rsa.generate_private_key(65537, 2048)

    def request(*names):
        return x509.CertificateSigningRequestBuilder().subject_name(x509.Name([
            x509.NameAttribute(x509.NameOID.COMMON_NAME, name) for name in names])).sign(
                key, hashes.SHA256()).public_bytes(serialization.Encoding.DER)

    long_name = "mail-" + 59 * "x"
    assert witness.requested_common_name(request(long_name)) == long_name
    for body in (request("Qnetd Server"), request("mail", "other"), request(long_name), b"x"):
        with pytest.raises(errors.Failed, match="not a certificate request for the cluster"):
            witness.serve(machine, "mail", "sign", base64.b64encode(body).decode())
    with pytest.raises(errors.Failed, match="may only fetch the CA"):
        witness.serve(machine, "mail", "id", "")
