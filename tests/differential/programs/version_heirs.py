"""What children, and the runs that follow a run, take over of its version."""

from __future__ import annotations

from contextlib import contextmanager
from typing import Any, Iterator

import grpc
from temporalio.api.command.v1 import message_pb2 as command
from temporalio.api.deployment.v1 import message_pb2 as deployment
from temporalio.api.enums.v1 import workflow_pb2 as enums
from temporalio.api.workflow.v1 import message_pb2 as workflow
from temporalio.api.workflowservice.v1 import request_response_pb2 as api

import commands as c
from driver import CALL_TIMEOUT, Stopped, Tape
from normalise import event_name
from programs import program
from programs.overrides import update_versioning
from programs.resets import _reset as reset
from programs.worker_versions import (
    AUTO_UPGRADE,
    PINNED,
    complete,
    name,
    poll,
    poll_request,
    register,
    set_current,
)
from values import application_failure

ABANDON = enums.PARENT_CLOSE_POLICY_ABANDON
BUILDS = ("1", "2")


def version(t: Tape, build: str) -> deployment.WorkerDeploymentVersion:
    """A version of the program's deployment."""
    return deployment.WorkerDeploymentVersion(deployment_name=name(t), build_id=build)


def pinned(t: Tape, build: str) -> workflow.VersioningOverride:
    """An override that pins a run to a version."""
    override = workflow.VersioningOverride()
    override.pinned.behavior = 1  # type: ignore[assignment]
    override.pinned.version.CopyFrom(version(t, build))
    return override


def once(t: Tape, build: str) -> workflow.VersioningOverride:
    """An override that brings a run to a version, and ends there."""
    override = workflow.VersioningOverride()
    override.one_time.target_deployment_version.CopyFrom(version(t, build))
    return override


def begin(t: Tape) -> None:
    """Versions 1 and 2, of which 1 is current, and a second task queue, which only 1 polls."""
    register(t, *BUILDS)
    with t.other("known") as queue:
        call = t.stub.PollWorkflowTaskQueue.future(poll_request(t, "1"), timeout=60)
    request = api.DescribeWorkerDeploymentVersionRequest(
        namespace=t.namespace, deployment_version=version(t, "1")
    )

    def is_known() -> bool:
        try:
            answer = t.stub.DescribeWorkerDeploymentVersion(request)
        except grpc.RpcError:
            return False
        return queue in {each.name for each in answer.version_task_queues}

    t.await_condition(is_known, "the second task queue")
    call.cancel()
    switch(t, "1")


def switch(t: Tape, build: str) -> None:
    """Makes a version current. What was before, the real server says late."""
    with t.muted():
        set_current(t, build)


@contextmanager
def about(t: Tape, workflow_id: str, queue: str, run_id: str = "") -> Iterator[None]:
    """In the block the program is about another workflow."""
    own = (t.workflow_id, t.run_id, t.queue)
    t.workflow_id, t.run_id, t.queue = workflow_id, run_id, queue
    try:
        yield
    finally:
        t.workflow_id, t.run_id, t.queue = own


def began(t: Tape, events: int = 1) -> None:
    """Records how the latest run began, and with what version, once it has so many events."""

    def is_there() -> bool:
        try:
            return len(t.events()) >= events
        except grpc.RpcError:
            return False

    t.await_condition(is_there, "the run")
    t.steps.append({"history": [t._shown_event(t.events()[0])]})
    t.describe()


def taken(t: Tape) -> tuple[Any, str]:
    """The next workflow task, and the version of the worker that has it, if it has one.

    To poll a task queue is to bring a version there, so each gets the workers that it has.
    """
    known = {t.named("known"): ("1",), t.named("unknown"): ()}
    requests = {build: poll_request(t, build) for build in known.get(t.queue, BUILDS)}
    requests[""] = poll_request(t, "")
    requests[""].ClearField("deployment_options")
    calls = {
        build: t.stub.PollWorkflowTaskQueue.future(request, timeout=CALL_TIMEOUT)
        for build, request in requests.items()
    }
    found: list[str] = []

    def is_taken() -> bool:
        found[:] = [build for build, call in calls.items() if call.done()]
        return bool(found)

    t.await_condition(is_taken, "a worker with the task")
    for call in calls.values():
        call.cancel()
    task = calls[found[0]].result()
    if not task.task_token:
        raise Stopped("the poll ended empty")
    t.steps.append({"taken by": found[0] or "no version", "task": t._shown_task(task)})
    return task, found[0]


