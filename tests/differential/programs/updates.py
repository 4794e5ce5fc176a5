"""Updates: accepted, refused, lost, and said wrongly."""

from __future__ import annotations

from temporalio.api.common.v1 import message_pb2 as common
from temporalio.api.protocol.v1 import message_pb2 as protocol
from temporalio.api.update.v1 import message_pb2 as update
from temporalio.api.workflowservice.v1 import request_response_pb2 as api

import commands as c
from driver import Ask, Tape
from programs import program
from update_calls import (
    ACCEPTED,
    ADMITTED,
    COMPLETED,
    accept,
    ask,
    asked,
    idle,
    known,
    message,
    poll_update,
    reject,
    respond,
    say,
)
from values import seconds


@program
def update_accepted_and_completed(t: Tape) -> None:
    """The shortest way: both in one task, each by its command."""
    idle(t)
    asking = ask(t, request_id="request-1")
    task = t.poll()
    t.describe()
    t.history()
    t.complete(
        task, say("u/accept"), c.timer("t", 60), say("u/respond"), messages=[accept(), respond()]
    )
    asking()
    poll_update(t)
    t.describe()
    t.history()


@program
def update_without_commands(t: Tape) -> None:
    """Messages that no command names are taken after all commands."""
    idle(t)
    asking = ask(t)
    t.complete(t.poll(), c.timer("t", 60), messages=[accept(), respond()])
    asking()
    t.history()


@program
def update_rejected(t: Tape) -> None:
    """Leaves no trace; the worker is told how far to go back."""
    idle(t)
    asking = ask(t)
    t.complete(t.poll(), messages=[reject()])
    asking()
    poll_update(t)
    t.describe()
    t.history()
    t.signal("s")
    t.complete(t.poll(), c.complete())
    t.history()


@program
def update_rejected_then_accepted(t: Tape) -> None:
    """A refused update's ID can be asked again."""
    idle(t)
    asking = ask(t)
    t.complete(t.poll(), messages=[reject()])
    asking()
    asking = ask(t)
    t.complete(t.poll(), messages=[accept(), respond()])
    asking()
    t.history()


@program
def update_rejected_with_events(t: Tape) -> None:
    """A task that showed events is written, if the worker cannot take them back."""
    t.start()
    t.complete(t.poll(), c.timer("t", 60))
    asking = ask(t)
    t.complete(t.poll(), messages=[reject()])
    asking()
    t.history()


@program
def update_rejected_with_events_discarded(t: Tape) -> None:
    """A task that showed events is discarded, if the worker can take them back."""
    t.start()
    t.complete(t.poll(), c.timer("t", 60))
    asking = ask(t)
    capable = api.RespondWorkflowTaskCompletedRequest.Capabilities(
        discard_speculative_workflow_task_with_events=True
    )
    t.complete(t.poll(), messages=[reject()], capabilities=capable)
    asking()
    t.history()


@program
def update_stages(t: Tape) -> None:
    """Accepted in one task, completed in another, asked and polled at each stage."""
    idle(t)
    accepted = ask(t, stage=ACCEPTED)
    completed = ask(t)
    poll_update(t)
    poll_update(t, stage=ADMITTED)
    t.complete(t.poll(), messages=[accept()])
    accepted()
    poll_update(t, stage=ACCEPTED)
    t.history()
    t.signal("go on")
    waiting = Ask(
        t,
        "PollWorkflowExecutionUpdate",
        api.PollWorkflowExecutionUpdateRequest(
            namespace=t.namespace,
            update_ref=update.UpdateRef(workflow_execution=t.execution(), update_id="u"),
            wait_policy=update.WaitPolicy(lifecycle_stage=COMPLETED),
        ),
    )
    t.complete(t.poll(), messages=[respond()])
    completed()
    waiting()
    poll_update(t, stage=COMPLETED)
    t.history()


@program
def update_default_stage(t: Tape) -> None:
    """Without a stage, or a wait policy, an update is waited for until it is completed."""
    idle(t)
    request = asked(t)
    request.ClearField("wait_policy")
    calls = [Ask(t, "UpdateWorkflowExecution", request)]
    t.await_condition(lambda: known(t, "u"), "update u")
    calls.append(ask(t, "v", stage=0))
    t.complete(t.poll(), c.timer("t", 60), messages=[accept(), accept("v")])
    poll_update(t, stage=ACCEPTED)
    t.note("done", any(call.done() for call in calls))
    t.signal("go on")
    t.complete(t.poll(), messages=[respond(), respond("v")])
    for call in calls:
        call()
    t.history()


@program
def update_failed(t: Tape) -> None:
    """An outcome that is a failure."""
    idle(t)
    asking = ask(t)
    t.complete(t.poll(), messages=[accept(), respond(failure=True)])
    asking()
    t.history()


@program
def update_of_a_new_run(t: Tape) -> None:
    """It rides on the first workflow task."""
    t.start()
    asking = ask(t)
    t.complete(t.poll(), messages=[accept(), respond()])
    asking()
    t.history()


@program
def update_refused_by_first_task(t: Tape) -> None:
    """A normal task is written, whatever the worker says of the update."""
    t.start()
    asking = ask(t)
    t.complete(t.poll(), messages=[reject()])
    asking()
    t.history()


@program
def update_of_a_delayed_start(t: Tape) -> None:
    """An update does not wait for the start delay."""
    t.start(workflow_start_delay=seconds(60))
    asking = ask(t)
    t.complete(t.poll(), messages=[accept(), respond()])
    asking()
    t.history()


