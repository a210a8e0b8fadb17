# SPDX-License-Identifier: GPL-2.0-or-later
"""The node on which the monitor of Cyrus is measured: one instance with connected users.

Each connected user is a process of the instance. These processes must not make a monitor more
expensive.
"""

from __future__ import annotations

import os
from contextlib import contextmanager
from typing import Callable, Iterator, List, Tuple

from failover.products.buddies import IMAP_PORT, SERVERS, Buddies
from twonode.enter import CommandFailed
from twonode.lab import Lab

from monitorcost import node
from monitorcost.contestants import CLIENTS, CYRUS, CYRUS_STORAGE, filesystem

SERVER = SERVERS[0]
USERS = 100
FILESYSTEM = filesystem(SERVER.device, SERVER.root)

MOUNT = f"""
ip address add {SERVER.address}/24 dev eth0
mount {SERVER.device} {SERVER.root}
"""

CONNECT = f"""
import socket, time
held = [socket.create_connection(("{SERVER.address}", {IMAP_PORT})) for _ in range({USERS})]
for connection in held:
    connection.recv(100)
time.sleep(86400)
"""

# This process ends with the node.
COME = ["systemd-run", "--unit=users", "python3", "-c", CONNECT]

COUNT = ["sh", "-c", f"group=$(systemctl show --property=ControlGroup --value {SERVER.unit}); "
         f"n=0; while [ $n -lt {USERS} ]; do sleep 0.2; "
         "n=$(wc -l </sys/fs/cgroup$group/cgroup.procs); done"]


@contextmanager
def running(progress: Callable[[str], None]) -> Iterator[Tuple[Lab, List[str]]]:
    """Bring a lab up in which an instance of Cyrus runs; yield it and the instance's unit."""
    node.end_labs_of_dead_runs()
    product = Buddies()
    lab = Lab(f"b{os.getpid()}", suite=node.SUITE, layers=product.layers, disks=product.disks,
              provision=[lambda name, disk: product.provision(name, disk, lab.plan),
                         node.add_meter])
    try:
        lab.up(progress=progress)
        product.prepare_shared(lab, progress)
        progress(f"starting the services, and connecting {USERS} users")
        try:
            lab.execute(node.NODE, ["/bin/sh", "-eu"], input=node.COMPILED, timeout=30)
            lab.execute(node.NODE, ["/bin/sh", "-eu"], input=MOUNT, timeout=60)
            node.act(lab, CYRUS_STORAGE, "start")
            node.act(lab, CYRUS, "start")
            node.act(lab, CLIENTS, "start")
            # ocf:mailha:clients lists only the connections of other machines.
            lab.execute(lab.plan.nodes[1], COME, timeout=30)
            lab.execute(node.NODE, COUNT, timeout=120)
        except CommandFailed as error:
            raise node.BenchFailed(str(error)) from error
        yield lab, [SERVER.unit]
    finally:
        progress("removing the lab")
        lab.down()
