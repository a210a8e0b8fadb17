# SPDX-License-Identifier: GPL-2.0-or-later
"""Each program that the library calls comes with the declared packages, or is optional.

The lab's image has more packages than a user's node. So only those count here that Debian requires,
that mailha names, or that these depend on, without recommendations.
"""

from __future__ import annotations

import ast
import re
from pathlib import Path

import pytest
from twonode import aptsources, image

CHECKOUT = Path(__file__).resolve().parents[2]

OPTIONAL = {
    "it belongs to the mail server or the database that it is called for": """
        doveadm doveconf dovecot exim postconf postfix postqueue postsuper my_print_defaults
        mariadbd mysql mysqld mariadb-upgrade psql sasldblistusers2 saslpasswd2 sendmail""",
    "it is called only on a system that uses it": """
        dnf rpm zypper fail2ban-client locale-gen matchpathcon lvextend vgs pvresize multipathd
        lvchange lvcreate xfs_growfs multipath iscsiadm udevadm sudo visudo cvtsudoers""",
    "setup installs it, or its absence is reported": """
        drbdadm drbdsetup nft sbd sshd corosync-qnetd-certutil corosync-qnetd-tool crm""",
    "it only suggests an answer": "ipmitool",
    "it is mailha, or no program": "mailha disable ecdsa enable fence_aws pkey replace setup x509",
}


def called_programs(known):
    """Return the first word of each list that looks like a command."""
    programs = set()
    for module in (CHECKOUT / "lib/mailha").rglob("*.py"):
        run = set()
        for node in ast.walk(ast.parse(module.read_text())):
            if getattr(getattr(node, "func", None), "attr", "") in ("run", "attempt", "succeeds"):
                run.update(node.args[:1])
            if isinstance(node, (ast.List, ast.Tuple)) and node.elts:
                first, *rest = [str(getattr(word, "value", "")) for word in node.elts]
                name = re.fullmatch(r"(?:/usr/s?bin/)?([a-z][\w.-]+)", first)
                has_option = any(word.startswith("-") for word in rest[:1])
                if name and (node in run or has_option or name[1] in known):
                    programs.add(name[1])
    return programs


class Debian:
    """The packages of the lab's image."""

    def __init__(self):
        self._dpkg = image.ensure("bookworm") / "var/lib/dpkg"
        self.packages = {}
        for stanza in aptsources.parse_deb822((self._dpkg / "status").read_text()):
            fields = {name.lower(): value for name, value in stanza.items()}
            self.packages[fields["package"]] = fields

    def programs(self, names):
        """Return the programs of a minimal system with systemd and these packages."""
        wanted, seen, programs = ["apt", "systemd", *names], set(), set()
        wanted += [name for name, its in self.packages.items() if its["priority"] == "required"]
        for name in wanted:
            if name in self.packages and name not in seen:
                seen.add(name)
                wanted += dependencies(self.packages[name])
                for listing in self._dpkg.glob(f"info/{name}.list"):
                    programs.update(re.findall(r"(?m)^(?:/usr)?/s?bin/(.+)", listing.read_text()))
        return programs


def dependencies(fields):
    text = f",{fields.get('pre-depends', '')},{fields.get('depends', '')}"
    return re.findall(r",\s*([a-z][\w.+-]+)", text)


def declared_in(file):
    text = (CHECKOUT / file).read_text()
    if file == "debian/control":
        return dependencies({"depends": ",".join(re.findall(r"\nDepends:(.*(?:\n .*)*)", text))})
    return re.findall(r"[\w-]+", re.search(r"apt install (make(.*\\\n)*.*)", text)[1])


@pytest.fixture(scope="module")
def debian():
    return Debian()


@pytest.fixture(scope="module")
def needed(debian):
    called = called_programs(debian.programs(debian.packages))
    assert {"arping", "cibadmin", "modinfo"} <= called
    return called - set(" ".join(OPTIONAL.values()).split())


@pytest.mark.parametrize("file", ["README.md", "docs/install.md", "debian/control"])
def test_declared_packages_bring_each_program(debian, needed, file):
    missing = sorted(needed - debian.programs(declared_in(file)))
    assert not missing, f"name the package in {file}, or report the absence: {' '.join(missing)}"
