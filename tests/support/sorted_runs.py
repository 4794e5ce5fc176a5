"""Runs whose order differs for each ORDER BY."""

from __future__ import annotations

import random

from temporalio.client import Client


async def start_runs(client: Client, queue: str, count: int) -> dict[str, list[str]]:
    """Starts runs, and closes two thirds in a shuffled order. Returns their IDs in each order."""
    started = [f"{queue}-{n}" for n in range(count)]
    for n, workflow_id in enumerate(started):
        await client.start_workflow(f"Sorted{n % 2}", id=workflow_id, task_queue=queue)
    closed = random.Random(1).sample(started, count * 2 // 3)
    for workflow_id in closed:
        await client.get_workflow_handle(workflow_id).terminate()
    running = [workflow_id for workflow_id in started if workflow_id not in closed]
    return {
        "": running[::-1] + closed[::-1],
        "ORDER BY StartTime": started,
        "ORDER BY StartTime DESC": started[::-1],
        "ORDER BY CloseTime ASC": closed + running,
        "ORDER BY CloseTime DESC": closed[::-1] + running[::-1],
    }
