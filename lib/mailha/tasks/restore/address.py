# SPDX-License-Identifier: GPL-2.0-or-later
"""Give a restored server the floating addresses of its lost pair, or another address.

The unit that adds them is the one that `mailha setup` expects of a server that keeps its address.
"""

from __future__ import annotations

from mailha.common import errors
from mailha.node import editing, routes
from mailha.node.machine import Machine
from mailha.pair.node import CommandFailed, local
from mailha.pair.software import install_hint
from mailha.services.contents import Contents
from mailha.site.addresses import address_files, closed_ports, lost_addresses
from mailha.site.docker import engine
from mailha.steps import address_unit, configuration, docker
from mailha.steps.address_unit import SCRIPT, TIMEOUT
from mailha.tasks.restore.extracted import ExtractedBackup

_STILL_ALIVE = "if a node of the pair is running, restore there, or power it off for good"


def choose(machine: Machine, backup: ExtractedBackup, new: str) -> list[str]:
    """Return each ADDRESS/PREFIX that this machine can have, the main one first.

    new: the address that replaces the main one, or "". Raises errors.Failed.
    """
    main = address_unit.main_address(machine, backup.cib, new or backup.site.address)
    others = [address_unit.with_prefix(machine, ip) for ip in backup.site.floating[1:]]
    return [main, *filter(None, others)]


def with_addresses(site: Contents, chosen: list[str]) -> Contents:
    """Return the site list with a result of choose()."""
    ips = [cidr.partition("/")[0] for cidr in chosen]
    main = ips[0]
    others = ips[1:]
    more = [ip for ip in site.more_addresses if ip in others]
    ip6 = site.address6 if site.address6 in others else ""
    return site._replace(address=main, address6=ip6, more_addresses=more)


def require_unused(machine: Machine, site: Contents) -> None:
    """Raise errors.Failed if an address of the pair answers. add() also asks by ARP."""
    node = local(machine)
    lost = lost_addresses.listed(machine)
    own = machine.sockets.local_addresses() - lost
    for ip in sorted(set(site.floating) - own):
        if not node.has_program("ping"):
            raise errors.Failed(
                f"cannot test whether another machine has {ip}: ping is missing",
                remedy=install_hint(node, "iputils-ping"),
            )
        bypass = ["-m", str(lost_addresses.MARK)] if ip in lost else []
        if node.succeeds(["ping", "-c", "1", "-W", "1", *bypass, ip]):
            raise errors.Failed(f"another machine has {ip}", remedy=_STILL_ALIVE)


def add(machine: Machine, backup: ExtractedBackup, new: str) -> str:
    """Add the addresses now and at each boot, and close the ports that were closed."""
    node = local(machine)
    chosen = choose(machine, backup, new)
    ips = [cidr.partition("/")[0] for cidr in chosen]
    site = with_addresses(backup.site, chosen)
    if node.exists(SCRIPT):  # from an interrupted run, which may not have added any address
        node.attempt([SCRIPT, "stop"])
    script = address_unit.SCRIPT_TEXT
    for ip, cidr in zip(ips, chosen):
        if ip not in machine.sockets.local_addresses():
            script += address_unit.keep_line(cidr, routes.interface_for(machine, ip))
    node.write(SCRIPT, f"{script}exit $status\n", 0o755)
    try:
        # The unit would keep trying, and take the address during the next failover of the pair.
        node.run([SCRIPT, "start"], timeout=TIMEOUT)
    except CommandFailed as error:
        node.attempt([SCRIPT, "stop"])
        raise errors.Failed(error.reason, remedy=_STILL_ALIVE) from None
    if backup.closed_ports:
        node.write(closed_ports.FILE, backup.closed_ports)
        own = routes.addresses_of(machine, routes.interface_for(machine, ips[0]))
        table = closed_ports.DELETE + closed_ports.table(machine, sorted({*ips, *own}))
        script += address_unit.command_line("start", ["nft", table])
    if engine.is_mail_server(site):
        commands = docker.source_commands(machine, site.to_json())
        for action, command in zip(("start", "stop"), commands):
            script += address_unit.command_line(action, command)
    node.write(SCRIPT, f"{script}exit $status\n", 0o755)
    services = " ".join(unit.name for unit in site.units if unit.daemon)
    node.write(address_unit.UNIT_FILE, address_unit.UNIT_TEXT.format(services=services))
    for verb in ("enable", "restart"):
        node.run(["systemctl", verb, "--quiet", address_unit.UNIT], timeout=TIMEOUT)
    lost = [ip for ip in backup.site.floating if ip not in ips]
    return _replace(machine, site, lost)


def keep_lost(machine: Machine, backup: ExtractedBackup, new: str) -> None:
    """Let a site that serves use the addresses that add() could not give it."""
    present = with_addresses(backup.site, choose(machine, backup, new))
    lost = [ip for ip in backup.site.floating if ip not in present.floating]
    if not lost_addresses.listed(machine):  # otherwise the site is using them
        lost_addresses.keep(machine, lost, backup.site.address, present.address)


def _replace(machine: Machine, site: Contents, lost: list[str]) -> str:
    """Take lost addresses out of setup's settings. Return a warning about the other files."""
    if not lost:
        return ""
    texts = address_files.corrected_texts(machine, site.address, site.address6, lost)
    for path, text in texts.items():
        editing.rewrite(machine, path, text)
    files = configuration.files_with_address([local(machine)], site, lost)
    warning = f"warning: only programs on this machine can still use {errors.join_names(lost)}"
    if files:
        warning += f"; before you run 'mailha setup', change these files: {' '.join(files)}"
    return warning
