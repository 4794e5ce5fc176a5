"""A call whose answer was lost comes again under the same request ID, and changes nothing: at once,
when what it made or changed has closed, and when another run has followed.

The calls are found in the API itself: one that bears a request ID and starts to work needs a line
in `CASES` below. What happens between the two is drawn from a seed (`EVERSPAN_SEED`).
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import os
import random
from datetime import timedelta
from typing import Any, Awaitable, Callable

import pytest
from temporalio import workflow
from temporalio.api.command.v1 import message_pb2 as command
from temporalio.api.common.v1 import WorkflowExecution, WorkflowType
from temporalio.api.enums.v1 import command_type_pb2 as command_type
from temporalio.api.enums.v1 import workflow_pb2 as policies
from temporalio.api.schedule.v1 import message_pb2 as schedule
from temporalio.api.taskqueue.v1 import TaskQueue
from temporalio.api.workflow.v1 import NewWorkflowExecutionInfo
from temporalio.api.workflowservice.v1 import request_response_pb2 as api
from temporalio.client import Client, WithStartWorkflowOperation
from temporalio.common import WorkflowIDConflictPolicy
from temporalio.service import RPCError, RPCStatusCode

from helpers import working
from polling import eventually
from rpcs import create_worker_endpoint, reset_request

# How often each call is tried, and how much may happen before it comes again.
TRIES = 6
STEPS_MAX = 3
PATIENCE = timedelta(seconds=30)


def bearing_request_ids() -> list[str]:
    """The calls of the API whose request has a request ID."""
    suffix = "Request"
    messages = api.DESCRIPTOR.message_types_by_name.items()
    return [
        name.removesuffix(suffix)
        for name, message in messages
        if name.endswith(suffix) and "request_id" in message.fields_by_name
    ]


class Subject:
    """A workflow or schedule of a test's own, driven by bare calls."""

    def __init__(self, client: Client, name: str, chance: random.Random) -> None:
        self.client, self.name, self.chance = client, name, chance

    async def call(self, method: str, request: Any) -> Any:
        """Makes a call by the API's name for it."""
        snake = "".join("_" + c.lower() if c.isupper() else c for c in method).strip("_")
        # Lists are limited to some a second; those who ask for more ask again.
        ask = getattr(self.client.workflow_service, snake)
        return await ask(request, retry=True, timeout=PATIENCE)

    def start_fields(self) -> dict[str, Any]:
        """What starts the workflow."""
        return {
            "workflow_id": self.name,
            "workflow_type": WorkflowType(name="Subject"),
            "task_queue": TaskQueue(name=self.name),
        }

    async def begin(self) -> None:
        """An open run with a workflow task behind it, and an activity that nobody takes."""
        request = api.StartWorkflowExecutionRequest(namespace="default", **self.start_fields())
        await self.call("StartWorkflowExecution", request)
        activity = command.ScheduleActivityTaskCommandAttributes(
            activity_id="a", task_queue=TaskQueue(name=f"{self.name}-activities")
        )
        activity.activity_type.name = "A"
        activity.start_to_close_timeout.seconds = 60
        await self.answer_task(
            command.Command(
                command_type=command_type.COMMAND_TYPE_SCHEDULE_ACTIVITY_TASK,
                schedule_activity_task_command_attributes=activity,
            )
        )

    async def answer_task(self, *commands: command.Command) -> None:
        """Takes the workflow task and completes it."""
        queue = TaskQueue(name=self.name)
        task = await self.call(
            "PollWorkflowTaskQueue",
            api.PollWorkflowTaskQueueRequest(namespace="default", task_queue=queue),
        )
        assert task.task_token, "no workflow task"
        await self.call(
            "RespondWorkflowTaskCompleted",
            api.RespondWorkflowTaskCompletedRequest(task_token=task.task_token, commands=commands),
        )

    async def described(self, run_id: str = "") -> api.DescribeWorkflowExecutionResponse:
        """A run as it stands, without a run ID the latest."""
        run = WorkflowExecution(workflow_id=self.name, run_id=run_id)
        request = api.DescribeWorkflowExecutionRequest(namespace="default", execution=run)
        return await self.call("DescribeWorkflowExecution", request)

    async def stands(self, *statuses: str) -> bool:
        """Whether the latest run has one of these statuses."""
        found = await self.described()
        # This SDK is told that a paused run is running, since it does not know the status.
        if found.workflow_extended_info.HasField("pause_info"):
            return "_PAUSED" in statuses
        status = found.workflow_execution_info.status
        return policies.WorkflowExecutionStatus.Name(status).endswith(statuses)

    async def go_on_unpaused(self) -> None:
        """Ends a pause of the run, under another request ID."""
        if await self.stands("_PAUSED"):
            fields = {"workflow_id": self.name, "request_id": f"other-{self.chance.random()}"}
            request = api.UnpauseWorkflowExecutionRequest(namespace="default", **fields)
            await self.call("UnpauseWorkflowExecution", request)

    async def close(self) -> None:
        """The latest run closes."""
        if await self.stands("_RUNNING", "_PAUSED"):
            await self.client.get_workflow_handle(self.name).terminate()

    async def continue_as_new(self) -> None:
        """Another run follows the latest."""
        await self.go_on_unpaused()
        if not await self.stands("_RUNNING"):
            return
        await self.client.get_workflow_handle(self.name).signal("something to do")
        await self.answer_task(
            command.Command(
                command_type=command_type.COMMAND_TYPE_CONTINUE_AS_NEW_WORKFLOW_EXECUTION,
                continue_as_new_workflow_execution_command_attributes={},
            )
        )

        async def has_a_task() -> bool:
            return (await self.described()).workflow_execution_info.history_length > 1

        # Runs do not follow each other faster than once a second.
        await eventually(has_a_task, "the next run's first task")

    async def seen(self) -> Any:
        """All that the server tells of the workflow's runs, and of the schedule."""
        query = f"WorkflowId = '{self.name}'"
        request = api.ListWorkflowExecutionsRequest(namespace="default", query=query)
        runs = {}
        for found in (await self.call("ListWorkflowExecutions", request)).executions:
            run_id = found.execution.run_id
            run = await self.described(run_id)
            activities = [
                (a.attempt, a.paused, str(a.activity_options)) for a in run.pending_activities
            ]
            handle = self.client.get_workflow_handle(self.name, run_id=run_id)
            kinds = [event.event_type async for event in handle.fetch_history_events()]
            runs[run_id] = (run.workflow_execution_info.status, kinds, activities)
        try:
            request = api.DescribeScheduleRequest(namespace="default", schedule_id=self.name)
            found = await self.call("DescribeSchedule", request)
            schedules = (str(found.schedule), found.conflict_token, found.info.action_count)
        except RPCError as error:
            assert error.status == RPCStatusCode.NOT_FOUND
            schedules = None
        query = f"ActivityId = '{self.name}'"
        request = api.ListActivityExecutionsRequest(namespace="default", query=query)
        alone = []
        for found in (await self.call("ListActivityExecutions", request)).executions:
            named = {"activity_id": self.name, "run_id": found.run_id}
            request = api.DescribeActivityExecutionRequest(namespace="default", **named)
            alone.append((await self.call("DescribeActivityExecution", request)).info)
        query = f"OperationId = '{self.name}'"
        request = api.ListNexusOperationExecutionsRequest(namespace="default", query=query)
        for found in (await self.call("ListNexusOperationExecutions", request)).operations:
            named = {"operation_id": self.name, "run_id": found.run_id}
            request = api.DescribeNexusOperationExecutionRequest(namespace="default", **named)
            operation = (await self.call("DescribeNexusOperationExecution", request)).info
            # Of an open one, it grows.
            operation.ClearField("execution_duration")
            alone.append(operation)
        return runs, schedules, alone


