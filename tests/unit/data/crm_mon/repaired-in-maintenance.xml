<pacemaker-result api-version="2.25" request="crm_mon -1 --output-as=xml">
  <pacemakerd sys_from="pacemakerd" state="running" last_updated="2026-12-26 05:14:02Z" />
  <summary>
    <stack type="corosync" />
    <current_dc present="true" version="2.1.5-a3f44794f94" name="alice" id="1" with_quorum="true" mixed_version="false" />
    <last_update time="Sat Dec 26 05:14:03 2026" />
    <last_change time="Sat Dec 26 05:12:57 2026" user="root" client="crm_attribute" origin="bob" />
    <nodes_configured number="2" />
    <resources_configured number="4" disabled="0" blocked="0" />
    <cluster_options stonith-enabled="false" symmetric-cluster="true" no-quorum-policy="stop" maintenance-mode="true" stop-all-resources="false" stonith-timeout-ms="60000" priority-fencing-delay-ms="0" />
  </summary>
  <nodes>
    <node name="alice" id="1" online="true" standby="false" standby_onfail="false" maintenance="false" pending="false" unclean="false" health="green" feature_set="3.16.1" shutdown="false" expected_up="true" is_dc="true" resources_running="0" type="member" />
    <node name="bob" id="2" online="true" standby="false" standby_onfail="false" maintenance="false" pending="false" unclean="false" health="green" feature_set="3.16.1" shutdown="false" expected_up="true" is_dc="false" resources_running="4" type="member" />
  </nodes>
  <resources>
    <group id="mail" number_resources="4" managed="false" disabled="false">
      <resource id="guard" resource_agent="ocf:t:a" role="Started" active="true" orphaned="false" blocked="false" managed="false" failed="false" failure_ignored="false" nodes_running_on="1">
        <node name="bob" id="2" cached="true" />
      </resource>
      <resource id="lib" resource_agent="ocf:t:a" role="Started" active="true" orphaned="false" blocked="false" managed="false" failed="false" failure_ignored="false" nodes_running_on="1">
        <node name="bob" id="2" cached="true" />
      </resource>
      <resource id="imapd" resource_agent="ocf:t:a" role="Started" active="true" orphaned="false" blocked="false" managed="false" failed="false" failure_ignored="false" nodes_running_on="1">
        <node name="bob" id="2" cached="true" />
      </resource>
      <resource id="ip" resource_agent="ocf:t:a" role="Started" active="true" orphaned="false" blocked="false" managed="false" failed="false" failure_ignored="false" nodes_running_on="1">
        <node name="bob" id="2" cached="true" />
      </resource>
    </group>
  </resources>
  <node_history>
    <node name="bob">
      <resource_history id="lib" orphan="false" migration-threshold="3">
        <operation_history call="20" task="start" rc="0" rc_text="ok" last-rc-change="Sat Dec 26 05:12:27 2026" exec-time="13ms" queue-time="1ms" />
      </resource_history>
      <resource_history id="imapd" orphan="false" migration-threshold="3">
        <operation_history call="22" task="start" rc="0" rc_text="ok" last-rc-change="Sat Dec 26 05:12:27 2026" exec-time="12ms" queue-time="0ms" />
        <operation_history call="23" task="monitor" rc="190" rc_text="OCF_DEGRADED" interval="2000ms" last-rc-change="Sat Dec 26 05:12:35 2026" exec-time="0ms" queue-time="0ms" />
      </resource_history>
    </node>
  </node_history>
  <failures>
    <failure op_key="imapd_monitor_2000" node="bob" exitstatus="OCF_DEGRADED" exitreason="0 MiB left" exitcode="190" call="23" status="complete" last-rc-change="2026-12-26 05:12:35Z" queued="0" exec="0" interval="2000" task="monitor" />
  </failures>
  <status code="0" message="OK" />
</pacemaker-result>
