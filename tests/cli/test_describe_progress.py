"""What `everspan workflow describe` adds to Temporal's description."""

from __future__ import annotations

import asyncio
import json
import pathlib
from datetime import timedelta

import pytest
from temporalio import activity, workflow
from temporalio.client import Client, WorkflowFailureError
from temporalio.exceptions import ApplicationError
from temporalio.worker import UnsandboxedWorkflowRunner, Worker

from support.conversations import cli
from support.harness import Process, process, run_everspan
from support.polling import eventually

pytestmark = pytest.mark.everspan


@activity.defn
async def charge() -> None:
    attempt = activity.info().attempt
    delay = timedelta(seconds=0.01 if attempt < 7 else 600)
    raise ApplicationError(f"error number {attempt}", type="Declined", next_retry_delay=delay)


@workflow.defn
class Payment:
    @workflow.run
    async def run(self) -> None:
        await workflow.execute_activity(charge, start_to_close_timeout=timedelta(seconds=60))


@workflow.defn
class Checkout:
    @workflow.run
    async def run(self) -> None:
        await workflow.start_child_workflow(Payment.run, id="payment")
        workflow.set_current_details("Waiting for the bank")
        await workflow.sleep(3_600, summary="reminder")


def worker(client: Client) -> Worker:
    return Worker(
        client,
        task_queue="q",
        workflows=[Checkout, Payment],
        activities=[charge],
        identity="worker-7",
        workflow_runner=UnsandboxedWorkflowRunner(),
    )


async def describe(server: Process, name: str) -> str:
    return await asyncio.to_thread(cli, server, "workflow", "describe", "-w", name)


async def test_errors_of_earlier_attempts_outlast_a_cancellation(tmp_path: pathlib.Path) -> None:
    with process(tmp_path, tmp_path / "data") as server:
        client = await Client.connect(server.address)
        async with worker(client):
            handle = await client.start_workflow(Payment.run, id="payment", task_queue="q")

            async def has_failed_seven_times() -> bool:
                return "Attempt 7 Declined: error number 7" in await describe(server, "payment")

            await eventually(has_failed_seven_times, "the attempts are missing")
            await handle.cancel()
            with pytest.raises(WorkflowFailureError):
                await handle.result()
        server.restart()
        said = await describe(server, "payment")
        assert "Attempt 1 Declined: error number 1" in said and "Not kept 3 errors" in said
        command = ["workflow", "describe", "-w", "payment", "-o", "json"]
        errors = json.loads(run_everspan(*command, "--address", server.address).stdout)
        kept = [(error["attempt"], error["worker"]) for error in errors["attemptErrors"]]
        assert kept == [(attempt, "worker-7") for attempt in (1, 5, 6, 7)]


async def test_timers_stuck_children_and_current_details(tmp_path: pathlib.Path) -> None:
    with process(tmp_path) as server:
        client = await Client.connect(server.address)
        async with worker(client):
            await client.start_workflow(Checkout.run, id="checkout", task_queue="q")
            wanted = [
                "Current details Waiting for the bank",
                "Pending timer Timer ID 1 Summary reminder Fires",
                "Stuck charge fails: Declined: error number 7",
            ]

            async def shows_all() -> bool:
                said = await describe(server, "checkout")
                return all(part in said for part in wanted)

            await eventually(shows_all, "the description lacks something")
