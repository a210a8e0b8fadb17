# SPDX-License-Identifier: GPL-2.0-or-later
"""Slips of an administrator, made from the declaration of a parameter."""

from mailha.agent.values import Invalid


def wrong_value(parameter):
    """Return the likeliest slip that a parameter's type rejects."""
    usual = parameter.default or "mail"
    for slip in (usual.capitalize(), usual[1:], f"{usual}x", f"'{usual}'"):
        try:
            if slip:
                parameter.type.parse(slip)
        except Invalid:
            return slip
    raise AssertionError(f"{parameter.name} accepts even a value in quotes")
