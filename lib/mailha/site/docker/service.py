# SPDX-License-Identifier: GPL-2.0-or-later
"""What site-services does around the start and the stop of Docker.

Docker starts the containers itself, by their restart policy. `compose up` is not used: it may pull
an image, and it waits for health checks that need the Internet.
"""

from __future__ import annotations

import re
import signal

from mailha.agent.declaration import Call
from mailha.common import errors
from mailha.node.machine import Machine
from mailha.products.dovecot import locks
from mailha.services.contents import Contents
from mailha.site.docker import banners, engine, health, traffic

READY_TIMEOUT = 90.0
"""Seconds for which the start waits for the banners of the mail containers."""

KILL_AFTER = 20.0
"""Seconds between SIGTERM and SIGKILL for a container that has outlived Docker."""

_IMAGE_DIRECTORIES = ("/overlay2", "/vfs", "/io.containerd.snapshotter.v1.overlayfs")


def prepare(call: Call, machine: Machine, site: Contents) -> None:
    """Make the node ready for Docker's start. Raises errors.Failed."""
    traffic.load(machine, site)
    machine.files.remove(health.FILE)
    if engine.is_running(machine) or any(engine.processes(machine)):
        return
    _remove_old_bridges(machine)
    removed, is_complete = locks.remove_stale(
        machine,
        list(site.mounts),
        call.time_left() / 4,
        of_any_host=True,
        is_skipped=lambda path: path.endswith(_IMAGE_DIRECTORIES) or path in site.machine,
    )
    if removed:
        call.log.warning(f"removed Dovecot's stale locks {errors.join_names(removed)}")
    if not is_complete:
        call.log.info("the search for stale locks has reached its time limit")


def _remove_old_bridges(machine: Machine) -> None:
    """Remove the unused bridges that Docker has named. Docker creates those that it needs.

    After `compose down` and `up` on the other node, an old bridge has the subnet of a new one, and
    would take its traffic.
    """
    for name in machine.files.names("/sys/class/net"):
        is_dockers = re.fullmatch("br-[0-9a-f]{12}", name)
        if is_dockers and not machine.files.names(f"/sys/class/net/{name}/brif"):
            machine.children.run(["ip", "link", "delete", name], timeout=engine.TIMEOUT)


def wait_until_ready(call: Call, machine: Machine, site: Contents) -> None:
    """Wait for the banners. Raises errors.Failed if this node cannot publish a mail port.

    A container that is broken or missing causes only a warning. It would fail on the other node
    too, and the administrator needs a running Docker to repair it.
    """
    for container in engine.containers(machine):
        if not container.is_running and health.expected_ports(machine, site, container):
            if cause := engine.inspect(machine, container, "State").get("Error"):
                raise errors.Failed(f"the container {container.name} cannot start: {cause}")
    health.note_rules(machine, site)
    if late := banners.wait(machine, min(READY_TIMEOUT, call.time_left() - 30)):
        call.log.warning(f"{errors.join_names(late)} sends no banner yet")


def end_containers(call: Call, machine: Machine) -> None:
    """End the containers that have outlived Docker, and undo prepare(). Raises errors.Failed.

    They survive if Docker has died or has live-restore, and umount succeeds while they write.
    """
    kill_at = machine.clock.monotonic() + min(KILL_AFTER, call.time_left() / 2)
    signalled = set()
    while left := list(engine.processes(machine)):
        if call.time_left() < 1:
            raise errors.Failed(
                f"the container {left[0][0][:12]} did not stop, even after SIGKILL",
                remedy=f"see 'systemctl status {left[0][1].pid}'",
            )
        for _, process in left:
            if machine.clock.monotonic() >= kill_at:
                machine.processes.signal(process, signal.SIGKILL)
            elif process.pid not in signalled:
                machine.processes.signal(process, signal.SIGTERM)
                signalled.add(process.pid)
        machine.clock.sleep(0.2)
    try:
        traffic.unload(machine)
    except errors.Failed as error:
        call.log.warning(f"the table {traffic.TABLE} is left: {error}")
