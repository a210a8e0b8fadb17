# SPDX-License-Identifier: GPL-2.0-or-later
"""Keep the old files of a node that was restored from a snapshot from counting as changes.

Such a node has an old manifest too, with a lower revision than its peer's. A deliberate revert of a
file leaves the revision alone. So a sender's first request includes its "base": the versions that
it believes both nodes have. A receiver with a higher revision adopts that base. Its later versions
are then unsent changes, which mailha.sync.comparing protects.
"""

from __future__ import annotations

from contextlib import suppress

from mailha.common import errors
from mailha.node.machine import Machine
from mailha.sync import accounts
from mailha.sync.generation import SyncState
from mailha.sync.link import SyncRequest
from mailha.sync.manifest import Manifest


def add_base(machine: Machine, request: SyncRequest, manifest: Manifest) -> None:
    """Add this node's base to a request, unless its revision is unknown."""
    if manifest.revision:
        request.revision = manifest.revision
        request.base = {path: manifest.fingerprints(path)[-1] for path in manifest.paths()}
        if request.selection.site:
            with suppress(errors.Failed):  # the export reports the error
                request.base_accounts = accounts.agreed_tables(machine)


def adopt_older_base(
    machine: Machine, request: SyncRequest, state: SyncState, manifest: Manifest
) -> None:
    """Mark the versions that the sender has lost as unsent. Raises errors.Failed."""
    if not request.base or request.revision >= manifest.revision:
        return
    lost = {}
    for path, offered in request.fingerprints(manifest.paths(), ()).items():
        agreed = manifest.fingerprints(path) or (None,)
        # If the sender offers the agreed version, it has only missed the reply.
        if offered not in agreed and request.base.get(path) not in agreed:
            lost[path] = request.base.get(path)
    if lost:
        if accounts.FILE in lost and request.base_accounts:
            accounts.mark_unsent_since(machine, request.base_accounts)
        state.mark_unsent()
        manifest.agree(lost)  # last, so that the next request repeats an interrupted call
