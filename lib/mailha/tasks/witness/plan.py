# SPDX-License-Identifier: GPL-2.0-or-later
"""The witness: a third machine that runs corosync-qnetd, and signs the certificate of each pair.

Nothing here needs Pacemaker. corosync-qnetd identifies a cluster only by its name, so two pairs
with the same name would have to share one vote. The witness therefore records the nodes of each
cluster, and refuses a second pair with the same name.
"""

from __future__ import annotations

import base64
import binascii
import re
import secrets
import shlex
from typing import Sequence

from mailha.common import errors
from mailha.node.machine import Machine
from mailha.node.sockets import canonical
from mailha.pair.access import key_expiry
from mailha.pair.node import NO_SUCH_PROGRAM, local
from mailha.peering import peers
from mailha.steps import packages, units
from mailha.steps.witness import AUTHORITY, CLUSTER_NAME, SIGN

UNIT = "corosync-qnetd"
DATABASE = "/etc/corosync/qnetd/nssdb"

CLUSTERS_DIRECTORY = "/var/lib/mailha/witness"
"""A directory with one file for each cluster, which lists its nodes."""

KEY_LIFETIME = 24 * 3600
"""How long the SSH key from setup remains valid, in seconds."""

START_TIMEOUT = 300.0

MAX_REQUEST_SIZE = 1 << 14
"""The maximum size of a certificate request in bytes."""


def _certificate_path(cluster: str) -> str:
    return f"{DATABASE}/cluster-{cluster}.crt"


def _key_comment(cluster: str) -> str:
    return f" mailha-witness-{cluster}"


def require_name(cluster: str) -> None:
    """Raise errors.Failed for an invalid cluster name."""
    if not CLUSTER_NAME.fullmatch(cluster):
        raise errors.Failed(
            f"'{cluster}' is not a valid cluster name",
            remedy="copy the whole line that 'mailha setup' shows",
        )


def require_possible(machine: Machine, cluster: str, nodes: Sequence[str]) -> None:
    """Raise errors.Failed unless this machine can be the witness.

    nodes: the nodes of the pair, each as NAME=ADDRESS.
    """
    local_addresses = set(map(canonical, machine.sockets.local_addresses()))
    for node in nodes:
        name, _, address = node.partition("=")
        if canonical(address) in local_addresses:
            raise errors.Failed(
                f"this machine is {name}, a node of the pair, and its vote would "
                "fail together with that node",
                remedy="run the command on a third machine",
            )
    record = f"{CLUSTERS_DIRECTORY}/{cluster}"
    recorded = machine.files.read(record).decode().split() if machine.files.exists(record) else []
    if recorded != sorted(nodes) and (recorded or machine.files.exists(_certificate_path(cluster))):
        members = f" ({' '.join(recorded)})" if recorded else ""
        raise errors.Failed(
            f"this witness serves another cluster with the name '{cluster}'"
            f"{members}, and would treat both as one",
            remedy="use another machine; if that cluster no longer uses this witness, run 'mailha "
            f"witness --remove {cluster}' first",
        )


def start(machine: Machine) -> None:
    """Install corosync-qnetd, and start it now and at each boot. Raises errors.Failed.

    A running daemon is not restarted, because another pair may depend on its vote right now.
    """
    here = local(machine)
    if not here.has_program(UNIT):
        packages.install_named(machine, [UNIT])
    if not here.exists(f"{DATABASE}/qnetd-cacert.crt"):
        here.run(["corosync-qnetd-certutil", "-i"], timeout=START_TIMEOUT)
    here.run([*units.NATIVE_SYSTEMCTL, "enable", "--quiet", UNIT])
    here.run(["sync"], timeout=START_TIMEOUT)
    here.run(["systemctl", "start", UNIT], timeout=START_TIMEOUT)


def admit(machine: Machine, cluster: str, nodes: Sequence[str], key: str, program: str) -> None:
    """Record the cluster, and authorize a key to run serve().

    program: the path of `mailha`.
    """
    machine.files.make_directory(CLUSTERS_DIRECTORY.rpartition("/")[0])
    machine.files.make_directory(CLUSTERS_DIRECTORY)
    machine.files.write_atomic(
        f"{CLUSTERS_DIRECTORY}/{cluster}", f"{' '.join(sorted(nodes))}\n".encode()
    )
    expiry = key_expiry(machine.clock.wall() + KEY_LIFETIME)
    command = shlex.join([program, "witness", "--serve", cluster]).replace('"', '\\"')
    peers.authorize(
        machine,
        lambda line: line.endswith(_key_comment(cluster)),
        [f'restrict,{expiry},command="{command}" {key}{_key_comment(cluster)}'],
    )


def serve(machine: Machine, cluster: str, request: str, body: str) -> str:
    """Return the answer to a request from the pair. Raises errors.Failed for an invalid request."""
    if request == AUTHORITY:
        return machine.files.read(f"{DATABASE}/qnetd-cacert.crt").decode()
    if request != SIGN:
        raise errors.Failed(
            "this key may only fetch the CA certificate, and have one certificate signed"
        )
    try:
        binary = base64.b64decode(body)
    except (binascii.Error, ValueError):
        binary = b""
    if requested_common_name(binary) != cluster:
        raise errors.Failed(f"this is not a certificate request for the cluster '{cluster}'")
    return base64.encodebytes(_sign(machine, cluster, binary)).decode().strip()


def _sign(machine: Machine, cluster: str, request: bytes) -> bytes:
    """Return the certificate for a request. Both are in DER."""
    path = f"/run/mailha-witness-{secrets.token_hex(8)}.crq"
    machine.files.write_atomic(path, request, 0o600)
    try:
        local(machine).run(["corosync-qnetd-certutil", "-s", "-c", path, "-n", cluster])
    finally:
        machine.files.remove(path)
    return machine.files.read(_certificate_path(cluster))


def requested_common_name(request: bytes) -> str:
    """Return the common name in a certificate request (PKCS #10, DER).

    Return "" unless the subject consists of that name alone.
    """
    # Two sequences, the version, then: sequence, set, sequence, the OID 2.5.4.3, a string.
    match = re.match(
        rb"(?s)\x30\x82..\x30\x82..\x02\x01\x00\x30(.)\x31(.)\x30(.)"
        rb"\x06\x03\x55\x04\x03[\x0c\x13](.)",
        request,
    )
    if not match:
        return ""
    # The lengths of the three enclosing elements show whether they hold anything besides the name.
    *outer, length = map(ord, match.groups())
    if outer != [length + 11, length + 9, length + 7]:
        return ""
    return request[match.end() :][:length].decode("ascii", "replace")


def remove(machine: Machine, cluster: str) -> None:
    """Remove a cluster from this witness. Raises errors.Failed while it is connected."""
    paths = [f"{CLUSTERS_DIRECTORY}/{cluster}", _certificate_path(cluster)]
    if not any(map(machine.files.exists, paths)):
        raise errors.Failed(
            f"this witness has no cluster '{cluster}'",
            remedy=f"'ls {CLUSTERS_DIRECTORY}' shows the names",
        )
    # 3: the daemon is not running, so no cluster is connected.
    connected = local(machine).run(["corosync-qnetd-tool", "-l"], accept=(0, 3, NO_SUCH_PROGRAM))
    if f'Cluster "{cluster}":' in connected:
        raise errors.Failed(
            f"the cluster '{cluster}' is connected to this witness",
            remedy="turn its watchdog off first: mailha setup --change",
        )
    peers.authorize(machine, lambda line: line.endswith(_key_comment(cluster)), [])
    for path in paths:
        machine.files.remove(path)
