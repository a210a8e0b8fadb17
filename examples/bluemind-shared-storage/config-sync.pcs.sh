#!/bin/sh
# Replicates BlueMind's configuration to the standby. An addition to cluster.pcs.sh, for pcs.
# SPDX-License-Identifier: GPL-2.0-or-later
#
# Run it like cluster.pcs.sh: sh config-sync.pcs.sh [-f FILE]
# First pair the nodes. Run once, on either node, with the name of the other: mailha sync pair NODE
# The same for crmsh is config-sync.crm, which explains the values.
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

cluster resource create --no-default-ops bluemind_config ocf:mailha:config-sync \
    profile=bluemind generation_dir=/var/spool/bm-docs include=/etc/postfix/main.cf \
    op start interval=0s timeout=60s stop interval=0s timeout=40s on-fail=ignore \
       monitor interval=30s timeout=60s \
    meta critical=false migration-threshold=INFINITY failure-timeout=2min
cluster constraint colocation add bluemind_config with bluemind score=INFINITY \
    id=bluemind_config_with_bluemind
cluster constraint order start bluemind then start bluemind_config kind=Mandatory \
    id=bluemind_config_after_bluemind
