"""Measures Everspan, Temporal and Restate with the workers of real SDKs.

Each workload gets a new server, and runs one workflow at a time. A measurement ends when the server
has stopped, so it includes deferred writes. The cost of a run without workflows is subtracted.
"""

import argparse
import asyncio
import os
import statistics
import tempfile
import time
from collections import Counter
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import english
import go_driver
import postgres
from counters import Cost, cost
from figures import cell, median_ratio
from postgres import TemporalOnPostgres
from processes import isolate, new_processes, require
from servers import Everspan, Execute, Restate, Server, Temporal, go_worker, python_worker


@dataclass(frozen=True)
class Workload:
    name: str
    steps: int
    result_bytes: int


WORKLOADS = [
    Workload("one activity", 1, 5),
    Workload("ten in a row", 10, 5),
    Workload("agent's loop", 200, 20_000),
]
SERVERS = ["everspan", "temporal", "postgres", "restate"]
SDKS: dict[str, Callable[[Path], AbstractAsyncContextManager[Execute]]] = {
    "python": python_worker,
    "go": go_worker,
    "go-plain": partial(go_worker, gzip=False),
}
COLUMNS = ["CPU, ms", "latency, ms", "stored, kB", "written, kB", "dirtied, kB"]
WARM_UP_WORKFLOWS = 5
WORKFLOW_SECONDS_MAX = 300


@dataclass(frozen=True)
class Measurement:
    cost: Cost
    stored_bytes: int
    latencies_ms: list[float]

    def per_workflow(self, empty: "Measurement") -> list[float]:
        """The values of COLUMNS."""
        net, count = self.cost - empty.cost, len(self.latencies_ms)
        sizes = [self.stored_bytes - empty.stored_bytes, net.written_bytes, net.dirtied_bytes]
        times = [net.processor_ms / count, statistics.median(self.latencies_ms)]
        return times + [size / 1000 / count for size in sizes]


async def measure(
    server: Server, workload: Workload | None, text: Path, arguments: argparse.Namespace
) -> Measurement:
    """Starts workflows for `--seconds`, and at least one. Without a workload, starts none."""
    latencies: list[float] = []
    with new_processes(server.name, arguments.dir) as processes:
        await server.start(processes)
        pids, data = processes.pids, processes.data
        async with server.worker(SDKS[arguments.sdk], text) as execute:
            for _ in range(WARM_UP_WORKFLOWS):
                await asyncio.wait_for(execute(1, 5), WORKFLOW_SECONDS_MAX)
            before, end = cost(pids, data), time.monotonic() + arguments.seconds
            while workload and (not latencies or time.monotonic() < end):
                began, call = time.monotonic(), execute(workload.steps, workload.result_bytes)
                total = await asyncio.wait_for(call, WORKFLOW_SECONDS_MAX)
                latencies.append((time.monotonic() - began) * 1000)
                if total != workload.steps * workload.result_bytes:
                    raise RuntimeError(f"{workload.name}: the results have {total} bytes")
        await processes.stop()
        return Measurement(cost(pids, data) - before, server.stored_bytes(data), latencies)


def print_row(workload: str, server: str, count: str, cells: list[str]) -> None:
    figures = " | ".join(f"{text:>26}" for text in cells)
    print(f"| {workload:<12} | {server:<20} | {count:>9} | {figures} |", flush=True)


async def compare(servers: list[Server], text: Path, arguments: argparse.Namespace) -> None:
    print("Per workflow. In brackets: median and range of the rounds' ratios to Everspan.\n")
    print_row("workload", "server", "workflows", COLUMNS)
    print_row("---", "---", "---:", ["---:"] * len(COLUMNS))
    empty = {server.name: await measure(server, None, text, arguments) for server in servers}
    for workload in WORKLOADS:
        rounds: dict[str, list[list[float]]] = {server.name: [] for server in servers}
        counts = Counter[str]()
        for number in range(arguments.rounds):
            # Every other round is reversed, so that a drift of the machine's speed cancels out.
            for server in reversed(servers) if number % 2 else servers:
                measured = await measure(server, workload, text, arguments)
                rounds[server.name].append(measured.per_workflow(empty[server.name]))
                counts[server.name] += len(measured.latencies_ms)
        for name, own in rounds.items():
            bases = None if name == Everspan.name else rounds.get(Everspan.name)
            print_row(workload.name, name, str(counts[name]), cells(own, bases))


def cells(rounds: list[list[float]], bases: list[list[float]] | None) -> list[str]:
    """The median of each column, and its ratio to the same column of `bases`."""
    found = []
    for column in range(len(COLUMNS)):
        values = [figures[column] for figures in rounds]
        ratio = median_ratio(values, [figures[column] for figures in bases]) if bases else ""
        found.append(cell(statistics.median(values)) + ratio)
    return found


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("--server", required=True, metavar="FILE", help="the binary of Everspan")
    add("--temporal", default="temporal", metavar="FILE", help="Temporal's command line")
    add("--only", nargs="+", choices=SERVERS, help="(default: all; postgres with --temporal-bin)")
    add("--sdk", choices=SDKS, default="python", help="except for Restate (default: python)")
    add("--seconds", type=float, default=4, help="for each measurement (default: 4)")
    add("--rounds", type=int, default=3, help="in which the servers alternate (default: 3)")
    add("--dir", type=Path, help="a directory on the disk to use (default: the temporary one)")
    add("--text", type=Path, metavar="FILE", help="4 MB of English (default: local manuals)")
    add("--is-alone", action="store_true", help=argparse.SUPPRESS)
    postgres.add_arguments(parser)
    arguments = parser.parse_args()
    if arguments.rounds < 1:
        parser.error("--rounds must be at least 1")
    needs = {"everspan": [arguments.server], "temporal": [arguments.temporal]}
    needs["restate"] = ["node", "npm"]
    if arguments.temporal_bin:
        needs["postgres"] = TemporalOnPostgres.from_arguments(arguments).programs()
    arguments.only = arguments.only or list(needs)
    if "postgres" in arguments.only and not arguments.temporal_bin:
        parser.error("--only postgres needs --temporal-bin")
    if arguments.text and not arguments.text.is_file():
        parser.error(f"{arguments.text} is not a file")
    programs = [program for name in arguments.only for program in needs[name]]
    require(parser, programs + (["go"] if arguments.sdk != "python" else []), arguments.dir)
    return arguments


def main() -> None:
    arguments = parse_arguments()
    restate = Restate(Path(tempfile.gettempdir()) / "everspan-restate")
    if not arguments.is_alone:
        if "restate" in arguments.only:
            restate.install()
        if arguments.sdk != "python":
            go_driver.build()
    isolate(arguments.is_alone)
    known: dict[str, Server] = {
        "everspan": Everspan(arguments.server),
        "temporal": Temporal(arguments.temporal),
        "restate": restate,
    }
    if arguments.temporal_bin:
        known["postgres"] = TemporalOnPostgres.from_arguments(arguments)
    servers = [known[name] for name in SERVERS if name in arguments.only]
    with tempfile.TemporaryDirectory(prefix="sdk-bench-", dir=arguments.dir) as directory:
        text = Path(directory).resolve() / "english.txt"
        length = max(workload.steps * workload.result_bytes for workload in WORKLOADS)
        with text.open("w") as file:
            file.write(english.prose(length, arguments.text))
            file.flush()
            os.fsync(file.fileno())
        asyncio.run(compare(servers, text, arguments))


if __name__ == "__main__":
    main()
    # Skips Python's shutdown, which the SDK's threads can crash on a busy machine.
    os._exit(0)
