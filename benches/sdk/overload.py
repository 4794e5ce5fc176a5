"""Offers more workflows and reads than the nodes can serve, and counts what still finishes.

The Go SDK sends the calls, with its default timeout and retries. A CPU quota confines each node, so
that the clients have room. It needs Linux and root.
"""

import argparse
import asyncio
import json
import os
from collections.abc import AsyncIterator, Iterator
from contextlib import ExitStack, asynccontextmanager, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from urllib.parse import urlencode
from urllib.request import ProxyHandler, build_opener

import go_driver
from everspan_nodes import HTTP_PORTS, EverspanNodes
from processes import isolate, new_processes, require

CGROUPS = Path("/sys/fs/cgroup")
PERIOD_MICROSECONDS = 20_000
# Callers that wait for their workflow or answer, with which the capacity is measured.
PATIENT_CALLERS = {"start": 64, "describe": 64, "history": 16, "count": 1}
HEADER = (
    "| Calls | Load | Offered, /s | Finished, /s | Answered, /s | Failed, /s |\n" + "|---" * 6 + "|"
)


@contextmanager
def cpu_quota(pid: int, cores: float) -> Iterator[None]:
    """Confines a process to a share of one core, with either version of control groups."""
    is_unified = (CGROUPS / "cgroup.controllers").exists()
    parent = CGROUPS if is_unified else CGROUPS / "cpu"
    group, quota = parent / f"everspan-overload-{pid}", round(cores * PERIOD_MICROSECONDS)
    group.mkdir()
    try:
        if is_unified:
            (group / "cpu.max").write_text(f"{quota} {PERIOD_MICROSECONDS}")
        else:
            (group / "cpu.cfs_period_us").write_text(str(PERIOD_MICROSECONDS))
            (group / "cpu.cfs_quota_us").write_text(str(quota))
        (group / "cgroup.procs").write_text(str(pid))
        yield
    finally:
        for member in (group / "cgroup.procs").read_text().split():
            (parent / "cgroup.procs").write_text(member)
        group.rmdir()


@dataclass(frozen=True)
class Rates:
    """Per second of a measurement. A start is finished when its workflow has completed."""

    finished: float
    answered: float
    failed: float


@dataclass(frozen=True)
class Cluster:
    options: argparse.Namespace
    nodes: EverspanNodes
    pids: list[int]
    driver: go_driver.Request

    def completed(self, served: dict[str, Any]) -> int:
        span = f"CloseTime BETWEEN '{served['from']}' AND '{served['until']}'"
        query = urlencode({"query": f"ExecutionStatus = 'Completed' AND {span}"})
        address = self.nodes.addresses(HTTP_PORTS)[0]
        url = f"http://{address}/api/v1/namespaces/default/workflow-count?{query}"
        with build_opener(ProxyHandler({})).open(url, timeout=60) as response:
            return int(json.load(response).get("count", 0))

    async def offer(self, kind: str, rate: float) -> Rates:
        """Sends calls at a rate, or from patient callers if that is 0."""
        seconds = self.options.seconds
        settle = self.options.settle_seconds if rate else min(self.options.settle_seconds, 3)
        callers = 0 if rate else PATIENT_CALLERS[kind]
        load = {"kind": kind, "rate": rate, "callers": callers}
        with ExitStack() as quotas:
            for pid in self.pids if self.options.cores else []:
                quotas.enter_context(cpu_quota(pid, self.options.cores))
            served = await self.driver(load | {"settle_seconds": settle, "seconds": seconds})
        finished = self.completed(served) if kind == "start" else served["answered"]
        return Rates(finished / seconds, served["answered"] / seconds, served["failed"] / seconds)


@asynccontextmanager
async def new_cluster(options: argparse.Namespace) -> AsyncIterator[Cluster]:
    nodes = EverspanNodes("Everspan", options.server, options.nodes, sync_ms=0, hop_ms=0)
    with new_processes(nodes.name, options.directory) as processes:
        await nodes.start(processes)
        arguments = [f"-pollers={options.pollers}", *nodes.addresses()]
        async with go_driver.running("overload", *arguments) as driver:
            yield Cluster(options, nodes, processes.pids, driver)


def print_row(kind: str, load: float, rates: Rates, capacity: float) -> None:
    offered = f"{load:g} times | {load * capacity:.1f}" if load else "capacity | "
    finished = f"{rates.finished:.1f} ({rates.finished / capacity:.0%})"
    cells = [kind, offered, finished, f"{rates.answered:.1f}", f"{rates.failed:.1f}"]
    print(f"| {' | '.join(cells)} |", flush=True)


async def measure(cluster: Cluster, kind: str, load: float) -> None:
    normal = await cluster.offer(kind, 0)
    if not normal.finished:
        raise SystemExit(f"no {kind} finished without an overload: raise --cores or --seconds")
    print_row(kind, 0, normal, normal.finished)
    print_row(kind, load, await cluster.offer(kind, load * normal.finished), normal.finished)


async def run(options: argparse.Namespace) -> None:
    print(HEADER)
    loads = [("start", load) for load in options.start_loads]
    for kind, load in loads + [(kind, options.read_load) for kind in options.reads]:
        # A flood leaves a backlog, so each gets new nodes.
        async with new_cluster(options) as cluster:
            if kind != "start":
                runs = options.runs if kind == "count" else 0
                await cluster.driver({"kind": "fill", "runs": runs, "callers": 64})
            await measure(cluster, kind, load)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    reads = ["describe", "history", "count"]
    parser.add_argument("--server", required=True, type=os.path.abspath, help="the everspan binary")
    parser.add_argument("--nodes", type=int, default=1)
    parser.add_argument("--cores", type=float, default=0.1, help="each node's quota; 0 for none")
    parser.add_argument("--pollers", type=int, default=16, help="of each kind, for each worker")
    parser.add_argument("--start-loads", type=float, nargs="*", default=[8, 15], metavar="TIMES")
    parser.add_argument("--reads", nargs="*", choices=reads, default=reads)
    parser.add_argument("--read-load", type=float, default=3, metavar="TIMES")
    parser.add_argument("--runs", type=int, default=20_000, help="that a count reads")
    parser.add_argument("--settle-seconds", type=float, default=20)
    parser.add_argument("--seconds", type=float, default=15)
    parser.add_argument("--directory", type=Path, help="for the nodes' data")
    parser.add_argument("--is-alone", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    require(parser, ["go"], options.directory)
    if not options.is_alone:
        go_driver.build()
    isolate(options.is_alone)
    asyncio.run(run(options))


if __name__ == "__main__":
    main()