Make = Callable[[Subject], dict[str, Any]]


def any_start(s: Subject) -> dict[str, Any]:
    """A start that does anything to what it finds."""
    reuse = [
        policies.WORKFLOW_ID_REUSE_POLICY_ALLOW_DUPLICATE,
        policies.WORKFLOW_ID_REUSE_POLICY_ALLOW_DUPLICATE_FAILED_ONLY,
    ]
    conflict = [
        policies.WORKFLOW_ID_CONFLICT_POLICY_USE_EXISTING,
        policies.WORKFLOW_ID_CONFLICT_POLICY_TERMINATE_EXISTING,
    ]
    return s.start_fields() | {
        "workflow_id_reuse_policy": s.chance.choice(reuse),
        "workflow_id_conflict_policy": s.chance.choice(conflict),
    }


def of_run(s: Subject) -> dict[str, Any]:
    """The latest run, by the workflow's ID."""
    return {"workflow_execution": WorkflowExecution(workflow_id=s.name)}


def of_activity(s: Subject) -> dict[str, Any]:
    """The activity, in the newer calls."""
    return {"workflow_id": s.name, "activity_id": "a"}


def a_schedule(s: Subject) -> dict[str, Any]:
    """A schedule that acts only when asked to."""
    action = NewWorkflowExecutionInfo(
        workflow_id=f"{s.name}-scheduled",
        workflow_type=WorkflowType(name="Subject"),
        task_queue=TaskQueue(name=s.name),
    )
    asked = schedule.Schedule(action=schedule.ScheduleAction(start_workflow=action))
    return {"schedule_id": s.name, "schedule": asked}


