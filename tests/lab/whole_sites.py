# SPDX-License-Identifier: GPL-2.0-or-later
"""A site on alice and an empty bob, with helpers for the tests of a whole site."""

from __future__ import annotations

import contextlib
import imaplib
import subprocess

from bare_machines import ADDRESS, booted, let_in, log_in, machines
from mailserver.sites import PASSWORD
from twonode.lab import LabError
from waiting import wait_for


@contextlib.contextmanager
def site(suffix, archive, script, mebibytes=256, disks={}, **options):
    """Start two machines: alice with a site, and bob without mail software."""
    with machines(suffix, lambda node, disk: None, disks={"mail": mebibytes, **disks},
                  layers=(archive,), **options) as lab:
        sh(lab, "alice", script)
        let_in(lab)
        yield lab


def sh(lab, node, script):
    """Run a script, assert that it succeeds, and return its output."""
    result = lab.execute(node, ["bash", "-euc", script], timeout=900, check=False)
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout.strip()


def tar_succeeded(result):
    """Return True if tar has saved all files. It exits with 1 if one changed while it read them."""
    return result.returncode == 0 or result.returncode == 1 and any(
        text in result.stdout + result.stderr for text in ("file changed", "File removed"))


def succeeds(lab, node, script):
    """Return True if a script succeeds; False also if the node is down."""
    try:
        return not lab.execute(node, ["bash", "-euc", script], timeout=120, check=False).returncode
    except (LabError, subprocess.TimeoutExpired, OSError):
        return False


def words(result):
    """Return the stdout and stderr of a command as one line."""
    return " ".join((result.stdout + result.stderr).split())


def check(lab, node, *options):
    """Run `mailha check` on a node, and return the first result that covers its peer.

    The command waits 15 s for the peer's facts. On a busy host that is not always enough, and it
    rightly reports that it could not check them.
    """
    def complete_result():
        result = lab.execute(node, ["mailha", "check", *options], timeout=120, check=False)
        if "it did not answer within" in result.stdout + result.stderr:
            print(result.stderr)
            return None
        return result

    return wait_for(f"a check on {node} that its peer answers in time", complete_result)


def subjects(lab, user, address=ADDRESS):
    """Return the subjects in a user's inbox; None if the server does not respond."""
    try:
        client = log_in(lab, user, PASSWORD, address)
        count = int(client.select("INBOX")[1][0])
        headers = client.fetch("1:*", "(BODY.PEEK[HEADER.FIELDS (SUBJECT)])")[1] if count else []
    except (OSError, imaplib.IMAP4.error):
        return None
    return sorted(part[1].decode().partition(":")[2].strip() for part in headers
                  if isinstance(part, tuple))


def wait_for_site(lab, node):
    """Wait until the whole site runs on a node. Its jobs start last."""
    wait_for(f"the site on {node}", lambda: succeeds(
        lab, node, f"crm_mon -1 | grep -c 'site_jobs.*Started {node}'"))


def power_cut(lab, node, other):
    """Cut the power of the active node, and wait until the other node runs the site."""
    lab.poweroff(node)
    wait_for_site(lab, other)


def wait_for_pair(lab):
    """Wait until both nodes are up and in the cluster."""
    for node in lab.plan.nodes:
        wait_for(f"the boot of {node}", lambda: booted(lab, node))
    wait_for("both nodes online", lambda: lab.online("bob") == {"alice", "bob"})


def switchover(lab, group, node):
    """Switch the site over to a node with Pacemaker's commands."""
    sh(lab, node, f"crm_resource -r {group} --move -N {node}; crm_resource --wait; "
       f"crm_resource -r {group} --clear")
    wait_for_site(lab, node)
