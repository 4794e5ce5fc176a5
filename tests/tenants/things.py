"""What a tenant owns: one thing of each kind, made when a case needs it, and their identifiers."""

from __future__ import annotations

import base64
import uuid
from typing import Any, Callable

import grpc
from raw_worker import command

from support.concurrency_limits import Limits
from support.polling import until
from surface import RPCS
from tenant import DAY, SERVED, Tenant, new_tag

# Identifiers by their kind.
Ids = dict[str, Any]

# Kinds of identifiers that clients choose.
NAMES = """workflow_id activity_id operation_id schedule_id job_id rule_id update_id task_queue
    sticky_queue worker_key deployment build_id endpoint attribute subscription""".split()
# Those that the server makes. They name nothing until their thing is made.
UUIDS = ["run_id", "endpoint_id"]
TOKENS = ["task_token", "page_token", "long_poll_token", "conflict_token", "callback_token"]
GONE = "it is gone"
# A batch operation that is too slow to end.
SLOW_BATCH = {
    "executions": [{"workflow_id": f"none-{n}", "run_id": str(uuid.uuid4())} for n in range(9)],
    "signal_operation": {"signal": "s"},
    "max_operations_per_second": 0.001,
}
CALLBACK_HEADER = "temporal-callback-token"
OPTIONS = {
    "activity_options": {"heartbeat_timeout": DAY},
    "update_mask": {"paths": ["heartbeat_timeout"]},
}


def schedule_of(ids: Ids, workflow_type: str) -> dict[str, Any]:
    start = {
        "workflow_id": "scheduled",
        "workflow_type": {"name": workflow_type},
        "task_queue": {"name": ids["task_queue"]},
    }
    return {"spec": {"cron_string": ["0 0 1 1 * 2020,2099"]}, "action": {"start_workflow": start}}


def rule_of(ids: Ids) -> dict[str, Any]:
    return {
        "id": ids["rule_id"],
        "activity_start": {"predicate": "ActivityType = 'none'"},
        "actions": [{"activity_pause": {}}],
    }


def version_of(ids: Ids) -> dict[str, Any]:
    return {"deployment_name": ids["deployment"], "build_id": ids["build_id"]}


def deployment_options(ids: Ids) -> dict[str, Any]:
    return version_of(ids) | {"worker_versioning_mode": "WORKER_VERSIONING_MODE_VERSIONED"}


def heartbeat_of(ids: Ids, identity: str) -> dict[str, Any]:
    return {
        "worker_instance_key": ids["worker_key"],
        "worker_identity": identity,
        "task_queue": ids["task_queue"],
        "status": "WORKER_STATUS_RUNNING",
    }


