# SPDX-License-Identifier: GPL-2.0-or-later
"""The table of acts: what an administrator does with pcs, crm and Pacemaker's own commands.

A script runs on the node as root, with `set -e` and the functions of acts.sh. NODE and OTHER are
the names of the nodes, and examples.Names has the variables for the resources.
"""

from __future__ import annotations

from typing import NamedTuple

ACTIVE, STANDBY = "active", "standby"
EITHER = (ACTIVE, STANDBY)

RENAMED = "_new"
"""An act that renames a resource appends this."""


class Act(NamedTuple):
    """One act of an administrator.

    text: the description, which follows the node's name.
    undo: the way back, on the same node. Each round then pushes the saved configuration, which is
        the only way back that most acts need.
    roles: the nodes on which the act is drawn.
    harmless: True if the mail server must keep running.
    fenced: the roles of the nodes that may be fenced because of the act.
    abandons: True if a node that leaves the cluster afterwards keeps its services, and Pacemaker
        starts them on the other node too. No agent can prevent that, so it is never drawn.
    """

    text: str
    do: str
    undo: str = ""
    roles: tuple[str, ...] = (ACTIVE,)
    harmless: bool = False
    fenced: tuple[str, ...] = ()
    abandons: bool = False


def _renaming(text: str, *variables: str) -> Act:
    forth = " ".join(f"${name} ${{{name}}}{RENAMED}" for name in variables)
    back = " ".join(f"${{{name}}}{RENAMED} ${name}" for name in variables)
    return Act(
        f"renames {text} in maintenance mode", f"rename {forth}", f"rename {back}", harmless=True
    )


def update(text: str, variable: str, setting: str) -> Act:
    """Return the act that changes a parameter of a resource, without a validation."""
    return Act(text, f"pcs resource update ${variable} {setting} --force")


def _property(text: str, name: str, value: str, harmless: bool = False) -> Act:
    return Act(
        text, f"pcs property set {name}={value}", f"pcs property unset {name}", harmless=harmless
    )


PLACEMENT = {
    "move": Act(
        "moves the group, and pcs removes the constraint", "pcs resource move $GROUP $OTHER"
    ),
    "move-member": Act(
        "moves the mail server, and leaves the constraint",
        "crm resource move $SERVER $OTHER",
        "crm resource clear $SERVER",
    ),
    "ban": Act(
        "bans the address from this node",
        "pcs resource ban $ADDRESS $NODE",
        "pcs resource clear $ADDRESS",
        EITHER,
    ),
    "ban-by-rule": Act(
        "bans the group from this node by a rule with a date",
        "pcs constraint location $GROUP rule score=-INFINITY '#uname' eq $NODE "
        "and date gt 2020-01-01",
        roles=EITHER,
    ),
    "standby": Act("goes to standby", "crm node standby $NODE", "crm node online $NODE", EITHER),
    "standby-all": Act(
        "puts both nodes into standby", "pcs node standby --all", "pcs node unstandby --all"
    ),
}

MANAGEMENT = {
    "unmanage": Act(
        "unmanages the group, and disables its monitors",
        "pcs resource unmanage $GROUP --monitor",
        "pcs resource manage $GROUP --monitor",
        harmless=True,
    ),
    "node-maintenance": Act(
        "goes into maintenance",
        "pcs node maintenance $NODE",
        "pcs node unmaintenance $NODE",
        EITHER,
        harmless=True,
        abandons=True,
    ),
    "maintain-server": Act(
        "stops, probes and starts the mail server by hand, in maintenance",
        "crm resource maintenance $SERVER on; settle; "
        "pcs resource debug-stop $SERVER; crm resource refresh $SERVER; settle; "
        "pcs resource debug-start $SERVER; "
        "crm resource maintenance $SERVER off",
    ),
    "disable-server": Act(
        "disables the mail server", "pcs resource disable $SERVER", "pcs resource enable $SERVER"
    ),
    "disable-disk": Act(
        "stops the disk, and with it the later members",
        "crm resource stop $FILESYSTEM",
        "crm resource start $FILESYSTEM",
    ),
    "restart": Act("restarts the second resource", "pcs resource restart $SECOND"),
    "refresh": Act(
        "cleans up, and probes all resources again",
        "pcs resource cleanup; pcs resource refresh --force",
        roles=EITHER,
        harmless=True,
    ),
}

