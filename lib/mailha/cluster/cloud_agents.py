# SPDX-License-Identifier: GPL-2.0-or-later
"""The agents in resource-agents that move an address in AWS, OpenStack, GCP or Azure.

The table comes from the source of release 4.12. None of these agents was run.
"""

from __future__ import annotations

from mailha.cluster.cib import Resource, boolean

STOP_CALLS_API = {
    "awseip": True,
    "awsvip": True,
    "aws-vpc-move-ip": False,  # unless monapi is set
    "aws-vpc-route53": False,
    "openstack-floating-ip": True,
    "openstack-virtual-ip": True,
    "gcp-vpc-move-ip": True,
    "gcp-vpc-move-route": True,
    "gcp-vpc-move-vip": True,
    "gcp-ilb": False,
    "azure-lb": False,
}

ADDRESS_MOVERS = (*STOP_CALLS_API, "address-command")
"""The types of all agents that make a provider deliver an address to a node."""


def can_fence(resource: Resource) -> bool:
    """Return True if a dead API can make a resource's stop fail, and that failure fences."""
    for operation in resource.operations():
        if operation.get("name") == "stop" and operation.get("on-fail") in ("block", "ignore"):
            return False
    if resource.type == "aws-vpc-move-ip":
        return bool(boolean(resource.value("monapi")))
    return STOP_CALLS_API.get(resource.type, False)
