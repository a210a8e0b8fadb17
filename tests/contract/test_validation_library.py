# SPDX-License-Identifier: GPL-2.0-or-later
"""The agent of docs/validation-library.md, installed as the page says, with the real slapd."""

import os
import re
from pathlib import Path

import pytest

from mailserver.recipe import DATABASES
from twonode import image, layer
from twonode.bare import BareSandbox

SUITE = "bookworm"
PAGE = (Path(__file__).resolve().parents[2] / "docs/validation-library.md").read_text()
EXAMPLE, INSTALL, TEST = re.findall(r"^```\w+\n(.*?)^```", PAGE, re.MULTILINE | re.DOTALL)
AGENT = INSTALL.split()[-1]
DATABASE = "/etc/ldap/slapd.d/cn=config/olcDatabase={1}mdb.ldif"

MOUNT = """
cp -a /var/lib/ldap /root/data
mount -t tmpfs disk /var/lib/ldap
cp -a /root/data/. /var/lib/ldap
"""


@pytest.fixture
def node(checkout_layer):
    if os.geteuid():
        pytest.skip("the sandbox needs root")
    layers = [checkout_layer, layer.ensure(SUITE, DATABASES, print)]
    with BareSandbox(image.ensure(SUITE), layers=layers) as sandbox:
        sandbox.path("/root/openldap").write_text(EXAMPLE)
        sh(sandbox, f"cd /root\n{INSTALL}{MOUNT}")
        yield sandbox


def sh(node, script):
    result = node.run(["sh", "-ec", script], timeout=300)
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout


def call(node, action):
    environment = {"OCF_RESOURCE_INSTANCE": "ldap", "OCF_RESKEY_manager": "direct"}
    return node.run([AGENT, action], timeout=300, environment=environment)


def is_running(node):
    return node.run(["pgrep", "-x", "slapd"], timeout=60).returncode == 0


def test_ocf_tester_passes(node):
    output = sh(node, TEST)
    assert output.endswith(f"{AGENT} passed all tests\n") and "* rc=" not in output


REDIS = """#!/usr/bin/python3 -IS
import sys
sys.path.insert(0, "/usr/lib/ocf/lib")
from mailha.validation import run
run("redis", description="Redis", package="redis-server", unit="redis-server.service",
    program="/usr/bin/redis-server", port=6379, data_dir="/var/lib/ldap")
"""


def test_program_that_is_a_link_is_called_by_its_own_name(node):
    node.path(AGENT).write_text(REDIS)
    assert [call(node, action).returncode for action in ("start", "monitor", "stop")] == [0, 0, 0]


def write_agent(node, program, arguments=(), more=""):
    keywords = f"{program!r}, arguments=lambda values: {arguments!r}{more}"
    node.path(AGENT).write_text(REDIS.replace('"/usr/bin/redis-server"', keywords))


FORKING = """#!/usr/bin/python3
import os, signal, socket
if os.fork() == 0:
    listener = socket.create_server(("127.0.0.1", 6379))
signal.pause()
"""


def test_child_of_the_daemon_may_have_the_port(node):
    node.path("/root/daemon").write_text(FORKING)
    node.path("/root/daemon").chmod(0o755)
    write_agent(node, "/root/daemon")
    codes = [call(node, action).returncode for action in ("start", "monitor", "stop", "monitor")]
    assert codes == [0, 0, 0, 7]


def test_failed_start_quotes_the_daemon_and_names_its_log(node):
    write_agent(node, "/usr/bin/redis-server", ["/missing.conf"])
    reason = call(node, "start").stderr.partition("ocf-exit-reason:")[2]
    assert "can't open config file" in reason and "/var/log/mailha/ldap-redis.log" in reason


def test_stop_does_not_kill_other_programs_of_an_interpreter(node):
    write_agent(node, "/usr/bin/perl")
    sh(node, "perl -e 'fork or sleep' >/dev/null 2>&1")
    start = call(node, "start")
    assert start.returncode == 5 and "set manager=systemd" in start.stderr
    assert [call(node, action).returncode for action in ("stop", "monitor")] == [0, 7]
    sh(node, "pgrep --runstates R,S -x perl")


def test_running_daemon_answers_and_prevents_the_removal_of_mailha(node):
    sh(node, TEST.splitlines()[0])
    assert call(node, "start").returncode == 0
    assert sh(node, "ldapwhoami -x -H ldap://127.0.0.1") == "anonymous\n"
    removal = node.run(["mailha", "removal"], timeout=300)
    assert removal.returncode == 1 and "ldap" in removal.stderr
    assert call(node, "stop").returncode == 0
    assert not is_running(node)


@pytest.mark.parametrize(
    "fault, code, reason",
    [
        ("umount /var/lib/ldap", 1, "'/var/lib/ldap' is not a mount point"),
        ("chown 4711 /var/lib/ldap", 5, "does not belong to openldap"),
        (f"sed -i s,/var/lib/ldap,/srv, {DATABASE}", 5, "keeps a database in /srv"),
        (f"echo 'olcDbNoSync: TRUE' >>{DATABASE}", 5, "has olcDbNoSync"),
        ("rm -r /usr/lib/ocf/lib/mailha", 5, "install resource-agents-mailha"),
    ],
    ids=["unmounted", "owner", "elsewhere", "no-sync", "no-library"],
)
def test_start_is_refused(node, fault, code, reason):
    sh(node, fault)
    result = call(node, "start")
    assert result.returncode == code, result.stderr
    assert reason in result.stderr.partition("ocf-exit-reason:")[2]
    assert not is_running(node) and not node.path("/run/mailha/active/ldap").exists()
