"""Generated programs that are correct by docs/guides/chaos.md, and the code that runs them.

A program is JSON: a workflow interprets its steps, and a client sends its messages.
"""

from __future__ import annotations

import asyncio
import contextlib
import random
from collections import Counter, defaultdict
from datetime import timedelta
from typing import Any

import nexusrpc.handler
from temporalio import activity, nexus, workflow
from temporalio.client import Client, WorkflowFailureError
from temporalio.common import RetryPolicy, WorkflowIDReusePolicy
from temporalio.exceptions import (
    ActivityError,
    ApplicationError,
    ChildWorkflowError,
    NexusOperationError,
    WorkflowAlreadyStartedError,
)
from temporalio.worker import Worker

Step = dict[str, Any]
Program = dict[str, Any]

ACTIVITIES = ["plain", "beats", "flaky", "resumes", "hopeless", "refuses", "deadline", "once"]
LEAVES = [*ACTIVITIES, "local", "sleep", "timeout", "keyed", "patch", "cancel"]
LEAVES += ["graceful", "nexus", "other_workflow"]
BRANCHES = ["parallel", "child", "signalled_child", "cancelled_child"]

# A deadline that the server cannot connect with the awaited work. No backoff fits into it.
DEADLINE, BACKOFF = timedelta(seconds=45), timedelta(minutes=1)
# A server for these programs needs this limit. Large signals fill most of it.
HISTORY_BYTES_MAX = 2_000_000
LARGE_SIGNALS, LARGE_BYTES = 5, 300_000
# How long an attempt waits at most for the only slot of a worker, and how long it then keeps it.
SLOT_WAIT, SLOT_HELD = timedelta(seconds=4), timedelta(seconds=5)

# The outside world, by workflow ID: idempotency keys by step, and executions of flaky steps.
EFFECTS: defaultdict[str, defaultdict[str, set[str]]] = defaultdict(lambda: defaultdict(set))
EXECUTIONS: Counter[tuple[str, str]] = Counter()
# Set once a workflow, or one of its steps, waits to be cancelled.
IDLE: defaultdict[str, asyncio.Event] = defaultdict(asyncio.Event)


def steps(draw: random.Random, path: str, depth: int) -> list[Step]:
    """A sequence of steps. Each has a name that is unique in its program."""
    drawn = []
    for number in range(draw.randint(1, 3 if depth == 0 else 2)):
        is_branch = depth < 2 and draw.random() < 0.35 / (depth + 1)
        step: Step = {"kind": draw.choice(BRANCHES if is_branch else LEAVES)}
        step["name"] = name = f"{path}.{number}"
        if step["kind"] == "parallel":
            step["branches"] = [steps(draw, f"{name}{side}", depth + 1) for side in "ab"]
        elif is_branch:
            step["steps"] = steps(draw, name, depth + 1)
            step["end"] = draw.choice(["return", "fail"])
        drawn.append(step)
    return drawn


def generate(seed: int) -> Program:
    """The program of a seed."""
    draw = random.Random(seed)
    return {
        "runs": [steps(draw, f"run{run}", 0) for run in range(draw.choice([1, 1, 2]))],
        "signals": [f"signal{number}" for number in range(draw.choice([0, 1, 4]))],
        "updates": [f"update{number}" for number in range(draw.choice([0, 1, 2]))],
        "end": draw.choice(["return", "return", "fail", "cancel"]),
        "has_query": draw.random() < 0.3,
        "starts_by_signal": draw.random() < 0.2,
        # Its activities have more time than the workflow, so a dead worker would use all of it up.
        "has_timeout": draw.random() < 0.2,
        "has_large_signals": draw.random() < 0.1,
        "needs_the_slot": draw.random() < 0.1,
    }


@activity.defn
async def act(kind: str, name: str, key: str) -> str:
    """Has an effect that its key makes idempotent, in the manner of its kind."""
    me = activity.info()
    assert me.workflow_id
    if kind in ("beats", "flaky", "hopeless"):
        activity.heartbeat()
        await asyncio.sleep(0.1)
    if kind == "flaky":
        EXECUTIONS[me.workflow_id, name] += 1
        if EXECUTIONS[me.workflow_id, name] < 3:
            raise ApplicationError("not yet")
    if kind == "resumes" and not me.heartbeat_details:
        activity.heartbeat("half")
        await asyncio.sleep(0.1)
        raise ApplicationError("half is done")
    if kind in ("hopeless", "refuses"):
        raise ApplicationError(kind, non_retryable=kind == "refuses")
    if kind == "graceful":
        IDLE[f"{me.workflow_id} {name}"].set()
        with contextlib.suppress(asyncio.CancelledError):
            while True:
                activity.heartbeat()
                await asyncio.sleep(0.1)
        return "stopped cleanly"
    if kind == "awaits_graceful":
        await IDLE[f"{me.workflow_id} {name}"].wait()
    if kind == "holds_slot":
        activity.heartbeat()
        work = asyncio.ensure_future(asyncio.sleep(SLOT_HELD.total_seconds()))
        while not work.done():
            with contextlib.suppress(asyncio.CancelledError):
                await asyncio.shield(work)
    if kind == "starts_other":
        with contextlib.suppress(WorkflowAlreadyStartedError):
            await activity.client().start_workflow(
                Unhurried.run,
                key,
                id=f"{key}-other",
                task_queue=me.task_queue,
                id_reuse_policy=WorkflowIDReusePolicy.REJECT_DUPLICATE,
            )
    if kind == "idle":
        IDLE[me.workflow_id].set()
    while kind in ("idle", "cancel"):
        activity.heartbeat()
        await asyncio.sleep(0.1)
    # Only the server keeps an activity with a single attempt from running twice.
    EFFECTS[me.workflow_id][name].add(f"attempt {me.attempt}" if kind == "once" else key)
    return name


