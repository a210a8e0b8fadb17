# SPDX-License-Identifier: GPL-2.0-or-later
"""The functions that Node.call() may run on a node.

A request names a function as "SUBJECT.ACTION", so the function can move to another module without a
change of the protocol. mailha.cli.setup_answer serves the request.
"""

from __future__ import annotations

from typing import Any, Callable, TypeVar

Function = TypeVar("Function", bound=Callable[..., Any])

FUNCTIONS: dict[str, Callable[..., Any]] = {}
"""The remote functions of the modules that are loaded, by name."""


def remote(name: str) -> Callable[[Function], Function]:
    """Give a function a name for Node.call(). Its first parameter is the Machine.

    A new subject needs a row in mailha.cli.setup_answer.MODULES.
    """

    def register(function: Function) -> Function:
        FUNCTIONS[name] = function
        return function

    return register


def name_of(function: Callable[..., Any]) -> str:
    """Return the name of a remote function."""
    for name, registered in FUNCTIONS.items():
        if registered is function:
            return name
    raise LookupError(f"{function.__name__} is not marked with @remote")