async def nothing(_: Subject) -> None:
    """What the call is about is what it makes."""


async def create_deployment(s: Subject) -> None:
    """A worker deployment without versions."""
    request = api.CreateWorkerDeploymentRequest(namespace="default", deployment_name=s.name)
    await s.call("CreateWorkerDeployment", request)


async def create_version(s: Subject) -> None:
    """A worker deployment with a version."""
    await create_deployment(s)
    version = {"deployment_name": s.name, "build_id": "1"}
    request = api.CreateWorkerDeploymentVersionRequest(
        namespace="default", deployment_version=version
    )
    await s.call("CreateWorkerDeploymentVersion", request)


async def create_schedule(s: Subject) -> None:
    """A schedule to be changed."""
    request = api.CreateScheduleRequest(namespace="default", request_id="made", **a_schedule(s))
    await s.call("CreateSchedule", request)


def alone(s: Subject) -> dict[str, Any]:
    """An activity without a workflow."""
    return {"activity_id": s.name}


def alone_start(s: Subject) -> dict[str, Any]:
    """What starts one."""
    return {
        "activity_id": s.name,
        "activity_type": {"name": "A"},
        "task_queue": TaskQueue(name=s.name),
        "start_to_close_timeout": {"seconds": 60},
    }


async def start_alone(s: Subject) -> None:
    """An activity without a workflow, which nobody takes."""
    request = api.StartActivityExecutionRequest(
        namespace="default", request_id="made", **alone_start(s)
    )
    await s.call("StartActivityExecution", request)


async def end_alone(s: Subject) -> None:
    """That activity is cancelled, unless it ended before."""
    request = api.RequestCancelActivityExecutionRequest(
        namespace="default", request_id="end", **alone(s)
    )
    with contextlib.suppress(RPCError):
        await s.call("RequestCancelActivityExecution", request)


def operation(s: Subject) -> dict[str, Any]:
    """A Nexus operation without a workflow."""
    return {"operation_id": s.name}


def operation_start(s: Subject) -> dict[str, Any]:
    """What starts one."""
    return operation(s) | {"endpoint": endpoint_of(s), "service": "S", "operation": "O"}


def endpoint_of(s: Subject) -> str:
    """The endpoint's name, which allows less than an ID."""
    return f"e-{hashlib.sha256(s.name.encode()).hexdigest()[:16]}"


async def create_endpoint(s: Subject) -> None:
    """An endpoint without workers."""
    await create_worker_endpoint(s.client, endpoint_of(s), s.name)


async def start_operation(s: Subject) -> None:
    """A Nexus operation without a workflow, which nobody takes."""
    await create_endpoint(s)
    request = api.StartNexusOperationExecutionRequest(
        namespace="default", request_id="made", **operation_start(s)
    )
    await s.call("StartNexusOperationExecution", request)


