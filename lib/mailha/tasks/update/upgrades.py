# SPDX-License-Identifier: GPL-2.0-or-later
"""List the upgrades that apt offers to a node, and install them.

This module uses only shell commands. mailha itself may be upgraded, so the nodes may have different
releases, and Node.call() needs the same release on both.
"""

from __future__ import annotations

import os
import re
import shlex
from dataclasses import dataclass, field
from typing import Callable, Mapping, NamedTuple

from mailha.common import errors
from mailha.node import editing
from mailha.pair.node import Node
from mailha.pair.paths import BACKUP_SUFFIX
from mailha.products.postfix.agent import STANDBY
from mailha.services.updating import ANNOUNCEMENT
from mailha.steps import apt, progress
from mailha.steps.step import Step

UNIT = "mailha-update.service"
"""dpkg runs in this separate unit, so it continues if `mailha update` is killed."""

DIRECTORY = os.path.dirname(ANNOUNCEMENT)
LOG = "/var/lib/mailha/update.log"
REBOOT_FLAG = "/run/reboot-required"

MAX_MONITOR_PAUSE = 1800
"""Guarantee: the monitors pause for at most this many seconds while apt runs on the active node."""

READY_TIMEOUT = 60
"""Guarantee: after apt, they pause until the services are ready, for at most this many seconds."""

QUERY_TIMEOUT = 600.0

UNCONFIGURED = "unconfigured"
"""The value of --ignore that lets the standby serve while a vital package is not configured."""

# Phased updates are excluded, because Ubuntu might offer one to only one of the two nodes.
_APT = shlex.join(
    ["apt-get", *apt.OPTIONS, "--fix-broken", "-o", "APT::Get::Never-Include-Phased-Updates=true"]
)
_CONFIGURE = "dpkg --force-confold --configure --pending >/dev/null 2>&1"
_FORMAT = "${db:Status-Status} ${binary:Package} ${source:Package} ${Version}\\n"

_ALLOW_ONLY_RESTARTS = """\
[ "$1" != --quiet ] || shift
case $1 in corosync*|pacemaker*|drbd*|sbd*|dlm*) exit 101; esac
case $2 in *restart|*reload) ! systemctl --quiet is-active "$1" || exit 0; esac
case "$1 $2 $(systemctl is-enabled "$1" 2>&1)" in *".target restart static") exit 0; esac"""
"""Lines for policy-rc.d on the standby, which allow a running service to be restarted.

The restart of a static target is allowed, too. sshd's package requests one, and deb-systemd-invoke
then skips it.
"""

_PREPARE_STANDBY = f"""\
finish() {{
    cp -a {DIRECTORY}/dbconfig/. /etc/dbconfig-common/ 2>/dev/null
    rm -rf {DIRECTORY}/dbconfig {apt.POLICY} {apt.INSTALLING}
    [ ! -L {apt.POLICY}{BACKUP_SUFFIX} ] && [ ! -e {apt.POLICY}{BACKUP_SUFFIX} ] ||
        mv {apt.POLICY}{BACKUP_SUFFIX} {apt.POLICY}
    systemctl try-restart {STANDBY}
}}
grep -qs {apt.INSTALLING} {apt.POLICY} || mv {apt.POLICY} {apt.POLICY}{BACKUP_SUFFIX} 2>/dev/null
install -m 755 {DIRECTORY}/policy {apt.POLICY} && touch {apt.INSTALLING} || exit
if [ -d /etc/dbconfig-common ]; then
    [ -d {DIRECTORY}/dbconfig ] || cp -a /etc/dbconfig-common {DIRECTORY}/dbconfig || exit
    for file in /etc/dbconfig-common/*.conf; do
        # finish() must restore the text, also behind a symbolic link.
        [ ! -L "{DIRECTORY}/dbconfig/${{file##*/}}" ] || [ ! -e "$file" ] ||
            cp -pL --remove-destination "$file" {DIRECTORY}/dbconfig/ || exit
        edit "$file" change 'dbc_upgrade=.*' "dbc_upgrade='false'" || exit
    done
fi"""
"""Installs the policy-rc.d, and disables database upgrades until finish() runs.

On the standby, the dbconfig-common scripts would find no database, or a live remote one.
"""

_PREPARE_ACTIVE_NODE = f"""\
finish() {{
    for unit in $running; do
        systemctl --quiet is-active "$unit" || systemctl start "$unit"
    done
    touch -d '{READY_TIMEOUT} seconds' {ANNOUNCEMENT}
}}
running=$(systemctl list-units --plain --no-legend --state=active --type=service,socket,timer,path |
    cut -d ' ' -f 1 | grep -Ev '^(user|session|systemd|mailha|corosync|pacemaker|ssh@|run-)')
touch -d '{MAX_MONITOR_PAUSE} seconds' {ANNOUNCEMENT} || exit"""
"""Pauses the monitors, and notes the running units so that finish() can start them again.

A package may stop its service, and not start it again because the unit is disabled.
"""


