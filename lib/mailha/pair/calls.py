# SPDX-License-Identifier: GPL-2.0-or-later
"""The functions that Node.call() may run on a node.

A request names a function as MODULE.FUNCTION, so both nodes need the same release.
mailha.cli.setup_answer serves the request.
"""

from __future__ import annotations

import importlib
from typing import Any, Callable, TypeVar

Function = TypeVar("Function", bound=Callable[..., Any])

FUNCTIONS: dict[str, Callable[..., Any]] = {}
"""The remote functions of the modules that are loaded, by name."""

STABLE_NAMES = {
    "mailha.site.hardware.kernel_modules": "kernel_modules",  # update
    "mailha.steps.blocks": "blocks",  # replace --disk
    "mailha.pair.node": "files",  # replace --disk
    "mailha.tasks.setup.lock": "lock",  # setup, before it compares the releases
}
"""The modules whose functions are also called on a node with another release, and their names in a
request. Such a module may move, but its remote functions must keep their names and parameters."""


def remote(function: Function) -> Function:
    """Allow Node.call() to run a function. Its first parameter is the Machine."""
    FUNCTIONS[name_of(function)] = function
    return function


def name_of(function: Callable[..., Any]) -> str:
    """Return the name of a function in a request."""
    module = STABLE_NAMES.get(function.__module__, function.__module__)
    return f"{module}.{function.__name__.lstrip('_')}"


def find(name: str) -> Callable[..., Any]:
    """Load and return the remote function that a request names. Raises LookupError."""
    subject = name.rpartition(".")[0]
    module = {short: full for full, short in STABLE_NAMES.items()}.get(subject, subject)
    if not module.startswith("mailha."):
        raise LookupError(name)
    try:
        importlib.import_module(module)
    except ModuleNotFoundError as error:
        if not str(error.name).startswith("mailha."):
            raise  # a library is missing, and the request is not to blame
    return FUNCTIONS[name]
