# SPDX-License-Identifier: GPL-2.0-or-later
"""The steps that only an upgrade to the next release of Debian has."""

from __future__ import annotations

import json
import time
from typing import Collection

from mailha.cluster import constraints
from mailha.cluster.update_labels import KNOWN_USERS, RELEASE_PIN
from mailha.common import errors
from mailha.findings import catalog
from mailha.flow import delivery
from mailha.flow.result import MESSAGE, OK
from mailha.node.machine import Machine
from mailha.products.postfix.product import PRODUCT as POSTFIX
from mailha.services import contents, flush_request
from mailha.site.inventory import messages, survey
from mailha.site.model import model
from mailha.status import remote
from mailha.steps import apt, drbd, retiring, transitions, units
from mailha.steps.placement import MailPlacement
from mailha.steps.roles import ClusterStep
from mailha.steps.switchover import CONFIG_SYNC
from mailha.tasks.extension import plan_extension
from mailha.tasks.update import release_checks, release_dump
from mailha.tasks.update.release_checks import TIMEOUT
from mailha.tasks.update.release_plan import ReleasePlan

MAX_STOP = 900
"""Guarantee: if the task dies in the switchover, the site starts again after so many seconds."""

STOP = f"{RELEASE_PIN}-stop"
NOT_COMPARED = "users-not-compared"
"""The name for --ignore that upgrades although VerifyUsers has no input."""

UNVERIFIED = "/var/lib/mailha/release-unverified"
"""On the upgraded node: the warnings about what VerifyUsers cannot test."""
ROUNDCUBE = "/usr/share/roundcube"

STOPPED_CLEANLY = "7ad2d189f7e94e70a38c781354912448"
_STARTING = "7d4958e842da4a758f6c1cdc7b36dcc5"
"""The ids of two of systemd's messages about a unit."""


class ReleaseStep(ClusterStep):
    """A repeatable step. The title may name the {first}, {second} or {upgraded} node."""

    def __init__(self, machine: Machine, planned: ReleasePlan, ignored: Collection[str]) -> None:
        super().__init__(machine)
        self._planned, self._site, self._ignored = planned, planned.site, ignored
        self._first, self._second = planned.first, planned.second
        self._members = [member.identifier for member in planned.view.service.members]
        self.title = self.title.format(
            first=self._first.name, second=self._second.name, upgraded=planned.upgraded.name
        )

    def done(self) -> bool:
        """Return False."""
        return False

    def _ban(self, name: str, tag: str, condition: str) -> None:
        expression = f'<{tag} id="{name}-test" {condition}/>'
        self._cluster.add_constraint(constraints.ban(name, self._members, expression))

    def _pin(self, node: str) -> None:
        self._ban(RELEASE_PIN, "expression", f'attribute="#uname" operation="ne" value="{node}"')

    def _needs_soft_bounce(self) -> bool:
        """Return True for Postfix, unless the administrator has set soft_bounce before."""
        if self._site.mta is None or self._site.mta.agent != POSTFIX.type:
            return False
        return self._second.node.run(["postconf", "-h", "soft_bounce"]) != "yes"


class PinSite(ReleaseStep):
    """Keep the site on the old release. Unlike a node out of service, the other still runs DRBD."""

    title = "allow the site to run only on {second}"

    def apply(self) -> None:
        """Add the constraint."""
        self._pin(self._second.name)


class GuardNewUnits(ReleaseStep):
    """Add units such as php8.4-fpm to the upgraded node's site list, before a boot starts them."""

    title = "allow only the cluster to start the new services on {upgraded}"

    def apply(self) -> str:
        """Write the guards and the list. Only the active node can tell which units are gone."""
        name, node = self._planned.upgraded[:2]
        running = self._cluster.configuration()
        decisions = survey.existing_decisions(self._site.contents, running, name)
        listed = contents.parse(
            node.call(release_checks.with_new_units, decisions=decisions, timeout=TIMEOUT)
        )
        units.write_guards(node, listed)
        units.stop(node, listed.guarded)
        node.write(contents.FILE, listed.to_json())
        return " ".join(unit.name for unit in listed.units[len(self._site.contents.units) :])


