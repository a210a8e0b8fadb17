<?xml version="1.0"?>
<resource-agent name="fence_racadm" shortdesc="Fence agent for Dell iDRAC over SSH that reads the power as off before it says so">
  <longdesc>fence_racadm switches the power of a Dell server by its iDRAC: it logs in over SSH and executes racadm serveraction powerdown, powerup and powerstatus. off and reboot succeed only when the power has been read as off twice, half a second apart, in one session; the order is repeated while the node stays on. Within 25 seconds, under Pacemaker too, the node is off, or one line says why not; a reboot then orders it on for up to 10 seconds more. The iDRAC's host key is checked: put it into known_hosts_file on every node. The user needs the privileges to log in and to execute server control commands (role Operator). For sites where IPMI is switched off, or as the second level of a fencing topology. Set node to the name of the cluster node whose iDRAC this is; the agent then acts on no other node.</longdesc>
  <vendor-url>https://www.dell.com/</vendor-url>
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
      <content type="integer" default="22" />
      <shortdesc lang="en">TCP port of the iDRAC's SSH</shortdesc>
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
      <shortdesc lang="en">Address of the iDRAC, with port_as_ip; the server in its chassis (server-1), with drac_version='DRAC CMC'; else not looked at</shortdesc>
    </parameter>
    <parameter name="port" unique="0" required="0" deprecated="1">
      <getopt mixed="-n, --plug=[plug]" />
      <content type="string" />
      <shortdesc lang="en">Address of the iDRAC, with port_as_ip; the server in its chassis (server-1), with drac_version='DRAC CMC'; else not looked at</shortdesc>
    </parameter>
    <parameter name="port_as_ip" unique="0" required="0">
      <getopt mixed="--port-as-ip" />
      <content type="boolean" />
      <shortdesc lang="en">Take plug for ip</shortdesc>
    </parameter>
    <parameter name="identity_file" unique="0" required="0">
      <getopt mixed="-k, --identity-file=[path]" />
      <content type="string" />
      <shortdesc lang="en">Private key to log in with; password is then that of the key, if it has one</shortdesc>
    </parameter>
    <parameter name="known_hosts_file" unique="0" required="0">
      <getopt mixed="--known-hosts-file=[path]" />
      <content type="string" default="/etc/ssh/ssh_known_hosts" />
      <shortdesc lang="en">File with the host keys of the iDRACs</shortdesc>
    </parameter>
    <parameter name="host_key_checking" unique="0" required="0">
      <getopt mixed="--host-key-checking=[host_key_checking]" />
      <content type="select" default="yes">
        <option value="yes" />
        <option value="accept-new" />
      </content>
      <shortdesc lang="en">yes: the host key must be in known_hosts_file; accept-new: the first key that an address has is taken and remembered there</shortdesc>
    </parameter>
    <parameter name="module" unique="0" required="0">
      <getopt mixed="--module=[name]" />
      <content type="string" />
      <shortdesc lang="en">Server in its chassis (server-1), where ip is the controller of a chassis</shortdesc>
    </parameter>
    <parameter name="drac_version" unique="0" required="0">
      <getopt mixed="-d, --drac-version=[version]" />
      <content type="select">
        <option value="DRAC 5" />
        <option value="DRAC CMC" />
        <option value="DRAC MC" />
      </content>
      <shortdesc lang="en">With DRAC CMC, plug is the server in its chassis; else not needed</shortdesc>
    </parameter>
    <parameter name="command_prompt" unique="0" required="0" obsoletes="cmd_prompt">
      <getopt mixed="-c, --command-prompt=[prompt]" />
      <content type="string" />
      <shortdesc lang="en">Regular expression for the end of the prompt's line, for one that no iDRAC has by itself</shortdesc>
    </parameter>
    <parameter name="cmd_prompt" unique="0" required="0" deprecated="1">
      <getopt mixed="-c, --command-prompt=[prompt]" />
      <content type="string" />
      <shortdesc lang="en">Regular expression for the end of the prompt's line, for one that no iDRAC has by itself</shortdesc>
    </parameter>
    <parameter name="ssh" unique="0" required="0" obsoletes="secure">
      <getopt mixed="-x, --ssh" />
      <content type="boolean" default="1" />
      <shortdesc lang="en">SSH, which is always used; 0 is refused</shortdesc>
    </parameter>
    <parameter name="secure" unique="0" required="0" deprecated="1">
      <getopt mixed="-x, --ssh" />
      <content type="boolean" default="1" />
      <shortdesc lang="en">SSH, which is always used; 0 is refused</shortdesc>
    </parameter>
    <parameter name="ssh_options" unique="0" required="0">
      <getopt mixed="--ssh-options=[options]" />
      <content type="string" />
      <shortdesc lang="en">Options of ssh for the encryption of old iDRACs, such as '-o KexAlgorithms=+diffie-hellman-group14-sha1'</shortdesc>
    </parameter>
    <parameter name="ssh_path" unique="0" required="0">
      <getopt mixed="--ssh-path=[path]" />
      <content type="string" default="/usr/bin/ssh" />
      <shortdesc lang="en">OpenSSH's client</shortdesc>
    </parameter>
    <parameter name="inet4_only" unique="0" required="0">
      <getopt mixed="-4, --inet4-only" />
      <content type="boolean" />
      <shortdesc lang="en">Use IPv4 only</shortdesc>
    </parameter>
    <parameter name="inet6_only" unique="0" required="0">
      <getopt mixed="-6, --inet6-only" />
      <content type="boolean" />
      <shortdesc lang="en">Use IPv6 only</shortdesc>
    </parameter>
    <parameter name="telnet_path" unique="0" required="0">
      <getopt mixed="--telnet-path=[path]" />
      <content type="string" />
      <shortdesc lang="en">No effect: telnet is not spoken</shortdesc>
    </parameter>
    <parameter name="separator" unique="0" required="0">
      <getopt mixed="-C, --separator=[char]" />
      <content type="string" default="," />
      <shortdesc lang="en">No effect: there is no list of plugs</shortdesc>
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
      <shortdesc lang="en">A value above 15 gives the login as much, and one above 20 the whole action more</shortdesc>
    </parameter>
    <parameter name="shell_timeout" unique="0" required="0">
      <getopt mixed="--shell-timeout=[seconds]" />
      <content type="second" default="3" />
      <shortdesc lang="en">A value above 12 gives each command as much, and one above 20 the whole action more</shortdesc>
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