class AptFailed(errors.Failed):
    """apt has ended, and has not installed all packages."""


class InstalledVersion(NamedTuple):
    """A package on a node.

    is_complete: False if its installation failed or was interrupted.
    is_unpacked: False if some of its files may be missing.
    """

    source: str
    version: str
    is_complete: bool = True
    is_unpacked: bool = True


@dataclass
class UpgradeOffer:
    """The packages of one node, and what `apt upgrade` would do there.

    pending: the version of each package to upgrade, add or finish installing.
    kept_back: upgrades that apt leaves out.
    system: the newest version of base-files, which identifies the distribution.
    """

    installed: dict[str, InstalledVersion]
    pending: dict[str, str]
    kept_back: list[str] = field(default_factory=list)
    system: str = ""
    requires_reboot: bool = False

    def source(self, name: str) -> str:
        """Return the source package of a package, or its name if it is new."""
        return self.installed[name].source if name in self.installed else name

    def final(self, name: str) -> str:
        """Return the version of a package after the update, "" if the node will not have it."""
        return self.pending.get(name) or (
            self.installed[name].version if name in self.installed else ""
        )


def refresh(node: Node) -> None:
    """Fetch the package lists. Raises errors.Failed, even if only one repository fails."""
    _apt(node, "read its repositories", "apt-get -o APT::Update::Error-Mode=any update")


def is_installing(node: Node) -> bool:
    """Return True if the installation of an interrupted run is still in progress."""
    # Exit code 1: systemd does not answer, because its new package is re-executing it.
    return node.test(f"systemctl --quiet is-active {UNIT} || [ $? = 1 ]")


def installed(node: Node) -> dict[str, InstalledVersion]:
    """Return the packages of a node by the names that apt uses."""
    architecture, *lines = node.run(
        f"dpkg --print-architecture; dpkg-query --show --showformat '{_FORMAT}'"
    ).splitlines()
    rows = [line.split(" ") for line in lines]
    return {
        name.removesuffix(f":{architecture}"): InstalledVersion(
            source, version, state == "installed", state != "half-installed"
        )
        for state, name, source, version in rows
        if state not in ("not-installed", "config-files")
    }


def offer(node: Node) -> UpgradeOffer:
    """Return what apt offers to a node. Changes nothing. Raises errors.Failed."""
    packages = installed(node)
    output = _apt(node, "plan the update", f"{_APT} --simulate --no-remove --with-new-pkgs upgrade")
    unfinished = {
        name: package.version for name, package in packages.items() if not package.is_complete
    }
    kept_back = re.search(r"(?m)kept back:\n((?: .*\n)+)", output)
    system = re.search(
        r"Candidate: (\d\S*)", node.run("apt-cache policy base-files", timeout=QUERY_TIMEOUT)
    )
    return UpgradeOffer(
        packages,
        {**unfinished, **_parse_simulation(output)},
        kept_back[1].split() if kept_back else [],
        system[1] if system else "",
        node.exists(REBOOT_FLAG),
    )


def with_dependencies(node: Node, versions: Mapping[str, str]) -> dict[str, str]:
    """Return these upgrades together with their dependencies. Raises errors.Failed."""
    if not versions:
        return {}
    return {
        **versions,
        **_parse_simulation(_apt(node, "plan the update", f"{_command(versions)} --simulate")),
    }


def _parse_simulation(simulation: str) -> dict[str, str]:
    return dict(re.findall(r"(?m)^Inst (\S+) (?:\[\S+\] )?\((\S+)", simulation))


def _command(versions: Mapping[str, str]) -> str:
    """Return the apt command. It adds new packages only as dependencies, marked as automatic."""
    return f"{_APT} --no-remove --only-upgrade install " + shlex.join(
        f"{name}={version}" for name, version in sorted(versions.items())
    )


def _apt(node: Node, action: str, command: str, timeout: float = QUERY_TIMEOUT) -> str:
    output, _, code = node.run(f"{command} 2>&1 && echo 0 || echo 1", timeout=timeout).rpartition(
        "\n"
    )
    if code != "0":
        raise errors.Failed(f"apt on {node.name} cannot {action}: {apt.cause(output)}")
    return f"{output}\n"


def _format_count(versions: Mapping[str, str]) -> str:
    return f"{len(versions)} package{'s' * (len(versions) != 1)}"


class Download(Step):
    """Fetch the packages first, so that both nodes can get the same versions."""

    def __init__(self, node: Node, versions: Mapping[str, str]) -> None:
        super().__init__(node)
        self.title = f"download {_format_count(versions)}"
        self._versions = versions

    def done(self) -> bool:
        """Return False: apt skips the packages that it has already downloaded."""
        return False

    def apply(self) -> None:
        """Download without dpkg's lock, which would fail after an interrupted installation."""
        _apt(
            self.node,
            "download the packages",
            f"{_command(self._versions)} --download-only -o Debug::NoLocking=true",
            apt.TIMEOUT,
        )