class WaitForResync(drbd.WaitForCopy):
    """Show that DRBD works with the new kernel, and end the time with only one copy."""

    title = "wait until both copies of DRBD are up to date"


class PinDataDirectory(ReleaseStep):
    """Set datadir, if no file does. config-sync copies the file to the standby."""

    title = "name MariaDB's data directory in its settings on {second}"

    def apply(self) -> None:
        """Write the file."""
        self._second.node.call(release_dump.pin_directory, timeout=TIMEOUT)


class DumpMariadb(ReleaseStep):
    """Save MariaDB's data in a form that the old release can read."""

    title = f"dump MariaDB to {release_dump.DIRECTORY} on {{second}}"

    def apply(self) -> None:
        """Dump it. With innodb_fast_shutdown=2, even an orderly stop would be like a crash."""
        node = self._second.node
        socket = node.call(release_dump.save, timeout=apt.TIMEOUT + TIMEOUT)
        client = ["env", "HOME=/root", "mariadb"]  # HOME is for .my.cnf
        statement = "SET GLOBAL innodb_fast_shutdown = 1"
        node.run([*client, "--execute", statement, "--host=localhost", f"--socket={socket}"])


def ask_for_users(planned: ReleasePlan) -> tuple[dict[str, int], list[str]]:
    """Return what the old release answers: each user's number of messages, and some recipients."""
    old, listed = planned.second.node, planned.site.contents
    server, timeout = listed.server, messages.COUNT_TIMEOUT
    counts = old.call(messages.count, server=server, directories=[], timeout=timeout)
    recipients = old.call(
        delivery.recipients,
        server=server,
        address=listed.address,
        directories=list(listed.mounts),
        timeout=timeout,
    )
    return counts, recipients


def require_testable(server: str, counts: dict[str, int], recipients: list[str]) -> None:
    """Raise errors.Failed if VerifyUsers could miss that the new release has lost the users."""
    override = f"or upgrade without that comparison with --ignore {NOT_COMPARED}"
    if server == "dovecot" and not counts:
        raise errors.Failed(
            "Dovecot cannot list its users, so a wrong mail directory in the new release would "
            "not be noticed",
            remedy=f"make \"doveadm user '*'\" list them, as with iterate_query; {override}",
        )
    if not recipients:
        raise errors.Failed(
            "mailha has found no recipient that port 25 accepts, so the new release could bounce "
            "the users' mail unnoticed",
            remedy=f"make port 25 accept mail for postmaster; {override}",
        )


def untestable(server: str, counts: dict[str, int], recipients: list[str]) -> list[str]:
    """Return a warning for each test of VerifyUsers that has no input."""
    warnings = []
    if not any(counts.values()):
        if server != "dovecot":
            cause = "mailha cannot list the messages of this mail server"
        elif counts:
            cause = "the users that Dovecot lists have no messages"
        else:
            cause = (
                "Dovecot cannot list its users or their folders, as with a static userdb or no "
                "iterate_query"
            )
        warnings.append(
            f"no mailbox is compared, because {cause}. A wrong mail directory would not be "
            "noticed. As soon as the new release is active, log in as a user who has old mail, "
            "and check that it is there"
        )
    if not recipients:
        warnings.append(
            "no recipient is compared, because mailha has found none that port 25 accepts. As "
            "soon as the new release is active, send a message to a user from outside"
        )
    return warnings


class RecordUsers(ReleaseStep):
    """Prepare VerifyUsers. Until that step, Postfix turns each rejection into a deferral."""

    title = "record the users, and set Postfix's soft_bounce on {first}"

    def apply(self) -> str:
        """Ask the old release, and store its answers on this node."""
        counts, recipients = ask_for_users(self._planned)
        self.node.write(KNOWN_USERS, json.dumps([counts, recipients]), 0o600)
        if self._needs_soft_bounce():
            self.node.run(["postconf", "-e", "soft_bounce=yes"])
        warnings = untestable(self._site.contents.server, counts, recipients)
        text = "".join(f"warning: {warning}\n" for warning in warnings)
        self.node.write(UNVERIFIED, text)
        return text


