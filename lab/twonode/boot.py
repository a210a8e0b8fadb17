# SPDX-License-Identifier: GPL-2.0-or-later
"""The first process of a machine, which prepares the machine and then becomes its init.

There are two kinds of machines. A node executes systemd. A bench has no init: its first process
only waits, and callers enter it to run commands.
"""

from __future__ import annotations

import os
import signal
import socket
from pathlib import Path
from typing import Callable, Mapping, NoReturn, Optional, Sequence

from twonode import cgroup, linux, network, rootfs, watchdog
from twonode.plan import Plan

ENVIRONMENT = {"PATH": "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
               "LANG": "C.UTF-8"}


class BootFailed(Exception):
    """A machine failed to boot. Its console has the reason."""


def start(first_process: Callable[[], None], console: Path) -> int:
    """Fork process 1 of a new machine, and return its PID.

    first_process: the function that it runs, which returns only on failure.
    console: the file that gets its output.
    """
    child = linux.fork_as_init()
    if child != 0:
        return child
    try:
        _detach_from_parent(console)
        first_process()
    except BaseException as error:
        os.write(2, f"{type(error).__name__}: {error}\n".encode())
    os._exit(1)


def node(plan: Plan, name: str, machine: Path, group: Path, sysrq: Optional[Path],
         disks: Mapping[str, int], cables: socket.socket) -> NoReturn:
    """Run as process 1 of a node: build the machine, and execute its init.

    machine: the machine's directory.
    group: the machine's cgroup.
    sysrq: a FIFO that takes the place of /proc/sysrq-trigger, where the kernel has one.
    disks: name in /dev -> device number.
    cables: the socket on which the supervisor is asked to plug in the cables. It then gets the
        descriptors for a watchdog: one for the file, and one for the node's reboot calls.
    """
    linux.unshare(linux.CLONE_NEWNS | linux.CLONE_NEWUTS | linux.CLONE_NEWIPC | linux.CLONE_NEWNET)
    cgroup.join(group)
    linux.unshare(linux.CLONE_NEWCGROUP)
    cables.sendall(b"?")
    if cables.recv(1) != b"!":
        raise BootFailed("the supervisor did not plug in the cables")
    linux.make_mounts_private()
    socket.sethostname(name)
    network.configure_cards(plan, name)
    root = machine / "root"
    rootfs.assemble(Path(plan.image), machine / "disk", machine / "work", root,
                    layers=[Path(layer) for layer in plan.layers], block_devices=disks)
    rootfs.mount_cgroups(root)
    rootfs.hide_load(root)
    trigger = root / "proc/sysrq-trigger"
    if sysrq is not None and trigger.exists():
        # Pacemaker writes here when it panics. The real file would reset the host.
        linux.bind(sysrq, trigger)
    if name in plan.watchdogs:
        socket.send_fds(cables, [b"!"], [watchdog.mount(root), linux.hold_reboots()])
    cables.close()
    linux.pivot_root(root)
    # systemd expects its container manager to do this. Otherwise a service with private mounts
    # (corosync and apache have a private /tmp) keeps a disk mounted after the node has unmounted
    # it. The other node then mounts it too, which destroys the file system within a minute.
    linux.make_mounts_shared()
    linux.drop_capabilities()
    os.execve(plan.init, [plan.init, "--show-status=0"], {**ENVIRONMENT, "container": "lab"})


def bench(plan_image: Path, machine: Path, name: str, *, ready: socket.socket,
          own_network: bool, shares: Mapping[str, Path] = {},
          layers: Sequence[Path] = ()) -> NoReturn:
    """Run as process 1 of a machine without init: build it, report that on `ready`, and wait.

    own_network: create a network namespace with only loopback, instead of keeping the current one.
    shares: directory on the machine -> directory of the host that appears there.
    layers: the layers over the image, the uppermost first.
    """
    linux.unshare(linux.CLONE_NEWNS | linux.CLONE_NEWUTS | linux.CLONE_NEWIPC
                  | (linux.CLONE_NEWNET if own_network else 0))
    linux.make_mounts_private()
    socket.sethostname(name)
    if own_network:
        network.run_ip(["link set lo up"])
    root = machine / "root"
    rootfs.assemble(plan_image, machine / "disk", machine / "work", root, layers=layers)
    for inside, outside in shares.items():
        (root / inside.lstrip("/")).mkdir(parents=True, exist_ok=True)
        linux.bind(outside, root / inside.lstrip("/"))
    linux.pivot_root(root)
    linux.drop_capabilities()
    ready.sendall(b"!")
    ready.close()
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)       # the kernel reaps orphans
    while True:
        signal.pause()


def _detach_from_parent(console: Path) -> None:
    """Drop the parent's terminal, signal handlers and session."""
    signal.set_wakeup_fd(-1)
    for number in (signal.SIGCHLD, signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGPIPE):
        signal.signal(number, signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_SETMASK, [])
    os.setsid()
    nothing = os.open("/dev/null", os.O_RDONLY)
    output = os.open(console, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o644)
    os.dup2(nothing, 0)
    os.dup2(output, 1)
    os.dup2(output, 2)
