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
<resource-agent name="cyrus" version="0.3.0">
<version>1.1</version>
<longdesc lang="en">Without parameters it runs the Cyrus IMAP of the distribution. It also notices that Cyrus hangs or
lacks a service, which systemd does not. Put it into a group after ocf:mailha:fencing-guard, the
Filesystems of its data and ocf:mailha:cyrus-storage.

With ip and instance_root it runs one of several Cyrus servers: a master process with its own
imapd.conf, cyrus.conf, disk and floating address. Each has a home node, and runs on another node
when that is dead. Put it last into a group, after ocf:mailha:fencing-guard, its Filesystem,
ocf:mailha:cyrus-storage and its IPaddr2.

start returns when every service of cyrus.conf greets. If the commands of START in cyrus.conf take
longer than the timeout, they continue, and monitor says "degraded" until they end. start refuses
without working STONITH, without its mounted disk or its address, if the user has another number
than the owner of the data, and with software that is older than the data. A newer release waits for
'mailha accept-version RESOURCE'. With several servers it also refuses what lets two of them disturb
each other, with file and line: a listener on "*" or localhost, a command without "-C FILE", a path
or socket of another server, a port that is in use or unknown to /etc/services, a START section that
does not recover the databases.

monitor checks the unit, the master process and its listeners (depth 0), or the greetings of IMAP,
POP3, LMTP, sieve and HTTP (depth 10). If all maxchild processes of a service are busy, it is
"degraded", because a restart would disconnect everybody. If imapd.conf names saslauthd, start and
depth 10 start that daemon. If that fails, nobody can log in, and the resource is "degraded".

After each start a separate unit repairs mailboxes that a power cut has closed ("Mailbox has an
invalid format"), while all others are served. Depth 10 says "degraded" while one is closed, or if
that unit has failed. With manager=direct you call 'mailha mailboxes --mend RESOURCE' yourself.

stop succeeds when the master and all its processes have ended, also those that a crash has left. It
touches no other server.

Of several servers systemd runs each as mailha-cyrus@RESOURCE.service, which comes with this package
and is never enabled. There the distribution's own cyrus-imapd.service must not run: it
would listen on every address.</longdesc>
<shortdesc lang="en">Runs the Cyrus IMAP server of a node, or one of several</shortdesc>
<parameters>
<parameter name="ip" required="0" unique-group="ip">
<longdesc lang="en">Not set: the resource is the only Cyrus of its node, as the distribution's cyrus-imapd.service runs
it, with /etc/imapd.conf and /etc/cyrus.conf. Set, for one of several: the floating address that the
instance has for itself. Every TCP service of its cyrus.conf must listen on it, or on an address of
the other IP version, where the instance has one of each. An IPaddr2 in front of this resource
brings up each of them.</longdesc>
<shortdesc lang="en">address of this instance alone</shortdesc>
<content type="string" default="" />
</parameter>
<parameter name="instance_root" required="0" unique-group="instance_root">
<longdesc lang="en">The directory with the whole instance, where its disk is mounted: etc/imapd.conf and etc/cyrus.conf,
bin (if it has programs of its own) and data. With it, imapd_conf, cyrus_conf, binary_dir and
data_dir need only be set where they differ.</longdesc>
<shortdesc lang="en">directory of this instance</shortdesc>
<content type="string" default="" />
</parameter>
<parameter name="imapd_conf" required="0" unique-group="imapd_conf">
<longdesc lang="en">The imapd.conf of this instance. Not set: etc/imapd.conf in instance_root. Unless it is
/etc/imapd.conf, each command in cyrus.conf has to name it with -C.</longdesc>
<shortdesc lang="en">imapd.conf of this instance</shortdesc>
<content type="string" default="" />
</parameter>
<parameter name="cyrus_conf" required="0" unique-group="cyrus_conf">
<longdesc lang="en">The cyrus.conf of this instance. Not set: etc/cyrus.conf in instance_root.</longdesc>
<shortdesc lang="en">cyrus.conf of this instance</shortdesc>
<content type="string" default="" />
</parameter>
<parameter name="binary_dir" required="0">
<longdesc lang="en">The directory with the master and the programs that it runs. Not set: bin in instance_root if there
is a master in it, else where the distribution has them.</longdesc>
<shortdesc lang="en">directory of Cyrus's programs</shortdesc>
<content type="string" default="" />
</parameter>
<parameter name="data_dir" required="0">
<longdesc lang="en">The directory with the data: where its disk is mounted, and where the version that last ran is
recorded. Not set: data in instance_root if a disk is mounted there, else instance_root itself,
else the configdirectory of imapd.conf.</longdesc>
<shortdesc lang="en">directory of the data, which must be mounted</shortdesc>
<content type="string" default="" />
</parameter>
<parameter name="require_mount" required="0" reloadable="1">
<longdesc lang="en">start refuses unless data_dir is a mount point or contains a file .mailha-data. Create that file,
with the disk mounted, if data_dir is a directory on a larger disk. Set false only if the data is on
the node's own disk.</longdesc>
<shortdesc lang="en">require that data_dir is mounted</shortdesc>
<content type="boolean" default="true" />
</parameter>
<parameter name="user" required="0">
<longdesc lang="en">The user whom the master becomes and whom the data belongs to. The data must belong to the number
that this user has on each node.</longdesc>
<shortdesc lang="en">user of Cyrus</shortdesc>
<content type="string" default="cyrus" />
</parameter>
<parameter name="manager" required="0">
<longdesc lang="en">systemd runs mailha-cyrus@RESOURCE.service, which comes with this package. direct lets the agent run
the master itself, on nodes without systemd.</longdesc>
<shortdesc lang="en">who runs the master</shortdesc>
<content type="select" default="systemd">
<option value="systemd" />
<option value="direct" />
</content>
</parameter>
<parameter name="require_stonith" required="0" reloadable="1">
<longdesc lang="en">start refuses unless STONITH is on and covers every other node. Two Cyrus servers on the same
data destroy it, and lose mail that they have acknowledged.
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
<action name="stop" timeout="300s" />
<action name="monitor" timeout="60s" interval="30s" depth="0" />
<action name="monitor" timeout="60s" interval="120s" depth="10" />
<action name="reload-agent" timeout="20s" />
<action name="meta-data" timeout="10s" />
<action name="validate-all" timeout="20s" />
</actions>
</resource-agent>
