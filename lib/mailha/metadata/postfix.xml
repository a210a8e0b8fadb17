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
<resource-agent name="postfix" version="2.0.0">
<version>1.1</version>
<longdesc lang="en">Runs the distribution's Postfix in front of Cyrus, Kopano or another mail server. Its queue is on
the mail disk, so after a failover the other node delivers the messages that were accepted but not
yet delivered.

Postfix is a separate resource on the node with the floating address, so it keeps accepting mail
while the mail server is being restarted.

start mounts queue_dir over Postfix's queue directory, and starts Postfix. Messages in the node's
local queue are moved to the shared queue. If Postfix has a different uid on this node, start first
changes the owner of the queue; if a power cut interrupts that, the next start finishes it.

Postfix accepts mail at once, and 'postfix check' follows in the background. The check comes first
only if a directory is missing, a message was copied, or the unit runs it, as in Debian 13.

After the start, mailha-flush-queue.service waits until the filters and the mail server listen, and
then flushes the queue, unless defer_transports is set.

Mounts below the queue directory stay visible, such as the saslauthd directory that /etc/fstab binds
into the chroot. These mounts belong to the node, so both nodes need the line in /etc/fstab. Sockets
that Dovecot, OpenDKIM or saslauthd create in the queue directory stay where they are, so these
services can start before Postfix and are not restarted.

monitor checks the unit, its master process, one port and the mount (depth 0), and reads the banner
on that port (depth 10). The port is 25, or another port from master.cf if Postfix does not listen
on 25. No banner is expected where the configuration rules it out: with the PROXY protocol, TLS
wrapper mode, an empty postscreen_greet_banner, or client restrictions with smtpd_delay_reject = no.
None is expected either if the port offers logins through Dovecot, and Postfix starts without it.

A Postfix that has reached maxproc, replies 421, is blocked by a firewall, or waits for a milter or
the resolver is "degraded" (190). It is restarted only if showq is silent too, for five minutes.

stop stops Postfix, verifies that none of its processes is still running, and unmounts queue_dir.
Any other file system at the queue directory stays mounted.

On the standby, mailha-postfix.service sends mail from local programs, such as cron, to the
floating address. For mail to other domains, the addresses of the nodes must be in mynetworks on the
active node; 'mailha setup' adds them.

If a service does not start, start fails while another node can still try. On the last node, it
succeeds without that service and those that need it. monitor then reports "degraded" (190) with
the cause, and keeps trying to start them. A start is refused on every node for what endangers the
data: fencing, the disks, the version.

For each systemd unit that it runs, start writes a guard: /etc/systemd/system/UNIT.d/zz-mailha.conf.
It allows only the cluster to start the unit; where the resource is not active, 'systemctl start'
reports success and starts nothing. The guard stays after a stop, after a reboot, and after the
resource is deleted. To remove it, run 'mailha guards off RESOURCE' on each node.

While 'mailha update' or 'mailha run' works on the active node, a recurring monitor pauses: it
succeeds without any check, as long as /run/mailha/update/in-place has a modification time in
the future. If a script fails and leaves services stopped, the pause lasts until you repeat the
script or run 'mailha run --resume'. A probe never pauses.</longdesc>
<shortdesc lang="en">Runs Postfix with a queue that moves with the mail</shortdesc>
<parameters>
<parameter name="queue_dir" required="1" unique-group="queue_dir">
<longdesc lang="en">A directory on the mail disk. Postfix creates its queue in it at the first start.</longdesc>
<shortdesc lang="en">directory for the queue, on the mail disk</shortdesc>
<content type="string" />
</parameter>
<parameter name="require_stonith" required="0" reloadable="1">
<longdesc lang="en">start fails unless STONITH is enabled and covers every other node. Two nodes that send from one queue
send some messages twice, and lose others.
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
<action name="start" timeout="180s" />
<action name="stop" timeout="120s" />
<action name="monitor" timeout="60s" interval="30s" depth="0" />
<action name="monitor" timeout="60s" interval="120s" depth="10" />
<action name="reload-agent" timeout="20s" />
<action name="meta-data" timeout="10s" />
<action name="validate-all" timeout="20s" />
</actions>
</resource-agent>
