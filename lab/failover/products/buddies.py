# SPDX-License-Identifier: GPL-2.0-or-later
"""Two Cyrus servers that back each other up: examples/cyrus-buddies.

server1 prefers alice and server2 prefers bob; each has a disk and an address. The demo moves
server1 to bob and back. Then alice loses power, and bob runs both servers until server1 is moved
back.
"""

from __future__ import annotations

import re
import subprocess
from pathlib import Path
from typing import Callable, Dict, List, Mapping, NamedTuple, Set

from failover import mailboxes
from failover.mail import MailSender
from failover.product import EXAMPLES, CannotLook, Connect, Move, Product, Reader
from mailserver.recipe import MAIL
from twonode.lab import Lab, LabError
from twonode.plan import Plan


class Server(NamedTuple):
    """One instance. home: its preferred node. address: its floating address. users: mailboxes."""

    name: str
    home: str
    address: str
    users: "tuple[str, ...]"

    @property
    def root(self) -> str:
        """Where its disk is mounted."""
        return f"/usr/local/cyrus-{self.name}"

    @property
    def resource(self) -> str:
        """The resource that runs it."""
        return f"{self.name}_cyrus"

    @property
    def unit(self) -> str:
        """The unit that it runs in."""
        return f"mailha-cyrus@{self.resource}.service"

    @property
    def device(self) -> str:
        """Its disk, as the nodes see it."""
        return f"/dev/san-{self.name}"


SERVERS = (Server("server1", "alice", "198.51.100.100", ("anna", "boris", "clara")),
           Server("server2", "bob", "198.51.100.101", ("dora", "emil", "frida")))

IMAP_PORT, LMTP_PORT = 143, 24
MESSAGES_PER_SECOND = 5.0
PASSWORD = "lab"

NODE_FILES = EXAMPLES / "cyrus-buddies/nodes"

FOR_THE_LAB = """
# For the lab: users log in without TLS, and the first message creates a mailbox.
allowplaintext: yes
autocreate_quota: 0
autocreate_post: yes
"""

# An administrator runs this once for each new instance.
NEW_INSTANCE = r"""
blkid {device} >/dev/null 2>&1 || mkfs.ext4 -q {device}
mount {device} {root}
trap 'umount {root}' EXIT
install -d -m 0755 {root}/etc {root}/data
install -d -m 0750 -o cyrus -g mail {root}/data/conf {root}/data/partition1 {root}/data/sieve
cat > {root}/etc/imapd.conf <<'END_OF_FILE'
{imapd_conf}
END_OF_FILE
cat > {root}/etc/cyrus.conf <<'END_OF_FILE'
{cyrus_conf}
END_OF_FILE
openssl req -x509 -newkey rsa:2048 -nodes -days 30 -subj /CN={name}.example.com \
    -keyout {root}/etc/{name}.key -out {root}/etc/{name}.crt 2>/dev/null
for user in cyrus {users}; do
    echo {password} | saslpasswd2 -p -c -f {root}/etc/sasldb2 -u {name}.example.com $user
done
chown cyrus:mail {root}/etc/sasldb2 {root}/etc/{name}.key
sync -f {root}
"""


