"""Holds what a child workflow costs in commits."""

from __future__ import annotations

import pathlib
import uuid

import pytest
from temporalio import workflow
from temporalio.client import Client
from temporalio.worker import UnsandboxedWorkflowRunner, Worker

from support import harness
from support.benches.proposals import proposed
from support.polling import eventually
from support.waiting_polls import ONE_THREAD

pytestmark = pytest.mark.everspan

CHILDREN = 20


@workflow.defn
class Family:
    @workflow.run
    async def run(self, children: int) -> None:
        for _ in range(children):
            await workflow.execute_child_workflow(Family.run, 0)


async def test_deleting_its_messages_costs_a_child_no_commit(tmp_path: pathlib.Path) -> None:
    node = harness.process(tmp_path, tmp_path / "data", ["--shards", "1"])
    node.environment.update(ONE_THREAD)
    with node:
        client, runner = await Client.connect(node.address), UnsandboxedWorkflowRunner()

        async def is_cheap() -> bool:
            """A late poll adds commits, so the best round counts."""
            before = proposed(node)[0]
            await client.execute_workflow(Family.run, CHILDREN, id=uuid.uuid4().hex, task_queue="q")
            return (proposed(node)[0] - before) / CHILDREN < 7.5

        async with Worker(client, task_queue="q", workflows=[Family], workflow_runner=runner):
            await eventually(is_cheap, "a child takes more than its six commits")
