# SPDX-License-Identifier: GPL-2.0-or-later
# Alert rules for the metrics of 'mailha status --prometheus'. Scrape both nodes in one job.
# With several pairs, give the two targets of each pair the same label "cluster".
#
# "max by (job, cluster)" merges the reports of both nodes into one alert. "and on (job, instance)" ignores the
# file of a dead timer, which node_exporter would serve indefinitely.
groups:
  - name: mailha
    rules:
      - record: instance:mailha_report_age:seconds
        expr: time() - mailha_report_timestamp_seconds

      # A failover ends before this fires.
      - alert: MailhaMailDown
        expr: |
          max by (job, cluster) (
            mailha_mail_down == 1
            and on (job, instance) instance:mailha_report_age:seconds < 300)
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: Mail is refused or stuck, or the mail server runs on no node.
          description: Run 'mailha status' on either node. It shows the cause and the remedy.

      # The standby may take 15 minutes for a reboot and the resynchronisation of its copy.
      - alert: MailhaNoFailover
        expr: |
          max by (job, cluster) (
            mailha_part_state{part="takeover", state=~"warning|critical"} == 1
            and on (job, instance) instance:mailha_report_age:seconds < 300)
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: A failover is not possible, or in doubt.
          description: Run 'mailha status' on the active node. It says why, and what to type.

      - alert: MailhaDisk
        expr: |
          max by (job, cluster, state) (
            mailha_part_state{part="disk", state=~"warning|critical"} == 1
            and on (job, instance) instance:mailha_report_age:seconds < 300)
        for: 2m
        labels:
          severity: "{{ $labels.state }}"
        annotations:
          summary: A file system of the mail is nearly full, or has a fault.
          description: Run 'mailha status', 'df -h' and 'df -i' on the active node.

      - alert: MailhaCertificate
        expr: |
          max by (job, cluster, state) (
            mailha_part_state{part="certificate", state=~"warning|critical"} == 1
            and on (job, instance) instance:mailha_report_age:seconds < 300)
        for: 5m
        labels:
          severity: "{{ $labels.state }}"
        annotations:
          summary: A certificate of the mail server expires soon, or has expired.
          description: Run 'mailha check' to see the file, and renew the certificate.

      # Excludes the findings that the rules above report, and a standby that is booting.
      - alert: MailhaCriticalFinding
        expr: |
          max by (job, cluster, check) (
            mailha_findings{level="critical", check!~"certificate|disk-space|no-cluster"}
            and on (job, instance) instance:mailha_report_age:seconds < 300)
          unless on (job, cluster) (
            mailha_mail_down == 1
            and on (job, instance) instance:mailha_report_age:seconds < 300)
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: Mail or its data are in danger [{{ $labels.check }}].
          description: Run 'mailha check' on either node. It shows the finding and the remedy.

      - alert: MailhaTimerDead
        expr: instance:mailha_report_age:seconds >= 300
        for: 3m
        labels:
          severity: warning
        annotations:
          summary: The metrics of {{ $labels.instance }} are old.
          description: Run 'systemctl status mailha-watch.timer mailha-watch.service' on that node.

      # Only the active node probes.
      - alert: MailhaProbeOld
        expr: |
          max by (job, cluster) (
            mailha_active == 1
            and on (job, instance) instance:mailha_report_age:seconds < 300
            unless on (job, instance)
              mailha_report_timestamp_seconds - mailha_probe_timestamp_seconds < 300)
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: The active node does not probe whether mail flows.
          description: Run 'journalctl -u mailha-watch' and 'mailha status' on the active node.

      # The standby's metrics do not show whether mail flows. A pair is forgotten after a week.
      - alert: MailhaMetricsAbsent
        expr: |
          (
            count by (job, cluster) (count_over_time(mailha_report_timestamp_seconds[1w]))
            unless on (job, cluster) (mailha_active == 1 or mailha_mail_down == 1)
          )
          or absent_over_time(mailha_report_timestamp_seconds[1w])
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: No active node reports metrics. Mail may be down.
          description: >-
            Run 'mailha status' on either node. If mail flows, check node_exporter on the active
            node, and prometheus-file in /etc/mailha/watch.conf.