class Things:
    """Each method makes a thing, notes its identifiers, and adds a look that shows any change."""

    def __init__(self, tenant: Tenant) -> None:
        self.tenant, self.call, self.tag = tenant, tenant.call, new_tag()
        self.ids: Ids = (
            {kind: f"{kind.replace('_', '')}{self.tag}" for kind in NAMES}
            | {kind: str(uuid.uuid4()) for kind in UUIDS}
            | dict.fromkeys(TOKENS, b"")
            | {"namespace": tenant.name, "inner_namespace": tenant.name, "namespace_id": tenant.id}
            | {"key_id": tenant.key.split("_")[1]}
        )
        self.looks: list[Callable[[], Any]] = []
        # Looks at what a restart ends.
        self.looks_in_memory: list[Callable[[], Any]] = []
        self.pending: list[Any] = []

    def state(self, in_memory: bool = True) -> list[Any]:
        def seen(look: Callable[[], Any]) -> Any:
            try:
                return look()
            except grpc.RpcError as error:
                assert error.code() == grpc.StatusCode.NOT_FOUND, error
                return GONE

        return [seen(look) for look in self.looks + (self.looks_in_memory if in_memory else [])]

    def close(self) -> None:
        for call in self.pending:
            call.cancel()

    @property
    def execution(self) -> dict[str, str]:
        return {"workflow_id": self.ids["workflow_id"], "run_id": self.ids["run_id"]}

    @property
    def queue(self) -> dict[str, str]:
        return {"name": self.ids["task_queue"]}

    def history(self) -> list[Any]:
        return list(
            self.call("GetWorkflowExecutionHistory", execution=self.execution).history.events
        )

    def describe(self) -> Any:
        return self.call("DescribeWorkflowExecution", execution=self.execution)

    def poll(self, kind: str, **fields: Any) -> Any:
        task = self.call(f"Poll{kind}TaskQueue", **{"task_queue": self.queue} | fields)
        assert task.task_token, f"no {kind} task came"
        self.ids["task_token"] = task.task_token
        return task

    def respond(self, *commands: dict[str, Any], **fields: Any) -> None:
        """Takes the workflow's task, and completes it."""
        token = self.poll("Workflow").task_token
        self.call("RespondWorkflowTaskCompleted", task_token=token, commands=commands, **fields)

    def signal(self) -> None:
        self.call(
            "SignalWorkflowExecution",
            workflow_execution=self.execution,
            signal_name="next",
            request_id=new_tag(),
        )

    def namespace(self) -> None:
        self.looks += [
            lambda: self.call("DescribeNamespace"),
            lambda: self.call("ListSearchAttributes"),
        ]

    def attribute(self) -> None:
        kind = "INDEXED_VALUE_TYPE_KEYWORD"
        self.call("AddSearchAttributes", search_attributes={self.ids["attribute"]: kind})

    def concurrency_limit(self) -> None:
        limits = Limits(self.tenant.world.server.http, self.tenant.name, self.tenant.key)
        self.ids["limit_number"] = str(limits.set(1, task_queue=self.ids["task_queue"]))
        self.looks.append(lambda: limits.call("ListConcurrencyLimits"))

    def paused_queue(self) -> None:
        self.concurrency_limit()
        limits = Limits(self.tenant.world.server.http, self.tenant.name, self.tenant.key)
        limits.call("PauseWork", scope={"task_queue": self.ids["task_queue"]})

    def started(self, **fields: Any) -> None:
        """A workflow whose first task waits."""
        start = {
            "workflow_id": self.ids["workflow_id"],
            "workflow_type": {"name": self.tenant.secret},
            "task_queue": self.queue,
            "input": self.tenant.payloads,
            "workflow_task_timeout": {"seconds": 120},
        }
        self.ids["run_id"] = self.call("StartWorkflowExecution", **start | fields).run_id
        self.looks += [self.history, self.describe]

    def scheduled_activity(self) -> None:
        """A workflow whose activity waits."""
        self.started()
        self.respond(
            command(
                "schedule_activity_task",
                activity_id=self.ids["activity_id"],
                activity_type={"name": self.tenant.secret},
                task_queue=self.queue,
                input=self.tenant.payloads,
                start_to_close_timeout=DAY,
            )
        )

    def workflow(self) -> None:
        """A workflow whose activity runs, with the activity's token."""
        self.scheduled_activity()
        self.poll("Activity")

    def workflow_task(self) -> None:
        self.started()
        self.poll("Workflow")

    def query_task(self) -> None:
        self.started()
        self.respond()
        query = self.tenant.begin(
            "QueryWorkflow", execution=self.execution, query={"query_type": "q"}
        )
        self.pending.append(query)
        self.poll("Workflow")
        self.looks_in_memory.append(query.done)

    def served_workflow(self) -> None:
        """A workflow with a worker, and with an update that has completed."""
        self.tenant.start_worker()
        self.started(task_queue={"name": SERVED})
        self.call(
            "UpdateWorkflowExecution",
            workflow_execution=self.execution,
            request={"meta": {"update_id": self.ids["update_id"]}, "input": {"name": "u"}},
        )

    def activity(self) -> None:
        """An activity without a workflow that runs, with its token."""
        named = {"activity_id": self.ids["activity_id"]}
        self.ids["run_id"] = self.call(
            "StartActivityExecution",
            **named,
            activity_type={"name": self.tenant.secret},
            task_queue=self.queue,
            input=self.tenant.payloads,
            start_to_close_timeout=DAY,
        ).run_id
        self.ids["long_poll_token"] = self.call(
            "DescribeActivityExecution", **named
        ).long_poll_token
        self.poll("Activity")
        self.looks.append(lambda: self.call("DescribeActivityExecution", **named))

    def endpoint(self, namespace: str = "") -> None:
        worker = {"namespace": namespace or self.tenant.name, "task_queue": self.ids["task_queue"]}
        spec = {"name": self.ids["endpoint"], "target": {"worker": worker}}
        spec["description"] = self.tenant.payload
        operator = self.tenant.world.operator
        made = self.ids["endpoint_id"] = operator.call("CreateNexusEndpoint", spec=spec).endpoint.id
        self.looks.append(lambda: operator.call("GetNexusEndpoint", id=made))

    def nexus_request(self) -> dict[str, Any]:
        self.endpoint()
        return {
            "endpoint": self.ids["endpoint"],
            "service": self.tenant.secret,
            "operation": "o",
            "input": self.tenant.payload,
        }

    def take_nexus_task(self) -> None:
        text = self.poll("Nexus").request.start_operation.callback_header[CALLBACK_HEADER]
        self.ids["callback_token"] = base64.urlsafe_b64decode(text + "==")

    def accept_nexus_task(self) -> None:
        response = {"start_operation": {"async_success": {"operation_token": "later"}}}
        self.call("RespondNexusTaskCompleted", task_token=self.ids["task_token"], response=response)

    def requested_operation(self) -> None:
        """A Nexus operation without a workflow, whose request waits."""
        named = {"operation_id": self.ids["operation_id"]}
        started = self.call("StartNexusOperationExecution", **named, **self.nexus_request())
        self.ids["run_id"] = started.run_id
        described = self.call("DescribeNexusOperationExecution", **named)
        self.ids["long_poll_token"] = described.long_poll_token
        # Requests time out after ten seconds, so their attempts are no part of the state.
        self.looks.append(lambda: self.call("DescribeNexusOperationExecution", **named).info.status)

    def operation_task(self) -> None:
        self.requested_operation()
        self.take_nexus_task()

    def operation(self) -> None:
        """A Nexus operation without a workflow, which waits for its completion."""
        self.operation_task()
        self.accept_nexus_task()
        named = {"operation_id": self.ids["operation_id"]}
        self.looks.append(
            lambda: self.call("DescribeNexusOperationExecution", **named).info.cancellation_info
        )

    def workflow_operation_task(self) -> None:
        """A workflow with a Nexus operation, whose request a worker has."""
        self.started()
        self.looks.remove(self.describe)
        self.respond(command("schedule_nexus_operation", **self.nexus_request()))
        self.take_nexus_task()

    def workflow_operation(self) -> None:
        self.workflow_operation_task()
        self.accept_nexus_task()

    def schedule(self) -> None:
        named = {"schedule_id": self.ids["schedule_id"]}
        made = self.call(
            "CreateSchedule", **named, schedule=schedule_of(self.ids, self.tenant.secret)
        )
        self.ids["conflict_token"] = made.conflict_token
        self.looks.append(lambda: self.call("DescribeSchedule", **named))

    def batch(self) -> None:
        named = {"job_id": self.ids["job_id"]}
        self.call("StartBatchOperation", **named, **SLOW_BATCH, reason=self.tenant.secret)
        self.looks.append(lambda: self.call("DescribeBatchOperation", **named).state)

    def rule(self) -> None:
        # A namespace has ten rules at most, so older ones make room.
        rules = sorted(
            self.call("ListWorkflowRules").rules, key=lambda r: r.create_time.ToNanoseconds()
        )
        for rule in rules[:-4]:
            self.call("DeleteWorkflowRule", rule_id=rule.spec.id)
        self.call("CreateWorkflowRule", spec=rule_of(self.ids), description=self.tenant.secret)
        self.looks.append(lambda: self.call("DescribeWorkflowRule", rule_id=self.ids["rule_id"]))

    def subscription(self) -> None:
        http, name = self.tenant.world.server.http, self.ids["subscription"]
        call = Limits(http, self.tenant.name, self.tenant.key).call

        def listed() -> list[Any]:
            return call("ListSubscriptions").get("subscriptions", [])

        # As with rules.
        for old in sorted(listed(), key=lambda one: one["created"])[:-3]:
            call("RemoveSubscription", name=old["name"])
        self.ids["receiver"] = url = f"http://{http}/healthz"
        nothing = f"WorkflowId = 'no{self.tenant.secret}'"
        call("AddSubscription", name=name, url=url, events=["failed"], filter=nothing)
        self.looks.append(lambda: [one for one in listed() if one["name"] == name])

    def worker(self) -> None:
        self.call(
            "RecordWorkerHeartbeat", worker_heartbeat=[heartbeat_of(self.ids, self.tenant.secret)]
        )
        key = self.ids["worker_key"]
        self.looks_in_memory.append(lambda: self.call("DescribeWorker", worker_instance_key=key))

    def queue_config(self) -> None:
        kind = {"task_queue_type": "TASK_QUEUE_TYPE_ACTIVITY"}
        limit = {"rate_limit": {"requests_per_second": 1000}, "reason": self.tenant.secret}
        self.call(
            "UpdateTaskQueueConfig",
            task_queue=self.ids["task_queue"],
            update_queue_rate_limit=limit,
            **kind,
        )
        self.looks.append(
            lambda: (
                self.call(
                    "DescribeTaskQueue", task_queue=self.queue, report_config=True, **kind
                ).config
            )
        )

    def empty_deployment(self) -> None:
        named = {"deployment_name": self.ids["deployment"]}
        self.ids["conflict_token"] = self.call("CreateWorkerDeployment", **named).conflict_token
        self.looks.append(lambda: self.call("DescribeWorkerDeployment", **named))

    def deployment(self) -> None:
        """A worker deployment with one version."""
        self.empty_deployment()
        version = version_of(self.ids)
        self.call("CreateWorkerDeploymentVersion", deployment_version=version)
        described = self.call("DescribeWorkerDeployment", deployment_name=self.ids["deployment"])
        self.ids["conflict_token"] = described.conflict_token
        self.looks.append(
            lambda: self.call("DescribeWorkerDeploymentVersion", deployment_version=version)
        )

    def versioned_queue(self) -> None:
        """A version of a deployment whose worker polls the task queue."""
        options = deployment_options(self.ids)
        poll = self.tenant.begin(
            "PollWorkflowTaskQueue", task_queue=self.queue, deployment_options=options
        )
        version = version_of(self.ids)
        self.looks.append(
            lambda: (
                self.call(
                    "DescribeWorkerDeploymentVersion", deployment_version=version
                ).version_task_queues
            )
        )
        until(lambda: self.state()[-1] not in (GONE, []), "the version's task queue")
        poll.cancel()

    def page_token(self, rpc: str, **fields: Any) -> None:
        """The token after the first row of a list or a history."""
        [size] = [name for name in RPCS[rpc].fields if name.endswith("page_size")]
        self.ids["page_token"] = self.call(rpc, **{size: 1}, **fields).next_page_token
        assert self.ids["page_token"], f"{rpc} needs two rows: add them in `populate`"


def populate(tenant: Tenant) -> None:
    """Gives every list of a namespace two rows."""
    for _ in range(2):
        for make in (Things.activity, Things.operation, Things.schedule, Things.batch, Things.rule):
            make(Things(tenant))
        for make in (Things.worker, Things.deployment, Things.workflow):
            make(Things(tenant))
        closed = Things(tenant)
        closed.started()
        tenant.call("TerminateWorkflowExecution", workflow_execution=closed.execution)
