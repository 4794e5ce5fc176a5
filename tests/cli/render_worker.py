"""A worker process whose activity notes each attempt in a folder, and waits for a file there."""

from __future__ import annotations

import asyncio
import pathlib
import signal
import sys
from datetime import timedelta

from temporalio import activity, workflow
from temporalio.client import Client
from temporalio.common import RetryPolicy
from temporalio.runtime import Runtime, TelemetryConfig
from temporalio.worker import UnsandboxedWorkflowRunner, Worker

# Every process has this identity, as a restarted container does.
IDENTITY = "1@render"
HOUR = timedelta(hours=1)


@activity.defn
async def render(folder: str) -> int:
    info = activity.info()
    pathlib.Path(folder, f"{info.workflow_id}.{info.attempt}").touch()
    if info.workflow_id and info.workflow_id.startswith("handed-off"):
        activity.raise_complete_async()
    while not pathlib.Path(folder, "finish").exists():
        await asyncio.sleep(0.1)
    return info.attempt


@workflow.defn
class Video:
    @workflow.run
    async def run(self, folder: str, attempts: int) -> int:
        policy = RetryPolicy(maximum_attempts=attempts)
        return await workflow.execute_activity(
            render, folder, start_to_close_timeout=HOUR, retry_policy=policy
        )


async def main(address: str, queue: str, slots: int, heartbeat_seconds: int) -> None:
    interval = timedelta(seconds=heartbeat_seconds) if heartbeat_seconds else None
    runtime = Runtime(telemetry=TelemetryConfig(), worker_heartbeat_interval=interval)
    worker = Worker(
        await Client.connect(address, identity=IDENTITY, runtime=runtime),
        task_queue=queue,
        workflows=[Video],
        activities=[render],
        max_concurrent_activities=slots,
        graceful_shutdown_timeout=HOUR,
        workflow_runner=UnsandboxedWorkflowRunner(),
        debug_mode=True,
    )
    stop = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stop.set)
    async with worker:
        await stop.wait()


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1], sys.argv[2], int(sys.argv[3]), int(sys.argv[4])))
