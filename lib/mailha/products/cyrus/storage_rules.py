# SPDX-License-Identifier: GPL-2.0-or-later
"""Which file systems each path of a Cyrus may lie on.

All that decides it is here: what a rule allows, which rule a policy has for which purpose, what the
documents of a product add, and the paths of one server with their rules. The types of file systems
are sorted into kinds in :mod:`mailha.node.mounts`; whether a path keeps its rule is found out in
:mod:`mailha.products.cyrus.storage_check`.
"""

from __future__ import annotations

from typing import Any, Iterable, Mapping, NamedTuple

from mailha.common import errors
from mailha.node import mounts
from mailha.node.mounts import Kind, is_at_or_below
from mailha.products.cyrus.imapd import (ARCHIVE, BACKUP, DATA, METADATA, REBUILDABLE, SCRIPTS,
                                         STATE, TRANSIENT, Imapd, Use)

_DISKS = (mounts.DISK, mounts.CLUSTER, mounts.POOL)


class StorageRule(NamedTuple):
    """What is demanded of a path.

    name: for tables and JSON. words: the rule as a sentence about "it". kinds: the file systems
    that are fit. own_mount: whether it must be on something that is mounted for it, and not on the
    disk of the operating system.
    """

    name: str
    words: str
    kinds: tuple[Kind, ...]
    own_mount: bool = True


BLOCK = StorageRule("block", "it must be on a block device", _DISKS)

ANY_LASTING = StorageRule("lasting", "it must be on a block device or on NFS",
                          (*_DISKS, mounts.NFS))

EPHEMERAL = StorageRule("ephemeral",
                        "it may be in memory, but must be on no network file system",
                        (*_DISKS, mounts.MEMORY, mounts.OVERLAY), own_mount=False)

WITH_STATE = StorageRule("with-state",
                         "it may be in memory, and on NFS where configdirectory is",
                         (*EPHEMERAL.kinds, mounts.NFS), own_mount=False)
"""For locks and the like that no option places. If configdirectory may be on NFS, they may be, too.
Where an option names them, they must not be on a server."""

BY_NAME = {rule.name: rule for rule in (WITH_STATE, EPHEMERAL, ANY_LASTING, BLOCK)}
"""All rules, the strictest last."""

LASTING = (BLOCK.name, ANY_LASTING.name)
"""The rules of what may not be lost."""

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

BlueMind's documents disagree. The English ones for 3.5 and 4 want all of /var/spool/cyrus and of
/var/lib/cyrus on block devices: that is the policy "strict". The French ones want it of
/var/spool/cyrus/meta alone and allow NFS for the rest: "split". Cyrus's own documents advise
against NFS for any of it; where a rule allows it, the verdict has a warning."""


# What the documents of a product demand besides

class StorageProfile(NamedTuple):
    """What a product's documents say about its storage.

    documented: by policy, directories that must be on a block device even where imapd.conf names
    nothing in them yet. further: directories of other services for which the same is demanded.
    metadata_files: the values that metapartition_files has in the Cyrus that the product brings.
    archive_anywhere: whether old messages may be on NFS whatever the policy.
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
    # BlueMind 3.x brings Cyrus 2.4, which refuses the names that came later.
    "bluemind3": StorageProfile(_CYRUS_2_4, _BLUEMIND, archive_anywhere=True),
    # Its table of services wants two more directories on block devices; the archive is "NFS or a
    # local mount on /var/spool/bm-hsm" (Archivage).
    "bluemind4": StorageProfile(_CYRUS_3, _BLUEMIND,
                                ("/var/spool/bm-elasticsearch", "/var/lib/postgresql"),
                                archive_anywhere=True),
}
"""By the value of the parameter "profile"."""


# The paths of one server

PARAMETER = "paths"
PROFILE = "profile"
"""The names of a path that does not come from imapd.conf, in place of its option."""


class StoragePath(NamedTuple):
    """One path that is examined. names: the options that name it. rule: the strictest of theirs."""

    path: str
    rule: StorageRule
    names: tuple[str, ...] = ()

    @property
    def of_cyrus(self) -> bool:
        """Whether Cyrus's own configuration names it, and not only a parameter or a profile."""
        return not {PARAMETER, PROFILE}.issuperset(self.names)