# "|| :" follows a command that may rightly refuse, or report a stopped resource.
BY_HAND = {
    "force-check": Act(
        "runs the monitors and the validations by hand",
        "for name in $GUARD $SECOND $SERVER $SYNC; do "
        "pcs resource debug-monitor $name || :; "
        "crm_resource --force-check=10 --resource $name || :; "
        "crm_resource --validate --resource $name || :; done",
        roles=EITHER,
        harmless=True,
    ),
    "force-stop": Act(
        "stops the mail server behind the cluster's back",
        "crm_resource --force-stop --resource $SERVER",
    ),
    "stop-on-wrong-node": Act(
        "stops the resources by hand where they do not run",
        "for name in $SYNC $SERVER $SECOND $GUARD; do pcs resource debug-stop $name; done",
        roles=(STANDBY,),
        harmless=True,
    ),
    "start-on-wrong-node": Act(
        "starts the resources by hand, without their disk",
        "for name in $SECOND $SERVER $SYNC; do "
        "timeout 60 crm_resource --force-start --force --resource $name "
        "|| :; done",
        roles=(STANDBY,),
        harmless=True,
    ),
    "debug-guard": Act(
        "stops and starts the guard by hand, below the running group",
        "pcs resource debug-stop $GUARD || :; pcs resource debug-start $GUARD || :",
    ),
    "trace": Act(
        "traces the mail server", "crm resource trace $SERVER", "crm resource untrace $SERVER"
    ),
}

OPERATIONS = {
    "add-monitor": Act(
        "adds a monitor of a depth that the agent does not have",
        "pcs resource op add $SERVER monitor interval=7s timeout=60s OCF_CHECK_LEVEL=20 --force",
        harmless=True,
    ),
    "no-monitor": Act(
        "removes the monitors of the mail server and of the guard",
        "pcs resource op remove $SERVER monitor; pcs resource op remove $GUARD monitor",
        harmless=True,
    ),
    "short-start": Act(
        "gives the mail server's start 600 ms instead of 600 s",
        "pcs resource update $SERVER op start interval=0s timeout=600ms",
    ),
    "short-stop": Act(
        "gives the mail server's stop 2 s, and restarts it",
        "crm configure set $SERVER.stop.timeout 2s; "
        "crm_resource --restart --resource $SERVER --timeout 60s || :",
        fenced=EITHER,
    ),
}

PARAMETERS = {
    "wrong-data-dir": update("names another data directory", "SERVER", "data_dir=/srv"),
    "misspelled-name": Act(
        "sets a parameter that the mail server's agent does not have",
        "crm_resource --resource $SERVER --set-parameter datadir --parameter-value /srv",
    ),
    "wrong-manual-node": update(
        "names a node that does not exist for a manual failover", "GUARD", "manual_node=carol"
    ),
    "wrong-peer": update("sends the configuration to the wrong node", "SYNC", "peers=$NODE"),
    "no-generation-dir": update("removes a parameter of config-sync", "SYNC", "generation_dir="),
    "parameter-by-rule": Act(
        "gives the mail server a wrong data directory only on the standby",
        "cibadmin --modify --xml-text \"<primitive id='$SERVER'>"
        "<instance_attributes id='on-peer' score='9'>"
        "<rule id='on-peer-rule' score='0'><expression id='on-peer-name' "
        "attribute='#uname' operation='eq' value='$OTHER'/></rule>"
        "<nvpair id='on-peer-dir' name='data_dir' value='/srv'/>"
        '</instance_attributes></primitive>"',
    ),
}

