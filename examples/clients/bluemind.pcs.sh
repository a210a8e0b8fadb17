#!/bin/sh
# The clients of BlueMind get through a failover or a switchover, for pcs.
# SPDX-License-Identifier: GPL-2.0-or-later
#
# Run it after cluster.pcs.sh of bluemind-shared-storage, in the same way. The same configuration
# for crmsh is bluemind.crm, which explains the values.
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

cluster resource create --no-default-ops bluemind_clients_hold ocf:mailha:clients \
    part=hold addresses=203.0.113.100 \
    op start interval=0s timeout=40s stop interval=0s timeout=40s on-fail=ignore \
       monitor interval=300s timeout=40s \
    meta critical=false migration-threshold=INFINITY failure-timeout=2min
cluster constraint colocation add bluemind_clients_hold with bluemind_ip score=INFINITY \
    id=hold_with_address
cluster constraint order start bluemind_clients_hold then start bluemind_ip \
    kind=Optional symmetrical=false id=hold_before_address
cluster constraint order stop bluemind_clients_hold then stop bluemind_services \
    kind=Optional symmetrical=false id=hold_before_bluemind

cluster resource create --no-default-ops bluemind_clients_wake ocf:mailha:clients \
    part=wake addresses=203.0.113.100 directory=/srv/bluemind \
    op start interval=0s timeout=40s stop interval=0s timeout=40s on-fail=ignore \
       monitor interval=10s timeout=40s \
    meta critical=false migration-threshold=INFINITY failure-timeout=2min
cluster constraint colocation add bluemind_clients_wake with bluemind score=INFINITY \
    id=wake_with_bluemind
cluster constraint order start bluemind then start bluemind_clients_wake kind=Mandatory \
    id=wake_after_bluemind
