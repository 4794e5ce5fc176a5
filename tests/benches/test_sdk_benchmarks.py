"""The parts of `benches/sdk` on which its figures rest."""

from __future__ import annotations

import importlib
import json
import math
import pathlib
import socket
import subprocess
import sys
import time
from contextlib import closing
from types import ModuleType
from typing import Any

import pytest
from temporalio.client import Client

from support import harness
from support.builds import RUN_TIMEOUT, build_go
from support.polling import PATIENCE
from support.tools import last_release

pytestmark = pytest.mark.everspan

SOURCE = harness.ROOT / "benches" / "sdk"
PIPES = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}


@pytest.fixture(scope="module")
def driver() -> pathlib.Path:
    return build_go(SOURCE / "go", "benches-sdk-go")


def module(name: str) -> ModuleType:
    with pytest.MonkeyPatch.context() as patch:
        patch.syspath_prepend(SOURCE)
        return importlib.import_module(name)


async def test_the_driver_reports_each_workflow(
    driver: pathlib.Path, durable_server: harness.Process, tmp_path: pathlib.Path
) -> None:
    (tmp_path / "text").write_text("0123456789")
    load = {"count": 3, "interval_ms": 50, "timeout_ms": PATIENCE * 1000, "steps": 2, "length": 5}
    loads = [load, load | {"length": 6}, load | {"timeout_ms": 0.001}]
    command = [driver, "work", "-text", tmp_path / "text", durable_server.address]
    lines = "\n".join(map(json.dumps, loads))
    output = subprocess.check_output(command, input=lines, text=True, timeout=RUN_TIMEOUT)
    _, right, wrong, late = map(json.loads, output.splitlines())
    assert [(one["planned_ms"], one["error"]) for one in right] == [(0, ""), (50, ""), (100, "")]
    assert all(0 < one["step_ms"] < one["ended_ms"] - one["planned_ms"] for one in right)
    assert [one["error"] for one in wrong] == ["the results have 10 bytes instead of 12"] * 3
    assert ["deadline" in one["error"] for one in late] == [True] * 3
    client = await Client.connect(durable_server.address)
    assert [one.status.name async for one in client.list_workflows()] == ["COMPLETED"] * 6


