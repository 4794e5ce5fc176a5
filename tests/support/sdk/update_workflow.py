"""A workflow with update handlers of every kind, and its activity."""

from __future__ import annotations

from datetime import timedelta

from temporalio import activity, workflow
from temporalio.exceptions import ApplicationError


@activity.defn
async def double(number: int) -> int:
    """Work that takes a task of its own."""
    return number * 2


@workflow.defn
class Desk:
    """Adds up; takes updates of every kind."""

    def __init__(self) -> None:
        self.total = 0
        self.open = False
        self.done = False

    @workflow.run
    async def run(self) -> int:
        await workflow.wait_condition(lambda: self.done)
        await workflow.wait_condition(workflow.all_handlers_finished)
        return self.total

    @workflow.update
    def add(self, number: int) -> int:
        self.total += number
        return self.total

    @add.validator
    def check_add(self, number: int) -> None:
        if number < 0:
            raise ValueError("no negative numbers")

    @workflow.update
    async def add_later(self, number: int) -> int:
        await workflow.wait_condition(lambda: self.open)
        self.total += number
        return self.total

    @workflow.update
    async def add_double(self, number: int) -> int:
        self.total += await workflow.execute_activity(
            double, number, start_to_close_timeout=timedelta(seconds=10)
        )
        return self.total

    @workflow.update
    async def fail(self) -> None:
        raise ApplicationError("cannot", type="Cannot")

    @workflow.update
    async def close(self) -> int:
        self.done = True
        return self.total

    @workflow.signal
    def let_go(self) -> None:
        self.open = True

    @workflow.signal
    def finish(self) -> None:
        self.done = True

    @workflow.query
    def current(self) -> int:
        return self.total
