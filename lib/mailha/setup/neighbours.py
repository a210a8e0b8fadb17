# SPDX-License-Identifier: GPL-2.0-or-later
"""What runs beside the mail server on one node alone: on both from now on, or with the mail.

The cluster runs already, and the mail goes on all the while.
"""

from __future__ import annotations

import os
import re
import shlex
from dataclasses import dataclass
from fnmatch import fnmatch
from typing import Sequence
from xml.etree import ElementTree

from mailha import errors
from mailha.check import neighbours, node
from mailha.check.neighbours import CRONTABS, SCRIPTS, STAYS, Neighbour
from mailha.setup import configuration, data, postfix
from mailha.setup.host import SetupHost, how_to_install
from mailha.setup.interruptions import Uninterrupted
from mailha.setup.postfix import Newcomer

MAIL, BOTH, ONE = "mail", "both", "stays"
"""The answers: it moves with the mail, it runs on both nodes, it stays on the one that has it."""

TRIES = 10
"""How often a node is asked that is too busy to answer in time: the mail has just moved."""

HERE = "/usr/sbin/mailha here"

ENABLE = """\
SYSTEMCTL_SKIP_SYSV=1 systemctl enable --quiet {0} || systemctl enable --quiet {0} || :"""
"""An init script gets its links only where a service has nothing else. Where they cannot be made,
systemctl leaves out its own as well."""


@dataclass(frozen=True)
class KnownNeighbour:
    """A program of which is known where it has to run.

    names: patterns. files: its configuration, beside what has the name of its unit. data: what has
    to move with it.
    """

    names: Sequence[str]
    answer: str
    files: Sequence[str] = ()
    data: str = ""


KNOWN = (
    KnownNeighbour(("rspamd.service",), BOTH),
    KnownNeighbour(("opendkim.service",), BOTH, ("/etc/dkimkeys",)),
    KnownNeighbour(("clamav-*", "clamd*", "freshclam*"), BOTH, ("/etc/clamav", "/etc/clamd.d")),
    KnownNeighbour(("saslauthd.service",), BOTH, ("/etc/saslauthd.conf",)),
    # What rspamd has learnt.
    KnownNeighbour(("redis*.service", "valkey*.service"), MAIL, ("/etc/redis", "/etc/valkey"),
                   "/var/lib/redis"),
    # The database of a webmail.
    KnownNeighbour(("mariadb.service", "mysql.service", "mysqld.service"), MAIL,
                   ("/etc/mysql", "/etc/my.cnf", "/etc/my.cnf.d"), "/var/lib/mysql"),
    # A webmail: its configuration is not named after the server.
    KnownNeighbour(("apache2.service", "httpd.service", "nginx.service", "lighttpd.service",
                    "php*-fpm.service"), "", ("/etc/roundcube",)),
    KnownNeighbour(("certbot*.timer",), MAIL, ("/etc/letsencrypt",)),
    # What reads, fetches or deletes mail: elsewhere it would copy an empty directory over the good
    # copy, or take letters away.
    KnownNeighbour(("*fetchmail*", "*getmail*", "*backup*", "*borg*", "*restic*", "*rsnapshot*",
                    "*duplicity*", "*imapsync*"), MAIL, ("/etc/fetchmailrc",)),
)


def known(name: str) -> KnownNeighbour:
    """Return what is known of a neighbour; of others there is no answer."""
    return next((each for each in KNOWN
                 if any(fnmatch(name, pattern) for pattern in each.names)), KnownNeighbour((), ""))


