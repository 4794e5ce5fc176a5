"""A workflow that runs a list of steps, and activities that fail until a test repairs them."""

from __future__ import annotations

import asyncio
import contextlib
from collections import defaultdict
from collections.abc import Sequence
from datetime import timedelta
from typing import Any

from temporalio import activity, workflow
from temporalio.common import RawValue, RetryPolicy, WorkflowIDReusePolicy
from temporalio.exceptions import ActivityError, ApplicationError
from temporalio.workflow import ParentClosePolicy

QUEUE = "steps"
HOUR = timedelta(hours=1)
# The activities that ran for each workflow and its children, in order.
RAN: dict[str, list[str]] = defaultdict(list)
# The workflows whose activities work.
REPAIRED: set[str] = set()

Step = list[Any]


def root_of(workflow_id: str | None) -> str:
    """A child's ID is its parent's, a slash, and its name."""
    return (workflow_id or "").split("/")[0]


@activity.defn(dynamic=True)
async def act(arguments: Sequence[RawValue]) -> None:
    """Until the repair, it waits for the activity `after`, hangs, or fails with `error`."""
    options = activity.payload_converter().from_payload(arguments[0].payload)
    root = root_of(activity.info().workflow_id)
    RAN[root].append(activity.info().activity_type)
    while root not in REPAIRED and "after" in options and options["after"] not in RAN[root]:
        if "beat" in options:
            activity.heartbeat(options["beat"])
        await asyncio.sleep(0.02)
    if "error" in options and (root not in REPAIRED or options.get("always")):
        raise ApplicationError(options["error"], type="Refused", non_retryable=True)


@workflow.defn(sandboxed=False)
class Steps:
    """Each step is the name of a method, and its arguments."""

    def __init__(self) -> None:
        self.messages: list[str] = []
        self.caught: ActivityError | None = None

    @workflow.run
    async def run(self, steps: list[Step]) -> None:
        for name, *arguments in steps:
            await getattr(self, name)(*arguments)

    @workflow.signal
    def approve(self) -> None:
        self.messages.append("approve")

    @workflow.update
    def amend(self) -> None:
        self.messages.append("amend")

    async def do(self, name: str, options: dict[str, Any] | None = None) -> None:
        options = options or {}
        await workflow.execute_activity(
            name,
            options,
            start_to_close_timeout=2 * HOUR,
            heartbeat_timeout=timedelta(minutes=10) if "beat" in options else None,
            summary=options.get("summary"),
        )

    async def miscall(self, name: str, options: dict[str, Any]) -> None:
        """Until the repair, the code passes options with which the activity always fails."""
        is_fixed = root_of(workflow.info().workflow_id) in REPAIRED
        await self.do(name, {} if is_fixed else options | {"error": "no zip", "always": True})

    async def elsewhere(self, name: str, queue: str, attempts_max: int = 0) -> None:
        """An activity on a queue without a worker. Its attempts are an hour apart."""
        policy = RetryPolicy(initial_interval=HOUR, maximum_attempts=attempts_max)
        await workflow.execute_activity(
            name, task_queue=queue, start_to_close_timeout=HOUR, retry_policy=policy
        )

    async def local(self, name: str, options: dict[str, Any] | None = None) -> None:
        await workflow.execute_local_activity(name, options or {}, start_to_close_timeout=HOUR)

    async def sleep(self, seconds: float, summary: str | None = None) -> None:
        await workflow.sleep(seconds, summary=summary)

    async def child(self, name: str, steps: list[Step], policy: str = "") -> None:
        await workflow.execute_child_workflow(
            Steps.run,
            steps,
            id=f"{workflow.info().workflow_id}/{name}",
            parent_close_policy=ParentClosePolicy[policy if policy == "ABANDON" else "TERMINATE"],
            id_reuse_policy=WorkflowIDReusePolicy[
                policy if policy == "REJECT_DUPLICATE" else "ALLOW_DUPLICATE"
            ],
        )

    async def child_of_run(self, pattern: str) -> None:
        await workflow.execute_child_workflow(
            Steps.run, [], id=pattern.format(workflow.info().run_id)
        )

    async def beside(self, *branches: list[Step]) -> None:
        await asyncio.gather(*(self.run(branch) for branch in branches))

    async def receive(self, message: str) -> None:
        await workflow.wait_condition(lambda: message in self.messages)

    async def outlast_cancel(self) -> None:
        with contextlib.suppress(asyncio.CancelledError):
            await workflow.wait_condition(lambda: False)

    async def details(self, text: str) -> None:
        workflow.set_current_details(text)

    async def catch(self, steps: list[Step]) -> None:
        try:
            await self.run(steps)
        except ActivityError as error:
            self.caught = error

    async def if_caught(self, steps: list[Step]) -> None:
        if self.caught is not None:
            await self.run(steps)

    async def throw(self, how: str) -> None:
        """Raises what was caught: the same error, one that quotes it, or an unrelated one."""
        if self.caught is not None:
            quoted = f"gave up: {self.caught.cause}" if how == "quoted" else "gave up"
            raise self.caught if how == "same" else ApplicationError(quoted)

    async def bug(self) -> None:
        """The repair stands for a new release of the code."""
        if root_of(workflow.info().workflow_id) not in REPAIRED:
            raise ApplicationError("the total is negative", type="Bug")
