#!/bin/sh
# BlueMind 5 on two nodes with shared storage, for pcs.
# SPDX-License-Identifier: GPL-2.0-or-later
#
# Run it on one node:
#     sh cluster.pcs.sh
# It can take a minute, and ends with "CIB updated". The warnings of pcs about defaults,
# node existence and check_link_status are harmless.
# The same configuration for crmsh is cluster.crm, which explains the values.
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

# Cluster-wide settings. No no-quorum-policy=ignore: corosync.conf sets two_node.
cluster property set stonith-enabled=true stonith-timeout=120s
cluster resource defaults update resource-stickiness=200 migration-threshold=3 \
    failure-timeout=10min multiple-active=stop_unexpected

# Fencing
cluster stonith create fence_bob fence_ipmi \
    ip=192.0.2.125 username=fencing privlvl=operator password_script=/etc/mailha/bmc-password \
    node=bob pcmk_host_list=bob race_delay=8s \
    op start interval=0s timeout=60s monitor interval=120s timeout=60s \
    meta migration-threshold=INFINITY failure-timeout=2min
cluster stonith create fence_alice fence_ipmi \
    ip=192.0.2.126 username=fencing privlvl=operator password_script=/etc/mailha/bmc-password \
    node=alice pcmk_host_list=alice race_delay=8s \
    op start interval=0s timeout=60s monitor interval=120s timeout=60s \
    meta migration-threshold=INFINITY failure-timeout=2min
cluster constraint location fence_bob avoids bob
cluster constraint location fence_alice avoids alice

# BlueMind
cluster resource create --no-default-ops bluemind_guard ocf:mailha:fencing-guard \
    op start interval=0s timeout=60s stop interval=0s timeout=20s \
       monitor interval=30s timeout=20s
cluster resource create --no-default-ops bluemind_disk ocf:heartbeat:Filesystem \
    device=/dev/mapper/bluemind directory=/srv/bluemind fstype=ext4 options=noatime \
    op start interval=0s timeout=60s stop interval=0s timeout=60s \
       monitor interval=30s timeout=40s
cluster resource group add bluemind bluemind_guard bluemind_disk
bind() {
    cluster resource create --no-default-ops "bluemind_fs_$1" ocf:heartbeat:Filesystem \
        device="/srv/bluemind/$2" directory="/var/$2" fstype=none options=bind \
        op start interval=0s timeout=60s stop interval=0s timeout=60s \
           monitor interval=300s timeout=40s
    cluster resource group add bluemind "bluemind_fs_$1"
}
bind docs spool/bm-docs
bind elasticsearch spool/bm-elasticsearch
bind hsm spool/bm-hsm
bind hollowed spool/bm-hollowed
bind mapi spool/bm-mapi
bind filehosting spool/bm-filehosting
bind pkgs spool/bluemind-pkgs
bind postfix spool/postfix
bind cyrus spool/cyrus
bind postgresql lib/postgresql
bind backups backups/bluemind
bind queues cache/bm-core
# --force: before resource-agents 4.17, pcs does not know check_link_status.
cluster resource create --force --no-default-ops bluemind_ip ocf:heartbeat:IPaddr2 \
    ip=203.0.113.100 cidr_netmask=24 nic=eth0 check_link_status=false \
    op start interval=0s timeout=20s stop interval=0s timeout=20s \
       monitor interval=10s timeout=20s
cluster resource create --no-default-ops bluemind_services ocf:mailha:bluemind \
    op start interval=0s timeout=900s stop interval=0s timeout=600s \
       monitor interval=30s timeout=60s \
       monitor interval=120s timeout=90s OCF_CHECK_LEVEL=10 \
    meta priority=1
cluster resource group add bluemind bluemind_ip bluemind_services
cluster constraint location bluemind prefers bob=50

# Client network: the mail fails over if a node loses it
cluster resource create --no-default-ops network ocf:pacemaker:ping \
    host_list=203.0.113.1 attempts=2 timeout=2 dampen=20s \
    op start interval=0s timeout=60s stop interval=0s timeout=20s on-fail=ignore \
       monitor interval=10s timeout=60s
cluster resource clone network network_clone meta interleave=true
# Since 0.12, pcs wants a rule as one word. Older versions need it split.
rule="not_defined pingd or pingd gt 0"
case $(pcs --version) in 0.1[01].*) ;; *) IFS= ;; esac
cluster constraint location bluemind rule constraint-id=bluemind_reachable score=10000 $rule
