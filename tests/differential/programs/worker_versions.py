"""Workers with versions: which of them has a run's tasks, and what history says of it."""

from __future__ import annotations

from typing import Any

from temporalio.api.deployment.v1 import message_pb2 as deployment
from temporalio.api.enums.v1 import deployment_pb2 as modes
from temporalio.api.enums.v1 import workflow_pb2 as enums
from temporalio.api.taskqueue.v1 import message_pb2 as taskqueue
from temporalio.api.workflow.v1 import message_pb2 as workflow
from temporalio.api.workflowservice.v1 import request_response_pb2 as api

import commands as c
from driver import CALL_TIMEOUT, IDENTITY, Stopped, Tape
from programs import program
from values import application_failure

PINNED = enums.VERSIONING_BEHAVIOR_PINNED
AUTO_UPGRADE = enums.VERSIONING_BEHAVIOR_AUTO_UPGRADE


def name(t: Tape) -> str:
    """The deployment of a program."""
    return f"deployment-{t.unique}"


def options(t: Tape, build: str) -> deployment.WorkerDeploymentOptions:
    """What a worker of a version says of itself."""
    return deployment.WorkerDeploymentOptions(
        deployment_name=name(t),
        build_id=build,
        worker_versioning_mode=modes.WORKER_VERSIONING_MODE_VERSIONED,
    )


def poll_request(t: Tape, build: str) -> api.PollWorkflowTaskQueueRequest:
    return api.PollWorkflowTaskQueueRequest(
        namespace=t.namespace,
        task_queue=taskqueue.TaskQueue(name=t.queue),
        identity=IDENTITY,
        deployment_options=options(t, build),
    )


def poll(t: Tape, build: str) -> api.PollWorkflowTaskQueueResponse:
    """A worker of a version polls a workflow task."""
    request = poll_request(t, build)
    task = t.call("PollWorkflowTaskQueue", request, shown=t._shown_task, timeout=CALL_TIMEOUT)
    if not task.task_token:
        raise Stopped("the poll ended empty")
    return task


def complete(t: Tape, task: Any, build: str, behavior: int, *commands: Any, **fields: Any) -> None:
    """And completes it."""
    t.complete(
        task,
        *commands,
        deployment_options=options(t, build),
        versioning_behavior=behavior,
        **fields,
    )


def register(t: Tape, *builds: str) -> None:
    """The server gets to know workers of versions."""
    polls = [t.stub.PollWorkflowTaskQueue.future(poll_request(t, b), timeout=60) for b in builds]
    request = api.DescribeWorkerDeploymentRequest(namespace=t.namespace, deployment_name=name(t))

    def is_known() -> bool:
        try:
            info = t.stub.DescribeWorkerDeployment(request).worker_deployment_info
        except Exception:
            return False
        return len(info.version_summaries) == len(builds)

    t.await_condition(is_known, "the versions")
    for each in polls:
        each.cancel()


def set_current(t: Tape, build: str) -> None:
    """Makes a version current, and waits until the task queue knows."""
    t.call(
        "SetWorkerDeploymentCurrentVersion",
        api.SetWorkerDeploymentCurrentVersionRequest(
            namespace=t.namespace,
            deployment_name=name(t),
            build_id=build,
            identity=IDENTITY,
            allow_no_pollers=True,
            ignore_missing_task_queues=True,
        ),
        shown=lambda answer: {"previous": t.normaliser.text(answer.previous_version)},
    )
    request = api.DescribeTaskQueueRequest(
        namespace=t.namespace, task_queue=taskqueue.TaskQueue(name=t.queue), task_queue_type=1
    )

    def is_known() -> bool:
        info = t.stub.DescribeTaskQueue(request).versioning_info
        return info.current_deployment_version.build_id == build

    t.await_condition(is_known, "the current version")


@program
def version_pinned(t: Tape) -> None:
    """A run that stays with its version while another becomes current, and the runs that follow."""
    register(t, "1", "2")
    set_current(t, "1")
    t.start()
    complete(t, poll(t, "1"), "1", PINNED)
    t.describe()
    set_current(t, "2")
    t.signal("go on")
    complete(t, poll(t, "1"), "1", PINNED)
    t.signal("again")
    t.outlast_run_interval()
    complete(t, poll(t, "1"), "1", PINNED, c.continue_as_new())
    t.history()
    task = poll(t, "1")
    t.run_id = task.workflow_execution.run_id
    t.describe()
    complete(t, task, "1", PINNED, c.complete())


@program
def version_moves(t: Tape) -> None:
    """A run that goes with the current version, also as it fails and is tried again."""
    register(t, "1", "2")
    set_current(t, "1")
    t.start(retry_policy=c.retry_policy(0.1, attempts=2))
    complete(t, poll(t, "1"), "1", AUTO_UPGRADE)
    t.describe()
    set_current(t, "2")
    t.signal("go on")
    task = poll(t, "2")
    t.describe()
    complete(t, task, "2", AUTO_UPGRADE)
    t.describe()
    t.signal("fail")
    t.outlast_run_interval()
    complete(t, poll(t, "2"), "2", AUTO_UPGRADE, c.fail(application_failure("again", "E")))
    t.history()
    task = poll(t, "2")
    t.run_id = task.workflow_execution.run_id
    complete(t, task, "2", AUTO_UPGRADE, c.complete())
    t.history()


@program
def version_overridden(t: Tape) -> None:
    """A run that its caller pins to a version which is not current."""
    register(t, "1", "2")
    set_current(t, "1")
    override = workflow.VersioningOverride()
    override.pinned.behavior = 1  # type: ignore[assignment]
    override.pinned.version.deployment_name = name(t)
    override.pinned.version.build_id = "2"
    t.start(versioning_override=override)
    complete(t, poll(t, "2"), "2", AUTO_UPGRADE)
    t.describe()
    t.signal("go on")
    complete(t, poll(t, "2"), "2", AUTO_UPGRADE, c.complete())
    t.history()


@program
def version_unknown(t: Tape) -> None:
    """What names a version or a deployment that is not there."""
    version = deployment.WorkerDeploymentVersion(deployment_name=name(t), build_id="1")
    of: dict[str, Any] = {"namespace": t.namespace, "deployment_name": name(t)}
    one: dict[str, Any] = {"namespace": t.namespace, "deployment_version": version}
    for method, fields in (
        ("DescribeWorkerDeployment", of),
        ("DescribeWorkerDeploymentVersion", one),
        ("SetWorkerDeploymentCurrentVersion", {**of, "build_id": "1"}),
        ("SetWorkerDeploymentRampingVersion", {**of, "build_id": "1", "percentage": 5}),
        ("DeleteWorkerDeployment", of),
        ("GetWorkerBuildIdCompatibility", {"namespace": t.namespace, "task_queue": t.queue}),
        ("GetWorkerVersioningRules", {"namespace": t.namespace, "task_queue": t.queue}),
        ("GetWorkerTaskReachability", {"namespace": t.namespace}),
        ("ListDeployments", {"namespace": t.namespace}),
        ("GetCurrentDeployment", {"namespace": t.namespace}),
    ):
        t.call(method, getattr(api, f"{method}Request")(**fields), fails=None)
