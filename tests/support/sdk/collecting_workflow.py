"""A workflow that collects signals, for tests of resets."""

from __future__ import annotations

from temporalio import workflow


@workflow.defn
class Collect:
    """Collects what is signalled to it until it is told to end."""

    def __init__(self) -> None:
        self.seen: list[str] = []
        self.done = False

    @workflow.run
    async def run(self) -> list[str]:
        await workflow.wait_condition(lambda: self.done)
        return self.seen

    @workflow.signal
    def add(self, what: str) -> None:
        self.seen.append(what)

    @workflow.signal
    def end(self) -> None:
        self.done = True

    @workflow.query
    def all(self) -> list[str]:
        return self.seen

    @workflow.update
    async def put(self, what: str) -> str:
        self.seen.append(what)
        return f"put {what}"
