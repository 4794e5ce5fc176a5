"""Activities without a workflow."""

from __future__ import annotations

from typing import Any

from google.protobuf.field_mask_pb2 import FieldMask
from temporalio.api.activity.v1 import message_pb2 as activity
from temporalio.api.common.v1 import message_pb2 as common
from temporalio.api.sdk.v1 import user_metadata_pb2 as sdk
from temporalio.api.taskqueue.v1 import message_pb2 as taskqueue
from temporalio.api.workflowservice.v1 import request_response_pb2 as api

import commands as c
from driver import IDENTITY, Tape
from programs import program
from programs.activity_operations import nothing_for_activities
from values import application_failure, payload, payloads, seconds

EVERYTHING = {
    "include_input": True,
    "include_outcome": True,
    "include_heartbeat_details": True,
    "include_last_failure": True,
}


def start(t: Tape, fails: bool | None = False, **fields: Any) -> str:
    """Starts the program's activity, or one of another ID; gives its run ID."""
    given = {
        "activity_id": t.workflow_id,
        "activity_type": common.ActivityType(name="work"),
        "task_queue": taskqueue.TaskQueue(name=t.queue),
        "start_to_close_timeout": seconds(60),
        "request_id": f"start-{t.unique}",
        "input": payloads("input"),
        **fields,
    }
    request = api.StartActivityExecutionRequest(
        namespace=t.namespace,
        identity=IDENTITY,
        **{name: value for name, value in given.items() if value is not None},
    )
    response = t.call("StartActivityExecution", request, fails=fails)
    return response.run_id if response else ""


def on(t: Tape, method: str, fails: bool | None = False, **fields: Any) -> Any:
    """Calls `{method}ActivityExecution` on the program's activity, or on the one of the fields."""
    name = method if method.endswith("Options") else f"{method}ActivityExecution"
    request_type = getattr(api, f"{name}Request")
    named = {"activity_id": t.workflow_id, **fields}
    if "identity" in request_type.DESCRIPTOR.fields_by_name:
        named.setdefault("identity", IDENTITY)
    return t.call(name, request_type(namespace=t.namespace, **named), fails=fails)


def describe(t: Tape, **fields: Any) -> Any:
    """Describes the activity with all there is."""
    return on(t, "Describe", **{**EVERYTHING, **fields})


@program
def alone_completed(t: Tape) -> None:
    """From the start to the result, and what comes late."""
    summary = sdk.UserMetadata(summary=payload("summary"), details=payload("details"))
    header = common.Header(fields={"trace": payload("id")})
    start(
        t,
        user_metadata=summary,
        header=header,
        heartbeat_timeout=seconds(20),
        priority=common.Priority(priority_key=2),
    )
    describe(t)
    on(t, "Describe")
    task = t.poll_activity()
    t.heartbeat(task, "half")
    describe(t)
    t.complete_activity(task, "result")
    on(t, "Poll")
    describe(t)
    on(t, "Describe")
    t.complete_activity(task, "again", fails=True)
    t.heartbeat(task, fails=True)


@program
def alone_retried(t: Tape) -> None:
    """Attempts that fail, until one fails for good."""
    policy = c.retry_policy(initial=0.2, non_retryable=["Fatal"])
    start(t, retry_policy=policy, schedule_to_close_timeout=seconds(100))
    task = t.poll_activity()
    t.fail_activity(task, application_failure("one", "E"), last_heartbeat="beat")
    task = t.poll_activity()
    describe(t)
    t.fail_activity(task, application_failure("two", "E", next_retry_delay=50))
    describe(t)
    start(t, activity_id=t.named("other"), request_id="other", retry_policy=policy)
    t.fail_activity(t.poll_activity(), application_failure("three", "Fatal"))
    on(t, "Poll", activity_id=t.named("other"))
    describe(t, activity_id=t.named("other"))
    on(t, "Terminate", reason="enough")


@program
def alone_last_attempt(t: Tape) -> None:
    """As many attempts as the policy allows."""
    start(t, retry_policy=c.retry_policy(initial=0.1, attempts=2))
    t.fail_activity(t.poll_activity(), application_failure("one", "E"))
    t.fail_activity(t.poll_activity(), application_failure("two", "E"))
    on(t, "Poll")
    describe(t)


