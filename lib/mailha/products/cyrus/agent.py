# SPDX-License-Identifier: GPL-2.0-or-later
"""The agent ocf:mailha:cyrus. It runs the only Cyrus IMAP server of a node, or one of several."""

from __future__ import annotations

from typing import Any, Iterable, Mapping

from mailha.agent.declaration import Agent, Parameter
from mailha.agent.values import Address, Choice, Path, User
from mailha.node.sockets import canonical
from mailha.products.cyrus.mailserver import Cyrus
from mailha.products.cyrus.profile import USER
from mailha.products.cyrus.validation import findings
from mailha.services.actions import actions
from mailha.services.parameters import MANUAL_NODE, REQUIRE_MOUNT, require_stonith

PARAMETERS = (
    Parameter("ip", Address(), unique_group="ip",
              short="floating address of this instance",
              long="""\
If not set, the resource is the only Cyrus on its node, and the distribution's cyrus-imapd.service
runs it with /etc/imapd.conf and /etc/cyrus.conf. With several instances, set it to the floating
address that only this instance uses. Every TCP service in its cyrus.conf must listen on this
address. If the instance has both an IPv4 and an IPv6 address, services may also listen on the other
one. Each address needs an IPaddr2 resource before this resource."""),
    Parameter("instance_root", Path(), unique_group="instance_root",
              short="directory of this instance",
              long="""\
The directory where the disk of the instance is mounted. It contains etc/imapd.conf, etc/cyrus.conf,
data, and bin if the instance has its own programs. If it is set, set imapd_conf, cyrus_conf,
binary_dir and data_dir only where they differ from this layout."""),
    Parameter("imapd_conf", Path(), unique_group="imapd_conf",
              short="imapd.conf of this instance",
              long="""\
The imapd.conf of this instance. Default: etc/imapd.conf in instance_root. Unless it is
/etc/imapd.conf, each command in cyrus.conf must name it with -C."""),
    Parameter("cyrus_conf", Path(), unique_group="cyrus_conf",
              short="cyrus.conf of this instance",
              long="The cyrus.conf of this instance. Default: etc/cyrus.conf in instance_root."),
    Parameter("binary_dir", Path(),
              short="directory of Cyrus's programs",
              long="""\
The directory with the master and the programs that it runs. Default: bin in instance_root if it
contains a master, else the distribution's directory."""),
    Parameter("data_dir", Path(),
              short="data directory, which must be mounted",
              long="""\
The directory where the data disk is mounted. The version of Cyrus that ran last is recorded in it.
Default: data in instance_root if a disk is mounted there, else instance_root, else the
configdirectory of imapd.conf."""),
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
the master itself, for nodes without systemd."""),
    require_stonith("Two Cyrus servers on the same\ndata destroy it, and lose mail that they have "
                    "acknowledged."),
    MANUAL_NODE,
)


def contradictions(parameters: Mapping[str, Any]) -> Iterable[str]:
    """Yield a message for each invalid combination of parameters."""
    if not parameters["ip"]:
        for name in ("instance_root", "imapd_conf", "cyrus_conf", "binary_dir"):
            if parameters[name]:
                yield (f"{name} is only for one of several Cyrus instances, each with its own "
                       f"address; set ip to that address, or remove {name}")
        if parameters["manager"] != "systemd":
            yield "manager=direct is only for one of several Cyrus instances; set ip to its address"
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
    long="""\
Without parameters it runs the distribution's Cyrus IMAP. Unlike systemd, it also detects that Cyrus
hangs or that one of its services is missing. Put it into a group after ocf:mailha:fencing-guard,
the Filesystem resources of its data, and ocf:mailha:cyrus-storage.

With ip and instance_root it runs one of several Cyrus instances: a master process with its own
imapd.conf, cyrus.conf, disk and floating address. Each instance has a home node, and runs on
another node while the home node is down. Put it last in a group, after ocf:mailha:fencing-guard,
its Filesystem, ocf:mailha:cyrus-storage and its IPaddr2.

start returns when every service in cyrus.conf sends its banner. If the commands in the START
section of cyrus.conf outlast the timeout, they continue, and monitor reports "degraded" until they
end. start refuses if STONITH does not work, if the disk or the address is missing, if the user's
uid does not own the data, or if the software is older than the data. A newer release waits for
'mailha accept-version RESOURCE'. With several instances, start also refuses settings that make them
interfere with each other, and names the file and line: a listener on "*" or localhost, a command
without "-C FILE", a path or socket of another instance, a port that is in use or not in
/etc/services, or a START section that does not recover the databases.

monitor checks the unit, the master process and its listeners (depth 0), or the banners of IMAP,
POP3, LMTP, sieve and HTTP (depth 10). If all maxchild processes of a service are busy, it reports
"degraded", because a restart would disconnect all users. If imapd.conf uses saslauthd, start and
the depth 10 monitor start that daemon. If that fails, no user can log in, and the resource is
"degraded".

After each start, a separate unit repairs mailboxes that a power cut has damaged ("Mailbox has an
invalid format"), while Cyrus serves all others. Depth 10 reports "degraded" while a mailbox is
damaged, or if that unit has failed. With manager=direct, run 'mailha mailboxes --repair RESOURCE'
yourself.

stop succeeds when the master and all its processes have exited, including any that a crash has left
behind. It does not touch other instances.

With several instances, systemd runs each as mailha-cyrus@RESOURCE.service, which comes with this
package and is never enabled. The distribution's cyrus-imapd.service must not run on these nodes,
because it would listen on every address.""",
    parameters=PARAMETERS,
    actions=actions(Cyrus, to_start=600, to_stop=300),
    check=contradictions,
    findings=findings,
)
