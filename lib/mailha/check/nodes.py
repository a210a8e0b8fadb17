# SPDX-License-Identifier: GPL-2.0-or-later
"""Rules about what has to be alike on all nodes, so that the mail runs on each of them."""

from __future__ import annotations

import shlex
from typing import Callable, Iterator, Mapping

from mailha.check import (block_lists, certificates, companions, flow, logins, postfix, settings,
                          site, space, watch_settings)
from mailha.check.cluster import Situation
from mailha.check.finding import NOTE, WARNING, Finding
from mailha.check.node import UNKNOWN, Facts
from mailha.cluster.cib import every
from mailha.cluster.stonith import COROSYNC
from mailha.products.bluemind.product import PRODUCT as BLUEMIND
from mailha.products.catalog import MAIL_SERVERS, mail_servers

NOT_COMPARED = "not-compared"
"""The check that says that a node was not asked."""

SAME_RELEASE = "install the same release, first on the standby"

RUNBOOKS = "/usr/share/doc/mailha/docs/runbooks.md"

CLOCKS_APART = 10.0
"""Seconds. Less may come from the time that a slow login takes."""


def examine(found: Situation, moments: Mapping[str, float]) -> Iterator[Finding]:
    """Yield what differs between the nodes of a cluster.

    moments: by node, what this node's clock said when the other one told its time.
    """
    yield from differences(found.facts, _how_to_update(found))
    yield from site.examine({node: each.site for node, each in found.facts.items()})
    beside = {node: each.neighbours for node, each in found.facts.items()
              if each.neighbours is not None}
    known = {name for each in found.facts.values() for name in each.one_node}
    for finding in postfix.examine(found.cib, beside, known, homes(found)):
        known.update(postfix.outside(beside[finding.node]))
        yield finding
    yield from companions.examine(
        beside, known, homes(found),
        companions.BY_SETUP if _is_set_up(found) else companions.BY_HAND)
    for node, moment in moments.items():
        apart = abs(found.facts[node].time - moment)
        if apart > CLOCKS_APART:
            yield Finding("clock", WARNING, f"the clocks of {found.here} and {node} are "
                          f"{apart:.0f} s apart", "Logins by Kerberos fail after a failover, and "
                          "mail carries wrong times.", "synchronise both, with chrony for example")
    yield from settings.examine({node: each.dangers for node, each in found.facts.items()})
    yield from space.of_nodes({node: facts.own_space for node, facts in found.facts.items()})
    yield from watch_settings.examine({node: facts.watch for node, facts in found.facts.items()})
    if any(facts.has_timer for facts in found.facts.values()):
        yield from (flow.not_probed(node) for node, facts in found.facts.items()
                    if facts.has_timer is False and node not in homes(found))
    missing = [each for each in found.status.online if each not in found.facts]
    if missing:
        yield not_compared(missing[0], "it gave no answer" if missing[0] in found.silent
                           else "it is not paired, and lets root in by no key")


def _is_set_up(found: Situation) -> bool:
    """Tell whether the cluster has the resources that `mailha setup` builds on."""
    names = {each.identifier for each in every(found.cib)}
    return any({f"{each.agent.name}_ip", f"{each.agent.name}_config"} <= names
               for each in MAIL_SERVERS)


def homes(found: Situation) -> set[str]:
    """Return the nodes with mail; with several mail servers there may be more than one."""
    return {node for server in mail_servers(found.cib)
            for node in found.status.places.get(server.identifier, ())}


def _how_to_update(found: Situation) -> str:
    """Return the remedy for different versions."""
    if not (found.is_pair and found.service):
        return SAME_RELEASE
    if found.service.title == BLUEMIND.name:
        return "follow 'Updating BlueMind' in 'man mailha-bluemind'"
    return f"mailha update; for a new release or distribution see {RUNBOOKS}"


