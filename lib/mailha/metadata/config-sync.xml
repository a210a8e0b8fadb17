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
<resource-agent name="config-sync" version="0.3.0">
<version>1.1</version>
<longdesc lang="en">After a failover the mail server needs its configuration on the other node: what was changed on the
active node must be there before the node dies. This resource replicates it by rsync over SSH, at
every change, and in one direction only: from the node on which it runs to the others. Colocate it
with the group of the mail service and order it after the group. Then it runs where the mail runs,
and its troubles never become troubles of the mail.

It replicates what the profile of the product names, what the parameter include adds, and files in
/etc that the product's configuration names: included ones, certificates, keys, passwords. It never
replicates what makes a node itself: host name, network, disks, cluster, boot, accounts, keys of the
SSH server, which services start at boot. A file that holds this node's full name or one of its
fixed addresses is withheld, unless include names it. The standby never deletes or replaces a file
that it would withhold; maintain such files by hand. 'mailha sync diff' shows what differs and why
it is not sent.

The profile site replicates all of /etc and /usr/local except what belongs to a node, and withholds
no file because of its content. It also merges users, passwords and lines of /etc/hosts into the
standby's own files.

Pair the nodes once: 'mailha sync pair --offer' prints on each of them a line that '--accept' takes
on the other; where root may log in, 'mailha sync pair NODE' does it all. That gives each of them a
key which can do nothing on the other but this; as this decides over the configuration of the other,
/etc/mailha/sync/key is worth as much as root's password there.

There is no daemon on the standby node. rsync brings the files into a directory of mailha's own;
only what is exactly what the active node has announced is put into place from there, whole and on
the disk. What it replaces is kept, and 'mailha sync restore' brings it back.

A number that is raised at each start keeps a node that was active before from overwriting anything
when it comes back. What it had not sent is set aside there and reported. The number is a file on
the shared disk (generation_dir) or a property in the cluster's configuration.

start succeeds without a peer, because mail must not wait for it. The sender compares the whole
content of both sides at its start and every half minute, and monitor tells what it has found.
Anything that is wrong with a peer, a file that differs, a change that is not acknowledged, a
connection that is refused, is "degraded" (190) and never a failure; only a dead sender is one. stop
waits 5 seconds for what has not been acknowledged, and not at all if no peer can be reached.
'crm_mon -A' shows the state of each peer, the age of the oldest change that was not acknowledged,
and the number of differences and conflicts.

It pauses by itself while a package manager works, and as long as the packages of the product differ
between the nodes.

So that nothing of this ever moves the mail, give it the meta-attribute critical=false (Pacemaker
2.1 and later). For Pacemaker 2.0 leave it out of the group and colocate it with the group by a
finite score, as the examples show.</longdesc>
<shortdesc lang="en">Keeps the standby node's configuration as the active one's</shortdesc>
<parameters>
<parameter name="profile" required="1" reloadable="1">
<longdesc lang="en">bluemind: /etc, the files outside of it that BlueMind's documents name, and /var/lib/bm-ca.
cyrus: imapd.conf, cyrus.conf, Postfix, saslauthd, certbot and what goes with them.
dovecot: /etc/dovecot, Postfix's, Rspamd's, OpenDKIM's and certbot's configuration, and
certificates, keys and users' passwords that Dovecot's names in /etc.
kopano: /etc/kopano, MariaDB's, Postfix's, certbot's and the web server's configuration, and
/etc/default and /etc/sysconfig of Kopano.
site: /etc, /usr/local, the accounts, and what /etc/mailha/site.json lists; 'mailha setup' writes that file.
none: nothing but what include names.</longdesc>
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
<longdesc lang="en">Absolute paths, separated by blanks or commas. A directory, or a path that ends with a slash, is
replicated with all below it, except for what never is. A file that is named here is replicated
even though it would be withheld or is one that never is; only the state and keys of mailha itself
stay.</longdesc>
<shortdesc lang="en">further files and directories</shortdesc>
<content type="string" default="" />
</parameter>
<parameter name="exclude" required="0" reloadable="1">
<longdesc lang="en">Patterns of the shell (*, ?, [...]) for whole paths, separated by blanks or commas, such as
/etc/apache2/sites-enabled/* or *.local. What matches a directory holds for all below it. The
standby node keeps what it has there.</longdesc>
<shortdesc lang="en">patterns of paths that are not replicated</shortdesc>
<content type="string" default="" />
</parameter>
<parameter name="peers" required="0" reloadable="1">
<longdesc lang="en">The names of the nodes that are sent to. Not set: all other nodes of the cluster. A node that is not
paired ('mailha sync pair NODE') is reported.</longdesc>
<shortdesc lang="en">the nodes that get the configuration</shortdesc>
<content type="string" default="" />
</parameter>
<parameter name="generation_dir" required="0" unique-group="generation">
<longdesc lang="en">A directory on the disk that moves with the mail service, such as /var/spool/cyrus. A file in it
holds the number of the starts, which keeps a node that was active before from overwriting the
configuration of the one that is. Not set: the number is a property in the cluster's configuration.
Set it where there is such a disk: only the active node can write there.</longdesc>
<shortdesc lang="en">where on the shared disk the starts are counted</shortdesc>
<content type="string" default="" />
</parameter>
<parameter name="apply_sysctl" required="0" reloadable="1">
<longdesc lang="en">Whether a change of /etc/sysctl.conf or /etc/sysctl.d is put into force on the standby node at
once (sysctl --system). Not set, it is from its next boot on.</longdesc>
<shortdesc lang="en">load changed kernel settings on the standby node</shortdesc>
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