async def end_operation(s: Subject) -> None:
    """That operation is terminated, unless it ended before."""
    request = api.TerminateNexusOperationExecutionRequest(
        namespace="default", request_id="end", **operation(s)
    )
    with contextlib.suppress(RPCError):
        await s.call("TerminateNexusOperationExecution", request)


def a_rule(s: Subject) -> dict[str, Any]:
    """A workflow rule that is about no activity."""
    nothing_at_all = {"predicate": "ActivityType = 'none'"}
    return {
        "spec": {
            "id": s.name,
            "activity_start": nothing_at_all,
            "actions": [{"activity_pause": {}}],
        }
    }


async def unpause_activity(s: Subject) -> None:
    """Undoes a pause of the activity, if its run is open."""
    if not await s.stands("_RUNNING"):
        return
    request = api.UnpauseActivityRequest(
        namespace="default", execution=WorkflowExecution(workflow_id=s.name), id="a"
    )
    await s.call("UnpauseActivity", request)


async def pause(s: Subject) -> None:
    """Pauses the run, for calls that undo that."""
    await s.begin()
    fields = {"workflow_id": s.name, "request_id": "before"}
    request = api.PauseWorkflowExecutionRequest(namespace="default", **fields)
    await s.call("PauseWorkflowExecution", request)


Step = Callable[[Subject], Awaitable[None]]
CHAIN: list[Step] = [Subject.continue_as_new, Subject.close]
PAUSES: list[Step] = [Subject.go_on_unpaused, *CHAIN]

# What there is before the call, the call, and what may happen before it comes again.
CASES: dict[str, tuple[Step, Make, list[Step]]] = {
    "StartWorkflowExecution": (nothing, any_start, CHAIN),
    "SignalWithStartWorkflowExecution": (
        nothing,
        lambda s: any_start(s) | {"signal_name": "s"},
        CHAIN,
    ),
    "SignalWorkflowExecution": (
        Subject.begin,
        lambda s: of_run(s) | {"signal_name": "s"},
        CHAIN,
    ),
    "RequestCancelWorkflowExecution": (Subject.begin, of_run, CHAIN),
    "ResetWorkflowExecution": (
        Subject.begin,
        lambda s: of_run(s) | {"workflow_task_finish_event_id": 4},
        CHAIN,
    ),
    "PauseWorkflowExecution": (Subject.begin, lambda s: {"workflow_id": s.name}, PAUSES),
    "UnpauseWorkflowExecution": (pause, lambda s: {"workflow_id": s.name}, CHAIN),
    "PauseActivity": (
        Subject.begin,
        lambda s: {"execution": WorkflowExecution(workflow_id=s.name), "id": "a"},
        [unpause_activity, Subject.close],
    ),
    "PauseActivityExecution": (Subject.begin, of_activity, [unpause_activity, Subject.close]),
    # These three are known by what they come to: what is so already stays as it is.
    "UnpauseActivityExecution": (Subject.begin, of_activity, []),
    "ResetActivityExecution": (Subject.begin, of_activity, []),
    "UpdateActivityExecutionOptions": (
        Subject.begin,
        lambda s: (
            of_activity(s)
            | {
                "activity_options": {"heartbeat_timeout": {"seconds": 7}},
                "update_mask": {"paths": ["heartbeat_timeout"]},
            }
        ),
        [],
    ),
    "StartActivityExecution": (nothing, alone_start, [end_alone]),
    "RequestCancelActivityExecution": (start_alone, alone, [end_alone]),
    "TerminateActivityExecution": (start_alone, alone, [end_alone]),
    "StartNexusOperationExecution": (create_endpoint, operation_start, [end_operation]),
    "RequestCancelNexusOperationExecution": (start_operation, operation, [end_operation]),
    "TerminateNexusOperationExecution": (start_operation, operation, [end_operation]),
    "CreateWorkflowRule": (nothing, a_rule, []),
    "CreateWorkerDeployment": (nothing, lambda s: {"deployment_name": s.name}, []),
    "CreateWorkerDeploymentVersion": (
        create_deployment,
        lambda s: {"deployment_version": {"deployment_name": s.name, "build_id": "1"}},
        [],
    ),
    "UpdateWorkerDeploymentVersionComputeConfig": (
        create_version,
        lambda s: {
            "deployment_version": {"deployment_name": s.name, "build_id": "1"},
            "remove_compute_config_scaling_groups": ["none"],
        },
        [],
    ),
    "CreateSchedule": (nothing, a_schedule, []),
    "UpdateSchedule": (create_schedule, a_schedule, []),
    "PatchSchedule": (
        create_schedule,
        lambda s: {"schedule_id": s.name, "patch": {"trigger_immediately": {}}},
        [],
    ),
}