class Install(Step):
    """Install packages in specific versions, and finish an interrupted installation.

    in_place: True on the active node, where the package scripts restart the site's services.
    needs_reboot: True to request a reboot, as a package would.
    """

    def __init__(
        self, node: Node, versions: Mapping[str, str], *, in_place: bool, needs_reboot: bool
    ) -> None:
        super().__init__(node)
        self.title = f"install {_format_count(versions)}" + (
            " on the active node" if in_place else "; none of the site's services will start"
        )
        self._versions = versions
        self._in_place = in_place
        self._needs_reboot = needs_reboot

    def done(self) -> bool:
        """Return True if each package is fully installed at the right version.

        Packages that the node does not have yet are ignored.
        """
        return not self._missing()

    def _missing(self) -> list[str]:
        packages = installed(self.node)
        return [
            name
            for name, version in self._versions.items()
            if name in packages
            and not (packages[name].is_complete and packages[name].version == version)
        ]

    def progress(self) -> str:
        """Return how many packages apt has installed."""
        return progress.of_apt(self.node, LOG)

    def script(self) -> str:
        """Return the script that the unit runs."""
        return "\n".join(
            [
                f"exec >{LOG} 2>&1 </dev/null",
                f"export {shlex.join(f'{name}={value}' for name, value in apt.UNATTENDED.items())}",
                _PREPARE_ACTIVE_NODE
                if self._in_place
                else editing.shell_function() + _PREPARE_STANDBY,
                # apt marks a package as manual if it is named with a version, so restore the marks.
                "automatic=$(apt-mark showauto)",
                "trap 'code=$?; finish; apt-mark auto $automatic >/dev/null; sync; exit $code' EXIT",
                "trap 'exit 1' TERM",
                *[f"touch {REBOOT_FLAG}"] * self._needs_reboot,
                _CONFIGURE,
                # apt stops at a package that it cannot unpack, and leaves the others unconfigured.
                f"{_command(self._versions)} || {{ {_CONFIGURE}; exit 1; }}",
                # Otherwise the config-sync sender would keep running the old release.
                *["systemctl try-restart 'mailha-sync@*.service'"] * ("mailha" in self._versions),
                "exit 0\n",
            ]
        )

    def apply(self) -> str | None:
        """Run apt in its unit. Raises AptFailed with the package's error, or errors.Failed."""
        node = self.node
        node.write(f"{DIRECTORY}/policy", apt.policy([_ALLOW_ONLY_RESTARTS]))
        node.write(f"{DIRECTORY}/install", self.script())
        has_passed = node.test(
            f"mkdir -p {os.path.dirname(LOG)}; systemd-run --quiet --wait --collect --unit={UNIT} "
            f"--description='mailha update' sh {DIRECTORY}/install",
            timeout=apt.TIMEOUT,
        )
        missing = self._missing()
        if missing or not has_passed:
            cause = apt.cause(node.query(f"cat {LOG}"))
            raise AptFailed(
                f"apt failed on {node.name}"
                f"{f' at {errors.join_names(missing)}' if missing else ''}: {cause}",
                remedy=f"see {LOG} on that node",
            )
        return None


class InstallOnStandby(Install):
    """Install packages on the standby, where a script that needs a running service fails.

    The service must not start there, because it would find no data.

    may_wait: returns True if the node can serve while a package is not configured.
    postponed: after apply(), the packages to configure once the node is active.
    """

    def __init__(
        self,
        node: Node,
        versions: Mapping[str, str],
        *,
        needs_reboot: bool,
        may_wait: Callable[[str, InstalledVersion], bool],
    ) -> None:
        super().__init__(node, versions, in_place=False, needs_reboot=needs_reboot)
        self._may_wait = may_wait
        self.postponed: dict[str, str] = {}

    def apply(self) -> str | None:
        """Run apt. Raises errors.Failed unless all that it has left undone can be postponed."""
        try:
            return super().apply()
        except AptFailed as error:
            self.postponed = self._postpone(error)
            return (
                f"{error.reason}\nA script may need a running service, so it runs again when "
                f"{self.node.name} is active."
            )

    def _postpone(self, error: AptFailed) -> dict[str, str]:
        packages = installed(self.node)
        incomplete = {
            name: package for name, package in packages.items() if not package.is_complete
        }
        if any(
            not packages[name].is_unpacked or packages[name].version != self._versions[name]
            for name in self._missing()
        ):
            # The old version must not meet data that the new one has converted on the other node.
            raise AptFailed(
                error.reason,
                remedy=f"{error.remedy}; to update without a package, "
                "run 'apt-mark hold PACKAGE' on both nodes",
            )
        if not incomplete:
            raise error
        if not all(self._may_wait(name, package) for name, package in incomplete.items()):
            raise AptFailed(
                error.reason,
                remedy=f"{error.remedy}; if the script only needs a "
                f"running service, 'mailha update --ignore {UNCONFIGURED}' runs it "
                "after a switchover",
            )
        return {name: package.version for name, package in incomplete.items()}
