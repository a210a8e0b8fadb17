# SPDX-License-Identifier: GPL-2.0-or-later
"""For benchmarks: a site on alice and an empty bob, ready for `mailha setup`."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any, Mapping, Sequence

from twonode.lab import Lab, Provision
from twonode.layer import Recipe
from twonode.plan import BMC_OPERATOR, BMC_PASSWORD

ADDRESS = "198.51.100.100"

SETUP = "mailha setup --answers /root/answers"

_ANSWERS = f"""\
other: bob
bmc-user: {BMC_OPERATOR}
bmc-password: {BMC_PASSWORD}
address: {ADDRESS}
reset.alice: no
reset.bob: no
"""


def machines(name: str, archive: Recipe, mebibytes: int, *, disks: Mapping[str, int] = {},
             provision: Sequence[Provision] = (), kind: type[Lab] = Lab, **options: Any) -> Lab:
    """Return a lab that is not up yet. mebibytes: the size of the mail disk. Others: see Lab."""
    return kind(name, disks={"mail": mebibytes, **disks}, layers=(archive,),
                provision=[_without_cluster, *provision], **options)


def build(lab: Lab, site: str, answers: Sequence[str] = (), disk: str = "/dev/san-mail") -> None:
    """Build a site on alice, and allow SETUP to log in to bob. The lab may still be booting.

    answers: further lines for the answers file.
    """
    for node in lab.plan.nodes:
        sh(lab, node, "until systemctl start basic.target; do sleep 1; done; ssh-keygen -A; "
           "systemctl enable --now ssh")
    sh(lab, "alice", site)
    lines = [_ANSWERS, f"disk: {disk}", *answers, ""]
    lab.copy_in("alice", "/root/answers", "\n".join(lines).encode(), 0o600)
    sh(lab, "bob", re.findall(r"mailha setup --join '.*'", sh(lab, "alice", SETUP, check=False))[0])


def sh(lab: Lab, node: str, script: str, check: bool = True) -> str:
    """Run a script, and return its stdout and stderr."""
    result = lab.execute(node, ["bash", "-euc", script], timeout=7200, check=check)
    return f"{result.stdout}{result.stderr}"


def _without_cluster(node: str, disk: Path) -> None:
    """Remove the lab's cluster configuration."""
    for file in ("etc/corosync/corosync.conf", "etc/corosync/authkey",
                 "var/lib/pacemaker/cib/cib.xml"):
        (disk / file).unlink()