@pytest.mark.parametrize("method", bearing_request_ids())
async def test_a_repetition_changes_nothing(client: Client, name: str, method: str) -> None:
    """The second answer is one of success, and nothing is other than before it."""
    message = getattr(api, f"{method}Request")
    if method not in CASES:
        with pytest.raises(RPCError) as error:
            await Subject(client, name, random.Random()).call(method, message(namespace="default"))
        assert error.value.status == RPCStatusCode.UNIMPLEMENTED, f"{method} needs a case here"
        return
    before, make, steps = CASES[method]
    seed = int(os.environ.get("EVERSPAN_SEED", "1"))

    async def once(n: int) -> None:
        chance = random.Random(f"{seed} {method} {n}")
        subject = Subject(client, f"{name}-{n}", chance)
        await before(subject)
        request = message(namespace="default", request_id=f"asked-{n}", **make(subject))
        first = await subject.call(method, request)
        between = [chance.choice(steps) for _ in range(min(n, STEPS_MAX))] if steps else []
        for step in between:
            await step(subject)
        so = await subject.seen()
        told = f"{method} {n} of seed {seed}, after {[step.__name__ for step in between]}"
        second = await subject.call(method, request)
        assert await subject.seen() == so, told
        assert getattr(second, "run_id", None) == getattr(first, "run_id", None), told
        if so[0]:
            await subject.close()
        if method == "CreateWorkflowRule":
            # No activity starts eagerly in a namespace with rules.
            gone = api.DeleteWorkflowRuleRequest(namespace="default", rule_id=subject.name)
            await subject.call("DeleteWorkflowRule", gone)

    await asyncio.gather(*(once(n) for n in range(TRIES if steps else 1)))


@pytest.mark.parametrize("names_run", [False, True])
@pytest.mark.parametrize("between", ["reset", "start"])
async def test_a_reset_finds_its_run_after_another_replaced_it(
    client: Client, name: str, between: str, names_run: bool
) -> None:
    """The repetition gives the first run ID, and leaves the latest run alone."""
    subject = Subject(client, name, random.Random())
    await subject.begin()
    base = (await subject.described()).workflow_execution_info.execution

    async def reset(request_id: str) -> str:
        request = api.ResetWorkflowExecutionRequest(
            namespace="default",
            workflow_execution=base if names_run else WorkflowExecution(workflow_id=name),
            workflow_task_finish_event_id=4,
            request_id=request_id,
        )
        return (await subject.call("ResetWorkflowExecution", request)).run_id

    first = await reset("asked")
    if between == "reset":
        assert await reset("other") != first
    else:
        await subject.close()
        await subject.begin()
    so = await subject.seen()
    assert await reset("asked") == first
    assert await subject.seen() == so
    await subject.close()


async def test_a_late_copy_of_its_request_does_not_revive_a_schedule(
    client: Client, name: str
) -> None:
    """Only a new request creates a deleted schedule again."""
    subject, handle = Subject(client, name, random.Random()), client.get_schedule_handle(name)
    await create_schedule(subject)
    await handle.delete()
    again = api.CreateScheduleRequest(namespace="default", request_id="new", **a_schedule(subject))
    await subject.call("CreateSchedule", again)
    await handle.delete()
    with pytest.raises(RPCError, match="use a new request ID") as refused:
        await create_schedule(subject)
    assert refused.value.status == RPCStatusCode.FAILED_PRECONDITION
    with pytest.raises(RPCError, match="schedule not found"):
        await handle.describe()


