"""Holds what a cluster spends: requests between nodes for a worker, and commits for a step.

Elections and the nodes' own work can only add to a count. So a test repeats its measurement until
one is undisturbed.
"""

from __future__ import annotations

import re
import uuid
from collections.abc import Iterator

import grpc
import pytest
import temporalio.api.workflowservice.v1 as api
from temporalio.api.workflowservice.v1.service_pb2_grpc import WorkflowServiceStub

from nodes import Cluster, cluster
from support.benches.proposals import proposed, run_workflow
from support.polling import PATIENCE, retried
from support.waiting_polls import ONE_THREAD

pytestmark = pytest.mark.everspan

SHARDS = 12
WORKERS = 60
STEPS = 3
WORKFLOWS = 8
# The server ends a poll shortly before its deadline.
POLL_SECONDS = 3
# An election can lose a task. After so many seconds, the measurement begins again.
TASK_WAIT = 10


@pytest.fixture(scope="module")
def three(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    settings = {"EVERSPAN_SHARDS_COUNT": str(SHARDS), "EVERSPAN_CLUSTER_SLOW_DELAY_MS": "0"}
    own = cluster(tmp_path_factory.mktemp("counts"), environment=settings | ONE_THREAD)
    own.shards = SHARDS
    with own:
        yield own


@pytest.fixture
def stub(three: Cluster) -> Iterator[WorkflowServiceStub]:
    with grpc.insecure_channel(three.nodes[0].address) as channel:
        yield WorkflowServiceStub(channel)


def test_a_new_worker_costs_no_request_per_shard(three: Cluster, stub: WorkflowServiceStub) -> None:
    """It costs about two, with background traffic. Asking the shards would take eight more."""

    def requests() -> float:
        text = "".join(node.metrics() for node in three.nodes)
        counts = re.findall(r"^everspan_peer_requests_total\S* (\S+)$", text, re.MULTILINE)
        return sum(map(float, counts))

    def first_poll() -> grpc.Future:
        queue = {"name": str(uuid.uuid4()), "kind": "TASK_QUEUE_KIND_STICKY", "normal_name": "idle"}
        request = api.PollWorkflowTaskQueueRequest(namespace="default", task_queue=queue)
        return stub.PollWorkflowTaskQueue.future(request, timeout=POLL_SECONDS)

    def measure() -> None:
        before = requests()
        polls = [first_poll() for _ in range(WORKERS)]
        assert {poll.code() for poll in polls} == {grpc.StatusCode.OK}
        per_worker = (requests() - before) / WORKERS
        print(per_worker)
        assert 0 < per_worker <= 4

    retried(measure, AssertionError)


def test_a_step_costs_two_or_three_commits(three: Cluster, stub: WorkflowServiceStub) -> None:
    """The third starts the workflow task, if the shard and the queue are on different nodes."""

    def commits_per_step(worker: str) -> float:
        before = sum(proposed(node)[0] for node in three.nodes)
        run_workflow(stub, STEPS, suffix=worker, task_wait=TASK_WAIT)
        # The workflow's start and its last task together cost as much as a step.
        return (sum(proposed(node)[0] for node in three.nodes) - before) / (STEPS + 1)

    def measure() -> None:
        # New queues have no tasks of an attempt that an election has interrupted.
        worker = uuid.uuid4().hex
        counts = [commits_per_step(worker) for _ in range(WORKFLOWS)]
        print(counts)
        assert max(counts) <= 3, "find what grew, or raise the limit and say why"
        assert max(counts) > 2.5, "lower the limit"
        assert min(counts) < 2.5, "a queue on the shard's node no longer saves a commit"

    retried(measure, Exception, timeout=3 * PATIENCE)
