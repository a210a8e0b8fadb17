#!/bin/sh
# The clients of Dovecot get through a failover or a switchover, for pcs.
# SPDX-License-Identifier: GPL-2.0-or-later
#
# Run it after cluster.pcs.sh of dovecot-shared-storage, in the same way. The same configuration
# for crmsh is dovecot.crm, which explains the values.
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

cluster resource create --no-default-ops dovecot_clients_hold ocf:mailha:clients \
    part=hold addresses=203.0.113.100 \
    op start interval=0s timeout=40s stop interval=0s timeout=40s on-fail=ignore \
       monitor interval=300s timeout=40s \
    meta critical=false migration-threshold=INFINITY failure-timeout=2min
cluster constraint colocation add dovecot_clients_hold with dovecot_ip score=INFINITY \
    id=hold_with_address
cluster constraint order start dovecot_clients_hold then start dovecot_ip \
    kind=Optional symmetrical=false id=hold_before_address
cluster constraint order stop dovecot_clients_hold then stop dovecot_imapd \
    kind=Optional symmetrical=false id=hold_before_dovecot
cluster constraint order stop dovecot_clients_hold then stop postfix \
    kind=Optional symmetrical=false id=hold_before_postfix

cluster resource create --no-default-ops dovecot_clients_wake ocf:mailha:clients \
    part=wake addresses=203.0.113.100 directory=/srv/dovecot \
    op start interval=0s timeout=40s stop interval=0s timeout=40s on-fail=ignore \
       monitor interval=10s timeout=40s \
    meta critical=false migration-threshold=INFINITY failure-timeout=2min
cluster constraint colocation add dovecot_clients_wake with dovecot score=INFINITY \
    id=wake_with_dovecot
cluster constraint order start dovecot then start dovecot_clients_wake kind=Mandatory \
    id=wake_after_dovecot
cluster constraint order start postfix then start dovecot_clients_wake \
    kind=Optional symmetrical=false id=wake_after_postfix