def differences(facts: Mapping[str, Facts], update: str = SAME_RELEASE) -> Iterator[Finding]:
    """Yield what differs between nodes, which need not be a cluster yet.

    update: the remedy for different versions.
    """
    yield from _differing(facts, "version", lambda each: each.versions, "is {} on {}",
                          "An older release does not open the data of a newer one.", update)
    yield from _differing(facts, "user", lambda each: each.users, "has the numbers {} on {}",
                          "On the other node the files on the disk belong to somebody else.",
                          "change them with usermod and groupmod on the node without the mail, and "
                          "the owner of its files there")
    for user in sorted({user for each in facts.values() for user in each.groups}):
        known = {node: set(each.groups[user].split()) for node, each in facts.items()
                 if user in each.groups}
        for node, groups in known.items():
            missing = sorted(set().union(*known.values()) - groups)
            if missing:
                yield Finding(
                    "groups-differ", WARNING,
                    f"{user} is not in the group {' and '.join(missing)} on {node}, and is on the "
                    "other node", "A service may not open the socket or the files of another one "
                    "after a failover, and letters or logins are refused.",
                    shlex.join(["usermod", "-aG", ",".join(missing), user]), node)
    yield from _files(facts)
    yield from _passwords(facts)
    yield from certificates.examine({node: each.certificates for node, each in facts.items()},
                                    max(each.time for each in facts.values()))
    yield from block_lists.examine({node: each.block_lists for node, each in facts.items()})
    yield from logins.examine({node: each.logins for node, each in facts.items()})


def not_compared(node: str, why: str) -> Finding:
    """Return the note that the answers of a node are missing."""
    return Finding(
        NOT_COMPARED, NOTE, f"what {node} has was not looked at: {why}",
        "Its versions, files, mounts and units may differ, and show when it takes over.",
        f"ssh {shlex.quote(node)} sudo mailha check --facts | mailha check --with -")


def _differing(facts: Mapping[str, Facts], check: str, of: Callable[[Facts], Mapping[str, str]],
               words: str, why: str, remedy: str) -> Iterator[Finding]:
    """Yield the names that have different values on the nodes, or none on one."""
    for name in sorted({name for each in facts.values() for name in of(each)}):
        values = {node: of(each).get(name, "missing") for node, each in facts.items()}
        if len({*values.values()} - {UNKNOWN}) > 1:
            text = " and ".join(words.format(value, node) for node, value in values.items())
            yield Finding(f"{check}-differs", WARNING, f"{name} {text}", why, remedy)


def _files(facts: Mapping[str, Facts]) -> Iterator[Finding]:
    """Yield the files whose settings differ."""
    paths = {path for each in facts.values() for path in each.files}
    differing = sorted(path for path in paths if all(
        len({each.files.get(path, " ").split(" ")[which] for each in facts.values()}) > 1
        for which in (0, -1)))
    nodes = " and ".join(facts)
    if COROSYNC in differing:
        differing.remove(COROSYNC)
        yield Finding("file-differs", WARNING, f"{COROSYNC} differs between {nodes}",
                      "After a restart the nodes may not find each other.",
                      "copy the right one to the others, then: corosync-cfgtool -R")
    if differing:
        yield Finding("file-differs", WARNING,
                      f"{', '.join(differing)} {'differs' if len(differing) == 1 else 'differ'} "
                      f"between {nodes}", "After a failover the mail server has other settings, "
                      "or does not start.", "copy them from the active node; config-sync does not "
                      "copy a file with a node's own name or address: see 'mailha sync status'")


def _passwords(facts: Mapping[str, Facts]) -> Iterator[Finding]:
    """Yield passwords that are valid on one node alone."""
    digests = {each.passwords.digest if each.passwords else "" for each in facts.values()}
    for node, each in facts.items():
        found = each.passwords
        if found is None or not found.users:
            continue
        if found.own or len(digests) > 1:
            yield Finding(
                "passwords", WARNING,
                f"the passwords of {found.users} users are in {found.file} of {node}",
                "After a failover nobody can log in.",
                "call 'mailha setup', and let it convert the pair; by hand, create them again on "
                "the mail disk: "
                "sasl_sasldb_path and servername in /etc/imapd.conf, as "
                "/usr/share/doc/mailha/examples/cyrus-shared-storage/nodes has them", node)
            return
