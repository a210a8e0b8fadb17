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
<resource-agent name="site-mounts" version="2.0.0">
<version>1.1</version>
<longdesc lang="en">Mounts every directory that moves with the mail from the mail disk to its usual place, as a bind
mount. Put it in the group after the disk's Filesystem resource. 'mailha setup' does that,
and writes the list of directories to /etc/mailha/site.json on both nodes. The list is not a
parameter, so adding a directory does not restart anything.

start mounts the directories that are not mounted yet. Network mounts and other paths that belong to
the machine stay visible below a directory that moves. Stale mbox lock files in /var/mail are
removed. A directory gets the options, such as nosuid, that the list has for it.

Below each mount lies an empty and full tmpfs, mailha-barrier, which a sleep process keeps busy.
If anything unmounts the directory, deliveries are deferred, and do not go to the node's own disk.

If config-sync has not just updated this node, start then gets the changes that the former active
node has not sent. It waits at most 20 seconds for that node, and succeeds without it. These
changes, most of them in /etc, stay after a stop; 'mailha sync restore' recovers a replaced file.

monitor reads the mount table, and fails if a directory is no longer mounted.

stop unmounts all directories. A process that keeps one busy, such as a shell in /home, gets SIGTERM
and, after kill_after, SIGKILL. The mail disk is never unmounted lazily.</longdesc>
<shortdesc lang="en">Mounts the directories of a mail site from the mail disk</shortdesc>
<parameters>
<parameter name="kill_after" required="0" reloadable="1">
<longdesc lang="en">How long stop waits for a process that keeps a directory busy before it sends SIGKILL. At most a
third of the stop timeout is used.</longdesc>
<shortdesc lang="en">time between SIGTERM and SIGKILL</shortdesc>
<content type="string" default="5s" />
</parameter>
</parameters>
<actions>
<action name="start" timeout="60s" />
<action name="stop" timeout="60s" />
<action name="monitor" timeout="40s" interval="30s" />
<action name="reload-agent" timeout="20s" />
<action name="meta-data" timeout="10s" />
<action name="validate-all" timeout="20s" />
</actions>
</resource-agent>