@program
def alone_cancelled_waiting(t: Tape) -> None:
    """One that no worker has is cancelled at once."""
    start(t)
    on(t, "RequestCancel", reason="why", request_id="one")
    on(t, "RequestCancel", reason="why", request_id="one")
    on(t, "RequestCancel", reason="why", request_id="two", fails=True)
    on(t, "Poll")
    describe(t)
    on(t, "Terminate", fails=True)


@program
def alone_cancelled_started(t: Tape) -> None:
    """One that a worker has is asked."""
    start(t)
    task = t.poll_activity()
    t.cancel_activity(task, fails=True)
    on(t, "RequestCancel", reason="why", request_id="one")
    on(t, "RequestCancel", reason="why", request_id="one")
    on(t, "RequestCancel", reason="why", request_id="two", fails=True)
    t.heartbeat(task)
    describe(t)
    t.cancel_activity(task, "details")
    on(t, "Poll")
    describe(t)


@program
def alone_cancel_ignored(t: Tape) -> None:
    """A worker that was asked may complete or fail the activity all the same."""
    start(t)
    task = t.poll_activity()
    on(t, "RequestCancel")
    t.complete_activity(task, "done")
    on(t, "Poll")
    start(t, request_id="second")
    task = t.poll_activity()
    on(t, "RequestCancel")
    t.fail_activity(task, application_failure("one", "E"))
    on(t, "Poll")


@program
def alone_terminated(t: Tape) -> None:
    """Ended from outside, with a worker at it."""
    start(t)
    task = t.poll_activity()
    on(t, "Terminate", reason="why", request_id="one")
    on(t, "Terminate", reason="why", request_id="one")
    on(t, "Terminate", reason="why", request_id="two", fails=True)
    t.complete_activity(task, fails=True)
    on(t, "Poll")
    describe(t)


@program
def alone_policies(t: Tape) -> None:
    """IDs that are taken, or were."""
    first = start(t)
    start(t)
    start(t, request_id="two", fails=True)
    start(t, request_id="two", id_conflict_policy=2)
    t.complete_activity(t.poll_activity())
    on(t, "Poll")
    start(t)
    start(t, request_id="three", id_reuse_policy=2, fails=True)
    start(t, request_id="three", id_reuse_policy=3, fails=True)
    second = start(t, request_id="three")
    t.note("another", first != second)
    on(t, "Terminate")
    start(t, request_id="four", id_reuse_policy=3, fails=True)
    start(t, request_id="four", id_reuse_policy=2)
    on(t, "Describe", run_id=first)
    on(t, "Terminate")


@program
def alone_links(t: Tape) -> None:
    """Links of the start, and of another that found it."""
    link = common.Link(
        workflow_event=common.Link.WorkflowEvent(namespace="n", workflow_id="w", run_id="r")
    )
    start(t, links=[link])
    other = common.Link(batch_job=common.Link.BatchJob(job_id="job"))
    use = {"id_conflict_policy": 2, "links": [other]}
    start(t, request_id="two", **use)
    describe(t)
    options = api.StartActivityExecutionRequest().on_conflict_options
    options.attach_links = True
    start(t, request_id="three", on_conflict_options=options, **use)
    start(t, request_id="three", on_conflict_options=options, **use)
    describe(t)
    on(t, "Terminate")


@program
def alone_refused(t: Tape) -> None:
    """Starts that cannot be."""
    start(t, activity_id="", fails=True)
    start(t, activity_id="x" * 1001, fails=True)
    start(t, activity_type=None, fails=True)
    start(t, activity_type=common.ActivityType(name="x" * 1001), fails=True)
    start(t, task_queue=None, fails=True)
    start(t, task_queue=taskqueue.TaskQueue(name="/_sys/x"), fails=True)
    start(t, start_to_close_timeout=None, fails=True)
    start(t, start_to_close_timeout=seconds(-1), fails=True)
    start(t, start_delay=seconds(-1), fails=True)
    start(t, retry_policy=c.retry_policy(coefficient=0.5), fails=True)
    start(t, request_id="x" * 1001, fails=True)
    start(t, id_reuse_policy=77, fails=True)
    start(t, id_conflict_policy=77, fails=True)
    start(t, priority=common.Priority(priority_key=-1), fails=True)
    attributes = common.SearchAttributes(indexed_fields={"Nowhere": payload("x")})
    start(t, search_attributes=attributes, fails=True)
    nexus = common.Callback.Nexus(url="http://127.0.0.1:1/callback")
    start(t, completion_callbacks=[common.Callback(nexus=nexus)], fails=True)


