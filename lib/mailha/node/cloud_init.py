# SPDX-License-Identifier: GPL-2.0-or-later
"""Whether cloud-init writes /etc/hosts from its template at each boot."""

from __future__ import annotations

import re

from mailha.node.machine import Machine

SETTING = "manage_etc_hosts"
TEMPLATES = "/etc/cloud/templates"
MAX_SIZE = 64 << 20


def rewrites_hosts(machine: Machine) -> bool:
    """Return True if the last file that has SETTING turns it on. Raises errors.Failed."""
    if machine.files.exists("/etc/cloud/cloud-init.disabled") or not _template_names(machine):
        return False
    parts = "/etc/cloud/cloud.cfg.d"
    paths = [
        "/etc/cloud/cloud.cfg",
        *(f"{parts}/{name}" for name in machine.files.names(parts) if name.endswith(".cfg")),
        "/var/lib/cloud/instance/vendor-cloud-config.txt",
        "/var/lib/cloud/instance/cloud-config.txt",
    ]
    text = "\n".join(machine.files.text(path, MAX_SIZE) for path in paths)
    values = re.findall(rf"""(?m)^{SETTING} *: *["']?(\w+)""", text)
    return bool(values) and values[-1].lower() in ("true", "yes", "on", "1", "template")


def hosts_templates(machine: Machine) -> str:
    """Return the text of the templates for all distributions. Raises errors.Failed."""
    return "\n".join(machine.files.text(f"{TEMPLATES}/{name}") for name in _template_names(machine))


def _template_names(machine: Machine) -> list[str]:
    return list(filter(re.compile(r"hosts\.\w+\.tmpl").fullmatch, machine.files.names(TEMPLATES)))
