#!/bin/sh
# Kopano on two nodes with shared storage, for pcs.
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

# MariaDB
cluster resource create --no-default-ops mysql_guard ocf:mailha:fencing-guard \
    op start interval=0s timeout=60s stop interval=0s timeout=20s \
       monitor interval=30s timeout=20s \
    --group mysql
cluster resource create --no-default-ops mysql_fs ocf:heartbeat:Filesystem \
    device=/dev/mapper/mysql directory=/var/lib/mysql fstype=ext4 options=noatime \
    op start interval=0s timeout=60s stop interval=0s timeout=60s \
       monitor interval=20s timeout=40s \
    --group mysql
cluster resource create --no-default-ops mysql_ip ocf:heartbeat:IPaddr2 \
    ip=203.0.113.101 cidr_netmask=24 nic=eth0 \
    op start interval=0s timeout=20s stop interval=0s timeout=20s \
       monitor interval=10s timeout=20s \
    --group mysql
cluster resource create --no-default-ops mysqld ocf:mailha:mariadb \
    op start interval=0s timeout=900s stop interval=0s timeout=300s \
       monitor interval=20s timeout=100s \
    --group mysql

# Kopano
cluster resource create --no-default-ops kopano_guard ocf:mailha:fencing-guard \
    op start interval=0s timeout=60s stop interval=0s timeout=20s \
       monitor interval=30s timeout=20s \
    --group kopano
cluster resource create --no-default-ops kopano_fs ocf:heartbeat:Filesystem \
    device=/dev/mapper/kopano directory=/var/lib/kopano fstype=ext4 options=noatime \
    op start interval=0s timeout=60s stop interval=0s timeout=60s \
       monitor interval=20s timeout=40s \
    --group kopano
cluster resource create --no-default-ops kopano_ip ocf:heartbeat:IPaddr2 \
    ip=203.0.113.100 cidr_netmask=24 nic=eth0 \
    op start interval=0s timeout=20s stop interval=0s timeout=20s \
       monitor interval=10s timeout=20s \
    --group kopano
cluster resource create --no-default-ops kopano_services ocf:mailha:kopano \
    op start interval=0s timeout=600s stop interval=0s timeout=600s \
       monitor interval=30s timeout=60s \
       monitor interval=120s timeout=60s OCF_CHECK_LEVEL=10 \
    meta priority=1 \
    --group kopano

# Kopano waits for its database. A backup needs both disks on one node.
cluster constraint order start mysql then start kopano_services kind=Mandatory id=kopano_after_mysql
cluster constraint colocation add mysql with kopano 5000 id=mysql_near_kopano
cluster constraint location mysql prefers bob=50
cluster constraint location kopano prefers bob=50

# WebApp: Apache on both nodes
cluster resource create --no-default-ops apache ocf:heartbeat:apache \
    configfile=/etc/apache2/apache2.conf statusurl=http://127.0.0.1/server-status \
    op start interval=0s timeout=40s stop interval=0s timeout=60s on-fail=ignore \
       monitor interval=60s timeout=30s
cluster resource clone apache apache_clone meta interleave=true

# Client network: the mail fails over if a node loses it
cluster resource create --no-default-ops network ocf:pacemaker:ping \
    host_list=203.0.113.1 attempts=2 timeout=2 dampen=20s \
    op start interval=0s timeout=60s stop interval=0s timeout=20s on-fail=ignore \
       monitor interval=10s timeout=60s
cluster resource clone network network_clone meta interleave=true
for group in mysql kopano; do
    cluster constraint location $group rule constraint-id=${group}_reachable score=10000 \
        not_defined pingd or pingd gt 0
done
