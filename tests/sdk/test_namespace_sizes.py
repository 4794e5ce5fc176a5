"""`everspan limits set` changes the limits on payloads and histories of one namespace."""

from __future__ import annotations

import json
import os
import pathlib
from collections.abc import Iterator
from datetime import timedelta

import pytest
import requests
from raw_worker import RawWorker
from temporalio import activity, workflow
from temporalio.api.workflowservice.v1 import DescribeNamespaceRequest
from temporalio.client import Client, WorkflowFailureError
from temporalio.contrib.workflow_streams import WorkflowStream, WorkflowStreamClient
from temporalio.service import RPCError, RPCStatusCode

from helpers import working
from support import conversations
from support.conversations import cli
from support.harness import Process, process, run_everspan
from support.polling import eventually
from support.rpcs import raises_status, register_namespace

pytestmark = pytest.mark.everspan


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Process]:
    directory = tmp_path_factory.mktemp("sizes")
    own = process(directory, directory / "data")
    own.environment = {"EVERSPAN_NODE_MEMORY_BYTES": str(2 << 30)}
    with own:
        yield own


@pytest.fixture
async def tenant(server: Process, client: Client, name: str) -> Client:
    await register_namespace(client, name)
    return await Client.connect(server.address, namespace=name)


def blob(size: int) -> dict:
    return {"payloads": [{"data": os.urandom(size)}]}


def follow_advice(server: Process, message: str) -> None:
    command = message.split("To raise it: everspan ")[1].split()[:6]
    cli(server, *(word.strip('"') for word in command))


async def test_a_raised_payload_limit_applies_at_once_and_only_there(
    server: Process, client: Client, tenant: Client, name: str
) -> None:
    with pytest.raises(RPCError, match="exceeds limit. It has 30000.. bytes") as refused:
        await tenant.start_workflow("Raw", os.urandom(3_000_000), id="a", task_queue="q")
    follow_advice(server, refused.value.message)
    await tenant.start_workflow("Raw", os.urandom(3_000_000), id="a", task_queue="q")

    assert "32 MiB" in cli(server, "limits", "set", "-n", name, "--payload-bytes", "32MiB")
    request = DescribeNamespaceRequest(namespace=name)
    described = await tenant.workflow_service.describe_namespace(request)
    assert described.namespace_info.limits.blob_size_limit_error == 32 << 20
    worker = RawWorker(tenant, name)
    # A busy machine needs more than the default timeout to store the result.
    await tenant.start_workflow("Raw", id=name, task_queue=name, task_timeout=timedelta(minutes=2))
    await worker.decide(worker.activity("a", input=blob(6_000_000)))
    token = await worker.take_activity()
    # The result is buffered, and must not fail the workflow task.
    await worker.handle.signal("wake")
    task = await worker.call("PollWorkflowTaskQueue", task_queue=worker.queue)
    result = blob(30_000_000)
    await worker.call("RespondActivityTaskCompleted", task_token=token, result=result)
    await worker.call("RespondWorkflowTaskCompleted", task_token=task.task_token)
    events = (await worker.handle.fetch_history()).events
    (stored,) = (
        event.activity_task_completed_event_attributes.result.payloads[0].data
        for event in events
        if event.HasField("activity_task_completed_event_attributes")
    )
    assert stored == result["payloads"][0]["data"]

    with raises_status(RPCStatusCode.RESOURCE_EXHAUSTED, "larger than max.*--namespace default"):
        await client.start_workflow("Raw", os.urandom(5_000_000), id=name, task_queue="q")


@pytest.mark.parametrize(
    ("flag", "value", "allowed"),
    [
        ("--payload-bytes", "33MiB", "1KiB to 32MiB with a memory budget of 2048 MiB"),
        ("--payload-bytes", "none", "1KiB to 32MiB"),
        ("--history-events", "600000", "16 to 524288"),
    ],
)
def test_what_cannot_be_served_is_refused(
    server: Process, flag: str, value: str, allowed: str
) -> None:
    said = cli(server, "limits", "set", "-n", "default", flag, value, code=1)
    assert f"{flag} must be from {allowed}" in said


async def test_lowering_a_history_limit_asks(server: Process, tenant: Client, name: str) -> None:
    cli(server, "limits", "set", "-n", name, "--history-bytes", "1GiB")
    for change in (["set", "--history-bytes", "60MiB"], ["clear"]):
        assert "not confirmed" in cli(server, "limits", *change, "-n", name, code=1)
    assert "1 GiB" in cli(server, "limits", "list", "-n", name)
    assert "1 GiB" not in cli(server, "limits", "clear", "-n", name, "--yes")


