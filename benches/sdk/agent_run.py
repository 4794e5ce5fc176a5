"""Runs one long agent through a worker kill and a node kill, beside another namespace's workflows.

It prints one table row for each server and number of model calls. It needs Linux.
"""

import argparse
import asyncio
import json
import signal
import sqlite3
import subprocess
import sys
import tempfile
import time
import uuid
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, closing
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from urllib.request import ProxyHandler, build_opener

import agent_worker
import english
from agent_worker import NAMESPACE, QUEUE, Agent, Neighbor
from counters import processor_ms
from local_cluster import HTTP, INITIAL_NODES, LocalCluster, proc_numbers
from servers import when_ready
from temporalio.api.workflowservice.v1 import DescribeNamespaceRequest
from temporalio.client import Client
from temporalio.worker import UnsandboxedWorkflowRunner, Worker

HEADER = (
    "| Server | Model calls | History, MB | Stored per copy, MB | Server CPU time, s "
    "| Peak memory, MiB | Neighbor's p99 before, ms | Neighbor's p99 during, ms |\n"
    + "|---" * 8
    + "|"
)
HISTORY_BYTES, EVENTS = 1 << 30, 500_000


@dataclass
class NeighborLoad:
    """Runs ten short workflows a second, one at a time."""

    client: Client
    latencies: list[float] = field(default_factory=list)

    async def run(self) -> None:
        while True:
            latencies, began = self.latencies, time.monotonic()
            await self.client.execute_workflow(Neighbor.run, id=uuid.uuid4().hex, task_queue=QUEUE)
            latencies.append(time.monotonic() - began)
            await asyncio.sleep(began + 0.1 - time.monotonic())

    def take(self) -> list[float]:
        taken, self.latencies = self.latencies, []
        return taken


