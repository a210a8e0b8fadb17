# SPDX-License-Identifier: GPL-2.0-or-later
"""fence_bmc_redfish, run from the source, against services on loopback.

One service is the lab's, with configurable faults (twonode/redfish.py). The other is OpenStack's
emulator. fence() checks on each call that off never succeeds while the node has power.
"""

from __future__ import annotations

import os
import signal
import socket
import ssl
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from ledger import book
from twonode import image
from twonode.redfish import Service

AGENT = Path(__file__).resolve().parents[2] / "fence/fence_bmc_redfish"

PASSWORD = "pa$$w\"d`#!\\; ö"

LIMIT = 90.0
"""Seconds after which a call is killed; nothing should take half of it."""

OFF = ["GET Systems/1 200", "POST Systems/1/Actions/ComputerSystem.Reset 204",
       "GET Systems/1 200", "GET Systems/1 200"]
"""The requests of an off action: find the reset URI, send the command, read twice."""

EMULATOR = "sushy-tools==2.2.0"

MAKE = """
cat > ca.conf <<END
[ca]
default_ca = this
[this]
database = index
rand_serial = yes
default_md = sha256
policy = any
x509_extensions = names
[any]
commonName = supplied
[names]
subjectAltName = IP:127.0.0.1
END
touch index
openssl req -new -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -subj /CN=bmc \\
    -keyout pem -out csr
openssl ca -selfsign -batch -notext -config ca.conf -keyfile pem -in csr -out new -outdir . \\
    -startdate 20200101000000Z -enddate 20210101000000Z
cat new >> pem
openssl x509 -in pem -noout -fingerprint -sha256
"""


@pytest.fixture(scope="module")
def certificate(tmp_path_factory):
    """The file and the fingerprint of an expired, self-signed certificate."""
    directory = tmp_path_factory.mktemp("keys")
    result = subprocess.run(["sh", "-ec", MAKE], check=True, cwd=directory, capture_output=True,
                            text=True)
    return str(directory / "pem"), result.stdout.partition("=")[2].strip()


@pytest.fixture(scope="module")
def make(certificate):
    """Return a function that starts a BMC. The BMCs are stopped after the module."""
    bmcs = []

    def start_bmc(**manners):
        bmc = Service("127.0.0.1", 0, certificate[0], {"password": PASSWORD, **manners})
        bmc.options = {"ip": "127.0.0.1", "ipport": str(bmc.server_port), "username": "admin",
                       "password": PASSWORD, "systems_uri": "/redfish/v1/Systems/1",
                       "certificate_sha256": certificate[1]}
        threading.Thread(target=bmc.serve_forever, daemon=True).start()
        bmcs.append(bmc)
        return bmc
    yield start_bmc
    for bmc in bmcs:
        bmc.released.set()
        threading.Thread(target=bmc.shutdown, daemon=True).start()


def request_log(bmc):
    """Return the answered requests, with paths relative to the service root."""
    return [f"{request.method} {request.path.replace('/redfish/v1/', '')} {request.status}"
            for request in bmc.requests]


def start(options):
    """Start the agent as Pacemaker does, and close its stdin."""
    process = subprocess.Popen([str(AGENT)], stdin=subprocess.PIPE, stdout=subprocess.PIPE,
                               stderr=subprocess.PIPE, encoding="utf-8", cwd="/",
                               env={"PATH": os.defpath, "PCMK_service": "pacemaker-fenced"})
    process.stdin.write("".join(f"{name}={value}\n" for name, value in options.items()
                                if value is not None))
    process.stdin.close()
    process.stdin = None
    return process


def fence(bmc, action, **more):
    """Return the exit code and stderr of the agent."""
    process = start({**bmc.options, "action": action, **more})
    output, errors = process.communicate(timeout=LIMIT)
    assert "Traceback" not in errors and PASSWORD not in output + errors
    assert process.returncode or action != "off" or not bmc.is_on
    book.add_fencing(AGENT.name, action, process.returncode)
    return process.returncode, errors


FENCED = {
    "is slow": {"delay": 1.0}, "hangs at the command": {"vices": {"order": [["hang"], None]}},
    "sends invalid replies": {"vices": {"read": [["empty"], "null", None]}},
    "drops the connection": {"vices": {"any": [None, ["cut"], ["cut"], 503, None]}},
    "forgets the session": {"vices": {"read": [None, 401, None]}},
    "closes after each reply without notice": {"closes": "silent"},
    "redirects": {"slash": True, "basic": "disabled"},
    "does not advertise basic authentication": {"basic": "unadvertised"},
    "refuses off when already off": {"conflict": 409}}
"""BMCs with which off succeeds."""

REFUSED = {
    "stopped responding during GET": {"vices": {"any": [["hang"]]}},
    "invalid HTTP response": {"vices": {"any": [["garbage"]]}},
    "an empty or invalid response": {"vices": {"any": [["endless"]]}},
    "(HTTP 503)": {"vices": {"any": [503]}},
    "still on": {"obeys": False},
    "refused ForceOff": {"allowed": ["On", "GracefulShutdown"], "info": True}}
"""BMCs with which off fails, by a part of the error message."""


