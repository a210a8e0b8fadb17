# SPDX-License-Identifier: GPL-2.0-or-later
"""A power cut of either node at each step of `mailha setup` loses no message.

Afterwards exactly one server runs: the single server before the commit, the cluster's after it.
"""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor, wait

import pytest

from bare_machines import ADDRESS, booted, letter_arrives, set_up_unattended
from mailserver.sites import FOR_TOWN, PASSWORD, TOWN
from waiting import wait_for
from whole_sites import check, sh, site, subjects, succeeds, wait_for_pair

pytestmark = pytest.mark.matrix

ANNA = "anna@town.example"
STATE = "/var/lib/mailha/setup"
QUEUE = "sendmail far@elsewhere.example <<<x"
WAITING = "postqueue -c /etc/postfix-out -j | grep -c far@elsewhere.example"

# Setup pauses when the step in /root/trap has run for a moment, or at its end. The test cuts
# the power then. The runner is wrapped on the node, so that the product needs no hook.
TRAP = """
cat >>/usr/lib/ocf/lib/mailha/steps/runner.py <<'END'


def _trapped(say):
    import os, signal, time

    def pause(*_):
        open("/run/paused", "w").close()
        while os.path.exists("/run/paused"):
            time.sleep(0.1)

    def trap(line):
        if signal.setitimer(signal.ITIMER_REAL, 0)[0]:
            pause()
        say(line)
        if os.path.exists("/root/trap") and line.startswith(open("/root/trap").read()):
            os.remove("/root/trap")
            signal.signal(signal.SIGALRM, pause)
            signal.setitimer(signal.ITIMER_REAL, 0.5)
    return trap


_run, run = run, lambda steps, say: _run(steps, _trapped(say))
END
"""

STEPS = [
    "bob: stop the site's services", "bob: create the users", "bob: install the packages",
    "alice: configure Corosync", "bob: start Corosync", "alice: exchange the keys",
    "alice: format", "alice: copy the data", "alice: look at", "bob: copy /etc",
    "alice: adjust the settings", "alice: stop the site", "alice: copy what has",
    "alice: give both nodes", "alice: rehearse", "bob: rehearse", "alice: discard", "alice: commit",
    "alice: rename the original", "alice: load the configuration", "alice: wait until the cluster",
    "alice: relay the mail", "bob: relay the mail"]


class Mail:
    """The messages that the site has acknowledged."""

    def __init__(self, lab):
        self.lab = lab
        self.sent = []

    def send(self, address):
        self.sent.append(f"number{len(self.sent):02}")
        letter_arrives(self.lab, self.sent[-1], ANNA, ANNA, PASSWORD, address)

    def require(self, address):
        """Each message is there once, and no other server answers."""
        wait_for("the mail", lambda: subjects(self.lab, ANNA, address) is not None)
        assert subjects(self.lab, ANNA, address) == self.sent
        serving = [node for node in self.lab.plan.nodes
                   if succeeds(self.lab, node, "pgrep --exact dovecot")]
        assert len(serving) == 1
        wait_for("the queue", lambda: succeeds(self.lab, serving[0], f"[ $({WAITING}) = 1 ]"))


def set_trap(lab, step):
    """Name the step at which setup stops. Only this file is written to the disk at once."""
    lab.copy_in("alice", "/root/trap", step.encode())
    sh(lab, "alice", "sync /root/trap /root")


def reach_trap(lab, pool):
    """Call setup until it has paused at the trap; return the call."""
    calls = [pool.submit(set_up_unattended, lab)]

    def is_trapped():
        if calls[-1].done():
            assert len(calls) < 5, "setup does not come to this step"
            calls.append(pool.submit(set_up_unattended, lab))
        return succeeds(lab, "alice", "[ -e /run/paused ]")

    wait_for("the trap", is_trapped, timeout=900)
    return calls[-1]


def cut_power(lab, victim, call, *, committed):
    """Cut the power of a node, and return when both are up and the call of setup has ended."""
    if victim == "alice" or committed:
        lab.reset(victim)
    else:
        lab.poweroff(victim)
    if victim == "bob":
        sh(lab, "alice", "rm /run/paused")
    if victim == "bob" and not committed:
        # A standby that is back in time would let setup get through, with no step left to try.
        wait_for("the way back", lambda: call.done() or succeeds(
            lab, "alice", f"[ -e {STATE}/plan.json ]; grep 'go back' {STATE}/move.log"),
            timeout=600)
        lab.poweron(victim)
    if not committed:
        wait([call])
    for node in lab.plan.nodes:
        wait_for(f"the boot of {node}", lambda: booted(lab, node))


@pytest.mark.timeout(7200)
@pytest.mark.parametrize("victim", ["alice", "bob"])
def test_a_power_cut_at_each_step_loses_no_message(image, victim):
    with ThreadPoolExecutor(len(STEPS)) as pool, \
            site(f"p{victim[0]}", FOR_TOWN, TOWN + TRAP + QUEUE) as lab:
        mail, own = Mail(lab), lab.plan.address("alice")
        sh(lab, "alice", "sync")
        mail.send(own)
        set_trap(lab, STEPS[0])
        for step, following in zip(STEPS, [*STEPS[1:], "none"]):
            print("power cut at", step, flush=True)
            call = reach_trap(lab, pool)
            committed = succeeds(lab, "alice", f"[ -e {STATE}/committed ]")
            # After the commit the move goes on by itself, and comes to the next trap.
            set_trap(lab, following if committed else "none")
            cut_power(lab, victim, call, committed=committed)
            if not committed:
                wait_for("the end of the move", lambda: succeeds(
                    lab, "alice", f"[ ! -e {STATE}/plan.json ]"), timeout=600)
                mail.require(own)
                mail.send(own)
                set_trap(lab, following)
        wait_for("the end of the move", lambda: succeeds(
            lab, "alice", f"[ ! -e {STATE}/plan.json ]"), timeout=600)
        wait_for_pair(lab)
        wait_for("the whole site", lambda: succeeds(
            lab, "alice", "crm_mon -1 | grep 'site_jobs.*Started'"))
        mail.require(ADDRESS)
        mail.send(ADDRESS)
        wait_for("a clean check", lambda: check(lab, "alice").returncode == 0)
