# SPDX-License-Identifier: GPL-2.0-or-later
"""Convert dataclasses to and from JSON, for files on this node and replies from another node.

Unknown keys are ignored, because a later release may add fields. A class that needs more than that
to read the documents of other releases has a class method from_members().
"""

from __future__ import annotations

import dataclasses
import functools
import json
import os
import sys
import typing
from typing import Any, TypeVar

from mailha.common import errors
from mailha.node.machine import Machine

T = TypeVar("T")

_JSON_TYPES: dict[type[Any], tuple[type[Any], ...]] = {
    str: (str,), bool: (bool,), int: (int,), float: (int, float)}


def load(kind: type[T], data: Any) -> T:
    """Build a dataclass instance from the result of json.loads(). Raises TypeError."""
    result: T = _convert(kind, data)
    return result


def read(machine: Machine, path: str, kind: type[T]) -> T | None:
    """Return the dataclass instance in a JSON file; None if the file is missing or damaged."""
    try:
        return load(kind, json.loads(machine.files.read(path)))
    except (OSError, errors.Failed, ValueError, TypeError):
        return None


def write(machine: Machine, path: str, record: Any) -> None:
    """Write a dataclass instance to a JSON file that only root can read. Raises errors.Failed."""
    machine.files.make_directory(os.path.dirname(path))
    machine.files.write_atomic(path, json.dumps(dataclasses.asdict(record)).encode(), 0o600)


def _convert(kind: Any, value: Any) -> Any:
    container, arguments = typing.get_origin(kind), typing.get_args(kind)
    if container is typing.Union:
        return None if value is None else _convert(arguments[0], value)
    if container is list and isinstance(value, list):
        return [_convert(arguments[0], item) for item in value]
    if container is dict and isinstance(value, dict):
        return {name: _convert(arguments[1], item) for name, item in value.items()}
    if hasattr(kind, "from_members") and isinstance(value, dict):
        return kind.from_members(value)
    if isinstance(kind, type) and dataclasses.is_dataclass(kind) and isinstance(value, dict):
        return _build(kind, value)
    if kind is Any or isinstance(value, _JSON_TYPES.get(kind, ())):
        return value
    raise TypeError(f"{value!r} is not of type {kind}")


def _build(kind: Any, members: dict[str, Any]) -> Any:
    arguments: dict[str, Any] = {}
    attributes: dict[str, Any] = {}
    for field in dataclasses.fields(kind):
        if field.name in members:
            target = arguments if field.init else attributes
            target[field.name] = _convert(_type_of(kind, field.name), members[field.name])
    instance = kind(**arguments)
    for name, value in attributes.items():
        setattr(instance, name, value)
    return instance


@functools.lru_cache(maxsize=None)
def _type_of(kind: type[Any], name: str) -> Any:
    """Return the type of a field.

    " | None" is handled here, because typing.get_type_hints() fails for it in Python 3.9.
    """
    owner = next(base for base in kind.__mro__ if name in getattr(base, "__annotations__", {}))
    text, optional, _ = owner.__annotations__[name].partition(" | None")
    hint = typing.get_type_hints(type("Holder", (), {"__annotations__": {name: text}}),
                                 vars(sys.modules[owner.__module__]))[name]
    return typing.Optional[hint] if optional else hint
