# Recording rules that give Everspan's metrics the names of the Temporal server's, for existing dashboards and alerts.
# docs/reference/metrics.md says what has no counterpart.
groups:
  - name: everspan-temporal-names
    interval: 15s
    rules:
      # Requests and latency
      - record: service_requests
        expr: everspan_namespace_rpc_seconds_count
        labels: {service_name: frontend}
      - record: service_latency_bucket
        expr: everspan_namespace_rpc_seconds_bucket
        labels: {service_name: frontend}
      - record: service_latency_sum
        expr: everspan_namespace_rpc_seconds_sum
        labels: {service_name: frontend}
      - record: service_latency_count
        expr: everspan_namespace_rpc_seconds_count
        labels: {service_name: frontend}
      - record: service_pending_requests
        expr: label_replace(everspan_rpc_in_flight, "operation", "$1", "method", "(.*)")
        labels: {service_name: frontend}

      # Errors. `service_errors` has only the server's own faults, and is 0 without any.
      - record: service_error_with_type
        expr: >-
          label_replace(everspan_namespace_rpc_errors_total,
          "error_type", "serviceerror_$1", "code", "(.*)")
        labels: {service_name: frontend}
      - record: service_errors
        expr: >-
          sum without (code) (everspan_namespace_rpc_errors_total{code=~"Internal|Unavailable|DeadlineExceeded"})
          or 0 * everspan_namespace_rpc_seconds_count
        labels: {service_name: frontend}
      - record: service_errors_entity_not_found
        expr: everspan_namespace_rpc_errors_total{code="NotFound"}
        labels: {service_name: frontend}
      - record: service_errors_execution_already_started
        expr: everspan_namespace_rpc_errors_total{code="AlreadyExists"}
        labels: {service_name: frontend}
      - record: service_errors_invalid_argument
        expr: everspan_namespace_rpc_errors_total{code="InvalidArgument"}
        labels: {service_name: frontend}
      - record: service_errors_resource_exhausted
        expr: everspan_namespace_rpc_errors_total{code="ResourceExhausted"}
        labels: {service_name: frontend}

      # Workflow outcomes
      - record: workflow_success
        expr: label_replace(everspan_closed_workflows_total{status="Completed"}, "temporal_namespace", "$1", "namespace", "(.*)")
        labels: {service_name: history, operation: CompletionStats}
      - record: workflow_failed
        expr: label_replace(everspan_closed_workflows_total{status="Failed"}, "temporal_namespace", "$1", "namespace", "(.*)")
        labels: {service_name: history, operation: CompletionStats}
      - record: workflow_timeout
        expr: label_replace(everspan_closed_workflows_total{status="TimedOut"}, "temporal_namespace", "$1", "namespace", "(.*)")
        labels: {service_name: history, operation: CompletionStats}
      - record: workflow_terminate
        expr: label_replace(everspan_closed_workflows_total{status="Terminated"}, "temporal_namespace", "$1", "namespace", "(.*)")
        labels: {service_name: history, operation: CompletionStats}
      - record: workflow_cancel
        expr: label_replace(everspan_closed_workflows_total{status="Canceled"}, "temporal_namespace", "$1", "namespace", "(.*)")
        labels: {service_name: history, operation: CompletionStats}
      - record: workflow_continued_as_new
        expr: label_replace(everspan_closed_workflows_total{status="ContinuedAsNew"}, "temporal_namespace", "$1", "namespace", "(.*)")
        labels: {service_name: history, operation: CompletionStats}
      - record: workflow_schedule_to_close_latency_bucket
        expr: label_replace(everspan_workflow_seconds_bucket, "workflowType", "$1", "workflow_type", "(.*)")
        labels: {service_name: history, operation: CompletionStats}
      - record: workflow_schedule_to_close_latency_sum
        expr: label_replace(everspan_workflow_seconds_sum, "workflowType", "$1", "workflow_type", "(.*)")
        labels: {service_name: history, operation: CompletionStats}
      - record: workflow_schedule_to_close_latency_count
        expr: label_replace(everspan_workflow_seconds_count, "workflowType", "$1", "workflow_type", "(.*)")
        labels: {service_name: history, operation: CompletionStats}

      # Activity attempts
      - record: activity_success
        expr: label_replace(everspan_activity_attempts_total{outcome="completed"}, "activityType", "$1", "activity_type", "(.*)")
        labels: {service_name: history}
      - record: activity_task_fail
        expr: label_replace(everspan_activity_attempts_total{outcome="failed"}, "activityType", "$1", "activity_type", "(.*)")
        labels: {service_name: history}
      - record: activity_task_timeout
        expr: label_replace(everspan_activity_attempts_total{outcome="timed_out"}, "activityType", "$1", "activity_type", "(.*)")
        labels: {service_name: history}
      - record: activity_cancel
        expr: label_replace(everspan_activity_attempts_total{outcome="canceled"}, "activityType", "$1", "activity_type", "(.*)")
        labels: {service_name: history}
      - record: activity_start_to_close_latency_bucket
        expr: label_replace(everspan_activity_attempt_seconds_bucket, "activityType", "$1", "activity_type", "(.*)")
        labels: {service_name: history}
      - record: activity_start_to_close_latency_sum
        expr: label_replace(everspan_activity_attempt_seconds_sum, "activityType", "$1", "activity_type", "(.*)")
        labels: {service_name: history}
      - record: activity_start_to_close_latency_count
        expr: label_replace(everspan_activity_attempt_seconds_count, "activityType", "$1", "activity_type", "(.*)")
        labels: {service_name: history}

      # Timeouts
      - record: schedule_to_start_timeout
        expr: everspan_task_timeouts_total{kind="activity", timeout="schedule_to_start"}
        labels: {service_name: history, operation: TimerActiveTaskActivityTimeout}
      - record: start_to_close_timeout
        expr: everspan_task_timeouts_total{kind="activity", timeout="start_to_close"}
        labels: {service_name: history, operation: TimerActiveTaskActivityTimeout}
      - record: schedule_to_close_timeout
        expr: everspan_task_timeouts_total{kind="activity", timeout="schedule_to_close"}
        labels: {service_name: history, operation: TimerActiveTaskActivityTimeout}
      - record: heartbeat_timeout
        expr: everspan_task_timeouts_total{kind="activity", timeout="heartbeat"}
        labels: {service_name: history, operation: TimerActiveTaskActivityTimeout}
      - record: schedule_to_start_timeout
        expr: everspan_task_timeouts_total{kind="workflow", timeout="schedule_to_start"}
        labels: {service_name: history, operation: TimerActiveTaskWorkflowTaskTimeout}
      - record: start_to_close_timeout
        expr: everspan_task_timeouts_total{kind="workflow", timeout="start_to_close"}
        labels: {service_name: history, operation: TimerActiveTaskWorkflowTaskTimeout}

      # Polls and backlog
      - record: poll_success
        expr: everspan_namespace_polls_total{kind="workflow", result="task"}
        labels: {service_name: matching, task_type: Workflow}
      - record: poll_timeouts
        expr: everspan_namespace_polls_total{kind="workflow", result="empty"}
        labels: {service_name: matching, task_type: Workflow}
      - record: poll_success_sync
        expr: everspan_tasks_sync_matched_total{kind="workflow"}
        labels: {service_name: matching, task_type: Workflow}
      - record: approximate_backlog_count
        expr: label_replace(everspan_task_backlog{kind="workflow"}, "taskqueue", "$1", "queue", "(.*)")
        labels: {service_name: matching, task_type: Workflow}
      - record: poll_success
        expr: everspan_namespace_polls_total{kind="activity", result="task"}
        labels: {service_name: matching, task_type: Activity}
      - record: poll_timeouts
        expr: everspan_namespace_polls_total{kind="activity", result="empty"}
        labels: {service_name: matching, task_type: Activity}
      - record: poll_success_sync
        expr: everspan_tasks_sync_matched_total{kind="activity"}
        labels: {service_name: matching, task_type: Activity}
      - record: approximate_backlog_count
        expr: label_replace(everspan_task_backlog{kind="activity"}, "taskqueue", "$1", "queue", "(.*)")
        labels: {service_name: matching, task_type: Activity}

      # Late work
      - record: approximate_backlog_age_seconds
        expr: label_replace(everspan_task_backlog_age_seconds{kind="workflow"}, "taskqueue", "$1", "queue", "(.*)")
        labels: {service_name: matching, task_type: Workflow}
      - record: task_schedule_to_start_latency_bucket
        expr: label_replace(everspan_task_wait_seconds_bucket{kind="workflow"}, "taskqueue", "$1", "queue", "(.*)")
        labels: {service_name: history, task_type: Workflow}
      - record: task_schedule_to_start_latency_sum
        expr: label_replace(everspan_task_wait_seconds_sum{kind="workflow"}, "taskqueue", "$1", "queue", "(.*)")
        labels: {service_name: history, task_type: Workflow}
      - record: task_schedule_to_start_latency_count
        expr: label_replace(everspan_task_wait_seconds_count{kind="workflow"}, "taskqueue", "$1", "queue", "(.*)")
        labels: {service_name: history, task_type: Workflow}
      - record: approximate_backlog_age_seconds
        expr: label_replace(everspan_task_backlog_age_seconds{kind="activity"}, "taskqueue", "$1", "queue", "(.*)")
        labels: {service_name: matching, task_type: Activity}
      - record: task_schedule_to_start_latency_bucket
        expr: label_replace(everspan_task_wait_seconds_bucket{kind="activity"}, "taskqueue", "$1", "queue", "(.*)")
        labels: {service_name: history, task_type: Activity}
      - record: task_schedule_to_start_latency_sum
        expr: label_replace(everspan_task_wait_seconds_sum{kind="activity"}, "taskqueue", "$1", "queue", "(.*)")
        labels: {service_name: history, task_type: Activity}
      - record: task_schedule_to_start_latency_count
        expr: label_replace(everspan_task_wait_seconds_count{kind="activity"}, "taskqueue", "$1", "queue", "(.*)")
        labels: {service_name: history, task_type: Activity}
      - record: schedule_action_delay_bucket
        expr: everspan_schedule_delay_seconds_bucket
        labels: {service_name: history}
      - record: schedule_action_delay_sum
        expr: everspan_schedule_delay_seconds_sum
        labels: {service_name: history}
      - record: schedule_action_delay_count
        expr: everspan_schedule_delay_seconds_count
        labels: {service_name: history}

      # Shards
      - record: numshards_gauge
        expr: everspan_shard_actors
        labels: {service_name: history}
