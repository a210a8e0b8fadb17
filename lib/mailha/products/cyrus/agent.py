# SPDX-License-Identifier: GPL-2.0-or-later
"""The agent ocf:mailha:cyrus: the Cyrus IMAP server of a node, or one of several that share it."""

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
              short="address of this instance alone",
              long="""\
Not set: the resource is the only Cyrus of its node, as the distribution's cyrus-imapd.service runs
it, with /etc/imapd.conf and /etc/cyrus.conf. Set, for one of several: the floating address that the
instance has for itself. Every TCP service of its cyrus.conf must listen on it, or on an address of
the other IP version, where the instance has one of each. An IPaddr2 in front of this resource
brings up each of them."""),
    Parameter("instance_root", Path(), unique_group="instance_root",
              short="directory of this instance",
              long="""\
The directory with the whole instance, where its disk is mounted: etc/imapd.conf and etc/cyrus.conf,
bin (if it has programs of its own) and data. With it, imapd_conf, cyrus_conf, binary_dir and
data_dir need only be set where they differ."""),
    Parameter("imapd_conf", Path(), unique_group="imapd_conf",
              short="imapd.conf of this instance",
              long="""\
The imapd.conf of this instance. Not set: etc/imapd.conf in instance_root. Unless it is
/etc/imapd.conf, each command in cyrus.conf has to name it with -C."""),
    Parameter("cyrus_conf", Path(), unique_group="cyrus_conf",
              short="cyrus.conf of this instance",
              long="The cyrus.conf of this instance. Not set: etc/cyrus.conf in instance_root."),
    Parameter("binary_dir", Path(),
              short="directory of Cyrus's programs",
              long="""\
The directory with the master and the programs that it runs. Not set: bin in instance_root if there
is a master in it, else where the distribution has them."""),
    Parameter("data_dir", Path(),
              short="directory of the data, which must be mounted",
              long="""\
The directory with the data: where its disk is mounted, and where the version that last ran is
recorded. Not set: data in instance_root if a disk is mounted there, else instance_root itself,
else the configdirectory of imapd.conf."""),
    REQUIRE_MOUNT,
    Parameter("user", User(), default=USER,
              short="user of Cyrus",
              long="""\
The user whom the master becomes and whom the data belongs to. The data must belong to the number
that this user has on each node."""),
    Parameter("manager", Choice("systemd", "direct"), default="systemd",
              short="who runs the master",
              long="""\
systemd runs mailha-cyrus@RESOURCE.service, which comes with this package. direct lets the agent run
the master itself, on nodes without systemd."""),
    require_stonith("Two Cyrus servers on the same\ndata destroy it, and lose mail that they have "
                    "acknowledged."),
    MANUAL_NODE,
)


def contradictions(parameters: Mapping[str, Any]) -> Iterable[str]:
    """Yield which parameters contradict each other, or the purpose of an instance."""
    if not parameters["ip"]:
        for name in ("instance_root", "imapd_conf", "cyrus_conf", "binary_dir"):
            if parameters[name]:
                yield (f"{name} is for one Cyrus of several, which has an address of its own; set "
                       f"ip to that, or leave out {name}")
        if parameters["manager"] != "systemd":
            yield "manager=direct is for one Cyrus of several; set ip to its address"
        return
    ip = canonical(parameters["ip"])
    if ip in ("0.0.0.0", "::") or ip == "::1" or ip.startswith("127."):
        yield (f"ip={parameters['ip']} is no floating address: the other instances would have it "
               "in common; name the address of an IPaddr2 in front of this resource")
    if not parameters["instance_root"]:
        for name in ("imapd_conf", "cyrus_conf"):
            if not parameters[name]:
                yield (f"neither instance_root nor {name} is set, so that nobody knows which "
                       "instance is meant; set instance_root, or both imapd_conf and cyrus_conf")


AGENT = Agent(
    "cyrus",
    short="Runs the Cyrus IMAP server of a node, or one of several",
    long="""\
Without parameters it runs the Cyrus IMAP of the distribution. It also notices that Cyrus hangs or
lacks a service, which systemd does not. Put it into a group after ocf:mailha:fencing-guard, the
Filesystems of its data and ocf:mailha:cyrus-storage.

With ip and instance_root it runs one of several Cyrus servers: a master process with its own
imapd.conf, cyrus.conf, disk and floating address. Each has a home node, and runs on another node
when that is dead. Put it last into a group, after ocf:mailha:fencing-guard, its Filesystem,
ocf:mailha:cyrus-storage and its IPaddr2.

start returns when every service of cyrus.conf greets. If the commands of START in cyrus.conf take
longer than the timeout, they continue, and monitor says "degraded" until they end. start refuses
without working STONITH, without its mounted disk or its address, if the user has another number
than the owner of the data, and with software that is older than the data. A newer release waits for
'mailha accept-version RESOURCE'. With several servers it also refuses what lets two of them disturb
each other, with file and line: a listener on "*" or localhost, a command without "-C FILE", a path
or socket of another server, a port that is in use or unknown to /etc/services, a START section that
does not recover the databases.

monitor checks the unit, the master process and its listeners (depth 0), or the greetings of IMAP,
POP3, LMTP, sieve and HTTP (depth 10). If all maxchild processes of a service are busy, it is
"degraded", because a restart would disconnect everybody. If imapd.conf names saslauthd, start and
depth 10 start that daemon. If that fails, nobody can log in, and the resource is "degraded".

After each start a separate unit repairs mailboxes that a power cut has closed ("Mailbox has an
invalid format"), while all others are served. Depth 10 says "degraded" while one is closed, or if
that unit has failed. With manager=direct you call 'mailha mailboxes --repair RESOURCE' yourself.

stop succeeds when the master and all its processes have ended, also those that a crash has left. It
touches no other server.

Of several servers systemd runs each as mailha-cyrus@RESOURCE.service, which comes with this package
and is never enabled. There the distribution's own cyrus-imapd.service must not run: it
would listen on every address.""",
    parameters=PARAMETERS,
    actions=actions(Cyrus, to_start=600, to_stop=300),
    check=contradictions,
    findings=findings,
)
