# SPDX-License-Identifier: GPL-2.0-or-later
"""The rules for the file systems that each Cyrus path may be on.

This module defines what each rule allows, which rule a policy sets for each purpose, and what a
product's documentation adds. :mod:`mailha.node.mounts` sorts file system types into kinds, and
:mod:`mailha.products.cyrus.storage_check` checks a path against its rule.
"""

from __future__ import annotations

from typing import Any, Iterable, Mapping, NamedTuple

from mailha.common import errors
from mailha.node import mounts
from mailha.node.mounts import FileSystemKind, is_at_or_below
from mailha.products.cyrus.imapd import (ARCHIVE, BACKUP, DATA, METADATA, REBUILDABLE, SCRIPTS,
                                         STATE, TRANSIENT, Imapd, PathUse)

_DISKS = (mounts.DISK, mounts.CLUSTER, mounts.POOL)


class StorageRule(NamedTuple):
    """The requirements for a path.

    name: the name used in tables and JSON.
    words: the rule as a sentence that begins with "it".
    kinds: the allowed kinds of file systems.
    own_mount: True if the path must be on a separate mount, not on the system disk.
    """

    name: str
    words: str
    kinds: tuple[FileSystemKind, ...]
    own_mount: bool = True


BLOCK = StorageRule("block", "it must be on a block device", _DISKS)

ANY_LASTING = StorageRule("lasting", "it must be on a block device or on NFS",
                          (*_DISKS, mounts.NFS))

EPHEMERAL = StorageRule("ephemeral",
                        "it may be in memory, but must not be on a network file system",
                        (*_DISKS, mounts.MEMORY, mounts.OVERLAY), own_mount=False)

WITH_STATE = StorageRule("with-state",
                         "it may be in memory, or on NFS if configdirectory is",
                         (*EPHEMERAL.kinds, mounts.NFS), own_mount=False)
"""The rule for locks and similar files at their default location in configdirectory.

Under the "split" policy, configdirectory may be on NFS, so these files may be too. If an option
sets their path, EPHEMERAL applies instead, which forbids network file systems.
"""

BY_NAME = {rule.name: rule for rule in (WITH_STATE, EPHEMERAL, ANY_LASTING, BLOCK)}
"""All rules, the strictest last."""

LASTING = (BLOCK.name, ANY_LASTING.name)
"""The names of the rules for data that must not be lost."""

STRICT = "strict"
SPLIT = "split"

RULES = {
    STRICT: {METADATA: BLOCK, DATA: BLOCK, ARCHIVE: BLOCK, BACKUP: BLOCK, STATE: BLOCK,
             SCRIPTS: ANY_LASTING, REBUILDABLE: EPHEMERAL, TRANSIENT: EPHEMERAL},
    SPLIT: {METADATA: BLOCK, DATA: ANY_LASTING, ARCHIVE: ANY_LASTING, BACKUP: ANY_LASTING,
            STATE: ANY_LASTING, SCRIPTS: ANY_LASTING, REBUILDABLE: EPHEMERAL,
            TRANSIENT: EPHEMERAL},
}
"""The rule for each purpose of a path, by policy.

BlueMind's documents disagree. The English ones for 3.5 and 4 require block devices for all of
/var/spool/cyrus and /var/lib/cyrus: that is the "strict" policy. The French ones require block
devices only for /var/spool/cyrus/meta and allow NFS for the rest: that is "split". Cyrus's
documentation advises against NFS for all paths, so the verdict includes a warning even where a rule
allows NFS.
"""


# Additional requirements from a product's documentation

class StorageProfile(NamedTuple):
    """The storage requirements in a product's documentation.

    metadata_files: the values that the product's Cyrus version allows in metapartition_files.
    documented: for each policy, the directories that must be on a block device even if imapd.conf
        does not name any path in them yet.
    further: directories of other services that must be on a block device.
    archive_anywhere: True if old messages may be on NFS under any policy.
    """

    metadata_files: tuple[str, ...]
    documented: Mapping[str, tuple[str, ...]] = {}
    further: tuple[str, ...] = ()
    archive_anywhere: bool = False


_BLUEMIND = {STRICT: ("/var/spool/cyrus", "/var/lib/cyrus"), SPLIT: ("/var/spool/cyrus/meta",)}

_CYRUS_2_4 = ("header", "index", "cache", "expunge")
_CYRUS_3 = (*_CYRUS_2_4, "annotations", "lock", "dav", "archivecache")

PRODUCTS = {
    "cyrus": StorageProfile(_CYRUS_3),
    # BlueMind 3.x ships Cyrus 2.4, which refuses the newer values.
    "bluemind3": StorageProfile(_CYRUS_2_4, _BLUEMIND, archive_anywhere=True),
    # BlueMind 4's table of services requires two more directories on block devices. Its page
    # "Archivage" allows "NFS or a local mount on /var/spool/bm-hsm" for the archive.
    "bluemind4": StorageProfile(_CYRUS_3, _BLUEMIND,
                                ("/var/spool/bm-elasticsearch", "/var/lib/postgresql"),
                                archive_anywhere=True),
}
"""The profiles, keyed by the value of the 'profile' parameter."""