async def test_a_run_near_its_limit_has_a_warning(
    server: Process, tenant: Client, name: str
) -> None:
    cli(server, "limits", "set", "-n", name, "--history-bytes", "1MiB", "--yes")
    handle = await tenant.start_workflow("Raw", os.urandom(700_000), id="chat", task_queue="q")
    assert "Warning" not in cli(server, "stuck", "-n", name)
    await handle.signal("more", os.urandom(200_000))
    warning = "has used 85% of its history limit of 1 MiB"
    assert f"Warning: Workflow chat {warning}" in cli(server, "stuck", "-n", name)
    assert warning in cli(server, "workflow", "describe", "-n", name, "-w", "chat")
    server.restart()
    listed = run_everspan("stuck", "-n", name, "--json", "--address", server.address)
    assert [one["subject"] for one in json.loads(listed.stdout)["warnings"]] == ["chat"]
    cli(server, "limits", "set", "-n", name, "--history-bytes", "2MiB")
    assert "Warning" not in cli(server, "stuck", "-n", name)


@pytest.mark.parametrize(
    ("limit", "context", "growth"),
    [
        pytest.param(["--history-bytes", "300kB"], 50_000, 100, id="by an input"),
        pytest.param(["--history-bytes", "100kB"], 100, 60_000, id="by the second input"),
        pytest.param(["--history-bytes", "64KiB"], 100, 70_000, id="by a result"),
        pytest.param(["--history-events", "20"], 100, 100, id="by the number of events"),
    ],
)
async def test_a_terminated_run_continues_without_repeating_a_step(
    server: Process, tenant: Client, name: str, limit: list[str], context: int, growth: int
) -> None:
    cli(server, "limits", "set", "-n", name, *limit, "--yes")
    answered: list[int] = []
    async with conversations.worker(tenant, answered):
        handle = await conversations.start(tenant, "agent", 8, context, growth)
        with pytest.raises(WorkflowFailureError) as terminated:
            await handle.result()
        assert f'everspan limits set --namespace "{name}" {limit[0]}' in str(terminated.value.cause)
        refusal = cli(server, "workflow", "retry", "-n", name, "-w", "agent", code=1)
        assert f'everspan limits set --namespace "{name}" {limit[0]}' in refusal
        cli(server, "limits", "set", "-n", name, "--history-bytes=1GiB", "--history-events=99999")
        cli(server, "workflow", "retry", "-n", name, "-w", "agent")
        assert await tenant.get_workflow_handle("agent").result() == context + 8 * growth
    assert answered == list(range(8))


async def test_a_wanted_termination_is_not_retried(server: Process, client: Client) -> None:
    handle = await client.start_workflow("Raw", id="unwanted", task_queue="q")
    await handle.terminate(reason="Workflow history size exceeds limit.")
    assert "only if it failed" in cli(server, "workflow", "retry", "-w", "unwanted", code=1)


async def test_a_long_history_gets_time_for_its_replay(client: Client, name: str) -> None:
    worker = RawWorker(client, name)
    handle = await worker.start()
    for _ in range(10):
        await handle.signal("more", bytes(2_000_000))
    await worker.decide()
    await handle.signal("more")
    timeouts = [
        event.workflow_task_scheduled_event_attributes.start_to_close_timeout.seconds
        for event in (await handle.fetch_history()).events
        if event.HasField("workflow_task_scheduled_event_attributes")
    ]
    assert timeouts == [10, 13]


async def test_lowering_the_payload_limit_asks_only_if_runs_are_open(
    server: Process, tenant: Client, name: str
) -> None:
    cli(server, "limits", "set", "-n", name, "--payload-bytes", "1MiB")
    for workflow_id in "abc":
        await tenant.start_workflow("Raw", id=workflow_id, task_queue="q")
    said = cli(server, "limits", "set", "-n", name, "--payload-bytes", "100KiB", code=1)
    assert "(3 open runs in all)" in said and "not confirmed" in said
    assert "8 MiB" in cli(server, "limits", "set", "-n", name, "--payload-bytes", "8MiB")


@activity.defn
async def large_step(given: str, wanted: int) -> str:
    return "x" * wanted


