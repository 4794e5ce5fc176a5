"""A workflow that exchanges signals with a peer."""

from __future__ import annotations

import contextlib

from temporalio import workflow
from temporalio.exceptions import ApplicationError


@workflow.defn(sandboxed=False)
class Talk:
    """Answers each number from its peer with the next one, and says the last it heard."""

    def __init__(self) -> None:
        self.heard: list[int] = []
        self.is_over = False

    @workflow.run
    async def run(self, peer: str) -> int:
        done = 0
        while not self.is_over:
            await workflow.wait_condition(lambda: self.is_over or len(self.heard) > done)
            for number in self.heard[done:]:
                assert done == 0 or number == self.heard[done - 1] + 2, self.heard
                done += 1
                # A peer may have ended before this one.
                with contextlib.suppress(ApplicationError):
                    await workflow.get_external_workflow_handle(peer).signal("say", number + 1)
        return self.heard[-1]

    @workflow.signal
    def say(self, number: int) -> None:
        self.heard.append(number)

    @workflow.signal
    def end(self) -> None:
        self.is_over = True
