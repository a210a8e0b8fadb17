# SPDX-License-Identifier: GPL-2.0-or-later
"""The parameter values that Pacemaker's `cibsecret` keeps outside the CIB.

The CIB has only a placeholder. Each node has the value in a file that only root can read, and its
MD5 sum in a second file. Pacemaker does not run the agent on a node where the two do not match.
"""

from __future__ import annotations

from mailha.common import errors
from mailha.node.machine import Machine

PLACEHOLDER = "lrm://"

DIRECTORY = "/var/lib/pacemaker/lrm/secrets"


class SecretUnusable(errors.Failed):
    """A secret is missing or damaged on this node, so Pacemaker cannot use it either."""


def read(machine: Machine, resource: str, parameter: str) -> str:
    """Return the value that Pacemaker passes on this node in place of PLACEHOLDER.

    Raises SecretUnusable. Raises errors.NotRoot if the caller may not read the value.
    """
    # Few clusters have a secret, and the import would add 5 % to each monitor.
    import hashlib

    path = f"{DIRECTORY}/{resource}/{parameter}"
    subject = f"the secret '{parameter}' of '{resource}'"
    remedy = "run 'cibsecret sync' on a node that has it, or 'cibsecret set'"
    try:
        value = _first_line(machine, path)
        checksum = _first_line(machine, f"{path}.sign")
    except PermissionError:
        raise errors.NotRoot(f"only root can read {subject}", remedy="use sudo") from None
    except OSError as error:
        raise SecretUnusable(
            f"cannot read {subject}: {error.filename}: {error.strerror}", remedy=remedy
        ) from None
    if checksum.lower() != hashlib.md5(value, usedforsecurity=False).hexdigest().encode():
        raise SecretUnusable(f"{subject} does not match its checksum", remedy=remedy)
    return value.decode("utf-8", "surrogateescape")


def _first_line(machine: Machine, path: str) -> bytes:
    """Return what Pacemaker reads from a file. It keeps white space only at the beginning."""
    return machine.files.read(path).partition(b"\n")[0].rstrip()
