# SPDX-License-Identifier: GPL-2.0-or-later
"""Tell the administrator how to install a missing Python library.

The distribution's packages serve only the distribution's Python. Any other interpreter, such as
that of a virtual environment, needs its own pip. `mailha install` writes that interpreter into the
programs in /usr/sbin, so the location of mailha's own modules does not decide the advice.
"""

from __future__ import annotations

import os
import shlex
import sys

SYSTEM_PYTHON = "/usr/bin/python3"

PACKAGES: dict[str, dict[str, str]] = {
    "/usr/bin/apt": {"pyspf": "python3-spf"},
    "/usr/bin/zypper": {},
    "/usr/bin/dnf": {"dnspython": "python3-dns"},
}
"""For each package manager, the libraries whose package is not called python3-LIBRARY."""


def remedy(*libraries: str, python: str = "") -> str:
    """Return the remedy for missing libraries. Setup recognizes it by its first word, "install".

    libraries: their names for pip.
    python: the interpreter that lacks them; by default the running one.
    """
    python = python or sys.executable
    if not is_system_python(python):
        return f"install with: {shlex.join([python, '-m', 'pip', 'install', *libraries])}"
    packages = " and ".join(_package(library) for library in libraries)
    return f"install the {packages} {'package' if len(libraries) == 1 else 'packages'}"


def is_system_python(python: str) -> bool:
    """Return True if the distribution's python3-* packages are made for this interpreter."""
    # The Python of a virtual environment is a link to the same file, from another directory.
    if os.path.realpath(os.path.dirname(python)) != os.path.dirname(SYSTEM_PYTHON):
        return False
    return os.path.realpath(python) == os.path.realpath(SYSTEM_PYTHON)


def _package(library: str) -> str:
    """Return the name of a library's package in this distribution."""
    usual_name = f"python3-{library}"
    for manager, names in PACKAGES.items():
        if os.path.exists(manager):
            return names.get(library, usual_name)
    return usual_name
