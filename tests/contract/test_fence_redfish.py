# SPDX-License-Identifier: GPL-2.0-or-later
"""fence_bmc_redfish, run from the source, against services on loopback.

One is the laboratory's, which misbehaves as it is told to (twonode/redfish.py), the other one is
OpenStack's emulator. That off is never said of a node that runs is looked at in each call.
"""

from __future__ import annotations

import fcntl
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

from twonode import image
from twonode.redfish import Service

AGENT = Path(__file__).resolve().parents[2] / "fence/fence_bmc_redfish"

PASSWORD = "pa$$w\"d`#!\\; ö"

LIMIT = 90.0
"""Seconds after which a call is killed; nothing should take half of it."""

OFF = ["GET Systems/1 200", "POST Systems/1/Actions/ComputerSystem.Reset 204",
       "GET Systems/1 200", "GET Systems/1 200"]
"""What off is at the controller: where to send the order, the order, two readings."""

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
    """The file and the fingerprint of a certificate that a controller has made itself, long ago."""
    directory = tmp_path_factory.mktemp("keys")
    done = subprocess.run(["sh", "-ec", MAKE], check=True, cwd=directory, capture_output=True,
                          text=True)
    return str(directory / "pem"), done.stdout.partition("=")[2].strip()


@pytest.fixture(scope="module")
def make(certificate):
    """Return what makes a controller; all of them end with the module."""
    made = []

    def controller(**manners):
        bmc = Service("127.0.0.1", 0, certificate[0], {"password": PASSWORD, **manners})
        bmc.options = {"ip": "127.0.0.1", "ipport": str(bmc.server_port), "username": "admin",
                       "password": PASSWORD, "systems_uri": "/redfish/v1/Systems/1",
                       "certificate_sha256": certificate[1]}
        threading.Thread(target=bmc.serve_forever, daemon=True).start()
        made.append(bmc)
        return bmc
    yield controller
    for bmc in made:
        bmc.released.set()
        threading.Thread(target=bmc.shutdown, daemon=True).start()


def talk(bmc):
    """Return the requests that were answered, without the root of all addresses."""
    return [f"{each.method} {each.path.replace('/redfish/v1/', '')} {each.status}"
            for each in bmc.requests]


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
    return process.returncode, errors


FENCED = {
    "is slow": {"delay": 1.0}, "hangs at the order": {"vices": {"order": [["hang"], None]}},
    "says nothing sensible": {"vices": {"read": [["empty"], "null", None]}},
    "breaks off": {"vices": {"any": [None, ["cut"], ["cut"], 503, None]}},
    "forgets the session": {"vices": {"read": [None, 401, None]}},
    "closes after each answer, unsaid": {"closes": "silent"},
    "redirects": {"slash": True, "basic": "disabled"},
    "takes the password and does not ask for it": {"basic": "unadvertised"},
    "refuses as it is off": {"conflict": 409}}
"""Controllers at which off succeeds."""

REFUSED = {
    "stopped responding during GET": {"vices": {"any": [["hang"]]}},
    "invalid HTTP response": {"vices": {"any": [["garbage"]]}},
    "an empty or invalid response": {"vices": {"any": [["endless"]]}},
    "(HTTP 503)": {"vices": {"any": [503]}},
    "still on": {"obeys": False},
    "refused ForceOff": {"allowed": ["On", "GracefulShutdown"], "info": True}}
"""Controllers at which off fails, by a part of the reason."""


@pytest.fixture(scope="module")
def cases(make):
    """What became of off at each of them, and the controller."""
    bmcs = {name: make(**how) for name, how in {**FENCED, **REFUSED}.items()}
    bmcs["refuses as it is off"].switch(False)
    with ThreadPoolExecutor(len(bmcs)) as pool:
        outcomes = pool.map(lambda bmc: fence(bmc, "off"), bmcs.values())
        return {name: (outcome, bmcs[name]) for name, outcome in zip(bmcs, outcomes)}


@pytest.mark.parametrize("name", FENCED)
def test_a_controller_that_is_merely_difficult(cases, name):
    outcome, bmc = cases[name]
    assert outcome == (0, "") and bmc.tokens == set()


@pytest.mark.parametrize("reason", REFUSED)
def test_a_controller_that_does_not_do_it(cases, reason):
    (code, errors), _ = cases[reason]
    assert code == 1 and reason in errors and errors.count("\n") == 1


def test_off_is_four_requests_in_one_connection(make):
    bmc = make()
    assert fence(bmc, "off") == (0, "")
    assert talk(bmc) == OFF and len({each.connection for each in bmc.requests}) == 1


