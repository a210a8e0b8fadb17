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
<resource-agent name="config-sync" version="2.0.0">
<version>1.1</version>
<longdesc lang="en">After a failover the mail server needs its configuration on the other node, so every change must
arrive there before the active node fails. This resource replicates each change using rsync over
SSH, in one direction only: from the node where it runs to the other nodes. Colocate it with the
mail service's group and order it after that group. It then runs on the active node, and its
failures do not affect the mail service.

It replicates the paths in the product's profile, the paths in the 'include' parameter, and the
files in /etc that the product's configuration refers to: included files, certificates, keys and
passwords. It never replicates node-specific files: host name, network, disks, cluster, boot loader,
accounts, SSH host keys, and the list of services that start at boot. A file that contains this
node's fully qualified name or one of its fixed addresses is withheld, unless it is listed in
'include'. The standby never deletes or replaces a file that it would itself withhold; maintain such
files by hand. 'mailha sync diff' shows which files differ and why they are not sent.

The 'site' profile replicates all of /etc and /usr/local except the node-specific files, and never
withholds a file because of its content. It also merges users, passwords and /etc/hosts entries into
the standby's own files. start completes a pending merge, and with every profile runs the pending
commands for received files, such as postmap. A stop undoes none of these changes to /etc.

The nodes must be paired once. If root can log in to the other node, run 'mailha sync pair NODE'.
Otherwise run 'mailha sync pair --offer' on each node, and pass the printed line to '--accept' on
the other node. Each node gets a key that the other node accepts only for mailha. The key controls
the other node's configuration, so protect /etc/mailha/sync/key as you would root's password.

No daemon runs on the standby. rsync copies the files into a staging directory. A file is installed
only if it is exactly the file that the active node announced; it is written to disk and replaces
the old file atomically. The old file is kept and can be recovered with 'mailha sync restore'.

Each start increments a counter, the generation, which prevents a formerly active node from
overwriting files when it comes back. The changes that it had not sent stay on that node, and the
monitor reports them. If both nodes have changed a file, the active node wins, and a copy is kept.
The generation is stored in a file on the shared disk (generation_dir) or in a cluster property.

A node that may have missed changes defers the mail that its MTA would reject, until it is up to
date. A mark in generation_dir tells a node that it has missed nothing. If the other node is lost
for good, 'mailha sync push --force' ends the deferral.

start succeeds without a peer, because the mail service must not wait. The sender compares the
content of all files at startup and every 30 seconds, and monitor reports the result. Any problem
with a peer (a file that differs, an unacknowledged change, a refused connection) is reported as
"degraded" (190). Only a dead sender is a failure. stop waits up to 5 seconds for changes to be
acknowledged, and does not wait if no peer is reachable. 'crm_mon -A' shows the state of each peer,
the age of the oldest unacknowledged change, and the number of differences and conflicts.

Replication pauses automatically while a package manager is running, and while the product's package
versions differ between the nodes.

Set the meta-attribute critical=false (Pacemaker 2.1 and later), so that this resource never causes
a failover. With Pacemaker 2.0, leave it out of the group and colocate it with the group using a
finite score, as shown in the examples.</longdesc>
<shortdesc lang="en">Replicates the active node's configuration to the standby</shortdesc>
<parameters>
<parameter name="profile" required="1" reloadable="1">
<longdesc lang="en">bluemind: /etc, /var/lib/bm-ca, and the other files that BlueMind's documentation lists.
cyrus: imapd.conf, cyrus.conf, the configuration of Postfix, saslauthd and certbot, and
related files.
dovecot: /etc/dovecot, the configuration of Postfix, Rspamd, OpenDKIM and certbot, and the
certificates, keys and password files in /etc that Dovecot's configuration refers to.
kopano: /etc/kopano, the configuration of MariaDB, Postfix, certbot and the web server, and
Kopano's files in /etc/default and /etc/sysconfig.
site: /etc, /usr/local, the accounts, and the paths listed in /etc/mailha/site.json; 'mailha setup' writes that file.
none: only the paths in include.</longdesc>
<shortdesc lang="en">the product whose configuration is replicated</shortdesc>
<content type="select">
<option value="bluemind" />
<option value="cyrus" />
<option value="dovecot" />
<option value="kopano" />
<option value="site" />
<option value="none" />
</content>
</parameter>
<parameter name="include" required="0" reloadable="1">
<longdesc lang="en">Absolute paths, separated by spaces or commas. A directory, or a path that ends with a slash, is
replicated recursively, except for the files that are never replicated. A file that is listed here
is replicated even if it would otherwise be withheld or never replicated. The only exceptions are
mailha's own state and keys, which cannot be included.</longdesc>
<shortdesc lang="en">additional files and directories</shortdesc>
<content type="string" default="" />
</parameter>
<parameter name="exclude" required="0" reloadable="1">
<longdesc lang="en">Shell patterns (*, ?, [...]) that match whole paths, separated by spaces or commas, such as
/etc/apache2/sites-enabled/* or *.local. A pattern that matches a directory excludes everything
below it. The standby keeps its own files at these paths.</longdesc>
<shortdesc lang="en">patterns of paths that are not replicated</shortdesc>
<content type="string" default="" />
</parameter>
<parameter name="peers" required="0" reloadable="1">
<longdesc lang="en">The names of the nodes to send to. The default is all other nodes in the cluster. The monitor
reports any node that has not been paired with 'mailha sync pair NODE'.</longdesc>
<shortdesc lang="en">the nodes that receive the configuration</shortdesc>
<content type="string" default="" />
</parameter>
<parameter name="generation_dir" required="0" unique-group="generation">
<longdesc lang="en">A directory on the mail disk, such as /var/spool/cyrus. A file in it counts the starts of this
resource. This number, the generation, prevents a formerly active node from overwriting the
configuration of the active node. By default the generation is a cluster property. Set this
parameter if there is a mail disk, because only the active node can write to it.</longdesc>
<shortdesc lang="en">directory on the shared disk for the generation counter</shortdesc>
<content type="string" default="" />
</parameter>
<parameter name="apply_sysctl" required="0" reloadable="1">
<longdesc lang="en">If true, the standby applies changes to /etc/sysctl.conf or /etc/sysctl.d immediately
(sysctl --system). Otherwise they take effect at its next boot.</longdesc>
<shortdesc lang="en">load changed kernel settings on the standby</shortdesc>
<content type="boolean" default="false" />
</parameter>
</parameters>
<actions>
<action name="start" timeout="60s" />
<action name="stop" timeout="40s" />
<action name="monitor" timeout="60s" interval="30s" />
<action name="reload-agent" timeout="40s" />
<action name="meta-data" timeout="10s" />
<action name="validate-all" timeout="20s" />
</actions>
</resource-agent>
