<?xml version="1.0"?>
<resource-agent name="fence_libvirt" shortdesc="Fence agent for KVM virtual machines that verifies the power-off">
  <longdesc>fence_libvirt powers off a virtual machine through its KVM host. It logs in over SSH with a key and runs virsh managedsave-remove, destroy, start --force-boot and dominfo. off and reboot succeed only after virsh has reported "shut off" and "Managed save: no" twice, half a second apart. So a saved virtual machine loses its saved state and never resumes with its disks mounted. The command is sent regardless of the previous state, and is repeated while the virtual machine stays on. Within 25 seconds, even under Pacemaker, either the virtual machine is off or the agent reports the reason in one line. ip must be the host on which the virtual machine is running, because after a migration the previous host keeps reporting it as off. If the host itself is dead, the agent cannot confirm the power-off. Set node to the name of the cluster node that runs in this virtual machine; the agent then refuses to act on any other node.</longdesc>
  <vendor-url>https://libvirt.org/</vendor-url>
  <parameters>
    <parameter name="action" unique="0" required="1">
      <getopt mixed="-o, --action=[action]" />
      <content type="string" default="reboot" />
      <shortdesc lang="en">Fencing action</shortdesc>
    </parameter>
    <parameter name="ip" unique="0" required="0" obsoletes="ipaddr">
      <getopt mixed="-a, --ip=[ip]" />
      <content type="string" />
      <shortdesc lang="en">IP address or host name of the KVM host</shortdesc>
    </parameter>
    <parameter name="ipaddr" unique="0" required="0" deprecated="1">
      <getopt mixed="-a, --ip=[ip]" />
      <content type="string" />
      <shortdesc lang="en">IP address or host name of the KVM host</shortdesc>
    </parameter>
    <parameter name="ipport" unique="0" required="0">
      <getopt mixed="-u, --ipport=[port]" />
      <content type="integer" default="22" />
      <shortdesc lang="en">SSH port of the KVM host</shortdesc>
    </parameter>
    <parameter name="username" unique="0" required="0" obsoletes="login">
      <getopt mixed="-l, --username=[name]" />
      <content type="string" default="root" />
      <shortdesc lang="en">User who may power off virtual machines</shortdesc>
    </parameter>
    <parameter name="login" unique="0" required="0" deprecated="1">
      <getopt mixed="-l, --username=[name]" />
      <content type="string" default="root" />
      <shortdesc lang="en">User who may power off virtual machines</shortdesc>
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
      <getopt mixed="-n, --plug=[name]" />
      <content type="string" />
      <shortdesc lang="en">Name or UUID of the virtual machine (see 'virsh list --all')</shortdesc>
    </parameter>
    <parameter name="port" unique="0" required="0" deprecated="1">
      <getopt mixed="-n, --plug=[name]" />
      <content type="string" />
      <shortdesc lang="en">Name or UUID of the virtual machine (see 'virsh list --all')</shortdesc>
    </parameter>
    <parameter name="port_as_ip" unique="0" required="0">
      <getopt mixed="--port-as-ip" />
      <content type="boolean" />
      <shortdesc lang="en">Use the value of plug as ip</shortdesc>
    </parameter>
    <parameter name="identity_file" unique="0" required="0">
      <getopt mixed="-k, --identity-file=[path]" />
      <content type="string" />
      <shortdesc lang="en">Private key to log in with</shortdesc>
    </parameter>
    <parameter name="known_hosts_file" unique="0" required="0">
      <getopt mixed="--known-hosts-file=[path]" />
      <content type="string" default="/etc/ssh/ssh_known_hosts" />
      <shortdesc lang="en">File with the host keys of the KVM hosts</shortdesc>
    </parameter>
    <parameter name="host_key_checking" unique="0" required="0">
      <getopt mixed="--host-key-checking=[host_key_checking]" />
      <content type="select" default="yes">
        <option value="yes" />
        <option value="accept-new" />
      </content>
      <shortdesc lang="en">yes: the host key must be in known_hosts_file; accept-new: the first key seen for an address is accepted and added to that file</shortdesc>
    </parameter>
    <parameter name="use_sudo" unique="0" required="0" obsoletes="sudo">
      <getopt mixed="--use-sudo" />
      <content type="boolean" />
      <shortdesc lang="en">Run virsh with sudo, without a password</shortdesc>
    </parameter>
    <parameter name="sudo" unique="0" required="0" deprecated="1">
      <getopt mixed="--use-sudo" />
      <content type="boolean" />
      <shortdesc lang="en">Run virsh with sudo, without a password</shortdesc>
    </parameter>
    <parameter name="sudo_path" unique="0" required="0">
      <getopt mixed="--sudo-path=[path]" />
      <content type="string" default="/usr/bin/sudo" />
      <shortdesc lang="en">Path of sudo on the KVM host</shortdesc>
    </parameter>
    <parameter name="missing_as_off" unique="0" required="0">
      <getopt mixed="--missing-as-off" />
      <content type="boolean" />
      <shortdesc lang="en">Must be 0, because a missing virtual machine may be running on another host</shortdesc>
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
      <shortdesc lang="en">ssh options to enable algorithms that old hosts need</shortdesc>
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
    <parameter name="command_prompt" unique="0" required="0" obsoletes="cmd_prompt">
      <getopt mixed="-c, --command-prompt=[prompt]" />
      <content type="string" />
      <shortdesc lang="en">No effect: the agent does not wait for a prompt</shortdesc>
    </parameter>
    <parameter name="cmd_prompt" unique="0" required="0" deprecated="1">
      <getopt mixed="-c, --command-prompt=[prompt]" />
      <content type="string" />
      <shortdesc lang="en">No effect: the agent does not wait for a prompt</shortdesc>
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