def p99_ms(latencies: list[float]) -> float:
    return sorted(latencies)[len(latencies) * 99 // 100] * 1000


@dataclass
class AgentResult:
    run_id: str
    history_bytes: int
    cpu_ms: float
    p99_before_ms: float
    p99_during_ms: float

    def row(self, server: str, calls: int, stored_bytes: int, peak_bytes: int) -> str:
        sizes = f"{self.history_bytes / 1e6:,.0f} | {stored_bytes / 1e6:,.1f}"
        costs = f"{self.cpu_ms / 1000:,.1f} | {peak_bytes >> 20:,}"
        latencies = f"{self.p99_before_ms:,.0f} | {self.p99_during_ms:,.0f}"
        return f"| {server} | {calls:,} | {sizes} | {costs} | {latencies} |"


@asynccontextmanager
async def running_neighbor(address: str) -> AsyncIterator[NeighborLoad]:
    client = await when_ready(lambda: Client.connect(address))
    for name in ("default", NAMESPACE):
        request = DescribeNamespaceRequest(namespace=name)
        await when_ready(partial(client.workflow_service.describe_namespace, request))
    runner, load = UnsandboxedWorkflowRunner(), NeighborLoad(client)
    activities = [agent_worker.step]
    async with (
        Worker(
            client,
            task_queue=QUEUE,
            workflows=[Neighbor],
            activities=activities,
            workflow_runner=runner,
        ),
        asyncio.TaskGroup() as tasks,
    ):
        running = tasks.create_task(load.run())
        yield load
        running.cancel()


@dataclass
class Scenario:
    options: argparse.Namespace
    calls: int
    directory: Path

    def length_after(self, calls: int) -> int:
        return int(self.options.context_bytes + calls * self.options.growth_bytes)

    async def run(
        self,
        address: str,
        cpu_ms: Callable[[], float],
        kill_node: Callable[[], Awaitable[None]] | None,
    ) -> AgentResult:
        """The neighbor's latency leaves out the node kill, which delays it without any agent."""
        text, file = (
            english.prose(self.length_after(self.calls), self.options.text),
            self.directory / "text",
        )
        file.write_text(text)
        program = [sys.executable, agent_worker.__file__, address, str(file)]

        async def await_calls(worker: asyncio.subprocess.Process, calls: int) -> None:
            assert worker.stdout
            while int(await worker.stdout.readline()) < self.length_after(calls):
                pass

        async with running_neighbor(address) as neighbor:
            await asyncio.sleep(3)
            neighbor.take()
            await asyncio.sleep(self.options.baseline_seconds)
            before, cpu_before = neighbor.take(), cpu_ms()
            client = await Client.connect(address, namespace=NAMESPACE)
            arguments = [text[: self.options.context_bytes], self.calls, self.options.growth_bytes]
            handle = await client.start_workflow(
                Agent.run, args=arguments, id="agent", task_queue=QUEUE
            )
            worker = await asyncio.create_subprocess_exec(*program, stdout=subprocess.PIPE)
            try:
                await await_calls(worker, self.calls // 3)
                worker.kill()
                worker = await asyncio.create_subprocess_exec(*program, stdout=subprocess.PIPE)
                await await_calls(worker, self.calls * 2 // 3)
                during = neighbor.take()
                if kill_node:
                    await kill_node()
                neighbor.take()
                if await handle.result() != len(text):
                    raise RuntimeError("the agent's conversation is incomplete")
            finally:
                worker.kill()
            during += neighbor.take()
        info, used = (await handle.describe()).raw_info, cpu_ms() - cpu_before
        return AgentResult(
            info.execution.run_id, info.history_size_bytes, used, p99_ms(before), p99_ms(during)
        )


def total(database: Path, query: str, run_id: str) -> int:
    with closing(sqlite3.connect(database)) as connection:
        return int(connection.execute(query, [uuid.UUID(run_id).bytes]).fetchone()[0])


def timed(name: str, action: Callable[[], object]) -> None:
    began = time.monotonic()
    action()
    print(f"{name} took {time.monotonic() - began:.1f} s", file=sys.stderr)


async def on_everspan(scenario: Scenario, ports: list[int]) -> str:
    settings: dict[str, object] = {
        "NODE_MEMORY_BYTES": 2 << 30,
        "NAMESPACES_CREATE": f"default,{NAMESPACE}",
    }
    with closing(
        LocalCluster(scenario.options.server, scenario.directory, ports, settings)
    ) as cluster:

        def command(*arguments: str) -> None:
            line = [cluster.binary, *arguments, "-n", NAMESPACE, "--address", cluster.address(1)]
            subprocess.run(line, env={}, stdout=subprocess.DEVNULL, check=True)

        async def await_health() -> None:
            async with asyncio.timeout(120):
                while (
                    not all(map(cluster.is_ready, INITIAL_NODES))
                    or cluster.status()["health"]["findings"]
                ):
                    await asyncio.sleep(0.5)

        async def kill_node() -> None:
            await cluster.stop(3, signal.SIGKILL)
            await asyncio.sleep(2)
            cluster.start(3)
            await await_health()

        for node in INITIAL_NODES:
            cluster.start(node)
        await await_health()
        command("limits", "set", f"--history-bytes={HISTORY_BYTES}", f"--history-events={EVENTS}")
        result = await scenario.run(
            cluster.address(1), lambda: cluster.totals()["cpu_ms"], kill_node
        )
        page = f"http://{cluster.address(1, HTTP)}/ui/{NAMESPACE}/workflows/agent"
        timed("The run's page", lambda: build_opener(ProxyHandler({})).open(page).read())
        timed("The export", lambda: command("workflow", "show", "-w", "agent", "-o", "json"))
        reset = [
            "workflow",
            "reset",
            "-w",
            "agent",
            "--type",
            "LastWorkflowTask",
            "--reason",
            "benchmark",
        ]
        timed("The reset", lambda: command(*reset))
        await cluster.stop(1, signal.SIGTERM)
        peak = cluster.take_peak_bytes()
    query = (
        "SELECT sum(length(k) + length(coalesce(rows.v, large.v))) FROM rows "
        "LEFT JOIN large ON large.id = rows.large WHERE substr(k, 6, 16) = ?"
    )
    stored = total(cluster.databases()[0], query, result.run_id)
    return result.row("Everspan, three nodes", scenario.calls, stored, peak)


async def on_temporal(scenario: Scenario, port: int) -> str:
    database = scenario.directory / "temporal.db"
    limits = {"limit.historySize.error": HISTORY_BYTES, "limit.historyCount.error": EVENTS}
    command = [scenario.options.temporal, "server", "start-dev", "--headless", "--log-level=never"]
    command += [
        "--ip=127.0.0.1",
        f"--port={port}",
        f"--namespace={NAMESPACE}",
        f"--db-filename={database}",
    ]
    command += [
        f"--dynamic-config-value={name}={json.dumps(value)}" for name, value in limits.items()
    ]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as server:
        try:
            result = await scenario.run(f"127.0.0.1:{port}", lambda: processor_ms(server.pid), None)
            peak = proc_numbers(server.pid, "status")["VmHWM"] * 1024
        finally:
            server.terminate()
    stored = total(
        database, "SELECT sum(length(data)) FROM history_node WHERE tree_id = ?", result.run_id
    )
    return result.row("Temporal, one process", scenario.calls, stored, peak)


async def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--server", help="the everspan binary")
    parser.add_argument(
        "--temporal", help="Temporal's CLI, whose development server has no node to kill"
    )
    parser.add_argument("--calls", type=int, nargs="+", default=[100, 1000])
    parser.add_argument(
        "--context-bytes", type=int, default=400_000, help="size of the first input"
    )
    parser.add_argument("--growth-bytes", type=int, default=1000, help="size of each answer")
    parser.add_argument(
        "--text", type=Path, help="English text; by default from this machine's manuals"
    )
    parser.add_argument(
        "--first-port", type=int, default=17600, help="the first of nine free ports"
    )
    parser.add_argument("--baseline-seconds", type=float, default=15, help="the neighbor alone")
    options = parser.parse_args()
    if not options.server and not options.temporal:
        parser.error("give --server, --temporal or both")
    print(HEADER, flush=True)
    ports = list(range(options.first_port, options.first_port + 9))
    for calls in options.calls:
        with tempfile.TemporaryDirectory() as directory:
            scenario = Scenario(options, calls, Path(directory))
            if options.server:
                print(await on_everspan(scenario, ports), flush=True)
            if options.temporal:
                print(await on_temporal(scenario, ports[0]), flush=True)


if __name__ == "__main__":
    asyncio.run(main())
