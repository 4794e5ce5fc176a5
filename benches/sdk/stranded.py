"""Kills and cuts off nodes under load, and counts the attempts that are stranded or repeated.

Every activity has a timeout of an hour and sends no heartbeats. It needs Linux.
"""

import argparse
import asyncio
import itertools
import json
import logging
import signal
import tempfile
import time
from collections import Counter
from contextlib import AsyncExitStack, closing
from dataclasses import dataclass, field
from datetime import timedelta
from functools import partial
from pathlib import Path

from local_cluster import INITIAL_NODES, LocalCluster
from servers import when_ready
from temporalio import activity, workflow
from temporalio.client import Client, WorkflowHandle
from temporalio.common import RetryPolicy
from temporalio.runtime import Runtime, TelemetryConfig
from temporalio.service import RPCError
from temporalio.worker import UnsandboxedWorkflowRunner, Worker

QUEUE = "stranded"
# Longer than the server waits for a sign of a task that may be lost.
LONG_SECONDS = 20
# Every tenth workflow has long activities, and every seventh allows only one attempt.
LONG_EVERY, ONCE_EVERY = 10, 7
STEPS = 3
PARTITION_SECONDS = 12
HEADER = (
    "| Faults | Activities | Stranded | Reported as stuck | Repeated | Repeated, with one attempt "
    "| Longest delay, s |\n" + "|---" * 7 + "|"
)


@dataclass
class Receipts:
    """The attempts that workers have received."""

    attempts: Counter[tuple[str, str]] = field(default_factory=Counter)
    longest_delay: float = 0

    @activity.defn(name="step")
    async def step(self, seconds: int) -> None:
        info = activity.info()
        key = (str(info.workflow_id), info.activity_id)
        self.attempts[key] += 1
        if self.attempts[key] == 1:
            delay = time.time() - info.scheduled_time.timestamp()
            self.longest_delay = max(self.longest_delay, delay)
        await asyncio.sleep(seconds)


@workflow.defn
class Order:
    @workflow.run
    async def run(self, number: int) -> None:
        step = partial(
            workflow.execute_activity,
            "step",
            0 if number % LONG_EVERY else LONG_SECONDS,
            start_to_close_timeout=timedelta(hours=1),
            retry_policy=RetryPolicy(maximum_attempts=0 if number % ONCE_EVERY else 1),
        )
        await asyncio.gather(*(step() for _ in range(STEPS)))


async def start_orders(clients: list[Client], rate: int) -> None:
    async def start(number: int) -> None:
        client = clients[number % len(clients)]
        await client.start_workflow(Order.run, number, id=str(number), task_queue=QUEUE)

    starts: list[asyncio.Task[None]] = []
    began = time.monotonic()
    try:
        for number in itertools.count():
            starts.append(asyncio.create_task(start(number)))
            await asyncio.sleep(began + (number + 1) / rate - time.monotonic())
    finally:
        # Those that a fault has rejected do not matter.
        await asyncio.gather(*starts, return_exceptions=True)


async def await_healthy(cluster: LocalCluster) -> None:
    while (await asyncio.to_thread(cluster.command, "status")).returncode != 0:
        await asyncio.sleep(0.2)


async def kill(cluster: LocalCluster, node: int) -> None:
    await cluster.stop(node, signal.SIGKILL)
    await asyncio.sleep(1)
    cluster.start(node)
    while not await asyncio.to_thread(cluster.is_ready, node):
        await asyncio.sleep(0.1)
    # Its worker connects again meanwhile.
    await asyncio.sleep(2)


async def partition(cluster: LocalCluster, node: int) -> None:
    await await_healthy(cluster)
    drill = ("drill", "cut-off", str(node), "--for", f"{PARTITION_SECONDS}s")
    done = await asyncio.to_thread(cluster.command, *drill, "--failures-max", "1000000")
    if done.returncode != 0:
        raise RuntimeError(done.stdout + done.stderr)


async def open_runs(client: Client) -> list[WorkflowHandle[object, object]]:
    runs = client.list_workflows("ExecutionStatus = 'Running'")
    return [client.get_workflow_handle(run.id) async for run in runs]


async def find_stranded(client: Client, receipts: Receipts) -> list[str]:
    """Waits until all attempts that can end have done so, and returns the others' workflow IDs."""
    end = time.monotonic() + 3 * LONG_SECONDS
    while True:
        try:
            if not (left := await open_runs(client)) or time.monotonic() > end:
                break
        except RPCError:
            pass
        await asyncio.sleep(1)
    runs = [(handle.id, (await handle.describe()).raw_description) for handle in left]
    waiting = [(name, one.activity_id) for name, run in runs for one in run.pending_activities]
    return [name for name, activity_id in waiting if (name, activity_id) not in receipts.attempts]


async def measure(cluster: LocalCluster, faults: str, count: int, rate: int) -> str:
    for node in INITIAL_NODES:
        cluster.start(node)
    await await_healthy(cluster)
    connects = [partial(Client.connect, cluster.address(node)) for node in INITIAL_NODES]
    clients = [await when_ready(connect) for connect in connects]
    receipts = Receipts()
    async with AsyncExitStack() as stack:
        for client in clients:
            worker = Worker(
                client,
                task_queue=QUEUE,
                workflows=[Order],
                activities=[receipts.step],
                workflow_runner=UnsandboxedWorkflowRunner(),
                max_concurrent_activities=1000,
                debug_mode=True,
            )
            await stack.enter_async_context(worker)
        load = asyncio.create_task(start_orders(clients, rate))
        for number in range(count):
            # Node 1 takes the commands.
            await (kill if faults == "kills" else partition)(cluster, 2 + number % 2)
        load.cancel()
        await asyncio.wait([load])
        stranded = await find_stranded(clients[0], receipts)
        groups = json.loads(cluster.run("stuck", "--json").stdout).get("groups", [])
    reported = {group["subject"] for group in groups if group["cause"] == "task_lost"}
    stuck = sum(name in reported for name in stranded)
    again = [int(run) for (run, _), times in receipts.attempts.items() if times > 1]
    once = sum(number % ONCE_EVERY == 0 for number in again)
    return (
        f"| {count} {faults} | {len(receipts.attempts):,} | {len(stranded)} | {stuck} "
        f"| {len(again)} | {once} | {receipts.longest_delay:.1f} |"
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--server", required=True, help="the everspan binary")
    parser.add_argument("--kills", type=int, default=100)
    parser.add_argument("--partitions", type=int, default=20)
    parser.add_argument("--rate", type=int, default=30, help="workflows a second")
    parser.add_argument("--first-port", type=int, default=27300)
    options = parser.parse_args()
    logging.disable()
    Runtime.set_default(Runtime(telemetry=TelemetryConfig(logging=None)))
    print(HEADER)
    ports = list(range(options.first_port, options.first_port + 9))
    settings: dict[str, object] = {"DRILLS_ENABLED": "true", "STORAGE_RESERVE_BYTES": 0}
    for faults, count in (("kills", options.kills), ("partitions", options.partitions)):
        with tempfile.TemporaryDirectory() as directory:
            cluster = LocalCluster(options.server, Path(directory), ports, settings)
            with closing(cluster):
                print(asyncio.run(measure(cluster, faults, count, options.rate)), flush=True)


if __name__ == "__main__":
    main()