def finish(t: Tape, behavior: int = AUTO_UPGRADE, *commands: Any) -> None:
    """Whoever gets the next workflow task completes it, and the workflow unless told otherwise."""
    task, build = taken(t)
    commands = commands or (c.complete(),)
    if build:
        complete(t, task, build, behavior, *commands)
    else:
        t.complete(task, *commands)


def child(t: Tape, workflow_id: str, queue: str, **fields: Any) -> command.Command:
    """Start a child that outlives its parent."""
    override = fields.pop("override", None)
    asked = c.child(t.named(workflow_id), queue, close=ABANDON, **fields)
    if override is not None:
        attributes = asked.start_child_workflow_execution_command_attributes
        attributes.versioning_override.CopyFrom(override)
    return asked


def children(t: Tape) -> list[command.Command]:
    """One on the parent's queue, one on another that version 1 polls, too, one on a third."""
    queues = {"same": t.queue, "on-known": t.named("known"), "on-unknown": t.named("unknown")}
    return [child(t, workflow_id, queue) for workflow_id, queue in queues.items()]


def orphaned(t: Tape, count: int) -> None:
    """Ends the parent once its children have begun: its tasks would come between theirs."""
    t.await_event("CHILD_WORKFLOW_EXECUTION_STARTED", count)
    t.terminate()


def look_at_children(t: Tape) -> None:
    """How these began, and who gets their first tasks."""
    for asked in children(t):
        attributes = asked.start_child_workflow_execution_command_attributes
        with about(t, attributes.workflow_id, attributes.task_queue.name):
            began(t, 2)
            finish(t)


def continued(queue: str = "", initial: int = 0) -> command.Command:
    """Continue as new, on a task queue, and with a way to find the first task's version."""
    asked = c.continue_as_new(queue=queue)
    attributes = asked.continue_as_new_workflow_execution_command_attributes
    attributes.initial_versioning_behavior = initial  # type: ignore[assignment]
    return asked


def next_run(t: Tape, queue: str = "") -> None:
    """Goes on with the run that follows, on its task queue."""
    t.queue = queue or t.queue
    before = t.run_id
    t.run_id = ""

    def is_next() -> bool:
        with t.muted():
            t.run_id = t.describe(run_id="").workflow_execution_info.execution.run_id
        return t.run_id != before

    t.await_condition(is_next, "the next run")
    began(t, 2)


@program
def heirs_of_pinned_parent(t: Tape) -> None:
    """Children of a run that is pinned to version 1 while 2 is current."""
    begin(t)
    t.start()
    complete(t, poll(t, "1"), "1", PINNED)
    switch(t, "2")
    t.signal("go on")
    complete(t, poll(t, "1"), "1", PINNED, *children(t))
    orphaned(t, 3)
    look_at_children(t)


@program
def heirs_of_moving_parent(t: Tape) -> None:
    """Children of a run that goes with the current version, 1, before 2 becomes current."""
    begin(t)
    t.start()
    complete(t, poll(t, "1"), "1", AUTO_UPGRADE)
    t.signal("go on")
    complete(t, poll(t, "1"), "1", AUTO_UPGRADE, *children(t))
    orphaned(t, 3)
    switch(t, "2")
    look_at_children(t)


@program
def heirs_of_overridden_parent(t: Tape) -> None:
    """Children of a run that its caller pinned."""
    begin(t)
    switch(t, "2")
    t.start(versioning_override=pinned(t, "1"))
    complete(t, poll(t, "1"), "1", AUTO_UPGRADE, *children(t))
    orphaned(t, 3)
    look_at_children(t)


