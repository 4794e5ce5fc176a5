"""Limits of single namespaces: set, reached, raised and removed while the server serves."""

from __future__ import annotations

import asyncio
import json
import pathlib
import time
import uuid
from collections.abc import Callable, Iterator
from datetime import timedelta
from typing import Any

import pytest
from temporalio import workflow
from temporalio.api.enums.v1 import ResourceExhaustedCause, ResourceExhaustedScope
from temporalio.api.errordetails.v1 import ResourceExhaustedFailure
from temporalio.api.operatorservice.v1 import request_response_pb2 as operator
from temporalio.api.workflowservice.v1 import request_response_pb2 as api
from temporalio.client import (
    Client,
    Schedule,
    ScheduleActionStartWorkflow,
    ScheduleIntervalSpec,
    ScheduleSpec,
    ScheduleState,
)
from temporalio.common import RetryPolicy
from temporalio.exceptions import ApplicationError
from temporalio.service import RPCError, RPCStatusCode

from helpers import working
from support.harness import Process, process, run_everspan
from support.polling import eventually
from support.rpcs import raises_status

pytestmark = pytest.mark.everspan

ONE, OTHER = "payments", "orders"


@pytest.fixture
def own(tmp_path: pathlib.Path) -> Iterator[Process]:
    """A server with two tenants."""
    with process(tmp_path, tmp_path / "data", [f"--namespace={n}" for n in (ONE, OTHER)]) as server:
        yield server


def run(server: Process, *words: str, code: int = 0) -> str:
    """What `everspan limits` says."""
    done = run_everspan("limits", *words, "--address", server.address)
    assert done.returncode == code, f"{words}: {done.stdout}{done.stderr}"
    return done.stdout if code == 0 else done.stderr


def limit(server: Process, *words: str) -> dict[str, Any]:
    """Sets limits of the first tenant, and returns its limits and usage."""
    return json.loads(run(server, "set", "--namespace", ONE, *words, "--json"))


def usage(server: Process, namespace: str = ONE) -> tuple[int, int]:
    """Open executions, and bytes of history."""
    [found] = json.loads(run(server, "list", "--namespace", namespace, "--json"))
    return found["open"], found["stored_bytes"]


async def connect(server: Process, namespace: str = ONE) -> Client:
    return await Client.connect(server.address, namespace=namespace)


def a_start(client: Client, **fields: Any) -> api.StartWorkflowExecutionRequest:
    """A start for which no worker ever comes."""
    fields = {"workflow_id": str(uuid.uuid4()), "request_id": str(uuid.uuid4())} | fields
    return api.StartWorkflowExecutionRequest(
        namespace=client.namespace,
        workflow_type={"name": "W"},
        task_queue={"name": "nobody"},
        **fields,
    )


async def begin(client: Client, **fields: Any) -> str:
    """Starts a workflow, without the SDK's patience with errors; its ID."""
    request = a_start(client, **fields)
    await client.workflow_service.start_workflow_execution(request)
    return request.workflow_id


async def refused(call: Any, *words: str) -> ResourceExhaustedFailure:
    """The details of the refusal of a call, whose message has these words."""
    with raises_status(RPCStatusCode.RESOURCE_EXHAUSTED) as error:
        await call
    assert all(word in error.value.message for word in words), error.value.message
    failure = ResourceExhaustedFailure()
    assert error.value.grpc_status.details[0].Unpack(failure)
    assert failure.scope == ResourceExhaustedScope.RESOURCE_EXHAUSTED_SCOPE_NAMESPACE
    return failure


def samples(server: Process, metric: str) -> dict[str, float]:
    """The samples of a metric, by their labels."""
    page = server.metrics()
    lines = [line for line in page.splitlines() if line.startswith(metric + "{")]
    pairs = [line.removeprefix(metric).rsplit(" ", 1) for line in lines]
    return {labels: float(value) for labels, value in pairs}


