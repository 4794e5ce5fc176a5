# Alerts for Prometheus. docs/operations/monitoring.md says what to do. The thresholds are starting points for the default settings.
# `severity: critical` wakes somebody; `severity: warning` waits until the morning.
groups:
  - name: everspan
    rules:
      - alert: EverspanUnavailable
        # A node that is cut off finds the cluster unavailable, so the best verdict counts. Or no node answers at all.
        expr: >-
          min by (job) (max by (job, instance) (everspan_health)) == 2
          or max by (job) (up) == 0 and on (job) count by (job) (last_over_time(everspan_shard_actors[1d]))
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} is unavailable: run `everspan cluster status`"

      - alert: EverspanDegraded
        # By node, so that a rolling restart pages nobody. The window bridges a change of the reporting node.
        expr: max by (job, node) (max_over_time(everspan_health{node!="", cause!~"disk_low|draining|relayed|slow"}[2m])) > 0
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "Node {{ $labels.node }} degrades {{ $labels.job }}: run `everspan cluster status`"

      - alert: EverspanInternalErrors
        expr: sum by (job, instance, method) (rate(everspan_rpc_errors_total{code="Internal"}[5m])) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.method }} fails on node {{ $labels.instance }} with internal errors"

      - alert: EverspanBackupOld
        # A node that is cut off does not learn of newer moments, so the lowest age is the right one.
        expr: min by (job) (everspan_backup_age_seconds) > 60 unless on (job) everspan_backup_blocked == 1
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: "A restore of {{ $labels.job }} would lose the last {{ $value | humanizeDuration }}"

      - alert: EverspanBackupBlocked
        expr: max by (job) (everspan_backup_blocked) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} writes no backup, because its backup storage belongs to another cluster"

      - alert: EverspanNodeNeedsAttention
        expr: max by (job, node, cause) (everspan_health{cause=~"clock|disk_low|draining"}) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.node }} of {{ $labels.job }} needs attention: {{ $labels.cause }}"

      - alert: EverspanHealthWarning
        expr: max by (job, node, cause) (everspan_health_warnings) > 0
        # Settings differ during a rolling restart.
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The health report of {{ $labels.job }} has a warning: {{ $labels.cause }}"

      - alert: EverspanNodeDown
        # A job is ours if it had one of our metrics in the last day.
        expr: up == 0 and on (job) count by (job) (last_over_time(everspan_shard_actors[1d]))
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.instance }} does not respond"

      - alert: EverspanLogStalled
        expr: everspan_log_stalled == 1
        for: 15s
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.instance }} cannot write its log, so it rejects changes"

      - alert: EverspanShardsWithoutLeader
        # Compared with the usual number, since `everspan cluster split` changes it.
        expr: >
          sum by (job) (everspan_shard_actors)
          < quantile_over_time(0.9, sum by (job) (everspan_shard_actors)[6h:1m])
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Only {{ $value }} shards of {{ $labels.job }} have a leader"

      - alert: EverspanCallsUnavailable
        expr: sum by (job, instance) (rate(everspan_rpc_errors_total{code="Unavailable"}[1m])) > 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.instance }} rejects {{ $value | humanize }} calls per second as unavailable"

      - alert: EverspanBrokenInvariant
        expr: increase(everspan_broken_invariants_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.instance }} rejected a change because of a bug in the server"

      - alert: EverspanClusterBlocked
        expr: min by (job) (everspan_cluster_role{role="blocked"}) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} accepts no changes, because another cluster may be the primary"

      - alert: EverspanClusterFenced
        expr: max by (job) (everspan_cluster_role{role="fenced"}) == 1
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} is fenced: another cluster was promoted"

      - alert: EverspanSwitchOverHangs
        expr: min by (job) (everspan_cluster_role{role="handing-over"}) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} accepts no changes, and does not know whether its standby has taken over"

      - alert: EverspanArchiveBehind
        expr: max by (job, namespace) (everspan_archive_oldest_pending_seconds) > 1500
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Runs of {{ $labels.namespace }} have waited {{ $value | humanizeDuration }} for the archive"

      - alert: EverspanBackupKeepsLog
        expr: everspan_backup_kept_log_bytes / everspan_backup_kept_log_bytes_max > 0.5
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.instance }} uses {{ $value | humanizePercentage }} of its log space for changes that are not backed up yet"

      - alert: EverspanBackupDamaged
        expr: sum by (job) (increase(everspan_backup_losses_total[1h])) > 0
        labels: {severity: warning}
        annotations:
          summary: "The backup storage of {{ $labels.job }} has lost or damaged objects of the backup"

      - alert: EverspanBackupUpkeepFails
        expr: sum by (job) (increase(everspan_backup_failures_total{work="upkeep"}[2h])) > 0
        for: 3h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} cannot check or expire the objects of its backup"

      - alert: EverspanStandbyLags
        expr: max by (job) (everspan_standby_lag_seconds) > 60
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The standby {{ $labels.job }} is {{ $value | humanizeDuration }} behind"

      - alert: EverspanStandbySilent
        expr: max by (job) (everspan_standby_silence_seconds) > 150
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A standby of {{ $labels.job }} has not reported for {{ $value | humanizeDuration }}"

      - alert: EverspanClusterFrozen
        expr: min by (job, role) (everspan_cluster_role{role=~"frozen|restoring"}) == 1
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} has been {{ $labels.role }} for an hour, so nothing in it runs"

      - alert: EverspanNodeSlow
        expr: everspan_node_slow == 1
        for: 15s
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.instance }} has a slow {{ $labels.cause }}, so other nodes do its work"

      - alert: EverspanLinkRelayed
        expr: everspan_relayed_links > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.instance }} reaches another node only through a third one"

      - alert: EverspanDamagedRows
        expr: increase(everspan_damaged_rows_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "The disk of node {{ $labels.instance }} damages data"

      - alert: EverspanAuditLinesMissing
        expr: increase(everspan_audit_lines_missing_total[5m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "The audit log of node {{ $labels.instance }} lacks {{ $value | humanize }} lines"

      - alert: EverspanConfigurationRefused
        # The node tries again only at its next start.
        expr: everspan_configuration_refusals_total > 0
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.instance }} serves without a limit, attribute or namespace of its configuration"

      - alert: EverspanCertificateExpires
        expr: everspan_certificate_days_left < 14
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.instance }} has a certificate for {{ $labels.side }} that expires in {{ $value | humanize }} days"

      - alert: EverspanTlsFailures
        expr: sum by (job, side, reason) (increase(everspan_tls_failures_total{reason!~"no_tls|other"}[10m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "TLS connections with {{ $labels.side }} fail: {{ $labels.reason }}"

      - alert: EverspanReplicaLags
        expr: >-
          everspan_log_memory_bytes > 200e6
          or everspan_log_memory_bytes - ignoring (pool) everspan_memory_bytes{pool="tables"}
          > everspan_memory_budget_bytes / 32
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.instance }} keeps {{ $value | humanize }}B of changes for a replica that lags"

      - alert: EverspanSlowSyncs
        expr: rate(everspan_log_write_seconds_sum[5m]) / rate(everspan_log_write_seconds_count[5m]) > 0.01
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "An fsync on node {{ $labels.instance }} takes {{ $value | humanizeDuration }} on average"

      - alert: EverspanSlowCheckpoints
        expr: rate(everspan_checkpoint_seconds_sum[5m]) / rate(everspan_checkpoint_seconds_count[5m]) > 2
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "A checkpoint on node {{ $labels.instance }} takes {{ $value | humanizeDuration }} on average"

      - alert: EverspanShortOfMemory
        expr: avg_over_time((everspan_memory_pressure >= bool 2)[5m:1m]) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.instance }} is short of memory, and slows calls down"

      - alert: EverspanCallsOverLimits
        expr: sum by (job, instance) (rate(everspan_rpc_errors_total{code="ResourceExhausted"}[5m])) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.instance }} rejects {{ $value | humanize }} calls per second over a limit"

      - alert: EverspanNamespaceOverLimit
        expr: sum by (job, namespace, limit) (rate(everspan_limited_calls_total[5m])) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Namespace {{ $labels.namespace }} is over its limit of {{ $labels.limit }}"

      - alert: EverspanOverloaded
        expr: sum by (job, namespace) (rate(everspan_overload_rejections_total[5m])) > 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Namespace {{ $labels.namespace }} overloads the cluster: {{ $value | humanize }} calls per second are rejected"

      - alert: EverspanTimersLate
        expr: everspan_timer_delay_seconds > 30
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} fires timers {{ $value | humanizeDuration }} late"

      - alert: EverspanTasksWait
        # The series move to another node with the lead of the meta group. The window bridges the gap.
        # Only a primary hands out tasks.
        expr: >-
          max by (job, namespace, namespace_id, queue, kind) (min_over_time(everspan_task_backlog[2m])) > 0
          unless on (job) max by (job) (everspan_cluster_role{role="primary"}) == 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ $value }} {{ $labels.kind }} tasks wait in queue {{ $labels.queue }} of namespace
            {{ $labels.namespace }}, which has not been empty for 15 minutes

      - alert: EverspanWorkLate
        expr: >-
          max by (job, namespace, namespace_id, queue, kind) (last_over_time(everspan_task_backlog_age_seconds[2m])) > 300
          unless on (job) max by (job) (everspan_cluster_role{role="primary"}) == 0
        for: 3m
        labels: {severity: warning}
        annotations:
          summary: >-
            The oldest {{ $labels.kind }} task in queue {{ $labels.queue }} of namespace {{ $labels.namespace }}
            has waited for {{ $value | humanizeDuration }}

      - alert: EverspanExecutionsStuck
        expr: >-
          max by (job, namespace, cause) (last_over_time(everspan_stuck_executions[2m])) > 0
          unless on (job) max by (job) (everspan_cluster_role{role="primary"}) == 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} executions of namespace {{ $labels.namespace }} are stuck: {{ $labels.cause }}"

      - alert: EverspanWorkflowsFail
        # A series begins with its first failure, which `increase` misses. So a new series counts as a whole, and so does
        # that of a node that has restarted.
        expr: >-
          sum by (job, namespace, workflow_type) (
            everspan_closed_workflows_total{status=~"Failed|TimedOut"}
              unless last_over_time(everspan_closed_workflows_total[15m] offset 15m)
            or everspan_closed_workflows_total{status=~"Failed|TimedOut"}
              and on (job, instance) resets(everspan_proposals_total[30m]) > 0
            or increase(everspan_closed_workflows_total{status=~"Failed|TimedOut"}[15m])
          ) > 0
        labels: {severity: warning}
        annotations:
          summary: "Workflows of type {{ $labels.workflow_type }} in namespace {{ $labels.namespace }} fail or time out"

      - alert: EverspanListCutOff
        expr: max by (job, namespace, list) (last_over_time(everspan_cut_off[2m])) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Namespace {{ $labels.namespace }} has an incomplete list: {{ $labels.list }}"

      - alert: EverspanShardsUncounted
        expr: max by (job, list) (everspan_uncounted_shards) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} shards do not report their counts: {{ $labels.list }}"

      - alert: EverspanManyPolls
        expr: everspan_rpc_in_flight{method=~"Poll(Workflow|Activity)TaskQueue"} > 15000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} calls of {{ $labels.method }} wait on node {{ $labels.instance }}"

      - alert: EverspanManyOpenFiles
        expr: process_open_fds / process_max_fds > 0.75 and on (job, instance) everspan_shard_actors
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.instance }} uses {{ $value | humanizePercentage }} of its open files"

      - alert: EverspanLargeWorkflows
        expr: increase(everspan_size_warnings_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "Histories or payloads on node {{ $labels.instance }} grow towards their limits"
