"""A task that never reached its worker is sent again, and one that did is left alone."""

from __future__ import annotations

import contextlib
import json
import pathlib
import struct
import time
import uuid
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import grpc
import pytest

from nodes import Cluster
from nodes import cluster as make
from support import harness, http2
from support.newer_api import INTERRUPTED, Api
from support.polling import becomes, retried

pytestmark = pytest.mark.everspan

HOUR = {"seconds": 3600}
# This machine's own disk must not count as nearly full.
DRILLS = {"EVERSPAN_DRILLS_ENABLED": "true", "EVERSPAN_STORAGE_RESERVE_BYTES": "0"}
RST_STREAM, CANCEL, INITIAL_WINDOW_SIZE = 3, 8, 4
# Longer than the server doubts a task.
DOUBT_SECONDS = 10


@contextlib.contextmanager
def unread(api: Api, address: str, rpc: str, **fields: Any) -> Iterator[Callable[[], None]]:
    """A call whose response has begun, but cannot arrive. Yields the function that cancels it."""
    message = api.request(rpc, **fields).SerializeToString()
    path = f"/temporal.api.workflowservice.v1.WorkflowService/{rpc}"
    header = http2.header(path, {":authority": address, "grpc-timeout": "70S"})
    with http2.connect(address) as connection:
        connection.sendall(
            http2.PREFACE
            + http2.frame(http2.SETTINGS, body=struct.pack(">HI", INITIAL_WINDOW_SIZE, 0))
            + http2.frame(http2.HEADERS, http2.END_HEADERS, 1, header)
            + http2.frame(
                http2.DATA, http2.END_STREAM, 1, struct.pack(">BI", 0, len(message)) + message
            )
        )
        flags = next(flags for kind, flags, *_ in http2.frames(connection) if kind == http2.HEADERS)
        assert not flags & http2.END_STREAM, "the call failed"
        yield lambda: connection.sendall(http2.frame(RST_STREAM, 0, 1, struct.pack(">I", CANCEL)))


def activity(name: str, attempts: int, **more: Any) -> dict[str, Any]:
    return {
        "activity_id": "1",
        "activity_type": {"name": "charge"},
        "task_queue": {"name": name},
        "start_to_close_timeout": HOUR,
        "retry_policy": {"maximum_attempts": attempts},
        **more,
    }


def schedule(api: Api, attempts: int) -> str:
    """Starts a workflow with one waiting activity. Returns its ID, which is also its task queue."""
    name = f"order-{uuid.uuid4()}"
    api.start(name)
    api.respond(api.poll("Workflow", name), schedule_activity_task=activity(name, attempts))
    return name


def unread_poll(api: Api, node: harness.Process, queue: str) -> Any:
    return unread(api, node.address, "PollActivityTaskQueue", task_queue={"name": queue})


def pending(api: Api, name: str) -> Any:
    execution = {"workflow_id": name}
    return retried(
        lambda: api.call("DescribeWorkflowExecution", execution=execution),
        grpc.RpcError,
        lambda error: error.code() in INTERRUPTED,
    ).pending_activities[0]


def stuck(node: harness.Process) -> list[tuple[str, str]]:
    done = harness.run_everspan("stuck", "--json", "--address", node.address)
    groups = json.loads(done.stdout or "{}").get("groups", [])
    return [(one["cause"], one["subject"]) for one in groups if one["cause"] == "task_lost"]


def test_poll_canceled_during_its_response_uses_up_no_attempt(
    durable_server: harness.Process,
) -> None:
    api = Api(durable_server.address)
    name = schedule(api, attempts=1)
    with unread_poll(api, durable_server, name) as cancel:
        cancel()
        task = api.poll("Activity", name)
    assert task.attempt == 1
    api.call("RespondActivityTaskCompleted", task_token=task.task_token)


def test_eager_activity_whose_response_is_lost_goes_to_the_queue(
    durable_server: harness.Process,
) -> None:
    api = Api(durable_server.address)
    api.start("eager")
    command = {
        "command_type": "COMMAND_TYPE_SCHEDULE_ACTIVITY_TASK",
        "schedule_activity_task_command_attributes": activity(
            "eager", 1, request_eager_execution=True
        ),
    }
    completion = {"task_token": api.poll("Workflow", "eager").task_token, "commands": [command]}
    with unread(api, durable_server.address, "RespondWorkflowTaskCompleted", **completion):
        assert pending(api, "eager").HasField("last_started_time")
    assert api.poll("Activity", "eager").attempt == 1