async def test_open_executions(own: Process) -> None:
    """Every kind of start is refused at the limit. What exists goes on."""
    client = await connect(own)
    service = client.workflow_service
    assert limit(own, "--open", "2")["in_force"]["open"] == 2
    first, request_id = await begin(client), str(uuid.uuid4())
    second = await begin(client, request_id=request_id)

    failure = await refused(begin(client), "open execution limit", ONE, " 2 ")
    assert failure.cause == ResourceExhaustedCause.RESOURCE_EXHAUSTED_CAUSE_CONCURRENT_LIMIT
    queue = {"name": "nobody"}

    def signal(workflow_id: str) -> api.SignalWithStartWorkflowExecutionRequest:
        return api.SignalWithStartWorkflowExecutionRequest(
            namespace=ONE,
            workflow_id=workflow_id,
            workflow_type={"name": "W"},
            task_queue=queue,
            signal_name="s",
            request_id=str(uuid.uuid4()),
        )

    await refused(service.signal_with_start_workflow_execution(signal("new")))
    activity = api.StartActivityExecutionRequest(
        namespace=ONE,
        activity_id="new",
        activity_type={"name": "A"},
        task_queue=queue,
        start_to_close_timeout={"seconds": 60},
        request_id="new",
    )
    await refused(service.start_activity_execution(activity))
    endpoint = operator.CreateNexusEndpointRequest()
    endpoint.spec.name = "shop"
    endpoint.spec.target.worker.namespace = OTHER
    endpoint.spec.target.worker.task_queue = "nobody"
    await client.operator_service.create_nexus_endpoint(endpoint)
    operation = api.StartNexusOperationExecutionRequest(
        namespace=ONE,
        operation_id="new",
        endpoint="shop",
        service="Shop",
        operation="price",
        request_id="new",
    )
    await refused(service.start_nexus_operation_execution(operation))
    update = {"workflow_execution": {"workflow_id": "new"}, "namespace": ONE}
    update["request"] = {"meta": {"update_id": "u"}, "input": {"name": "u"}}
    update["wait_policy"] = {"lifecycle_stage": 2}
    both = api.ExecuteMultiOperationRequest(namespace=ONE)
    start = a_start(client, workflow_id="new", workflow_id_conflict_policy=2)
    both.operations.add().start_workflow.CopyFrom(start)
    both.operations.add().update_workflow.CopyFrom(api.UpdateWorkflowExecutionRequest(**update))
    await refused(service.execute_multi_operation(both))
    schedule = api.CreateScheduleRequest(namespace=ONE, schedule_id="new", request_id="new")
    schedule.schedule.action.start_workflow.workflow_id = "by-schedule"
    schedule.schedule.action.start_workflow.workflow_type.name = "W"
    schedule.schedule.action.start_workflow.task_queue.name = "nobody"
    await refused(service.create_schedule(schedule))

    # What opens no other execution is let through: a signal, a repetition, a replacement.
    found = await service.signal_with_start_workflow_execution(signal(first))
    assert not found.started
    await begin(client, workflow_id=second, request_id=request_id)
    await begin(client, workflow_id=second, workflow_id_conflict_policy=3)
    await begin(await connect(own, OTHER))
    assert usage(own)[0] == 2

    await client.get_workflow_handle(first).terminate()
    await begin(client)
    await refused(begin(client))
    limit(own, "--open", "3")
    await begin(client)
    await refused(begin(client))
    run(own, "clear", "--namespace", ONE)
    await begin(client)
    assert json.loads(run(own, "list", "--json")) == []

    refusals = samples(own, "everspan_limited_calls_total")
    assert refusals == {f'{{limit="open_executions",namespace="{ONE}"}}': 8}
    assert samples(own, "everspan_namespace_open_executions") == {
        f'{{namespace="{ONE}"}}': 4,
        f'{{namespace="{OTHER}"}}': 1,
    }


@workflow.defn
class Child:
    """Runs twice, the second time because the first failed."""

    @workflow.run
    async def run(self) -> int:
        if workflow.info().attempt == 1:
            raise ApplicationError("once more")
        return workflow.info().attempt


@workflow.defn
class Family:
    """Starts children, and goes on in another run."""

    @workflow.run
    async def run(self, round: int) -> int:
        retry = RetryPolicy(initial_interval=timedelta(milliseconds=10))
        attempts = [workflow.execute_child_workflow(Child.run, retry_policy=retry) for _ in "abc"]
        assert await asyncio.gather(*attempts) == [2, 2, 2]
        if round < 2:
            workflow.continue_as_new(round + 1)
        return round


