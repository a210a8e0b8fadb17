# SPDX-License-Identifier: GPL-2.0-or-later
"""Machines with the shape of an Ubuntu server, made of Debian's packages.

They lack Ubuntu's patches, its kernel, udev, AppArmor and snaps.
"""

from __future__ import annotations

from pathlib import Path
from typing import Mapping, Sequence

from twonode import layer
from twonode.lab import Provision
from twonode.layer import Recipe
from twonode.plan import (
    FIRST_BMC_NUMBER,
    FIRST_NODE_NUMBER,
    LAN,
    MANAGEMENT,
    NETWORKS,
    OUTSIDE_NUMBER,
)

from mailserver.recipe import POSTFIX
from mailserver.sites import FOR_TOWN, INSTALL

SUITE = "trixie"
"""The first Debian with usable uutils."""

ADMINISTRATOR = "ubuntu"
NETPLAN = "/etc/netplan/50-cloud-init.yaml"
HOSTS_TEMPLATE = "/etc/cloud/templates/hosts.debian.tmpl"

# With any other data source, cloud-init would ask a metadata server.
_NO_CLOUD = "\necho 'datasource_list: [NoCloud]' >/etc/cloud/cloud.cfg.d/99-lab.cfg"

# As in Ubuntu 26.04, cp, mv and rm remain those of GNU.
_UUTILS = r"""
for program in /usr/lib/cargo/bin/coreutils/*; do
    name=${program##*/}
    case $name in cp | mv | rm) continue ;; esac
    if grep -qxF "/usr/bin/$name" /var/lib/dpkg/info/coreutils.list; then
        cp --symbolic-link --remove-destination "$program" /usr/bin
    fi
done
"""

RECIPE = Recipe(
    "ubuntu",
    (
        *POSTFIX.packages,
        "netplan.io",
        "systemd-resolved",
        "cloud-init",
        "ufw",
        "nftables",
        "needrestart",
        "unattended-upgrades",
        "rust-coreutils",
        "sudo",
    ),
    before=POSTFIX.before,
    after=POSTFIX.after + _NO_CLOUD + _UUTILS,
)

_SUDO_RS = """
ln -sf /usr/lib/cargo/bin/sudo /usr/bin/sudo
ln -sf /usr/lib/cargo/bin/visudo /usr/sbin/visudo
"""

FOR_TOWN_WITH_RUST = Recipe(
    "rust",
    (*FOR_TOWN.packages, "sudo-rs", "rust-coreutils"),
    before=FOR_TOWN.before,
    after=f"{FOR_TOWN.after}{INSTALL} sudo-rs rust-coreutils{_SUDO_RS}{_UUTILS}",
)
"""FOR_TOWN on machines whose sudo and coreutils are those that Ubuntu 26.04 has chosen."""

# The lists of modules leave out all that would touch disks or packages.
_USER_DATA = f"""\
#cloud-config
manage_etc_hosts: true
users: [{{name: {ADMINISTRATOR}, shell: /bin/bash, sudo: "ALL=(ALL) NOPASSWD:ALL"}}]
ssh_genkeytypes: [ed25519]
cloud_init_modules: [update_etc_hosts, users_groups, ssh]
cloud_config_modules: [runcmd]
cloud_final_modules: [final_message]
"""

_FLUSH_UNIT = """\
[Unit]
Description=Remove the addresses that the lab has assigned
DefaultDependencies=no
Before=systemd-networkd.service cloud-init-local.service
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=ip address flush scope global
"""

_ENABLED = {
    "sysinit.target": ("lab-flush.service", "systemd-resolved.service"),
    "sockets.target": ("ssh.socket",),
    "multi-user.target": ("systemd-networkd.service", "ufw.service"),
    "network-online.target": ("systemd-networkd-wait-online.service",),
    "cloud-init.target": (
        "cloud-init-main.service",
        "cloud-init-local.service",
        "cloud-init-network.service",
        "cloud-config.service",
        "cloud-final.service",
    ),
}


def netplan(number: int, in_lan: Sequence[str]) -> str:
    """Return the network's configuration of a node. number: its index, from 0."""
    text = "network:\n  version: 2\n  ethernets:\n"
    for network in NETWORKS:
        text += f"    {network.interface}:\n      link-local: []\n      addresses:\n"
        for ip in in_lan if network is LAN else [network.address(FIRST_NODE_NUMBER + number)]:
            text += f"      - {ip}/24\n"
        if network is LAN:
            text += f"      routes: [{{to: default, via: {LAN.address(OUTSIDE_NUMBER)}}}]\n"
    return text


def provisioner(addresses: Mapping[str, Sequence[str]]) -> Provision:
    """Return a provision for nodes with RECIPE. addresses: of each node in the LAN, in order."""

    def configure(node: str, disk: Path) -> None:
        hosts = (layer.place(SUITE, RECIPE) / HOSTS_TEMPLATE.lstrip("/")).read_text()
        for number, (name, ips) in enumerate(addresses.items()):
            hosts += f"{MANAGEMENT.address(FIRST_BMC_NUMBER + number)} {name}-bmc\n"
            if name != node:  # its own name has 127.0.1.1
                hosts += f"{ips[0]} {name}\n"
        seed, units = "/var/lib/cloud/seed/nocloud", "/usr/lib/systemd/system"
        files = {
            f"{seed}/meta-data": f"instance-id: {node}\nlocal-hostname: {node}\n",
            f"{seed}/user-data": _USER_DATA,
            f"{seed}/network-config": netplan(list(addresses).index(node), addresses[node]),
            f"{units}/lab-flush.service": _FLUSH_UNIT,
            HOSTS_TEMPLATE: hosts,
        }
        for path, text in files.items():
            file = disk / path.lstrip("/")
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_text(text)
        for target, names in _ENABLED.items():
            wants = disk / f"etc/systemd/system/{target}.wants"
            wants.mkdir(parents=True, exist_ok=True)
            for name in names:
                (wants / name).symlink_to(f"{units}/{name}")
        (disk / "etc/resolv.conf").unlink()  # the layer has the link to systemd-resolved

    return configure
