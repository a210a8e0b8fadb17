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
<resource-agent name="site-services" version="2.0.0">
<version>1.1</version>
<longdesc lang="en">Runs systemd units that move with the mail and have no dedicated agent: databases, directory
servers, filters, webmail, cron and timers. 'mailha setup' finds them, and writes the list to
/etc/mailha/site.json on both nodes. The list is not a parameter, so adding a service does
not restart anything.

start starts all units of its part together, and waits up to one minute until each listens on a
socket that it had on the single server. A service that does not come up causes only a warning.
The services part first closes the ports in /etc/mailha/closed-ports. They stay closed after a
stop.

monitor restarts only the dead services, and reports "degraded" (190) if one stays down. A service
that the administrator has stopped is started again after a minute. While dpkg or rpm is running,
nothing is started. A dead service never causes a restart of the mail server or a failover.

The mailserver and mta parts are the exception: they fail if a listening unit does not start, or is
down for two minutes. Pacemaker then restarts the resource or fails over. If no other node can try,
start succeeds without that unit, and monitor reports "degraded" until it has started it.

stop stops the units, and all other units in their packages. Processes that are still running after
90 seconds are killed. Exim's SMTP sessions and queue runners end at once, but its deliveries may
finish.

The agent does not connect to a service, so it does not notice one that hangs.

If Docker is the mail server, the mailserver part also watches the containers. It restarts one that
has been stopped for a minute, or that hangs. One that is full or slow, or has banned the node, is
only "degraded". After a container's start, Postfix's queue is flushed when the filters listen. The
stop succeeds only when no container has a process.

For each systemd unit that it runs, start writes a guard: /etc/systemd/system/UNIT.d/zz-mailha.conf.
It allows only the cluster to start the unit; where the resource is not active, 'systemctl start'
reports success and starts nothing. The guard stays after a stop, after a reboot, and after the
resource is deleted. To remove it, run 'mailha guards off RESOURCE' on each node.
This agent also writes the missing guards of the site's other resources; 'mailha guards show' lists
them all. The start of the services part merges the accounts that config-sync has received into
/etc/passwd, /etc/shadow, /etc/group, /etc/gshadow and /etc/hosts. A stop does not undo that.
While a user is missing, the node defers the mail that it would reject, and monitor repeats the
merge and reports "degraded".

While 'mailha update' or 'mailha run' works on the active node, a recurring monitor pauses: it
succeeds without any check, as long as /run/mailha/update/in-place has a modification time in
the future. If a script fails and leaves services stopped, the pause lasts until you repeat the
script or run 'mailha run --resume'. A probe never pauses.</longdesc>
<shortdesc lang="en">Runs the services or the jobs of a mail site</shortdesc>
<parameters>
<parameter name="part" required="0" unique-group="part">
<longdesc lang="en">services: all units that start before the mail server. mailserver, mta: the units of an IMAP server
or an MTA for which mailha has no agent. jobs: cron, timers and path units, which start last.</longdesc>
<shortdesc lang="en">which of the site's units to run</shortdesc>
<content type="select" default="services">
<option value="services" />
<option value="mailserver" />
<option value="mta" />
<option value="jobs" />
</content>
</parameter>
</parameters>
<actions>
<action name="start" timeout="180s" />
<action name="stop" timeout="180s" />
<action name="monitor" timeout="60s" interval="10s" />
<action name="meta-data" timeout="10s" />
<action name="validate-all" timeout="20s" />
</actions>
</resource-agent>