@pytest.fixture(scope="module")
def cases(make):
    """Run off against each BMC. Return the outcome and the BMC by name."""
    bmcs = {name: make(**faults) for name, faults in {**FENCED, **REFUSED}.items()}
    bmcs["refuses off when already off"].switch(False)
    with ThreadPoolExecutor(len(bmcs)) as pool:
        outcomes = pool.map(lambda bmc: fence(bmc, "off"), bmcs.values())
        return {name: (outcome, bmcs[name]) for name, outcome in zip(bmcs, outcomes)}


@pytest.mark.parametrize("name", FENCED)
def test_off_succeeds_despite_bmc_faults(cases, name):
    outcome, bmc = cases[name]
    assert outcome == (0, "") and bmc.tokens == set()


@pytest.mark.parametrize("reason", REFUSED)
def test_off_fails_with_the_reason(cases, reason):
    (code, errors), _ = cases[reason]
    assert code == 1 and reason in errors and errors.count("\n") == 1


def test_off_is_four_requests_in_one_connection(make):
    bmc = make()
    assert fence(bmc, "off") == (0, "")
    assert request_log(bmc) == OFF and len({request.connection for request in bmc.requests}) == 1


def test_system_is_detected_only_if_there_is_one(make):
    bmc = make()
    assert fence(bmc, "off", systems_uri=None) == (0, "")
    assert request_log(bmc) == ["GET Systems 200", *OFF]
    bmc = make(systems=["blade1", "blade2"])
    code, errors = fence(bmc, "off", systems_uri=None)
    assert (code, bmc.orders) == (1, []) and "has several systems" in errors


def test_a_wrong_password_is_tried_once(make):
    bmc = make()
    code, errors = fence(bmc, "off", password="wrong")
    assert (code, request_log(bmc)) == (1, ["GET Systems/1 401"])
    assert "as user 'admin' failed" in errors


def test_sigterm_closes_the_session(make):
    bmc = make(basic="disabled", vices={"order": [["hang"]]})
    process = start({**bmc.options, "action": "off"})
    assert bmc.hangs.wait(LIMIT) and bmc.tokens
    process.send_signal(signal.SIGTERM)
    _, errors = process.communicate(timeout=LIMIT)
    assert process.returncode == 1 and "interrupted by signal 15" in errors
    assert bmc.tokens == set()


def test_no_password_is_sent_if_certificate_is_unknown(make, certificate):
    bmc = make()
    for more in ({}, {"ssl_insecure": "1"}, {"certificate_sha256": "ab" * 32}):
        code, errors = fence(bmc, "off", **{"certificate_sha256": None, **more})
        assert (code, request_log(bmc), bmc.orders) == (1, [], [])
        # The error shows the fingerprint, so the administrator needs no other command.
        assert certificate[1] in errors and "set" in errors
    # An expired certificate does not prevent fencing.
    assert fence(bmc, "off", certificate_sha256=None, ca_file=certificate[0]) == (0, "")


def test_old_tls_ciphers_are_supported(make):
    bmc = make()
    bmc._context.maximum_version = ssl.TLSVersion.TLSv1_2
    bmc._context.set_ciphers("ECDHE-ECDSA-AES256-SHA")
    assert fence(bmc, "status") == (0, "")


def test_plain_http_fails_the_tls_handshake():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        process = start({"action": "status", "ip": "127.0.0.1", "username": "admin",
                         "ipport": listener.getsockname()[1]})
        client, _ = listener.accept()
        client.recv(1)
        client.sendall(b"HTTP/1.1 400 Bad Request\r\n\r\n")
        assert "TLS handshake" in process.communicate(timeout=LIMIT)[1]
        client.close()


def fetch_emulator():
    """Return a directory with OpenStack's emulator; fetch it from PyPI if it is not there."""
    directory = image.CACHE / EMULATOR
    with image.cache_lock("sushy"):
        if not directory.is_dir():
            new = directory.with_name(f".new-{EMULATOR}")
            subprocess.run([sys.executable, "-m", "pip", "--disable-pip-version-check", "install",
                            "--quiet", "--upgrade", "--target", str(new), EMULATOR], check=True,
                           timeout=600)
            new.rename(directory)
    return directory


def test_every_action_with_the_openstack_emulator(certificate, tmp_path):
    if os.geteuid():
        pytest.skip("the lab's cache belongs to root")
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = str(free.getsockname()[1])
    # Without an address it would listen on all of them.
    emulator = subprocess.Popen(
        [sys.executable, "-m", "sushy_tools.emulator.main", "--fake", "--interface", "127.0.0.1",
         "--port", port, "--ssl-certificate", certificate[0], "--ssl-key", certificate[0]],
        env={**os.environ, "PYTHONPATH": str(fetch_emulator()), "TMPDIR": str(tmp_path)},
        stdout=subprocess.DEVNULL, stderr=subprocess.PIPE)
    try:
        assert any(b"Running on" in line for line in emulator.stderr), "the emulator exited"
        for action, code, answer in (
                ("on", 0, "Success: Powered ON\n"), ("status", 0, "Status: ON\n"),
                ("off", 0, "Success: Powered OFF\n"), ("status", 2, "Status: OFF\n"),
                ("monitor", 0, "")):
            # The emulator takes seconds to change the power state.
            process = start({"ip": "127.0.0.1", "ipport": port, "username": "admin",
                             "password": "any", "power_timeout": "120", "action": action,
                             "certificate_sha256": certificate[1]})
            assert process.communicate(timeout=LIMIT) == (answer, "")
            assert process.returncode == code
    finally:
        emulator.kill()
        emulator.wait()