class LeaveOldRelease(ReleaseStep):
    """Stop the site, and pin it to the new release if the data are fit to start there."""

    title = "stop the site cleanly on {second}, and move it to {first}; the way back ends"

    def apply(self) -> None:
        """Move the pin. After an error, the site starts again on the old release."""
        if self._site.contents.server:
            self.node.run(["mailha", "accept-version", self._planned.view.service.server])
        end = time.strftime("%F %TZ", time.gmtime(self._machine.clock.wall() + MAX_STOP))
        try:
            self._ban(STOP, "date_expression", f'operation="lt" end="{end}"')
            transitions.wait_for(self.node, self._members)
            if self._planned.converts_mariadb:
                self._require_clean_shutdown()
            if self._site.mirror:
                self._require_both_copies()
            self._pin(self._first.name)
        finally:
            self._cluster.delete("rsc_location", STOP)

    def _require_both_copies(self) -> None:
        """With an outdated copy on the pinned node, the site could start on neither."""
        mirror = drbd.status(self._second.node, self._site.mirror)
        if reason := (mirror.why_behind if mirror else "DRBD has stopped"):
            raise errors.Failed(
                f"DRBD's copies are not both up to date: {reason}",
                remedy=f"see 'drbdadm status {self._site.mirror}'",
            )

    def _require_clean_shutdown(self) -> None:
        query = ["journalctl", "--lines=1", "--output=cat", "--output-fields=MESSAGE_ID", "_PID=1"]
        query += [
            "UNIT=mariadb.service",
            f"MESSAGE_ID={_STARTING}",
            f"MESSAGE_ID={STOPPED_CLEANLY}",
        ]
        self._second.node.run(["journalctl", "--sync"])
        if self._second.node.run(query) != STOPPED_CLEANLY:
            raise errors.Failed(
                "MariaDB did not shut down cleanly, and only its old release can recover the data",
                remedy=f"see 'journalctl -u mariadb' on {self._second.name}",
            )


class StartSite(ReleaseStep):
    """Wait for the site on its pinned node, and repeat a start that has failed."""

    title = "wait until the site is running"

    def apply(self) -> None:
        """Raise errors.Failed with the cause if it does not start."""
        self._cluster.delete("rsc_location", STOP)
        status = self._status()
        # After a cleanup, the first monitor tries the missing services.
        for name in {**status.failed, **status.partial}:
            self._cluster.resource(name, "--cleanup")
        transitions.wait_for(self.node, self._members)
        placement = MailPlacement(self.node)
        status = placement.wait()
        if not placement.serving(status) or status.partial:
            problems = {**status.failed, **status.partial}
            reasons = "; ".join(filter(None, problems.values())) or "see 'mailha status'"
            raise errors.Failed(
                f"the mail services do not start: {reasons}",
                remedy="the journal has the whole reason",
            )


class ConvertDatabases(ReleaseStep):
    """Do what the packages would have done on a node with the data."""

    title = "upgrade the tables of MariaDB and Roundcube, if the site has them"

    def apply(self) -> None:
        """Run their own tools, which skip what is done. dpkg-reconfigure could empty a database."""
        if self._planned.converts_mariadb:
            # It waits for the lock of the run that the unit has started in the background.
            command = ["mariadb-upgrade", "--defaults-extra-file=/etc/mysql/debian.cnf"]
            self.node.run(["env", "HOME=/root", *command], timeout=apt.TIMEOUT)
        if "roundcube-core" in self._first.offer.installed and "schema" not in self._ignored:
            command = [
                f"{ROUNDCUBE}/bin/updatedb.sh",
                "--package=roundcube",
                f"--dir={ROUNDCUBE}/SQL",
            ]
            self.node.run(["runuser", "-u", "www-data", "--", *command], timeout=apt.TIMEOUT)


