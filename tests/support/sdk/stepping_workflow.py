"""A workflow that runs one activity for each signal."""

from __future__ import annotations

from datetime import timedelta

from temporalio import activity, workflow

TIMEOUT = timedelta(seconds=20)


@activity.defn
async def note(word: str) -> str:
    return word.upper()


@workflow.defn
class Steps:
    """One activity a signal."""

    def __init__(self) -> None:
        self.words: list[str] = []

    @workflow.run
    async def run(self, count: int) -> list[str]:
        said = []
        for n in range(count):
            await workflow.wait_condition(lambda: len(self.words) > n)
            said.append(
                await workflow.execute_activity(note, self.words[n], start_to_close_timeout=TIMEOUT)
            )
        return said

    @workflow.signal
    def word(self, word: str) -> None:
        self.words.append(word)
