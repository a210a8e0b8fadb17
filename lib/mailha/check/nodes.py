# SPDX-License-Identifier: GPL-2.0-or-later
"""Rules about differences between the nodes. The mail server must be able to run on each node."""

from __future__ import annotations

import fnmatch
import shlex
from typing import Iterable, Iterator, Mapping

from mailha.check.cluster import Situation
from mailha.check.node import UNKNOWN, Facts
from mailha.check.releases import how_to_update
from mailha.cluster.stonith import COROSYNC
from mailha.findings import catalog
from mailha.findings.finding import NOTE, WARNING, Finding
from mailha.sync.node_identity import EDITORS

_ACCOUNT_FILES = {catalog.USER_MISSING: "/etc/passwd", catalog.USER_PASSWORD: "/etc/shadow",
                  catalog.GROUPS_DIFFER: "/etc/group"}

MAX_CLOCK_DIFFERENCE = 10.0
"""The clock difference to tolerate, in seconds. A slow SSH login can look like a smaller one."""


def find_wrong_clocks(situation: Situation) -> Iterator[Finding]:
    """Yield the nodes whose clock differs from this node's."""
    for node, answer_time in situation.answer_times.items():
        difference = abs(situation.facts[node].time - answer_time)
        if difference > MAX_CLOCK_DIFFERENCE:
            yield Finding(catalog.CLOCK, WARNING, f"the clocks of {situation.here} and {node} are "
                          f"{difference:.0f} s apart",
                          "Kerberos logins fail after a failover, and mail "
                          "gets wrong timestamps.",
                          "synchronise both clocks, for example with chrony")


def find_unchecked(situation: Situation) -> Iterator[Finding]:
    """Yield a note if the facts about an online node are missing."""
    missing = [node for node in situation.status.online if node not in situation.facts]
    if missing:
        yield not_compared(missing[0], "it did not answer" if missing[0] in situation.unresponsive
                           else "it is not paired, and root cannot log in with a key")


def find_differing_groups(situation: Situation) -> Iterator[Finding]:
    """Yield the owners of mail data that lack a group on one node."""
    facts = situation.facts
    for user in sorted({user for node_facts in facts.values() for user in node_facts.groups}):
        memberships = {node: set(node_facts.groups[user].split())
                       for node, node_facts in facts.items()
                       if user in node_facts.groups}
        for node, groups in memberships.items():
            missing = sorted(set().union(*memberships.values()) - groups)
            if missing:
                yield Finding(
                    catalog.GROUPS_DIFFER, WARNING,
                    f"{user} is in the group {' and '.join(missing)} on the other node, but not on "
                    f"{node}", "After a failover, a service may be unable to open the socket or "
                    "files of another service, so mail or logins are refused.",
                    shlex.join(["usermod", "-aG", ",".join(missing), user]), node)


def not_compared(node: str, reason: str) -> Finding:
    """Return the note that the facts about a node are missing."""
    return Finding(
        catalog.NOT_COMPARED, NOTE, f"{node} was not checked: {reason}",
        "Its versions, files, mounts and units may differ, and cause errors in a failover.",
        f"ssh {shlex.quote(node)} sudo mailha check --facts | mailha check --with -")


def find_differing_versions(situation: Situation) -> Iterator[Finding]:
    """Yield the programs that have different versions, or are missing on a node."""
    facts = situation.facts
    for name in sorted({name for report in facts.values() for name in report.versions}):
        values = {node: report.versions.get(name, "missing") for node, report in facts.items()}
        if len({*values.values()} - {UNKNOWN}) > 1:
            text = " and ".join(f"is {value} on {node}" for node, value in values.items())
            yield Finding(catalog.VERSION_DIFFERS, WARNING, f"{name} {text}",
                          "An older release cannot open data written by a newer one.",
                          how_to_update(situation))