def start(kind: str, name: str, has_timeout: bool, key: str = "") -> Any:
    """Starts an activity. Those with limited attempts need all of them."""
    attempts = {"flaky": 3, "resumes": 2, "hopeless": 2, "once": 1}.get(kind, 0)
    long, short = timedelta(minutes=10), timedelta(seconds=2)
    timeouts = {"start_to_close_timeout": long if has_timeout else short}
    if kind == "deadline":
        timeouts = {"schedule_to_close_timeout": timedelta(minutes=1)}
    elif attempts or kind in ("beats", "idle", "graceful", "awaits_graceful"):
        timeouts = {"start_to_close_timeout": long, "heartbeat_timeout": timedelta(minutes=1)}
    elif kind == "cancel":
        timeouts = {"start_to_close_timeout": long}
    return workflow.start_activity(
        act,
        args=[kind, name, key],
        retry_policy=RetryPolicy(timedelta(milliseconds=50), maximum_attempts=attempts),
        cancellation_type=workflow.ActivityCancellationType.WAIT_CANCELLATION_COMPLETED,
        **timeouts,
    )


def described(error: BaseException) -> str:
    """What a program can tell from a failure."""
    cause = error.__cause__
    if isinstance(cause, ApplicationError):
        return f"failed: {cause.message} {cause.details}"
    return type(cause or error).__name__


@workflow.defn
class Unhurried:
    """Has no deadline of its own. Somebody else waits for its result, or for its signal."""

    @workflow.run
    async def run(self, waiter: str) -> str:
        result = await workflow.execute_activity(
            act,
            args=["plain", "unhurried", ""],
            start_to_close_timeout=timedelta(minutes=10),
            retry_policy=RetryPolicy(BACKOFF),
        )
        if waiter:
            await workflow.get_external_workflow_handle(waiter).signal("add", "go")
        return result


@nexusrpc.handler.service_handler(name="service")
class Service:
    """Its endpoint has the name of its task queue."""

    @nexus.workflow_run_operation
    async def work(
        self, context: nexus.WorkflowRunOperationContext, workflow_id: str
    ) -> nexus.WorkflowHandle[str]:
        return await context.start_workflow(Unhurried.run, "", id=workflow_id)