class Pair:
    """The node with the mail and the other one. group: the name of the cluster's group."""

    def __init__(self, home: SetupHost, other: SetupHost, group: str) -> None:
        self.home = home
        self.other = other
        self._group = group
        self._hosts = (home, other)
        self._listens: dict[str, list[str]] = {}

    def postfix(self) -> Newcomer | None:
        """Return a Postfix that stays when the mail moves, None if there is none."""
        return postfix.find(self.home, self.other)

    def let_letters_through(self) -> None:
        """Let letters of the standby node's own programs go out. Raises errors.Failed."""
        postfix.let_through(self.home, self.other)

    def missing(self) -> dict[str, Neighbour]:
        """Return what only the node with the mail has, by name. Raises errors.Failed.

        That is nothing in a cluster made by hand, where nothing carries configuration under the
        name that we know.
        """
        if not self.home.ask(f"crm_resource --resource {self._group}_config --query-xml"):
            return {}
        for _ in range(TRIES):
            there, other = (node.parse(host.run("mailha check --facts")) for host in self._hosts)
            if there.neighbours is not None and other.neighbours is not None:
                break
        else:
            raise errors.Failed("it cannot be seen what else runs on the nodes: "
                                + "; ".join([*there.unknown, *other.unknown]),
                                remedy="call 'mailha setup' again")
        self._listens = {name: each.listens for name, each in there.neighbours.items()}
        return {name: there.neighbours[name]
                for name in neighbours.missing(there.neighbours, other.neighbours)
                if name not in [*there.one_node, *other.one_node]}

    def settle(self, name: str, answer: str) -> None:
        """Do what somebody has answered. Raises errors.Failed.

        answer: with MAIL, for a service, the directory that moves with it may follow.
        """
        answer, _, directory = answer.partition(" ")
        if answer == ONE:
            self._remember(name)
        elif name.startswith(CRONTABS):
            self._crontab(name, with_mail=answer == MAIL)
        elif name.startswith("/"):
            if answer == MAIL:
                self._guard_file(name)
            self._carry([name])
        else:
            self._install(name)
            if answer == BOTH:
                unit = shlex.quote(name)
                self._make_places(name)
                self.other.run(f"{ENABLE.format(unit)}\nsystemctl restart {unit}")
                self.home.run(ENABLE.format(unit))
            elif name.endswith(".timer"):
                self._guard_timer(name)
            else:
                self._manage(name, directory.strip() or known(name).data or self._state(name))

    def _remember(self, name: str) -> None:
        """Let both nodes know that something is to run on one of them alone."""
        for host in self._hosts:
            host.run(f"""mkdir -p {os.path.dirname(STAYS)}
[ -e {STAYS} ] || echo '# What runs on one node alone, and is to. mailha check reads it.' >{STAYS}
grep -qxF {shlex.quote(name)} {STAYS} || echo {shlex.quote(name)} >>{STAYS}""")

    # Configuration

    def _carry(self, paths: Sequence[str]) -> None:
        """Let config-sync carry these, too, and wait until the other node has them."""
        resource = f"{self._group}_config"
        names = " ".join(map(shlex.quote, paths))
        there = self.home.run(f"ls -d {names} 2>/dev/null || :").splitlines()
        before = self._config_sync("include").split()
        wanted = list(dict.fromkeys([*before, *there]))
        if wanted != before:
            self.home.run(f"crm_resource --resource {resource} --set-parameter include "
                          f"--parameter-value {shlex.quote(' '.join(wanted))}\n"
                          "crm_resource --wait --timeout 120", timeout=150)
        self.home.run(f"mailha sync push {resource} --timeout 600", timeout=630)

    def _config_sync(self, parameter: str) -> str:
        """Return a parameter of the resource that carries the configuration, "" if it is not set.

        Raises errors.Failed.
        """
        resource = ElementTree.fromstring(self.home.run(
            f"cibadmin --query --xpath \"//primitive[@id='{self._group}_config']\""))
        found = resource.find(f".//nvpair[@name='{parameter}']")
        return "" if found is None else found.get("value", "")

    def _install(self, unit: str) -> None:
        """See that the other node has a unit, with its configuration. Raises errors.Failed."""
        service = self._service(unit)
        files = self.home.run("systemctl show --property=FragmentPath --value "
                              f"{shlex.quote(unit)} {shlex.quote(service)}").split()
        if not files:
            raise errors.Failed(f"{self.home.name} has no {unit} any more",
                                remedy=f"stop what runs of it, or answer '{ONE}'")
        stem = service.partition(".")[0].partition("@")[0]
        package = self.home.ask(
            f"dpkg -S {shlex.quote(f'*/{unit}')} /etc/init.d/{stem} 2>/dev/null | head -n 1 "
            f"| cut -d : -f 1 | grep . || rpm -qf --qf '%{{NAME}}' {shlex.quote(files[0])}")
        if package and not self._has(unit):
            raise errors.Failed(f"{self.other.name} has no {unit}",
                                remedy=how_to_install(self.other, package))
        own = {stem, package} - {""}
        self._carry([*(f"/etc/{place}" for each in sorted(own) for place in (
            each, f"{each}.conf", f"default/{each}", f"sysconfig/{each}")),
            *known(unit).files, *(path for path in files if path.startswith("/etc/"))])
        if not self._has(unit):
            raise errors.Failed(f"{self.other.name} has no {unit}", remedy="copy it there, and the "
                                "programs that it starts")

    def _make_places(self, unit: str) -> None:
        """Make the directories in which a service has its sockets, as in the queue of Postfix.

        Somebody may have made them by hand. Raises errors.Failed.
        """
        for place in {os.path.dirname(each) for each in self._listens.get(unit, ())}:
            if place.startswith("/") and not place.startswith("/run"):
                there = shlex.quote(place)
                owner, group, mode = self.home.run(f"stat -c '%U %G %a' {there}").split()
                self.other.run(f"[ -d {there} ] || "
                               f"install -d -o {owner} -g {group} -m {mode} {there}")

    def _has(self, unit: str) -> bool:
        """Tell whether the other node has a unit."""
        return bool(self.other.ask(f"systemctl daemon-reload; systemctl cat {shlex.quote(unit)}"))

    def _service(self, unit: str) -> str:
        """Return the service that a timer starts, or the unit itself."""
        if not unit.endswith(".timer"):
            return unit
        return self.home.run(f"systemctl show --property=Unit --value {shlex.quote(unit)}")

    # With the mail

    def _guard_timer(self, timer: str) -> None:
        """Let a timer run on both nodes, and its service start only where the mail is."""
        name = shlex.quote(timer)
        for host in self._hosts:
            host.write(f"/etc/systemd/system/{self._service(timer)}.d/with-mail.conf",
                       f"# Made by 'mailha setup'.\n[Service]\nExecCondition={HERE}\n")
            host.run(f"systemctl daemon-reload; systemctl enable --quiet --now {name}")

    def _guard_file(self, path: str) -> None:
        """Let the jobs of a file in /etc run only where the mail is. Raises errors.Failed."""
        file = shlex.quote(path)
        text = self.home.run(f"cat {file}") + "\n"
        new = guard_script(path, text) if path.startswith(SCRIPTS) else \
            "".join(f"{guard_job(line, user=True)}\n" for line in text.splitlines())
        # It keeps its owner and mode; cron reads no name with a dot in it.
        self.home.run(f"cp -p {file} {file}.new; cat >{file}.new; mv {file}.new {file}",
                      stdin=new)

    def _crontab(self, path: str, *, with_mail: bool) -> None:
        """Give a user the same jobs on the other node."""
        user = shlex.quote(os.path.basename(path))
        # Without a crontab it fails, too, and one that cannot be read must not be replaced.
        read = f"[ ! -e {shlex.quote(path)} ] || crontab -l -u {user}"
        there, other = (host.run(read).splitlines() for host in self._hosts)
        absent = [line for line in there if line.strip() and line not in other]
        new = {line: guard_job(line, user=False) if with_mail else line for line in absent}
        for host, lines in ((self.home, [new.get(line, line) for line in there]),
                            (self.other, [*other, *new.values()])):
            host.run(f"crontab -u {user} -", stdin="\n".join([*lines, ""]))

    def _manage(self, unit: str, directory: str) -> None:
        """Make a service a resource of the cluster, which runs where the mail's address is.

        directory: with its data, "" for none.
        """
        place = ""
        if directory:
            place = self._config_sync("generation_dir")
            if not place or self.home.run(
                    f"findmnt --noheadings --output TARGET --target {shlex.quote(place)}") == "/":
                raise errors.Failed(
                    "it is not known where the disk of the mail is mounted", remedy="name a "
                    f"directory on it in the parameter generation_dir of {self._group}_config")
            self._require_same_owner(directory)
            data.require_movable(self._hosts, [directory])
        off = f"{unit} is off on {self.home.name}, and 'mailha setup' goes on with it"
        with Uninterrupted(f"{unit} is in the cluster.") as step:
            try:
                if directory:
                    data.move_directory(self.home, self.other, unit, directory, place, step)
                self._load(unit, place, directory)
            except KeyboardInterrupt:
                raise KeyboardInterrupt(f"{unit} runs as before." if self._runs(unit) else off
                                        ) from None
            except errors.Failed as error:
                if self._runs(unit):
                    raise
                raise errors.Failed(str(error), remedy=off) from None
            if not self._runs(unit):
                raise errors.Failed(f"{unit} does not run in the cluster",
                                    remedy="'crm_mon -1rf' says why")

    def _runs(self, unit: str) -> bool:
        """Tell whether a unit runs on the node with the mail."""
        return bool(self.home.ask(f"systemctl is-active {shlex.quote(unit)}"))

    def _load(self, unit: str, place: str, directory: str) -> None:
        """Give a service to the cluster, which starts it. Raises errors.Failed."""
        name = shlex.quote(unit)
        # Where an init script has no links, systemctl fails although it has done it.
        self.other.run(f"systemctl disable --quiet {name} || :; systemctl stop {name}")
        shell = "crm" if self.home.ask("command -v crm") else "pcs"
        old = configuration.is_old(self.home)
        file = f"/etc/mailha/{unit}.{'crm' if shell == 'crm' else 'pcs.sh'}"
        self.home.write(file, configuration.neighbour(
            shell, self._group, unit, place, directory, old=old))
        self.home.run(f"{configuration.load_command(shell, shlex.quote(file))}\n"
                      "crm_resource --wait --timeout 300", timeout=420)
        # Until here the next call finds it again.
        self.home.run(f"systemctl disable --quiet {name} || :")

    def _state(self, unit: str) -> str:
        """Return the directory that systemd keeps for a service, "" for none."""
        found = self.home.run("systemctl show --property=StateDirectory --value "
                              f"{shlex.quote(unit)}").split()
        return f"/var/lib/{found[0]}" if found else ""

    def _require_same_owner(self, directory: str) -> None:
        """Raise errors.Failed if its owner has another number on the other node."""
        owner = self.home.run(f"stat -c %U {shlex.quote(directory)}")
        numbers = [host.ask(f"id -u {owner}; id -g {owner}").split() for host in self._hosts]
        if numbers[0] != numbers[1]:
            raise errors.Failed(
                f"{owner} has the numbers {':'.join(numbers[0])} on {self.home.name} and "
                f"{':'.join(numbers[1]) or 'none'} on {self.other.name}", remedy="change them with "
                f"usermod and groupmod on {self.other.name}, and the owner of its files there")