async def test_a_cluster_with_data_copies_only_what_it_must(
    driver: pathlib.Path, tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """`large_cluster.py`, scaled down: the absent node misses ten times what memory holds."""
    benchmark, server = module("large_cluster"), str(harness.program("everspan"))
    monkeypatch.setattr(benchmark.go_driver, "PROGRAM", driver)
    sizes = "--workflows 3000 --shards 4 --absence 2 --missed-mb 14 --signals 100 --rate 3"
    options = benchmark.parser().parse_args(["--server", server, *sizes.split()])
    settings = {
        "CLUSTER_LAG_BYTES_MAX": 1 << 20,
        "STORAGE_CHECKPOINT_BYTES": 1 << 20,
        "STORAGE_CHECKPOINT_INTERVAL_MS": 500,
        "CLUSTER_SLOW_DELAY_MS": 0,
    }
    ports = [harness.free_port() for _ in range(12)]
    with closing(benchmark.LocalCluster(server, tmp_path, ports, settings)) as cluster:
        steps = {step.name: step async for step in benchmark.run(options, cluster)}
    assert {name: step.errors for name, step in steps.items() if step.errors} == {}
    assert steps["Signals"].completed >= 100
    assert [steps[name].used["copies"] for name in ("Catch-up", "Rolling restart")] == [0, 0]
    # 3,000 workflows of under 3 kB, and the payloads.
    replaced, added = (steps[name].used["copied"] for name in ("Disk replacement", "Fourth node"))
    assert 12e6 < replaced < 24e6
    assert replaced / 4 < added < replaced


async def test_segments_halve_the_database_writes_of_a_workflow_in_a_full_shard(
    driver: pathlib.Path, tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """`steady_state.py`, scaled down. Checkpoints begin after a number of bytes, not of seconds."""
    benchmark, server = module("steady_state"), str(harness.program("everspan"))
    monkeypatch.setattr(benchmark.go_driver, "PROGRAM", driver)
    options = benchmark.parser().parse_args(["--server", server])
    # The released build can still write without segments, at this protocol.
    released = str(last_release())
    settings = benchmark.FILL_SETTINGS | {"SHARDS_COUNT": 1, "CLUSTER_PROTOCOL_MAX": 16}
    ports, runs, written = [harness.free_port() for _ in range(9)], 20_000, []
    with closing(benchmark.LocalCluster(released, tmp_path, ports, settings, True)) as cluster:
        state = benchmark.SteadyState(options, cluster, runs)
        await state.fill()
        for binary, protocol in ((released, 16), (server, 0)):
            cluster.binary = binary
            small = {"STORAGE_CHECKPOINT_BYTES": 1 << 20, "CLUSTER_PROTOCOL_MAX": protocol}
            async with state.serving(small) as requests:
                before = state.totals()
                # A flood would outrun the checkpoints, which then grow and write less for each run.
                for _ in range(300):
                    await state.add(requests, "fill", 10)
                written.append((state.totals() - before)["database"] / 3_000)
                assert (await requests({"action": "count"}))["runs"] == runs
    plain, segmented = written
    print(written)
    assert segmented < min(plain / 2, 55_000), written


def test_the_relay_delays_both_directions(driver: pathlib.Path) -> None:
    port, target = harness.free_port(), harness.free_port()
    command = [driver, "relay", "-delay=50ms", f"127.0.0.1:{port}=127.0.0.1:{target}"]
    with (
        socket.create_server(("127.0.0.1", target)) as listener,
        subprocess.Popen(command, **PIPES) as relay,
    ):
        assert json.loads(relay.stdout.readline()) == "ready"
        with socket.create_connection(("127.0.0.1", port)) as near, listener.accept()[0] as far:
            for sender, receiver in ((near, far), (far, near)):
                began = time.monotonic()
                sender.sendall(b"x")
                assert receiver.recv(1) == b"x"
                assert time.monotonic() - began >= 0.05
        traffic = json.loads(relay.communicate("{}")[0])
    assert traffic["chunks"] == 2
    assert traffic["held_ms"] >= 100


def one_round(service_ms: float, failures: int = 0) -> Any:
    """100 workflows in one second, on a server that runs one at a time."""
    figures = module("figures")
    outcomes = [
        figures.Outcome(n * 10, n * max(10, service_ms) + service_ms, "lost" * (n < failures))
        for n in range(100)
    ]
    return figures.Rounds(figures.Load(1, 5, count=100, interval_ms=10), outcomes, {})


def test_a_backlog_counts_as_latency_and_is_reported() -> None:
    quick, slow = one_round(5), one_round(20)
    assert (quick.latency_ms(99), (quick + quick).rate(), quick.problems()) == (5, 100, [])
    assert (slow.latency_ms(50), slow.latency_ms(99)) == (510, 1000)
    assert slow.problems() == ["reached only 50.0 of 100 workflows per second"]


def test_failures_do_not_improve_the_latency() -> None:
    failing = one_round(5, failures=2)
    assert (failing.latency_ms(50), failing.latency_ms(99)) == (5, math.inf)
    assert failing.problems() == ["2 of 100 workflows failed: lost"]


def test_ratios_pair_the_figures_of_one_round() -> None:
    median_ratio = module("figures").median_ratio
    assert median_ratio([1, 30, 2], [2, 10, 8]) == " (0.50x, 0.25-3.00)"
    assert median_ratio([1], [2]) == " (0.50x)"
    assert median_ratio([1, math.inf], [2, 2]) == median_ratio([1], [0]) == ""


def test_a_step_excludes_the_start_and_the_end_of_its_workflow() -> None:
    figures = module("figures")
    outcomes, counters = [figures.Outcome(0, 500, "", 12)], {"commits": 33, "processor_ms": 1}
    found = figures.Rounds(figures.Load(10, 5, interval_ms=10), outcomes, counters).figures()
    assert (found["per step, ms"], found["commits per step"]) == (12, 3)


def test_cpu_time_includes_running_and_ended_children() -> None:
    """PostgreSQL does its work in such processes."""
    burn = "import time\nwhile time.process_time() < 0.2: pass\nprint(flush=True)\ninput()"
    script = '"$0" -c "$1"; "$0" -c "$1"; true'
    with subprocess.Popen(["sh", "-c", script, sys.executable, burn], **PIPES) as parent:
        print(file=parent.stdin, flush=True)
        assert parent.stdout.read(2) == "\n\n"
        # The ended child's time is rounded down to ticks.
        assert module("counters").usage([parent.pid]).processor_ms >= 370
        parent.communicate("\n")


def test_the_agent_benchmark_survives_its_kills() -> None:
    sizes = "--calls 24 --context-bytes 100000 --growth-bytes 100 --baseline-seconds 1".split()
    server = ["--server", harness.program("everspan"), "--first-port", harness.free_port(9)]
    command = [
        str(word) for word in (sys.executable, "-B", SOURCE / "agent_run.py", *server, *sizes)
    ]
    done = subprocess.run(command, capture_output=True, text=True, timeout=RUN_TIMEOUT)
    assert done.returncode == 0, done.stderr
    calls, history_mb, stored_mb = map(float, done.stdout.splitlines()[-1].split("|")[2:5])
    assert (calls, history_mb) == (24, 3) and 0 < stored_mb < history_mb / 10


@pytest.mark.long
def test_kills_and_partitions_strand_only_attempts_that_are_reported() -> None:
    server = ["--server", harness.program("everspan"), "--first-port", harness.free_port(9)]
    faults = ["--kills", 5, "--partitions", 1]
    command = [
        str(word) for word in (sys.executable, "-B", SOURCE / "stranded.py", *server, *faults)
    ]
    done = subprocess.run(command, capture_output=True, text=True, timeout=600)
    assert done.returncode == 0, done.stderr
    rows = [line.split("|") for line in done.stdout.splitlines() if line.startswith("| ")][1:]
    assert len(rows) == 2, done.stdout
    for activities, stranded, stuck, _, twice in ([cell.strip() for cell in r[2:7]] for r in rows):
        assert activities != "0" and stranded == stuck and twice == "0", rows
