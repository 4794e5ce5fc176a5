"""The workflows of programs and schedules, and the ledger of their side effects."""

from __future__ import annotations

import asyncio
from collections import Counter
from datetime import datetime, timedelta
from typing import Any

from temporalio import activity, workflow
from temporalio.common import RetryPolicy
from temporalio.exceptions import ApplicationError, ChildWorkflowError

from generated.program import Program, Step

# An attempt is lost if its worker stops, or a busy Temporal takes a second to record its start.
ATTEMPT_MAX = timedelta(seconds=20)
ABANDON = workflow.HandlerUnfinishedPolicy.ABANDON
# The workflow ID in a schedule. The server appends the time, without jitter.
ACTION = "action"


class Ledger:
    """The world outside the servers: it counts side effects, and keeps task tokens."""

    def __init__(self) -> None:
        self.effects: Counter[str] = Counter()
        self.tokens: dict[str, bytes] = {}

    @activity.defn
    async def effect(self, name: str) -> None:
        self.effects[name] += 1

    @activity.defn
    async def fail_once(self, name: str) -> None:
        # The first attempt may have been lost.
        if activity.info().attempt == 1 or name not in self.effects:
            self.effects[name] += 1
            raise ApplicationError("the first attempt fails")
        self.effects[f"{name} again"] += 1

    @activity.defn
    async def hand_out_token(self, name: str) -> str:
        info = activity.info()
        attempt = attempt_name(name, info.attempt)
        self.tokens[attempt] = info.task_token
        self.effects[attempt] += 1
        self.effects[f"{attempt} after the heartbeat {list(info.heartbeat_details)}"] += 1
        activity.raise_complete_async()


def attempt_name(step: str, attempt: int) -> str:
    """The side effect of an attempt that hands out its token."""
    return f"{step} attempt {attempt}"


def action_id(time: datetime) -> str:
    """The ID of the workflow that a schedule starts for a time in UTC."""
    return f"{ACTION}-{time:%Y-%m-%dT%H:%M:%SZ}"


def action_time(workflow_id: str) -> datetime:
    return datetime.fromisoformat(workflow_id.removeprefix(f"{ACTION}-"))


def start_options(program: Program) -> dict[str, Any]:
    """What clients and parents give with the start of a program."""
    options: dict[str, Any] = {"id": program.workflow_id, "args": [program, 0]}
    if program.link == "cron":
        options["cron_schedule"] = f"@every {program.pause_seconds}s"
    if program.link == "retry":
        pause = timedelta(seconds=program.pause_seconds)
        options["retry_policy"] = RetryPolicy(pause, maximum_attempts=len(program.runs))
    if program.delay_seconds:
        options["start_delay"] = timedelta(seconds=program.delay_seconds)
    return options


async def effect(name: str) -> None:
    """Has a side effect, from within a workflow."""
    await workflow.execute_activity("effect", name, start_to_close_timeout=ATTEMPT_MAX)


@workflow.defn
class Interpreter:
    """Runs one run of a program."""

    def __init__(self) -> None:
        self.opened: set[str] = set()
        self.unwritten_notes = 0
        self.children: dict[str, workflow.ChildWorkflowHandle[Any, Any]] = {}

    @workflow.run
    async def run(self, program: Program, run: int) -> int:
        if program.link == "retry":
            run = workflow.info().attempt - 1
        elif program.link == "cron":
            run = workflow.get_last_completion_result(int) or 0
        # In a task of their own, the steps cannot swallow a cancellation.
        steps = asyncio.create_task(self.take_steps(program, run))
        try:
            await workflow.wait_condition(lambda: steps.done() and not self.unwritten_notes)
        except asyncio.CancelledError:
            await effect(f"{program.name} cancelled")
            raise
        steps.result()
        is_last = run + 1 == len(program.runs)
        if program.link == "continue" and not is_last:
            workflow.continue_as_new(args=[program, run + 1])
        if program.fails if is_last else program.link == "retry":
            raise ApplicationError(f"{program.name} fails in run {run}")
        return run + 1

    async def take_steps(self, program: Program, run: int) -> None:
        if run == len(program.runs):
            # A cron workflow has no last run: a client ends this one.
            await self.take(Step(f"{program.name} idles", "signal"))
        for step in program.runs[run]:
            await self.take(step)

    async def take(self, step: Step) -> None:
        match step.kind:
            case "signal":
                await effect(step.name)
                await workflow.wait_condition(lambda: step.name in self.opened)
            case "token":
                answer = await workflow.execute_activity(
                    "hand_out_token",
                    step.name,
                    start_to_close_timeout=timedelta(days=30),
                    retry_policy=RetryPolicy(timedelta(milliseconds=200)),
                )
                await effect(f"{step.name} got {answer}")
            case "timer":
                timer = asyncio.create_task(workflow.sleep(step.number))
                await effect(step.name)
                await timer
            case "retry":
                await workflow.execute_activity(
                    "fail_once",
                    step.name,
                    start_to_close_timeout=ATTEMPT_MAX,
                    retry_policy=RetryPolicy(timedelta(seconds=step.number), 1.0),
                )
            case "child":
                assert step.child
                await effect(step.name)
                child = await workflow.start_child_workflow(
                    Interpreter.run,
                    parent_close_policy=workflow.ParentClosePolicy[step.policy],
                    **start_options(step.child),
                )
                # Else asyncio logs the failure of a child that nobody joins.
                child.add_done_callback(lambda ended: ended.cancelled() or ended.exception())
                self.children[step.child.workflow_id] = child
            case "join":
                await effect(step.name)
                try:
                    answer = await self.children[step.joined]
                except ChildWorkflowError as error:
                    answer = type(error.cause).__name__
                await effect(f"{step.name} got {answer}")

    @workflow.signal
    def open(self, gate: str) -> None:
        self.opened.add(gate)

    @workflow.signal(unfinished_policy=ABANDON)
    async def note(self, name: str) -> None:
        self.unwritten_notes += 1
        await effect(name)
        self.unwritten_notes -= 1

    @workflow.update(unfinished_policy=ABANDON)
    async def change(self, name: str) -> str:
        await effect(name)
        await workflow.wait_condition(lambda: name in self.opened)
        await effect(f"{name} done")
        return f"result of {name}"


@workflow.defn
class Action:
    """What a schedule starts. Its side effects and its gate have the name of its ID."""

    def __init__(self) -> None:
        self.is_opened = False

    @workflow.run
    async def run(self, has_gate: bool) -> None:
        name = workflow.info().workflow_id
        begun = asyncio.create_task(effect(name))
        try:
            await workflow.wait_condition(lambda: begun.done() and (self.is_opened or not has_gate))
        except asyncio.CancelledError:
            await effect(f"{name} cancelled")
            raise

    @workflow.signal
    def open(self, _gate: str) -> None:
        self.is_opened = True