@program
def update_same_id(t: Tape) -> None:
    """Asking again is the same update: in flight, completed, after the close."""
    idle(t)
    first, second = ask(t), ask(t)
    t.complete(t.poll(), messages=[accept(), respond()])
    first()
    second()
    t.call("UpdateWorkflowExecution", asked(t))
    t.signal("end")
    t.complete(t.poll(), c.complete())
    t.call("UpdateWorkflowExecution", asked(t))
    poll_update(t, stage=COMPLETED)
    t.call("UpdateWorkflowExecution", asked(t, "other"), fails=True)
    poll_update(t, "other", fails=True)
    t.history()


@program
def update_bad_requests(t: Tape) -> None:
    """What is refused before any workflow sees it."""
    idle(t)
    for change in (
        lambda r: r.ClearField("workflow_execution"),
        lambda r: r.ClearField("request"),
        lambda r: r.request.ClearField("meta"),
        lambda r: setattr(r.request.meta, "update_id", "u" * 1001),
        lambda r: r.request.ClearField("input"),
        lambda r: setattr(r.request.input, "name", ""),
        lambda r: setattr(r.wait_policy, "lifecycle_stage", ADMITTED),
        lambda r: setattr(r, "first_execution_run_id", "not-the-first"),
        lambda r: setattr(r.workflow_execution, "run_id", "not-an-id"),
        lambda r: setattr(r.workflow_execution, "workflow_id", "nobody"),
    ):
        request = asked(t)
        change(request)
        t.call("UpdateWorkflowExecution", request, fails=True)
    t.call(
        "PollWorkflowExecutionUpdate",
        api.PollWorkflowExecutionUpdateRequest(namespace=t.namespace),
        fails=True,
    )
    poll_update(t, "unknown", fails=True)


@program
def update_ignored(t: Tape) -> None:
    """A worker that says nothing of an update does not know updates."""
    idle(t)
    asking = ask(t)
    t.complete(t.poll())
    asking()
    t.history()


@program
def update_bad_messages(t: Tape) -> None:
    """What a worker may not say of updates: the task fails, and the update with it."""
    empty = update.Acceptance(accepted_request_message_id="u/request")
    nameless = update.Acceptance(accepted_request_sequencing_event_id=1)
    other = protocol.Message(id="m", protocol_instance_id="u")
    other.body.Pack(common.Payloads())
    strange = protocol.Message(id="m", protocol_instance_id="u")
    strange.body.Pack(update.Input(name="x"))
    noisy = [
        [message("u", "accept", empty)],
        [message("u", "accept", nameless)],
        [accept("unknown")],
        [respond()],
        [accept(), accept()],
        [accept(), reject()],
        [accept(), message("u", "respond", update.Response())],
        [accept(), message("u", "respond", update.Response(meta=update.Meta(update_id="v")))],
        [accept(), message("u", "respond", update.Response(meta=update.Meta(update_id="u")))],
        [other],
        [strange],
    ]
    base = t.workflow_id
    for n, messages in enumerate(noisy):
        t.workflow_id = f"{base}-{n}"
        idle(t)
        asking = ask(t)
        t.complete(t.poll(), messages=messages, fails=True)
        asking()
        t.history()
        t.terminate()


@program
def update_bad_commands(t: Tape) -> None:
    """Commands that name no message, or one that is not there."""
    base = t.workflow_id
    for n, message_id in enumerate(("", "absent")):
        t.workflow_id = f"{base}-{n}"
        idle(t)
        asking = ask(t)
        t.complete(t.poll(), say(message_id), messages=[accept()], fails=True)
        asking()
        t.history()
        t.terminate()


@program
def update_task_fails_for_commands(t: Tape) -> None:
    """A bad command beside a good answer: neither counts, and the update is lost."""
    idle(t)
    asking = ask(t)
    t.complete(t.poll(), c.timer("", 1), messages=[accept(), respond()], fails=True)
    asking()
    t.history()
    t.complete(t.poll())
    t.history()


@program
def update_resurrected(t: Tape) -> None:
    """An answer that repeats a request which the server does not know."""
    idle(t)
    t.signal("s")
    request = asked(t, "lost").request
    t.complete(t.poll(), messages=[accept("lost", request), respond("lost")])
    t.signal("s")
    t.complete(t.poll(), messages=[reject("refused", asked(t, "refused").request)])
    poll_update(t, "lost")
    t.history()


@program
def updates_in_order(t: Tape) -> None:
    """Several at once arrive in the order in which they were asked."""
    idle(t)
    askings = [ask(t, f"u{n}") for n in (3, 1, 2)]
    t.complete(
        t.poll(), messages=[m for n in (3, 1, 2) for m in (accept(f"u{n}"), respond(f"u{n}"))]
    )
    for asking in askings:
        asking()
    t.history()


@program
def updates_in_flight_limit(t: Tape) -> None:
    """Ten may be in flight."""
    idle(t)
    askings = [ask(t, f"u{n}", stage=ACCEPTED) for n in range(10)]
    t.call("UpdateWorkflowExecution", asked(t, "eleventh"), fails=True)
    # The real server forgets all of them over the refusal; its own retries bring them back.
    t.await_condition(lambda: all(known(t, f"u{n}") for n in range(10)), "all ten again")
    with t.muted():
        task = t.poll()
    t.complete(task, messages=[accept(f"u{n}") for n in range(10)])
    t.call("UpdateWorkflowExecution", asked(t, "eleventh"), fails=True)
    t.signal("s")
    t.complete(t.poll(), messages=[respond("u0")])
    askings.append(ask(t, "eleventh"))
    t.complete(t.poll(), messages=[accept("eleventh"), respond("eleventh")])
    for asking in askings:
        asking()
