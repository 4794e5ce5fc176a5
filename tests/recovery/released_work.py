"""Unfinished work that a release stores in the namespace `work`, and how a later build ends it."""

from __future__ import annotations

import hashlib
import pathlib
import subprocess
import time
import uuid
from dataclasses import dataclass
from typing import Any

import grpc
from temporalio.api.common.v1 import WorkflowExecution
from temporalio.api.enums.v1 import EventType, WorkflowExecutionStatus
from temporalio.api.history.v1 import HistoryEvent

import nodes
from archives import Namespace
from released import FOREVER
from support import harness
from support.concurrency_limits import Limits
from support.polling import PATIENCE, retried, until


@dataclass(frozen=True)
class Release:
    commit: str
    protocol: int
    # The ports on which the nodes of its stored cluster know each other begin here.
    cluster_port: int | None = None

    @property
    def has_permits_and_stores(self) -> bool:
        """Concurrency limits, continuous backups and archives came together."""
        return self.protocol >= 13

    @property
    def has_paused_types(self) -> bool:
        return self.protocol >= 17


RELEASES = {
    "0.1": Release("45ea05b", 3, cluster_port=9_410),
    "0.3": Release("f1eeec1", 8),
    "0.4.0": Release("33fe00b", 13, cluster_port=9_420),
    "0.5.0": Release("76d0da5", 14),
    "0.6.0": Release("cd5fd4f", 15),
    "0.7.0": Release("5aae640", 16, cluster_port=9_430),
    "0.8.0": Release("e4708e6", 17, cluster_port=9_440),
}
NAMESPACE = "work"
HOLDERS = ["holder", "waiter-1", "waiter-2"]
CHILDREN = 60
HOUR = {"seconds": 3_600}


def stored_cluster(
    directory: pathlib.Path, release: Release, environment: dict[str, str] | None = None
) -> nodes.Cluster:
    """Three nodes, not yet started, at the addresses that their data directories record."""
    assert release.cluster_port
    founders = {number: f"127.0.0.1:{release.cluster_port + number}" for number in (1, 2, 3)}
    network = nodes.Loopback()
    members = [
        nodes.make_node(directory, number, address, founders, environment, None, network)
        for number, address in founders.items()
    ]
    return nodes.Cluster(members, directory, founders, network)


def digest(namespace: Namespace, run: WorkflowExecution) -> str:
    """A checksum of a run's history."""
    events = (event.SerializeToString(deterministic=True) for event in namespace.history(run))
    return hashlib.sha256(b"".join(events)).hexdigest()


