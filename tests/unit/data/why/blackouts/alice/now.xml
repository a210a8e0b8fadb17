<cib epoch="9" num_updates="93" admin_epoch="0" validate-with="pacemaker-3.0" crm_feature_set="3.16.1" cib-last-written="Sat Dec 26 05:13:11 2026" update-origin="alice" update-client="cibadmin" update-user="root" have-quorum="1" dc-uuid="1">
  <configuration>
    <crm_config>
      <cluster_property_set id="cib-bootstrap-options">
        <nvpair id="cib-bootstrap-options-dc-deadtime" name="dc-deadtime" value="2s"/>
        <nvpair id="cib-bootstrap-options-have-watchdog" name="have-watchdog" value="false"/>
        <nvpair id="cib-bootstrap-options-dc-version" name="dc-version" value="2.1.5-a3f44794f94"/>
        <nvpair id="cib-bootstrap-options-cluster-infrastructure" name="cluster-infrastructure" value="corosync"/>
        <nvpair id="cib-bootstrap-options-cluster-name" name="cluster-name" value="lab"/>
        <nvpair name="stonith-enabled" value="true" id="cib-bootstrap-options-stonith-enabled"/>
        <nvpair name="stonith-timeout" value="120s" id="cib-bootstrap-options-stonith-timeout"/>
      </cluster_property_set>
    </crm_config>
    <nodes>
      <node id="1" uname="alice"/>
      <node id="2" uname="bob">
        <instance_attributes id="num-2-instance_attributes">
          <nvpair id="num-2-instance_attributes-standby" name="standby" value="off"/>
        </instance_attributes>
      </node>
    </nodes>
    <resources>
      <primitive id="fence_bob" class="stonith" type="fence_ipmi">
        <!--# Dovecot and Postfix on two nodes with shared storage, for crmsh.-->
        <!--# SPDX-License-Identifier: GPL-2.0-or-later-->
        <!--#-->
        <!--# Load it with:  crm configure load update cluster.crm-->
        <!--# The same configuration for pcs is cluster.pcs.sh. Runs on Pacemaker 2.0, 2.1 and 3.0. The reasons of what-->
        <!--# every example says, fencing above all, stand in docs/by-hand.md.-->
        <!--#-->
        <!--# Yours to change: every ip, host_list, nic (the name of the network card on both nodes) and device; the names-->
        <!--# bob and alice, if your nodes have others.-->
        <!--# == Fencing: a node whose fate is unknown is powered off before its services start elsewhere ==-->
        <!--# race_delay: where both live and have lost each other, the node with the mail (priority) wins. A node without-->
        <!--# power is not waited for.-->
        <instance_attributes id="fence_bob-instance_attributes">
          <nvpair name="ip" value="192.0.2.102" id="fence_bob-instance_attributes-ip"/>
          <nvpair name="username" value="operator" id="fence_bob-instance_attributes-username"/>
          <nvpair name="privlvl" value="operator" id="fence_bob-instance_attributes-privlvl"/>
          <nvpair name="password_script" value="/etc/mailha/bmc-password" id="fence_bob-instance_attributes-password_script"/>
          <nvpair name="node" value="bob" id="fence_bob-instance_attributes-node"/>
          <nvpair name="pcmk_host_list" value="bob" id="fence_bob-instance_attributes-pcmk_host_list"/>
          <nvpair name="race_delay" value="8s" id="fence_bob-instance_attributes-race_delay"/>
        </instance_attributes>
        <meta_attributes id="fence_bob-meta_attributes">
          <nvpair name="migration-threshold" value="INFINITY" id="fence_bob-meta_attributes-migration-threshold"/>
          <nvpair name="failure-timeout" value="2min" id="fence_bob-meta_attributes-failure-timeout"/>
        </meta_attributes>
        <operations>
          <op name="start" interval="0s" timeout="60s" id="fence_bob-start-0s"/>
          <op name="monitor" interval="120s" timeout="60s" id="fence_bob-monitor-120s"/>
        </operations>
      </primitive>
      <primitive id="fence_alice" class="stonith" type="fence_ipmi">
        <instance_attributes id="fence_alice-instance_attributes">
          <nvpair name="ip" value="192.0.2.101" id="fence_alice-instance_attributes-ip"/>
          <nvpair name="username" value="operator" id="fence_alice-instance_attributes-username"/>
          <nvpair name="privlvl" value="operator" id="fence_alice-instance_attributes-privlvl"/>
          <nvpair name="password_script" value="/etc/mailha/bmc-password" id="fence_alice-instance_attributes-password_script"/>
          <nvpair name="node" value="alice" id="fence_alice-instance_attributes-node"/>
          <nvpair name="pcmk_host_list" value="alice" id="fence_alice-instance_attributes-pcmk_host_list"/>
          <nvpair name="race_delay" value="8s" id="fence_alice-instance_attributes-race_delay"/>
        </instance_attributes>
        <meta_attributes id="fence_alice-meta_attributes">
          <nvpair name="migration-threshold" value="INFINITY" id="fence_alice-meta_attributes-migration-threshold"/>
          <nvpair name="failure-timeout" value="2min" id="fence_alice-meta_attributes-failure-timeout"/>
        </meta_attributes>
        <operations>
          <op name="start" interval="0s" timeout="60s" id="fence_alice-start-0s"/>
          <op name="monitor" interval="120s" timeout="60s" id="fence_alice-monitor-120s"/>
        </operations>
      </primitive>
      <primitive id="postfix" class="ocf" provider="mailha" type="postfix">
        <!--# == Postfix, which takes letters for Dovecot ==-->
        <!--# queue_dir   on a disk of the group: letters that wait go out from the other node after a failover.-->
        <!--# It is no member of the group, and Optional is the order: a restart of Dovecot does not restart it, and letters-->
        <!--# wait in the queue. crmsh warns that dovecot_ip is grouped: that is meant.-->
        <instance_attributes id="postfix-instance_attributes">
          <nvpair name="queue_dir" value="/srv/dovecot/postfix" id="postfix-instance_attributes-queue_dir"/>
        </instance_attributes>
        <operations>
          <op name="start" interval="0s" timeout="180s" id="postfix-start-0s"/>
          <op name="stop" interval="0s" timeout="120s" id="postfix-stop-0s"/>
          <op name="monitor" interval="6s" timeout="60s" id="postfix-monitor-6s"/>
          <op name="monitor" interval="24s" timeout="60s" id="postfix-monitor-24s">
            <instance_attributes id="postfix-monitor-24s-instance_attributes">
              <nvpair name="OCF_CHECK_LEVEL" value="10" id="postfix-monitor-24s-instance_attributes-OCF_CHECK_LEVEL"/>
            </instance_attributes>
          </op>
        </operations>
      </primitive>
      <group id="dovecot">
        <primitive id="dovecot_guard" class="ocf" provider="mailha" type="fencing-guard">
          <!--# == Dovecot ==-->
          <!--# The guard stands first: nothing is mounted where no fence device could take the other node away.-->
          <operations>
            <op name="start" interval="0s" timeout="60s" id="dovecot_guard-start-0s"/>
            <op name="stop" interval="0s" timeout="20s" id="dovecot_guard-stop-0s"/>
            <op name="monitor" interval="30s" timeout="20s" id="dovecot_guard-monitor-30s"/>
          </operations>
        </primitive>
        <primitive id="dovecot_disk" class="ocf" provider="heartbeat" type="Filesystem">
          <!--# One disk, for the mail and for Postfix's queue.-->
          <instance_attributes id="dovecot_disk-instance_attributes">
            <nvpair name="device" value="/dev/san-dovecot" id="dovecot_disk-instance_attributes-device"/>
            <nvpair name="directory" value="/srv/dovecot" id="dovecot_disk-instance_attributes-directory"/>
            <nvpair name="fstype" value="ext4" id="dovecot_disk-instance_attributes-fstype"/>
            <nvpair name="options" value="noatime" id="dovecot_disk-instance_attributes-options"/>
          </instance_attributes>
          <operations>
            <op name="start" interval="0s" timeout="60s" id="dovecot_disk-start-0s"/>
            <op name="stop" interval="0s" timeout="60s" id="dovecot_disk-stop-0s"/>
            <op name="monitor" interval="20s" timeout="40s" id="dovecot_disk-monitor-20s"/>
          </operations>
        </primitive>
        <primitive id="dovecot_var_vmail" class="ocf" provider="heartbeat" type="Filesystem">
          <!--# The directory in which Dovecot has the mail. Below the mount it belongs to root on both nodes: without the-->
          <!--# disk Dovecot then puts letters off, and does not store them on the node's own disk.-->
          <instance_attributes id="dovecot_var_vmail-instance_attributes">
            <nvpair name="device" value="/srv/dovecot/var/vmail" id="dovecot_var_vmail-instance_attributes-device"/>
            <nvpair name="directory" value="/var/vmail" id="dovecot_var_vmail-instance_attributes-directory"/>
            <nvpair name="fstype" value="none" id="dovecot_var_vmail-instance_attributes-fstype"/>
            <nvpair name="options" value="bind" id="dovecot_var_vmail-instance_attributes-options"/>
          </instance_attributes>
          <operations>
            <op name="start" interval="0s" timeout="60s" id="dovecot_var_vmail-start-0s"/>
            <op name="stop" interval="0s" timeout="60s" id="dovecot_var_vmail-stop-0s"/>
            <op name="monitor" interval="300s" timeout="40s" id="dovecot_var_vmail-monitor-300s"/>
          </operations>
        </primitive>
        <primitive id="dovecot_ip" class="ocf" provider="heartbeat" type="IPaddr2">
          <!--# The address comes before Dovecot, so that it stays while only Dovecot is restarted: Postfix goes on taking letters.-->
          <instance_attributes id="dovecot_ip-instance_attributes">
            <nvpair name="ip" value="198.51.100.100" id="dovecot_ip-instance_attributes-ip"/>
            <nvpair name="cidr_netmask" value="24" id="dovecot_ip-instance_attributes-cidr_netmask"/>
            <nvpair name="nic" value="eth0" id="dovecot_ip-instance_attributes-nic"/>
          </instance_attributes>
          <operations>
            <op name="start" interval="0s" timeout="20s" id="dovecot_ip-start-0s"/>
            <op name="stop" interval="0s" timeout="20s" id="dovecot_ip-stop-0s"/>
            <op name="monitor" interval="10s" timeout="20s" id="dovecot_ip-monitor-10s"/>
          </operations>
        </primitive>
        <primitive id="dovecot_imapd" class="ocf" provider="mailha" type="dovecot">
          <!--# The distribution's dovecot.service. A start succeeds when Dovecot knows its users: else Postfix would return-->
          <!--# letters to their senders.-->
          <meta_attributes id="dovecot_imapd-meta_attributes">
            <nvpair name="priority" value="1" id="dovecot_imapd-meta_attributes-priority"/>
          </meta_attributes>
          <operations>
            <op name="start" interval="0s" timeout="180s" id="dovecot_imapd-start-0s"/>
            <op name="stop" interval="0s" timeout="180s" id="dovecot_imapd-stop-0s"/>
            <op name="monitor" interval="6s" timeout="60s" id="dovecot_imapd-monitor-6s"/>
            <op name="monitor" interval="24s" timeout="60s" id="dovecot_imapd-monitor-24s">
              <instance_attributes id="dovecot_imapd-monitor-24s-instance_attributes">
                <nvpair name="OCF_CHECK_LEVEL" value="10" id="dovecot_imapd-monitor-24s-instance_attributes-OCF_CHECK_LEVEL"/>
              </instance_attributes>
            </op>
          </operations>
        </primitive>
      </group>
      <clone id="network_clone">
        <meta_attributes id="network_clone-meta_attributes">
          <nvpair name="interleave" value="true" id="network_clone-meta_attributes-interleave"/>
        </meta_attributes>
        <primitive id="network" class="ocf" provider="pacemaker" type="ping">
          <!--# == The mail's network: where it is dead, the mail moves away ==-->
          <instance_attributes id="network-instance_attributes">
            <nvpair name="host_list" value="198.51.100.1" id="network-instance_attributes-host_list"/>
            <nvpair name="attempts" value="2" id="network-instance_attributes-attempts"/>
            <nvpair name="timeout" value="2" id="network-instance_attributes-timeout"/>
            <nvpair name="dampen" value="20s" id="network-instance_attributes-dampen"/>
          </instance_attributes>
          <operations>
            <op name="start" interval="0s" timeout="60s" id="network-start-0s"/>
            <op name="stop" interval="0s" timeout="20s" on-fail="ignore" id="network-stop-0s"/>
            <op name="monitor" interval="4s" timeout="60s" id="network-monitor-4s"/>
          </operations>
        </primitive>
      </clone>
    </resources>
    <constraints>
      <rsc_location id="fence_bob_not_on_bob" rsc="fence_bob" score="-INFINITY" node="bob">
        <!--# A node cannot report its own death.-->
      </rsc_location>
      <rsc_location id="fence_alice_not_on_alice" rsc="fence_alice" score="-INFINITY" node="alice"/>
      <rsc_colocation id="postfix_with_address" score="INFINITY" rsc="postfix" with-rsc="dovecot_ip"/>
      <rsc_order id="postfix_after_address" kind="Mandatory" first="dovecot_ip" then="postfix"/>
      <rsc_order id="postfix_after_dovecot" kind="Optional" first="dovecot_imapd" then="postfix"/>
      <rsc_location id="dovecot_prefers_bob" rsc="dovecot" score="50" node="bob">
        <!--# Where it starts when both nodes are free; far below the stickiness, so nothing moves back by itself.-->
      </rsc_location>
      <rsc_location id="dovecot_reachable" rsc="dovecot">
        <rule score="10000" boolean-op="or" id="dovecot_reachable-rule">
          <expression operation="not_defined" attribute="pingd" id="dovecot_reachable-rule-expression"/>
          <expression operation="gt" attribute="pingd" value="0" id="dovecot_reachable-rule-expression-0"/>
        </rule>
      </rsc_location>
    </constraints>
    <rsc_defaults>
      <meta_attributes id="rsc-options">
        <nvpair name="resource-stickiness" value="200" id="rsc-options-resource-stickiness"/>
        <nvpair name="migration-threshold" value="3" id="rsc-options-migration-threshold"/>
        <nvpair name="failure-timeout" value="10min" id="rsc-options-failure-timeout"/>
        <nvpair name="multiple-active" value="stop_unexpected" id="rsc-options-multiple-active"/>
      </meta_attributes>
    </rsc_defaults>
  </configuration>
  <status>
    <node_state id="1" uname="alice" in_ccm="true" crmd="online" crm-debug-origin="do_update_resource" join="member" expected="member">
      <transient_attributes id="1">
        <instance_attributes id="status-1">
          <nvpair id="status-1-.feature-set" name="#feature-set" value="3.16.1"/>
        </instance_attributes>
      </transient_attributes>
      <lrm id="1">
        <lrm_resources>
          <lrm_resource id="dovecot_guard" type="fencing-guard" class="ocf" provider="mailha">
            <lrm_rsc_op id="dovecot_guard_last_0" operation_key="dovecot_guard_monitor_0" operation="monitor" crm-debug-origin="build_active_RAs" crm_feature_set="3.16.1" transition-key="4:0:7:75191c2d-29f1-499f-8c21-72933e6bdced" transition-magic="0:7;4:0:7:75191c2d-29f1-499f-8c21-72933e6bdced" exit-reason="" on_node="alice" call-id="16" rc-code="7" op-status="0" interval="0" last-rc-change="1798262039" exec-time="96" queue-time="0" op-digest="f2317cad3d54cec5d7d7aa7d0bf35cf8" op-force-restart="" op-restart-digest="f2317cad3d54cec5d7d7aa7d0bf35cf8"/>
          </lrm_resource>
          <lrm_resource id="dovecot_var_vmail" type="Filesystem" class="ocf" provider="heartbeat">
            <lrm_rsc_op id="dovecot_var_vmail_last_0" operation_key="dovecot_var_vmail_monitor_0" operation="monitor" crm-debug-origin="build_active_RAs" crm_feature_set="3.16.1" transition-key="6:0:7:75191c2d-29f1-499f-8c21-72933e6bdced" transition-magic="0:7;6:0:7:75191c2d-29f1-499f-8c21-72933e6bdced" exit-reason="" on_node="alice" call-id="25" rc-code="7" op-status="0" interval="0" last-rc-change="1798262039" exec-time="151" queue-time="2" op-digest="a507b65c45f23f78cbe4a2682147b377"/>
          </lrm_resource>
          <lrm_resource id="dovecot_ip" type="IPaddr2" class="ocf" provider="heartbeat">
            <lrm_rsc_op id="dovecot_ip_last_0" operation_key="dovecot_ip_monitor_0" operation="monitor" crm-debug-origin="build_active_RAs" crm_feature_set="3.16.1" transition-key="7:0:7:75191c2d-29f1-499f-8c21-72933e6bdced" transition-magic="0:7;7:0:7:75191c2d-29f1-499f-8c21-72933e6bdced" exit-reason="" on_node="alice" call-id="29" rc-code="7" op-status="0" interval="0" last-rc-change="1798262039" exec-time="81" queue-time="0" op-digest="bce53bdc23d79038e0d8599eb656a4d6"/>
          </lrm_resource>
          <lrm_resource id="fence_bob" type="fence_ipmi" class="stonith">
            <lrm_rsc_op id="fence_bob_last_0" operation_key="fence_bob_start_0" operation="start" crm-debug-origin="do_update_resource" crm_feature_set="3.16.1" transition-key="10:1:0:75191c2d-29f1-499f-8c21-72933e6bdced" transition-magic="0:0;10:1:0:75191c2d-29f1-499f-8c21-72933e6bdced" exit-reason="" on_node="alice" call-id="39" rc-code="0" op-status="0" interval="0" last-rc-change="1798262084" exec-time="147" queue-time="0" op-digest="c2bf23707c4e6387c2d6a65c41577b92" op-secure-params="  passwd password  " op-secure-digest="c2bf23707c4e6387c2d6a65c41577b92"/>
            <lrm_rsc_op id="fence_bob_monitor_120000" operation_key="fence_bob_monitor_120000" operation="monitor" crm-debug-origin="do_update_resource" crm_feature_set="3.16.1" transition-key="11:1:0:75191c2d-29f1-499f-8c21-72933e6bdced" transition-magic="0:0;11:1:0:75191c2d-29f1-499f-8c21-72933e6bdced" exit-reason="" on_node="alice" call-id="40" rc-code="0" op-status="0" interval="120000" last-rc-change="1798262084" exec-time="173" queue-time="0" op-digest="7cb40c5ae4185db851dcd31e5de9eea3" op-secure-params="  passwd password  " op-secure-digest="7cb40c5ae4185db851dcd31e5de9eea3"/>
          </lrm_resource>
          <lrm_resource id="dovecot_imapd" type="dovecot" class="ocf" provider="mailha">
            <lrm_rsc_op id="dovecot_imapd_last_0" operation_key="dovecot_imapd_monitor_0" operation="monitor" crm-debug-origin="build_active_RAs" crm_feature_set="3.16.1" transition-key="8:0:7:75191c2d-29f1-499f-8c21-72933e6bdced" transition-magic="0:7;8:0:7:75191c2d-29f1-499f-8c21-72933e6bdced" exit-reason="" on_node="alice" call-id="38" rc-code="7" op-status="0" interval="0" last-rc-change="1798262039" exec-time="98" queue-time="0" op-digest="f2317cad3d54cec5d7d7aa7d0bf35cf8" op-force-restart="" op-restart-digest="f2317cad3d54cec5d7d7aa7d0bf35cf8"/>
          </lrm_resource>
          <lrm_resource id="postfix" type="postfix" class="ocf" provider="mailha">
            <lrm_rsc_op id="postfix_last_0" operation_key="postfix_monitor_0" operation="monitor" crm-debug-origin="build_active_RAs" crm_feature_set="3.16.1" transition-key="3:0:7:75191c2d-29f1-499f-8c21-72933e6bdced" transition-magic="0:7;3:0:7:75191c2d-29f1-499f-8c21-72933e6bdced" exit-reason="" on_node="alice" call-id="17" rc-code="7" op-status="0" interval="0" last-rc-change="1798262039" exec-time="329" queue-time="0" op-digest="46ff9c4026709ea4e1438002de22724f" op-force-restart="  queue_dir  " op-restart-digest="46ff9c4026709ea4e1438002de22724f"/>
          </lrm_resource>
          <lrm_resource id="fence_alice" type="fence_ipmi" class="stonith">
            <lrm_rsc_op id="fence_alice_last_0" operation_key="fence_alice_monitor_0" operation="monitor" crm-debug-origin="build_active_RAs" crm_feature_set="3.16.1" transition-key="2:0:7:75191c2d-29f1-499f-8c21-72933e6bdced" transition-magic="0:7;2:0:7:75191c2d-29f1-499f-8c21-72933e6bdced" exit-reason="" on_node="alice" call-id="9" rc-code="7" op-status="0" interval="0" last-rc-change="1798262038" exec-time="0" queue-time="0" op-digest="8142f8886b32963f3710f47f0479031e" op-secure-params="  passwd password  " op-secure-digest="8142f8886b32963f3710f47f0479031e"/>
          </lrm_resource>
          <lrm_resource id="dovecot_disk" type="Filesystem" class="ocf" provider="heartbeat">
            <lrm_rsc_op id="dovecot_disk_last_0" operation_key="dovecot_disk_monitor_0" operation="monitor" crm-debug-origin="build_active_RAs" crm_feature_set="3.16.1" transition-key="5:0:7:75191c2d-29f1-499f-8c21-72933e6bdced" transition-magic="0:7;5:0:7:75191c2d-29f1-499f-8c21-72933e6bdced" exit-reason="" on_node="alice" call-id="21" rc-code="7" op-status="0" interval="0" last-rc-change="1798262039" exec-time="241" queue-time="0" op-digest="85bbc1e78698c4175f9427c12e21acfe"/>
          </lrm_resource>
          <lrm_resource id="network" type="ping" class="ocf" provider="pacemaker">
            <lrm_rsc_op id="network_last_0" operation_key="network_start_0" operation="start" crm-debug-origin="do_update_resource" crm_feature_set="3.16.1" transition-key="32:1:0:75191c2d-29f1-499f-8c21-72933e6bdced" transition-magic="0:0;32:1:0:75191c2d-29f1-499f-8c21-72933e6bdced" exit-reason="" on_node="alice" call-id="41" rc-code="0" op-status="0" interval="0" last-rc-change="1798262091" exec-time="1054" queue-time="0" op-digest="d47103ee19958be5e3d51fc1913b5427" op-force-restart="  use_fping failure_score options host_list multiplier name pidfile  " op-restart-digest="a4d22967e65748303721c938d097026e"/>
            <lrm_rsc_op id="network_monitor_4000" operation_key="network_monitor_4000" operation="monitor" crm-debug-origin="do_update_resource" crm_feature_set="3.16.1" transition-key="33:1:0:75191c2d-29f1-499f-8c21-72933e6bdced" transition-magic="0:0;33:1:0:75191c2d-29f1-499f-8c21-72933e6bdced" exit-reason="" on_node="alice" call-id="42" rc-code="0" op-status="0" interval="4000" last-rc-change="1798262092" exec-time="1082" queue-time="0" op-digest="973e42cf3317bddd5b8ad13757fd6fcc"/>
          </lrm_resource>
        </lrm_resources>
      </lrm>
    </node_state>
    <node_state id="2" uname="bob" crmd="online" crm-debug-origin="do_update_resource" in_ccm="true" join="member" expected="member">
      <transient_attributes id="2">
        <instance_attributes id="status-2">
          <nvpair id="status-2-.feature-set" name="#feature-set" value="3.16.1"/>
        </instance_attributes>
      </transient_attributes>
      <lrm id="2">
        <lrm_resources>
          <lrm_resource id="fence_bob" type="fence_ipmi" class="stonith">
            <lrm_rsc_op id="fence_bob_last_0" operation_key="fence_bob_monitor_0" operation="monitor" crm-debug-origin="do_update_resource" crm_feature_set="3.16.1" transition-key="1:1:7:75191c2d-29f1-499f-8c21-72933e6bdced" transition-magic="0:7;1:1:7:75191c2d-29f1-499f-8c21-72933e6bdced" exit-reason="" on_node="bob" call-id="5" rc-code="7" op-status="0" interval="0" last-rc-change="1798262084" exec-time="8" queue-time="0" op-digest="c2bf23707c4e6387c2d6a65c41577b92" op-secure-params="  passwd password  " op-secure-digest="c2bf23707c4e6387c2d6a65c41577b92"/>
          </lrm_resource>
          <lrm_resource id="fence_alice" type="fence_ipmi" class="stonith">
            <lrm_rsc_op id="fence_alice_last_0" operation_key="fence_alice_start_0" operation="start" crm-debug-origin="do_update_resource" crm_feature_set="3.16.1" transition-key="12:1:0:75191c2d-29f1-499f-8c21-72933e6bdced" transition-magic="0:0;12:1:0:75191c2d-29f1-499f-8c21-72933e6bdced" exit-reason="" on_node="bob" call-id="10" rc-code="0" op-status="0" interval="0" last-rc-change="1798262084" exec-time="236" queue-time="0" op-digest="8142f8886b32963f3710f47f0479031e" op-secure-params="  passwd password  " op-secure-digest="8142f8886b32963f3710f47f0479031e"/>
            <lrm_rsc_op id="fence_alice_monitor_120000" operation_key="fence_alice_monitor_120000" operation="monitor" crm-debug-origin="do_update_resource" crm_feature_set="3.16.1" transition-key="13:1:0:75191c2d-29f1-499f-8c21-72933e6bdced" transition-magic="0:0;13:1:0:75191c2d-29f1-499f-8c21-72933e6bdced" exit-reason="" on_node="bob" call-id="11" rc-code="0" op-status="0" interval="120000" last-rc-change="1798262084" exec-time="161" queue-time="0" op-digest="81ce31c0288b232f3abe68945472955c" op-secure-params="  passwd password  " op-secure-digest="81ce31c0288b232f3abe68945472955c"/>
          </lrm_resource>
          <lrm_resource id="postfix" type="postfix" class="ocf" provider="mailha">
            <lrm_rsc_op id="postfix_last_0" operation_key="postfix_start_0" operation="start" crm-debug-origin="do_update_resource" crm_feature_set="3.16.1" transition-key="14:1:0:75191c2d-29f1-499f-8c21-72933e6bdced" transition-magic="0:0;14:1:0:75191c2d-29f1-499f-8c21-72933e6bdced" exit-reason="" on_node="bob" call-id="45" rc-code="0" op-status="0" interval="0" last-rc-change="1798262087" exec-time="2453" queue-time="0" op-digest="46ff9c4026709ea4e1438002de22724f" op-force-restart="  queue_dir  " op-restart-digest="46ff9c4026709ea4e1438002de22724f"/>
            <lrm_rsc_op id="postfix_monitor_24000" operation_key="postfix_monitor_24000" operation="monitor" crm-debug-origin="do_update_resource" crm_feature_set="3.16.1" transition-key="16:1:0:75191c2d-29f1-499f-8c21-72933e6bdced" transition-magic="0:0;16:1:0:75191c2d-29f1-499f-8c21-72933e6bdced" exit-reason="" on_node="bob" call-id="46" rc-code="0" op-status="0" interval="24000" last-rc-change="1798262090" exec-time="89" queue-time="0" op-digest="a3c0dd1376a666aa26a141c13dbdd25a"/>
            <lrm_rsc_op id="postfix_monitor_6000" operation_key="postfix_monitor_6000" operation="monitor" crm-debug-origin="do_update_resource" crm_feature_set="3.16.1" transition-key="15:1:0:75191c2d-29f1-499f-8c21-72933e6bdced" transition-magic="0:0;15:1:0:75191c2d-29f1-499f-8c21-72933e6bdced" exit-reason="" on_node="bob" call-id="47" rc-code="0" op-status="0" interval="6000" last-rc-change="1798262090" exec-time="109" queue-time="0" op-digest="f3752597def75280e9423011c4217885"/>
          </lrm_resource>
          <lrm_resource id="dovecot_guard" type="fencing-guard" class="ocf" provider="mailha">
            <lrm_rsc_op id="dovecot_guard_last_0" operation_key="dovecot_guard_start_0" operation="start" crm-debug-origin="do_update_resource" crm_feature_set="3.16.1" transition-key="17:1:0:75191c2d-29f1-499f-8c21-72933e6bdced" transition-magic="0:0;17:1:0:75191c2d-29f1-499f-8c21-72933e6bdced" exit-reason="" on_node="bob" call-id="20" rc-code="0" op-status="0" interval="0" last-rc-change="1798262085" exec-time="111" queue-time="0" op-digest="f2317cad3d54cec5d7d7aa7d0bf35cf8" op-force-restart="" op-restart-digest="f2317cad3d54cec5d7d7aa7d0bf35cf8"/>
            <lrm_rsc_op id="dovecot_guard_monitor_30000" operation_key="dovecot_guard_monitor_30000" operation="monitor" crm-debug-origin="do_update_resource" crm_feature_set="3.16.1" transition-key="18:1:0:75191c2d-29f1-499f-8c21-72933e6bdced" transition-magic="0:0;18:1:0:75191c2d-29f1-499f-8c21-72933e6bdced" exit-reason="" on_node="bob" call-id="21" rc-code="0" op-status="0" interval="30000" last-rc-change="1798262085" exec-time="176" queue-time="0" op-digest="4811cef7f7f94e3a35a70be7916cb2fd"/>
          </lrm_resource>
          <lrm_resource id="dovecot_disk" type="Filesystem" class="ocf" provider="heartbeat">
            <lrm_rsc_op id="dovecot_disk_last_0" operation_key="dovecot_disk_start_0" operation="start" crm-debug-origin="do_update_resource" crm_feature_set="3.16.1" transition-key="19:1:0:75191c2d-29f1-499f-8c21-72933e6bdced" transition-magic="0:0;19:1:0:75191c2d-29f1-499f-8c21-72933e6bdced" exit-reason="" on_node="bob" call-id="26" rc-code="0" op-status="0" interval="0" last-rc-change="1798262086" exec-time="175" queue-time="0" op-digest="85bbc1e78698c4175f9427c12e21acfe"/>
            <lrm_rsc_op id="dovecot_disk_monitor_20000" operation_key="dovecot_disk_monitor_20000" operation="monitor" crm-debug-origin="do_update_resource" crm_feature_set="3.16.1" transition-key="20:1:0:75191c2d-29f1-499f-8c21-72933e6bdced" transition-magic="0:0;20:1:0:75191c2d-29f1-499f-8c21-72933e6bdced" exit-reason="" on_node="bob" call-id="27" rc-code="0" op-status="0" interval="20000" last-rc-change="1798262086" exec-time="106" queue-time="0" op-digest="472775bf9b130ead0f8c35ca52d0a2bb"/>
          </lrm_resource>
          <lrm_resource id="dovecot_var_vmail" type="Filesystem" class="ocf" provider="heartbeat">
            <lrm_rsc_op id="dovecot_var_vmail_last_0" operation_key="dovecot_var_vmail_start_0" operation="start" crm-debug-origin="do_update_resource" crm_feature_set="3.16.1" transition-key="21:1:0:75191c2d-29f1-499f-8c21-72933e6bdced" transition-magic="0:0;21:1:0:75191c2d-29f1-499f-8c21-72933e6bdced" exit-reason="" on_node="bob" call-id="32" rc-code="0" op-status="0" interval="0" last-rc-change="1798262086" exec-time="83" queue-time="0" op-digest="a507b65c45f23f78cbe4a2682147b377"/>
            <lrm_rsc_op id="dovecot_var_vmail_monitor_300000" operation_key="dovecot_var_vmail_monitor_300000" operation="monitor" crm-debug-origin="do_update_resource" crm_feature_set="3.16.1" transition-key="22:1:0:75191c2d-29f1-499f-8c21-72933e6bdced" transition-magic="0:0;22:1:0:75191c2d-29f1-499f-8c21-72933e6bdced" exit-reason="" on_node="bob" call-id="33" rc-code="0" op-status="0" interval="300000" last-rc-change="1798262086" exec-time="59" queue-time="0" op-digest="7f8a060cb858ffab6061ca813d9ea330"/>
          </lrm_resource>
          <lrm_resource id="dovecot_ip" type="IPaddr2" class="ocf" provider="heartbeat">
            <lrm_rsc_op id="dovecot_ip_last_0" operation_key="dovecot_ip_start_0" operation="start" crm-debug-origin="do_update_resource" crm_feature_set="3.16.1" transition-key="23:1:0:75191c2d-29f1-499f-8c21-72933e6bdced" transition-magic="0:0;23:1:0:75191c2d-29f1-499f-8c21-72933e6bdced" exit-reason="" on_node="bob" call-id="38" rc-code="0" op-status="0" interval="0" last-rc-change="1798262086" exec-time="107" queue-time="0" op-digest="bce53bdc23d79038e0d8599eb656a4d6"/>
            <lrm_rsc_op id="dovecot_ip_monitor_10000" operation_key="dovecot_ip_monitor_10000" operation="monitor" crm-debug-origin="do_update_resource" crm_feature_set="3.16.1" transition-key="24:1:0:75191c2d-29f1-499f-8c21-72933e6bdced" transition-magic="0:0;24:1:0:75191c2d-29f1-499f-8c21-72933e6bdced" exit-reason="" on_node="bob" call-id="39" rc-code="0" op-status="0" interval="10000" last-rc-change="1798262086" exec-time="57" queue-time="0" op-digest="10f7456d4bece1a14db28f6d72b54e33"/>
          </lrm_resource>
          <lrm_resource id="dovecot_imapd" type="dovecot" class="ocf" provider="mailha">
            <lrm_rsc_op id="dovecot_imapd_last_0" operation_key="dovecot_imapd_start_0" operation="start" crm-debug-origin="do_update_resource" crm_feature_set="3.16.1" transition-key="25:1:0:75191c2d-29f1-499f-8c21-72933e6bdced" transition-magic="0:0;25:1:0:75191c2d-29f1-499f-8c21-72933e6bdced" exit-reason="" on_node="bob" call-id="44" rc-code="0" op-status="0" interval="0" last-rc-change="1798262087" exec-time="643" queue-time="0" op-digest="f2317cad3d54cec5d7d7aa7d0bf35cf8" op-force-restart="" op-restart-digest="f2317cad3d54cec5d7d7aa7d0bf35cf8"/>
            <lrm_rsc_op id="dovecot_imapd_monitor_24000" operation_key="dovecot_imapd_monitor_24000" operation="monitor" crm-debug-origin="do_update_resource" crm_feature_set="3.16.1" transition-key="27:1:0:75191c2d-29f1-499f-8c21-72933e6bdced" transition-magic="0:0;27:1:0:75191c2d-29f1-499f-8c21-72933e6bdced" exit-reason="" on_node="bob" call-id="48" rc-code="0" op-status="0" interval="24000" last-rc-change="1798262090" exec-time="264" queue-time="0" op-digest="24b85dce141f21b3b82d313263d75429"/>
            <lrm_rsc_op id="dovecot_imapd_monitor_6000" operation_key="dovecot_imapd_monitor_6000" operation="monitor" crm-debug-origin="do_update_resource" crm_feature_set="3.16.1" transition-key="26:1:0:75191c2d-29f1-499f-8c21-72933e6bdced" transition-magic="0:0;26:1:0:75191c2d-29f1-499f-8c21-72933e6bdced" exit-reason="" on_node="bob" call-id="49" rc-code="0" op-status="0" interval="6000" last-rc-change="1798262090" exec-time="89" queue-time="0" op-digest="873ed4f07792aa8ff18f3254244675ea"/>
          </lrm_resource>
          <lrm_resource id="network" type="ping" class="ocf" provider="pacemaker">
            <lrm_rsc_op id="network_last_0" operation_key="network_start_0" operation="start" crm-debug-origin="do_update_resource" crm_feature_set="3.16.1" transition-key="34:1:0:75191c2d-29f1-499f-8c21-72933e6bdced" transition-magic="0:0;34:1:0:75191c2d-29f1-499f-8c21-72933e6bdced" exit-reason="" on_node="bob" call-id="55" rc-code="0" op-status="0" interval="0" last-rc-change="1798262093" exec-time="1081" queue-time="0" op-digest="d47103ee19958be5e3d51fc1913b5427" op-force-restart="  use_fping failure_score options host_list multiplier name pidfile  " op-restart-digest="a4d22967e65748303721c938d097026e"/>
            <lrm_rsc_op id="network_monitor_4000" operation_key="network_monitor_4000" operation="monitor" crm-debug-origin="do_update_resource" crm_feature_set="3.16.1" transition-key="35:1:0:75191c2d-29f1-499f-8c21-72933e6bdced" transition-magic="0:0;35:1:0:75191c2d-29f1-499f-8c21-72933e6bdced" exit-reason="" on_node="bob" call-id="56" rc-code="0" op-status="0" interval="4000" last-rc-change="1798262094" exec-time="1075" queue-time="0" op-digest="973e42cf3317bddd5b8ad13757fd6fcc"/>
          </lrm_resource>
        </lrm_resources>
      </lrm>
    </node_state>
  </status>
</cib>
