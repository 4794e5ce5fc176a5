"""A valid request for each RPC, made from the names and types of its fields.

A new RPC gets its case by itself. The tables here have what the fields do not tell.
"""

from __future__ import annotations

from dataclasses import replace
from functools import cache, partial
from typing import Any, Callable, Iterator

from support.sdk.http_routes import routes
from surface import RPCS, Rpc
from tenant import DAY, SERVED, TIMEOUT, Answer, Tenant
from things import (
    OPTIONS,
    SLOW_BATCH,
    Ids,
    Things,
    command,
    deployment_options,
    heartbeat_of,
    rule_of,
    schedule_of,
    version_of,
)
from wall import Case, Way, kinds_in

Fields = dict[str, Any]
# The kind of identifier in a field of text or bytes.
KINDS = {
    "namespace": "namespace",
    "workflow_id": "workflow_id",
    "run_id": "run_id",
    "first_execution_run_id": "run_id",
    "activity_id": "activity_id",
    "operation_id": "operation_id",
    "schedule_id": "schedule_id",
    "job_id": "job_id",
    "rule_id": "rule_id",
    "task_queue": "task_queue",
    "sticky_task_queue": "sticky_queue",
    "worker_instance_key": "worker_key",
    "deployment_name": "deployment",
    "build_id": "build_id",
    "task_token": "task_token",
    "next_page_token": "page_token",
    "long_poll_token": "long_poll_token",
    "conflict_token": "conflict_token",
}


def execution(ids: Ids) -> Fields:
    return {"workflow_id": ids["workflow_id"], "run_id": ids["run_id"]}


def update(ids: Ids) -> Fields:
    return {"meta": {"update_id": ids["update_id"]}, "input": {"name": "u"}}


def endpoint(ids: Ids) -> Fields:
    worker = {"namespace": ids["inner_namespace"], "task_queue": ids["task_queue"]}
    return {"name": ids["endpoint"], "target": {"worker": worker}}


# The value of a field by the name of its type.
MESSAGES: dict[str, Callable[[Ids], Any]] = {
    "WorkflowExecution": execution,
    "WorkflowExecutionFilter": execution,
    "TaskQueue": lambda ids: {"name": ids["task_queue"]},
    "UpdateRef": lambda ids: {"workflow_execution": execution(ids), "update_id": ids["update_id"]},
    "Request": update,
    "WorkerDeploymentVersion": version_of,
    "WorkerHeartbeat": lambda ids: heartbeat_of(ids, "guesser"),
    "Schedule": lambda ids: schedule_of(ids, "guess"),
    "EndpointSpec": endpoint,
    "WorkflowType": lambda _: {"name": "guess"},
    "ActivityType": lambda _: {"name": "guess"},
    "WorkflowQuery": lambda _: {"query_type": "q"},
    "WaitPolicy": lambda _: {
        "lifecycle_stage": "UPDATE_WORKFLOW_EXECUTION_LIFECYCLE_STAGE_COMPLETED"
    },
}
# Values that name nothing, by the name of their field.
PLAIN: Fields = {
    "reason": "a guess",
    "signal_name": "guess",
    "start_to_close_timeout": DAY,
    "page_size": 5,
    "maximum_page_size": 5,
    "task_queue_type": "TASK_QUEUE_TYPE_ACTIVITY",
    "report_config": True,
    "include_input": True,
    "ignore_missing_task_queues": True,
}


def multi_operation(ids: Ids) -> Fields:
    named = {"namespace": ids["inner_namespace"]}
    start = named | {
        "workflow_id": ids["workflow_id"],
        "workflow_type": {"name": "guess"},
        "task_queue": {"name": SERVED},
        "workflow_id_conflict_policy": "WORKFLOW_ID_CONFLICT_POLICY_USE_EXISTING",
    }
    updating = named | {
        "workflow_execution": {"workflow_id": ids["workflow_id"]},
        "request": update(ids),
    }
    return {"operations": [{"start_workflow": start}, {"update_workflow": updating}]}


