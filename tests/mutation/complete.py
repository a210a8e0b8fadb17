# SPDX-License-Identifier: GPL-2.0-or-later
"""The modules of which each mutant must fail a test, or be listed as harmless."""

import configparser

from mutation.mutants import mutants_of

MODULES = "tests/mutation/complete.ini"
HARMLESS = "tests/mutation/harmless.txt"


def population(checkout):
    """Return all mutants of these modules, also those that change only a message."""
    mutants = []
    for path in _patterns_by_module(checkout):
        mutants += mutants_of(checkout, path)
    return mutants


def test_files(checkout, paths):
    """Return the files that test the modules with these paths."""
    patterns = _patterns_by_module(checkout)
    files = set()
    for path in paths:
        for pattern in patterns[path]:
            files.update(checkout.glob(f"tests/unit/{pattern}.py"))
    return sorted(files)


def harmless_mutants(checkout):
    """Return the names of the mutants that may survive."""
    lines = (checkout / HARMLESS).read_text().splitlines()
    return {f"lib/mailha/{line}" for line in lines if line and not line.startswith("#")}


def _patterns_by_module(checkout):
    modules = configparser.ConfigParser()
    modules.read(checkout / MODULES)
    return {f"lib/mailha/{name}.py": tests.split() for name, tests in modules["modules"].items()}