@program
def heirs_with_own_override(t: Tape) -> None:
    """Children of a pinned run that name a version themselves: one that their queue lacks, too."""
    begin(t)
    t.start()
    moving = workflow.VersioningOverride(auto_upgrade=True)
    asked = [
        child(t, "moving", t.named("known"), override=moving),
        child(t, "pinned", t.queue, override=pinned(t, "2")),
        child(t, "refused", t.named("known"), override=pinned(t, "2")),
    ]
    complete(t, poll(t, "1"), "1", PINNED, *asked)
    t.await_event("START_CHILD_WORKFLOW_EXECUTION_FAILED")
    orphaned(t, 2)
    for workflow_id, queue in (("moving", t.named("known")), ("pinned", t.queue)):
        with about(t, t.named(workflow_id), queue):
            began(t, 2)
            finish(t)
    failures = [e for e in t.events() if event_name(e) == "START_CHILD_WORKFLOW_EXECUTION_FAILED"]
    for failure in failures:
        attributes = failure.start_child_workflow_execution_failed_event_attributes
        t.note("refused", [t.normaliser.text(attributes.workflow_id), attributes.cause])


@program
def heirs_of_first_task(t: Tape) -> None:
    """Children that a run starts with its first task, on its own task queue."""
    begin(t)
    for behavior in (PINNED, AUTO_UPGRADE):
        t.start(request_id=str(behavior))
        own = child(t, f"own-{behavior}", t.queue)
        complete(t, poll(t, "1"), "1", behavior, own)
        orphaned(t, 1)
        with about(t, t.named(f"own-{behavior}"), t.queue):
            began(t, 2)
            finish(t)


@program
def heirs_of_one_time_override(t: Tape) -> None:
    """A run that is brought to version 2 once, its child, and the run after it."""
    begin(t)
    t.start(versioning_override=once(t, "2"))
    t.describe()
    t.outlast_run_interval()
    task, build = taken(t)
    complete(t, task, build, PINNED, child(t, "same", t.queue))
    orphaned(t, 1)
    t.describe()
    with about(t, t.named("same"), t.queue):
        began(t, 2)


@program
def heirs_continuing_pinned(t: Tape) -> None:
    """A pinned run that continues on two queues that its version polls, and on a third."""
    begin(t)
    t.start()
    complete(t, poll(t, "1"), "1", PINNED)
    switch(t, "2")
    for queue in (t.queue, t.named("known"), t.named("unknown")):
        t.signal("go on")
        t.outlast_run_interval()
        complete(t, poll(t, "1"), "1", PINNED, continued(queue))
        next_run(t, queue)
    finish(t)


@program
def heirs_continuing_upgraded(t: Tape) -> None:
    """A pinned run that lets the next begin with the current version, or with the ramping one."""
    begin(t)
    t.start()
    complete(t, poll(t, "1"), "1", PINNED)
    switch(t, "2")
    t.signal("go on")
    t.outlast_run_interval()
    complete(
        t,
        poll(t, "1"),
        "1",
        PINNED,
        continued(t.queue, enums.CONTINUE_AS_NEW_VERSIONING_BEHAVIOR_AUTO_UPGRADE),
    )
    next_run(t)
    t.outlast_run_interval()
    ramping = enums.CONTINUE_AS_NEW_VERSIONING_BEHAVIOR_USE_RAMPING_VERSION
    finish(t, PINNED, continued(t.queue, ramping))
    next_run(t)
    finish(t, PINNED)


@program
def heirs_continuing_moving(t: Tape) -> None:
    """A run that goes with the current version, and continues on three queues."""
    begin(t)
    t.start()
    complete(t, poll(t, "1"), "1", AUTO_UPGRADE)
    for queue in (t.queue, t.named("known"), t.named("unknown")):
        t.signal("go on")
        t.outlast_run_interval()
        complete(t, poll(t, "1"), "1", AUTO_UPGRADE, continued(queue))
        next_run(t, queue)
    finish(t)


@program
def heirs_continuing_overridden(t: Tape) -> None:
    """A run that its caller pinned, and that continues on three queues."""
    begin(t)
    switch(t, "2")
    t.start(versioning_override=pinned(t, "1"))
    for queue in (t.queue, t.named("known"), t.named("unknown")):
        t.outlast_run_interval()
        complete(t, poll(t, "1"), "1", AUTO_UPGRADE, continued(queue))
        next_run(t, queue)