RESOURCES = {
    "delete-server": Act("deletes the running mail server", "pcs resource delete $SERVER --force"),
    "delete-guard": Act("deletes the guard", "pcs resource delete $GUARD --force"),
    "recreate-unmanaged": Act(
        "deletes the unmanaged mail server, and creates it again",
        "pcs cluster cib /run/before.xml; pcs resource unmanage $SERVER; "
        "settle; pcs resource delete $SERVER --force; settle; "
        "pcs cluster cib-push /run/before.xml --config",
    ),
    "keep-orphan": Act(
        "deletes the mail server while orphans are not stopped",
        "pcs property set stop-orphan-resources=false; pcs resource delete $SERVER --force",
        fenced=EITHER,  # the orphan keeps its disk busy
    ),
    "second-server": Act(
        "creates the mail server a second time, without constraints",
        "pcs resource create twin $(crm_resource --list | "
        'sed -n "s/.* $SERVER\\s*(\\([^)]*\\)).*/\\1/p")',
        "pcs resource delete twin",
    ),
    "rename-server": _renaming("the mail server", "SERVER"),
    "rename-group": _renaming("the group", "GROUP"),
    "rename-others": _renaming(
        "the guard, the disk, the second resource and config-sync",
        "GUARD",
        "FILESYSTEM",
        "SECOND",
        "SYNC",
    ),
    "rename-stopped": Act(
        "stops the mail server, renames it, and starts it",
        f"crm resource stop $SERVER; settle; "
        f"crm configure rename $SERVER ${{SERVER}}{RENAMED}; "
        f"crm resource start ${{SERVER}}{RENAMED}",
        f"crm resource stop ${{SERVER}}{RENAMED}",
    ),
    "guard-last": Act(
        "moves the guard to the end of the group",
        "pcs resource group add $GROUP $GUARD --after $SERVER",
    ),
    # In these two, Pacemaker may unmount the disk below the running mail server.
    "server-first": Act(
        "moves the mail server before its disk",
        "pcs resource group add $GROUP $SERVER --before $FILESYSTEM",
        fenced=EITHER,
    ),
    "leave-group": Act(
        "takes the mail server out of its group",
        "crm configure modgroup $GROUP remove $SERVER",
        fenced=EITHER,
    ),
    # A cloned IPaddr2 fails to stop without iptables.
    "clone-group": Act(
        "clones the group",
        "pcs resource clone $GROUP",
        "pcs resource unclone $GROUP",
        fenced=EITHER,
    ),
    "clone-sync": Act(
        "clones config-sync", "pcs resource clone $SYNC", "pcs resource unclone $SYNC"
    ),
    "push-backup": Act(
        "saves the configuration as text, and pushes that",
        "crm configure save /run/backup.crm; crm --force configure load push /run/backup.crm",
        harmless=True,
    ),
}

FENCING = {
    "disable-device": Act(
        "disables its fence device",
        "pcs stonith disable fence_$NODE",
        "pcs stonith enable fence_$NODE",
        EITHER,
    ),
    "wrong-bmc": Act(
        "gives its fence device the address of the other node's BMC",
        "pcs stonith update fence_$NODE "
        "ip=$(crm_resource --resource fence_$OTHER --get-parameter ip)",
        fenced=EITHER,
    ),
    "wrong-level": Act(
        "makes the other node's fence device its only fencing level",
        "pcs stonith level add 1 $NODE fence_$OTHER",
        "pcs stonith level clear",
    ),
    "levels": Act(
        "adds a fencing level for each node",
        "for name in $NODE $OTHER; do pcs stonith level add 1 $name fence_$name; done; "
        "pcs stonith level verify",
        "pcs stonith level clear",
        harmless=True,
    ),
    "deregister": Act(
        "removes the other node's fence device from its fencer",
        "stonith_admin --deregister fence_$OTHER",
        "pcs stonith disable fence_$OTHER; settle; pcs stonith enable fence_$OTHER",
        (STANDBY,),
    ),
    "secret": Act(
        "moves a parameter of its fence device into cibsecret",
        "cibsecret stash fence_$NODE username",
        "cibsecret unstash fence_$NODE username",
        harmless=True,
    ),
    "fence-active": Act(
        "reboots the active node, and clears the history",
        "stonith_admin --reboot $OTHER; stonith_admin --cleanup --history '*'",
        roles=(STANDBY,),
        fenced=(ACTIVE,),
    ),
    "fence-standby": Act(
        "powers off the standby", "stonith_admin --fence $OTHER", fenced=(STANDBY,)
    ),
}

CLUSTER = {
    "cluster-stop": Act(
        "stops the cluster on this node",
        "pcs cluster stop --force",
        "pcs cluster start --wait",
        EITHER,
    ),
    "stop-all": _property("stops all resources", "stop-all-resources", "true"),
    "asymmetric": _property(
        "allows resources only where a constraint places them", "symmetric-cluster", "false"
    ),
    "no-stonith": Act(
        "disables fencing, and ignores the quorum",
        "pcs property set stonith-enabled=false no-quorum-policy=ignore",
    ),
    "defaults": Act(
        "changes the defaults of resources and operations",
        "pcs resource defaults update migration-threshold=1 failure-timeout=0; "
        "pcs resource op defaults update timeout=5s record-pending=false",
        harmless=True,
    ),
}

ACTS = {
    **PLACEMENT,
    **MANAGEMENT,
    **BY_HAND,
    **OPERATIONS,
    **PARAMETERS,
    **RESOURCES,
    **FENCING,
    **CLUSTER,
}
"""The acts for each example. examples.py adds the parameters of single agents."""
