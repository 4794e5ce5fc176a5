"""Times `everspan replay --all` on open workflows that have each run one activity."""

import argparse
import asyncio
import json
import os
import subprocess
import sys
import tempfile
import time
from datetime import timedelta

from servers import HOST, when_ready
from temporalio import activity, workflow
from temporalio.client import Client
from temporalio.worker import Worker

QUEUE = "orders"
STARTS_AT_ONCE = 32
# The length of an order's history once it waits.
EVENTS = 10


@activity.defn
async def pay() -> None:
    pass


@workflow.defn(sandboxed=False)
class Order:
    @workflow.run
    async def run(self) -> None:
        await workflow.execute_activity(pay, start_to_close_timeout=timedelta(minutes=1))
        await workflow.wait_condition(lambda: False)


def worker(client: Client) -> Worker:
    return Worker(client, task_queue=QUEUE, workflows=[Order], activities=[pay])


async def work() -> None:
    await worker(await Client.connect(os.environ["TEMPORAL_ADDRESS"])).run()


async def fill(address: str, count: int) -> None:
    client = await when_ready(lambda: Client.connect(address))
    await when_ready(client.count_workflows)
    numbers = iter(range(count))

    async def start_some() -> None:
        for number in numbers:
            order = await client.start_workflow(Order.run, id=f"order-{number}", task_queue=QUEUE)
            async for event in order.fetch_history_events(wait_new_event=True):
                if event.event_id == EVENTS:
                    break

    async with worker(client):
        await asyncio.gather(*(start_some() for _ in range(STARTS_AT_ONCE)))


def measure(program: str, port: int, count: int) -> None:
    address = f"{HOST}:{port}"
    with tempfile.TemporaryDirectory() as data:
        listen = ["--ip", HOST, "--port", str(port), "--http-port", str(port + 1)]
        line = [program, "dev", "--data-dir", data, *listen]
        with subprocess.Popen(line, stdout=subprocess.DEVNULL) as server:
            try:
                asyncio.run(fill(address, count))
                replay = [program, "replay", "--address", address, "--all", "--json"]
                began = time.monotonic()
                said = subprocess.check_output([*replay, "--", sys.executable, __file__, "--work"])
                seconds = time.monotonic() - began
            finally:
                server.terminate()
    print(f"{json.loads(said)['passed']} of {count} open workflows replayed in {seconds:.1f} s")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--server", default="target/release/everspan")
    parser.add_argument("--port", type=int, default=17233, help="it and the next must be free")
    parser.add_argument("-n", type=int, default=10_000, help="number of workflows")
    parser.add_argument("--work", action="store_true", help=argparse.SUPPRESS)
    flags = parser.parse_args()
    if flags.work:
        asyncio.run(work())
    else:
        measure(flags.server, flags.port, flags.n)