async def test_what_exists_goes_on(own: Process, name: str) -> None:
    """Children, further runs, retries and the actions of schedules are never refused."""
    client = await connect(own)
    action = ScheduleActionStartWorkflow(Child.run, id=f"{name}-s", task_queue=name)
    spec = ScheduleSpec(intervals=[ScheduleIntervalSpec(every=timedelta(days=1))])
    schedule = await client.create_schedule(
        name, Schedule(action=action, spec=spec, state=ScheduleState(paused=True))
    )
    handle = await client.start_workflow(Family.run, 0, id=name, task_queue=name)
    limit(own, "--open", "1", "--starts", "1", "--stored-bytes", "1")
    await refused(begin(client))
    async with working(client, name, [Family, Child]):
        assert await handle.result() == 2
        await schedule.trigger()

        async def ran() -> bool:
            return bool((await schedule.describe()).info.recent_actions)

        await eventually(ran, "the schedule's workflow")


async def test_stored_bytes(own: Process) -> None:
    """Histories count until they are deleted, also those of closed executions."""
    client = await connect(own)
    limit(own, "--stored-bytes", "50kB")
    workflow_id = await begin(client)
    handle = client.get_workflow_handle(workflow_id)
    before = usage(own)[1]
    assert 0 < before < 5_000
    for _ in range(6):
        await handle.signal("s", "x" * 10_000)
    assert 60_000 < usage(own)[1] < 70_000
    failure = await refused(begin(client), "storage limit", ONE, "50000")
    cause = ResourceExhaustedCause.RESOURCE_EXHAUSTED_CAUSE_PERSISTENCE_STORAGE_LIMIT
    assert failure.cause == cause
    # What exists takes in more.
    await handle.signal("s", "x" * 10_000)
    await handle.terminate()
    await refused(begin(client))
    deletion = api.DeleteWorkflowExecutionRequest(
        namespace=ONE, workflow_execution={"workflow_id": workflow_id}
    )
    await client.workflow_service.delete_workflow_execution(deletion)
    assert usage(own) == (0, 0)
    await begin(client)
    # The size of a time in an event differs by some bytes.
    assert usage(own)[0] == 1 and abs(usage(own)[1] - before) < 20


async def until_refused(call: Callable[[], Any]) -> str:
    """Makes a call again and again until it is refused; the message."""
    for _ in range(10_000):
        try:
            await call()
        except RPCError as error:
            assert error.status == RPCStatusCode.RESOURCE_EXHAUSTED, error
            return error.message
    raise AssertionError("it is never refused")


@pytest.mark.alone
async def test_rates(own: Process) -> None:
    """Starts, requests, lists and waiting calls, each by itself."""
    client = await connect(own)
    service = client.workflow_service
    limit(own, "--starts", "1")
    starts = await asyncio.gather(*(begin(client) for _ in range(50)), return_exceptions=True)
    begun = [start for start in starts if isinstance(start, str)]
    # Two in a burst, and one a second after that.
    assert 2 <= len(begun) < 50
    [message] = {str(start) for start in starts if start not in begun}
    assert "payments may start 1 executions a second" in message
    await asyncio.gather(*(client.get_workflow_handle(begun[0]).describe() for _ in range(50)))
    other = await connect(own, OTHER)
    await asyncio.gather(*(begin(other) for _ in range(50)))

    count = api.CountWorkflowExecutionsRequest(namespace=ONE)
    limit(own, "--starts", "none", "--requests", "1", "--lists", "1")
    message = await until_refused(lambda: service.count_workflow_executions(count))
    assert "payments may make 1 lists and counts a second" in message
    message = await until_refused(lambda: begin(client))
    assert "payments may make 1 requests a second" in message
    assert set(samples(own, "everspan_limited_calls_total")) == {
        f'{{limit="{kind}",namespace="{ONE}"}}' for kind in ("starts", "lists", "requests")
    }
    limit(own, "--requests", "default", "--lists", "none")
    await asyncio.gather(*(begin(client) for _ in range(50)))
    await asyncio.gather(*(service.count_workflow_executions(count) for _ in range(50)))

    limit(own, "--waiting-calls", "1")
    poll = api.PollWorkflowTaskQueueRequest(namespace=ONE, task_queue={"name": "empty"})
    waiting = asyncio.create_task(service.poll_workflow_task_queue(poll))
    polls = '{method="PollWorkflowTaskQueue"}'
    await eventually(
        lambda: samples(own, "everspan_rpc_in_flight").get(polls) == 1, "a poll that waits"
    )
    await refused(service.poll_workflow_task_queue(poll), "payments may have 1 waiting calls")
    waiting.cancel()