def test_eager_start_with_a_long_task_timeout_whose_response_is_lost_goes_to_the_queue(
    durable_server: harness.Process,
) -> None:
    api = Api(durable_server.address)
    start = {
        "workflow_id": "eager",
        "workflow_type": {"name": "Any"},
        "task_queue": {"name": "eager"},
        "workflow_task_timeout": {"seconds": 120},
        "request_eager_execution": True,
    }
    with unread(api, durable_server.address, "StartWorkflowExecution", **start):
        assert len(api.events("eager")) == 3
    assert api.poll("Workflow", "eager").task_token


def test_eager_activity_that_a_repeated_start_has_delivered_is_not_offered_again(
    durable_server: harness.Process,
) -> None:
    api = Api(durable_server.address)
    start = activity("alone", 1, request_eager_execution=True, request_id="r")
    with unread(api, durable_server.address, "StartActivityExecution", **start):
        task = api.call("StartActivityExecution", **start).eager_activity_task
    assert not api.poll("Activity", "alone", timeout=3).task_token
    api.call("RespondActivityTaskCompleted", task_token=task.task_token)


def test_killed_node_strands_no_attempt_and_repeats_none_that_it_has_sent(cluster: Cluster) -> None:
    victim = cluster.leader_of_most()
    other = cluster.others(victim)[0]
    api = Api(other.address)
    # Several of each, so that the victim also leads some of their shards.
    sent, retried_ones, last = ([schedule(api, n) for _ in range(4)] for n in (0, 0, 1))
    tasks = [Api(victim.address).poll("Activity", name) for name in sent]
    with contextlib.ExitStack() as stack:
        for name in retried_ones + last:
            stack.enter_context(unread_poll(api, victim, name))
        # A response that is still being written is not lost.
        time.sleep(DOUBT_SECONDS)
        assert {pending(api, name).attempt for name in retried_ones} == {1}
        victim.kill9()
    for name in retried_ones:
        task = retried(lambda name=name: api.poll("Activity", name), grpc.RpcError)
        assert task.attempt == 2
        assert pending(api, name).last_failure.application_failure_info.type == "TaskLost"
    becomes(lambda: sorted(stuck(other)), sorted(("task_lost", name) for name in last))
    for task in tasks:
        api.call("RespondActivityTaskCompleted", task_token=task.task_token)
    for name in last:
        assert pending(api, name).attempt == 1
        api.call("ResetActivity", execution={"workflow_id": name}, id="1")
    assert all(api.poll("Activity", name).task_token for name in last)
    becomes(lambda: stuck(other), [])


def test_node_that_was_cut_off_returns_the_only_attempt_that_it_never_sent(
    tmp_path: pathlib.Path,
) -> None:
    with make(tmp_path, environment=DRILLS) as cluster:
        one, _, three = cluster.nodes
        becomes(cluster.causes, set())
        api = Api(one.address)
        name = schedule(api, attempts=1)
        with ThreadPoolExecutor() as pool, unread_poll(api, three, name):
            drill = pool.submit(cluster.command, "drill", "cut-off", "3", "--for", "20s")
            becomes(lambda: stuck(one), [("task_lost", name)])
        assert drill.result().returncode == 0, drill.result()
        assert api.poll("Activity", name).attempt == 1


@pytest.mark.parametrize("is_killed", [False, True])
def test_restart_of_a_single_node_retries_only_the_attempt_that_was_not_sent(
    durable_server: harness.Process, is_killed: bool
) -> None:
    api = Api(durable_server.address)
    sent, unsent = schedule(api, attempts=0), schedule(api, attempts=0)
    with unread_poll(api, durable_server, unsent) as cancel:
        task = api.poll("Activity", sent)
        if is_killed:
            time.sleep(2)
            durable_server.kill9()
        else:
            cancel()
            durable_server.stop()
    durable_server.start()
    began = time.monotonic()
    assert api.poll("Activity", unsent).attempt == (2 if is_killed else 1)
    time.sleep(max(began + DOUBT_SECONDS - time.monotonic(), 0))
    api.call("RespondActivityTaskCompleted", task_token=task.task_token)