class Requirements:
    """What is required of the storage of one Cyrus.

    parameters: the values of those of ocf:mailha:cyrus-storage, by name.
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
        found: dict[str, StoragePath] = {}
        for use in imapd.uses:
            _add(found, use.path, self._rule(imapd, use), use.key)
        for path in self._product.documented.get(self.policy, ()):
            # What is in it has been named in full; the directory itself may then hold nothing else.
            if not any(is_at_or_below(each, path) for each in found):
                _add(found, path, BLOCK, PROFILE)
        for path in self._product.further:
            _add(found, path, BLOCK, PROFILE)
        for path in self._paths:
            _add(found, path, BLOCK, PARAMETER)
        if self._require_mount:
            return list(found.values())
        return [target._replace(rule=anywhere(target.rule)) for target in found.values()]

    def _rule(self, imapd: Imapd, use: Use) -> StorageRule:
        """Return the rule for one thing that Cyrus keeps."""
        if use.left_out and self.policy == SPLIT and is_at_or_below(use.path, imapd.directory):
            return WITH_STATE
        rule = RULES[self.policy][use.purpose]
        if use.purpose == ARCHIVE and self._product.archive_anywhere:
            rule = ANY_LASTING
        if use.purpose not in (DATA, ARCHIVE) or rule is BLOCK:
            return rule
        # Where metadata stay beside the messages, the partition is metadata, too. So a
        # configuration that splits nothing is no error as long as nothing of it is on NFS.
        staying = imapd.staying(use, self._product.metadata_files)
        if not staying:
            return rule
        why = "metapartition_files does not name them" if imapd.has_metapartition(use) \
            else f"there is no metapartition-{use.partition}"
        return BLOCK._replace(words=f"{BLOCK.words}, because metadata stay in it "
                              f"({', '.join(staying)}: {why})")

    def device(self, target: StoragePath) -> str:
        """Return what must be mounted at a path, "" for anything.

        The longest path of the parameter "device" counts. Its device for all is that of Cyrus
        itself: it says nothing of what may be elsewhere, nor of what other services or a person
        have named.
        """
        found, length = "", -1
        for path, device in self._devices:
            if path:
                fits = is_at_or_below(target.path, path)
            else:
                fits = target.rule.name == BLOCK.name and target.of_cyrus
            if fits and len(path) > length:
                found, length = device, len(path)
        return found

    def refuse_unknown_paths(self, targets: Iterable[StoragePath]) -> None:
        """Raise errors.NotAllowedHere if a PATH of "device" is at or above none of the targets.

        It would be ignored, and the disk of another server taken for the right one.
        """
        known = sorted(target.path for target in targets)
        for path, device in self._devices:
            if path and not any(is_at_or_below(each, path) for each in known):
                raise errors.NotAllowedHere(
                    f"device: {path}={device} holds for no path of {self.configuration}",
                    remedy=f"those that it names are {', '.join(known)}")

    def warnings(self, imapd: Imapd) -> list[str]:
        """Return what is strange about the configuration and keeps nothing from starting."""
        found = list(imapd.warnings)
        if self.policy == SPLIT and not any(use.purpose == METADATA for use in imapd.uses):
            found.append(f"policy=split, but {imapd.path} has no metapartition: all metadata stay "
                         "beside the mail, so everything has to be on block devices")
        return found


def anywhere(rule: StorageRule) -> StorageRule:
    """Return the same rule for a path that may lie on the disk of the operating system."""
    return rule._replace(own_mount=False)


def _add(found: dict[str, StoragePath], path: str, rule: StorageRule, name: str) -> None:
    """Take up a path, or one more name and perhaps a stricter rule of it."""
    before = found.get(path, StoragePath(path, rule))
    order = list(BY_NAME)
    strictest = max(before.rule, rule, key=lambda each: order.index(each.name))
    found[path] = StoragePath(path, strictest, tuple(dict.fromkeys((*before.names, name))))
