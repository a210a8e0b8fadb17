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
<resource-agent name="cyrus-storage" version="2.0.0">
<version>1.1</version>
<longdesc lang="en">Cyrus loses mail on a network file system, and if its disk is not mounted, it runs as an empty mail
server. Cyrus itself starts in both cases. This resource prevents that: put it in the group after
the Filesystem resources and before Cyrus (or BlueMind).

The start action checks every path in Cyrus's configuration, including @include files and BlueMind's
/etc/cyrus-partitions, and the paths in the parameters. Each path must be mounted, writable and free
of errors. It accepts ext4, xfs, btrfs and similar file systems on local disks, LVM, md, multipath,
Fibre Channel, iSCSI or DRBD, and also GFS2 and OCFS2. It rejects NFS and other network file
systems, FUSE, overlays, automounters, read-only file systems, loop devices whose backing file is on
a server, and any disk other than the one in the 'device' parameter. Locks, temporary files and
caches may be in memory. The start is also refused if the server has mail but no list of mailboxes,
because Cyrus would create an empty list.

If a path is unfit, the start fails with "not installed" (5) and reports the reason, so that the
other node can try. This node is then banned until a cleanup, or until failure-timeout expires. A
dead NFS server cannot delay the result.

The monitor action repeats these checks (depth 0), including in the mount namespace of the running
Cyrus. It fails if a path has become unfit since the start. It reports "degraded" for anything else
that would refuse the next start, and for errors that ext4 has recorded. At depth 10, it writes a
temporary file to each disk. A full disk is reported as "degraded". An unresponsive disk is reported
as "degraded" for two minutes, and then makes the monitor fail; iSCSI and multipath may be given
more time. If the resource has not been started since the node booted, the monitor reports "not
running", regardless of what is mounted. The stop action changes no data and always succeeds.

'mailha storage' shows the same verdicts as a table, and works without a cluster.</longdesc>
<shortdesc lang="en">Allows Cyrus to start only on suitable storage</shortdesc>
<parameters>
<parameter name="policy" required="0" reloadable="1">
<longdesc lang="en">strict: all persistent data must be on block devices, as BlueMind's English documentation requires
for /var/spool/cyrus and /var/lib/cyrus. split: only Cyrus's metadata (metapartition-*) must be on
block devices, as the French documentation allows; messages, the archive and configdirectory may be
on NFS. A partition counts as free of metadata only if it has a metapartition and
metapartition_files in imapd.conf lists all kinds of metadata. Otherwise it must also be on a block
device. The Cyrus project advises against NFS for all of these paths.</longdesc>
<shortdesc lang="en">what may be on NFS: nothing, or all but the metadata</shortdesc>
<content type="select" default="strict">
<option value="strict" />
<option value="split" />
</content>
</parameter>
<parameter name="imapd_conf" required="0" reloadable="1">
<longdesc lang="en">The imapd.conf from which the paths are read: configdirectory, every partition, metapartition,
archive and search partition, every *_db_path, sievedir, and the directories for locks, proc and
temporary files. Use the same path as in the -C option of Cyrus's master.</longdesc>
<shortdesc lang="en">Cyrus's configuration file</shortdesc>
<content type="string" default="/etc/imapd.conf" />
</parameter>
<parameter name="partitions_file" required="0" reloadable="1">
<longdesc lang="en">A file in imapd.conf format in which BlueMind defines additional partitions. It is read if it exists
and imapd_conf does not include it.</longdesc>
<shortdesc lang="en">BlueMind's file of additional partitions</shortdesc>
<content type="string" default="/etc/cyrus-partitions" />
</parameter>
<parameter name="profile" required="0" reloadable="1">
<longdesc lang="en">cyrus: only the paths in imapd.conf are checked. bluemind3, bluemind4: the directories from
BlueMind's documentation are also checked, unless imapd.conf names paths inside them:
/var/spool/cyrus and /var/lib/cyrus (strict), or /var/spool/cyrus/meta (split). The archive may be
on NFS under any policy. bluemind4 also checks /var/spool/bm-elasticsearch and /var/lib/postgresql,
for which BlueMind's table of services requires block devices. bluemind3 uses the shorter list of
metapartition_files values that Cyrus 2.4 supports.</longdesc>
<shortdesc lang="en">the product that Cyrus is part of</shortdesc>
<content type="select" default="cyrus">
<option value="cyrus" />
<option value="bluemind3" />
<option value="bluemind4" />
</content>
</parameter>
<parameter name="paths" required="0" reloadable="1">
<longdesc lang="en">Absolute paths that must be on block devices, in addition to those in imapd.conf. Separate them with
spaces or commas.</longdesc>
<shortdesc lang="en">additional paths that must be on block devices</shortdesc>
<content type="string" default="" />
</parameter>
<parameter name="device" required="0" reloadable="1">
<longdesc lang="en">The expected disk. This prevents another server's disk from being used by mistake. A path in /dev or
UUID=... applies to all paths in imapd.conf that must be on a block device. LABEL=, PARTUUID= and
PARTLABEL= also work. For a path on NFS, use SERVER:/EXPORT. With several disks, PATH=DEVICE applies
to everything at or below PATH. The longest matching PATH wins, and a PATH that matches nothing is
rejected. Separate the entries with spaces or commas. If this parameter is not set, any suitable
device except the system disk is accepted. Set it if the mail disk is mounted below another data
disk, because the empty mount point on that disk would otherwise be accepted.</longdesc>
<shortdesc lang="en">the device that must be mounted</shortdesc>
<content type="string" default="" />
</parameter>
<parameter name="require_mount" required="0" reloadable="1">
<longdesc lang="en">If true, all persistent data must be on a separately mounted disk. If the disk is not mounted, the
path is just a directory on the system disk, and the mail will be missing after a failover. Set this
to false only if the data really is on the system disk. A path that does not exist is then rejected,
because nothing else would reveal that the data is missing.</longdesc>
<shortdesc lang="en">require a separately mounted disk</shortdesc>
<content type="boolean" default="true" />
</parameter>
</parameters>
<actions>
<action name="start" timeout="60s" />
<action name="stop" timeout="20s" />
<action name="monitor" timeout="30s" interval="30s" depth="0" />
<action name="monitor" timeout="60s" interval="120s" depth="10" />
<action name="reload-agent" timeout="30s" />
<action name="meta-data" timeout="10s" />
<action name="validate-all" timeout="20s" />
</actions>
</resource-agent>
