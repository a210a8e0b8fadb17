<configuration>
  <crm_config>
    <cluster_property_set id="cib-bootstrap-options">
      <nvpair id="cib-bootstrap-options-stonith-enabled" name="stonith-enabled" value="true"/>
      <nvpair id="cib-bootstrap-options-stonith-timeout" name="stonith-timeout" value="120s"/>
      <nvpair id="cib-bootstrap-options-priority-fencing-delay" name="priority-fencing-delay" value="8s"/>
    </cluster_property_set>
  </crm_config>
  <resources>
    <primitive id="fence_bob" class="stonith" type="fence_ipmi">
      <instance_attributes id="fence_bob-instance_attributes">
        <nvpair id="fence_bob-instance_attributes-ip" name="ip" value="192.0.2.125"/>
        <nvpair id="fence_bob-instance_attributes-node" name="node" value="bob"/>
        <nvpair id="fence_bob-instance_attributes-username" name="username" value="fencing"/>
        <nvpair id="fence_bob-instance_attributes-password_script" name="password_script" value="/etc/mailha/bmc-password"/>
        <nvpair id="fence_bob-instance_attributes-pcmk_host_list" name="pcmk_host_list" value="bob"/>
      </instance_attributes>
      <meta_attributes id="fence_bob-meta_attributes">
        <nvpair id="fence_bob-meta_attributes-migration-threshold" name="migration-threshold" value="INFINITY"/>
        <nvpair id="fence_bob-meta_attributes-failure-timeout" name="failure-timeout" value="2min"/>
      </meta_attributes>
      <operations>
        <op id="fence_bob-start-0s" name="start" interval="0s" timeout="60s"/>
        <op id="fence_bob-monitor-120s" name="monitor" interval="120s" timeout="60s"/>
      </operations>
    </primitive>
    <primitive id="fence_alice" class="stonith" type="fence_apc">
      <instance_attributes id="fence_alice-instance_attributes">
        <nvpair id="fence_alice-instance_attributes-ip" name="ip" value="192.0.2.31"/>
        <nvpair id="fence_alice-instance_attributes-ssh" name="ssh" value="1"/>
        <nvpair id="fence_alice-instance_attributes-username" name="username" value="fencing"/>
        <nvpair id="fence_alice-instance_attributes-password_script" name="password_script" value="/etc/mailha/bmc-password"/>
        <nvpair id="fence_alice-instance_attributes-pcmk_host_map" name="pcmk_host_map" value="alice:3"/>
        <nvpair id="fence_alice-instance_attributes-pcmk_delay_base" name="pcmk_delay_base" value="3s"/>
      </instance_attributes>
      <meta_attributes id="fence_alice-meta_attributes">
        <nvpair id="fence_alice-meta_attributes-migration-threshold" name="migration-threshold" value="INFINITY"/>
        <nvpair id="fence_alice-meta_attributes-failure-timeout" name="failure-timeout" value="2min"/>
      </meta_attributes>
      <operations>
        <op id="fence_alice-start-0s" name="start" interval="0s" timeout="60s"/>
        <op id="fence_alice-monitor-120s" name="monitor" interval="120s" timeout="60s"/>
      </operations>
    </primitive>
    <primitive id="fence_alice_2" class="stonith" type="fence_apc">
      <instance_attributes id="fence_alice_2-instance_attributes">
        <nvpair id="fence_alice_2-instance_attributes-ip" name="ip" value="192.0.2.32"/>
        <nvpair id="fence_alice_2-instance_attributes-ssh" name="ssh" value="1"/>
        <nvpair id="fence_alice_2-instance_attributes-username" name="username" value="fencing"/>
        <nvpair id="fence_alice_2-instance_attributes-password_script" name="password_script" value="/etc/mailha/bmc-password"/>
        <nvpair id="fence_alice_2-instance_attributes-pcmk_host_map" name="pcmk_host_map" value="alice:3"/>
      </instance_attributes>
      <meta_attributes id="fence_alice_2-meta_attributes">
        <nvpair id="fence_alice_2-meta_attributes-migration-threshold" name="migration-threshold" value="INFINITY"/>
        <nvpair id="fence_alice_2-meta_attributes-failure-timeout" name="failure-timeout" value="2min"/>
      </meta_attributes>
      <operations>
        <op id="fence_alice_2-start-0s" name="start" interval="0s" timeout="60s"/>
        <op id="fence_alice_2-monitor-120s" name="monitor" interval="120s" timeout="60s"/>
      </operations>
    </primitive>
    <group id="kopano">
      <primitive id="kopano_guard" class="ocf" provider="mailha" type="fencing-guard">
        <operations>
          <op id="kopano_guard-start-0s" name="start" interval="0s" timeout="60s"/>
          <op id="kopano_guard-stop-0s" name="stop" interval="0s" timeout="20s"/>
          <op id="kopano_guard-monitor-30s" name="monitor" interval="30s" timeout="20s"/>
        </operations>
      </primitive>
      <primitive id="kopano0_disk" class="ocf" provider="heartbeat" type="Filesystem">
        <instance_attributes id="kopano0_disk-instance_attributes">
          <nvpair id="kopano0_disk-instance_attributes-device" name="device" value="/dev/drbd0"/>
          <nvpair id="kopano0_disk-instance_attributes-directory" name="directory" value="/var/lib/mailha-disk"/>
          <nvpair id="kopano0_disk-instance_attributes-fstype" name="fstype" value="ext4"/>
          <nvpair id="kopano0_disk-instance_attributes-options" name="options" value="noatime"/>
        </instance_attributes>
        <operations>
          <op id="kopano0_disk-start-0s" name="start" interval="0s" timeout="60s"/>
          <op id="kopano0_disk-stop-0s" name="stop" interval="0s" timeout="60s"/>
          <op id="kopano0_disk-monitor-20s" name="monitor" interval="20s" timeout="40s"/>
        </operations>
      </primitive>
      <primitive id="kopano1_disk" class="ocf" provider="heartbeat" type="Filesystem">
        <instance_attributes id="kopano1_disk-instance_attributes">
          <nvpair id="kopano1_disk-instance_attributes-device" name="device" value="/dev/drbd1"/>
          <nvpair id="kopano1_disk-instance_attributes-directory" name="directory" value="/var/lib/mailha-disk-2"/>
          <nvpair id="kopano1_disk-instance_attributes-fstype" name="fstype" value="ext4"/>
          <nvpair id="kopano1_disk-instance_attributes-options" name="options" value="noatime"/>
        </instance_attributes>
        <operations>
          <op id="kopano1_disk-start-0s" name="start" interval="0s" timeout="60s"/>
          <op id="kopano1_disk-stop-0s" name="stop" interval="0s" timeout="60s"/>
          <op id="kopano1_disk-monitor-20s" name="monitor" interval="20s" timeout="40s"/>
        </operations>
      </primitive>
      <primitive id="kopano_site_mounts" class="ocf" provider="mailha" type="site-mounts">
        <operations>
          <op id="kopano_site_mounts-start-0s" name="start" interval="0s" timeout="60s"/>
          <op id="kopano_site_mounts-stop-0s" name="stop" interval="0s" timeout="60s"/>
          <op id="kopano_site_mounts-monitor-30s" name="monitor" interval="30s" timeout="40s"/>
        </operations>
      </primitive>
      <primitive id="kopano_ip" class="ocf" provider="heartbeat" type="IPaddr2">
        <instance_attributes id="kopano_ip-instance_attributes">
          <nvpair id="kopano_ip-instance_attributes-cidr_netmask" name="cidr_netmask" value="24"/>
          <nvpair id="kopano_ip-instance_attributes-ip" name="ip" value="203.0.113.100"/>
          <nvpair id="kopano_ip-instance_attributes-check_link_status" name="check_link_status" value="false"/>
          <nvpair id="kopano_ip-instance_attributes-nic" name="nic" value="eth0"/>
        </instance_attributes>
        <operations>
          <op id="kopano_ip-start-0s" name="start" interval="0s" timeout="20s"/>
          <op id="kopano_ip-stop-0s" name="stop" interval="0s" timeout="20s"/>
          <op id="kopano_ip-monitor-10s" name="monitor" interval="10s" timeout="20s"/>
        </operations>
      </primitive>
      <primitive id="mysqld" class="ocf" provider="mailha" type="mariadb">
        <operations>
          <op id="mysqld-start-0s" name="start" interval="0s" timeout="900s"/>
          <op id="mysqld-stop-0s" name="stop" interval="0s" timeout="300s"/>
          <op id="mysqld-monitor-20s" name="monitor" interval="20s" timeout="100s"/>
        </operations>
      </primitive>
      <primitive id="kopano_site_services" class="ocf" provider="mailha" type="site-services">
        <instance_attributes id="kopano_site_services-instance_attributes">
          <nvpair id="kopano_site_services-instance_attributes-part" name="part" value="services"/>
        </instance_attributes>
        <operations>
          <op id="kopano_site_services-start-0s" name="start" interval="0s" timeout="180s"/>
          <op id="kopano_site_services-stop-0s" name="stop" interval="0s" timeout="180s"/>
          <op id="kopano_site_services-monitor-10s" name="monitor" interval="10s" timeout="60s" on-fail="ignore"/>
        </operations>
      </primitive>
      <primitive id="kopano_services" class="ocf" provider="mailha" type="kopano">
        <meta_attributes id="kopano_services-meta_attributes">
          <nvpair id="kopano_services-meta_attributes-priority" name="priority" value="1"/>
        </meta_attributes>
        <operations>
          <op id="kopano_services-start-0s" name="start" interval="0s" timeout="600s"/>
          <op id="kopano_services-stop-0s" name="stop" interval="0s" timeout="600s"/>
          <op id="kopano_services-monitor-30s" name="monitor" interval="30s" timeout="60s"/>
          <op id="kopano_services-monitor-120s" name="monitor" interval="120s" timeout="60s">
            <instance_attributes id="kopano_services-monitor-120s-instance_attributes">
              <nvpair id="kopano_services-monitor-120s-instance_attributes-OCF_CHECK_LEVEL" name="OCF_CHECK_LEVEL" value="10"/>
            </instance_attributes>
          </op>
        </operations>
      </primitive>
    </group>
    <primitive id="postfix" class="ocf" provider="mailha" type="postfix">
      <instance_attributes id="postfix-instance_attributes">
        <nvpair id="postfix-instance_attributes-queue_dir" name="queue_dir" value="/var/lib/mailha-disk/postfix"/>
      </instance_attributes>
      <operations>
        <op id="postfix-start-0s" name="start" interval="0s" timeout="180s"/>
        <op id="postfix-stop-0s" name="stop" interval="0s" timeout="120s"/>
        <op id="postfix-monitor-30s" name="monitor" interval="30s" timeout="60s"/>
        <op id="postfix-monitor-120s" name="monitor" interval="120s" timeout="60s">
          <instance_attributes id="postfix-monitor-120s-instance_attributes">
            <nvpair id="postfix-monitor-120s-instance_attributes-OCF_CHECK_LEVEL" name="OCF_CHECK_LEVEL" value="10"/>
          </instance_attributes>
        </op>
      </operations>
    </primitive>
    <primitive id="kopano_site_jobs" class="ocf" provider="mailha" type="site-services">
      <instance_attributes id="kopano_site_jobs-instance_attributes">
        <nvpair id="kopano_site_jobs-instance_attributes-part" name="part" value="jobs"/>
      </instance_attributes>
      <meta_attributes id="kopano_site_jobs-meta_attributes">
        <nvpair id="kopano_site_jobs-meta_attributes-critical" name="critical" value="false"/>
        <nvpair id="kopano_site_jobs-meta_attributes-migration-threshold" name="migration-threshold" value="INFINITY"/>
        <nvpair id="kopano_site_jobs-meta_attributes-failure-timeout" name="failure-timeout" value="2min"/>
      </meta_attributes>
      <operations>
        <op id="kopano_site_jobs-start-0s" name="start" interval="0s" timeout="180s"/>
        <op id="kopano_site_jobs-stop-0s" name="stop" interval="0s" timeout="180s"/>
        <op id="kopano_site_jobs-monitor-10s" name="monitor" interval="10s" timeout="60s"/>
      </operations>
    </primitive>
    <clone id="drbd_mail_clone">
      <meta_attributes id="drbd_mail_clone-meta_attributes">
        <nvpair id="drbd_mail_clone-meta_attributes-promotable" name="promotable" value="true"/>
        <nvpair id="drbd_mail_clone-meta_attributes-promoted-max" name="promoted-max" value="1"/>
        <nvpair id="drbd_mail_clone-meta_attributes-promoted-node-max" name="promoted-node-max" value="1"/>
        <nvpair id="drbd_mail_clone-meta_attributes-clone-max" name="clone-max" value="2"/>
        <nvpair id="drbd_mail_clone-meta_attributes-clone-node-max" name="clone-node-max" value="1"/>
        <nvpair id="drbd_mail_clone-meta_attributes-notify" name="notify" value="true"/>
        <nvpair id="drbd_mail_clone-meta_attributes-interleave" name="interleave" value="true"/>
      </meta_attributes>
      <primitive id="drbd_mail" class="ocf" provider="linbit" type="drbd">
        <instance_attributes id="drbd_mail-instance_attributes">
          <nvpair id="drbd_mail-instance_attributes-drbd_resource" name="drbd_resource" value="mail"/>
        </instance_attributes>
        <operations>
          <op id="drbd_mail-start-0s" name="start" interval="0s" timeout="240s"/>
          <op id="drbd_mail-promote-0s" name="promote" interval="0s" timeout="90s"/>
          <op id="drbd_mail-demote-0s" name="demote" interval="0s" timeout="90s"/>
          <op id="drbd_mail-stop-0s" name="stop" interval="0s" timeout="100s"/>
          <op id="drbd_mail-notify-0s" name="notify" interval="0s" timeout="90s"/>
          <op id="drbd_mail-monitor-29s" name="monitor" interval="29s" timeout="30s" role="Promoted"/>
          <op id="drbd_mail-monitor-31s" name="monitor" interval="31s" timeout="30s" role="Unpromoted"/>
        </operations>
      </primitive>
    </clone>
    <primitive id="drbd_guard" class="ocf" provider="mailha" type="fencing-guard">
      <operations>
        <op id="drbd_guard-start-0s" name="start" interval="0s" timeout="60s"/>
        <op id="drbd_guard-stop-0s" name="stop" interval="0s" timeout="20s"/>
        <op id="drbd_guard-monitor-30s" name="monitor" interval="30s" timeout="20s"/>
      </operations>
    </primitive>
    <primitive id="kopano_config" class="ocf" provider="mailha" type="config-sync">
      <instance_attributes id="kopano_config-instance_attributes">
        <nvpair id="kopano_config-instance_attributes-profile" name="profile" value="site"/>
        <nvpair id="kopano_config-instance_attributes-generation_dir" name="generation_dir" value="/var/lib/mailha-disk"/>
      </instance_attributes>
      <meta_attributes id="kopano_config-meta_attributes">
        <nvpair id="kopano_config-meta_attributes-critical" name="critical" value="false"/>
        <nvpair id="kopano_config-meta_attributes-migration-threshold" name="migration-threshold" value="INFINITY"/>
        <nvpair id="kopano_config-meta_attributes-failure-timeout" name="failure-timeout" value="2min"/>
      </meta_attributes>
      <operations>
        <op id="kopano_config-start-0s" name="start" interval="0s" timeout="60s"/>
        <op id="kopano_config-stop-0s" name="stop" interval="0s" timeout="40s" on-fail="ignore"/>
        <op id="kopano_config-monitor-30s" name="monitor" interval="30s" timeout="60s"/>
      </operations>
    </primitive>
    <primitive id="kopano_clients_hold" class="ocf" provider="mailha" type="clients">
      <instance_attributes id="kopano_clients_hold-instance_attributes">
        <nvpair id="kopano_clients_hold-instance_attributes-part" name="part" value="hold"/>
      </instance_attributes>
      <meta_attributes id="kopano_clients_hold-meta_attributes">
        <nvpair id="kopano_clients_hold-meta_attributes-critical" name="critical" value="false"/>
        <nvpair id="kopano_clients_hold-meta_attributes-migration-threshold" name="migration-threshold" value="INFINITY"/>
        <nvpair id="kopano_clients_hold-meta_attributes-failure-timeout" name="failure-timeout" value="2min"/>
      </meta_attributes>
      <operations>
        <op id="kopano_clients_hold-start-0s" name="start" interval="0s" timeout="40s"/>
        <op id="kopano_clients_hold-stop-0s" name="stop" interval="0s" timeout="40s" on-fail="ignore"/>
        <op id="kopano_clients_hold-monitor-300s" name="monitor" interval="300s" timeout="40s"/>
      </operations>
    </primitive>
    <primitive id="kopano_clients_wake" class="ocf" provider="mailha" type="clients">
      <instance_attributes id="kopano_clients_wake-instance_attributes">
        <nvpair id="kopano_clients_wake-instance_attributes-part" name="part" value="wake"/>
        <nvpair id="kopano_clients_wake-instance_attributes-directory" name="directory" value="/var/lib/mailha-disk"/>
      </instance_attributes>
      <meta_attributes id="kopano_clients_wake-meta_attributes">
        <nvpair id="kopano_clients_wake-meta_attributes-critical" name="critical" value="false"/>
        <nvpair id="kopano_clients_wake-meta_attributes-migration-threshold" name="migration-threshold" value="INFINITY"/>
        <nvpair id="kopano_clients_wake-meta_attributes-failure-timeout" name="failure-timeout" value="2min"/>
      </meta_attributes>
      <operations>
        <op id="kopano_clients_wake-start-0s" name="start" interval="0s" timeout="40s"/>
        <op id="kopano_clients_wake-stop-0s" name="stop" interval="0s" timeout="40s" on-fail="ignore"/>
        <op id="kopano_clients_wake-monitor-10s" name="monitor" interval="10s" timeout="40s"/>
      </operations>
    </primitive>
    <clone id="network_clone">
      <meta_attributes id="network_clone-meta_attributes">
        <nvpair id="network_clone-meta_attributes-interleave" name="interleave" value="true"/>
      </meta_attributes>
      <primitive id="network" class="ocf" provider="pacemaker" type="ping">
        <instance_attributes id="network-instance_attributes">
          <nvpair id="network-instance_attributes-host_list" name="host_list" value="203.0.113.1"/>
          <nvpair id="network-instance_attributes-attempts" name="attempts" value="2"/>
          <nvpair id="network-instance_attributes-timeout" name="timeout" value="2"/>
          <nvpair id="network-instance_attributes-dampen" name="dampen" value="20s"/>
        </instance_attributes>
        <operations>
          <op id="network-start-0s" name="start" interval="0s" timeout="60s"/>
          <op id="network-stop-0s" name="stop" interval="0s" timeout="20s" on-fail="ignore"/>
          <op id="network-monitor-10s" name="monitor" interval="10s" timeout="60s"/>
        </operations>
      </primitive>
    </clone>
  </resources>
  <constraints>
    <rsc_location id="fence_bob_not_on_bob" rsc="fence_bob" score="-INFINITY" node="bob"/>
    <rsc_location id="fence_alice_not_on_alice" rsc="fence_alice" score="-INFINITY" node="alice"/>
    <rsc_location id="fence_alice_2_not_on_alice" rsc="fence_alice_2" score="-INFINITY" node="alice"/>
    <rsc_location id="kopano_prefers_bob" rsc="kopano" score="50" node="bob"/>
    <rsc_colocation id="postfix_with_kopano_ip" score="INFINITY" rsc="postfix" with-rsc="kopano_ip"/>
    <rsc_order id="postfix_after_kopano_ip" kind="Mandatory" first="kopano_ip" then="postfix"/>
    <rsc_order id="postfix_after_kopano_services" kind="Optional" first="kopano_services" then="postfix" symmetrical="false"/>
    <rsc_order id="kopano_site_services_after_postfix" kind="Optional" first="postfix" then="kopano_site_services" first-action="stop" then-action="stop" symmetrical="false"/>
    <rsc_colocation id="kopano_site_jobs_with_kopano_site_mounts" score="INFINITY" rsc="kopano_site_jobs" with-rsc="kopano_site_mounts"/>
    <rsc_order id="kopano_site_jobs_after_kopano_site_mounts" kind="Mandatory" first="kopano_site_mounts" then="kopano_site_jobs"/>
    <rsc_order id="kopano_site_jobs_after_kopano_site_services" kind="Optional" first="kopano_site_services" then="kopano_site_jobs"/>
    <rsc_order id="kopano_site_jobs_after_kopano_services" kind="Optional" first="kopano_services" then="kopano_site_jobs"/>
    <rsc_order id="kopano_site_jobs_after_postfix" kind="Optional" first="postfix" then="kopano_site_jobs"/>
    <rsc_colocation id="drbd_guard_with_drbd_mail_clone" score="INFINITY" rsc="drbd_guard" with-rsc="drbd_mail_clone" with-rsc-role="Promoted"/>
    <rsc_colocation id="kopano_with_drbd_mail_clone" score="INFINITY" rsc="kopano" with-rsc="drbd_mail_clone" with-rsc-role="Promoted"/>
    <rsc_order id="drbd_mail_clone_after_drbd_guard" kind="Mandatory" first="drbd_guard" then="drbd_mail_clone" first-action="start" then-action="promote"/>
    <rsc_order id="kopano_after_drbd_mail_clone" kind="Mandatory" first="drbd_mail_clone" then="kopano" first-action="promote" then-action="start"/>
    <rsc_colocation id="kopano_config_with_kopano" score="INFINITY" rsc="kopano_config" with-rsc="kopano"/>
    <rsc_order id="kopano_config_after_kopano" kind="Mandatory" first="kopano" then="kopano_config"/>
    <rsc_order id="kopano_config_after_postfix" kind="Optional" first="postfix" then="kopano_config"/>
    <rsc_colocation id="kopano_clients_hold_with_kopano_ip" score="INFINITY" rsc="kopano_clients_hold" with-rsc="kopano_ip"/>
    <rsc_order id="kopano_ip_after_kopano_clients_hold" kind="Optional" first="kopano_clients_hold" then="kopano_ip" symmetrical="false"/>
    <rsc_order id="kopano_services_after_kopano_clients_hold" kind="Optional" first="kopano_clients_hold" then="kopano_services" first-action="stop" then-action="stop" symmetrical="false"/>
    <rsc_order id="postfix_after_kopano_clients_hold" kind="Optional" first="kopano_clients_hold" then="postfix" first-action="stop" then-action="stop" symmetrical="false"/>
    <rsc_order id="kopano_clients_hold_after_kopano_site_jobs" kind="Optional" first="kopano_site_jobs" then="kopano_clients_hold" first-action="stop" then-action="stop" symmetrical="false"/>
    <rsc_order id="kopano_site_jobs_after_kopano_clients_wake" kind="Optional" first="kopano_clients_wake" then="kopano_site_jobs" symmetrical="false"/>
    <rsc_order id="kopano_clients_hold_after_kopano_config" kind="Optional" first="kopano_config" then="kopano_clients_hold" first-action="stop" then-action="stop" symmetrical="false"/>
    <rsc_order id="kopano_config_after_kopano_clients_wake" kind="Optional" first="kopano_clients_wake" then="kopano_config" symmetrical="false"/>
    <rsc_colocation id="kopano_clients_wake_with_kopano_services" score="INFINITY" rsc="kopano_clients_wake" with-rsc="kopano_services"/>
    <rsc_order id="kopano_clients_wake_after_kopano_services" kind="Mandatory" first="kopano_services" then="kopano_clients_wake"/>
    <rsc_order id="kopano_clients_wake_after_postfix" kind="Optional" first="postfix" then="kopano_clients_wake" symmetrical="false"/>
    <rsc_location id="kopano_reachable" rsc="kopano">
      <rule id="kopano_reachable-rule" score="10000" boolean-op="or">
        <expression id="kopano_reachable-unknown" attribute="pingd" operation="not_defined"/>
        <expression id="kopano_reachable-reached" attribute="pingd" operation="gt" value="0"/>
      </rule>
    </rsc_location>
  </constraints>
  <fencing-topology>
    <fencing-level id="fencing_alice" target="alice" index="1" devices="fence_alice,fence_alice_2"/>
  </fencing-topology>
  <alerts>
    <alert id="mailha_alert" path="/usr/sbin/mailha-alert">
      <instance_attributes id="mailha_alert-instance_attributes">
        <nvpair id="mailha_alert-instance_attributes-service" name="service" value="kopano_services"/>
      </instance_attributes>
      <recipient id="mailha_alert-recipient-1" value="admin@example.com"/>
    </alert>
  </alerts>
  <rsc_defaults>
    <meta_attributes id="rsc-options">
      <nvpair id="rsc-options-resource-stickiness" name="resource-stickiness" value="200"/>
      <nvpair id="rsc-options-migration-threshold" name="migration-threshold" value="3"/>
      <nvpair id="rsc-options-failure-timeout" name="failure-timeout" value="10min"/>
      <nvpair id="rsc-options-multiple-active" name="multiple-active" value="stop_unexpected"/>
    </meta_attributes>
  </rsc_defaults>
</configuration>
