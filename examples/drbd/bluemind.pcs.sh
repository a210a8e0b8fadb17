#!/bin/sh
# BlueMind on DRBD, for pcs: run after ../bluemind-shared-storage/cluster.pcs.sh.
# SPDX-License-Identifier: GPL-2.0-or-later
#
# Load both files in one piece, so that no disk is mounted before DRBD's constraints exist:
#     pcs cluster cib new.xml &&
#     sh ../bluemind-shared-storage/cluster.pcs.sh -f new.xml &&
#     sh bluemind.pcs.sh -f new.xml &&
#     pcs cluster cib-push new.xml
# In cluster.pcs.sh, first replace /dev/mapper/bluemind with /dev/drbd0.
# The same configuration for crmsh is bluemind.crm, which explains the values.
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

cluster resource create --no-default-ops drbd_mail ocf:linbit:drbd drbd_resource=mail \
    op start interval=0s timeout=240s promote interval=0s timeout=90s \
       demote interval=0s timeout=90s stop interval=0s timeout=100s \
       notify interval=0s timeout=90s \
       monitor interval=29s role=Promoted timeout=30s \
       monitor interval=31s role=Unpromoted timeout=30s
cluster resource promotable drbd_mail drbd_mail_clone \
    meta promoted-max=1 promoted-node-max=1 clone-max=2 clone-node-max=1 notify=true interleave=true
cluster resource create --no-default-ops drbd_guard ocf:mailha:fencing-guard \
    op start interval=0s timeout=60s stop interval=0s timeout=20s \
       monitor interval=30s timeout=20s
cluster constraint colocation add drbd_guard with Promoted drbd_mail_clone score=INFINITY \
    id=drbd_guard_on_drbd
cluster constraint colocation add bluemind with Promoted drbd_mail_clone score=INFINITY id=bluemind_on_drbd
cluster constraint order start drbd_guard then promote drbd_mail_clone id=drbd_after_guard
cluster constraint order promote drbd_mail_clone then start bluemind id=bluemind_after_drbd
