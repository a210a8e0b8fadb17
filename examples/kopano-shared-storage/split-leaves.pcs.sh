#!/bin/sh
# Gateway and ical as separate resources, for pcs. Run it after cluster.pcs.sh, in the same way.
# SPDX-License-Identifier: GPL-2.0-or-later
#
# The same configuration for crmsh is split-leaves.crm, which explains the values.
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

# Two resources never share a service, so first remove the services of the leaves from kopano_services.
cluster resource update kopano_services services="server search spooler dagent monitor"
for leaf in gateway ical; do
    cluster resource create --no-default-ops "kopano_$leaf" ocf:mailha:kopano \
        services="$leaf" \
        op start interval=0s timeout=600s stop interval=0s timeout=600s on-fail=ignore \
           monitor interval=30s timeout=60s \
           monitor interval=120s timeout=60s OCF_CHECK_LEVEL=10 \
        meta critical=false
    cluster constraint colocation add "kopano_$leaf" with kopano score=INFINITY \
        id="kopano_${leaf}_with_kopano"
    cluster constraint order start kopano_services then start "kopano_$leaf" kind=Mandatory \
        id="kopano_${leaf}_after_kopano"
done
