# SPDX-License-Identifier: GPL-2.0-or-later
"""A power cut of the mail server at any step of `mailha setup` loses no message.

Afterwards exactly one server runs: the single server before the commit, the cluster after it.
"""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor, wait

import pytest

from bare_machines import ADDRESS, booted, message_arrives, set_up_unattended
from mailserver.sites import FOR_TOWN, PASSWORD, TOWN
from waiting import wait_for
from whole_sites import check, sh, site, subjects, succeeds, wait_for_pair

pytestmark = [pytest.mark.release, pytest.mark.timeout(7200)]

ANNA = "anna@town.example"
STATE = "/var/lib/mailha/setup"
COMMITTED = f"[ -e {STATE}/committed ] || grep -q site_mounts /var/lib/pacemaker/cib/cib.xml"
QUEUE = "sendmail far@elsewhere.example <<<x"
WAITING = "postqueue -c /etc/postfix-out -j | grep -c far@elsewhere.example"

# While /root/armed exists, setup pauses in each step that is not listed in /root/cut. It pauses
# half a second into the step, or at its end. The test then cuts the power. The runner is wrapped on
# the node, so the product needs no hook.
TRAP = """
cat >>/usr/lib/ocf/lib/mailha/steps/runner.py <<'END'


def _trapped_run(steps, report, run=run):
    import os, signal, time
    shown = []

    def pause(*_):
        with open("/run/paused", "w") as paused:
            paused.write(f"{shown[-1]} ({shown.count(shown[-1])})\\n")
        while os.path.exists("/run/paused"):
            time.sleep(0.1)

    def end_of_step():
        if signal.setitimer(signal.ITIMER_REAL, 0)[0]:
            pause()

    def trap(line):
        end_of_step()
        report(line)
        if not line.startswith(" "):
            shown.append(line)
            if os.path.exists("/root/armed") \\
                    and f"{line} ({shown.count(line)})" not in open("/root/cut").read():
                signal.signal(signal.SIGALRM, pause)
                at_end = "commit:" in line and os.path.exists("/root/finish-commit")
                signal.setitimer(signal.ITIMER_REAL, 3600 if at_end else 0.5)

    run(steps, trap)
    end_of_step()


run = _trapped_run
END
touch /root/cut
"""


class Mail:
    """The messages that the site has acknowledged."""

    def __init__(self, lab):
        self.lab = lab
        self.sent = []

    def send(self, address):
        self.sent.append(f"number{len(self.sent):02}")
        message_arrives(self.lab, self.sent[-1], ANNA, ANNA, PASSWORD, address)

    def require(self, address):
        """Assert that each message is stored once, and that only one server runs."""
        wait_for("the mail", lambda: subjects(self.lab, ANNA, address) is not None)
        assert subjects(self.lab, ANNA, address) == self.sent
        serving = [node for node in self.lab.plan.nodes
                   if succeeds(self.lab, node, "pgrep --exact dovecot")]
        assert len(serving) == 1
        wait_for("the queue", lambda: succeeds(self.lab, serving[0], f"[ $({WAITING}) = 1 ]"))


def arm(lab, *, armed=True):
    """Turn the trap on or off. Only the trap's files are synced to disk."""
    sh(lab, "alice", f"{'touch' if armed else 'rm'} /root/armed; sync /root/cut /root")


def set_up(lab):
    """Run setup. A half-formatted disk holds unknown data, so that needs a confirmation."""
    if succeeds(lab, "alice", "tail -n 1 /root/cut | grep 'format /dev/san-mail'"):
        return set_up_unattended(lab, "erase: /dev/san-mail")
    return set_up_unattended(lab)


def reach_trap(lab, pool, previous):
    """Run setup until it pauses, and return that run; None if the migration has finished."""
    # Only one setup runs at a time, and the previous one may still follow the migration.
    calls = [previous if previous and not previous.done() else pool.submit(set_up, lab)]
    has_moved = f"{{ {COMMITTED}; }} && [ ! -e {STATE}/plan.json ]"

    def is_trapped():
        if succeeds(lab, "alice", f"[ -s /run/paused ] || {{ {has_moved}; }}"):
            return True
        if calls[-1].done():
            assert len(calls) < 5, "setup does not reach the next step"
            calls.append(pool.submit(set_up, lab))
        return False

    wait_for("the trap", is_trapped, timeout=900)
    return calls[-1] if succeeds(lab, "alice", "[ -s /run/paused ]") else None


def cut_power(lab, victim, call, *, committed):
    """Cut the power of a node, and wait until both nodes are up and setup has exited."""
    if victim == "alice" or committed:
        lab.reset(victim)
    else:
        lab.poweroff(victim)
    if victim == "bob":
        sh(lab, "alice", "rm /run/paused")
    if victim == "bob" and not committed:
        # If the standby returned in time, setup would finish, and leave no step to test.
        wait_for("the rollback", lambda: call.done() or succeeds(
            lab, "alice", f"[ -e {STATE}/plan.json ]; grep 'go back' {STATE}/move.log"),
            timeout=600)
        lab.poweron(victim)
    if not committed:
        wait([call])
    for node in lab.plan.nodes:
        wait_for(f"the boot of {node}", lambda: booted(lab, node))


def cut_power_at_each_step(victim):
    with ThreadPoolExecutor(64) as pool, \
            site(f"p{victim[0]}", FOR_TOWN, TOWN + TRAP + QUEUE) as lab:
        mail, node_address = Mail(lab), lab.plan.address("alice")
        if victim == "bob":
            # A commit that has begun can succeed without bob, while the test expects a rollback.
            sh(lab, "alice", "touch /root/finish-commit")
        sh(lab, "alice", "sync")
        mail.send(node_address)
        arm(lab)
        call = None
        while call := reach_trap(lab, pool, call):
            print("power cut at", sh(lab, "alice", "tee -a /root/cut </run/paused"), flush=True)
            committed = succeeds(lab, "alice", COMMITTED)
            # After the commit, the migration resumes automatically and reaches the next step.
            arm(lab, armed=committed)
            cut_power(lab, victim, call, committed=committed)
            if not committed:
                wait_for("the end of the migration", lambda: succeeds(
                    lab, "alice", f"[ ! -e {STATE}/plan.json ]"), timeout=600)
                mail.require(node_address)
                mail.send(node_address)
                arm(lab)
        arm(lab, armed=False)
        cut = sh(lab, "alice", "cat /root/cut")
        assert all(step in cut for step in ("bob: create the users", "bob: rehearse",
                                            "alice: commit", "compare the nodes with"))
        wait_for_pair(lab)
        wait_for("the whole site", lambda: succeeds(
            lab, "alice", "crm_mon -1 | grep 'site_jobs.*Started'"))
        mail.require(ADDRESS)
        mail.send(ADDRESS)
        wait_for("a clean check", lambda: check(lab, "alice").returncode == 0)


def test_power_cut_at_each_step_loses_no_message(image):
    cut_power_at_each_step("alice")
