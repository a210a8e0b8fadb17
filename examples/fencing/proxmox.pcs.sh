#!/bin/sh
# Guests of Proxmox VE. For pcs.
# SPDX-License-Identifier: GPL-2.0-or-later
#
# Run it after cluster.pcs.sh of any example with a pair of nodes, whose two devices it replaces:
#     sh proxmox.pcs.sh
# The same configuration for crmsh is proxmox.crm, which explains the values.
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

# One device after the other, because pcs refuses to delete the last one.
cluster stonith delete fence_bob
cluster stonith create fence_bob fence_pve \
    ip=203.0.113.11 username=fencing@pve password_script=/etc/mailha/pve-password pcmk_reboot_action=off \
    vmtype=qemu pve_node_auto=1 ssl_secure=1 "pcmk_host_map=bob:101" \
    op start interval=0s timeout=60s monitor interval=120s timeout=60s \
    meta migration-threshold=INFINITY failure-timeout=2min
cluster stonith delete fence_alice
cluster stonith create fence_alice fence_pve \
    ip=203.0.113.11 username=fencing@pve password_script=/etc/mailha/pve-password pcmk_reboot_action=off \
    vmtype=qemu pve_node_auto=1 ssl_secure=1 "pcmk_host_map=alice:102" pcmk_delay_base=3s \
    op start interval=0s timeout=60s monitor interval=120s timeout=60s \
    meta migration-threshold=INFINITY failure-timeout=2min
cluster constraint location fence_bob avoids bob
cluster constraint location fence_alice avoids alice

# The fence race between two running nodes
cluster property set priority-fencing-delay=8s
