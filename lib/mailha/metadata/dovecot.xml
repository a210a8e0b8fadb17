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
<resource-agent name="dovecot" version="0.3.0">
<version>1.1</version>
<longdesc lang="en">Runs the distribution's Dovecot 2.3 or 2.4. No parameter has to be set: where the mail is, on which
addresses Dovecot listens and who its users are, it finds out from doveconf and from the user
database. Put it last into a group behind ocf:mailha:fencing-guard, the Filesystems of the mail and
the IPaddr2 with the address of the mail. Postfix in front of it is a resource of its own,
ocf:mailha:postfix.

start returns when Dovecot greets and finds its users. For a user whom it does not find, Dovecot
refuses letters for good, and Postfix returns them to their senders. So start refuses an empty file
of users, and ends a Dovecot that does not find the users whom its database lists. It also refuses
to start without working STONITH, with mail on a disk of the node, with a certificate that does not
belong to its key, and with software that is older than what last ran on the data. A newer release
waits for 'mailha accept-version RESOURCE'.

monitor checks the unit, its main process and its listeners (depth 0), reads the banners of IMAP,
POP3, LMTP and sieve, and asks for users (depth 10). It does not connect to a listener with TLS or
with haproxy = yes. A user database that does not answer is reported as "degraded": Dovecot finds it
again by itself.

stop ends every process of Dovecot, also those that have lost their master, and proves that nothing
is left on the disk.

The unit is run by systemd, guarded by a drop-in against every start outside the cluster. The
drop-in also gives Dovecot the same name on all nodes (DOVECOT_HOSTNAME), so that it does not wait
for the locks of a dead node.</longdesc>
<shortdesc lang="en">Runs the Dovecot of a node</shortdesc>
<parameters>
<parameter name="require_mount" required="0" reloadable="1">
<longdesc lang="en">Whether start insists that mail, indexes and attachments lie on mounted disks. Say false only if
they are to be on the node's own disk.</longdesc>
<shortdesc lang="en">require that the mail is on a mounted disk</shortdesc>
<content type="boolean" default="true" />
</parameter>
<parameter name="require_stonith" required="0" reloadable="1">
<longdesc lang="en">start refuses unless STONITH is on and covers every other node. Two Dovecots on the same
disk lose mail that they have acknowledged.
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
<action name="stop" timeout="180s" />
<action name="monitor" timeout="60s" interval="30s" depth="0" />
<action name="monitor" timeout="60s" interval="120s" depth="10" />
<action name="reload-agent" timeout="20s" />
<action name="meta-data" timeout="10s" />
<action name="validate-all" timeout="20s" />
</actions>
</resource-agent>
