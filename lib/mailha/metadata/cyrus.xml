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
<resource-agent name="cyrus" version="2.0.0">
<version>1.1</version>
<longdesc lang="en">Without parameters, this agent runs the distribution's Cyrus IMAP. Unlike systemd, it also detects
when Cyrus hangs or when one of its services is missing. Put it in a group after
ocf:mailha:fencing-guard, the Filesystem resources for its data, and ocf:mailha:cyrus-storage.

With ip and instance_root, it runs one of several Cyrus instances: a master process with its own
imapd.conf, cyrus.conf, disk and floating address. Each instance has a home node, and runs on
another node while the home node is down. Put it last in a group, after ocf:mailha:fencing-guard,
its Filesystem, ocf:mailha:cyrus-storage and its IPaddr2.

The start action returns when every service in cyrus.conf sends its banner. If the commands in the
START section of cyrus.conf outlast the timeout, they keep running, and the monitor action reports
"degraded" until they finish. The start is refused if STONITH is not working, if the disk or the
address is missing, if the user's uid does not own the data, or if the software is older than the
data. A newer release does not start until you run 'mailha accept-version RESOURCE'. With several
instances, the start action also rejects settings that would make them interfere with each other,
and reports the file and line: a listener on "*" or localhost, a command without "-C FILE", a path
or socket that belongs to another instance, a port that is in use or not in /etc/services, or a
START section that does not recover the databases.

The monitor action checks the unit, the master process and its listeners (depth 0), or the IMAP,
POP3, LMTP, sieve and HTTP banners (depth 10). If all of a service's maxchild processes are busy, it
only reports "degraded", because a restart would disconnect all users. If imapd.conf uses saslauthd,
the start action and the depth 10 monitor start that daemon. If that fails, no user can log in, and
the resource is "degraded".

A Cyrus that is slow, refuses the monitor, or is blocked by a firewall is "degraded" too. Silence
without such a cause fails after five minutes.

After each start, a separate unit repairs any mailboxes damaged by a power cut ("Mailbox has an
invalid format"), while Cyrus serves all other mailboxes. The depth 10 monitor reports "degraded"
while a mailbox is damaged, or if that unit has failed. With manager=direct, run
'mailha mailboxes --repair RESOURCE' yourself.

The stop action succeeds when the master and all its processes have exited, including any left
behind by a crash. It does not touch other instances.

With several instances, systemd runs each one as mailha-cyrus@RESOURCE.service, which comes with
this package and is never enabled. The distribution's cyrus-imapd.service must not run on these
nodes, because it would listen on every address.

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
<shortdesc lang="en">Runs the Cyrus IMAP server of a node, or one of several</shortdesc>
<parameters>
<parameter name="ip" required="0" unique-group="ip">
<longdesc lang="en">If not set, the resource is the only Cyrus instance on its node, and is run by the distribution's
cyrus-imapd.service with /etc/imapd.conf and /etc/cyrus.conf. With several instances, set this to
the floating address that only this instance uses. Every TCP service in its cyrus.conf must listen
on this address. If the instance has both an IPv4 and an IPv6 address, services may also listen on
the second address. Each address needs an IPaddr2 resource that starts before this resource.</longdesc>
<shortdesc lang="en">floating address of this instance</shortdesc>
<content type="string" default="" />
</parameter>
<parameter name="instance_root" required="0" unique-group="instance_root">
<longdesc lang="en">The directory where the instance's disk is mounted. It contains etc/imapd.conf, etc/cyrus.conf and
data, and also bin if the instance has its own programs. If you set this parameter, you need to set
imapd_conf, cyrus_conf, binary_dir and data_dir only where they differ from this layout.</longdesc>
<shortdesc lang="en">directory of this instance</shortdesc>
<content type="string" default="" />
</parameter>
<parameter name="imapd_conf" required="0" unique-group="imapd_conf">
<longdesc lang="en">The imapd.conf of this instance. Default: etc/imapd.conf in instance_root. Unless it is
/etc/imapd.conf, each command in cyrus.conf must specify it with -C.</longdesc>
<shortdesc lang="en">imapd.conf of this instance</shortdesc>
<content type="string" default="" />
</parameter>
<parameter name="cyrus_conf" required="0" unique-group="cyrus_conf">
<longdesc lang="en">The cyrus.conf of this instance. Default: etc/cyrus.conf in instance_root.</longdesc>
<shortdesc lang="en">cyrus.conf of this instance</shortdesc>
<content type="string" default="" />
</parameter>
<parameter name="binary_dir" required="0">
<longdesc lang="en">The directory that contains the master and the programs that it runs. Default: bin in instance_root
if it contains a master, otherwise the distribution's directory.</longdesc>
<shortdesc lang="en">directory of Cyrus's programs</shortdesc>
<content type="string" default="" />
</parameter>
<parameter name="data_dir" required="0">
<longdesc lang="en">The directory where the data disk is mounted. The last Cyrus version to run on the data is recorded
there. Default: data in instance_root if a disk is mounted there, otherwise instance_root. If that
is not set either, the configdirectory in imapd.conf is used.</longdesc>
<shortdesc lang="en">data directory, which must be mounted</shortdesc>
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
<parameter name="user" required="0">
<longdesc lang="en">The user that the master runs as and that owns the data. On every node, the uid of this user must be
the uid that owns the data.</longdesc>
<shortdesc lang="en">user that Cyrus runs as</shortdesc>
<content type="string" default="cyrus" />
</parameter>
<parameter name="manager" required="0">
<longdesc lang="en">systemd: use mailha-cyrus@RESOURCE.service, which comes with this package. direct: the agent runs
the master itself; use this on nodes without systemd.</longdesc>
<shortdesc lang="en">how the master is run</shortdesc>
<content type="select" default="systemd">
<option value="systemd" />
<option value="direct" />
</content>
</parameter>
<parameter name="require_stonith" required="0" reloadable="1">
<longdesc lang="en">start fails unless STONITH is enabled and covers every other node. Two Cyrus servers running on the
same data destroy it, and lose mail that they have acknowledged.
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
<action name="stop" timeout="300s" />
<action name="monitor" timeout="60s" interval="30s" depth="0" />
<action name="monitor" timeout="60s" interval="120s" depth="10" />
<action name="reload-agent" timeout="20s" />
<action name="meta-data" timeout="10s" />
<action name="validate-all" timeout="20s" />
</actions>
</resource-agent>
