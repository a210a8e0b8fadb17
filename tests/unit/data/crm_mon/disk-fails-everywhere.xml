<pacemaker-result api-version="2.25" request="crm_mon -1 --output-as=xml">
  <pacemakerd sys_from="pacemakerd" state="running" last_updated="2026-12-26 05:17:55Z" />
  <summary>
    <stack type="corosync" />
    <current_dc present="true" version="2.1.5-a3f44794f94" name="alice" id="1" with_quorum="true" mixed_version="false" />
    <last_update time="Sat Dec 26 05:17:55 2026" />
    <last_change time="Sat Dec 26 05:17:41 2026" user="root" client="crm_resource" origin="alice" />
    <nodes_configured number="2" />
    <resources_configured number="4" disabled="0" blocked="0" />
    <cluster_options stonith-enabled="false" symmetric-cluster="true" no-quorum-policy="stop" maintenance-mode="false" stop-all-resources="false" stonith-timeout-ms="60000" priority-fencing-delay-ms="0" />
  </summary>
  <nodes>
    <node name="alice" id="1" online="true" standby="false" standby_onfail="false" maintenance="false" pending="false" unclean="false" health="green" feature_set="3.16.1" shutdown="false" expected_up="true" is_dc="true" resources_running="1" type="member" />
    <node name="bob" id="2" online="true" standby="false" standby_onfail="false" maintenance="false" pending="false" unclean="false" health="green" feature_set="3.16.1" shutdown="false" expected_up="true" is_dc="false" resources_running="0" type="member" />
  </nodes>
  <resources>
    <group id="mail" number_resources="4" managed="true" disabled="false">
      <resource id="guard" resource_agent="ocf:t:a" role="Started" target_role="Started" active="true" orphaned="false" blocked="false" managed="true" failed="false" failure_ignored="false" nodes_running_on="1">
        <node name="alice" id="1" cached="true" />
      </resource>
      <resource id="lib" resource_agent="ocf:t:a" role="Stopped" target_role="Started" active="false" orphaned="false" blocked="false" managed="true" failed="false" failure_ignored="false" nodes_running_on="0" />
      <resource id="imapd" resource_agent="ocf:t:a" role="Stopped" target_role="Started" active="false" orphaned="false" blocked="false" managed="true" failed="false" failure_ignored="false" nodes_running_on="0" />
      <resource id="ip" resource_agent="ocf:t:a" role="Stopped" target_role="Started" active="false" orphaned="false" blocked="false" managed="true" failed="false" failure_ignored="false" nodes_running_on="0" />
    </group>
  </resources>
  <node_history>
    <node name="alice">
      <resource_history id="lib" orphan="false" migration-threshold="3" fail-count="1000000" last-failure="Sat Dec 26 05:17:39 2026">
        <operation_history call="37" task="monitor" rc="0" rc_text="ok" interval="2000ms" last-rc-change="Sat Dec 26 05:16:53 2026" exec-time="8ms" queue-time="1ms" />
        <operation_history call="52" task="start" rc="1" rc_text="error" last-rc-change="Sat Dec 26 05:17:39 2026" exec-time="18ms" queue-time="0ms" />
        <operation_history call="53" task="stop" rc="0" rc_text="ok" last-rc-change="Sat Dec 26 05:17:39 2026" exec-time="18ms" queue-time="0ms" />
      </resource_history>
      <resource_history id="imapd" orphan="false" migration-threshold="3">
        <operation_history call="23" task="monitor" rc="190" rc_text="OCF_DEGRADED" interval="2000ms" last-rc-change="Sat Dec 26 05:15:59 2026" exec-time="11ms" queue-time="0ms" />
        <operation_history call="39" task="monitor" rc="0" rc_text="ok" interval="2000ms" last-rc-change="Sat Dec 26 05:16:53 2026" exec-time="19ms" queue-time="0ms" />
        <operation_history call="45" task="stop" rc="0" rc_text="ok" last-rc-change="Sat Dec 26 05:17:02 2026" exec-time="17ms" queue-time="0ms" />
      </resource_history>
    </node>
    <node name="bob">
      <resource_history id="lib" orphan="false" migration-threshold="3" fail-count="1000000" last-failure="Sat Dec 26 05:17:39 2026">
        <operation_history call="93" task="monitor" rc="0" rc_text="ok" interval="2000ms" last-rc-change="Sat Dec 26 05:17:28 2026" exec-time="12ms" queue-time="0ms" />
        <operation_history call="104" task="start" rc="1" rc_text="error" last-rc-change="Sat Dec 26 05:17:39 2026" exec-time="13ms" queue-time="0ms" />
        <operation_history call="105" task="stop" rc="0" rc_text="ok" last-rc-change="Sat Dec 26 05:17:39 2026" exec-time="19ms" queue-time="0ms" />
      </resource_history>
      <resource_history id="imapd" orphan="false" migration-threshold="3" fail-count="1" last-failure="Sat Dec 26 05:16:39 2026">
        <operation_history call="59" task="monitor" rc="7" rc_text="not running" interval="2000ms" last-rc-change="Sat Dec 26 05:16:39 2026" exec-time="0ms" queue-time="0ms" />
        <operation_history call="95" task="monitor" rc="0" rc_text="ok" interval="2000ms" last-rc-change="Sat Dec 26 05:17:28 2026" exec-time="12ms" queue-time="0ms" />
        <operation_history call="101" task="stop" rc="0" rc_text="ok" last-rc-change="Sat Dec 26 05:17:37 2026" exec-time="25ms" queue-time="0ms" />
      </resource_history>
    </node>
  </node_history>
  <failures>
    <failure op_key="lib_start_0" node="alice" exitstatus="error" exitreason="no disk on alice" exitcode="1" call="52" status="complete" last-rc-change="2026-12-26 05:17:39Z" queued="0" exec="18" interval="0" task="start" />
    <failure op_key="imapd_monitor_2000" node="alice" exitstatus="OCF_DEGRADED" exitreason="reason of alice" exitcode="190" call="23" status="complete" last-rc-change="2026-12-26 05:15:59Z" queued="0" exec="11" interval="2000" task="monitor" />
    <failure op_key="lib_start_0" node="bob" exitstatus="error" exitreason="no disk on bob" exitcode="1" call="104" status="complete" last-rc-change="2026-12-26 05:17:39Z" queued="0" exec="13" interval="0" task="start" />
    <failure op_key="imapd_monitor_2000" node="bob" exitstatus="not running" exitreason="" exitcode="7" call="59" status="complete" last-rc-change="2026-12-26 05:16:39Z" queued="0" exec="0" interval="2000" task="monitor" />
  </failures>
  <status code="0" message="OK" />
</pacemaker-result>
