# SPDX-License-Identifier: GPL-2.0-or-later
"""The leftovers of a dead Kopano (pid files, sockets, an upgrade lock), and missing directories.

Kopano removes neither pid files nor sockets. A stale pid file prevents the start of the spooler or
the monitor if the pid belongs to a zombie, or to a process with their name in its command line.
"""

from __future__ import annotations

from agent_node import Node
from waiting import wait_for

FEW = "server spooler monitor"
RUN = "/run/kopano"

# Creates a zombie: a child for which the parent never waits.
ZOMBIE = """exec python3 -c "
import os, time
child = os.fork()
if not child:
    os._exit(0)
with open('/run/zombie', 'w') as file:
    file.write(str(child))
time.sleep(600)
" """


def test_nothing_is_left_after_a_stop(node: Node) -> None:
    for manager in ("systemd", "direct"):
        node.started(manager=manager, services="server dagent gateway ical")
        assert {f"{name}.pid" for name in ("server", "dagent", "gateway", "ical")} | {
            "server.sock", "prio.sock"} == set(node.sh(f"ls {RUN}").split())
        node.stopped(manager=manager, services="server dagent gateway ical")
        assert node.sh(f"ls {RUN}") == ""
        assert node.sh("find /run/mailha -type f ! -path '*/lock/*' ! -path '*/loaded/*'") == ""


def test_pid_file_of_zombie_or_foreign_process_is_removed(node: Node) -> None:
    name = "kopano-spooler-kopano-monitor"      # as another user's editor may have in its argv
    zombie = node.begin_sh(f"rm -f /run/zombie; {ZOMBIE}", timeout=120)
    stranger = node.begin_sh(f"cp /bin/sleep /run/{name}; exec /run/{name} 600", timeout=120)
    wait_for("the zombie", lambda: node.sh("cat /run/zombie 2>/dev/null || :"))
    wait_for("the stranger", lambda: node.sh(f"pgrep -f ^/run/{name} || :"))
    pids = [node.sh(script).strip() for script in (
        "cat /run/zombie", f"pgrep -f ^/run/{name}", "pgrep -x mariadbd",
        "ls /proc/$(pgrep -x mariadbd)/task | tail -1")]
    for spoolers, monitors in (pids[:2], reversed(pids[:2]), pids[2:]):
        node.sh(f"echo {spoolers} >{RUN}/spooler.pid; echo {monitors} >{RUN}/monitor.pid")
        assert node.probe(services=FEW).code == 7
        node.stopped(services=FEW)
        assert node.sh(f"ls {RUN}") == "monitor.pid\nspooler.pid\n"
        node.started(services=FEW)
        node.stopped(services=FEW)
    assert node.sh("pgrep -x mariadbd").strip() == pids[2], "the database was killed"
    assert node.sh(f"pgrep -f ^/run/{name}").strip() == pids[1], "a stranger was killed"
    node.sh(f"kill -KILL {pids[1]} $(ps -o ppid= -p {pids[0]})")
    zombie.answer()
    stranger.answer()
    node.sh(f"rm -f /run/zombie /run/{name}")


def test_stale_sockets_and_upgrade_lock_are_removed(node: Node) -> None:
    leave = (f"python3 -c \"import socket; [socket.socket(socket.AF_UNIX).bind('{RUN}/' + name)"
             " for name in ('server.sock', 'prio.sock')]\";"
             " install -o kopano /dev/null /tmp/kopano-upgrade-lock")
    node.sh(leave)
    assert node.probe(services="server").code == 7
    node.started(services="server")
    assert "Unable to place upgrade lockfile" not in node.log("server")
    node.stopped(services="server")
    node.sh(leave)
    node.stopped(services="server")
    # The init scripts refused every stop because of this lock. The next start removes the sockets.
    assert node.sh("ls /tmp/kopano-upgrade-lock 2>/dev/null || :") == ""


def test_missing_run_directory_is_created_for_kopano(node: Node) -> None:
    node.sh(f"rm -r {RUN}")
    node.started(manager="systemd", services="server")
    assert node.sh(f"stat -c '%a %U %G' {RUN}") == "775 kopano kopano\n"
    node.stopped(manager="systemd", services="server")


DATA = "/var/lib/kopano"
MOUNT = f"mount /dev/san-kopano {DATA}"


def test_start_fails_if_data_is_not_mounted(node: Node) -> None:
    with node.undone(f"umount {DATA}", MOUNT):
        node.sh(f"rm -rf {DATA}/attachments")
        answer = node.start()
        assert answer.code == 1 and f"'{DATA}' is not a mount point" in answer.reason
        assert node.living() == {} and node.marks() == ""
        assert node.sh(f"ls -A {DATA}") == "", "something was created below the mount point"


def test_monitor_fails_if_data_is_unmounted_or_read_only(node: Node) -> None:
    node.started(services="server")
    for away, back in ((f"umount -l {DATA}", MOUNT),
                       (f"mount -o remount,ro {DATA}", f"mount -o remount,rw {DATA}")):
        with node.undone(away, back):
            answer = node.monitor(services="server")
            assert answer.code == 1 and DATA in answer.reason, str(answer)
    node.stopped(services="server")


def test_all_services_start_after_sigkill(node: Node) -> None:
    node.started()
    node.kill(*[pid for pids in node.living().values() for pid in pids])
    wait_for("the end of the server", lambda: not node.pids("server"))
    assert node.monitor().code == 1
    node.started()
    assert node.monitor(10).code == 0
    node.stopped()