class Work:
    """Plays the workers. Each workflow has the task queue of its ID."""

    def __init__(self, server: harness.Process, release: Release) -> None:
        assert server.http
        self.server, self.release = server, release
        self.namespace = Namespace([server.address], NAMESPACE)
        self.limits = Limits(server.http, NAMESPACE)

    def start(self, name: str, workflow_type: str = "Any") -> None:
        self.namespace.call(
            "StartWorkflowExecution",
            workflow_id=name,
            request_id=str(uuid.uuid4()),
            workflow_type={"name": workflow_type},
            task_queue={"name": name},
        )

    def poll(self, kind: str, queue: str) -> Any:
        def look() -> Any:
            task = self.namespace.call(f"Poll{kind}TaskQueue", task_queue={"name": queue})
            return task.task_token and task

        return until(look, f"a task on the queue {queue}")

    def respond(self, queue: str, *commands: tuple[str, dict[str, Any]]) -> None:
        """Completes the queue's next workflow task."""
        encoded = [
            {"command_type": f"COMMAND_TYPE_{name.upper()}", f"{name}_command_attributes": more}
            for name, more in commands
        ]

        def work() -> None:
            token = self.poll("Workflow", queue).task_token
            self.namespace.call("RespondWorkflowTaskCompleted", task_token=token, commands=encoded)

        # After a restore, a run's first task only clears the worker's cache.
        retried(work, grpc.RpcError, lambda error: "restored from a backup" in error.details())

    def complete(self, queue: str) -> None:
        self.respond(queue, ("complete_workflow_execution", {}))

    def events(self, name: str, kind: str) -> list[HistoryEvent]:
        wanted = EventType.Value(f"EVENT_TYPE_{kind}")
        history = self.namespace.history({"workflow_id": name})
        return [event for event in history if event.event_type == wanted]

    def command(self, *words: str) -> None:
        program = self.server.release or harness.binary()
        target = ["--address", self.server.address, "--namespace", NAMESPACE]
        subprocess.run([program, *words, *target], check=True, timeout=PATIENCE)

    def leave_waiting(self) -> None:
        """Leaves permits and pauses, as far as the release has them."""
        retention = {"seconds": int(FOREVER.total_seconds())}
        self.namespace.call("RegisterNamespace", workflow_execution_retention_period=retention)
        self.start("parent")
        if self.release.has_permits_and_stores:
            self.limits.set(1, workflow_type="Holds")
            for waiters, name in enumerate(HOLDERS):
                self.start(name, "Holds")
                if not waiters:
                    # A workflow that no worker has begun gives up its permit.
                    self.respond(name)
                self.limits.await_gate(1, waiters, workflow_type="Holds")
            self.start("paused")
            self.namespace.call("PauseWorkflowExecution", workflow_id="paused", request_id="pause")
        if self.release.has_paused_types:
            self.command("pause", "--activity-type", "charge", "--identity", "operator")
            self.start("charging")
            activity = {
                "activity_id": "1",
                "activity_type": {"name": "charge"},
                "task_queue": {"name": "charging"},
                "start_to_close_timeout": HOUR,
            }
            self.respond("charging", ("schedule_activity_task", activity))
            self.limits.await_gate(0, 1, activity_type="charge")

    def finish_waiting(self) -> None:
        if self.release.has_permits_and_stores:
            gate = self.limits.await_gate(1, len(HOLDERS) - 1, workflow_type="Holds")
            assert [one["workflowId"] for one in gate["holders"] + gate["waiters"]] == HOLDERS
            for name in HOLDERS:
                run = {"workflow_id": name}
                self.namespace.call(
                    "SignalWorkflowExecution", workflow_execution=run, signal_name="end"
                )
                self.complete(name)
            self.limits.await_gate(0, 0, workflow_type="Holds")
            execution = {"workflow_id": "paused"}
            described = self.namespace.call("DescribeWorkflowExecution", execution=execution)
            status = described.workflow_execution_info.status
            assert status == WorkflowExecutionStatus.WORKFLOW_EXECUTION_STATUS_PAUSED
            self.namespace.call("UnpauseWorkflowExecution", workflow_id="paused")
            self.complete("paused")
        if self.release.has_paused_types:
            self.limits.await_gate(0, 1, activity_type="charge")
            self.command("resume", "--activity-type", "charge")
            task = self.poll("Activity", "charging")
            self.namespace.call("RespondActivityTaskCompleted", task_token=task.task_token)
            self.complete("charging")

    def kill_amid_messages(self, servers: list[harness.Process]) -> float:
        """Kills the nodes when a timer and many children have just begun. Returns the time."""
        timer = {"timer_id": "1", "start_to_fire_timeout": {"seconds": 3}}
        child = {"workflow_type": {"name": "Any"}, "task_queue": {"name": "children"}}
        children = [child | {"workflow_id": f"child-{number}"} for number in range(CHILDREN)]
        starts = [("start_child_workflow_execution", one) for one in children]
        self.respond("parent", ("start_timer", timer), *starts)
        for server in servers:
            server.kill9()
        return time.time()

    def finish_messages(self, killed_at: float) -> None:
        """The timer fires, and each child starts and completes once."""
        for _ in range(CHILDREN):
            self.complete("children")
        until(lambda: len(self.events("parent", "CHILD_WORKFLOW_EXECUTION_COMPLETED")) == CHILDREN)
        starts = self.events("parent", "CHILD_WORKFLOW_EXECUTION_STARTED")
        assert len(starts) == CHILDREN
        [timer] = until(lambda: self.events("parent", "TIMER_FIRED"))
        for event in starts[-1], timer:
            assert event.event_time.ToMilliseconds() > killed_at * 1_000, "the release delivered it"
        self.complete("parent")
