"""`everspan dev --chaos`: the cluster breaks, and nothing that was acknowledged is lost."""

from __future__ import annotations

import asyncio
import contextlib
import json
import pathlib
import re
import signal
import time
import uuid
from datetime import timedelta

import pytest
from temporalio import activity, workflow
from temporalio.client import Client
from temporalio.service import RPCError

from helpers import working
from support import harness
from support.harness import is_open
from support.polling import until

pytestmark = pytest.mark.everspan


@activity.defn
async def charge(amount: int) -> int:
    """Takes a moment."""
    await asyncio.sleep(0.05)
    return amount


@workflow.defn
class Order:
    """An order of a user."""

    def __init__(self) -> None:
        self.is_paid = False

    @workflow.run
    async def run(self, amount: int) -> int:
        """Waits for the payment, and charges."""
        await workflow.wait_condition(lambda: self.is_paid)
        return await workflow.execute_activity(
            charge, amount, start_to_close_timeout=timedelta(seconds=5)
        )

    @workflow.signal
    def pay(self) -> None:
        """Notes the payment."""
        self.is_paid = True


async def order(client: Client) -> None:
    """Orders, and pays."""
    while True:
        with contextlib.suppress(RPCError):
            name = f"order-{uuid.uuid4()}"
            handle = await client.start_workflow(Order.run, 7, id=name, task_queue="orders")
            await handle.signal(Order.pay)
        await asyncio.sleep(0.2)


def breaking(directory: pathlib.Path, *flags: str) -> tuple[harness.Process, list[int]]:
    """A cluster that breaks, not yet started, and all of its ports."""
    grpc, http, peers = harness.free_port(3), harness.free_port(3), harness.free_port(3)
    dev = harness.Process(
        address=f"127.0.0.1:{grpc}",
        http=f"127.0.0.1:{http}",
        data_dir=directory / "data",
        arguments=["--nodes", "3", "--peer-port", str(peers), "--chaos", *flags],
        log=directory / "dev.log",
    )
    return dev, [port + n for port in (grpc, http, peers) for n in range(3)]


async def test_it_breaks_and_reports(tmp_path: pathlib.Path) -> None:
    """A killed, a cut-off and a split cluster under a user's work: each fault is a line, and Ctrl-C
    brings a report that says that all is there."""
    faults = "kill,cut,leader,split"
    dev, _ = breaking(
        tmp_path, "--chaos-every", "2s", "--chaos-seed", "7", "--chaos-faults", faults
    )
    await asyncio.to_thread(dev.start)
    client = await Client.connect(dev.address)
    worker = working(client, "orders", [Order], [charge])
    async with worker:
        ordering = asyncio.create_task(order(client))
        await client.execute_workflow(
            Order.run, 7, id="first", task_queue="orders", start_signal="pay"
        )
        words = ("is killed", "is cut off", "takes over", "is split")
        await asyncio.to_thread(dev.await_true, lambda: all(w in dev.tail(400) for w in words), 120)
        ordering.cancel()
    # A worker would wait for a server that has ended.
    dev.send(signal.SIGINT)
    code = await asyncio.to_thread(dev.ends, 120)
    text = dev.tail(400)
    assert code == 0, text
    assert "No acknowledged write was lost." in text and "BROKEN" not in text, text
    assert re.search(r"Activity attempts: \d+ stranded without a worker, \d+ repeated", text), text
    assert " starts, " in text and " results of activities" in text, text
    assert "--chaos-seed 7 repeats it" in text and "MEDIAN" in text, text


def test_a_paused_node_does_not_outlive_the_command(tmp_path: pathlib.Path) -> None:
    """It goes on when the command was killed, and ends."""
    dev, ports = breaking(tmp_path, "--chaos-every", "20s", "--chaos-faults", "pause")
    dev.start()
    until(lambda: "is paused" in dev.tail(), dev.tail)
    dev.kill9()
    until(lambda: not any(is_open(port) for port in ports), dev.tail)


def test_a_broken_promise_names_the_workflow(
    server: harness.Process, tmp_path: pathlib.Path
) -> None:
    """The same check, of a promise that the server never made."""
    told = {
        "at_ms": int(time.time() * 1000),
        "namespace": "default",
        "workflow_id": "order-17",
        "run_id": str(uuid.uuid4()),
        "promise": "Started",
    }
    notes = tmp_path / "notes"
    notes.write_text(json.dumps(told) + "\n")
    command = ["check-acknowledged", "--address", server.address, str(notes)]
    done = harness.run_everspan(*command, timeout=90)
    assert done.returncode == 1, done
    assert "order-17: the acknowledged run is in no history" in done.stderr


def test_one_node_is_not_enough(tmp_path: pathlib.Path) -> None:
    """Nothing would survive."""
    dev = harness.process(tmp_path, arguments=["--chaos"])
    dev.spawn()
    assert dev.ends() == 1
    assert "add --nodes 3" in dev.tail()


@pytest.mark.long
def test_lost_disks_lose_nothing(tmp_path: pathlib.Path) -> None:
    faults = "empty-disk,damaged-log,old-disk,damaged-rows"
    dev, _ = breaking(tmp_path, "--chaos-every", "1s", "--chaos-faults", faults)

    def returns() -> int:
        logs = (tmp_path / "data").glob("node-*.log")
        return sum(log.read_text().count("is rejoining the cluster") for log in logs)

    with dev.killed_afterwards():
        until(lambda: dev.tail(400).count("dies, and returns") > 6, dev.tail, timeout=180)
        assert returns() >= 6, dev.tail()
        logs = (tmp_path / "data").glob("node-*.log")
        assert any("all damaged records are repaired" in log.read_text() for log in logs)
        dev.send(signal.SIGINT)
        assert dev.ends(120) == 0 and "No acknowledged write was lost." in dev.tail(400), dev.tail(
            400
        )
