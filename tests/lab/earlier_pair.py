# SPDX-License-Identifier: GPL-2.0-or-later
"""A pair that the setup of an earlier release has made."""

from __future__ import annotations

import contextlib
import subprocess
from pathlib import Path

import dovecot_site
from bare_machines import let_in, machines, set_up_unattended
from mailserver.sites import FOR_TOWN, INSTALL
from whole_sites import sh

RELEASED = "7455e9c"
LIBRARY = "/usr/lib/ocf/lib"

# That release needs the packages on both machines. It asks no question about a service that runs on
# both machines, even if the service has data.
PACKAGES = f"{INSTALL} cron postfix dovecot-imapd dovecot-lmtpd redis-server"


@contextlib.contextmanager
def earlier_pair(suffix):
    """Create a pair with the earlier release, and then install the current library."""
    archive = subprocess.run(["git", "-c", "safe.directory=*", "-C", Path(__file__).parents[2],
                              "archive", f"{RELEASED}:lib", "mailha"], stdout=subprocess.PIPE,
                             check=True).stdout
    with machines(suffix, lambda node, disk: None, disks={"mail": 256}, layers=(FOR_TOWN,)) as lab:
        for node in lab.plan.nodes:
            lab.copy_in(node, "/run/old.tar", archive)
            sh(lab, node, f"{PACKAGES}; cd {LIBRARY}; mv mailha new; tar -xf /run/old.tar")
        sh(lab, "alice", dovecot_site.VIRTUAL + dovecot_site.OLD_MESSAGE)
        let_in(lab)
        assert set_up_unattended(lab, "mail: alice").returncode == 0
        for node in lab.plan.nodes:
            sh(lab, node, f"cd {LIBRARY}; mv mailha old; mv new mailha; rm -r old")
        yield lab