@program
def alone_unknown(t: Tape) -> None:
    """Calls on what is not there."""
    for method in ("Describe", "Poll", "RequestCancel", "Terminate", "Delete"):
        on(t, method, fails=True)
        on(t, method, activity_id="", fails=True)
        on(t, method, run_id="no uuid", fails=True)
    on(t, "Describe", long_poll_token=b"x", fails=True)
    request = api.RespondActivityTaskCompletedByIdRequest(
        namespace=t.namespace, activity_id=t.workflow_id
    )
    t.call("RespondActivityTaskCompletedById", request, fails=True)


@program
def alone_by_id(t: Tape) -> None:
    """Reports by ID: progress, a failure, a result."""
    run_id = start(t, retry_policy=c.retry_policy(initial=0.1))
    named = {"namespace": t.namespace, "activity_id": t.workflow_id, "identity": IDENTITY}
    beat = api.RecordActivityTaskHeartbeatByIdRequest(**named, details=payloads("half"))
    t.call("RecordActivityTaskHeartbeatById", beat, fails=True)
    t.poll_activity()
    t.call("RecordActivityTaskHeartbeatById", beat)
    failure = application_failure("one", "E")
    failed = api.RespondActivityTaskFailedByIdRequest(**named, run_id=run_id, failure=failure)
    t.call("RespondActivityTaskFailedById", failed)
    t.poll_activity()
    describe(t)
    done = api.RespondActivityTaskCompletedByIdRequest(**named, result=payloads("done"))
    t.call("RespondActivityTaskCompletedById", done)
    on(t, "Poll")
    t.call("RespondActivityTaskCompletedById", done, fails=True)
    start(t, request_id="second")
    t.call("RespondActivityTaskCompletedById", done)
    on(t, "Poll")
    describe(t)
    start(t, request_id="third")
    t.poll_activity()
    canceled = api.RespondActivityTaskCanceledByIdRequest(**named, details=payloads("x"))
    t.call("RespondActivityTaskCanceledById", canceled, fails=True)
    on(t, "RequestCancel")
    t.call("RespondActivityTaskCanceledById", canceled)
    on(t, "Poll")


@program
def alone_timeouts(t: Tape) -> None:
    """Each of the four timeouts, the last attempt's and the whole activity's."""
    once = c.retry_policy(attempts=1)
    start(t, schedule_to_start_timeout=seconds(0.3))
    on(t, "Poll")
    start(t, request_id="2", schedule_to_close_timeout=seconds(0.3))
    t.poll_activity()
    on(t, "Poll")
    start(t, request_id="3", start_to_close_timeout=seconds(0.3), retry_policy=once)
    t.poll_activity()
    on(t, "Poll")
    describe(t)
    start(t, request_id="4", heartbeat_timeout=seconds(0.5), retry_policy=once)
    t.heartbeat(t.poll_activity(), "beat")
    on(t, "Poll")
    describe(t)
    start(
        t,
        request_id="5",
        start_to_close_timeout=seconds(0.3),
        schedule_to_close_timeout=seconds(5),
        retry_policy=c.retry_policy(initial=20),
    )
    t.poll_activity()
    on(t, "Poll")
    describe(t)


@program
def alone_delayed(t: Tape) -> None:
    """A start that waits."""
    start(t, start_delay=seconds(1), schedule_to_close_timeout=seconds(100))
    describe(t)
    t.complete_activity(t.poll_activity())
    on(t, "Poll")
    describe(t)


