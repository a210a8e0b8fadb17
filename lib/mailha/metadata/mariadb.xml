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
<resource-agent name="mariadb" version="2.0.0">
<version>1.1</version>
<longdesc lang="en">Runs the systemd unit of a MariaDB or MySQL server. Use it in place of systemd:mariadb, which does
not notice a server that hangs.

start returns when the unit is ready. It never interrupts InnoDB's crash recovery: if that takes
longer than the timeout, start succeeds, and monitor reports "degraded" (190) until the server is
ready. If the server cannot start because its disk is full, start retries as soon as there is free
space, within the timeout.

start records MariaDB's release, such as 11.8, in the file .mailha-last-run in the data directory.
It refuses to start an older release. Without that file, any release may start.

start refuses a local data directory if the cluster mounts a disk for the database: one at
/var/lib/mysql or /var/lib/mariadb, or one that holds a database. A server that is already running
there is "degraded". This does not apply to a clone, a replica, Galera, a cluster with several
servers, or a data directory with the file .mailha-data.

monitor reads the banner on the local socket. A refusal, such as "Too many connections", is
"degraded" (190), and causes no restart. An unresponsive server is "degraded", and fails after five
minutes, or after 30 minutes under overload, so that Pacemaker restarts it.
A server that is starting, or does not listen on that socket, is "degraded" and is left alone.
monitor logs in as root. If root needs a password, MariaDB logs "Access denied" each time;
unix_socket authentication prevents that.

monitor writes an unnamed temporary file to the data directory. A full or unresponsive disk is
"degraded". If the disk stays unresponsive, monitor fails after two minutes, or later with iSCSI or
multipath.

monitor also reads the server's settings, after a start and then every ten minutes. It reports
"degraded" (190) if a failover or a power cut would lose acknowledged mail: a binary or redo log
that is not on the cluster's disks, or innodb_flush_log_at_trx_commit=2. It changes nothing. If root
needs a password, it uses /root/.my.cnf or /etc/mysql/debian.cnf, or else reads the configuration
files. Settings that cannot be read at all are "degraded", too.

stop succeeds when no process of the unit is left. It kills the processes shortly before its
timeout, or after one minute if the server has been unresponsive for five minutes. InnoDB recovers
from that as it does from a power cut.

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
Add a drop-in with AssertPathIsMountPoint= for the data directory; the examples include one.</longdesc>
<shortdesc lang="en">Runs MariaDB and restarts it when it hangs</shortdesc>
<parameters>
<parameter name="unit" required="0" unique-group="unit">
<longdesc lang="en">The systemd unit that runs the server, with or without ".service": mysql for MySQL on Debian, mysqld
on RHEL.</longdesc>
<shortdesc lang="en">The server's systemd unit</shortdesc>
<content type="string" default="mariadb" />
</parameter>
<parameter name="socket" required="0" reloadable="1">
<longdesc lang="en">The unix socket on which the server listens, as set in its configuration. The default is the first
of these that exists: /run/mysqld/mysqld.sock (Debian), /var/lib/mysql/mysql.sock (RHEL),
/run/mysql/mysql.sock (SUSE).</longdesc>
<shortdesc lang="en">The server's unix socket</shortdesc>
<content type="string" default="" />
</parameter>
</parameters>
<actions>
<action name="start" timeout="900s" />
<action name="stop" timeout="300s" />
<action name="monitor" timeout="100s" interval="20s" />
<action name="reload-agent" timeout="20s" />
<action name="meta-data" timeout="10s" />
<action name="validate-all" timeout="20s" />
</actions>
</resource-agent>
