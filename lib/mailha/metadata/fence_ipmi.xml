<?xml version="1.0"?>
<resource-agent name="fence_ipmi" shortdesc="Fence agent for IPMI 2.0 that verifies the power-off">
  <longdesc>fence_ipmi controls the power of a node through its BMC (iDRAC, iLO, XCC, IMM and others) using IPMI 2.0 over LAN. off and reboot succeed only after the power state has been read as off twice, half a second apart, in one session. The command is repeated while the node stays on. Within 25 seconds, even under Pacemaker, either the node is off or the agent reports the reason in one line: wrong password, insufficient privilege, BMC unreachable, node still on, and so on. A reboot then tries for up to 10 more seconds to power the node on. The agent replaces fence_ipmilan: in a working definition, only the agent name needs to change, if the BMC has IPMI 2.0 with cipher suite 3 or 17 and target is not set. Set node to the name of the cluster node that this BMC belongs to; the agent then refuses to act on any other node.</longdesc>
  <vendor-url>https://www.intel.com/content/www/us/en/products/docs/servers/ipmi/ipmi-home.html</vendor-url>
  <parameters>
    <parameter name="action" unique="0" required="1">
      <getopt mixed="-o, --action=[action]" />
      <content type="string" default="reboot" />
      <shortdesc lang="en">Fencing action</shortdesc>
    </parameter>
    <parameter name="ip" unique="0" required="0" obsoletes="ipaddr">
      <getopt mixed="-a, --ip=[ip]" />
      <content type="string" />
      <shortdesc lang="en">IP address or host name of the node's BMC</shortdesc>
    </parameter>
    <parameter name="ipaddr" unique="0" required="0" deprecated="1">
      <getopt mixed="-a, --ip=[ip]" />
      <content type="string" />
      <shortdesc lang="en">IP address or host name of the node's BMC</shortdesc>
    </parameter>
    <parameter name="ipport" unique="0" required="0">
      <getopt mixed="-u, --ipport=[port]" />
      <content type="integer" default="623" />
      <shortdesc lang="en">UDP port of the BMC</shortdesc>
    </parameter>
    <parameter name="username" unique="0" required="0" obsoletes="login">
      <getopt mixed="-l, --username=[name]" />
      <content type="string" />
      <shortdesc lang="en">Login name</shortdesc>
    </parameter>
    <parameter name="login" unique="0" required="0" deprecated="1">
      <getopt mixed="-l, --username=[name]" />
      <content type="string" />
      <shortdesc lang="en">Login name</shortdesc>
    </parameter>
    <parameter name="password" unique="0" required="0" obsoletes="passwd">
      <getopt mixed="-p, --password=[password]" />
      <content type="string" />
      <shortdesc lang="en">Login password; leading and trailing spaces are part of it</shortdesc>
    </parameter>
    <parameter name="passwd" unique="0" required="0" deprecated="1">
      <getopt mixed="-p, --password=[password]" />
      <content type="string" />
      <shortdesc lang="en">Login password; leading and trailing spaces are part of it</shortdesc>
    </parameter>
    <parameter name="password_script" unique="0" required="0" obsoletes="passwd_script">
      <getopt mixed="-S, --password-script=[command]" />
      <content type="string" />
      <shortdesc lang="en">Shell command that prints the password</shortdesc>
    </parameter>
    <parameter name="passwd_script" unique="0" required="0" deprecated="1">
      <getopt mixed="-S, --password-script=[command]" />
      <content type="string" />
      <shortdesc lang="en">Shell command that prints the password</shortdesc>
    </parameter>
    <parameter name="password_file" unique="0" required="0">
      <getopt mixed="--password-file=[path]" />
      <content type="string" />
      <shortdesc lang="en">File with the password, accessible only to its owner</shortdesc>
    </parameter>
    <parameter name="node" unique="0" required="0">
      <getopt mixed="--node=[name]" />
      <content type="string" />
      <shortdesc lang="en">Name of the cluster node that this BMC belongs to; the agent refuses to act on any other node</shortdesc>
    </parameter>
    <parameter name="plug" unique="0" required="0" obsoletes="port">
      <getopt mixed="-n, --plug=[plug]" />
      <content type="string" />
      <shortdesc lang="en">Address of the BMC if port_as_ip is set; otherwise ignored</shortdesc>
    </parameter>
    <parameter name="port" unique="0" required="0" deprecated="1">
      <getopt mixed="-n, --plug=[plug]" />
      <content type="string" />
      <shortdesc lang="en">Address of the BMC if port_as_ip is set; otherwise ignored</shortdesc>
    </parameter>
    <parameter name="port_as_ip" unique="0" required="0">
      <getopt mixed="--port-as-ip" />
      <content type="boolean" />
      <shortdesc lang="en">Use the value of plug as ip</shortdesc>
    </parameter>
    <parameter name="lanplus" unique="0" required="0">
      <getopt mixed="-P, --lanplus" />
      <content type="boolean" default="1" />
      <shortdesc lang="en">Use IPMI 2.0 (always enabled)</shortdesc>
    </parameter>
    <parameter name="cipher" unique="0" required="0">
      <getopt mixed="-C, --cipher=[cipher]" />
      <content type="string" />
      <shortdesc lang="en">Cipher suite, 3 or 17; if it is unset or insecure, the agent uses the better of the two that the BMC supports</shortdesc>
    </parameter>
    <parameter name="privlvl" unique="0" required="0">
      <getopt mixed="-L, --privlvl=[level]" />
      <content type="select" default="administrator">
        <option value="callback" />
        <option value="user" />
        <option value="operator" />
        <option value="administrator" />
      </content>
      <shortdesc lang="en">Privilege level; operator is enough for power control</shortdesc>
    </parameter>
    <parameter name="hexadecimal_kg" unique="0" required="0">
      <getopt mixed="--hexadecimal-kg=[key]" />
      <content type="string" />
      <shortdesc lang="en">BMC key (Kg), in hexadecimal digits</shortdesc>
    </parameter>
    <parameter name="auth" unique="0" required="0">
      <getopt mixed="-A, --auth=[auth]" />
      <content type="select">
        <option value="md5" />
        <option value="password" />
        <option value="none" />
      </content>
      <shortdesc lang="en">No effect: IPMI 2.0 is always used</shortdesc>
    </parameter>
    <parameter name="target" unique="0" required="0">
      <getopt mixed="--target=[targetaddress]" />
      <content type="string" />
      <shortdesc lang="en">Rejected, because bridged requests are not supported</shortdesc>
    </parameter>
    <parameter name="ipmitool_path" unique="0" required="0">
      <getopt mixed="--ipmitool-path=[path]" />
      <content type="string" default="/usr/bin/ipmitool" />
      <shortdesc lang="en">No effect: ipmitool is not used</shortdesc>
    </parameter>
    <parameter name="ipmitool_timeout" unique="0" required="0">
      <getopt mixed="--ipmitool-timeout=[seconds]" />
      <content type="string" default="2" />
      <shortdesc lang="en">No effect: ipmitool is not used</shortdesc>
    </parameter>
    <parameter name="use_sudo" unique="0" required="0" obsoletes="sudo">
      <getopt mixed="--use-sudo" />
      <content type="boolean" />
      <shortdesc lang="en">No effect: ipmitool is not used</shortdesc>
    </parameter>
    <parameter name="sudo" unique="0" required="0" deprecated="1">
      <getopt mixed="--use-sudo" />
      <content type="boolean" />
      <shortdesc lang="en">No effect: ipmitool is not used</shortdesc>
    </parameter>
    <parameter name="sudo_path" unique="0" required="0">
      <getopt mixed="--sudo-path=[path]" />
      <content type="string" default="/usr/bin/sudo" />
      <shortdesc lang="en">No effect: ipmitool is not used</shortdesc>
    </parameter>
    <parameter name="method" unique="0" required="0">
      <getopt mixed="-m, --method=[method]" />
      <content type="select" default="onoff">
        <option value="onoff" />
        <option value="cycle" />
      </content>
      <shortdesc lang="en">Fencing method; cycle is treated as onoff, because a power cycle cannot be verified</shortdesc>
    </parameter>
    <parameter name="delay" unique="0" required="0">
      <getopt mixed="--delay=[seconds]" />
      <content type="second" default="0" />
      <shortdesc lang="en">Delay before off or reboot, not counted in the agent's time limit</shortdesc>
    </parameter>
    <parameter name="race_delay" unique="0" required="0">
      <getopt mixed="--race-delay=[seconds]" />
      <content type="second" default="0" />
      <shortdesc lang="en">Maximum delay before off or reboot if the other node has left the cluster, still has power, and is running higher-priority resources; replaces priority-fencing-delay and pcmk_delay_base</shortdesc>
    </parameter>
    <parameter name="power_timeout" unique="0" required="0">
      <getopt mixed="--power-timeout=[seconds]" />
      <content type="second" default="20" />
      <shortdesc lang="en">Each second above 20 extends the action's time limit of 25 seconds</shortdesc>
    </parameter>
    <parameter name="power_wait" unique="0" required="0">
      <getopt mixed="--power-wait=[seconds]" />
      <content type="second" default="0" />
      <shortdesc lang="en">Delay between off and on in a reboot, for BMCs that ignore a command that comes too soon</shortdesc>
    </parameter>
    <parameter name="login_timeout" unique="0" required="0">
      <getopt mixed="--login-timeout=[seconds]" />
      <content type="second" default="5" />
      <shortdesc lang="en">No effect: one deadline applies to the whole action</shortdesc>
    </parameter>
    <parameter name="shell_timeout" unique="0" required="0">
      <getopt mixed="--shell-timeout=[seconds]" />
      <content type="second" default="3" />
      <shortdesc lang="en">No effect: one deadline applies to the whole action</shortdesc>
    </parameter>
    <parameter name="disable_timeout" unique="0" required="0">
      <getopt mixed="--disable-timeout=[true/false]" />
      <content type="string" />
      <shortdesc lang="en">No effect: the action always has a deadline</shortdesc>
    </parameter>
    <parameter name="stonith_status_sleep" unique="0" required="0">
      <getopt mixed="--stonith-status-sleep=[seconds]" />
      <content type="second" default="1" />
      <shortdesc lang="en">No effect: the power state is read every 0.05 to 1 s</shortdesc>
    </parameter>
    <parameter name="retry_on" unique="0" required="0">
      <getopt mixed="--retry-on=[attempts]" />
      <content type="integer" default="1" />
      <shortdesc lang="en">No effect: a command is repeated until the deadline</shortdesc>
    </parameter>
    <parameter name="plug_separator" unique="0" required="0">
      <getopt mixed="--plug-separator=[char]" />
      <content type="string" default="," />
      <shortdesc lang="en">No effect: a BMC controls only one node</shortdesc>
    </parameter>
    <parameter name="quiet" unique="0" required="0">
      <getopt mixed="-q, --quiet" />
      <content type="boolean" />
      <shortdesc lang="en">Print nothing on stderr, unless verbose is set</shortdesc>
    </parameter>
    <parameter name="verbose" unique="0" required="0">
      <getopt mixed="-v, --verbose" />
      <content type="boolean" />
      <shortdesc lang="en">Also print the syslog messages on stderr</shortdesc>
    </parameter>
    <parameter name="verbose_level" unique="0" required="0">
      <getopt mixed="--verbose-level=[level]" />
      <content type="integer" />
      <shortdesc lang="en">0 disables verbose, any other value enables it</shortdesc>
    </parameter>
    <parameter name="debug_file" unique="0" required="0" obsoletes="debug">
      <getopt mixed="-D, --debug-file=[path]" />
      <content type="string" />
      <shortdesc lang="en">Append the log messages to this file</shortdesc>
    </parameter>
    <parameter name="debug" unique="0" required="0" deprecated="1">
      <getopt mixed="-D, --debug-file=[path]" />
      <content type="string" />
      <shortdesc lang="en">Append the log messages to this file</shortdesc>
    </parameter>
    <parameter name="version" unique="0" required="0">
      <getopt mixed="-V, --version" />
      <content type="boolean" />
      <shortdesc lang="en">Show the version and exit</shortdesc>
    </parameter>
    <parameter name="help" unique="0" required="0">
      <getopt mixed="-h, --help" />
      <content type="boolean" />
      <shortdesc lang="en">Show this help and exit</shortdesc>
    </parameter>
  </parameters>
  <actions>
    <action name="on" automatic="0" />
    <action name="off" />
    <action name="reboot" />
    <action name="status" />
    <action name="monitor" />
    <action name="metadata" />
    <action name="manpage" />
    <action name="validate-all" />
  </actions>
</resource-agent>