async def test_a_restart_forgets_nothing(own: Process) -> None:
    """Neither the limits nor what there is."""
    client = await connect(own)
    limit(own, "--open", "3", "--requests", "500")
    handles = [client.get_workflow_handle(await begin(client)) for _ in range(3)]
    await handles[0].terminate()
    await begin(client)
    before = run(own, "list", "--json")
    assert json.loads(before)[0]["open"] == 3
    for end in (own.kill9, own.stop):
        end()
        await asyncio.to_thread(own.start)
        assert run(own, "list", "--json") == before
        client = await connect(own)
        await refused(begin(client))
    await client.get_workflow_handle(handles[1].id).terminate()
    await begin(client)


async def test_defaults_are_those_of_the_configuration(own: Process) -> None:
    """They hold for each namespace alike, unless it has a limit of its own."""
    own.stop()
    own.environment = {"EVERSPAN_LIMITS_OPEN_EXECUTIONS_MAX": "1"}
    await asyncio.to_thread(own.start)
    client = await connect(own)
    limit(own, "--open", "none")
    for _ in range(3):
        await begin(client)
    other = await connect(own, OTHER)
    await begin(other)
    await refused(begin(other), OTHER)
    assert "default: 1" in run(own, "list", "--namespace", OTHER)
    run(own, "clear", "--namespace", ONE)
    await refused(begin(client), ONE)


@workflow.defn
class Quick:
    """Ends at once."""

    @workflow.run
    async def run(self, n: int) -> int:
        return n


@pytest.mark.alone
async def test_one_tenant_does_not_starve_the_other(own: Process, name: str) -> None:
    """One floods the server with calls. The other's workflows all come to their end, and the first
    has no more than its limit allows."""
    rate = 20
    limit(own, "--requests", str(rate), "--open", "100")
    noisy, quiet = await connect(own), await connect(own, OTHER)
    accepted, denied, is_over = 0, 0, False

    async def flood() -> None:
        nonlocal accepted, denied
        while not is_over:
            try:
                await begin(noisy)
                accepted += 1
            except RPCError as error:
                assert error.status == RPCStatusCode.RESOURCE_EXHAUSTED, error
                denied += 1

    began = time.monotonic()
    floods = [asyncio.create_task(flood()) for _ in range(30)]
    try:
        await eventually(lambda: denied > 100, "calls that are refused")
        async with working(quiet, name, [Quick]):
            runs = [
                quiet.execute_workflow(
                    Quick.run,
                    n,
                    id=f"{name}-{n}",
                    task_queue=name,
                    rpc_timeout=timedelta(seconds=30),
                )
                for n in range(100)
            ]
            assert await asyncio.gather(*runs) == list(range(100))
    finally:
        is_over = True
        await asyncio.gather(*floods)
    took = time.monotonic() - began
    # A burst of two seconds' worth comes first.
    assert accepted <= min(rate * (took + 2) + 1, 100)
    assert denied > accepted
    assert usage(own)[0] == accepted
    assert usage(own, OTHER)[0] == 0


def test_what_makes_no_sense_is_refused(own: Process) -> None:
    """With a message that says why."""
    for code, words, why in [
        (1, ["set", "--namespace", "nobody", "--open", "1"], "Namespace nobody is not found"),
        (1, ["clear", "--namespace", "nobody"], "Namespace nobody is not found"),
        (1, ["list", "--namespace", "nobody"], "Namespace nobody is not found"),
        (2, ["set", "--namespace", ONE], "--requests"),
        (2, ["set", "--open", "1"], "--namespace"),
        (2, ["set", "--namespace", ONE, "--open", "many"], "neither a whole number"),
        (2, ["set", "--namespace", ONE, "--open", "1.5"], "neither a whole number"),
        (2, ["set", "--namespace", ONE, "--open=-1"], "neither a whole number"),
        (2, ["set", "--namespace", ONE, "--stored-bytes", "10XB"], "1.5GB"),
    ]:
        assert why in run(own, *words, code=code), words
    assert json.loads(run(own, "list", "--json")) == []