def test_the_only_system_is_found_and_of_several_none_is_guessed(make):
    bmc = make()
    assert fence(bmc, "off", systems_uri=None) == (0, "")
    assert talk(bmc) == ["GET Systems 200", *OFF]
    bmc = make(systems=["blade1", "blade2"])
    code, errors = fence(bmc, "off", systems_uri=None)
    assert (code, bmc.orders) == (1, []) and "has several systems" in errors


def test_a_wrong_password_is_tried_once(make):
    bmc = make()
    code, errors = fence(bmc, "off", password="wrong")
    assert (code, talk(bmc)) == (1, ["GET Systems/1 401"])
    assert "as user 'admin' failed" in errors


def test_a_session_is_ended_when_the_agent_is_told_to_end(make):
    bmc = make(basic="disabled", vices={"order": [["hang"]]})
    process = start({**bmc.options, "action": "off"})
    assert bmc.hangs.wait(LIMIT) and bmc.tokens
    process.send_signal(signal.SIGTERM)
    _, errors = process.communicate(timeout=LIMIT)
    assert process.returncode == 1 and "interrupted by signal 15" in errors
    assert bmc.tokens == set()


def test_nobody_hears_the_password_whose_certificate_is_unknown(make, certificate):
    bmc = make()
    for more in ({}, {"ssl_insecure": "1"}, {"certificate_sha256": "ab" * 32}):
        code, errors = fence(bmc, "off", **{"certificate_sha256": None, **more})
        assert (code, talk(bmc), bmc.orders) == (1, [], [])
        # The one command that finds and shows the fingerprint is the one that fails.
        assert certificate[1] in errors and "set" in errors
    # A date keeps no node from being fenced.
    assert fence(bmc, "off", certificate_sha256=None, ca_file=certificate[0]) == (0, "")


def test_an_older_controller_is_reached_with_the_ciphers_that_it_has(make):
    bmc = make()
    bmc._context.maximum_version = ssl.TLSVersion.TLSv1_2
    bmc._context.set_ciphers("ECDHE-ECDSA-AES256-SHA")
    assert fence(bmc, "status") == (0, "")


def test_what_is_no_encrypted_service():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        process = start({"action": "status", "ip": "127.0.0.1", "username": "admin",
                         "ipport": listener.getsockname()[1]})
        client, _ = listener.accept()
        client.recv(1)
        client.sendall(b"HTTP/1.1 400 Bad Request\r\n\r\n")
        assert "TLS handshake" in process.communicate(timeout=LIMIT)[1]
        client.close()


def emulator_fetched():
    """Return a directory with OpenStack's emulator; fetch it from PyPI if it is not there."""
    place = image.CACHE / EMULATOR
    image.CACHE.mkdir(parents=True, exist_ok=True)
    with open(image.CACHE / ".sushy.lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not place.is_dir():
            new = place.with_name(f".new-{EMULATOR}")
            subprocess.run([sys.executable, "-m", "pip", "--disable-pip-version-check", "install",
                            "--quiet", "--upgrade", "--target", str(new), EMULATOR], check=True,
                           timeout=600)
            new.rename(place)
    return place


def test_every_action_with_a_service_that_nobody_here_has_written(certificate, tmp_path):
    if os.geteuid():
        pytest.skip("the lab's cache is root's")
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = str(free.getsockname()[1])
    # Without an address it would listen on all of them.
    emulator = subprocess.Popen(
        [sys.executable, "-m", "sushy_tools.emulator.main", "--fake", "--interface", "127.0.0.1",
         "--port", port, "--ssl-certificate", certificate[0], "--ssl-key", certificate[0]],
        env={**os.environ, "PYTHONPATH": str(emulator_fetched()), "TMPDIR": str(tmp_path)},
        stdout=subprocess.DEVNULL, stderr=subprocess.PIPE)
    try:
        assert any(b"Running on" in line for line in emulator.stderr), "it ended at once"
        for action, code, answer in (
                ("on", 0, "Success: Powered ON\n"), ("status", 0, "Status: ON\n"),
                ("off", 0, "Success: Powered OFF\n"), ("status", 2, "Status: OFF\n"),
                ("monitor", 0, "")):
            # The power of its invented system takes seconds.
            process = start({"ip": "127.0.0.1", "ipport": port, "username": "admin",
                             "password": "any", "power_timeout": "120", "action": action,
                             "certificate_sha256": certificate[1]})
            assert process.communicate(timeout=LIMIT) == (answer, "")
            assert process.returncode == code
    finally:
        emulator.kill()
        emulator.wait()
