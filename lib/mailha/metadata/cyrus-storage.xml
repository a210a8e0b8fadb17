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
<resource-agent name="cyrus-storage" version="0.3.0">
<version>1.1</version>
<longdesc lang="en">Cyrus loses mail on a network file system. On an unmounted directory it is an empty mail server. It
starts in both cases. This resource prevents that: put it into the group after the Filesystem
resources and before Cyrus (or BlueMind).

start checks every path in Cyrus's configuration, including @include files and BlueMind's
/etc/cyrus-partitions, and the paths in the parameters. Each path must be mounted, writable and free
of errors. Allowed are ext4, xfs, btrfs and similar file systems on local disks, LVM, md, multipath,
Fibre Channel, iSCSI or DRBD, and also GFS2 and OCFS2. start refuses NFS and other network file
systems, FUSE, overlays, automounters, read-only file systems, loop devices whose file is on a
server, and any disk other than that in the parameter device. Locks, temporary files and caches may
be in memory.

For an unfit path, start fails with "not installed" (5) and the reason, so that the other node can
try. This node is banned until a cleanup, or until failure-timeout expires. A dead NFS server cannot
delay the result.

monitor repeats these checks (depth 0), also in the mount namespace of the running Cyrus. It fails
if a path has become unfit since the start. It reports "degraded" for a new path that would fail the
next start, and for errors that ext4 has recorded. Depth 10 writes a temporary file to each disk. A
full disk is "degraded". A disk that does not answer is "degraded" for two minutes, and then fails
the monitor; iSCSI and multipath may get more time. Without a start since the boot, monitor reports
"not running", whatever is mounted. start also refuses a server that has mail but no list of
mailboxes, because Cyrus would create an empty list. stop changes no data and always succeeds.

'mailha storage' shows the same verdicts as a table, and works without a cluster.</longdesc>
<shortdesc lang="en">Allows Cyrus to start only on suitable storage</shortdesc>
<parameters>
<parameter name="policy" required="0" reloadable="1">
<longdesc lang="en">strict: all persistent data must be on block devices, as BlueMind's English documentation requires
for /var/spool/cyrus and /var/lib/cyrus. split: only Cyrus's metadata (metapartition-*) must be, as
the French documentation allows; messages, archive and configdirectory may be on NFS. A partition
counts as free of metadata only if it has a metapartition and metapartition_files in imapd.conf
lists all kinds of metadata. Otherwise it must be on a block device, too. Cyrus itself advises
against NFS for all of these paths.</longdesc>
<shortdesc lang="en">what may be on NFS: nothing, or all but the metadata</shortdesc>
<content type="select" default="strict">
<option value="strict" />
<option value="split" />
</content>
</parameter>
<parameter name="imapd_conf" required="0" reloadable="1">
<longdesc lang="en">The imapd.conf from which the paths are read: configdirectory, every partition, metapartition,
archive and search partition, every *_db_path, sievedir, and the directories for locks, proc and
temporary files. Use the same path as in the option -C of Cyrus's master.</longdesc>
<shortdesc lang="en">Cyrus's configuration file</shortdesc>
<content type="string" default="/etc/imapd.conf" />
</parameter>
<parameter name="partitions_file" required="0" reloadable="1">
<longdesc lang="en">A file in the format of imapd.conf in which BlueMind defines more partitions. It is read if it
exists and imapd_conf does not include it.</longdesc>
<shortdesc lang="en">BlueMind's file with more partitions</shortdesc>
<content type="string" default="/etc/cyrus-partitions" />
</parameter>
<parameter name="profile" required="0" reloadable="1">
<longdesc lang="en">cyrus: only the paths in imapd.conf are checked. bluemind3, bluemind4: the directories from
BlueMind's documentation are also checked, unless imapd.conf names paths in them: /var/spool/cyrus
and /var/lib/cyrus (strict), or /var/spool/cyrus/meta (split). The archive may be on NFS under any
policy. bluemind4 also checks /var/spool/bm-elasticsearch and /var/lib/postgresql, for which
BlueMind's table of services requires block devices. bluemind3 uses the shorter list of
metapartition_files of Cyrus 2.4.</longdesc>
<shortdesc lang="en">the product that Cyrus is part of</shortdesc>
<content type="select" default="cyrus">
<option value="cyrus" />
<option value="bluemind3" />
<option value="bluemind4" />
</content>
</parameter>
<parameter name="paths" required="0" reloadable="1">
<longdesc lang="en">Absolute paths that must be on block devices, in addition to those in imapd.conf. Separate them with
blanks or commas.</longdesc>
<shortdesc lang="en">further paths that must be on block devices</shortdesc>
<content type="string" default="" />
</parameter>
<parameter name="device" required="0" reloadable="1">
<longdesc lang="en">The expected disk, so that the disk of another server is refused. A path in /dev or UUID=... applies
to all paths of imapd.conf that must be on a block device. LABEL=, PARTUUID= and PARTLABEL= also
work. For a path on NFS, use SERVER:/EXPORT. With several disks, PATH=DEVICE applies to everything
at or below PATH. The longest PATH counts, and a PATH that matches nothing is refused. Separate the
entries with blanks or commas. If not set, any suitable device except the system disk is accepted.
Set it if the mail disk is mounted below another data disk, because the empty mount point on that
disk would be accepted, too.</longdesc>
<shortdesc lang="en">the device that must be mounted</shortdesc>
<content type="string" default="" />
</parameter>
<parameter name="require_mount" required="0" reloadable="1">
<longdesc lang="en">If true, all persistent data must be on a separately mounted disk. Without a mount, a path is a
directory on the system disk, and the mail is missing after a failover. Set it to false only if the
data really is on the system disk. A path that does not exist is then refused, because nothing else
would show that the data is missing.</longdesc>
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