async def replace_often(subject: Subject) -> None:
    """More runs follow than any search among the last ones would cover."""
    for _ in range(20):
        request = api.StartWorkflowExecutionRequest(
            namespace="default",
            workflow_id_conflict_policy=policies.WORKFLOW_ID_CONFLICT_POLICY_TERMINATE_EXISTING,
            **subject.start_fields(),
        )
        await subject.call("StartWorkflowExecution", request)


async def assert_once(subject: Subject, method: str, fields: dict[str, Any], between: Step) -> None:
    request = getattr(api, f"{method}Request")(namespace="default", request_id="asked", **fields)
    first = await subject.call(method, request)
    await between(subject)
    so = await subject.described()
    second = await subject.call(method, request)
    assert await subject.described() == so
    assert getattr(second, "run_id", None) == getattr(first, "run_id", None)
    await subject.close()


@pytest.mark.everspan
@pytest.mark.parametrize("method", [m for m in CASES if m.endswith("WorkflowExecution")])
async def test_a_request_is_known_after_many_runs(client: Client, name: str, method: str) -> None:
    subject = Subject(client, name, random.Random(1))
    before, make, _ = CASES[method]
    await before(subject)
    await assert_once(subject, method, make(subject), replace_often)


@pytest.mark.everspan
async def test_a_cancel_that_found_its_run_closed_spares_the_next(
    client: Client, name: str
) -> None:
    subject = Subject(client, name, random.Random())
    await subject.begin()
    await subject.close()
    await assert_once(subject, "RequestCancelWorkflowExecution", of_run(subject), Subject.begin)


@pytest.mark.everspan
async def test_a_start_that_attached_before_a_reset(client: Client, name: str) -> None:
    subject = Subject(client, name, random.Random())
    await subject.begin()
    base = (await subject.described()).workflow_execution_info.execution
    await subject.close()
    await subject.begin()

    async def reset(s: Subject) -> None:
        await s.call("ResetWorkflowExecution", reset_request(name, 4, workflow_execution=base))

    attaches = subject.start_fields() | {
        "workflow_id_conflict_policy": policies.WORKFLOW_ID_CONFLICT_POLICY_USE_EXISTING,
        "on_conflict_options": {"attach_request_id": True},
    }
    await assert_once(subject, "StartWorkflowExecution", attaches, reset)


@pytest.mark.everspan
async def test_an_activity_is_reset_once(client: Client, name: str) -> None:
    """A second reset would end the pause."""
    subject = Subject(client, name, random.Random())
    await subject.begin()

    async def pause_activity(s: Subject) -> None:
        request = api.PauseActivityExecutionRequest(namespace="default", **of_activity(s))
        await s.call("PauseActivityExecution", request)

    await assert_once(subject, "ResetActivityExecution", of_activity(subject), pause_activity)


@workflow.defn
class Countdown:
    """Takes an update in its first run, and ends five runs later."""

    def __init__(self) -> None:
        self.is_updated = False

    @workflow.run
    async def run(self, left: int) -> None:
        await workflow.wait_condition(lambda: self.is_updated or left < 5)
        if left:
            workflow.continue_as_new(left - 1)

    @workflow.update
    def run_id(self) -> str:
        self.is_updated = True
        return workflow.info().run_id


@pytest.mark.everspan
async def test_an_update_with_start_does_not_restart_its_chain(client: Client, name: str) -> None:
    async def send() -> str:
        policy = WorkflowIDConflictPolicy.USE_EXISTING
        start = WithStartWorkflowOperation(
            Countdown.run, 5, id=name, task_queue=name, id_conflict_policy=policy
        )
        return await client.execute_update_with_start_workflow(
            Countdown.run_id, id="asked", start_workflow_operation=start
        )

    async with working(client, name, [Countdown]):
        first = await send()
        await client.get_workflow_handle(name).result()
        assert await send() == first
