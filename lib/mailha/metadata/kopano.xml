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
<resource-agent name="kopano" version="2.0.0">
<version>1.1</version>
<longdesc lang="en">Runs the services of Kopano Core 8.x to 11.x (server, spooler, dagent, monitor, gateway, ical and
others) as one resource. Put it last in a group, after ocf:mailha:fencing-guard, the Filesystem
resource for /var/lib/kopano and the IPaddr2 resource for Kopano's address. Use an order constraint
to start the database first.

start returns when every service is ready. It refuses to start if STONITH does not work, if the disk
or the address is missing, if the configuration contains keys from a different Kopano release, or if
the software is older than the data. A newer release needs 'mailha accept-version RESOURCE', because
Kopano then upgrades its database irreversibly.

monitor checks units, processes and listening sockets (depth 0), the banner of every service and the
database connections of the server's threads (depth 10), and the user plugin (depth 20). If the
database cannot be reached, Kopano is "degraded" and does not fail over. It works again when the
database is back. If a server thread still cannot use the database a minute later, Kopano is
restarted.

A service that is full, slow or blocked by a firewall is "degraded". If a service dies, or is silent
for five minutes without such a cause, systemd restarts only that service. All other sessions
continue. Pacemaker restarts the whole resource if the server dies, because all other services need
it, or if another service has died five times within ten minutes.

stop succeeds when no process is left. It sends one SIGTERM to each service, and kills a service
that does not exit within 3 to 90 s. A server that is upgrading its database is killed only at the
end of the timeout. The start and stop timeouts are long, so that an upgrade is not interrupted.

If a service does not start, start fails while another node can still try. On the last node, it
succeeds without that service and those that need it. monitor then reports "degraded" (190) with
the cause, and keeps trying to start them. A start is refused on every node for what endangers the
data: fencing, the disks, the version.

For each systemd unit that it runs, start writes a guard: /etc/systemd/system/UNIT.d/zz-mailha.conf.
It allows only the cluster to start the unit; where the resource is not active, 'systemctl start'
reports success and starts nothing. The guard stays after a stop, after a reboot, and after the
resource is deleted. To remove it, run 'mailha guards off RESOURCE' on each node.
Disable the units to avoid a warning.

While 'mailha update' or 'mailha run' works on the active node, a recurring monitor pauses: it
succeeds without any check, as long as /run/mailha/update/in-place has a modification time in
the future. If a script fails and leaves services stopped, the pause lasts until you repeat the
script or run 'mailha run --resume'. A probe never pauses.</longdesc>
<shortdesc lang="en">Runs the services of a Kopano groupware server</shortdesc>
<parameters>
<parameter name="services" required="0">
<longdesc lang="en">The services that this resource runs, separated by spaces, in any order: server search spooler dagent monitor gateway ical presence spamd statsd grapi kapid konnect.
You can split them over several resources, for example one for the server and one with
critical=false for gateway and ical. Two resources must not name the same service.</longdesc>
<shortdesc lang="en">services that this resource runs</shortdesc>
<content type="string" default="server spooler dagent monitor gateway ical" />
</parameter>
<parameter name="optional_services" required="0" reloadable="1">
<longdesc lang="en">The services that mail can work without. While one of them is down, monitor reports "degraded" and
the other services are not restarted. A start does not fail because of such a service.</longdesc>
<shortdesc lang="en">services whose failure only degrades the resource</shortdesc>
<content type="string" default="" />
</parameter>
<parameter name="data_dir" required="0">
<longdesc lang="en">The directory that holds Kopano's attachments and search index. The version that last ran is also
recorded here. If it were not mounted, Kopano would silently create an empty one.</longdesc>
<shortdesc lang="en">Kopano's data directory</shortdesc>
<content type="string" default="/var/lib/kopano" />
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
<longdesc lang="en">The directory that contains server.cfg, gateway.cfg and the other .cfg files.</longdesc>
<shortdesc lang="en">Kopano's configuration directory</shortdesc>
<content type="string" default="/etc/kopano" />
</parameter>
<parameter name="binary_dir" required="0">
<longdesc lang="en">The directory that contains kopano-server and the other Kopano programs.</longdesc>
<shortdesc lang="en">Kopano's program directory</shortdesc>
<content type="string" default="/usr/sbin" />
</parameter>
<parameter name="manager" required="0">
<longdesc lang="en">With systemd, the services run as the kopano-SERVICE.service units. Use this if your installation
has units. With direct, the agent runs the programs itself. Use this if it has none.</longdesc>
<shortdesc lang="en">what runs the services</shortdesc>
<content type="select" default="systemd">
<option value="systemd" />
<option value="direct" />
</content>
</parameter>
<parameter name="require_stonith" required="0" reloadable="1">
<longdesc lang="en">start fails unless STONITH is enabled and covers every other node. Kopano does not protect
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
<action name="start" timeout="600s" />
<action name="stop" timeout="600s" />
<action name="monitor" timeout="60s" interval="30s" depth="0" />
<action name="monitor" timeout="60s" interval="120s" depth="10" />
<action name="reload-agent" timeout="20s" />
<action name="meta-data" timeout="10s" />
<action name="validate-all" timeout="20s" />
</actions>
</resource-agent>
