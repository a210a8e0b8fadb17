#!/bin/sh
# BlueMind on two nodes with shared storage, for pcs.
# SPDX-License-Identifier: GPL-2.0-or-later
#
# Write to a file first, so that nothing starts before its constraints exist:
#     pcs cluster cib new.xml
#     sh cluster.pcs.sh -f new.xml
#     pcs cluster cib-push new.xml
# Without -f every command changes the running cluster directly. The same configuration for crmsh is
# cluster.crm, which explains the values.
set -eu

# Run pcs on the file of -f, or on the running cluster.
case $#:${1-} in
    0:) cluster() { pcs "$@"; } ;;
    2:-f) file=$2; cluster() { pcs -f "$file" "$@"; } ;;
    *) echo "usage: sh $0 [-f FILE]" >&2; exit 2 ;;
esac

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
       monitor interval=30s timeout=20s \
    --group bluemind
cluster resource create --no-default-ops bluemind_disk ocf:heartbeat:Filesystem \
    device=/dev/mapper/bluemind directory=/srv/bluemind fstype=ext4 options=noatime \
    op start interval=0s timeout=60s stop interval=0s timeout=60s \
       monitor interval=30s timeout=40s \
    --group bluemind
bind() {
    cluster resource create --no-default-ops "bluemind_fs_$1" ocf:heartbeat:Filesystem \
        device="/srv/bluemind/$2" directory="/var/$2" fstype=none options=bind \
        op start interval=0s timeout=60s stop interval=0s timeout=60s \
           monitor interval=300s timeout=40s \
        --group bluemind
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
bind sieve spool/sieve
bind cyrus_lib lib/cyrus
bind postgresql lib/postgresql
bind backups backups/bluemind
bind queues cache/bm-core
cluster resource create --no-default-ops bluemind_ip ocf:heartbeat:IPaddr2 \
    ip=203.0.113.100 cidr_netmask=24 nic=eth0 \
    op start interval=0s timeout=20s stop interval=0s timeout=20s \
       monitor interval=10s timeout=20s \
    --group bluemind
cluster resource create --no-default-ops cyrus_storage ocf:mailha:cyrus-storage \
    policy=strict profile=bluemind4 device=/dev/mapper/bluemind \
    op start interval=0s timeout=60s stop interval=0s timeout=20s \
       monitor interval=30s timeout=30s \
       monitor interval=120s timeout=60s OCF_CHECK_LEVEL=10 \
    --group bluemind
cluster resource create --no-default-ops bluemind_services ocf:mailha:bluemind \
    op start interval=0s timeout=900s stop interval=0s timeout=600s \
       monitor interval=30s timeout=60s \
       monitor interval=120s timeout=90s OCF_CHECK_LEVEL=10 \
    meta priority=1 \
    --group bluemind
cluster constraint location bluemind prefers bob=50

# Client network: the mail fails over if a node loses it
cluster resource create --no-default-ops network ocf:pacemaker:ping \
    host_list=203.0.113.1 attempts=2 timeout=2 dampen=20s \
    op start interval=0s timeout=60s stop interval=0s timeout=20s on-fail=ignore \
       monitor interval=10s timeout=60s
cluster resource clone network network_clone meta interleave=true
cluster constraint location bluemind rule constraint-id=bluemind_reachable score=10000 \
    not_defined pingd or pingd gt 0
