#!/bin/sh
# Kopano on two nodes with shared storage and no fencing: an administrator fails over. For pcs.
# SPDX-License-Identifier: GPL-2.0-or-later
#
# Read docs/by-hand.md first, because the administrator acts as the fence device.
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

# Cluster-wide settings. Without fencing, only the guards prevent a second mount after a node is lost.
cluster property set stonith-enabled=false
cluster resource defaults update resource-stickiness=200 migration-threshold=3 \
    failure-timeout=10min multiple-active=stop_unexpected

# MariaDB
cluster resource create --no-default-ops mysql_guard ocf:mailha:fencing-guard \
    manual_node=bob \
    op start interval=0s timeout=60s stop interval=0s timeout=20s \
       monitor interval=30s timeout=20s
cluster resource create --no-default-ops mysql_fs ocf:heartbeat:Filesystem \
    device=/dev/mapper/mysql directory=/var/lib/mysql fstype=ext4 options=noatime \
    op start interval=0s timeout=60s stop interval=0s timeout=60s \
       monitor interval=20s timeout=40s
# --force: before resource-agents 4.17, pcs does not know check_link_status.
cluster resource create --force --no-default-ops mysql_ip ocf:heartbeat:IPaddr2 \
    ip=203.0.113.101 cidr_netmask=24 nic=eth0 check_link_status=false \
    op start interval=0s timeout=20s stop interval=0s timeout=20s \
       monitor interval=10s timeout=20s
cluster resource create --no-default-ops mysqld ocf:mailha:mariadb \
    op start interval=0s timeout=900s stop interval=0s timeout=300s \
       monitor interval=20s timeout=100s
cluster resource group add mysql mysql_guard mysql_fs mysql_ip mysqld

# Kopano
cluster resource create --no-default-ops kopano_guard ocf:mailha:fencing-guard \
    manual_node=bob \
    op start interval=0s timeout=60s stop interval=0s timeout=20s \
       monitor interval=30s timeout=20s
cluster resource create --no-default-ops kopano_fs ocf:heartbeat:Filesystem \
    device=/dev/mapper/kopano directory=/var/lib/kopano fstype=ext4 options=noatime \
    op start interval=0s timeout=60s stop interval=0s timeout=60s \
       monitor interval=20s timeout=40s
cluster resource create --force --no-default-ops kopano_ip ocf:heartbeat:IPaddr2 \
    ip=203.0.113.100 cidr_netmask=24 nic=eth0 check_link_status=false \
    op start interval=0s timeout=20s stop interval=0s timeout=20s \
       monitor interval=10s timeout=20s
cluster resource create --no-default-ops kopano_services ocf:mailha:kopano \
    manual_node=bob services="server search spooler dagent monitor gateway ical" \
    op start interval=0s timeout=600s stop interval=0s timeout=600s \
       monitor interval=30s timeout=60s \
       monitor interval=120s timeout=60s OCF_CHECK_LEVEL=10
cluster resource group add kopano kopano_guard kopano_fs kopano_ip kopano_services

# Kopano waits for its database. A backup needs both disks on one node.
cluster constraint order start mysql then start kopano_services kind=Mandatory id=kopano_after_mysql
cluster constraint colocation add mysql with kopano score=5000 id=mysql_near_kopano