def of_activity(ids: Ids) -> Fields:
    return {"id": ids["activity_id"]}


def by_execution(ids: Ids) -> Fields:
    return {"next_page_token": None, "execution_filter": execution(ids)}


def pinned(ids: Ids) -> Fields:
    pin = {"behavior": "PINNED_OVERRIDE_BEHAVIOR_PINNED", "version": version_of(ids)}
    return {"versioning_override": {"pinned": pin}, "workflow_id": f"new{ids['workflow_id']}"}


HANDLER_ERROR = {"nexus_handler_failure_info": {"type": "BAD_REQUEST"}}
NEXUS_RESULT = {"start_operation": {"sync_success": {}}}
# Further fields of single RPCs. None leaves a field out.
MORE: dict[str, Callable[[Ids], Fields]] = {
    "RegisterNamespace": lambda _: {"workflow_execution_retention_period": DAY},
    "UpdateNamespace": lambda _: {"update_info": {"owner_email": "guess@example.com"}},
    "AddSearchAttributes": lambda ids: {
        "search_attributes": {ids["attribute"]: "INDEXED_VALUE_TYPE_INT"}
    },
    "RemoveSearchAttributes": lambda ids: {"search_attributes": [ids["attribute"]]},
    "ExecuteMultiOperation": multi_operation,
    "ResetWorkflowExecution": lambda _: {"workflow_task_finish_event_id": 4},
    "RespondQueryTaskCompleted": lambda _: {"completed_type": "QUERY_RESULT_TYPE_ANSWERED"},
    "RespondNexusTaskCompleted": lambda _: {"response": NEXUS_RESULT},
    "RespondNexusTaskFailed": lambda _: {"failure": HANDLER_ERROR},
    "PauseActivity": of_activity,
    "UnpauseActivity": of_activity,
    "ResetActivity": of_activity,
    "UpdateActivityOptions": lambda ids: of_activity(ids) | OPTIONS,
    "UpdateActivityExecutionOptions": lambda _: OPTIONS,
    "UpdateWorkflowExecutionOptions": lambda _: {
        "workflow_execution_options": {"priority": {"priority_key": 1}},
        "update_mask": {"paths": ["priority"]},
    },
    "PollWorkflowExecutionTimeSkipping": lambda _: {"fast_forward_id": "f"},
    "TriggerWorkflowRule": lambda ids: {"id": ids["rule_id"]},
    "CreateWorkflowRule": lambda ids: {"spec": rule_of(ids)},
    "PatchSchedule": lambda _: {"patch": {"pause": "a guess"}},
    "ListScheduleMatchingTimes": lambda _: {
        "start_time": {"seconds": 1},
        "end_time": {"seconds": 2},
    },
    "StartNexusOperationExecution": lambda _: {"service": "s", "operation": "o"},
    "StartBatchOperation": lambda _: SLOW_BATCH,
    "UpdateTaskQueueConfig": lambda _: {
        "update_queue_rate_limit": {"rate_limit": {"requests_per_second": 7}}
    },
    "SetWorkerDeploymentRampingVersion": lambda _: {"percentage": 5},
    "SetWorkerDeploymentManager": lambda _: {"manager_identity": "guesser"},
    "UpdateWorkerDeploymentVersionMetadata": lambda _: {
        "upsert_entries": {"guess": {"data": b"1"}}
    },
    "GetNexusEndpoint": lambda ids: {"id": ids["endpoint_id"]},
    "UpdateNexusEndpoint": lambda ids: {"id": ids["endpoint_id"], "version": 1},
    "DeleteNexusEndpoint": lambda ids: {"id": ids["endpoint_id"], "version": 1},
    # A filter would leave no second page.
    "ListOpenWorkflowExecutions": lambda _: {"execution_filter": None},
    "ListClosedWorkflowExecutions": lambda _: {"execution_filter": None},
}
# Other forms of a request. Each is a case of its own.
FORMS: dict[str, dict[str, Callable[[Ids], Fields]]] = {
    "DescribeNamespace": {"by ID": lambda ids: {"namespace": "", "id": ids["namespace_id"]}},
    **{
        rpc: {"by ID": lambda ids: {"namespace": "", "namespace_id": ids["namespace_id"]}}
        for rpc in (
            "DeleteNamespace",
            "SoftDeleteNamespace",
            "RestoreNamespace",
            "DescribeNamespaceRestore",
        )
    },
    "ListNexusEndpoints": {
        "by name": lambda ids: {"next_page_token": None, "name": ids["endpoint"]}
    },
    "ListOpenWorkflowExecutions": {"filtered": by_execution},
    "ListClosedWorkflowExecutions": {"filtered": by_execution},
    "StartWorkflowExecution": {"versioned": pinned},
    "SignalWithStartWorkflowExecution": {"versioned": pinned},
    **{
        f"Poll{kind}TaskQueue": {
            "versioned": lambda ids: {"deployment_options": deployment_options(ids)}
        }
        for kind in ("Workflow", "Activity", "Nexus")
    },
}
# What lists can be filtered by.
FILTERS = {
    "Workflow": {"WorkflowId": "workflow_id", "RunId": "run_id", "RootRunId": "run_id"},
    "Activity": {"ActivityId": "activity_id", "RunId": "run_id"},
    "NexusOperation": {"OperationId": "operation_id", "RunId": "run_id"},
    "Schedule": {"ScheduleId": "schedule_id"},
    "Worker": {"WorkerInstanceKey": "worker_key"},
}


