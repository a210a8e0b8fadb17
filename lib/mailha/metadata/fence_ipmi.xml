<?xml version="1.0"?>
<resource-agent name="fence_ipmi" shortdesc="Fence agent for IPMI 2.0 that reads the power as off before it says so">
  <longdesc>fence_ipmi switches the power of a node by the node's own controller (BMC: iDRAC, iLO, XCC, IMM and others) with IPMI 2.0 over the network. off and reboot succeed only when the power has been read as off twice, half a second apart, in one session; the order is repeated while the node stays on. Within 25 seconds, under Pacemaker too, the node is off, or one line says why not: wrong password, privilege too low, unreachable, ordered off and still on, and so on. A reboot then orders the node on for up to 10 seconds more. It takes the place of fence_ipmilan: a working definition of that needs only the other name. Set node to the name of the cluster node whose controller this is; the agent then acts on no other node.</longdesc>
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
      <shortdesc lang="en">IP address or host name of the node's controller</shortdesc>
    </parameter>
    <parameter name="ipaddr" unique="0" required="0" deprecated="1">
      <getopt mixed="-a, --ip=[ip]" />
      <content type="string" />
      <shortdesc lang="en">IP address or host name of the node's controller</shortdesc>
    </parameter>
    <parameter name="ipport" unique="0" required="0">
      <getopt mixed="-u, --ipport=[port]" />
      <content type="integer" default="623" />
      <shortdesc lang="en">UDP port of the controller</shortdesc>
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
      <shortdesc lang="en">Login password; blanks at its ends are part of it</shortdesc>
    </parameter>
    <parameter name="passwd" unique="0" required="0" deprecated="1">
      <getopt mixed="-p, --password=[password]" />
      <content type="string" />
      <shortdesc lang="en">Login password; blanks at its ends are part of it</shortdesc>
    </parameter>
    <parameter name="password_script" unique="0" required="0" obsoletes="passwd_script">
      <getopt mixed="-S, --password-script=[command]" />
      <content type="string" />
      <shortdesc lang="en">Command that prints the password; run by a shell</shortdesc>
    </parameter>
    <parameter name="passwd_script" unique="0" required="0" deprecated="1">
      <getopt mixed="-S, --password-script=[command]" />
      <content type="string" />
      <shortdesc lang="en">Command that prints the password; run by a shell</shortdesc>
    </parameter>
    <parameter name="password_file" unique="0" required="0">
      <getopt mixed="--password-file=[path]" />
      <content type="string" />
      <shortdesc lang="en">File with the password, for its owner only</shortdesc>
    </parameter>
    <parameter name="node" unique="0" required="0">
      <getopt mixed="--node=[name]" />
      <content type="string" />
      <shortdesc lang="en">Name of the cluster node whose controller this is; the agent then refuses to act on any other node</shortdesc>
    </parameter>
    <parameter name="plug" unique="0" required="0" obsoletes="port">
      <getopt mixed="-n, --plug=[plug]" />
      <content type="string" />
      <shortdesc lang="en">Address of the controller, with port_as_ip; else not looked at</shortdesc>
    </parameter>
    <parameter name="port" unique="0" required="0" deprecated="1">
      <getopt mixed="-n, --plug=[plug]" />
      <content type="string" />
      <shortdesc lang="en">Address of the controller, with port_as_ip; else not looked at</shortdesc>
    </parameter>
    <parameter name="port_as_ip" unique="0" required="0">
      <getopt mixed="--port-as-ip" />
      <content type="boolean" />
      <shortdesc lang="en">Take plug for ip</shortdesc>
    </parameter>
    <parameter name="lanplus" unique="0" required="0">
      <getopt mixed="-P, --lanplus" />
      <content type="boolean" default="1" />
      <shortdesc lang="en">IPMI 2.0, which is always used</shortdesc>
    </parameter>
    <parameter name="cipher" unique="0" required="0">
      <getopt mixed="-C, --cipher=[cipher]" />
      <content type="string" />
      <shortdesc lang="en">Cipher suite, 3 or 17; by default, and in place of those that are not safe, the better one that the controller has</shortdesc>
    </parameter>
    <parameter name="privlvl" unique="0" required="0">
      <getopt mixed="-L, --privlvl=[level]" />
      <content type="select" default="administrator">
        <option value="callback" />
        <option value="user" />
        <option value="operator" />
        <option value="administrator" />
      </content>
      <shortdesc lang="en">Privilege level; operator is enough to switch the power</shortdesc>
    </parameter>
    <parameter name="hexadecimal_kg" unique="0" required="0">
      <getopt mixed="--hexadecimal-kg=[key]" />
      <content type="string" />
      <shortdesc lang="en">Key of the controller (kg), in hexadecimal digits</shortdesc>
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
      <shortdesc lang="en">Refused: requests are not bridged to another controller</shortdesc>
    </parameter>
    <parameter name="ipmitool_path" unique="0" required="0">
      <getopt mixed="--ipmitool-path=[path]" />
      <content type="string" default="/usr/bin/ipmitool" />
      <shortdesc lang="en">No effect: no ipmitool is used</shortdesc>
    </parameter>
    <parameter name="ipmitool_timeout" unique="0" required="0">
      <getopt mixed="--ipmitool-timeout=[seconds]" />
      <content type="string" default="2" />
      <shortdesc lang="en">No effect: no ipmitool is used</shortdesc>
    </parameter>
    <parameter name="use_sudo" unique="0" required="0" obsoletes="sudo">
      <getopt mixed="--use-sudo" />
      <content type="boolean" />
      <shortdesc lang="en">No effect: no ipmitool is used</shortdesc>
    </parameter>
    <parameter name="sudo" unique="0" required="0" deprecated="1">
      <getopt mixed="--use-sudo" />
      <content type="boolean" />
      <shortdesc lang="en">No effect: no ipmitool is used</shortdesc>
    </parameter>
    <parameter name="sudo_path" unique="0" required="0">
      <getopt mixed="--sudo-path=[path]" />
      <content type="string" default="/usr/bin/sudo" />
      <shortdesc lang="en">No effect: no ipmitool is used</shortdesc>
    </parameter>
    <parameter name="method" unique="0" required="0">
      <getopt mixed="-m, --method=[method]" />
      <content type="select" default="onoff">
        <option value="onoff" />
        <option value="cycle" />
      </content>
      <shortdesc lang="en">Method to fence; cycle means the same as onoff, because nobody could see whether the power has ever been off</shortdesc>
    </parameter>
    <parameter name="delay" unique="0" required="0">
      <getopt mixed="--delay=[seconds]" />
      <content type="second" default="0" />
      <shortdesc lang="en">Wait before off or reboot, in addition to the agent's own time</shortdesc>
    </parameter>
    <parameter name="race_delay" unique="0" required="0">
      <getopt mixed="--race-delay=[seconds]" />
      <content type="second" default="0" />
      <shortdesc lang="en">Wait at most so long before off or reboot where the other node is lost, has power, and runs resources of a higher priority; it stands in place of priority-fencing-delay and pcmk_delay_base</shortdesc>
    </parameter>
    <parameter name="power_timeout" unique="0" required="0">
      <getopt mixed="--power-timeout=[seconds]" />
      <content type="second" default="20" />
      <shortdesc lang="en">A value above 20 gives the whole action as much more than its 25 seconds</shortdesc>
    </parameter>
    <parameter name="power_wait" unique="0" required="0">
      <getopt mixed="--power-wait=[seconds]" />
      <content type="second" default="0" />
      <shortdesc lang="en">Wait between off and on of a reboot, for controllers that ignore an order that comes too soon</shortdesc>
    </parameter>
    <parameter name="login_timeout" unique="0" required="0">
      <getopt mixed="--login-timeout=[seconds]" />
      <content type="second" default="5" />
      <shortdesc lang="en">No effect: the whole action has one deadline</shortdesc>
    </parameter>
    <parameter name="shell_timeout" unique="0" required="0">
      <getopt mixed="--shell-timeout=[seconds]" />
      <content type="second" default="3" />
      <shortdesc lang="en">No effect: the whole action has one deadline</shortdesc>
    </parameter>
    <parameter name="disable_timeout" unique="0" required="0">
      <getopt mixed="--disable-timeout=[true/false]" />
      <content type="string" />
      <shortdesc lang="en">No effect: the whole action always has a deadline</shortdesc>
    </parameter>
    <parameter name="stonith_status_sleep" unique="0" required="0">
      <getopt mixed="--stonith-status-sleep=[seconds]" />
      <content type="second" default="1" />
      <shortdesc lang="en">No effect: the power is read every 0.05 to 1 s</shortdesc>
    </parameter>
    <parameter name="retry_on" unique="0" required="0">
      <getopt mixed="--retry-on=[attempts]" />
      <content type="integer" default="1" />
      <shortdesc lang="en">No effect: an order is repeated while there is time</shortdesc>
    </parameter>
    <parameter name="plug_separator" unique="0" required="0">
      <getopt mixed="--plug-separator=[char]" />
      <content type="string" default="," />
      <shortdesc lang="en">No effect: a controller has one node</shortdesc>
    </parameter>
    <parameter name="quiet" unique="0" required="0">
      <getopt mixed="-q, --quiet" />
      <content type="boolean" />
      <shortdesc lang="en">Say nothing on stderr unless verbose</shortdesc>
    </parameter>
    <parameter name="verbose" unique="0" required="0">
      <getopt mixed="-v, --verbose" />
      <content type="boolean" />
      <shortdesc lang="en">Say on stderr too what goes into the system's log</shortdesc>
    </parameter>
    <parameter name="verbose_level" unique="0" required="0">
      <getopt mixed="--verbose-level=[level]" />
      <content type="integer" />
      <shortdesc lang="en">0 for not verbose, all else for verbose</shortdesc>
    </parameter>
    <parameter name="debug_file" unique="0" required="0" obsoletes="debug">
      <getopt mixed="-D, --debug-file=[path]" />
      <content type="string" />
      <shortdesc lang="en">Append what is logged to this file</shortdesc>
    </parameter>
    <parameter name="debug" unique="0" required="0" deprecated="1">
      <getopt mixed="-D, --debug-file=[path]" />
      <content type="string" />
      <shortdesc lang="en">Append what is logged to this file</shortdesc>
    </parameter>
    <parameter name="version" unique="0" required="0">
      <getopt mixed="-V, --version" />
      <content type="boolean" />
      <shortdesc lang="en">Show the version and end</shortdesc>
    </parameter>
    <parameter name="help" unique="0" required="0">
      <getopt mixed="-h, --help" />
      <content type="boolean" />
      <shortdesc lang="en">Show this help and end</shortdesc>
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