def trouble(name: str, answer: str) -> str:
    """Return what is wrong with an answer for a neighbour, "" for nothing."""
    word, _, directory = answer.partition(" ")
    if word not in (MAIL, BOTH, ONE):
        return f"answer {MAIL}, {BOTH} or {ONE}"
    # /var/lib belongs to the machine, /srv/web and /var/lib/web to a service.
    if directory and not (word == MAIL and name.endswith(".service") and re.fullmatch(
            r"\s*/(srv|opt|(var|usr|home)/[\w.@+-]+)(/[\w.@+-]+)+", directory)):
        return f"only '{MAIL}' for a service may have a directory behind it, such as /var/lib/web"
    return ""


_TIMES = r"\s*(?:@\w+|\S+\s+\S+\s+\S+\s+\S+\s+\S+)\s+"


def guard_job(line: str, *, user: bool) -> str:
    """Return a line of a crontab whose command runs only where the mail is.

    user: whether the line names a user before the command.
    """
    if line.lstrip().startswith("#") or re.match(r"\s*\w+\s*=", line) or HERE in line:
        return line
    found = re.match(_TIMES + (r"\S+\s+" if user else ""), line)
    return f"{found[0]}{HERE} || exit 0; {line[found.end():]}" if found else line


def guard_script(path: str, text: str) -> str:
    """Return a script that goes on only where the mail is. Raises errors.Failed."""
    first, _, rest = text.partition("\n")
    if HERE in text:
        return text
    if not re.match(r"#!\s*(/usr)?/bin/(env )?(ba|da)?sh\b", first):
        raise errors.Failed(f"{path} is no script of the shell",
                            remedy=f"let it end where '{HERE}' does not end with 0")
    return f"{first}\n{HERE} || exit 0\n{rest}"
