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
<resource-agent name="bluemind" version="2.0.0">
<version>1.1</version>
<longdesc lang="en">Runs the services of BlueMind 3.x, 4.x and 5.x (bm-core, Cyrus or the core's own IMAP, Postfix,
PostgreSQL, Elasticsearch, nginx and all others) as one resource. Put it last in a group, after
ocf:mailha:fencing-guard, the Filesystem resources for the shared directories, the IPaddr2 resource
for the address in bm.ini, and ocf:mailha:cyrus-storage.

start starts the units in dependency order, and returns when every service is ready. It never starts
bluemind.target. If bm-core is in the state UPGRADE, MAINTENANCE, CLONING or DEMOTED,
start succeeds with a warning. It refuses to start if STONITH does not work, if a disk or the
address is missing, if bm.ini, bm-core.tok or mcast.id is missing, if the node is a clone in
BlueMind's own replication, or if the software is older than the data. Each newer version needs
'mailha accept-version RESOURCE', because BlueMind then upgrades its database irreversibly.

monitor checks units, processes, listening sockets and the state of bm-core (depth 0), and also the
banner of every service and the health of the index (depth 10). It reports "degraded" for an
administrative state, a full disk, an incomplete index, and optional services that are down.

A service that is full, slow or blocked by a firewall is "degraded". If a service dies, or is silent
for five minutes without such a cause, systemd restarts only that service. Pacemaker restarts
the whole resource if bm-core or a database dies, or if another service has died five times within
ten minutes.

After each start of BlueMind 3 or 4, a separate unit repairs the Cyrus mailboxes that a power cut
has damaged. All other mailboxes are available in the meantime. Depth 10 reports "degraded" while a
mailbox is damaged, or if that unit has failed.

stop succeeds when no process is left. PostgreSQL and bm-core are killed only at the end of the
timeout. Other services are killed after 90 s, or after 30 s if they write no data.

If a service does not start, start fails while another node can still try. On the last node, it
succeeds without that service and those that need it. monitor then reports "degraded" (190) with
the cause, and keeps trying to start them. A start is refused on every node for what endangers the
data: fencing, the disks, the version.

While 'mailha update' or 'mailha run' works on the active node, a recurring monitor pauses: it
succeeds without any check, as long as /run/mailha/update/in-place has a modification time in
the future. If a script fails and leaves services stopped, the pause lasts until you repeat the
script or run 'mailha run --resume'. A probe never pauses.

For each systemd unit that it runs, start writes a guard: /etc/systemd/system/UNIT.d/zz-mailha.conf.
It allows only the cluster to start the unit; where the resource is not active, 'systemctl start'
reports success and starts nothing. The guard stays after a stop, after a reboot, and after the
resource is deleted. To remove it, run 'mailha guards off RESOURCE' on each node.

Because of the guards, a package update on the standby starts nothing.
Leave the units inside bluemind.target enabled, and also bm-iptables: start runs it and bm-pimp
before the services. The resource does not run other units, such as memcached and telegraf.</longdesc>
<shortdesc lang="en">Runs the services of a BlueMind mail server</shortdesc>
<parameters>
<parameter name="services" required="0">
<longdesc lang="en">The services that this resource runs, separated by spaces, in any order: postgresql node elasticsearch locator mq tika keydb zookeeper kafka core ysnp milter cyrus lmtpd postfix hps webserver eas mapi xmpp ips sds-proxy keycloak xivobridge php-fpm nginx syncclient0 syncclient1 syncclient2 syncclient3.
By default it runs all services of the installed BlueMind release whose units exist on the node,
except those disabled with /etc/bm/UNIT.disabled. You can split the services over several resources,
but two resources must not name the same service.</longdesc>
<shortdesc lang="en">services that this resource runs</shortdesc>
<content type="string" default="" />
</parameter>
<parameter name="optional_services" required="0" reloadable="1">
<longdesc lang="en">The services that mail can work without. While one of them is down, monitor reports "degraded" and
the other services are not restarted. A start does not fail because of such a service. Services that
the resource does not run are ignored. Set to none if all services are required.</longdesc>
<shortdesc lang="en">services whose failure only degrades the resource</shortdesc>
<content type="string" default="tika keydb eas mapi xmpp ips sds-proxy xivobridge php-fpm syncclient0 syncclient1 syncclient2 syncclient3" />
</parameter>
<parameter name="version" required="0">
<longdesc lang="en">The BlueMind release, which determines the services and how they are checked. auto reads the version
of the bm-core package. Specify a release such as 4.9 if BlueMind was not installed as a package.
That release is then compared with the version that last ran on the data.</longdesc>
<shortdesc lang="en">BlueMind release</shortdesc>
<content type="string" default="auto" />
</parameter>
<parameter name="data_dir" required="0">
<longdesc lang="en">The directory on the shared disk in which the version that last ran is recorded. It must exist on
every node where bm-core runs.</longdesc>
<shortdesc lang="en">shared directory for the version record</shortdesc>
<content type="string" default="/var/spool/bm-docs" />
</parameter>
<parameter name="shared_dirs" required="0" reloadable="1">
<longdesc lang="en">The directories that must be mounted before a start (see require_mount), separated by spaces. The
default is the list that BlueMind's high availability documentation gives for the release, limited
to the directories that the resource's services use. If one were not mounted, BlueMind would
silently create an empty directory.</longdesc>
<shortdesc lang="en">directories that must be mounted</shortdesc>
<content type="string" default="" />
</parameter>
<parameter name="require_mount" required="0" reloadable="1">
<longdesc lang="en">start fails unless data_dir is a mount point or contains the file .mailha-data. If data_dir is a
directory on a larger disk, create that file while the disk is mounted. Set to false only if the
data is on the node's local disk. Data within a directory that site-mounts mounts need no such
file.</longdesc>
<shortdesc lang="en">require that data_dir is mounted</shortdesc>
<content type="boolean" default="true" />
</parameter>
<parameter name="config_dir" required="0">
<longdesc lang="en">The directory that contains bm.ini, bm-core.tok and mcast.id.</longdesc>
<shortdesc lang="en">BlueMind's configuration directory</shortdesc>
<content type="string" default="/etc/bm" />
</parameter>
<parameter name="update_timeout" required="0" reloadable="1">
<longdesc lang="en">How long services may be down during a package update. While the package manager holds its lock and
a BlueMind package is half configured, the resource is "degraded" and is not recovered. 0 disables
this.</longdesc>
<shortdesc lang="en">how long a package update is tolerated</shortdesc>
<content type="string" default="30min" />
</parameter>
<parameter name="require_stonith" required="0" reloadable="1">
<longdesc lang="en">start fails unless STONITH is enabled and covers every other node. BlueMind does not protect
itself: two servers on the same data destroy it.
Set to false only if a fencing-guard earlier in the group makes the same check.</longdesc>
<shortdesc lang="en">require that the other nodes can be fenced</shortdesc>
<content type="boolean" default="true" />
</parameter>
<parameter name="manual_node" required="0" reloadable="1">
<longdesc lang="en">For manual failover in a cluster without STONITH: the only node that may run the resource. To fail
over, make sure that this node is powered off, then set the name of the other node.</longdesc>
<shortdesc lang="en">the only node that may run the resource without STONITH</shortdesc>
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