class VerifyUsers(ReleaseStep):
    """Let Postfix reject mail again when the new release knows the users, and delivers."""

    title = "find the recorded users, deliver a test message, and end soft_bounce"

    def apply(self) -> str:
        """Raise errors.Failed, and leave soft_bounce on, if something is missing."""
        for _ in remote.probe_attempts(self._machine):
            tests = remote.fetch(self._machine, probe=True).flow.tests
            if any(test.kind == MESSAGE and test.state == OK for test in tests):
                break
        else:
            raise errors.Failed("no test message arrives", remedy="'mailha status' shows why")
        remark = "" if catalog.USER_MISSING.name in self._ignored else self._require_users()
        if self._needs_soft_bounce():
            self.node.run(["postconf", "-X", "soft_bounce"])
            self.node.run(["postfix", "reload"])
            self.node.attempt(["systemctl", "restart", "--no-block", flush_request.UNIT])
        self.node.remove(KNOWN_USERS)
        return remark

    def _require_users(self) -> str:
        """Return what was compared: a second userdb may have users that Dovecot does not list."""
        node, listed, timeout = self.node, self._site.contents, messages.COUNT_TIMEOUT
        before, recipients = json.loads(node.run(["cat", KNOWN_USERS]))
        counts = node.call(messages.count, server=listed.server, directories=[], timeout=timeout)
        missing = [user for user in before if before[user] and user not in counts]
        missing += node.call(delivery.refused, address=listed.address, candidates=recipients)
        if missing or sum(counts.values()) < sum(before.values()) / 2:
            raise errors.Failed(
                f"the new release does not find {errors.join_names(missing) or 'most messages'}",
                remedy=f"correct its configuration (or --ignore {catalog.USER_MISSING.name})",
            )
        mailboxes = sum(1 for number in before.values() if number)
        return (
            f"compared mailboxes: {mailboxes}, messages: {sum(before.values())}, "
            f"recipients: {len(recipients)}\n{node.read(UNVERIFIED) or ''}"
        )


class RenewSiteList(ReleaseStep):
    """Take setup's inventory again. New directories are left to setup, which asks about them."""

    title = "give both nodes the list of the new services and packages"

    def apply(self) -> str:
        """Retire the units that are gone, and write the list."""
        pair = model.Pair(model.read(self.node), self.node, self._second.node)
        extension = plan_extension(pair)
        listed = extension.pair.site.contents._replace(mounts=extension.before.mounts)
        remarks = []
        for node in (pair.standby, pair.active):
            if extension.retired:
                retiring.DisableUnits(node, extension.retired, "").apply()
            node.write(contents.FILE, listed.to_json())
            units.write_guards(node, listed)
            remarks += retiring.remove_guards(node, extension.retired)
        return "\n".join(remarks)


class CopyNewConfiguration(ReleaseStep):
    """Overwrite what the packages have changed on the second node. config-sync keeps copies."""

    title = "copy the new configuration to {second}"

    def apply(self) -> None:
        """Send it. The copies need no review, because the switchover has checked for changes."""
        push = ["mailha", "sync", "push", "--force", "--timeout", f"{TIMEOUT:.0f}"]
        self.node.run(push, timeout=2 * TIMEOUT)
        if CONFIG_SYNC not in self._ignored:
            self._second.node.attempt(["mailha", "sync", "kept", "--all-seen"])  # fails for none


class UnpinSite(ReleaseStep):
    """End the upgrade."""

    title = "allow the site to run on both nodes"

    def apply(self) -> str | None:
        """Delete the constraint. Return the warnings again, so that they stand at the end."""
        warnings = self.node.read(UNVERIFIED)
        self._cluster.delete("rsc_location", RELEASE_PIN)
        self.node.remove(UNVERIFIED)
        return warnings
