# SPDX-License-Identifier: GPL-2.0-or-later
"""ocf:mailha:cyrus-storage on a server that does not answer, called as Pacemaker calls it.

The rules themselves are tested on texts of the kernel's tables (tests/unit/test_storage_*).
"""

import contextlib
import inspect
import subprocess

import calling
import dead_server
import pytest
from twonode.sandbox import Sandbox
from waiting import wait_for

SPOOL = "/var/spool/cyrus"
AGENT = "/usr/lib/ocf/resource.d/mailha/cyrus-storage"

QUICK = 5.0
"""The limit in seconds. An action takes 0.1 s, but an access to a dead server hangs for ever."""


@pytest.fixture(scope="module")
def place(image):
    """Return a sandbox with a separate disk for the spool, and its executors."""
    with Sandbox(image) as sandbox:
        sandbox.path("/etc/imapd.conf").write_text(
            f"configdirectory: {SPOOL}/conf\npartition-default: {SPOOL}/data\n")
        sandbox.path("/usr/local/sbin/dead_server").write_text(inspect.getsource(dead_server))
        disk = sandbox.scratch / "disk"
        with open(disk, "wb") as empty:
            empty.truncate(32 << 20)
        device = sandbox.device(disk)
        sh(sandbox, f"mkdir -p {SPOOL}; mkfs.ext4 -q -F {device}; mount {device} {SPOOL}")
        executors = calling.Executors(sandbox.door)
        yield sandbox, executors
        executors.close()


def sh(sandbox, script):
    """Run a shell script, assert success, and return its output."""
    return sandbox.run(["/bin/sh", "-euc", script], timeout=120, check=True).stdout


def call(place, action, *, interval=0, level=0, **parameters):
    """Call the agent and return its answer, which must not have waited for a server."""
    environment = {**calling.environment(
        "storage", action, timeout=30, interval=interval, level=level, parameters=parameters),
                   "OCF_RESOURCE_TYPE": "cyrus-storage"}
    answer = place[1].begin([AGENT, action], environment, timeout=60,
                            check=(action, action == "monitor" and not interval)).answer()
    assert answer.seconds < QUICK, answer
    return answer


@contextlib.contextmanager
def unresponsive_server(sandbox, where):
    """Mount an unresponsive server, and prove that an access hangs during the whole block."""
    sh(sandbox, f"mkdir -p {where}")
    with sandbox.door.popen(["/bin/sh", "-c", 'echo $$; exec "$@"', "sh", "/usr/bin/python3", "-I",
                             "/usr/local/sbin/dead_server", "nas:/spool", where, "/run/record"],
                            stdout=subprocess.PIPE) as server:
        pid = server.stdout.readline().decode().strip()
        try:
            assert server.stdout.readline() == b"ready\n"
            wait_for("the first request", lambda: sandbox.path("/run/record").read_text())
            sh(sandbox, f"kill -STOP {pid}")
            with sandbox.door.popen(["stat", f"{where}/file"], stdout=subprocess.DEVNULL,
                                    stderr=subprocess.DEVNULL) as waiting:
                try:
                    yield
                    assert waiting.poll() is None, "stat did not wait at all"
                finally:
                    sh(sandbox, f"kill -KILL {pid} || :")    # lets stat go on
        finally:
            # The wrapper process that entered the sandbox stops together with its child.
            server.kill()
            sh(sandbox, f"kill -KILL {pid} 2>/dev/null || :; umount -l {where}")


def test_no_action_waits_for_a_dead_server(place):
    with unresponsive_server(place[0], SPOOL):
        refusal = call(place, "start")
        assert refusal.code == 5 and "fuse.nfs 'nas:/spool'" in refusal.reason, refusal
        for action, code in (("monitor", 7), ("stop", 0), ("validate-all", 0)):
            assert call(place, action).code == code
    with unresponsive_server(place[0], "/srv/config"):
        answer = call(place, "start", imapd_conf="/srv/config/imapd.conf")
        assert answer.code == 5 and "fuse.nfs" in answer.reason, answer


def test_dead_server_over_disk_fails_monitor_but_not_stop(place):
    assert call(place, "start").code == 0
    assert call(place, "monitor", interval=30, level=10).code == 0
    with unresponsive_server(place[0], SPOOL):
        for level in (0, 10):
            answer = call(place, "monitor", interval=30, level=level)
            assert answer.code == 1 and "fuse.nfs" in answer.reason, answer
        assert call(place, "stop").code == 0
        assert call(place, "monitor").code == 7
