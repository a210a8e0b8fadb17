#!/bin/sh
# A node that has lost its power together with its BMC is fenced by its watchdog. For pcs.
# SPDX-License-Identifier: GPL-2.0-or-later
#
# Run it after dovecot-shared-storage/cluster.pcs.sh, when sbd runs on both nodes and the witness votes:
#     sh witness.pcs.sh
# The same configuration for crmsh is witness.crm, which explains the values.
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

# Level 1
cluster stonith update fence_bob race_delay= pcmk_reboot_retries=1 pcmk_off_retries=1
cluster stonith update fence_alice race_delay= pcmk_reboot_retries=1 pcmk_off_retries=1
# pcs refuses a level for an unknown node, but a draft from "cibadmin --empty" has no nodes yet.
if grep -q '<node ' "$file"; then force=; else force=--force; fi
cluster stonith level add 1 bob fence_bob $force
cluster stonith level add 1 alice fence_alice $force

# Level 2. Forced, because "watchdog" is not a resource.
cluster stonith level add 2 bob watchdog --force
cluster stonith level add 2 alice watchdog --force

cluster resource update dovecot_guard op start interval=0s timeout=120s

cluster property set no-quorum-policy=suicide fence-reaction=panic
# pcs refuses this property on a machine where sbd is not enabled, even with --force.
CIB_file=$file crm_attribute --name stonith-watchdog-timeout --update 20