def filtered(rpc: Rpc, ids: Ids) -> Fields:
    [columns] = [columns for rows, columns in FILTERS.items() if rows in rpc.name]
    query = " OR ".join(f"{column} = '{ids[kind]}'" for column, kind in columns.items())
    return {"query": query, "next_page_token": None}


def then(rpc: str, fields: Callable[[Things], Fields]) -> Callable[[Things], None]:
    return lambda things: things.call(rpc, **fields(things))


def of_run(kind: str) -> Callable[[Things], Fields]:
    return lambda things: {kind: things.ids[kind], "run_id": things.ids["run_id"]}


def cancel_activity(things: Things) -> None:
    things.signal()
    token = things.ids["task_token"]
    things.respond(command("request_cancel_activity_task", scheduled_event_id=5))
    things.ids["task_token"] = token


END_ACTIVITY = then("TerminateActivityExecution", of_run("activity_id"))
END_OPERATION = then("TerminateNexusOperationExecution", of_run("operation_id"))
CANCEL_ACTIVITY = then("RequestCancelActivityExecution", of_run("activity_id"))
Makers = list[Callable[[Things], None]]
# The things that a request is about, by the table's column. The RPC's fields choose among several.
SUBJECTS: dict[tuple[str, str | None], Makers] = {
    ("Workflow", None): [Things.workflow],
    ("Workflow", "TaskToken"): [Things.workflow_task],
    ("Workflow", "QueryToken"): [Things.query_task],
    ("Schedule", None): [Things.schedule],
    ("Activity", None): [Things.activity, Things.workflow],
    ("AnyActivity", None): [Things.activity, Things.workflow],
    ("AnyActivity", "TaskToken"): [Things.activity, Things.workflow],
    ("Operation", None): [Things.operation],
    ("AnyOperation", "NexusToken"): [Things.operation_task, Things.workflow_operation_task],
}
# The same for other RPCs, by the first kind of identifier that they have.
OWNERS: dict[str, Callable[[Things], None]] = {
    "job_id": Things.batch,
    "rule_id": Things.rule,
    "subscription": Things.subscription,
    "deployment": Things.deployment,
    "attribute": Things.attribute,
    "endpoint": Things.endpoint,
    "endpoint_id": Things.endpoint,
    "workflow_id": Things.workflow,
    "activity_id": Things.activity,
    "operation_id": Things.operation,
    "schedule_id": Things.schedule,
    "worker_key": Things.worker,
    "task_queue": Things.queue_config,
}
# RPCs that need other things.
INSTEAD: dict[str, Callable[[Things], None]] = {
    "QueryWorkflow": Things.served_workflow,
    "UpdateWorkflowExecution": Things.served_workflow,
    "PollWorkflowExecutionUpdate": Things.served_workflow,
    "ExecuteMultiOperation": Things.served_workflow,
    "PollWorkflowTaskQueue": Things.started,
    "PollActivityTaskQueue": Things.scheduled_activity,
    "PollNexusTaskQueue": Things.requested_operation,
    "DeleteWorkerDeployment": Things.empty_deployment,
}
# What happens to the things before the request, by RPC, or by RPC and thing.
BEFORE: dict[str, Callable[[Things], None]] = {
    "UnpauseWorkflowExecution": then("PauseWorkflowExecution", of_run("workflow_id")),
    "UnpauseActivityExecution activity": then("PauseActivityExecution", of_run("activity_id")),
    "TriggerWorkflowRule": Things.rule,
    "PollActivityExecution": END_ACTIVITY,
    "PollNexusOperationExecution": END_OPERATION,
    "RespondActivityTaskCanceled activity": CANCEL_ACTIVITY,
    "RespondActivityTaskCanceledById activity": CANCEL_ACTIVITY,
    "RespondActivityTaskCanceled workflow": cancel_activity,
    "RespondActivityTaskCanceledById workflow": cancel_activity,
    "GetWorkflowExecutionHistory": lambda t: t.page_token(
        "GetWorkflowExecutionHistory", execution=t.execution
    ),
    "GetWorkflowExecutionHistoryReverse": lambda t: t.page_token(
        "GetWorkflowExecutionHistoryReverse", execution=t.execution
    ),
    # A tenant has one namespace. The token after it is its name.
    "ListNamespaces": lambda t: t.ids.update(page_token=t.tenant.name.encode()),
}
EXISTS = {"ALREADY_EXISTS", "409"}
DENIED = {"PERMISSION_DENIED", "403"}
REMOVED = {"UNIMPLEMENTED", "501"}
# RPCs that refuse even a request about the caller's own things.
REFUSED: dict[str, set[str]] = {
    "RegisterNamespace": EXISTS,
    "StartBatchOperation": EXISTS,
    # The tenants' namespaces were never restored.
    "DescribeNamespaceRestore": {"NOT_FOUND"},
    # There is no archive, and no version has a compute configuration.
    "ListArchivedWorkflowExecutions": {"INVALID_ARGUMENT", "400"},
    "ValidateWorkerDeploymentVersionComputeConfig": {"INVALID_ARGUMENT", "400"},
    **dict.fromkeys(
        """UpdateWorkerBuildIdCompatibility GetWorkerBuildIdCompatibility GetWorkerTaskReachability
        UpdateWorkerVersioningRules GetWorkerVersioningRules""".split(),
        DENIED,
    ),
    **dict.fromkeys(
        """DescribeDeployment ListDeployments GetDeploymentReachability GetCurrentDeployment
        SetCurrentDeployment""".split(),
        REMOVED,
    ),
}
# A poll returns empty one second before its deadline.
POLL_TIMEOUT = 1.05


