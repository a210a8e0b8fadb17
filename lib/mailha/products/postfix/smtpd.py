# SPDX-License-Identifier: GPL-2.0-or-later
"""The smtpd service behind a port, and a private copy of it that trusts no client.

A client on this node is in mynetworks, so Postfix skips most restrictions for it. XCLIENT would
allow every local program to pose as any host, and fail2ban would ban a foreign source address.
The private copy needs neither, changes no file, and opens no port.
"""

from __future__ import annotations

import re
from typing import Iterator, Mapping, NamedTuple, Sequence

from mailha.node.commands import ENVIRONMENT, ConnectedChild
from mailha.node.machine import Machine
from mailha.node.sockets import canonical
from mailha.products.postfix import listeners
from mailha.products.postfix.instances import PostfixInstance, words
from mailha.products.postfix.queue import PROBE_NAME

RESTRICTION_LISTS = tuple(f"smtpd_{stage}_restrictions"
                          for stage in ("client", "helo", "sender", "relay", "recipient", "data"))

_PRIVATE_SETTINGS = {
    "mynetworks": "",
    "syslog_name": PROBE_NAME,
    # By default, each 451 reply sends mail to the postmaster.
    "notify_classes": "",
    # Log to a service that does not exist, so that the mail log and fail2ban see nothing.
    "maillog_file": "/dev/null", "maillog_file_prefixes": "/dev/null",
    "postlog_service_name": "mailha-none",
    # By default, only mynetworks is exempt from the rate limits.
    "smtpd_client_event_limit_exceptions": "static:all",
    "soft_bounce": "no",
    # These do not depend on mynetworks, so a session at the real port tests them.
    "smtpd_milters": "", "smtpd_milter_maps": "", "smtpd_proxy_filter": "",
    "smtpd_upstream_proxy_protocol": "", "smtpd_tls_security_level": "none",
    "smtpd_tls_wrappermode": "no", "smtpd_tls_auth_only": "no", "smtpd_tls_req_ccert": "no",
}

_NEEDS_DNS = re.compile(r"reject_unknown_(sender_domain|address|client|"
                        r"(client_|reverse_client_|helo_)?hostname)")
"""Matches the restrictions that defer all mail while DNS is down, also by their old names."""


class SmtpdService(NamedTuple):
    """An smtpd service of master.cf.

    name: such as "submission/inet".
    expects_proxy: True if it, or the postscreen in front of it, expects the PROXY protocol.
    """

    instance: PostfixInstance
    name: str
    expects_proxy: bool

    def value(self, parameter: str) -> str:
        """Return the value that a parameter has for this service."""
        return self.instance.value(self.name, parameter)

    def is_enabled(self, parameter: str) -> bool:
        """Return True if a parameter is "yes"."""
        return self.value(parameter).lower() == "yes"

    def dns_restriction(self) -> str:
        """Return the first restriction that defers all mail while DNS is down, or ""."""
        for parameter in RESTRICTION_LISTS:
            for restriction in self._restrictions(parameter):
                if _NEEDS_DNS.fullmatch(restriction):
                    return restriction
                if restriction in ("reject", "defer"):
                    return ""
                if restriction == "permit":
                    break
        return ""

    def start_private(self, machine: Machine, settings: Mapping[str, str]) -> ConnectedChild:
        """Start a copy of the service for one session. Its client is localhost. Raises ChildFailed.

        settings: further parameters to override.
        """
        # -S: serve stdin. -V: log to stderr. -u: run as mail_owner; for any other user, smtpd
        # applies no restrictions.
        argv = [f"{self.value('daemon_directory')}/smtpd", "-S", "-V", "-u",
                "-n", self.name.rpartition("/")[0]]
        chroot = self.instance.services[self.name].chroot
        if chroot == "y" or chroot == "-" and self.value("compatibility_level") == "0":
            argv.append("-c")
        options = {**self.instance.overrides.get(self.name, {}), **_PRIVATE_SETTINGS, **settings}
        for parameter, value in options.items():
            argv += ["-o", f"{parameter}={value}"]
        environment = dict(ENVIRONMENT)
        for variable in words(self.value("import_environment")):
            name, equals, value = variable.strip("{}").partition("=")
            if equals:
                environment[name.strip()] = value.strip()
        environment["MAIL_CONFIG"] = self.instance.directory
        return machine.children.connect(argv, environment=environment)

    def _restrictions(self, parameter: str, parents: Sequence[str] = ()) -> Iterator[str]:
        """Yield the enforced elements of a list, with each restriction class expanded."""
        classes = words(self.value("smtpd_restriction_classes"))
        elements = words(self.value(parameter))
        for before, element in zip(["", *elements], elements):
            if before.lower() == "warn_if_reject" or element in parents:
                continue
            if element in classes:
                yield from self._restrictions(element, [*parents, element])
            else:
                yield element.lower()


def at_address(instances: Sequence[PostfixInstance], address: str) -> dict[int, SmtpdService]:
    """Return the services that are configured for an address, by port."""
    services: dict[int, SmtpdService] = {}
    for instance in instances:
        for name, port in _inet_services(instance, address):
            program = instance.services[name].program
            expects_proxy = bool(instance.value(name, f"{program}_upstream_proxy_protocol"))
            if program == "postscreen":
                name = f"{instance.value(name, 'smtpd_service_name')}/pass"
            if name in instance.services and instance.services[name].program == "smtpd":
                services.setdefault(port, SmtpdService(instance, name, expects_proxy))
    return services


def _inet_services(instance: PostfixInstance, address: str) -> Iterator[tuple[str, int]]:
    """Yield the name and the port of each enabled TCP service at an address."""
    settings = instance.settings
    for name in instance.services:
        endpoint, _, kind = name.rpartition("/")
        if kind != "inet" \
                or listeners.is_disabled(endpoint, settings.get("master_service_disable", "")):
            continue
        host, _, port = endpoint.rpartition(":")
        interfaces = words(host or settings.get("inet_interfaces", "all"))
        if any(_may_include(interface, address) for interface in interfaces):
            yield name, listeners.port_number(port, settings.get("known_tcp_ports", ""))


def _may_include(interface: str, address: str) -> bool:
    """Return False if an interface is certainly another address. No host name is resolved."""
    wildcard = "::" if ":" in address else "0.0.0.0"
    return interface not in ("localhost", "loopback-only") \
        and canonical(interface) in ("", wildcard, canonical(address))
