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
<resource-agent name="kopano" version="0.3.0">
<version>1.1</version>
<longdesc lang="en">Runs the services of Kopano Core 8.x to 11.x (server, spooler, dagent, monitor, gateway, ical and
others) as one resource. Put it last into a group, after ocf:mailha:fencing-guard, the Filesystem
with /var/lib/kopano and the IPaddr2 with Kopano's address. An order constraint starts the database
first.

start returns when every service serves. It refuses to start without working STONITH, without its
mounted disk or its address, with configuration keys of another release of Kopano, and with software
that is older than the data. A newer release waits for 'mailha accept-version RESOURCE', because
Kopano then upgrades its database, and there is no way back.

monitor checks units, processes and listening sockets (depth 0), the banner of every service and the
database connections of the server's threads (depth 10), and the user plugin (depth 20). If the
database cannot be reached, Kopano is "degraded" and does not fail over. It serves again when the
database is back. If a server thread still cannot use the database a minute later, Kopano is
restarted.

If a service dies or hangs, systemd restarts only that one, within seconds. All other sessions
continue. Pacemaker restarts the whole resource if the server dies, which all others need, or if
another service has died five times within ten minutes.

stop succeeds when no process is left. It sends one SIGTERM to each service, and kills what does not
end within 3 to 90 s. A server that upgrades its database is killed only at the end of the timeout.
The timeouts of start and stop are long, because nothing may interrupt that upgrade.

A guard in each unit lets only the cluster start it. Disable the units to avoid a warning.</longdesc>
<shortdesc lang="en">Runs the services of a Kopano groupware server</shortdesc>
<parameters>
<parameter name="services" required="0">
<longdesc lang="en">The services that this resource runs, separated by blanks, in any order: server search spooler dagent monitor gateway ical presence spamd statsd grapi kapid konnect.
Several resources may share the work, for example one for the server and one with critical=false
for gateway and ical, but two resources must not name the same service.</longdesc>
<shortdesc lang="en">services that this resource runs</shortdesc>
<content type="string" default="server spooler dagent monitor gateway ical" />
</parameter>
<parameter name="optional_services" required="0" reloadable="1">
<longdesc lang="en">Those of services without which mail goes on. While one of them is down, monitor reports "degraded",
and never restarts the others for it; a start does not fail because of it.</longdesc>
<shortdesc lang="en">services whose failure only degrades</shortdesc>
<content type="string" default="" />
</parameter>
<parameter name="data_dir" required="0">
<longdesc lang="en">The directory with Kopano's data: attachments, search index. The version that last ran is recorded
here, too. Kopano would silently make an empty one in place of one that is not mounted.</longdesc>
<shortdesc lang="en">directory of Kopano's data</shortdesc>
<content type="string" default="/var/lib/kopano" />
</parameter>
<parameter name="require_mount" required="0" reloadable="1">
<longdesc lang="en">start refuses unless data_dir is a mount point or contains a file .mailha-data. Create that file,
with the disk mounted, if data_dir is a directory on a larger disk. Set false only if the data is on
the node's own disk.</longdesc>
<shortdesc lang="en">require that data_dir is mounted</shortdesc>
<content type="boolean" default="true" />
</parameter>
<parameter name="config_dir" required="0">
<longdesc lang="en">The directory with server.cfg, gateway.cfg and the others.</longdesc>
<shortdesc lang="en">directory of Kopano's configuration files</shortdesc>
<content type="string" default="/etc/kopano" />
</parameter>
<parameter name="binary_dir" required="0">
<longdesc lang="en">The directory with kopano-server, kopano-gateway and the others.</longdesc>
<shortdesc lang="en">directory of Kopano's programs</shortdesc>
<content type="string" default="/usr/sbin" />
</parameter>
<parameter name="manager" required="0">
<longdesc lang="en">systemd runs the units kopano-SERVICE.service and is right wherever Kopano brought units. direct
lets the agent run the programs itself, for a Kopano without units.</longdesc>
<shortdesc lang="en">who runs the services</shortdesc>
<content type="select" default="systemd">
<option value="systemd" />
<option value="direct" />
</content>
</parameter>
<parameter name="require_stonith" required="0" reloadable="1">
<longdesc lang="en">start refuses unless STONITH is on and covers every other node. Kopano has no protection of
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
<action name="start" timeout="600s" />
<action name="stop" timeout="600s" />
<action name="monitor" timeout="60s" interval="30s" depth="0" />
<action name="monitor" timeout="60s" interval="120s" depth="10" />
<action name="reload-agent" timeout="20s" />
<action name="meta-data" timeout="10s" />
<action name="validate-all" timeout="20s" />
</actions>
</resource-agent>
