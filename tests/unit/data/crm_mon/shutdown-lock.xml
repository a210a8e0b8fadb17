<pacemaker-result api-version="2.25" request="crm_mon --output-as=xml --inactive">
  <pacemakerd sys_from="pacemakerd" state="running" last_updated="2027-01-04 19:37:45Z"/>
  <summary>
    <stack type="corosync"/>
    <current_dc present="true" version="2.1.5-a3f44794f94" name="alice" id="1" with_quorum="true" mixed_version="true"/>
    <last_update time="Mon Jan  4 19:37:46 2027"/>
    <last_change time="Mon Jan  4 19:37:39 2027" user="root" client="crm_attribute" origin="alice"/>
    <nodes_configured number="2"/>
    <resources_configured number="12" disabled="0" blocked="0"/>
    <cluster_options stonith-enabled="true" symmetric-cluster="true" no-quorum-policy="stop" maintenance-mode="false" stop-all-resources="false" stonith-timeout-ms="120000" priority-fencing-delay-ms="0"/>
  </summary>
  <nodes>
    <node name="alice" id="1" online="true" standby="false" standby_onfail="false" maintenance="false" pending="false" unclean="false" health="green" feature_set="3.16.1" shutdown="false" expected_up="true" is_dc="true" resources_running="2" type="member"/>
    <node name="bob" id="2" online="true" standby="true" standby_onfail="false" maintenance="false" pending="true" unclean="false" health="green" feature_set="&lt;3.15.1" shutdown="false" expected_up="false" is_dc="false" resources_running="0" type="member"/>
  </nodes>
  <resources>
    <resource id="fence_bob" resource_agent="stonith:fence_ipmi" role="Started" active="true" orphaned="false" blocked="false" managed="true" failed="false" failure_ignored="false" nodes_running_on="1">
      <node name="alice" id="1" cached="true"/>
    </resource>
    <resource id="fence_alice" resource_agent="stonith:fence_ipmi" role="Stopped" active="false" orphaned="false" blocked="false" managed="true" failed="false" failure_ignored="false" nodes_running_on="0"/>
    <resource id="postfix" resource_agent="ocf:mailha:postfix" role="Stopped" active="false" orphaned="false" blocked="false" managed="true" failed="false" failure_ignored="false" nodes_running_on="0" locked_to="bob"/>
    <resource id="cyrus_config" resource_agent="ocf:mailha:config-sync" role="Stopped" active="false" orphaned="false" blocked="false" managed="true" failed="false" failure_ignored="false" nodes_running_on="0" locked_to="bob"/>
    <group id="cyrus" number_resources="6" managed="true" disabled="false">
      <resource id="cyrus_guard" resource_agent="ocf:mailha:fencing-guard" role="Stopped" active="false" orphaned="false" blocked="false" managed="true" failed="false" failure_ignored="false" nodes_running_on="0" locked_to="bob"/>
      <resource id="cyrus_lib" resource_agent="ocf:heartbeat:Filesystem" role="Stopped" active="false" orphaned="false" blocked="false" managed="true" failed="false" failure_ignored="false" nodes_running_on="0" locked_to="bob"/>
      <resource id="cyrus_spool" resource_agent="ocf:heartbeat:Filesystem" role="Stopped" active="false" orphaned="false" blocked="false" managed="true" failed="false" failure_ignored="false" nodes_running_on="0" locked_to="bob"/>
      <resource id="cyrus_storage" resource_agent="ocf:mailha:cyrus-storage" role="Stopped" active="false" orphaned="false" blocked="false" managed="true" failed="false" failure_ignored="false" nodes_running_on="0" locked_to="bob"/>
      <resource id="cyrus_ip" resource_agent="ocf:heartbeat:IPaddr2" role="Stopped" active="false" orphaned="false" blocked="false" managed="true" failed="false" failure_ignored="false" nodes_running_on="0" locked_to="bob"/>
      <resource id="cyrus_imapd" resource_agent="ocf:mailha:cyrus" role="Stopped" active="false" orphaned="false" blocked="false" managed="true" failed="false" failure_ignored="false" nodes_running_on="0" locked_to="bob"/>
    </group>
    <clone id="network_clone" multi_state="false" unique="false" managed="true" disabled="false" failed="false" failure_ignored="false">
      <resource id="network" resource_agent="ocf:pacemaker:ping" role="Started" active="true" orphaned="false" blocked="false" managed="true" failed="false" failure_ignored="false" nodes_running_on="1">
        <node name="alice" id="1" cached="true"/>
      </resource>
      <resource id="network" resource_agent="ocf:pacemaker:ping" role="Stopped" active="false" orphaned="false" blocked="false" managed="true" failed="false" failure_ignored="false" nodes_running_on="0"/>
    </clone>
  </resources>
  <node_attributes>
    <node name="alice">
      <attribute name="pingd" value="1" expected="1"/>
    </node>
  </node_attributes>
  <node_history>
    <node name="alice">
      <resource_history id="fence_bob" orphan="false" migration-threshold="1000000">
        <operation_history call="55" task="start" rc="0" rc_text="ok" last-rc-change="Mon Jan  4 19:35:46 2027" exec-time="115ms" queue-time="0ms"/>
        <operation_history call="56" task="monitor" rc="0" rc_text="ok" interval="120000ms" last-rc-change="Mon Jan  4 19:35:46 2027" exec-time="98ms" queue-time="0ms"/>
      </resource_history>
      <resource_history id="network" orphan="false" migration-threshold="3">
        <operation_history call="49" task="start" rc="0" rc_text="ok" last-rc-change="Mon Jan  4 19:35:04 2027" exec-time="1093ms" queue-time="0ms"/>
        <operation_history call="50" task="monitor" rc="0" rc_text="ok" interval="4000ms" last-rc-change="Mon Jan  4 19:35:05 2027" exec-time="1124ms" queue-time="0ms"/>
      </resource_history>
    </node>
    <node name="bob">
      <resource_history id="fence_alice" orphan="false" migration-threshold="1000000">
        <operation_history call="75" task="monitor" rc="0" rc_text="ok" interval="120000ms" last-rc-change="Mon Jan  4 19:35:44 2027" exec-time="88ms" queue-time="0ms"/>
        <operation_history call="139" task="stop" rc="0" rc_text="ok" last-rc-change="Mon Jan  4 19:37:40 2027" exec-time="0ms" queue-time="0ms"/>
      </resource_history>
      <resource_history id="postfix" orphan="false" migration-threshold="3">
        <operation_history call="65" task="monitor" rc="0" rc_text="ok" interval="24000ms" last-rc-change="Mon Jan  4 19:35:06 2027" exec-time="154ms" queue-time="0ms"/>
        <operation_history call="66" task="monitor" rc="0" rc_text="ok" interval="6000ms" last-rc-change="Mon Jan  4 19:35:06 2027" exec-time="95ms" queue-time="0ms"/>
        <operation_history call="142" task="stop" rc="0" rc_text="ok" last-rc-change="Mon Jan  4 19:37:40 2027" exec-time="2268ms" queue-time="0ms"/>
      </resource_history>
      <resource_history id="cyrus_config" orphan="false" migration-threshold="1000000">
        <operation_history call="137" task="monitor" rc="0" rc_text="ok" interval="6000ms" last-rc-change="Mon Jan  4 19:37:38 2027" exec-time="348ms" queue-time="0ms"/>
        <operation_history call="144" task="stop" rc="0" rc_text="ok" last-rc-change="Mon Jan  4 19:37:40 2027" exec-time="147ms" queue-time="0ms"/>
      </resource_history>
      <resource_history id="cyrus_lib" orphan="false" migration-threshold="3">
        <operation_history call="35" task="monitor" rc="0" rc_text="ok" interval="20000ms" last-rc-change="Mon Jan  4 19:35:03 2027" exec-time="145ms" queue-time="0ms"/>
        <operation_history call="158" task="stop" rc="0" rc_text="ok" last-rc-change="Mon Jan  4 19:37:43 2027" exec-time="76ms" queue-time="0ms"/>
      </resource_history>
      <resource_history id="cyrus_spool" orphan="false" migration-threshold="3">
        <operation_history call="41" task="monitor" rc="0" rc_text="ok" interval="20000ms" last-rc-change="Mon Jan  4 19:35:03 2027" exec-time="188ms" queue-time="0ms"/>
        <operation_history call="156" task="stop" rc="0" rc_text="ok" last-rc-change="Mon Jan  4 19:37:43 2027" exec-time="133ms" queue-time="0ms"/>
      </resource_history>
      <resource_history id="cyrus_storage" orphan="false" migration-threshold="3">
        <operation_history call="43" task="monitor" rc="0" rc_text="ok" interval="24000ms" last-rc-change="Mon Jan  4 19:35:04 2027" exec-time="129ms" queue-time="0ms"/>
        <operation_history call="44" task="monitor" rc="0" rc_text="ok" interval="6000ms" last-rc-change="Mon Jan  4 19:35:04 2027" exec-time="136ms" queue-time="117ms"/>
        <operation_history call="154" task="stop" rc="0" rc_text="ok" last-rc-change="Mon Jan  4 19:37:43 2027" exec-time="61ms" queue-time="0ms"/>
      </resource_history>
      <resource_history id="cyrus_ip" orphan="false" migration-threshold="3">
        <operation_history call="58" task="monitor" rc="0" rc_text="ok" interval="10000ms" last-rc-change="Mon Jan  4 19:35:04 2027" exec-time="87ms" queue-time="0ms"/>
        <operation_history call="151" task="stop" rc="0" rc_text="ok" last-rc-change="Mon Jan  4 19:37:43 2027" exec-time="77ms" queue-time="0ms"/>
      </resource_history>
      <resource_history id="cyrus_imapd" orphan="false" migration-threshold="3">
        <operation_history call="67" task="monitor" rc="0" rc_text="ok" interval="24000ms" last-rc-change="Mon Jan  4 19:35:07 2027" exec-time="199ms" queue-time="0ms"/>
        <operation_history call="68" task="monitor" rc="0" rc_text="ok" interval="6000ms" last-rc-change="Mon Jan  4 19:35:07 2027" exec-time="128ms" queue-time="0ms"/>
        <operation_history call="149" task="stop" rc="0" rc_text="ok" last-rc-change="Mon Jan  4 19:37:41 2027" exec-time="1294ms" queue-time="0ms"/>
      </resource_history>
      <resource_history id="network" orphan="false" migration-threshold="3">
        <operation_history call="69" task="monitor" rc="0" rc_text="ok" interval="4000ms" last-rc-change="Mon Jan  4 19:35:07 2027" exec-time="1088ms" queue-time="0ms"/>
        <operation_history call="146" task="stop" rc="0" rc_text="ok" last-rc-change="Mon Jan  4 19:37:40 2027" exec-time="68ms" queue-time="3ms"/>
      </resource_history>
      <resource_history id="cyrus_guard" orphan="false" migration-threshold="3">
        <operation_history call="134" task="probe" rc="0" rc_text="ok" last-rc-change="Mon Jan  4 19:37:37 2027" exec-time="88ms" queue-time="0ms"/>
        <operation_history call="135" task="monitor" rc="0" rc_text="ok" interval="30000ms" last-rc-change="Mon Jan  4 19:37:38 2027" exec-time="68ms" queue-time="0ms"/>
        <operation_history call="160" task="stop" rc="0" rc_text="ok" last-rc-change="Mon Jan  4 19:37:43 2027" exec-time="40ms" queue-time="0ms"/>
      </resource_history>
    </node>
  </node_history>
  <bans>
    <ban id="fence_alice_not_on_alice" resource="fence_alice" node="alice" weight="-1000000" promoted-only="false" master_only="false"/>
    <ban id="fence_bob_not_on_bob" resource="fence_bob" node="bob" weight="-1000000" promoted-only="false" master_only="false"/>
  </bans>
  <status code="0" message="OK"/>
</pacemaker-result>
