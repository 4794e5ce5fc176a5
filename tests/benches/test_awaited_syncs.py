"""Holds which syncs a call waits for. The others hang, so nothing needs to be timed."""

from __future__ import annotations

import pathlib
import time
import uuid
from collections.abc import Iterator
from contextlib import contextmanager

import grpc
import pytest
import temporalio.api.workflowservice.v1 as api
from temporalio.api.workflowservice.v1.service_pb2_grpc import WorkflowServiceStub

from nodes import Node, cluster
from support import harness
from support.cluster.failing_syncs import preloaded
from support.polling import PATIENCE, until
from support.rpcs import start_request

pytestmark = pytest.mark.everspan

POLL = api.PollWorkflowTaskQueueRequest(namespace="default", task_queue={"name": "resting"})


@contextmanager
def hanging(flag: pathlib.Path) -> Iterator[None]:
    flag.touch()
    try:
        yield
    finally:
        flag.unlink()


def test_a_commit_does_not_need_the_leaders_disk(tmp_path: pathlib.Path) -> None:
    """After a second, such a leader gives way. So a slow machine may need several attempts."""
    three = cluster(tmp_path)
    three.shards = 1
    flags = {node.number: tmp_path / f"hang-{node.number}" for node in three.nodes}
    for node in three.nodes:
        node.environment = preloaded(tmp_path, "HANGING_SYNCS", flags[node.number])
        node.environment |= {"EVERSPAN_SHARDS_COUNT": "1", "EVERSPAN_CLUSTER_SLOW_DELAY_MS": "0"}

    def leaders() -> list[Node]:
        return [node for node in three.nodes if node.metric("everspan_shard_actors")]

    def commits_as_leader(node: Node) -> bool:
        with grpc.insecure_channel(node.address) as channel:
            start = WorkflowServiceStub(channel).StartWorkflowExecution
            call = start.future(start_request(str(uuid.uuid4()), "T", "q"), timeout=10)
            return call.code() == grpc.StatusCode.OK and leaders() == [node]

    def commits_without_its_disk() -> bool:
        leader = until(leaders)[0]
        if not commits_as_leader(leader):
            return False
        with hanging(flags[leader.number]):
            return commits_as_leader(leader)

    with three:
        until(commits_without_its_disk, "every commit waited for another leader")


def describe(stub: WorkflowServiceStub, workflow_id: str) -> grpc.Future:
    request = api.DescribeWorkflowExecutionRequest(
        namespace="default", execution={"workflow_id": workflow_id}
    )
    return stub.DescribeWorkflowExecution.future(request, timeout=PATIENCE)


def events(description: grpc.Future, timeout: float | None = None) -> int:
    return description.result(timeout).workflow_execution_info.history_length


def describe_and_query_resting(stub: WorkflowServiceStub) -> None:
    assert events(describe(stub, "resting")) == 4
    request = api.QueryWorkflowRequest(
        namespace="default", execution={"workflow_id": "resting"}, query={"query_type": "state"}
    )
    query = stub.QueryWorkflow.future(request, timeout=PATIENCE)
    answer = api.RespondQueryTaskCompletedRequest(
        namespace="default",
        task_token=stub.PollWorkflowTaskQueue(POLL, timeout=PATIENCE).task_token,
        completed_type="QUERY_RESULT_TYPE_ANSWERED",
        query_result={"payloads": [{"data": b"at rest"}]},
    )
    stub.RespondQueryTaskCompleted(answer, timeout=PATIENCE)
    assert query.result().query_result == answer.query_result


def read_during_a_signal(stub: WorkflowServiceStub, flag: pathlib.Path) -> bool:
    """False if the signal reached the shard too late to prove anything."""
    committed = events(describe(stub, "changing"))
    request = api.SignalWorkflowExecutionRequest(
        namespace="default", workflow_execution={"workflow_id": "changing"}, signal_name="change"
    )

    def waiting_description() -> grpc.Future | None:
        description = describe(stub, "changing")
        try:
            assert events(description, timeout=0.3) == committed, "it shows an uncommitted event"
        except grpc.FutureTimeoutError:
            return description
        return None

    with hanging(flag):
        signal = stub.SignalWorkflowExecution.future(request, timeout=PATIENCE)
        description = until(waiting_description, "no description waits for its run's commit")
        describe_and_query_resting(stub)
        assert not signal.done()
        assert not description.done() or events(description) == committed
    signal.result()
    return events(description) == committed + 1


def test_a_read_waits_only_for_its_own_run(tmp_path: pathlib.Path) -> None:
    flag = tmp_path / "hang"
    node = harness.process(tmp_path, tmp_path / "data", ["--shards", "1"])
    node.environment = preloaded(tmp_path, "HANGING_SYNCS", flag)
    with node, grpc.insecure_channel(node.address) as channel:
        stub = WorkflowServiceStub(channel)
        for name in ("resting", "changing"):
            start = start_request(name, "T", name, workflow_task_timeout={"seconds": 120})
            stub.StartWorkflowExecution(start, timeout=PATIENCE)
        token = stub.PollWorkflowTaskQueue(POLL, timeout=PATIENCE).task_token
        done = api.RespondWorkflowTaskCompletedRequest(namespace="default", task_token=token)
        stub.RespondWorkflowTaskCompleted(done, timeout=PATIENCE)
        describe_and_query_resting(stub)
        until(lambda: read_during_a_signal(stub, flag), "the signal always came too late")


def start_shares_the_sync(stub: WorkflowServiceStub, flag: pathlib.Path) -> bool:
    """False if the task's start reached the shard only after the sync."""
    name = str(uuid.uuid4())
    queue = {"namespace": "default", "task_queue": {"name": name}}
    stub.StartWorkflowExecution(start_request(name, "T", name), timeout=PATIENCE)
    task = stub.PollWorkflowTaskQueue(api.PollWorkflowTaskQueueRequest(**queue), timeout=PATIENCE)
    activity = {
        "activity_id": "1",
        "activity_type": {"name": "A"},
        "task_queue": {"name": name},
        "start_to_close_timeout": {"seconds": 120},
    }
    command = {
        "command_type": "COMMAND_TYPE_SCHEDULE_ACTIVITY_TASK",
        "schedule_activity_task_command_attributes": activity,
    }
    completion = api.RespondWorkflowTaskCompletedRequest(
        namespace="default", task_token=task.task_token, commands=[command]
    )
    poll = stub.PollActivityTaskQueue.future(
        api.PollActivityTaskQueueRequest(**queue), timeout=PATIENCE
    )
    with hanging(flag):
        completed = stub.RespondWorkflowTaskCompleted.future(completion, timeout=PATIENCE)
        # No worker may get a task before its start is committed.
        with pytest.raises(grpc.FutureTimeoutError):
            poll.result(0.3)
        released_ns = time.time_ns()
    completed.result()
    return bool(0 < poll.result().started_time.ToNanoseconds() < released_ns)


def test_a_task_starts_while_it_is_being_committed(tmp_path: pathlib.Path) -> None:
    flag = tmp_path / "hang"
    node = harness.process(tmp_path, tmp_path / "data", ["--shards", "1"])
    node.environment = preloaded(tmp_path, "HANGING_SYNCS", flag)
    with node, grpc.insecure_channel(node.address) as channel:
        stub = WorkflowServiceStub(channel)
        until(lambda: start_shares_the_sync(stub, flag), "each start waited for an earlier sync")