@program
def alone_watched(t: Tape) -> None:
    """A client that waits for changes."""
    run_id = start(t)
    seen = on(t, "Describe", run_id=run_id)
    on(t, "Describe", long_poll_token=seen.long_poll_token, fails=True)
    task = t.poll_activity()
    seen = on(t, "Describe", run_id=run_id, long_poll_token=seen.long_poll_token)
    request = api.DescribeActivityExecutionRequest(
        namespace=t.namespace,
        activity_id=t.workflow_id,
        run_id=run_id,
        long_poll_token=seen.long_poll_token,
        include_outcome=True,
    )
    t.call("DescribeActivityExecution", request, timeout=4)
    waiting = t.stub.DescribeActivityExecution.future(request, timeout=20)
    t.complete_activity(task, "result")
    t.note("watched", t.normaliser.message(waiting.result()))
    on(t, "Describe", run_id=run_id, long_poll_token=b"x", fails=True)


@program
def alone_deleted(t: Tape) -> None:
    """Nothing is left of one that was deleted, open or not."""
    start(t)
    on(t, "Delete")
    t.await_condition(lambda: gone(t), "the activity is gone")
    start(t, request_id="second")
    t.complete_activity(t.poll_activity())
    on(t, "Delete")
    t.await_condition(lambda: gone(t), "the activity is gone")
    on(t, "Describe", fails=True)


def gone(t: Tape) -> bool:
    """Whether the program's activity is not there."""
    with t.muted():
        return on(t, "Describe", fails=None) is None


def compare_lists(t: Tape, kind: str, status: str, queries: tuple[str, ...], field: str) -> None:
    """Lists and counts, once the first query finds two executions with this status."""
    own, lists, counts = queries[0], f"List{kind}Executions", f"Count{kind}Executions"

    def request(method: str, query: str) -> Any:
        t.let_time_pass(0.3, "Temporal limits the rate of lists")
        return getattr(api, f"{method}Request")(namespace=t.namespace, query=query)

    def shown(response: Any) -> Any:
        for one in response.executions if kind == "Activity" else response.operations:
            # Which it is, is the server's own affair.
            one.search_attributes.indexed_fields.pop("TemporalNamespaceDivision", None)
        return t.normaliser.message(response)

    def groups(response: Any) -> Any:
        return sorted(t.normaliser.message(response)["groups"], key=lambda g: g["groupValues"])

    count, closed = getattr(t.stub, counts), f"{own} AND ExecutionStatus = '{status}'"
    t.await_condition(lambda: count(request(counts, closed)).count == 2, f"two are {status}")
    for query in queries:
        t.call(lists, request(lists, query), shown=shown)
    t.call(counts, request(counts, f"{own} GROUP BY ExecutionStatus"), shown=groups)
    for query in ("Nowhere = 1", field):
        t.call(lists, request(lists, query), fails=True, shown=shown)


@program
def alone_listed(t: Tape) -> None:
    """Lists and counts."""
    field = payload(t.unique)
    attributes = common.SearchAttributes(indexed_fields={"EverspanKeyword": field})
    for number in range(3):
        start(
            t,
            activity_id=t.named(f"a{number}"),
            request_id=f"{number}",
            search_attributes=attributes,
        )
        if number:
            t.complete_activity(t.poll_activity())
        else:
            t.poll_activity()
    own = f"EverspanKeyword = '{t.unique}'"
    queries = (
        own,
        f"{own} AND ExecutionStatus = 'Running'",
        f"{own} AND ActivityId = '{t.named('a1')}'",
        f"{own} AND ActivityId STARTS_WITH 'a' AND ActivityType = 'work'",
        f"{own} AND ActivityType = 'other'",
        f"{own} AND TaskQueue = '{t.queue}'",
    )
    compare_lists(t, "Activity", "Completed", queries, "ActivityId")
    t.let_time_pass(0.3, "Temporal limits the rate of lists")
    request = api.ListWorkflowExecutionsRequest(namespace=t.namespace, query=own)
    t.call("ListWorkflowExecutions", request)
    on(t, "Terminate", activity_id=t.named("a0"))


