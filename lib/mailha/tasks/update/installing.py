# SPDX-License-Identifier: GPL-2.0-or-later
"""Download and install the upgrades on one node."""

from __future__ import annotations

import os
from typing import Callable, Mapping

from mailha.common import errors
from mailha.node import editing
from mailha.pair.node import Node
from mailha.pair.paths import BACKUP_SUFFIX
from mailha.products.postfix.agent import STANDBY
from mailha.services import flush_request
from mailha.services.updating import ANNOUNCEMENT
from mailha.steps import apt, progress
from mailha.steps.step import Step
from mailha.tasks.update.upgrades import (
    FULL_UPGRADE,
    REBOOT_FLAG,
    InstalledVersion,
    download,
    install_command,
    installed,
)

UNIT = "mailha-update.service"
"""dpkg runs in this separate unit, so it continues if `mailha update` is killed."""

DIRECTORY = os.path.dirname(ANNOUNCEMENT)
LOG = "/var/lib/mailha/update.log"

MAX_MONITOR_PAUSE = 1800
"""Guarantee: the monitors pause for at most this many seconds while apt runs on the active node."""

READY_TIMEOUT = 60
"""Guarantee: after apt, they pause until the services are ready, for at most this many seconds."""

UNCONFIGURED = "unconfigured"
"""The value of --ignore that lets the standby serve while a vital package is not configured."""

_INSTALL = f"""\
exec >{LOG} 2>&1 </dev/null
needs_reboot=$1 updates_mailha=$2; shift 2
configure() {{ dpkg --force-confold --configure --pending >/dev/null 2>&1; }}
. {DIRECTORY}/prepare
# apt marks a package as manual if it is named with a version, so restore the marks.
automatic=$(apt-mark showauto)
trap 'code=$?; finish; apt-mark auto $automatic >/dev/null; sync; exit $code' EXIT
trap 'exit 1' TERM
[ "$needs_reboot" = no ] || touch {REBOOT_FLAG}
configure
# apt stops at a package that it cannot unpack, and leaves the others unconfigured.
"$@" || {{ configure; exit 1; }}
# Otherwise the config-sync sender would keep running the old release.
[ "$updates_mailha" = no ] || systemctl try-restart 'mailha-sync@*.service'
exit 0
"""
"""Runs an apt command. It is a script, because it must clean up even if the connection drops."""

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

_RENEW_WORKERS = """\
apply() {    # VERB UNIT...
    verb=$1; shift
    systemctl list-units --plain --no-legend --state=running --type=service "$@" |
        cut -d ' ' -f 1 | xargs -r -d '\\n' -n 1 systemctl "$verb"
}
renew_workers() {
    apply $postfix 'postfix.*' 'postfix@*'
    apply reload 'exim4.*' $dovecot 'cyrus-imapd.*'
}
case "$*" in *postfix*) postfix=restart;; *) postfix=reload; esac
case "$*" in *dovecot*) dovecot=dovecot.service;; *) dovecot=; esac"""
"""Defines renew_workers(), which replaces the worker processes of the MTAs and mail servers.

A worker that has started in the middle of an update may lack a plugin, such as postfix-mysql. It
would defer mail for as long as clients keep it alive.

Dovecot's reload ends all IMAP sessions, so only its own packages are a reason for one. Postfix's
packages have just started it. If a reload meets an smtpd that is starting, the master counts that
process as idle, and serves no other client until its session has ended.
"""

_PREPARE_ACTIVE_NODE = f"""\
{_RENEW_WORKERS}
finish() {{
    for unit in $running; do
        systemctl --quiet is-active "$unit" || systemctl start "$unit"
    done
    renew_workers
    systemctl restart --no-block {flush_request.UNIT}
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


def is_installing(node: Node) -> bool:
    """Return True if the installation of an interrupted run is still in progress."""
    # Exit code 1: systemd does not answer, because its new package is re-executing it.
    return node.attempt(["systemctl", "--quiet", "is-active", UNIT]).code in (0, 1)


def _format_count(versions: Mapping[str, str]) -> str:
    return "1 package" if len(versions) == 1 else f"{len(versions)} packages"


class Download(Step):
    """Fetch the packages first, so that both nodes can get the same versions."""

    def __init__(self, node: Node, versions: Mapping[str, str], *, is_full: bool = False) -> None:
        super().__init__(node)
        self.title = f"download {_format_count(versions)}"
        self._install = FULL_UPGRADE if is_full else install_command(versions)

    def done(self) -> bool:
        """Return False: apt skips the packages that it has already downloaded."""
        return False

    def apply(self) -> None:
        """Download the packages."""
        download(self.node, self._install)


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

    def apply(self) -> str | None:
        """Run apt in its unit. Raises AptFailed with the package's error, or errors.Failed."""
        node = self.node
        node.write(f"{DIRECTORY}/policy", apt.policy([_ALLOW_ONLY_RESTARTS]))
        node.write(f"{DIRECTORY}/prepare", self._preparation())
        node.write(f"{DIRECTORY}/install", _INSTALL)
        node.make_directory(os.path.dirname(LOG))
        has_passed = node.succeeds(self._command(), timeout=apt.TIMEOUT)
        missing = self._missing()
        if missing or not has_passed:
            place = f" at {errors.join_names(missing)}" if missing else ""
            cause = apt.cause(node.read(LOG) or "")
            raise AptFailed(
                f"apt failed on {node.name}{place}: {cause}", remedy=f"see {LOG} on that node"
            )
        return None

    def _preparation(self) -> str:
        if self._in_place:
            return _PREPARE_ACTIVE_NODE
        return editing.shell_function() + _PREPARE_STANDBY

    def _command(self) -> list[str]:
        """Return the command that runs _INSTALL as a unit, and waits for its end."""
        command = ["systemd-run", "--quiet", "--wait", "--collect", f"--unit={UNIT}"]
        command.append("--description=mailha update")
        for name, value in apt.UNATTENDED.items():
            command.append(f"--setenv={name}={value}")
        needs_reboot = "yes" if self._needs_reboot else "no"
        updates_mailha = "yes" if "mailha" in self._versions else "no"
        command += ["sh", f"{DIRECTORY}/install", needs_reboot, updates_mailha]
        return command + self._apt_command()

    def _apt_command(self) -> list[str]:
        return install_command(self._versions)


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


class InstallRelease(InstallOnStandby):
    """Run a full upgrade. It may remove packages, but none that is merely no longer needed."""

    def _apt_command(self) -> list[str]:
        return FULL_UPGRADE


class Reinstall(Install):
    """Put the files of packages on the mail disk, which an upgrade on the standby cannot reach."""

    def __init__(self, node: Node, versions: Mapping[str, str]) -> None:
        super().__init__(node, versions, in_place=True, needs_reboot=False)
        self.title = f"install {errors.join_names(list(versions))} again, with the mail disk"

    def done(self) -> bool:
        """Return False: dpkg does not know on which disk the files are."""
        return False

    def _apt_command(self) -> list[str]:
        return [*super()._apt_command(), "--reinstall"]