class Buddies(Product):
    """Two instances of Cyrus, one on each node."""

    name = "buddies"
    introduction = """\
mailha keeps two Cyrus servers available that back each other up. This demo boots two real systems
on this machine, alice and bob. systemd, Corosync, Pacemaker, fencing and Cyrus come from Debian.
server1 normally runs on alice, server2 on bob.
"""
    example = "cyrus-buddies"
    disks = {server.name: 256 for server in SERVERS}
    layers = (MAIL,)
    differences = {
        "ip=203.0.113.111": f"ip={SERVERS[0].address}",
        "ip=203.0.113.112": f"ip={SERVERS[1].address}",
        "/dev/mapper/cyrus-server1": SERVERS[0].device,
        "/dev/mapper/cyrus-server2": SERVERS[1].device,
    }
    main = SERVERS[0].resource
    killed = tuple(server.unit for server in SERVERS)
    moves_before = (Move(SERVERS[0].name, SERVERS[0].resource, "bob"),
                    Move(SERVERS[0].name, SERVERS[0].resource, "alice"))
    moves_after = (Move(SERVERS[0].name, SERVERS[0].resource, "alice"),)

    def provision(self, node: str, disk: Path, plan: Plan) -> None:
        """Make the mount points."""
        for server in SERVERS:
            (disk / server.root.lstrip("/")).mkdir(parents=True)

    def prepare_shared(self, lab: Lab, say: Callable[[str], None]) -> None:
        """Make both instances, from one node."""
        say("filling the shared disks: two instances of Cyrus, each with its users")
        for server in SERVERS:
            files = configuration_files(server)
            script = NEW_INSTANCE.format(
                device=server.device, root=server.root, name=server.name,
                users=" ".join(server.users), password=PASSWORD,
                imapd_conf=files["imapd.conf"], cyrus_conf=files["cyrus.conf"])
            lab.execute(lab.plan.nodes[0], ["/bin/sh", "-eu"], timeout=120, input=script.encode())

    def senders(self, connect: Connect) -> List[MailSender]:
        """Return one sender for each instance. It delivers by LMTP to the instance's address."""
        return [_sender(server, connect) for server in SERVERS]

    def read(self, connect: Connect) -> Reader:
        """Return an IMAP client of the first user."""
        return mailboxes.log_in(lambda timeout: connect(SERVERS[0].address, IMAP_PORT, timeout),
                                SERVERS[0].users[0], PASSWORD)

    def look_for(self, wanted: Set[str], lab: Lab, places: Mapping[str, str], connect: Connect,
                 say: Callable[[str], None]) -> Set[str]:
        """Return the messages whose text the users of both instances can read by IMAP."""
        say(f"looking for {len(wanted)} acknowledged messages by IMAP, at both addresses")
        message_ids: Set[str] = set()
        for server in SERVERS:
            try:
                read = by_imap(server, connect)
            except (OSError, mailboxes.Refused, LabError, subprocess.SubprocessError) as error:
                raise CannotLook(f"{server.name}: {error}") from error
            say(f"{len(wanted & read)} are readable and complete on {server.name}")
            message_ids |= read
        return message_ids

    def resource_of(self, service: str) -> str:
        """Return the resource that runs a unit."""
        return next(server.resource for server in SERVERS if server.unit == service)

    def load(self, lab: Lab, node: str) -> str:
        """Describe the number of processes and the CPU time of each instance on a node."""
        loads = []
        for server in SERVERS:
            # All instances of a template unit share one slice.
            group = ("/sys/fs/cgroup/system.slice/"
                     f"system-mailha\\x2dcyrus.slice/{server.unit}")
            output = lab.execute(node, ["cat", f"{group}/cgroup.procs", f"{group}/cpu.stat"],
                                 timeout=20, check=False).stdout
            processes = re.findall(r"^\d+$", output, re.MULTILINE)
            used = re.search(r"^usage_usec (\d+)$", output, re.MULTILINE)
            if processes:
                cpu = f" ({int(used.group(1)) / 1e6:.1f} s of CPU so far)" if used else ""
                loads.append(f"{server.name} with {len(processes)} processes{cpu}")
        rate = MESSAGES_PER_SECOND * len(loads)
        return f"{node} now runs {' and '.join(loads)}, {rate:.0f} messages a second"


def product() -> Product:
    """Return both servers."""
    return Buddies()


def configuration_files(server: Server) -> Dict[str, str]:
    """Return the example's files for an instance, with the lab's values."""
    files = {}
    for name in ("imapd.conf", "cyrus.conf"):
        text = (NODE_FILES / name).read_text().replace("server1", server.name)
        text = text.replace("203.0.113.111", server.address)
        files[name] = text
    files["imapd.conf"] = files["imapd.conf"].replace("allowplaintext: no\n", "") + FOR_THE_LAB
    return files


def by_imap(server: Server, connect: Connect) -> Set[str]:
    """Return the Message-ID of every complete message that an instance's users can read."""
    return mailboxes.by_imap(lambda timeout: connect(server.address, IMAP_PORT, timeout),
                             [(user, PASSWORD) for user in server.users])


def _sender(server: Server, connect: Connect) -> MailSender:
    return MailSender(lambda timeout: connect(server.address, LMTP_PORT, timeout),
                      list(server.users), MESSAGES_PER_SECOND,
                      label=f"messages accepted by {server.name}")
