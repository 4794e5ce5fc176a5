# promtool test rules deploy/prometheus/alerts.test.yml
rule_files: [alerts.yml]
evaluation_interval: 1m

tests:
  - name: a sound cluster, whose second node restarts
    interval: 1m
    input_series:
      - {series: 'up{job="everspan", instance="a"}', values: 1x60}
      - {series: 'up{job="everspan", instance="b"}', values: 1x60}
      - {series: 'everspan_shard_actors{job="everspan", instance="a"}', values: 8x30 16x5 8x25}
      - {series: 'everspan_shard_actors{job="everspan", instance="b"}', values: 8x30 0x5 8x25}
      - {series: 'everspan_log_stalled{job="everspan", instance="a"}', values: 0x60}
      - {series: 'everspan_rpc_errors_total{job="everspan", instance="a", method="m", code="Unavailable"}', values: 0x30 5x30}
      - {series: 'everspan_rpc_errors_total{job="everspan", instance="a", method="m", code="NotFound"}', values: 0+600x60}
      - {series: 'everspan_log_memory_bytes{job="everspan", instance="a"}', values: 50000000x60}
      - {series: 'everspan_log_write_seconds_sum{job="everspan", instance="a"}', values: 0+0.6x60}
      - {series: 'everspan_log_write_seconds_count{job="everspan", instance="a"}', values: 0+600x60}
      - {series: 'everspan_task_backlog{job="everspan", instance="a", queue="q"}', values: 5x10 0x20 5x30}
      - {series: 'everspan_certificate_days_left{job="everspan", instance="a", side="nodes"}', values: 30x60}
      - {series: 'everspan_tls_failures_total{job="everspan", instance="a", side="clients", reason="no_tls"}', values: 0+9x60}
      - {series: 'process_open_fds{job="everspan", instance="a"}', values: 500x60}
      - {series: 'process_max_fds{job="everspan", instance="a"}', values: 65536x60}
      - {series: 'everspan_memory_pressure{job="everspan", instance="a"}', values: 1x20 3x3 1x37}
      # A stranger.
      - {series: 'up{job="other", instance="a"}', values: 0x60}
      - {series: 'process_open_fds{job="other", instance="a"}', values: 1000x60}
      - {series: 'process_max_fds{job="other", instance="a"}', values: 1024x60}
    promql_expr_test:
      - {eval_time: 24m, expr: 'ALERTS{alertstate="firing"}'}
      - {eval_time: 33m, expr: 'ALERTS{alertstate="firing"}'}

  - name: a cluster that has everything at once
    interval: 1m
    input_series:
      - {series: 'up{job="everspan", instance="a"}', values: 1x30}
      - {series: 'up{job="everspan", instance="b"}', values: 1x9 0x20}
      - {series: 'everspan_shard_actors{job="everspan", instance="a"}', values: 8x30}
      - {series: 'everspan_shard_actors{job="everspan", instance="b"}', values: 8x9 stale}
      - {series: 'everspan_log_stalled{job="everspan", instance="a"}', values: 1x30}
      - {series: 'everspan_node_slow{job="everspan", instance="a", cause="disk"}', values: 1x30}
      - {series: 'everspan_relayed_links{job="everspan", instance="a"}', values: 1x30}
      - {series: 'everspan_rpc_errors_total{job="everspan", instance="a", method="m", code="Unavailable"}', values: 0+120x30}
      - {series: 'everspan_rpc_errors_total{job="everspan", instance="a", method="m", code="Internal"}', values: 0+1x30}
      - {series: 'everspan_rpc_errors_total{job="everspan", instance="a", method="m", code="ResourceExhausted"}', values: 0+120x30}
      - {series: 'everspan_broken_invariants_total{job="everspan", instance="a"}', values: 0+1x30}
      - {series: 'everspan_configuration_refusals_total{job="everspan", instance="a"}', values: 1x30}
      - {series: 'everspan_damaged_rows_total{job="everspan", instance="a"}', values: 0+1x30}
      - {series: 'everspan_audit_lines_missing_total{job="everspan", instance="a"}', values: 0+1x30}
      - {series: 'everspan_certificate_days_left{job="everspan", instance="a", side="nodes"}', values: 13x30}
      - {series: 'everspan_tls_failures_total{job="everspan", instance="a", side="clients", reason="expired"}', values: 0+9x30}
      - {series: 'everspan_log_memory_bytes{job="everspan", instance="a"}', values: 300000000x30}
      - {series: 'everspan_log_write_seconds_sum{job="everspan", instance="a"}', values: 0+1.2x30}
      - {series: 'everspan_log_write_seconds_count{job="everspan", instance="a"}', values: 0+60x30}
      - {series: 'everspan_checkpoint_seconds_sum{job="everspan", instance="a"}', values: 0+150x30}
      - {series: 'everspan_checkpoint_seconds_count{job="everspan", instance="a"}', values: 0+30x30}
      - {series: 'everspan_limited_calls_total{job="everspan", instance="a", namespace="payments", limit="starts"}', values: 0+120x30}
      - {series: 'everspan_overload_rejections_total{job="everspan", instance="a", namespace="payments"}', values: 0+120x30}
      - {series: 'everspan_timer_delay_seconds{job="everspan", instance="a"}', values: 90x30}
      - {series: 'everspan_task_backlog{job="everspan", instance="a", namespace="payments", queue="cards", kind="activity"}', values: 7x30}
      - {series: 'everspan_stuck_executions{job="everspan", instance="a", namespace="payments", cause="no_worker"}', values: 7x30}
      - {series: 'everspan_cut_off{job="everspan", instance="a", namespace="payments", list="stuck"}', values: 1x30}
      - {series: 'everspan_uncounted_shards{job="everspan", instance="a", list="backlog"}', values: 8x30}
      - {series: 'everspan_rpc_in_flight{job="everspan", instance="a", method="PollActivityTaskQueue"}', values: 16000x30}
      - {series: 'process_open_fds{job="everspan", instance="a"}', values: 900x30}
      - {series: 'process_max_fds{job="everspan", instance="a"}', values: 1000x30}
      - {series: 'everspan_memory_pressure{job="everspan", instance="a"}', values: 2x30}
      - {series: 'everspan_size_warnings_total{job="everspan", instance="a", kind="blob"}', values: 0+1x30}
    promql_expr_test:
      - eval_time: 25m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="EverspanAuditLinesMissing"}', value: 1}
          - {labels: '{alertname="EverspanCallsOverLimits"}', value: 1}
          - {labels: '{alertname="EverspanCallsUnavailable"}', value: 1}
          - {labels: '{alertname="EverspanCertificateExpires"}', value: 1}
          - {labels: '{alertname="EverspanBrokenInvariant"}', value: 1}
          - {labels: '{alertname="EverspanConfigurationRefused"}', value: 1}
          - {labels: '{alertname="EverspanDamagedRows"}', value: 1}
          - {labels: '{alertname="EverspanExecutionsStuck"}', value: 1}
          - {labels: '{alertname="EverspanInternalErrors"}', value: 1}
          - {labels: '{alertname="EverspanLargeWorkflows"}', value: 1}
          - {labels: '{alertname="EverspanLinkRelayed"}', value: 1}
          - {labels: '{alertname="EverspanListCutOff"}', value: 1}
          - {labels: '{alertname="EverspanLogStalled"}', value: 1}
          - {labels: '{alertname="EverspanManyOpenFiles"}', value: 1}
          - {labels: '{alertname="EverspanManyPolls"}', value: 1}
          - {labels: '{alertname="EverspanNamespaceOverLimit"}', value: 1}
          - {labels: '{alertname="EverspanNodeDown"}', value: 1}
          - {labels: '{alertname="EverspanNodeSlow"}', value: 1}
          - {labels: '{alertname="EverspanOverloaded"}', value: 1}
          - {labels: '{alertname="EverspanReplicaLags"}', value: 1}
          - {labels: '{alertname="EverspanShardsUncounted"}', value: 1}
          - {labels: '{alertname="EverspanShardsWithoutLeader"}', value: 1}
          - {labels: '{alertname="EverspanShortOfMemory"}', value: 1}
          - {labels: '{alertname="EverspanSlowCheckpoints"}', value: 1}
          - {labels: '{alertname="EverspanSlowSyncs"}', value: 1}
          - {labels: '{alertname="EverspanTasksWait"}', value: 1}
          - {labels: '{alertname="EverspanTimersLate"}', value: 1}
          - {labels: '{alertname="EverspanTlsFailures"}', value: 1}
    alert_rule_test:
      - eval_time: 25m
        alertname: EverspanShardsWithoutLeader
        exp_alerts:
          - exp_labels: {severity: warning, job: everspan}
            exp_annotations: {summary: Only 8 shards of everspan have a leader}
      - eval_time: 25m
        alertname: EverspanTasksWait
        exp_alerts:
          - exp_labels:
              {severity: warning, job: everspan, namespace: payments, queue: cards, kind: activity}
            exp_annotations:
              summary: 7 activity tasks wait in queue cards of namespace payments, which has not been empty for 15 minutes
      - eval_time: 25m
        alertname: EverspanSlowSyncs
        exp_alerts:
          - exp_labels: {severity: warning, job: everspan, instance: a}
            exp_annotations: {summary: An fsync on node a takes 20ms on average}

  - name: late work is reported, but not a short wait, a former leader's last value, or a standby
    interval: 1m
    input_series:
      - {series: 'everspan_task_backlog_age_seconds{job="east", namespace="shop", queue="late", kind="activity"}', values: 0+60x20}
      - {series: 'everspan_task_backlog_age_seconds{job="east", queue="busy"}', values: 40x20}
      - {series: 'everspan_task_backlog_age_seconds{job="east", instance="a", queue="drained"}', values: 0x7 310 stale}
      - {series: 'everspan_task_backlog_age_seconds{job="east", instance="b", queue="drained"}', values: _x9 0x11}
      - {series: 'everspan_task_backlog_age_seconds{job="west", queue="late"}', values: 0+60x20}
      - {series: 'everspan_cluster_role{job="west", role="primary"}', values: 0x20}
    alert_rule_test:
      - {eval_time: 7m, alertname: EverspanWorkLate}
      - eval_time: 11m
        alertname: EverspanWorkLate
        exp_alerts:
          - exp_labels: {severity: warning, job: east, namespace: shop, queue: late, kind: activity}
            exp_annotations:
              summary: The oldest activity task in queue late of namespace shop has waited for 11m 0s

  - name: single failures of workflows, also the first of a type, and the first after a restart
    interval: 1m
    input_series:
      - {series: 'everspan_closed_workflows_total{job="everspan", instance="a", workflow_type="sound", status="Completed"}', values: 0+9x90}
      - {series: 'everspan_closed_workflows_total{job="everspan", instance="a", workflow_type="earlier", status="Failed"}', values: 4x34 stale _ 4x53}
      - {series: 'everspan_closed_workflows_total{job="everspan", instance="a", workflow_type="first", status="TimedOut"}', values: _x45 1x45}
      - {series: 'everspan_closed_workflows_total{job="everspan", instance="a", workflow_type="again", status="Failed"}', values: 4x45 5x45}
      - {series: 'everspan_closed_workflows_total{job="everspan", instance="b", workflow_type="restarted", status="Failed"}', values: 1x42 stale _ 1x45}
      - {series: 'everspan_proposals_total{job="everspan", instance="b"}', values: 0+9x42 0+9x47}
    promql_expr_test:
      - eval_time: 50m
        expr: count by (workflow_type) (ALERTS{alertname="EverspanWorkflowsFail", alertstate="firing"})
        exp_samples:
          - {labels: '{workflow_type="again"}', value: 1}
          - {labels: '{workflow_type="first"}', value: 1}
          - {labels: '{workflow_type="restarted"}', value: 1}
      - {eval_time: 80m, expr: 'ALERTS{alertstate="firing"}'}

  - name: figures move to another node, and a queue gets its first task
    interval: 1m
    input_series:
      - {series: 'everspan_task_backlog{job="everspan", instance="a", queue="old"}', values: 7x9 stale}
      - {series: 'everspan_task_backlog{job="everspan", instance="b", queue="old"}', values: _x11 7x20}
      - {series: 'everspan_task_backlog{job="everspan", instance="b", queue="new"}', values: _x15 1x15}
      - {series: 'everspan_stuck_executions{job="everspan", instance="a", cause="no_worker"}', values: 7x9 stale}
      - {series: 'everspan_stuck_executions{job="everspan", instance="b", cause="no_worker"}', values: _x11 7x20}
    promql_expr_test:
      - eval_time: 17m
        expr: count by (alertname, queue) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="EverspanExecutionsStuck"}', value: 1}
          - {labels: '{alertname="EverspanTasksWait", queue="old"}', value: 1}

  - name: a sound primary and its standby, with a node that is cut off, a short outage of the store, and a switch-over
    interval: 1m
    input_series:
      - {series: 'everspan_backup_age_seconds{job="east", instance="a"}', values: 4x20 64 124 4x18}
      - {series: 'everspan_backup_age_seconds{job="east", instance="b"}', values: 4+60x40}
      - {series: 'everspan_backup_blocked{job="east", instance="a"}', values: 0x40}
      - {series: 'everspan_backup_kept_log_bytes{job="east", instance="a"}', values: 10x40}
      - {series: 'everspan_backup_kept_log_bytes_max{job="east", instance="a"}', values: 100x40}
      - {series: 'everspan_cluster_role{job="east", instance="a", role="handing-over"}', values: 0x29 1 0x10}
      - {series: 'everspan_cluster_role{job="west", instance="a", role="primary"}', values: 0x40}
      - {series: 'everspan_standby_lag_seconds{job="west", instance="a"}', values: 1x20 61 121 1x18}
      - {series: 'everspan_task_backlog{job="west", instance="a", queue="cards"}', values: 7x40}
      - {series: 'everspan_stuck_executions{job="west", instance="a", cause="no_worker"}', values: 7x40}
    promql_expr_test:
      - {eval_time: 22m, expr: 'ALERTS{alertstate="firing"}'}
      - {eval_time: 30m, expr: 'ALERTS{alertstate="firing"}'}
      - {eval_time: 40m, expr: 'ALERTS{alertstate="firing"}'}

  - name: backups and roles that need somebody
    interval: 1m
    input_series:
      - {series: 'everspan_backup_age_seconds{job="east", instance="a"}', values: 0+60x200}
      - {series: 'everspan_archive_oldest_pending_seconds{job="east", instance="a", namespace="shop"}', values: 0+60x200}
      - {series: 'everspan_archive_oldest_pending_seconds{job="west", instance="a", namespace="shop"}', values: 59x200}
      - {series: 'everspan_backup_kept_log_bytes{job="east", instance="a"}', values: 60x200}
      - {series: 'everspan_backup_kept_log_bytes_max{job="east", instance="a"}', values: 100x200}
      - {series: 'everspan_backup_losses_total{job="east", instance="a"}', values: 0x180 1x20}
      - {series: 'everspan_backup_failures_total{job="east", instance="a", work="upkeep"}', values: 0+1x200}
      - {series: 'everspan_cluster_role{job="east", instance="a", role="primary"}', values: 1x200}
      - {series: 'everspan_task_backlog{job="east", instance="a", queue="cards"}', values: 7x200}
      - {series: 'everspan_backup_age_seconds{job="copy", instance="a"}', values: 0+60x200}
      - {series: 'everspan_backup_blocked{job="copy", instance="a"}', values: 1x200}
      - {series: 'everspan_backup_blocked{job="copy", instance="b"}', values: 0x200}
      - {series: 'everspan_standby_lag_seconds{job="west", instance="a"}', values: 0x200}
      - {series: 'everspan_standby_lag_seconds{job="west", instance="b"}', values: 0+60x200}
      - {series: 'everspan_standby_silence_seconds{job="east", instance="a"}', values: 0+60x200}
      - {series: 'everspan_cluster_role{job="copy", instance="a", role="blocked"}', values: 1x200}
      - {series: 'everspan_cluster_role{job="old", instance="a", role="fenced"}', values: 1x200}
      - {series: 'everspan_cluster_role{job="restored", instance="a", role="frozen"}', values: 1x200}
      - {series: 'everspan_cluster_role{job="leaving", instance="a", role="handing-over"}', values: 1x200}
    promql_expr_test:
      - eval_time: 195m
        expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="EverspanArchiveBehind", job="east"}', value: 1}
          - {labels: '{alertname="EverspanBackupBlocked", job="copy"}', value: 1}
          - {labels: '{alertname="EverspanBackupDamaged", job="east"}', value: 1}
          - {labels: '{alertname="EverspanBackupKeepsLog", job="east"}', value: 1}
          - {labels: '{alertname="EverspanBackupOld", job="east"}', value: 1}
          - {labels: '{alertname="EverspanBackupUpkeepFails", job="east"}', value: 1}
          - {labels: '{alertname="EverspanClusterBlocked", job="copy"}', value: 1}
          - {labels: '{alertname="EverspanStandbySilent", job="east"}', value: 1}
          - {labels: '{alertname="EverspanClusterFenced", job="old"}', value: 1}
          - {labels: '{alertname="EverspanClusterFrozen", job="restored"}', value: 1}
          - {labels: '{alertname="EverspanStandbyLags", job="west"}', value: 1}
          - {labels: '{alertname="EverspanSwitchOverHangs", job="leaving"}', value: 1}
          - {labels: '{alertname="EverspanTasksWait", job="east"}', value: 1}
    alert_rule_test:
      - eval_time: 10m
        alertname: EverspanBackupOld
        exp_alerts:
          - exp_labels: {severity: critical, job: east}
            exp_annotations: {summary: A restore of east would lose the last 10m 0s}
      - {eval_time: 29m, alertname: EverspanArchiveBehind}
      - eval_time: 32m
        alertname: EverspanArchiveBehind
        exp_alerts:
          - exp_labels: {severity: warning, job: east, namespace: shop}
            exp_annotations: {summary: Runs of shop have waited 32m 0s for the archive}

  - name: the manual's query for autoscalers, through a failover and a count that lacks shards
    interval: 10s
    input_series:
      - {series: 'everspan_task_backlog{instance="a", namespace="shop", queue="mail"}', values: 7 7 stale}
      - {series: 'everspan_uncounted_shards{instance="a", list="backlog"}', values: 0 0 stale}
      - {series: 'everspan_uncounted_shards{instance="b", list="backlog"}', values: _ _ _ 2 0}
    promql_expr_test:
      - expr: &backlog >-
          last_over_time((sum(everspan_task_backlog{namespace="shop", queue="mail"})
          or sum(everspan_uncounted_shards{list="backlog"}) == 0)[5m:5s])
        eval_time: 25s
        exp_samples: [{labels: '{}', value: 7}]
      - {expr: *backlog, eval_time: 35s, exp_samples: [{labels: '{}', value: 7}]}
      - {expr: *backlog, eval_time: 1m, exp_samples: [{labels: '{}', value: 0}]}

  - name: a slow rolling restart pages nobody
    interval: 1m
    input_series:
      - {series: 'everspan_health{job="e", instance="b", cause="node_down", node="1"}', values: 1x5 stale}
      - {series: 'everspan_health{job="e", instance="a", cause="node_down", node="2"}', values: _x6 1x5 stale}
      - {series: 'everspan_health{job="e", instance="a", cause="node_down", node="3"}', values: _x12 1x5 stale}
      - {series: 'up{job="e", instance="a"}', values: 0x5 1x20}
      - {series: 'up{job="e", instance="b"}', values: 1x5 0x5 1x14}
      - {series: 'everspan_shard_actors{job="e", instance="b"}', values: 8x25}
    promql_expr_test:
      - {eval_time: 25m, expr: 'count_over_time(ALERTS{alertstate="firing", severity="critical"}[25m])'}

  - name: the health verdict pages
    interval: 1m
    input_series:
      - {series: 'everspan_health{job="cut", instance="a", cause="node_down", node="3"}', values: 1x20}
      - {series: 'everspan_health{job="cut", instance="c", cause="no_majority", node=""}', values: 2x20}
      - {series: 'everspan_health{job="crashing", instance="a", cause="node_down", node="3"}', values: 1x4 stale _x4 1x9}
      - {series: 'everspan_health{job="crashing", instance="a", cause="crash_loop", node="3"}', values: _x5 1x4 stale}
      - {series: 'everspan_health{job="full", instance="a", cause="starts_rejected", node=""}', values: 2x20}
      - {series: 'everspan_health{job="filling", instance="a", cause="disk_low", node="1"}', values: 1x20}
      - {series: 'everspan_health{job="well", instance="a", cause="", node=""}', values: 0x20}
      - {series: 'everspan_health_warnings{job="well", instance="a", cause="api_key", node=""}', values: 1x20}
      - {series: 'up{job="gone", instance="a"}', values: 1 0x20}
      - {series: 'everspan_shard_actors{job="gone", instance="a"}', values: 8 stale}
    promql_expr_test:
      - eval_time: 15m
        expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="EverspanDegraded", job="cut"}', value: 1}
          - {labels: '{alertname="EverspanDegraded", job="crashing"}', value: 1}
          - {labels: '{alertname="EverspanUnavailable", job="full"}', value: 1}
          - {labels: '{alertname="EverspanUnavailable", job="gone"}', value: 1}
          - {labels: '{alertname="EverspanNodeDown", job="gone"}', value: 1}
          - {labels: '{alertname="EverspanNodeNeedsAttention", job="filling"}', value: 1}
          - {labels: '{alertname="EverspanHealthWarning", job="well"}', value: 1}