def fields_of(rpc: Rpc, form: Callable[[Ids], Fields], ids: Ids) -> Fields:
    given = (MORE[rpc.name](ids) if rpc.name in MORE else {}) | form(ids)
    fields = {}
    for name, field in rpc.fields.items():
        kind = field.message_type.name if field.message_type else None
        if name in given:
            value = given[name]
        elif kind in MESSAGES:
            value = [MESSAGES[kind](ids)] if field.is_repeated else MESSAGES[kind](ids)
        else:
            value = ids[KINDS[name]] if name in KINDS else PLAIN.get(name)
        if value is not None:
            fields[name] = value
    return fields


@cache
def endpoint_of(tenant: Tenant) -> str:
    things = Things(tenant)
    things.endpoint()
    return things.ids["endpoint"]


def ways_of(rpc: Rpc, build: Callable[[Ids], Fields]) -> dict[str, Way]:
    def request(tenant: Tenant, ids: Ids) -> Fields:
        fields = build(ids)
        if "endpoint" in rpc.fields:
            # All namespaces share the names of endpoints: see test_wall_nexus.py.
            fields["endpoint"] = endpoint_of(tenant)
        return tenant.completed(rpc.name, fields)

    def by_grpc(tenant: Tenant, ids: Ids) -> Answer:
        fields = request(tenant, ids)
        if not (rpc.name.startswith("Poll") and rpc.name.endswith("TaskQueue")):
            return tenant.by_grpc(rpc.method, fields)
        for _ in range(int(TIMEOUT)):
            answer = tenant.by_grpc(rpc.method, fields, POLL_TIMEOUT)
            if answer.code != "DEADLINE_EXCEEDED":
                break
        return answer

    def by_route(route: tuple[str, str, str], tenant: Tenant, ids: Ids) -> Answer | None:
        return tenant.by_route(route, rpc.method, request(tenant, ids))

    by_routes = {f"{route[0]} {route[1]}": partial(by_route, route) for route in routes(rpc.method)}
    return {"gRPC": by_grpc} | by_routes


