<?xml version="1.0"?>
<resource-agent name="fence_racadm" shortdesc="Fence agent for Dell iDRAC over SSH that verifies the power-off">
  <longdesc>fence_racadm controls the power of a Dell server through its iDRAC. It logs in over SSH and runs racadm serveraction powerdown, powerup and powerstatus. off and reboot succeed only after the power state has been read as off twice, half a second apart, in one session. The command is repeated while the node stays on. Within 25 seconds, even under Pacemaker, either the node is off or the agent reports the reason in one line. A reboot then tries for up to 10 more seconds to power the node on. The agent verifies the iDRAC's host key, so add that key to known_hosts_file on every node. The user needs the privileges to log in and to execute server control commands (the Operator role). Use this agent if IPMI is disabled, or as the second level of a fencing topology. Set node to the name of the cluster node that this iDRAC belongs to; the agent then refuses to act on any other node.</longdesc>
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
      <shortdesc lang="en">IP address or host name of the node's BMC</shortdesc>
    </parameter>
    <parameter name="ipaddr" unique="0" required="0" deprecated="1">
      <getopt mixed="-a, --ip=[ip]" />
      <content type="string" />
      <shortdesc lang="en">IP address or host name of the node's BMC</shortdesc>
    </parameter>
    <parameter name="ipport" unique="0" required="0">
      <getopt mixed="-u, --ipport=[port]" />
      <content type="integer" default="22" />
      <shortdesc lang="en">SSH port of the iDRAC</shortdesc>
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
      <shortdesc lang="en">Address of the iDRAC if port_as_ip is set; the server in the chassis (server-1) if drac_version='DRAC CMC'; otherwise ignored</shortdesc>
    </parameter>
    <parameter name="port" unique="0" required="0" deprecated="1">
      <getopt mixed="-n, --plug=[plug]" />
      <content type="string" />
      <shortdesc lang="en">Address of the iDRAC if port_as_ip is set; the server in the chassis (server-1) if drac_version='DRAC CMC'; otherwise ignored</shortdesc>
    </parameter>
    <parameter name="port_as_ip" unique="0" required="0">
      <getopt mixed="--port-as-ip" />
      <content type="boolean" />
      <shortdesc lang="en">Use the value of plug as ip</shortdesc>
    </parameter>
    <parameter name="identity_file" unique="0" required="0">
      <getopt mixed="-k, --identity-file=[path]" />
      <content type="string" />
      <shortdesc lang="en">Private key to log in with; if the key has a passphrase, set password to it</shortdesc>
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
      <shortdesc lang="en">yes: the host key must be in known_hosts_file; accept-new: the first key seen for an address is accepted and added to that file</shortdesc>
    </parameter>
    <parameter name="module" unique="0" required="0">
      <getopt mixed="--module=[name]" />
      <content type="string" />
      <shortdesc lang="en">Server in the chassis (server-1), if ip is a chassis controller (CMC)</shortdesc>
    </parameter>
    <parameter name="drac_version" unique="0" required="0">
      <getopt mixed="-d, --drac-version=[version]" />
      <content type="select">
        <option value="DRAC 5" />
        <option value="DRAC CMC" />
        <option value="DRAC MC" />
      </content>
      <shortdesc lang="en">If DRAC CMC, plug specifies the server in the chassis; otherwise not needed</shortdesc>
    </parameter>
    <parameter name="command_prompt" unique="0" required="0" obsoletes="cmd_prompt">
      <getopt mixed="-c, --command-prompt=[prompt]" />
      <content type="string" />
      <shortdesc lang="en">Regular expression for the end of the prompt line, if the iDRAC has a non-standard prompt</shortdesc>
    </parameter>
    <parameter name="cmd_prompt" unique="0" required="0" deprecated="1">
      <getopt mixed="-c, --command-prompt=[prompt]" />
      <content type="string" />
      <shortdesc lang="en">Regular expression for the end of the prompt line, if the iDRAC has a non-standard prompt</shortdesc>
    </parameter>
    <parameter name="ssh" unique="0" required="0" obsoletes="secure">
      <getopt mixed="-x, --ssh" />
      <content type="boolean" default="1" />
      <shortdesc lang="en">Use SSH (always enabled; 0 is rejected)</shortdesc>
    </parameter>
    <parameter name="secure" unique="0" required="0" deprecated="1">
      <getopt mixed="-x, --ssh" />
      <content type="boolean" default="1" />
      <shortdesc lang="en">Use SSH (always enabled; 0 is rejected)</shortdesc>
    </parameter>
    <parameter name="ssh_options" unique="0" required="0">
      <getopt mixed="--ssh-options=[options]" />
      <content type="string" />
      <shortdesc lang="en">ssh options to enable algorithms that old iDRACs need, such as '-o KexAlgorithms=+diffie-hellman-group14-sha1'</shortdesc>
    </parameter>
    <parameter name="ssh_path" unique="0" required="0">
      <getopt mixed="--ssh-path=[path]" />
      <content type="string" default="/usr/bin/ssh" />
      <shortdesc lang="en">Path of the OpenSSH client</shortdesc>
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
      <shortdesc lang="en">No effect: telnet is not supported</shortdesc>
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
      <shortdesc lang="en">Login timeout; at least 15 seconds are always allowed, and a value above 20 also extends the action's time limit</shortdesc>
    </parameter>
    <parameter name="shell_timeout" unique="0" required="0">
      <getopt mixed="--shell-timeout=[seconds]" />
      <content type="second" default="3" />
      <shortdesc lang="en">Timeout for each command; at least 12 seconds are always allowed, and a value above 20 also extends the action's time limit</shortdesc>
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