@program
def alone_paused_waiting(t: Tape) -> None:
    """Paused before a worker had it."""
    start(t, schedule_to_close_timeout=seconds(100))
    on(t, "Pause", reason="why", request_id="one")
    on(t, "Pause", reason="why", request_id="one")
    on(t, "Pause", reason="why", request_id="two", fails=True)
    describe(t)
    nothing_for_activities(t)
    on(t, "Unpause", request_id="three")
    on(t, "Unpause", request_id="three")
    on(t, "Unpause", request_id="four", fails=True)
    on(t, "Pause", reason="why", request_id="one")
    t.complete_activity(t.poll_activity())
    on(t, "Pause", fails=True)
    on(t, "Unpause", fails=True)


@program
def alone_paused_started(t: Tape) -> None:
    """Paused while a worker has it: the worker is told, and no other attempt follows."""
    start(t, retry_policy=c.retry_policy(initial=0.1))
    task = t.poll_activity()
    on(t, "Pause", reason="why")
    t.heartbeat(task)
    describe(t)
    t.fail_activity(task, application_failure("one", "E"))
    describe(t)
    nothing_for_activities(t)
    on(t, "Unpause")
    task = t.poll_activity()
    on(t, "Pause")
    on(t, "Unpause")
    t.heartbeat(task)
    on(t, "Pause")
    t.complete_activity(task)
    on(t, "Poll")


@program
def alone_reset(t: Tape) -> None:
    """Begun again, with and without a worker at it."""
    start(t, retry_policy=c.retry_policy(initial=60, attempts=2))
    t.fail_activity(t.poll_activity(), application_failure("one", "E"), last_heartbeat="beat")
    on(t, "Reset", request_id="one")
    describe(t)
    task = t.poll_activity()
    on(t, "Reset", request_id="one")
    on(t, "Reset", request_id="two", reset_heartbeat=True)
    on(t, "Reset", request_id="three", fails=True)
    t.heartbeat(task, "more")
    describe(t)
    t.fail_activity(task, application_failure("two", "E", non_retryable=True))
    describe(t)
    task = t.poll_activity()
    on(t, "RequestCancel")
    on(t, "Reset", fails=True)
    t.cancel_activity(task)
    on(t, "Reset", fails=True)


@program
def alone_reset_paused(t: Tape) -> None:
    """A paused one stays paused through a reset if that is asked for."""
    start(t, retry_policy=c.retry_policy(initial=60))
    t.fail_activity(t.poll_activity(), application_failure("one", "E"))
    on(t, "Pause")
    on(t, "Reset", keep_paused=True)
    describe(t)
    nothing_for_activities(t)
    on(t, "Reset")
    task = t.poll_activity()
    on(t, "Pause")
    on(t, "Reset", keep_paused=True)
    describe(t)
    t.fail_activity(task, application_failure("two", "E"))
    describe(t)
    on(t, "Unpause")
    t.complete_activity(t.poll_activity())


@program
def alone_options(t: Tape) -> None:
    """Other options, and the first ones again."""
    start(
        t,
        schedule_to_close_timeout=seconds(100),
        retry_policy=c.retry_policy(initial=50, non_retryable=["Fatal"]),
        start_delay=seconds(30),
    )
    method = "UpdateActivityExecutionOptions"

    def update(*paths: str, fails: bool = False, **fields: Any) -> None:
        options = activity.ActivityOptions(**fields)
        mask = FieldMask(paths=paths)
        on(t, method, activity_options=options, update_mask=mask, fails=fails)

    update("start_to_close_timeout", start_to_close_timeout=seconds(7))
    update("heartbeat_timeout", "priority", heartbeat_timeout=seconds(70))
    update("retry_policy", retry_policy=c.retry_policy(initial=3))
    update("start_delay", start_delay=seconds(40))
    describe(t)
    on(t, method, restore_original=True)
    describe(t)
    update("start_delay")
    task = t.poll_activity()
    update("start_delay", start_delay=seconds(1), fails=True)
    update("nothing", fails=True)
    update(fails=True)
    update("start_to_close_timeout", start_to_close_timeout=seconds(-7), fails=True)
    update("retry_policy.backoff_coefficient", fails=True)
    t.fail_activity(task, application_failure("one", "E"))
    update("retry_policy.initial_interval", retry_policy=c.retry_policy(initial=0.1))
    t.complete_activity(t.poll_activity())
    update("start_to_close_timeout", start_to_close_timeout=seconds(7), fails=True)
