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
<longdesc lang="en">Cyrus loses mail on a network file system. In a directory on which nothing is mounted it is an empty
mail server. It starts in both cases. This resource prevents that: put it into the group after the
Filesystem resources and before Cyrus (or BlueMind).

start checks every path in Cyrus's configuration, with @include and BlueMind's
/etc/cyrus-partitions, and those of the parameters. Each must be mounted, writable and without
errors, on ext4, xfs, btrfs and others on local disks, LVM, md, multipath, Fibre Channel, iSCSI or
DRBD, or on GFS2 or OCFS2. It refuses NFS and the like, FUSE, overlays, automounters, read-only file
systems, loop devices with a file on a server, and any other disk than that in the parameter device.
Locks, temporary files and caches may be in memory.

An unfit path is refused with "not installed" (5) and the reason, so that the other node may try.
The node is banned until a cleanup, or until failure-timeout is over. A dead server cannot delay the
answer.

monitor gives the same verdicts (depth 0), also for the mounts that the running Cyrus sees. It fails
if a path that was fit at the start is not any more. A new path that would refuse the next start is
"degraded", and so are errors that ext4 has recorded. Depth 10 writes a probe file to each disk; a
full disk is "degraded". So is one that does not answer, until it fails after two minutes; iSCSI and
multipath may have longer. Without a start in this boot monitor says "not running", whatever is
mounted. start also refuses a server with mail whose list of mailboxes is missing, because Cyrus
would create an empty one. stop touches nothing and always succeeds.

'mailha storage' shows the same verdicts as a table, also before there is a cluster.</longdesc>
<shortdesc lang="en">Lets Cyrus start only on storage that is fit for it</shortdesc>
<parameters>
<parameter name="policy" required="0" reloadable="1">
<longdesc lang="en">strict: all that lasts must be on block devices, as BlueMind's English documents demand of
/var/spool/cyrus and /var/lib/cyrus. split: only Cyrus's metadata (metapartition-*) must be, as the
French ones say; messages, archive and configdirectory may be on NFS. A partition counts as free of
metadata only if metapartition_files in imapd.conf names all of them and the partition has a
metapartition of its own; else it must be on a block device, too. Cyrus itself advises against NFS
for any of it.</longdesc>
<shortdesc lang="en">what may be on NFS: nothing, or all but the metadata</shortdesc>
<content type="select" default="strict">
<option value="strict" />
<option value="split" />
</content>
</parameter>
<parameter name="imapd_conf" required="0" reloadable="1">
<longdesc lang="en">The imapd.conf from which the paths are taken: configdirectory, every partition, metapartition,
archive and search partition, every *_db_path, sievedir, and the directories for locks, proc and
temporary files. The same path as in the option -C of Cyrus's master.</longdesc>
<shortdesc lang="en">Cyrus's configuration file</shortdesc>
<content type="string" default="/etc/imapd.conf" />
</parameter>
<parameter name="partitions_file" required="0" reloadable="1">
<longdesc lang="en">A file with further partitions in the form of imapd.conf, which BlueMind writes. It is read if it is
there and not included by imapd_conf.</longdesc>
<shortdesc lang="en">BlueMind's file with more partitions</shortdesc>
<content type="string" default="/etc/cyrus-partitions" />
</parameter>
<parameter name="profile" required="0" reloadable="1">
<longdesc lang="en">cyrus: nothing but what imapd.conf names. bluemind3, bluemind4: also what BlueMind's documents name
where imapd.conf names nothing in it: /var/spool/cyrus and /var/lib/cyrus (strict), or
/var/spool/cyrus/meta (split); the archive may be on NFS whatever the policy. bluemind4: also
/var/spool/bm-elasticsearch and /var/lib/postgresql, which the table of services wants on block
devices. bluemind3 knows that Cyrus 2.4 has fewer metapartition_files.</longdesc>
<shortdesc lang="en">the product that Cyrus is part of</shortdesc>
<content type="select" default="cyrus">
<option value="cyrus" />
<option value="bluemind3" />
<option value="bluemind4" />
</content>
</parameter>
<parameter name="paths" required="0" reloadable="1">
<longdesc lang="en">Absolute paths, separated by blanks or commas, that must be on block devices besides those that
imapd.conf names.</longdesc>
<shortdesc lang="en">further paths that must be on block devices</shortdesc>
<content type="string" default="" />
</parameter>
<parameter name="device" required="0" reloadable="1">
<longdesc lang="en">The right disk, so that the disk of another server is refused: a path in /dev or UUID=... for all
paths of imapd.conf that must be on a block device. For more than one disk, PATH=DEVICE for what
lies at or below PATH; the longest PATH counts, and one that holds for no path is refused. LABEL=,
PARTUUID= and PARTLABEL= do as well. Of a path on NFS, SERVER:/EXPORT. Separated by blanks or
commas. Not set: any fit device that is not the disk of the operating system; so name it where the
mail's disk is mounted below another one of this node, whose directory would do as well.</longdesc>
<shortdesc lang="en">what must be mounted there</shortdesc>
<content type="string" default="" />
</parameter>
<parameter name="require_mount" required="0" reloadable="1">
<longdesc lang="en">Whether all that lasts must be on something that is mounted for it. Without a mount a path is a
directory on the disk of the operating system, and after a failover the mail is not there. Say
false only where the data really is on that disk; what does not exist is refused then, as nothing
else would show that it is missing.</longdesc>
<shortdesc lang="en">require that something is mounted there</shortdesc>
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