@workflow.defn
class Interpreter:
    """Runs a program. Its handlers are idempotent, and take messages in any order."""

    @workflow.init
    def __init__(self, program: Program, state: dict[str, Any]) -> None:
        self.program = program
        self.results: list[Any] = state.get("results", [])
        self.messages: set[str] = set(state.get("messages", []))

    @workflow.signal
    def add(self, name: str) -> None:
        self.messages.add(name.rstrip())

    @workflow.update
    async def put(self, name: str) -> str:
        result = await start("plain", name, self.program["has_timeout"])
        self.messages.add(name)
        return result

    @workflow.query
    def end(self) -> str:
        return self.program["end"]

    @workflow.run
    async def run(self, program: Program, state: dict[str, Any]) -> Any:
        self.results.append(await self.sequence(program["runs"][0]))
        if later := program["runs"][1:]:
            await workflow.wait_condition(workflow.all_handlers_finished)
            state = {"results": self.results, "messages": sorted(self.messages)}
            workflow.continue_as_new(args=[{**program, "runs": later}, state])
        if program["needs_the_slot"]:
            await workflow.execute_activity(
                act,
                args=["holds_slot", "slot", ""],
                task_queue=workflow.info().workflow_id,
                schedule_to_start_timeout=SLOT_WAIT,
                start_to_close_timeout=timedelta(minutes=10),
                heartbeat_timeout=timedelta(minutes=1),
                retry_policy=RetryPolicy(timedelta(milliseconds=50)),
            )
        wanted = {*program["signals"], *program["updates"]}
        await workflow.wait_condition(
            lambda: wanted <= self.messages and workflow.all_handlers_finished()
        )
        if program["end"] == "fail":
            raise ApplicationError("as planned", self.results)
        if program["end"] == "cancel":
            await start("idle", "idle", program["has_timeout"])
        return self.results

    async def sequence(self, sequence: list[Step]) -> list[Any]:
        results = []
        for step in sequence:
            try:
                results.append(await self.step(step))
            except (ActivityError, ChildWorkflowError, NexusOperationError) as error:
                results.append(described(error))
        return results

    async def step(self, step: Step) -> Any:
        kind, name, has_timeout = step["kind"], step["name"], self.program["has_timeout"]
        if kind in ACTIVITIES:
            return await start(kind, name, has_timeout)
        match kind:
            case "local":
                long = timedelta(minutes=1)
                arguments = [kind, name, ""]
                return await workflow.execute_local_activity(
                    act, args=arguments, start_to_close_timeout=long
                )
            case "sleep":
                return await workflow.sleep(0.1)
            case "timeout":
                return await asyncio.wait_for(start("plain", name, has_timeout), 3600)
            case "keyed":
                key = f"{workflow.info().run_id} {workflow.uuid4()}"
                return await start("plain", name, has_timeout, key)
            case "patch":
                return workflow.patched(name)
            case "cancel":
                running = start(kind, name, has_timeout)
                await workflow.sleep(0.3)
                running.cancel()
                return await running
            case "graceful":
                running = start(kind, name, has_timeout)
                await start("awaits_graceful", name, has_timeout)
                running.cancel()
                return await running
            case "nexus":
                me = workflow.info()
                service = workflow.create_nexus_client(endpoint=me.task_queue, service="service")
                return await service.execute_operation(
                    "work", f"{me.workflow_id}/{name}", schedule_to_close_timeout=DEADLINE
                )
            case "other_workflow":
                waits = {"runs": [[]], "signals": ["go"], "end": "return"}
                waiter = await self.start_child(name, waits, execution_timeout=DEADLINE)
                await start("starts_other", name, has_timeout, waiter.id)
                return await waiter
            case "parallel":
                return list(await asyncio.gather(*map(self.sequence, step["branches"])))
        return await self.child(step)

    async def start_child(self, name: str, changes: Program, **options: Any) -> Any:
        return await workflow.start_child_workflow(
            Interpreter.run,
            args=[{**self.program, "updates": [], "needs_the_slot": False, **changes}, {}],
            id=f"{workflow.info().workflow_id}/{name}",
            id_reuse_policy=WorkflowIDReusePolicy.REJECT_DUPLICATE,
            **options,
        )

    async def child(self, step: Step) -> Any:
        is_cancelled = step["kind"] == "cancelled_child"
        signals = ["go"] if step["kind"] == "signalled_child" or is_cancelled else []
        changes = {
            # A cancellation at an unknown step would make the effects a matter of timing.
            "runs": [[] if is_cancelled else step["steps"]],
            "signals": signals,
            "end": step["end"],
        }
        child = await self.start_child(step["name"], changes)
        if is_cancelled:
            await workflow.get_external_workflow_handle(child.id).cancel()
        elif signals:
            await child.signal(Interpreter.add, "go")
        return await child


async def outcome(client: Client, program: Program, workflow_id: str, queue: str) -> Any:
    """Runs a program, and returns all that its client and the outside world see of it."""
    if not program["needs_the_slot"]:
        return await observed(client, program, workflow_id, queue)
    async with Worker(
        client, task_queue=workflow_id, activities=[act], max_concurrent_activities=1
    ):
        return await observed(client, program, workflow_id, queue)


async def observed(client: Client, program: Program, workflow_id: str, queue: str) -> Any:
    """The same, once its workers run."""
    large = [f"large{n}" for n in range(LARGE_SIGNALS * program["has_large_signals"])]
    padded = [*program["signals"], *(name.ljust(LARGE_BYTES) for name in large)]
    program = {**program, "signals": [*program["signals"], *large]}
    handle = await client.start_workflow(
        Interpreter.run,
        args=[program, {}],
        id=workflow_id,
        task_queue=queue,
        execution_timeout=timedelta(minutes=5) if program["has_timeout"] else None,
        start_signal="add" if program["starts_by_signal"] else None,
        start_signal_args=["start"] if program["starts_by_signal"] else [],
    )
    replies = await asyncio.gather(
        *(handle.signal(Interpreter.add, name) for name in padded),
        *(handle.execute_update(Interpreter.put, name) for name in program["updates"]),
        *([handle.query(Interpreter.end)] if program["has_query"] else []),
    )
    if program["end"] == "cancel":
        await IDLE[workflow_id].wait()
        await handle.cancel()
    try:
        end = await handle.result()
    except WorkflowFailureError as error:
        end = described(error)
    effects = {
        name: len(keys)
        for owner, of_owner in EFFECTS.items()
        if owner.split("/")[0] == workflow_id
        for name, keys in of_owner.items()
    }
    return {"replies": replies, "end": end, "effects": effects}
