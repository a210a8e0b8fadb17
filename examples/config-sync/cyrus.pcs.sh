#!/bin/sh
# The configuration of Cyrus follows the active node, for pcs.
# SPDX-License-Identifier: GPL-2.0-or-later
#
# Run it after cluster.pcs.sh of cyrus-shared-storage, in the same way. The same configuration
# for crmsh is cyrus.crm, which explains the values.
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

cluster resource create --no-default-ops cyrus_config ocf:mailha:config-sync \
    profile=cyrus generation_dir=/var/spool/cyrus \
    op start interval=0s timeout=60s stop interval=0s timeout=40s on-fail=ignore \
       monitor interval=30s timeout=60s \
    meta critical=false migration-threshold=INFINITY failure-timeout=2min
cluster constraint colocation add cyrus_config with cyrus score=INFINITY \
    id=cyrus_config_with_cyrus
cluster constraint order start cyrus then start cyrus_config kind=Mandatory \
    id=cyrus_config_after_cyrus
