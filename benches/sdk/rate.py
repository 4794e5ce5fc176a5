"""Measures the latency of workflows that start at a fixed rate, with the Go SDK.

The servers alternate, and start with new data in each round. The exit code is 1 if a workflow
failed, or if a server did not reach the rate.
"""

import argparse
import asyncio
import math
import os
import sys
from contextlib import AsyncExitStack
from dataclasses import replace
from pathlib import Path

import go_driver
import postgres
from counters import usage
from everspan_nodes import EverspanNodes
from figures import Rounds, cell, median_ratio
from go_driver import Load
from postgres import TemporalOnPostgres
from processes import isolate, new_processes, require
from servers import ADDRESS, connect

Candidate = EverspanNodes | TemporalOnPostgres

RESULT = "hello"
WARM_UP_SECONDS = 1
# With fewer, one workflow decides whether the rate was reached.
WORKFLOWS_MIN = 20


async def measure(server: Candidate, load: Load, arguments: argparse.Namespace) -> Rounds:
    nodes = server if isinstance(server, EverspanNodes) else None
    async with AsyncExitStack() as stack:
        relay = None
        if nodes and nodes.hop_ms:
            program = go_driver.running("relay", *nodes.relay_arguments())
            relay = await stack.enter_async_context(program)
        processes = stack.enter_context(new_processes(server.name, arguments.dir))
        await server.start(processes)
        addresses = nodes.addresses() if nodes else [ADDRESS]
        for address in addresses:
            await connect(address)
        text = processes.data / "results.txt"
        text.write_text(RESULT * load.steps)
        options = [f"-text={text}", f"-pollers={arguments.pollers}", *addresses]
        options.insert(0, f"-queued={arguments.queued}")
        workers = await stack.enter_async_context(go_driver.running("work", *options))

        async def counters() -> dict[str, float]:
            return {
                "processor_ms": usage(processes.pids).processor_ms,
                **(nodes.counters() if nodes else {}),
                **(await relay({}) if relay else {}),
            }

        await Load(1, load.length, count=len(addresses)).complete(workers)
        await replace(load, count=math.ceil(WARM_UP_SECONDS * arguments.rate)).run(workers)
        before = await counters()
        outcomes = await load.run(workers)
        grown = {name: value - before[name] for name, value in (await counters()).items()}
    measured = Rounds(load, outcomes, grown)
    if grown.get("writes") and measured.mean("write_ms", "writes") < arguments.sync_ms / 2:
        raise RuntimeError(f"{server.name}: --sync-ms had no effect. Is it linked statically?")
    return measured


def print_table(rounds: dict[str, list[Rounds]]) -> None:
    first = next(iter(rounds.values()))
    rows = [["server", "workflows", "failed", *first[0].figures()]]
    rows.append(["---"] + ["---:"] * (len(rows[0]) - 1))
    for name, own in rounds.items():
        total = sum(own[1:], own[0])
        rows.append([name, str(len(total.outcomes)), str(len(total.errors()))])
        for column, value in total.figures().items():
            values, bases = ([one.figures()[column] for one in side] for side in (own, first))
            rows[-1].append(cell(value) + ("" if own is first else median_ratio(values, bases)))
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    print("\nCPU time is per workflow. In brackets: median and range of the ratios to the first.\n")
    for row in rows:
        print("|", " | ".join(map(str.rjust, row, widths, strict=True)), "|", flush=True)


async def compare(servers: list[Candidate], arguments: argparse.Namespace) -> list[str]:
    """Prints the figures, and returns the problems."""
    count, interval_ms = round(arguments.rate * arguments.seconds), 1000 / arguments.rate
    load = Load(arguments.steps, len(RESULT), count, interval_ms, arguments.timeout * 1000)
    rounds: dict[str, list[Rounds]] = {server.name: [] for server in servers}
    problems = []
    for number in range(1, arguments.rounds + 1):
        # Every other round is reversed, so that a drift of the machine's speed cancels out.
        for server in servers if number % 2 else reversed(servers):
            measured, name = await measure(server, load, arguments), server.name
            rounds[name].append(measured)
            median, p99 = measured.latency_ms(50), measured.latency_ms(99)
            print(f"round {number}, {name}: median {median:.1f} ms, p99 {p99:.1f} ms", flush=True)
            problems += [f"round {number}, {name}: {text}" for text in measured.problems()]
    print_table(rounds)
    return problems


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("--server", required=True, nargs="+", metavar="FILE", help="binaries of Everspan")
    add("--rate", type=float, default=20, help="workflows per second (default: 20)")
    add("--steps", type=int, default=1, help="activities in a row (default: 1)")
    add("--seconds", type=float, default=10, help="for each server and round (default: 10)")
    add("--rounds", type=int, default=3, help="(default: 3)")
    add("--queued", action="store_true", help="no eager activities: each goes through its queue")
    add("--nodes", type=int, choices=[1, 3, 5], default=1, help="(default: 1)")
    add("--sync-ms", type=float, default=0, help="added to each sync")
    add("--hop-ms", type=float, default=0, help="added between nodes, in each direction")
    add("--pollers", type=int, default=16, help="of each kind, for each node (default: 16)")
    add("--timeout", type=float, default=30, help="seconds until a workflow fails (default: 30)")
    add("--dir", type=Path, help="a directory on the disk to use (default: the temporary one)")
    add("--is-alone", action="store_true", help=argparse.SUPPRESS)
    postgres.add_arguments(parser)
    arguments = parser.parse_args()
    minimums = {"rate": 0, "seconds": 0, "sync-ms": 0, "hop-ms": 0, "timeout": 0.001}
    for flag, least in (minimums | {"steps": 1, "rounds": 1, "pollers": 2}).items():
        if not least <= getattr(arguments, flag.replace("-", "_")) < math.inf:
            parser.error(f"--{flag} must be a finite number of at least {least}")
    if arguments.rate * arguments.seconds < WORKFLOWS_MIN:
        parser.error(f"--rate times --seconds must be at least {WORKFLOWS_MIN}")
    if arguments.hop_ms and arguments.nodes == 1:
        parser.error("--hop-ms needs --nodes 3 or 5")
    programs = ["go", *arguments.server, *(["cc"] if arguments.sync_ms else [])]
    if arguments.temporal_bin:
        if arguments.nodes > 1 or arguments.sync_ms:
            parser.error("Temporal runs as one node without delays: omit --nodes and --sync-ms")
        programs += TemporalOnPostgres.from_arguments(arguments).programs()
    require(parser, programs, arguments.dir)
    return arguments


def main() -> int:
    arguments = parse_arguments()
    if not arguments.is_alone:
        go_driver.build()
    isolate(arguments.is_alone)
    shape = arguments.nodes, arguments.sync_ms, arguments.hop_ms
    servers: list[Candidate] = [
        EverspanNodes(f"{Path(binary).name} ({number})", binary, *shape)
        for number, binary in enumerate(arguments.server, 1)
    ]
    if arguments.temporal_bin:
        servers.append(TemporalOnPostgres.from_arguments(arguments))
    problems = asyncio.run(compare(servers, arguments))
    for problem in problems:
        print(problem, file=sys.stderr, flush=True)
    return 1 if problems else 0


if __name__ == "__main__":
    # Skips Python's shutdown, which the SDK's threads can crash on a busy machine.
    os._exit(main())