@program
def heirs_continuing_overridden_upgraded(t: Tape) -> None:
    """A run that its caller pinned, and that lets the next begin with the current version."""
    begin(t)
    switch(t, "2")
    upgrade = enums.CONTINUE_AS_NEW_VERSIONING_BEHAVIOR_AUTO_UPGRADE
    t.start(versioning_override=pinned(t, "1"))
    for queue in (t.queue, t.named("known")):
        t.outlast_run_interval()
        complete(t, poll(t, "1"), "1", PINNED, continued(queue, upgrade))
        next_run(t, queue)
    finish(t, PINNED)


@program
def heirs_retrying(t: Tape) -> None:
    """A pinned run that fails, and a pinned child that does: who gets the next attempts."""
    begin(t)
    retry = c.retry_policy(1, attempts=2)
    failure = c.fail(application_failure("again", "E"))
    t.start(retry_policy=retry)
    own = child(t, "child", t.named("known"), retry=retry)
    complete(t, poll(t, "1"), "1", PINNED, own)
    with about(t, t.named("child"), t.named("known")):
        began(t, 2)
        complete(t, poll(t, "1"), "1", PINNED, failure)
    switch(t, "2")
    with about(t, t.named("child"), t.named("known")):
        next_run(t)
        finish(t)
    t.outlast_run_interval()
    complete(t, poll(t, "1"), "1", PINNED, failure)
    next_run(t)
    finish(t)


@program
def heirs_retrying_overridden(t: Tape) -> None:
    """A run that its caller pinned, and that fails."""
    begin(t)
    switch(t, "2")
    t.start(versioning_override=pinned(t, "1"), retry_policy=c.retry_policy(1, attempts=2))
    complete(t, poll(t, "1"), "1", AUTO_UPGRADE, c.fail(application_failure("again", "E")))
    next_run(t)
    finish(t)


@program
def heirs_by_cron(t: Tape) -> None:
    """The next runs of a cron schedule: of a pinned run, and of one that its caller pinned."""
    begin(t)
    t.start(cron_schedule="@every 1s")
    complete(t, poll(t, "1"), "1", PINNED, c.complete())
    switch(t, "2")
    next_run(t)
    finish(t, AUTO_UPGRADE)
    next_run(t)
    t.terminate()
    t.start(request_id="other", cron_schedule="@every 1s", versioning_override=pinned(t, "1"))
    complete(t, poll(t, "1"), "1", AUTO_UPGRADE, c.complete())
    next_run(t)
    t.terminate()


@program
def override_set_and_unset(t: Tape) -> None:
    """What lists know of a run that is pinned before a worker had it, and after."""
    begin(t)
    t.start()

    def look() -> None:
        info = t.describe(quiet=True).workflow_execution_info
        t.note("search attributes", t.normaliser.message(info.search_attributes))

    for override in (pinned(t, "2"), None, pinned(t, "1")):
        update_versioning(t, override)
        look()
    complete(t, poll(t, "1"), "1", AUTO_UPGRADE)
    look()
    update_versioning(t, None)
    look()


@program
def heirs_by_reset(t: Tape) -> None:
    """Runs that are reset to their second task, and to their first, once 2 is current."""
    begin(t)
    for behavior in (PINNED, AUTO_UPGRADE):
        before = t.start(request_id=str(behavior))
        complete(t, poll(t, "1"), "1", behavior)
        t.signal("go on")
        complete(t, poll(t, "1"), "1", behavior)
        switch(t, "2")
        for finish_event in (8, 4):
            reset(t, finish_event, f"reset-{behavior}-{finish_event}", before)
            next_run(t)
            task, build = taken(t)
            complete(t, task, build, behavior)
        t.terminate()
        switch(t, "1")


@program
def heirs_by_reset_overridden(t: Tape) -> None:
    """A run that its caller pinned, later, is reset to before that, and pinned by the reset."""
    begin(t)
    t.start()
    complete(t, poll(t, "1"), "1", AUTO_UPGRADE)
    update_versioning(t, pinned(t, "2"))
    reset(t, 4, "first", t.run_id)
    next_run(t)
    task, build = taken(t)
    complete(t, task, build, AUTO_UPGRADE)
    operation = workflow.PostResetOperation()
    update = operation.update_workflow_options
    update.workflow_execution_options.versioning_override.CopyFrom(pinned(t, "1"))
    update.update_mask.paths.append("versioning_override")
    reset(t, 4, "second", t.run_id, post_reset_operations=[operation])
    next_run(t)
    t.history()
    finish(t)
