#!/bin/sh
# Two Cyrus servers, each the other's buddy, for pcs.
# SPDX-License-Identifier: GPL-2.0-or-later
#
# Run it on one node:
#     sh cluster.pcs.sh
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

# server1: home node alice, buddy bob
cluster resource create --no-default-ops server1_guard ocf:mailha:fencing-guard \
    op start interval=0s timeout=60s stop interval=0s timeout=20s \
       monitor interval=30s timeout=20s
cluster resource create --no-default-ops server1_disk ocf:heartbeat:Filesystem \
    device=/dev/mapper/cyrus-server1 directory=/usr/local/cyrus-server1 fstype=ext4 \
    options=noatime \
    op start interval=0s timeout=60s stop interval=0s timeout=60s \
       monitor interval=20s timeout=40s
cluster resource create --no-default-ops server1_storage ocf:mailha:cyrus-storage \
    imapd_conf=/usr/local/cyrus-server1/etc/imapd.conf \
    device=/dev/mapper/cyrus-server1 \
    op start interval=0s timeout=60s stop interval=0s timeout=20s \
       monitor interval=30s timeout=30s \
       monitor interval=120s timeout=60s OCF_CHECK_LEVEL=10
# --force: before resource-agents 4.17, pcs does not know check_link_status.
cluster resource create --force --no-default-ops server1_ip ocf:heartbeat:IPaddr2 \
    ip=203.0.113.111 cidr_netmask=24 nic=eth0 check_link_status=false \
    op start interval=0s timeout=20s stop interval=0s timeout=20s \
       monitor interval=10s timeout=20s
cluster resource create --no-default-ops server1_cyrus ocf:mailha:cyrus \
    instance_root=/usr/local/cyrus-server1 ip=203.0.113.111 \
    op start interval=0s timeout=600s stop interval=0s timeout=300s \
       monitor interval=30s timeout=60s \
       monitor interval=120s timeout=60s OCF_CHECK_LEVEL=10 \
    meta priority=1
cluster resource group add server1 \
    server1_guard server1_disk server1_storage server1_ip server1_cyrus
cluster constraint location server1 prefers alice=50

# server2: home node bob, buddy alice
cluster resource create --no-default-ops server2_guard ocf:mailha:fencing-guard \
    op start interval=0s timeout=60s stop interval=0s timeout=20s \
       monitor interval=30s timeout=20s
cluster resource create --no-default-ops server2_disk ocf:heartbeat:Filesystem \
    device=/dev/mapper/cyrus-server2 directory=/usr/local/cyrus-server2 fstype=ext4 \
    options=noatime \
    op start interval=0s timeout=60s stop interval=0s timeout=60s \
       monitor interval=20s timeout=40s
cluster resource create --no-default-ops server2_storage ocf:mailha:cyrus-storage \
    imapd_conf=/usr/local/cyrus-server2/etc/imapd.conf \
    device=/dev/mapper/cyrus-server2 \
    op start interval=0s timeout=60s stop interval=0s timeout=20s \
       monitor interval=30s timeout=30s \
       monitor interval=120s timeout=60s OCF_CHECK_LEVEL=10
cluster resource create --force --no-default-ops server2_ip ocf:heartbeat:IPaddr2 \
    ip=203.0.113.112 cidr_netmask=24 nic=eth0 check_link_status=false \
    op start interval=0s timeout=20s stop interval=0s timeout=20s \
       monitor interval=10s timeout=20s
cluster resource create --no-default-ops server2_cyrus ocf:mailha:cyrus \
    instance_root=/usr/local/cyrus-server2 ip=203.0.113.112 \
    op start interval=0s timeout=600s stop interval=0s timeout=300s \
       monitor interval=30s timeout=60s \
       monitor interval=120s timeout=60s OCF_CHECK_LEVEL=10 \
    meta priority=1
cluster resource group add server2 \
    server2_guard server2_disk server2_storage server2_ip server2_cyrus
cluster constraint location server2 prefers bob=50

# Client network: the mail fails over if a node loses it
cluster resource create --no-default-ops network ocf:pacemaker:ping \
    host_list=203.0.113.1 attempts=2 timeout=2 dampen=20s \
    op start interval=0s timeout=60s stop interval=0s timeout=20s on-fail=ignore \
       monitor interval=10s timeout=60s
cluster resource clone network network_clone meta interleave=true
# Since 0.12, pcs wants a rule as one word. Older versions need it split.
rule="not_defined pingd or pingd gt 0"
case $(pcs --version) in 0.1[01].*) ;; *) IFS= ;; esac
for group in server1 server2; do
    cluster constraint location $group rule constraint-id=${group}_reachable score=10000 $rule
done
