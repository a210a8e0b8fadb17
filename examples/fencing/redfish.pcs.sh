#!/bin/sh
# Redfish first, then IPMI at the same BMCs. For pcs.
# SPDX-License-Identifier: GPL-2.0-or-later
#
# Run it after cluster.pcs.sh of any example with a pair of nodes, whose two devices it replaces:
#     sh redfish.pcs.sh
# The same configuration for crmsh is redfish.crm, which explains the values.
set -eu

# pcs changes only a file. Without -f, the running cluster then gets all changes at once, or none.
case $#:${1-} in
    0:) work=$(mktemp -d); trap 'rm -r "$work"' EXIT
        pcs cluster cib "$work/old"; cp "$work/old" "$work/new"
        sh "$0" -f "$work/new"
        pcs cluster cib-push "$work/new" diff-against="$work/old"; exit ;;
    2:-f) file=$2 ;;
    *) echo "usage: sh $0 [-f FILE]" >&2; exit 2 ;;
esac
cluster() { pcs -f "$file" "$@"; }

# Level 1. One device after the other, because pcs refuses to delete the last one.
cluster stonith delete fence_bob
cluster stonith create fence_bob fence_bmc_redfish \
    ip=192.0.2.125 username=fencing password_script=/etc/mailha/bmc-password \
    certificate_sha256=0000000000000000000000000000000000000000000000000000000000000000 \
    node=bob pcmk_host_list=bob race_delay=8s pcmk_reboot_retries=1 pcmk_off_retries=1 \
    op start interval=0s timeout=60s monitor interval=120s timeout=60s \
    meta migration-threshold=INFINITY failure-timeout=2min
cluster stonith delete fence_alice
cluster stonith create fence_alice fence_bmc_redfish \
    ip=192.0.2.126 username=fencing password_script=/etc/mailha/bmc-password \
    certificate_sha256=1111111111111111111111111111111111111111111111111111111111111111 \
    node=alice pcmk_host_list=alice race_delay=8s pcmk_reboot_retries=1 pcmk_off_retries=1 \
    op start interval=0s timeout=60s monitor interval=120s timeout=60s \
    meta migration-threshold=INFINITY failure-timeout=2min
cluster constraint location fence_bob avoids bob
cluster constraint location fence_alice avoids alice

# Level 2
cluster stonith create fence_bob_ipmi fence_ipmi \
    ip=192.0.2.125 username=fencing privlvl=operator password_script=/etc/mailha/bmc-password \
    node=bob pcmk_host_list=bob \
    op start interval=0s timeout=60s monitor interval=300s timeout=60s \
    meta migration-threshold=INFINITY failure-timeout=2min
cluster stonith create fence_alice_ipmi fence_ipmi \
    ip=192.0.2.126 username=fencing privlvl=operator password_script=/etc/mailha/bmc-password \
    node=alice pcmk_host_list=alice \
    op start interval=0s timeout=60s monitor interval=300s timeout=60s \
    meta migration-threshold=INFINITY failure-timeout=2min
cluster constraint location fence_bob_ipmi avoids bob
cluster constraint location fence_alice_ipmi avoids alice

# Order of the levels. pcs refuses an unknown node, but a draft from "cibadmin --empty" has none yet.
if grep -q '<node ' "$file"; then force=; else force=--force; fi
cluster stonith level add 1 bob fence_bob $force
cluster stonith level add 2 bob fence_bob_ipmi $force
cluster stonith level add 1 alice fence_alice $force
cluster stonith level add 2 alice fence_alice_ipmi $force
