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
<resource-agent name="postfix" version="0.3.0">
<version>1.1</version>
<longdesc lang="en">Runs the Postfix of the distribution in front of Cyrus, Kopano or another mail server. Its queue
lies on the disk that moves with the mail, so that letters which were accepted and not delivered yet
go out from the other node after a failover.

It is a resource of its own, on the node with the mail's address: while only the mail server is
restarted, Postfix goes on taking letters.

start mounts queue_dir over Postfix's queue directory, and starts Postfix. Messages that wait in the
node's own queue are taken along. If Postfix has another uid on this node, the queue is given to
that uid first; the next start finishes what a power cut has interrupted.

Mounts below the queue directory stay visible, such as the directory of saslauthd that /etc/fstab
binds into the chroot. They belong to the node, so both nodes need the line in /etc/fstab. Sockets
that Dovecot, OpenDKIM or saslauthd have in the queue directory stay where they are: these services
may start before Postfix, and are not restarted.

monitor checks the unit, its master process, one port and the mount (depth 0), and reads the banner
of that port (depth 10). The port is 25, or another one of master.cf if Postfix does not listen on
25. No banner is expected where the configuration rules it out: with the PROXY protocol, TLS wrapper
mode, an empty postscreen_greet_banner, or client restrictions with smtpd_delay_reject = no.

stop ends Postfix, proves that no process of Postfix lives, and unmounts queue_dir. Any other file
system at the queue directory stays mounted.

While the mail service runs on the other node, mailha-postfix.service sends the letters of this
node's own programs, such as cron, to the address of the mail service. For letters to other domains
the addresses of the nodes have to be in mynetworks there, as 'mailha setup' writes them.</longdesc>
<shortdesc lang="en">Runs Postfix with a queue that moves with the mail</shortdesc>
<parameters>
<parameter name="queue_dir" required="1" unique-group="queue_dir">
<longdesc lang="en">A directory on the disk that moves with the mail. Postfix makes its queue in it at the first start.</longdesc>
<shortdesc lang="en">directory for the queue, on the disk of the mail</shortdesc>
<content type="string" />
</parameter>
<parameter name="require_stonith" required="0" reloadable="1">
<longdesc lang="en">start refuses unless STONITH is on and covers every other node. Two nodes that send from one queue
send letters twice, and lose some.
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
<action name="start" timeout="180s" />
<action name="stop" timeout="120s" />
<action name="monitor" timeout="60s" interval="30s" depth="0" />
<action name="monitor" timeout="60s" interval="120s" depth="10" />
<action name="reload-agent" timeout="20s" />
<action name="meta-data" timeout="10s" />
<action name="validate-all" timeout="20s" />
</actions>
</resource-agent>
