<?xml version="1.0"?>
<!DOCTYPE resource-agent [
<!ELEMENT resource-agent (version, longdesc, shortdesc, parameters, actions)>
<!ATTLIST resource-agent name CDATA #REQUIRED version CDATA #IMPLIED>
<!ELEMENT version (#PCDATA)>
<!ELEMENT longdesc (#PCDATA)>
<!ATTLIST longdesc lang NMTOKEN #REQUIRED>
<!ELEMENT shortdesc (#PCDATA)>
<!ATTLIST shortdesc lang NMTOKEN #REQUIRED>
<!ELEMENT parameters (parameter+)>
<!ELEMENT parameter (longdesc, shortdesc, content)>
<!ATTLIST parameter name NMTOKEN #REQUIRED required (0|1) #REQUIRED
          unique-group CDATA #IMPLIED reloadable (0|1) #IMPLIED>
<!ELEMENT content (option*)>
<!ATTLIST content type (boolean|string|integer|select) #REQUIRED default CDATA #IMPLIED>
<!ELEMENT option EMPTY>
<!ATTLIST option value CDATA #REQUIRED>
<!ELEMENT actions (action+)>
<!ELEMENT action EMPTY>
<!ATTLIST action name NMTOKEN #REQUIRED timeout CDATA #REQUIRED interval CDATA #IMPLIED
          depth CDATA #IMPLIED>
]>
<resource-agent name="bluemind" version="0.3.0">
<version>1.1</version>
<longdesc lang="en">Runs the services of BlueMind 3.x, 4.x and 5.x (bm-core, Cyrus or the core's own IMAP, Postfix,
PostgreSQL, Elasticsearch, nginx and all others) as one resource. Put it last into a group, after
ocf:mailha:fencing-guard, the Filesystems with the shared directories, the IPaddr2 with the address
in bm.ini, and ocf:mailha:cyrus-storage.

start starts the units in their order, never bluemind.target, and returns when every service serves.
If an administrator has set bm-core to UPGRADE, MAINTENANCE, CLONING or DEMOTED, start succeeds with
a warning. It refuses to start without working STONITH, without its mounted disks or its address,
without bm.ini, bm-core.tok and mcast.id, on a clone of BlueMind's own replication, and with
software that is older than the data. A newer release waits for 'mailha accept-version RESOURCE',
because BlueMind then upgrades its database, and there is no way back.

monitor checks units, processes, listening sockets and the state of bm-core (depth 0), or the
greeting of every service and the health of the index (depth 10). Administrative states, a full
disk, an incomplete index, and optional services that are down are "degraded".

If a service dies or hangs, systemd restarts only that one, within seconds. Pacemaker restarts the
whole resource if bm-core or a database dies, or if another service has died five times within ten
minutes.

After each start of BlueMind 3 or 4 a separate unit repairs the mailboxes of its Cyrus that a power
cut has closed, while all others are served. Depth 10 says "degraded" while one is closed, or if
that unit has failed.

stop succeeds when no process is left. PostgreSQL and bm-core are killed only at the end of the
timeout, the others after 90 s, or after 30 s if they write no data.

A guard in each unit lets only the cluster start it: an update of packages on the standby node
starts nothing. Disable the units to avoid a warning. bm-pimp, bm-iptables, memcached and telegraf
are left to systemd on every node.</longdesc>
<shortdesc lang="en">Runs the services of a BlueMind mail server</shortdesc>
<parameters>
<parameter name="services" required="0">
<longdesc lang="en">The services that this resource runs, separated by blanks, in any order: postgresql node elasticsearch locator mq tika keydb zookeeper kafka core ysnp milter cyrus lmtpd postfix hps webserver eas mapi xmpp ips sds-proxy keycloak xivobridge php-fpm nginx syncclient0 syncclient1 syncclient2 syncclient3.
Not set, it runs all services of the installed release of BlueMind whose units exist on the node,
without those that the administrator has disabled with /etc/bm/UNIT.disabled. Several resources may
share the work, but two resources must not name the same service.</longdesc>
<shortdesc lang="en">services that this resource runs</shortdesc>
<content type="string" default="" />
</parameter>
<parameter name="optional_services" required="0" reloadable="1">
<longdesc lang="en">Services without which mail goes on. While one of them is down, monitor reports "degraded", and
never restarts the others for it; a start does not fail because of it. Those that the resource does
not run are of no account. Say none if each of its services matters.</longdesc>
<shortdesc lang="en">services whose failure only degrades</shortdesc>
<content type="string" default="tika keydb eas mapi xmpp ips sds-proxy xivobridge php-fpm syncclient0 syncclient1 syncclient2 syncclient3" />
</parameter>
<parameter name="version" required="0">
<longdesc lang="en">The release of BlueMind, which decides which services there are and how they are asked. auto reads
the version of the package bm-core. Name one, as in 4.9, where BlueMind did not come as a package;
which version last ran on the data is then compared with this.</longdesc>
<shortdesc lang="en">release of BlueMind</shortdesc>
<content type="string" default="auto" />
</parameter>
<parameter name="data_dir" required="0">
<longdesc lang="en">The directory on the shared disk in which the version that last ran is recorded. It has to be there
wherever bm-core runs.</longdesc>
<shortdesc lang="en">shared directory for the record of versions</shortdesc>
<content type="string" default="/var/spool/bm-docs" />
</parameter>
<parameter name="shared_dirs" required="0" reloadable="1">
<longdesc lang="en">The directories that start insists on to be mounted (see require_mount), separated by blanks. Not
set, they are those that BlueMind's documents on high availability list for the release, as far as
the resource runs a service that uses them. BlueMind would silently make empty ones in place of
those that are not mounted.</longdesc>
<shortdesc lang="en">directories that must be mounted</shortdesc>
<content type="string" default="" />
</parameter>
<parameter name="require_mount" required="0" reloadable="1">
<longdesc lang="en">start refuses unless data_dir is a mount point or contains a file .mailha-data. Create that file,
with the disk mounted, if data_dir is a directory on a larger disk. Set false only if the data is on
the node's own disk.</longdesc>
<shortdesc lang="en">require that data_dir is mounted</shortdesc>
<content type="boolean" default="true" />
</parameter>
<parameter name="config_dir" required="0">
<longdesc lang="en">The directory with bm.ini, bm-core.tok and mcast.id.</longdesc>
<shortdesc lang="en">directory of BlueMind's configuration</shortdesc>
<content type="string" default="/etc/bm" />
</parameter>
<parameter name="update_timeout" required="0" reloadable="1">
<longdesc lang="en">For so long missing services are "degraded" rather than recovered while the package manager holds
its lock and a package of BlueMind is half configured. 0 means that nothing is an excuse.</longdesc>
<shortdesc lang="en">how long an update of packages excuses</shortdesc>
<content type="string" default="30min" />
</parameter>
<parameter name="require_stonith" required="0" reloadable="1">
<longdesc lang="en">start refuses unless STONITH is on and covers every other node. BlueMind has no protection of
its own: two servers on the same data destroy it.
Set false only if a fencing-guard before it in the group checks the same.</longdesc>
<shortdesc lang="en">require that the other nodes can be fenced</shortdesc>
<content type="boolean" default="true" />
</parameter>
<parameter name="manual_node" required="0" reloadable="1">
<longdesc lang="en">For failover by hand in a cluster without STONITH: the only node that may run the resource. For a
failover, make sure that this node is off, then set the other name.</longdesc>
<shortdesc lang="en">the only node that may run it without STONITH</shortdesc>
<content type="string" default="" />
</parameter>
</parameters>
<actions>
<action name="start" timeout="900s" />
<action name="stop" timeout="600s" />
<action name="monitor" timeout="60s" interval="30s" depth="0" />
<action name="monitor" timeout="90s" interval="120s" depth="10" />
<action name="reload-agent" timeout="20s" />
<action name="meta-data" timeout="10s" />
<action name="validate-all" timeout="20s" />
</actions>
</resource-agent>
