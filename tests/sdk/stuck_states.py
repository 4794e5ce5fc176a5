"""Workflows and workers for test_stuck_verdicts.py: `python stuck_states.py ADDRESS NAME`."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Sequence
from datetime import timedelta
from typing import Any

import nexusrpc
import nexusrpc.handler
from temporalio import activity, workflow
from temporalio.client import Client
from temporalio.common import RawValue, RetryPolicy, VersioningBehavior, WorkerDeploymentVersion
from temporalio.exceptions import ApplicationError, ApplicationErrorCategory
from temporalio.worker import UnsandboxedWorkflowRunner, Worker, WorkerDeploymentConfig

HOURS = timedelta(hours=2)
SOON = RetryPolicy(initial_interval=timedelta(milliseconds=200), backoff_coefficient=1.0)


@activity.defn
async def echo() -> None:
    """Works."""


@activity.defn
async def hang() -> None:
    """Takes long, without heartbeats."""
    await asyncio.sleep(HOURS.total_seconds())


@activity.defn
async def poll_export() -> None:
    """Polls by failing."""
    raise ApplicationError("not ready", category=ApplicationErrorCategory.BENIGN)


@activity.defn
async def charge() -> None:
    """Fails twice, and then works for long."""
    if activity.info().attempt < 3:
        raise ConnectionError("reset")
    await asyncio.sleep(HOURS.total_seconds())


@activity.defn(dynamic=True)
async def refuse(_: Sequence[RawValue]) -> None:
    """Any other type fails, with words that would steer a terminal and a browser."""
    raise ConnectionError("<b>ledger</b> \x1b[2J refused " + "the order " * 9 + "again")


@nexusrpc.handler.service_handler(name="bank")
class Bank:
    """A Nexus service that is out of order."""

    @nexusrpc.handler.sync_operation
    async def pay(self, _: nexusrpc.handler.StartOperationContext, __: str) -> str:
        """Fails in a way that is retried."""
        raise nexusrpc.HandlerError("closed today", type=nexusrpc.HandlerErrorType.INTERNAL)


@workflow.defn
class One:
    """Runs one activity."""

    @workflow.run
    async def run(self, order: dict[str, Any]) -> None:
        await workflow.execute_activity(
            order["type"],
            activity_id="it",
            task_queue=order.get("queue"),
            start_to_close_timeout=timedelta(seconds=order.get("seconds", HOURS.total_seconds())),
            retry_policy=SOON,
        )


@workflow.defn
class Buggy:
    """Raises an error in a task that its worker has cached."""

    @workflow.run
    async def run(self, order: dict[str, Any]) -> None:
        await workflow.execute_activity(echo, start_to_close_timeout=HOURS)
        return order["customer"]


@workflow.defn
class Drift:
    """Does something else when it is replayed."""

    @workflow.run
    async def run(self, _: dict[str, Any]) -> None:
        if workflow.unsafe.is_replaying():
            await workflow.sleep(HOURS)
        await workflow.execute_activity(echo, start_to_close_timeout=HOURS)


@workflow.defn
class Parent:
    """Waits for a child."""

    @workflow.run
    async def run(self, order: dict[str, Any]) -> None:
        await workflow.execute_child_workflow(One.run, order, id="child")


@workflow.defn
class Caller:
    """Calls the bank."""

    @workflow.run
    async def run(self, _: dict[str, Any]) -> None:
        bank = workflow.create_nexus_client(endpoint="bank", service="bank")
        await bank.execute_operation("pay", "7")


def version(deployment: str, build_id: str) -> WorkerDeploymentConfig:
    """The options of a worker with a version."""
    return WorkerDeploymentConfig(
        version=WorkerDeploymentVersion(deployment, build_id),
        use_worker_versioning=True,
        default_versioning_behavior=VersioningBehavior.AUTO_UPGRADE,
    )


async def main(address: str, name: str) -> None:
    """Runs the workers of the process `steady`, or of `mortal`, which the test kills."""
    client = await Client.connect(address, identity=name)

    def worker(queue: str, workflows: list[type], **options: Any) -> Worker:
        runner = UnsandboxedWorkflowRunner()
        return Worker(
            client, task_queue=queue, workflows=workflows, workflow_runner=runner, **options
        )

    every = [echo, hang, poll_export, charge, refuse]
    if name == "mortal":
        workers = [
            worker("mortal", [One], activities=every),
            worker("rollout", [One], deployment_config=version("rollout", "1")),
        ]
    else:
        workflows: list[type] = [One, Buggy, Parent, Caller]
        workers = [
            worker("shop", workflows, activities=every, nexus_service_handlers=[Bank()]),
            worker("drift", [Drift], activities=every, max_cached_workflows=0),
            worker("video", [], activities=every, max_concurrent_activities=1),
            worker("flows", [One]),
            worker("rollout", [One], deployment_config=version("rollout", "2")),
            worker("early", [One], deployment_config=version("early", "1")),
        ]
    await asyncio.gather(*(one.run() for one in workers))


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
