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
<resource-agent name="dovecot" version="2.0.0">
<version>1.1</version>
<longdesc lang="en">Runs the distribution's Dovecot 2.3 or 2.4. It needs no parameters: it reads the mail location, the
listen addresses and the users from doveconf and from the user database. Put it last in a group,
after ocf:mailha:fencing-guard, the Filesystem resources for the mail, and the IPaddr2 resource for
the floating address. Postfix is a separate resource, ocf:mailha:postfix.

The start action returns when Dovecot sends its banners and can look up its users. Dovecot
permanently rejects mail for a user that it cannot find, and Postfix bounces that mail. The start
action therefore rejects an empty user file, and stops Dovecot if it cannot look up the users that
its database lists. The start is also refused if STONITH is not working, if mail is on a system
disk, if a certificate does not match its key, or if the software is older than the release that
last ran on the data. A newer release does not start until you run
'mailha accept-version RESOURCE'.

The monitor action checks the unit, its main process and its listeners (depth 0). At depth 10 it
also reads the IMAP, POP3, LMTP and sieve banners, and looks up users. It does not connect to
listeners that use TLS or haproxy = yes. An unresponsive user database is only reported as
"degraded", because Dovecot reconnects automatically.

A Dovecot that has reached a process_limit or client_limit, is slow, or is blocked by a firewall is
"degraded" too, and is not restarted. Silence without such a cause fails after five minutes.

The stop action terminates every Dovecot process, including those whose master has died, and
verifies that no process is still using the disk. The master sleeps for a second before it exits. If
no process that opens mailboxes is left, the agent ends that sleep with SIGUSR2. A running
dovecot-lda gets 10 seconds to finish. A dovecot-lda or doveadm that starts later is left alone.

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

The guard also gives Dovecot the same host name on all nodes (DOVECOT_HOSTNAME), so that it does
not wait for locks held by a dead node. The start action removes the lock files with that host name
from the mail disks, because their PIDs may belong to other processes by now.</longdesc>
<shortdesc lang="en">Runs the Dovecot server on a node</shortdesc>
<parameters>
<parameter name="require_mount" required="0" reloadable="1">
<longdesc lang="en">If true, the start action requires mail, indexes and attachments to be on separately mounted disks.
Set this to false only if they are meant to be on the node's system disk.</longdesc>
<shortdesc lang="en">require that the mail is on a mounted disk</shortdesc>
<content type="boolean" default="true" />
</parameter>
<parameter name="require_stonith" required="0" reloadable="1">
<longdesc lang="en">start fails unless STONITH is enabled and covers every other node. Two Dovecot servers using the
same disk lose mail that they have acknowledged.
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
<action name="stop" timeout="180s" />
<action name="monitor" timeout="60s" interval="30s" depth="0" />
<action name="monitor" timeout="60s" interval="120s" depth="10" />
<action name="reload-agent" timeout="20s" />
<action name="meta-data" timeout="10s" />
<action name="validate-all" timeout="20s" />
</actions>
</resource-agent>