# The paths of one server

PARAMETER = "paths"
PROFILE = "profile"
"""StoragePath.names has one of these two for a path that does not come from imapd.conf."""


class StoragePath(NamedTuple):
    """One path to check.

    rule: the strictest of the rules that apply to it.
    names: the options that set it.
    """

    path: str
    rule: StorageRule
    names: tuple[str, ...] = ()

    @property
    def of_cyrus(self) -> bool:
        """True if the path comes from imapd.conf, not just from a parameter or a profile."""
        return not {PARAMETER, PROFILE}.issuperset(self.names)


class Requirements:
    """The storage requirements of one Cyrus instance.

    parameters: the parameter values of ocf:mailha:cyrus-storage, by name.
    """

    def __init__(self, parameters: Mapping[str, Any]) -> None:
        self.policy: str = parameters["policy"]
        self.configuration: str = parameters["imapd_conf"]
        self.partitions: str = parameters["partitions_file"]
        self._product = PRODUCTS[parameters["profile"]]
        self._paths: tuple[str, ...] = parameters["paths"]
        self._devices: tuple[tuple[str, str], ...] = parameters["device"]
        self._require_mount: bool = parameters["require_mount"]

    def targets(self, imapd: Imapd) -> list[StoragePath]:
        """Return every path with its rule, each path once."""
        by_path: dict[str, StoragePath] = {}
        for use in imapd.uses:
            _add(by_path, use.path, self._rule(imapd, use), use.key)
        for path in self._product.documented.get(self.policy, ()):
            # If imapd.conf names paths in it, they are checked instead of the directory itself.
            if not any(is_at_or_below(named, path) for named in by_path):
                _add(by_path, path, BLOCK, PROFILE)
        for path in self._product.further:
            _add(by_path, path, BLOCK, PROFILE)
        for path in self._paths:
            _add(by_path, path, BLOCK, PARAMETER)
        if self._require_mount:
            return list(by_path.values())
        return [target._replace(rule=anywhere(target.rule)) for target in by_path.values()]

    def _rule(self, imapd: Imapd, use: PathUse) -> StorageRule:
        """Return the rule for one path in imapd.conf."""
        if use.is_default and self.policy == SPLIT and is_at_or_below(use.path, imapd.directory):
            return WITH_STATE
        rule = RULES[self.policy][use.purpose]
        if use.purpose == ARCHIVE and self._product.archive_anywhere:
            rule = ANY_LASTING
        if use.purpose not in (DATA, ARCHIVE) or rule is BLOCK:
            return rule
        # A partition that also holds metadata is subject to the metadata rule. A configuration
        # without metapartitions is therefore valid as long as none of its partitions is on NFS.
        remaining = imapd.remaining_metadata(use, self._product.metadata_files)
        if not remaining:
            return rule
        why = "metapartition_files does not name them" if imapd.has_metapartition(use) \
            else f"there is no metapartition-{use.partition}"
        return BLOCK._replace(words=f"{BLOCK.words}, because it also holds metadata "
                                    f"({', '.join(remaining)}: {why})")

    def device(self, target: StoragePath) -> str:
        """Return the device that must be mounted at a path; "" for any device.

        The entry in the 'device' parameter with the longest matching PATH wins. An entry without a
        PATH applies only to paths in imapd.conf that must be on a block device.
        """
        best, length = "", -1
        for path, device in self._devices:
            if path:
                applies = is_at_or_below(target.path, path)
            else:
                applies = target.rule.name == BLOCK.name and target.of_cyrus
            if applies and len(path) > length:
                best, length = device, len(path)
        return best

    def refuse_unknown_paths(self, targets: Iterable[StoragePath]) -> None:
        """Raise errors.NotAllowedHere if a PATH in the 'device' parameter matches no target.

        Otherwise the entry would be ignored, and the disk of another server would be accepted.
        """
        known_paths = sorted(target.path for target in targets)
        for path, device in self._devices:
            if path and not any(is_at_or_below(known_path, path) for known_path in known_paths):
                raise errors.NotAllowedHere(
                    f"device: {path}={device} matches no path in {self.configuration}",
                    remedy=f"its paths are {', '.join(known_paths)}")

    def warnings(self, imapd: Imapd) -> list[str]:
        """Return the warnings about the configuration. They do not prevent a start."""
        warnings = list(imapd.warnings)
        if self.policy == SPLIT and not any(use.purpose == METADATA for use in imapd.uses):
            warnings.append(f"policy=split, but {imapd.path} has no metapartition: all metadata "
                            "stays next to the mail, so everything must be on block devices")
        return warnings


def anywhere(rule: StorageRule) -> StorageRule:
    """Return the same rule, but allow the system disk."""
    return rule._replace(own_mount=False)


def _add(by_path: dict[str, StoragePath], path: str, rule: StorageRule, name: str) -> None:
    """Add a path. If it is already present, add the name and keep the stricter rule."""
    before = by_path.get(path, StoragePath(path, rule))
    order = list(BY_NAME)
    strictest = max(before.rule, rule, key=lambda candidate: order.index(candidate.name))
    by_path[path] = StoragePath(path, strictest, tuple(dict.fromkeys((*before.names, name))))