def find_differing_users(situation: Situation) -> Iterator[Finding]:
    """Yield the owners of mail data that have different ids, or are missing on a node."""
    facts = situation.facts
    why = "On the other node, the files on the mail disk belong to a different user."
    for user in sorted({user for report in facts.values() for user in report.users}):
        ids = {node: report.users[user] for node, report in facts.items() if user in report.users}
        found = " and ".join(f"has uid:gid {value} on {node}" for node, value in ids.items())
        for node in sorted(facts.keys() - ids.keys()):
            yield Finding(catalog.USER_DIFFERS, WARNING,
                          f"{node} lacks the user {user}, which {found}", why,
                          "create the user and its group with these ids", node)
        if len(set(ids.values())) > 1:
            yield Finding(catalog.USER_DIFFERS, WARNING, f"{user} {found}", why,
                          "on the standby, change the ids with usermod and groupmod, and change "
                          "the owner of the user's files")


def find_differing_files(situation: Situation) -> Iterator[Finding]:
    """Yield the files that differ both with the nodes' own names masked and with them left in."""
    facts = situation.facts
    update_remedy = how_to_update(situation) if any(find_differing_versions(situation)) else ""
    paths = {path for node_facts in facts.values() for path in node_facts.files}
    paths -= _newer_on_standby(facts)
    for rule in EDITORS:        # config-sync does not copy a leftover, such as *.ucf-dist
        paths.difference_update(fnmatch.filter(paths, rule.pattern))
    differing = sorted(path for path in paths if all(
        len({node_facts.files.get(path, " ").split(" ")[index]
             for node_facts in facts.values()}) > 1
        for index in (0, -1)))
    nodes = " and ".join(facts)
    if COROSYNC in differing:
        differing.remove(COROSYNC)
        yield Finding(catalog.FILE_DIFFERS, WARNING, f"{COROSYNC} differs between {nodes}",
                      "After a restart, the nodes might not find each other.",
                      "copy the correct file to the other nodes, then: corosync-cfgtool -R")
    if differing:
        yield Finding(catalog.FILE_DIFFERS, WARNING,
                      f"{', '.join(differing)} {'differs' if len(differing) == 1 else 'differ'} "
                      f"between {nodes}",
                      "After a failover the mail server has different settings, "
                      "or does not start.", update_remedy     # each release needs its own files
                      or "copy them from the active node; config-sync does not "
                      "copy a file that contains a node's name or address: see "
                      "'mailha sync status'")


def _newer_on_standby(facts: Mapping[str, Facts]) -> set[str]:
    """Return the paths that the finding "old-configuration" reports."""
    paths: set[str] = set()
    for node_facts in facts.values():
        for record in node_facts.outdated.values():
            paths.update(record.paths)
    return paths


def without_newer_accounts(findings: Iterable[Finding], facts: Mapping[str, Facts]
                           ) -> list[Finding]:
    """Omit the differences that newer accounts on the standby explain.

    Their remedies would undo the changes, and they would block the switchover that ends them.
    """
    newer = _newer_on_standby(facts)
    return [finding for finding in findings if _ACCOUNT_FILES.get(finding.kind) not in newer]


def find_local_passwords(situation: Situation) -> Iterator[Finding]:
    """Yield the passwords that are valid on one node only."""
    facts = situation.facts
    digests = {node_facts.passwords.digest if node_facts.passwords else ""
               for node_facts in facts.values()}
    for node, node_facts in facts.items():
        passwords = node_facts.passwords
        if passwords is None or not passwords.users:
            continue
        if passwords.own or len(digests) > 1:
            yield Finding(
                catalog.PASSWORDS, WARNING,
                f"the passwords of {passwords.users} users are in {passwords.file} on {node}",
                "After a failover no user can log in.",
                "run 'mailha setup' and let it convert the pair. Alternatively, recreate the "
                "passwords on the mail disk: set sasl_sasldb_path and servername in "
                "/etc/imapd.conf as in "
                "/usr/share/doc/mailha/examples/cyrus-shared-storage/nodes", node)
            return
