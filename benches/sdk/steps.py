"""The workflow of all three benchmarks, for the Python SDK. `steps.mjs` is the same for Restate."""

from datetime import timedelta

from temporalio import activity, workflow


class Reader:
    """The activity: it returns a part of a text."""

    def __init__(self, text: str) -> None:
        self.text = text

    @activity.defn
    async def read(self, start: int, length: int) -> str:
        return self.text[start : start + length]


@workflow.defn
class Steps:
    """Runs activities in a row, and returns the total length of their results."""

    @workflow.run
    async def run(self, steps: int, length: int) -> int:
        total = 0
        for step in range(steps):
            result = await workflow.execute_activity_method(
                Reader.read,
                args=[step * length, length],
                start_to_close_timeout=timedelta(minutes=1),
            )
            total += len(result)
        return total