@workflow.defn
class LargeStep:
    @workflow.run
    async def run(self, given: int, wanted: int) -> None:
        arguments, timeout = ["x" * given, wanted], timedelta(seconds=60)
        await workflow.execute_activity(large_step, args=arguments, start_to_close_timeout=timeout)


@pytest.mark.parametrize("sizes", [[3_000_000, 1], [1, 3_000_000]], ids=["input", "result"])
async def test_payload_that_the_sdk_rejects_is_sent_after_following_the_advice(
    server: Process, tenant: Client, name: str, sizes: list[int]
) -> None:
    def stuck() -> list[dict]:
        done = run_everspan("stuck", "-n", name, "--json", "--address", server.address)
        return json.loads(done.stdout)["groups"]

    retry_now = ["workflow", "retry", "--now", "-n", name, "-w", "large"]
    advice = f'everspan limits set --namespace "{name}" --payload-bytes 8MiB'
    async with working(tenant, "q", [LargeStep], [large_step]):
        handle = await tenant.start_workflow(LargeStep.run, args=sizes, id="large", task_queue="q")
        (group,) = await eventually(stuck, "the run is stuck")
    assert "limit is 2 MiB" in group["message"] and "restart the workers" in group["message"]
    described = cli(server, "workflow", "describe", "-n", name, "-w", "large")
    assert group["message"].endswith(advice) and advice in described
    assert "Workflow code" not in described and "Test a fix" not in described
    page = requests.get(f"http://{server.http}/ui/{name}/workflows/large", timeout=30)
    assert "--payload-bytes 8MiB" in page.text
    cli(server, "limits", "set", "-n", name, "--payload-bytes", "8MiB")
    restarted = await Client.connect(server.address, namespace=name)
    cli(server, *retry_now)
    async with working(restarted, "q", [LargeStep], [large_step]):
        await handle.result()


async def test_run_terminated_for_a_large_message_names_the_remedy(
    server: Process, tenant: Client, name: str
) -> None:
    worker = RawWorker(tenant, "many")
    await worker.start()
    task = await worker.call("PollWorkflowTaskQueue", task_queue=worker.queue)
    cause = "WORKFLOW_TASK_FAILED_CAUSE_GRPC_MESSAGE_TOO_LARGE"
    await worker.call("RespondWorkflowTaskFailed", task_token=task.task_token, cause=cause)
    page = requests.get(f"http://{server.http}/ui/{name}/workflows/many", timeout=30).text
    for shown in (page, cli(server, "workflow", "describe", "-n", name, "-w", "many")):
        assert "restart the workers" in shown and "--payload-bytes 8MiB" in shown


@workflow.defn
class Streaming:
    def __init__(self) -> None:
        self.stream = WorkflowStream()

    @workflow.run
    async def run(self) -> None:
        await workflow.wait_condition(lambda: False)


async def read_words(client: Client, count: int) -> None:
    """Publishes each word as a batch, and reads it before the next."""
    async with WorkflowStreamClient.create(client, "agent") as stream:
        offset = await stream.get_offset()
        for _ in range(count):
            stream.topic("words").publish("word")
            await stream.flush()
            offset = (await anext(stream.subscribe(from_offset=offset))).offset + 1


@pytest.mark.parametrize("limited", ["updates", "signals"])
async def test_stream_warns_before_its_limit_and_continues_after_following_the_advice(
    tmp_path: pathlib.Path, limited: str
) -> None:
    server = process(tmp_path)
    server.environment = {
        f"EVERSPAN_LIMITS_{limited.upper()}_MAX": "20",
        "EVERSPAN_LIMITS_SUGGEST_CONTINUE_AS_NEW_UPDATES": "18",
    }
    with server:
        client = await Client.connect(server.address)
        async with working(client, "q", [Streaming]):
            await client.start_workflow(Streaming.run, id="agent", task_queue="q")
            await read_words(client, 14)
            assert "Warning" not in cli(server, "stuck")
            await read_words(client, 1)
            page = requests.get(f"http://{server.http}/ui/default/workflows/agent", timeout=30).text
            for shown in (
                page,
                cli(server, "stuck"),
                cli(server, "workflow", "describe", "-w", "agent"),
            ):
                assert f"has used 75% of its limit of 20 {limited}" in shown
            with pytest.raises(RPCError) as rejected:
                await read_words(client, 10)
            follow_advice(server, rejected.value.message)
            await read_words(client, 10)
