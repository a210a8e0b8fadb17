# SPDX-License-Identifier: GPL-2.0-or-later
"""The ocf:mailha:cyrus agent. It runs a node's only Cyrus IMAP server, or one of several."""

from __future__ import annotations

from typing import Any, Iterable, Mapping

from mailha.agent.declaration import Agent, Parameter
from mailha.agent.values import Address, Choice, Path, User
from mailha.cluster.manual_calls import join_cluster
from mailha.node.sockets import canonical
from mailha.products.cyrus.mailserver import Cyrus
from mailha.products.cyrus.profile import USER
from mailha.products.cyrus.validation import findings
from mailha.services import guards, partial, updating
from mailha.services.actions import actions, with_fencing
from mailha.services.parameters import MANUAL_NODE, REQUIRE_MOUNT, require_stonith

PARAMETERS = (
    Parameter("ip", Address(), unique_group="ip",
              short="floating address of this instance",
              long="""\
If not set, the resource is the only Cyrus instance on its node, and is run by the distribution's
cyrus-imapd.service with /etc/imapd.conf and /etc/cyrus.conf. With several instances, set this to
the floating address that only this instance uses. Every TCP service in its cyrus.conf must listen
on this address. If the instance has both an IPv4 and an IPv6 address, services may also listen on
the second address. Each address needs an IPaddr2 resource that starts before this resource."""),
    Parameter("instance_root", Path(), unique_group="instance_root",
              short="directory of this instance",
              long="""\
The directory where the instance's disk is mounted. It contains etc/imapd.conf, etc/cyrus.conf and
data, and also bin if the instance has its own programs. If you set this parameter, you need to set
imapd_conf, cyrus_conf, binary_dir and data_dir only where they differ from this layout."""),
    Parameter("imapd_conf", Path(), unique_group="imapd_conf",
              short="imapd.conf of this instance",
              long="""\
The imapd.conf of this instance. Default: etc/imapd.conf in instance_root. Unless it is
/etc/imapd.conf, each command in cyrus.conf must specify it with -C."""),
    Parameter("cyrus_conf", Path(), unique_group="cyrus_conf",
              short="cyrus.conf of this instance",
              long="The cyrus.conf of this instance. Default: etc/cyrus.conf in instance_root."),
    Parameter("binary_dir", Path(),
              short="directory of Cyrus's programs",
              long="""\
The directory that contains the master and the programs that it runs. Default: bin in instance_root
if it contains a master, otherwise the distribution's directory."""),
    Parameter("data_dir", Path(),
              short="data directory, which must be mounted",
              long="""\
The directory where the data disk is mounted. The last Cyrus version to run on the data is recorded
there. Default: data in instance_root if a disk is mounted there, otherwise instance_root. If that
is not set either, the configdirectory in imapd.conf is used."""),
    REQUIRE_MOUNT,
    Parameter("user", User(), default=USER,
              short="user that Cyrus runs as",
              long="""\
The user that the master runs as and that owns the data. On every node, the uid of this user must be
the uid that owns the data."""),
    Parameter("manager", Choice("systemd", "direct"), default="systemd",
              short="how the master is run",
              long="""\
systemd: use mailha-cyrus@RESOURCE.service, which comes with this package. direct: the agent runs
the master itself; use this on nodes without systemd."""),
    require_stonith("Two Cyrus servers running on the\nsame data destroy it, and lose mail that "
                    "they have acknowledged."),
    MANUAL_NODE,
)


def contradictions(parameters: Mapping[str, Any]) -> Iterable[str]:
    """Yield a message for each invalid combination of parameters."""
    if not parameters["ip"]:
        for name in ("instance_root", "imapd_conf", "cyrus_conf", "binary_dir"):
            if parameters[name]:
                yield (f"{name} applies only when there are several Cyrus instances, each with its "
                       f"own address; set ip to this instance's address, or remove {name}")
        if parameters["manager"] != "systemd":
            yield ("manager=direct applies only when there are several Cyrus instances; set ip to "
                   "this instance's address")
        return
    ip = canonical(parameters["ip"])
    if ip in ("0.0.0.0", "::") or ip == "::1" or ip.startswith("127."):
        yield (f"ip={parameters['ip']} is not a floating address: all instances would share it; "
               "use the address of an IPaddr2 resource that starts before this resource")
    if not parameters["instance_root"]:
        for name in ("imapd_conf", "cyrus_conf"):
            if not parameters[name]:
                yield (f"neither instance_root nor {name} is set, so the instance cannot be "
                       "identified; set instance_root, or both imapd_conf and cyrus_conf")


AGENT = Agent(
    "cyrus",
    short="Runs the Cyrus IMAP server of a node, or one of several",
    long=f"""\
Without parameters, this agent runs the distribution's Cyrus IMAP. Unlike systemd, it also detects
when Cyrus hangs or when one of its services is missing. Put it in a group after
ocf:mailha:fencing-guard, the Filesystem resources for its data, and ocf:mailha:cyrus-storage.

With ip and instance_root, it runs one of several Cyrus instances: a master process with its own
imapd.conf, cyrus.conf, disk and floating address. Each instance has a home node, and runs on
another node while the home node is down. Put it last in a group, after ocf:mailha:fencing-guard,
its Filesystem, ocf:mailha:cyrus-storage and its IPaddr2.

The start action returns when every service in cyrus.conf sends its banner. If the commands in the
START section of cyrus.conf outlast the timeout, they keep running, and the monitor action reports
"degraded" until they finish. The start is refused if STONITH is not working, if the disk or the
address is missing, if the user's uid does not own the data, or if the software is older than the
data. A newer release does not start until you run 'mailha accept-version RESOURCE'. With several
instances, the start action also rejects settings that would make them interfere with each other,
and reports the file and line: a listener on "*" or localhost, a command without "-C FILE", a path
or socket that belongs to another instance, a port that is in use or not in /etc/services, or a
START section that does not recover the databases.

The monitor action checks the unit, the master process and its listeners (depth 0), or the IMAP,
POP3, LMTP, sieve and HTTP banners (depth 10). If all of a service's maxchild processes are busy, it
only reports "degraded", because a restart would disconnect all users. If imapd.conf uses saslauthd,
the start action and the depth 10 monitor start that daemon. If that fails, no user can log in, and
the resource is "degraded".

A Cyrus that is slow, refuses the monitor, or is blocked by a firewall is "degraded" too. Silence
without such a cause fails after five minutes.

After each start, a separate unit repairs any mailboxes damaged by a power cut ("Mailbox has an
invalid format"), while Cyrus serves all other mailboxes. The depth 10 monitor reports "degraded"
while a mailbox is damaged, or if that unit has failed. With manager=direct, run
'mailha mailboxes --repair RESOURCE' yourself.

The stop action succeeds when the master and all its processes have exited, including any left
behind by a crash. It does not touch other instances.

With several instances, systemd runs each one as mailha-cyrus@RESOURCE.service, which comes with
this package and is never enabled. The distribution's cyrus-imapd.service must not run on these
nodes, because it would listen on every address.

{partial.DESCRIPTION}

{guards.DESCRIPTION}

{updating.DESCRIPTION}""",
    parameters=PARAMETERS,
    actions=actions(Cyrus, to_start=600, to_stop=300),
    check=contradictions,
    findings=with_fencing(findings),
    before=join_cluster,
)
