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
<resource-agent name="mariadb" version="0.3.0">
<version>1.1</version>
<longdesc lang="en">Runs the systemd unit of a MariaDB or MySQL server. Use it in place of systemd:mariadb, which does
not notice a server that hangs.

start returns when the unit is ready. Nothing interrupts the recovery of InnoDB after a crash: if it
takes longer than the timeout, start succeeds, and the monitor says "degraded" (190) until the
server is ready. A server that cannot start because its disk is full is started again as soon as
there is room, within the timeout.

monitor asks for the greeting on the local socket. Any answer is good, also "Too many connections".
A silent server is "degraded" (190), and fails after five minutes, so that Pacemaker restarts it. A
server that is starting, or has no socket there, is "degraded" and left alone. monitor logs in as
root. If root needs a password, MariaDB logs "Access denied" each time; unix_socket prevents that.

monitor writes a nameless file to the data directory. A disk that is full or does not answer is
"degraded". One that stays silent fails after two minutes; iSCSI and multipath may have longer.

monitor also reads the server's settings, after a start and then every ten minutes. It reports
"degraded" (190) if a failover or a power cut would lose acknowledged mail: a binary or redo log
that does not move with the disks, or innodb_flush_log_at_trx_commit=2. It changes nothing.

stop succeeds when no process of the unit is left. It kills them shortly before its timeout, and
after a minute if the server has been silent for five. InnoDB survives that like a power cut.

A guard lets only the cluster start the unit. Add a drop-in with AssertPathIsMountPoint= for the
data directory; the examples have one.</longdesc>
<shortdesc lang="en">Runs MariaDB and restarts it when it hangs</shortdesc>
<parameters>
<parameter name="unit" required="0" unique-group="unit">
<longdesc lang="en">The systemd unit that runs the server, with or without ".service": mysql for MySQL on Debian, mysqld
on RHEL.</longdesc>
<shortdesc lang="en">Its systemd unit</shortdesc>
<content type="string" default="mariadb" />
</parameter>
<parameter name="socket" required="0" reloadable="1">
<longdesc lang="en">The unix socket on which the server listens, as its configuration names it. Without it, the first
that is there of /run/mysqld/mysqld.sock (Debian), /var/lib/mysql/mysql.sock (RHEL) and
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
