# SPDX-License-Identifier: GPL-2.0-or-later
"""Rules about a pair whose nodes have different releases."""

from __future__ import annotations

import contextlib
from typing import Iterator

from mailha.check.cluster import Situation
from mailha.cluster import update_labels
from mailha.cluster.update_labels import RELEASE_COMMAND, RELEASE_MANUAL
from mailha.findings import catalog
from mailha.findings.finding import WARNING, Finding
from mailha.node.packages import Version, VersionUnreadable
from mailha.products.bluemind.product import PRODUCT as BLUEMIND

SAME_RELEASE = "install the same release, first on the standby"


def find_problems(situation: Situation) -> Iterator[Finding]:
    """Yield an unfinished upgrade, and a Pacemaker that could not join again."""
    remedy = "upgrade that node before you restart it"
    if node := update_labels.pinned_node(situation.cib):
        text = f"the upgrade to a new release has not ended, so the site can run only on {node}"
        remedy = RELEASE_COMMAND
        yield Finding(catalog.RELEASE_UNFINISHED, WARNING, text, "No node takes over.", remedy)
    feature_sets = situation.status.feature_sets
    for node, feature_set in feature_sets.items():
        if any(_is_older(feature_set, other) for other in feature_sets.values()):
            text = f"{node} has an older Pacemaker (feature set {feature_set})"
            why = f"If {node} restarts, it cannot join the cluster again."
            yield Finding(catalog.PACEMAKER_DIFFERS, WARNING, text, why, remedy)


def how_to_update(situation: Situation) -> str:
    """Return the remedy for different versions."""
    if not (situation.is_pair and situation.service):
        return SAME_RELEASE
    if update_labels.pinned_node(situation.cib):
        return RELEASE_COMMAND
    if situation.service.title == BLUEMIND.name:
        return "follow 'Updating BlueMind' in 'man mailha-bluemind'"
    return f"mailha update; for a new release or distribution see {RELEASE_MANUAL}"


def find_old_software(situation: Situation) -> Iterator[Finding]:
    """Yield the programs that their agents would refuse to start."""
    last_run: dict[str, str] = {}
    for facts in situation.facts.values():
        last_run.update(facts.last_run)
    for node, facts in situation.facts.items():
        for name, version in facts.versions.items():
            if _is_older(version, last_run.get(name, "")):
                text = f"{node} has {name} {version}, but {last_run[name]} has run on the data"
                why = "The older release is not allowed to start."
                yield Finding(catalog.VERSION_TOO_OLD, WARNING, text, why, how_to_update(situation))


def _is_older(version: str, other: str) -> bool:
    with contextlib.suppress(VersionUnreadable):
        return Version(other).newer_release(Version(version))
    return False