def case_of(rpc: Rpc, name: str, form: Callable[[Ids], Fields], thing: Any = None) -> Case:
    build = partial(fields_of, rpc, form)
    kinds = kinds_in(build)
    own_codes = DENIED if rpc.is_for_operators else REFUSED.get(rpc.name, set())
    own_codes = own_codes if rpc.works else own_codes | REMOVED
    owner = next((make for kind, make in OWNERS.items() if kind in kinds), None)
    thing = INSTEAD.get(rpc.name, thing or owner)
    before = BEFORE.get(f"{rpc.name} {thing and thing.__name__}", BEFORE.get(rpc.name))
    has_pages = any(field.endswith("page_size") for field in rpc.fields) and not own_codes

    def make(things: Things) -> None:
        if thing:
            thing(things)
        if before:
            before(things)
        elif "page_token" in kinds and has_pages:
            things.page_token(rpc.name)

    ends_namespace = rpc.name in ("DeleteNamespace", "DeprecateNamespace", "SoftDeleteNamespace")
    return Case(name, kinds, make, ways_of(rpc, build), rpc.changes, own_codes, ends_namespace)


def cases_of(rpc: Rpc) -> Iterator[Case]:
    things = [None] if rpc.subject == "Nothing" else SUBJECTS[rpc.subject, rpc.token]
    if rpc.subject == "Activity" and "workflow_id" not in rpc.fields:
        things = [Things.activity]
    for thing in things:
        name = f"{rpc.name}-{thing.__name__}" if thing and len(things) > 1 else rpc.name
        left_out = {"workflow_id": None} if thing is Things.activity else {}
        yield case_of(rpc, name, lambda _, left_out=left_out: left_out, thing)
    forms = dict(FORMS.get(rpc.name, {}))
    if "query" in rpc.fields and not rpc.fields["query"].message_type:
        forms["filtered"] = partial(filtered, rpc)
    for name, form in forms.items():
        case = case_of(rpc, f"{rpc.name}-{name.replace(' ', '-')}", form)
        make = Things.versioned_queue if name == "versioned" else case.make
        yield replace(case, make=make, is_filter=name == "filtered")


CASES = {rpc.name: list(cases_of(rpc)) for rpc in RPCS.values()}
