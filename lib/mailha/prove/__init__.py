# SPDX-License-Identifier: GPL-2.0-or-later
"""Simulate every single and double fault of a Pacemaker cluster before its configuration is loaded.

Pacemaker's own scheduler makes the decisions. This package simulates the nodes and the fence
devices, because the scheduler assumes that fencing always succeeds. It works for any cluster.

A "fault" is what is injected, such as a power cut. A "flaw" is a bad result of faults, and a "case"
is a flaw together with those faults. A "hazard" is a problem that shows in the configuration alone.
Cases and hazards are reported as "findings". The "witness" is Corosync's quorum device.

    cib = reading.read(machine.children, "new.crm").cib     # or reading.read_running(), parse()
    report = proof.prove(cib)
    for finding in report.counter_examples:
        print(finding.story, finding.remedy)

reading              reads the configuration from a cluster or from files
shell, pcs, crmsh    parse scripts and crmsh files without running them
skipped, values      refuse the lines and the values that would be misread
configuration        the model of the configuration; bundles and remote handle special cases
absent               the nodes that are out of service at present
agent_traits         what is known about resource agents
world                the real state of the cluster, and Pacemaker's view of it
scheduler            runs Pacemaker's scheduler and returns the planned actions
simulation           executes these actions; the fencing module decides if a node can be powered off
faults               the faults that are simulated
verdict              finds the flaws after a fault. The severity is "data" if a resource is active
                     on two nodes and agent_traits.holds_data() is true for it
reasons              finds the conflicting constraints that keep a resource down
rules                static checks of the configuration, with fence_devices and missing_constraints
accepted             omits the findings that --ignore or --baseline covers
remedies             configuration changes that may prevent a flaw
fault_runner, proof  simulate all faults, on all processors
report, junit        format the result for the administrator and for CI systems
"""
