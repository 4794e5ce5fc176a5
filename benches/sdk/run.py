"""Measures Everspan, Temporal's development server and Restate with the workers of real SDKs.

Each workload gets a new server, and runs one workflow at a time. A measurement ends when the server
has stopped, so it includes deferred writes. The cost of a run without workflows is subtracted.
"""

import argparse
import asyncio
import os
import shutil
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path

import english
from counters import Cost, cost
from servers import Everspan, Restate, Server, Temporal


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
SERVERS = ["everspan", "temporal", "restate"]
COLUMNS = ["processor, ms", "latency, ms", "stored, kB", "written, kB", "dirtied, kB"]
WARM_UP_WORKFLOWS = 5
WORKFLOW_SECONDS_MAX = 300
STOP_SECONDS_MAX = 60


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


async def ended(pid: int) -> None:
    """Waits for a child without reaping it, so that its counters stay."""
    while not os.waitid(os.P_PID, pid, os.WEXITED | os.WNOWAIT | os.WNOHANG):
        await asyncio.sleep(0.05)


async def measure(
    server: Server, workload: Workload | None, text: Path, seconds: float
) -> Measurement:
    """Starts workflows for so many seconds, and at least one. Without a workload, starts none."""
    data, log = text.with_name("data"), text.with_name("server.log")
    data.mkdir()
    with log.open("wb") as output:
        process = subprocess.Popen(server.command(data), stdout=output, stderr=output)
    latencies: list[float] = []
    try:
        async with server.worker(text) as execute:
            for _ in range(WARM_UP_WORKFLOWS):
                await asyncio.wait_for(execute(1, 5), WORKFLOW_SECONDS_MAX)
            before, end = cost(process.pid, data), time.monotonic() + seconds
            while workload and (not latencies or time.monotonic() < end):
                began, call = time.monotonic(), execute(workload.steps, workload.result_bytes)
                total = await asyncio.wait_for(call, WORKFLOW_SECONDS_MAX)
                latencies.append((time.monotonic() - began) * 1000)
                if total != workload.steps * workload.result_bytes:
                    raise RuntimeError(f"{workload.name}: the results have {total} bytes")
        os.kill(process.pid, signal.SIGTERM)
        await asyncio.wait_for(ended(process.pid), STOP_SECONDS_MAX)
        spent = cost(process.pid, data) - before
        return Measurement(spent, server.stored_bytes(data), latencies)
    except Exception:
        print(f"{server.name} failed. Its log:\n{log.read_text()[-2000:]}", file=sys.stderr)
        raise
    finally:
        process.kill()
        process.wait()
        shutil.rmtree(data)


def cell(value: float, own: float | None) -> str:
    """A figure, and its ratio to Everspan's."""
    if value <= 0:
        return "-"
    figure = f"{value:,.0f}" if value >= 100 else f"{value:.1f}"
    return f"{figure} ({value / own:.2f}x)" if own and own > 0 else figure


def print_row(workload: str, server: str, count: str, cells: list[str]) -> None:
    figures = " | ".join(f"{text:>17}" for text in cells)
    print(f"| {workload:<12} | {server:<8} | {count:>9} | {figures} |", flush=True)


async def compare(servers: list[Server], text: Path, seconds: float) -> None:
    print("For each workflow; the latency is the median. In brackets: relative to Everspan.\n")
    print_row("workload", "server", "workflows", COLUMNS)
    print_row("---", "---", "---:", ["---:"] * len(COLUMNS))
    empty = {server.name: await measure(server, None, text, 0) for server in servers}
    for workload in WORKLOADS:
        own: list[float | None] = [None] * len(COLUMNS)
        for server in servers:
            measured = await measure(server, workload, text, seconds)
            values = measured.per_workflow(empty[server.name])
            cells = [cell(value, base) for value, base in zip(values, own, strict=True)]
            print_row(workload.name, server.name, str(len(measured.latencies_ms)), cells)
            if isinstance(server, Everspan):
                own = list(values)


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("--server", required=True, metavar="FILE", help="the binary of Everspan")
    add("--temporal", default="temporal", metavar="FILE", help="Temporal's command line")
    add("--only", nargs="+", choices=SERVERS, default=SERVERS, help="the servers to measure")
    add("--seconds", type=float, default=6, help="for each server and workload (default: 6)")
    add("--dir", type=Path, help="a directory on the disk to use (default: the temporary one)")
    add("--text", type=Path, metavar="FILE", help="4 MB of English (default: local manuals)")
    add("--is-alone", action="store_true", help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    needs = {"everspan": [arguments.server], "temporal": [arguments.temporal]}
    needs["restate"] = ["node", "npm"]
    for program in ["unshare", "ip", *(p for name in arguments.only for p in needs[name])]:
        if not shutil.which(program):
            parser.error(f"{program} is missing")
    if arguments.dir and not arguments.dir.is_dir():
        parser.error(f"{arguments.dir} is not a directory")
    if arguments.text and not arguments.text.is_file():
        parser.error(f"{arguments.text} is not a file")
    if os.geteuid() != 0:
        parser.error("needs root, to give the servers a network of their own")
    return arguments


def main() -> None:
    arguments = parse_arguments()
    restate = Restate(Path(tempfile.gettempdir()) / "everspan-restate")
    if not arguments.is_alone:
        if "restate" in arguments.only:
            restate.install()
        # The other servers look for new releases when they start. So all run in a network of
        # their own, with loopback alone.
        os.execvp("unshare", ["unshare", "--net", sys.executable, *sys.argv, "--is-alone"])
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    known: list[Server] = [Everspan(arguments.server), Temporal(arguments.temporal), restate]
    servers = [server for server in known if server.name.lower() in arguments.only]
    with tempfile.TemporaryDirectory(prefix="sdk-bench-", dir=arguments.dir) as directory:
        text = Path(directory).resolve() / "english.txt"
        length = max(workload.steps * workload.result_bytes for workload in WORKLOADS)
        with text.open("w") as file:
            file.write(english.prose(length, arguments.text))
            file.flush()
            os.fsync(file.fileno())
        asyncio.run(compare(servers, text, arguments.seconds))


if __name__ == "__main__":
    main()
    # Skips Python's shutdown, which the SDK's threads can crash on a busy machine.
    os._exit(0)
