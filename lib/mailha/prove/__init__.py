# SPDX-License-Identifier: GPL-2.0-or-later
"""Simulate every single and double fault of a Pacemaker cluster before its configuration is loaded.

Pacemaker's own scheduler decides. This package simulates the nodes and the fence devices, because
the scheduler believes that every fencing succeeds. It works for any cluster.

    cib = reading.read(machine.children, "new.crm").cib     # or reading.running(), parse()
    report = proof.prove(cib)
    for finding in report.counter_examples:
        print(finding.story, finding.remedy)

reading        reads the configuration from a cluster or a file
shell, pcs, crmsh   what scripts and sessions say, without running them
configuration  what the simulation needs of it
knowledge      what resource agents do
world          the state of the cluster, and what Pacemaker believes of it
scheduler      asks Pacemaker's scheduler what it would do
simulation     does that; fencing: whether a node can be switched off
faults         what can happen
verdict        what is wrong after a fault. "data" is what is active on two nodes and, by
               knowledge.holds_data(), can be destroyed so
reasons        the constraints that cannot both hold where something stays down
rules          what is wrong with the configuration itself; fence_devices, ties: by subject
accepted       what is left out of the findings
remedies       changes of the configuration that may prevent it
player, proof  simulate all faults, on all processors; junit: the result for CI systems
"""
