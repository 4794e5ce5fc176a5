"""Workflows that send a growing conversation with every activity, as AI agents do."""

from __future__ import annotations

import random
from datetime import timedelta

from temporalio import activity, workflow
from temporalio.client import Client, WorkflowHandle
from temporalio.worker import UnsandboxedWorkflowRunner, Worker

from support.harness import Process, run_everspan

TIMEOUT = timedelta(seconds=60)


def words(seed: int, length: int) -> str:
    """Text that compresses to about 40%, like English."""
    vocabulary = random.Random(0)
    known = ["".join(vocabulary.choices("etaoinshrdlu", k=2 + n % 7)) for n in range(2_000)]
    return " ".join(random.Random(seed).choices(known, k=length // 4))[:length]


@workflow.defn
class Conversation:
    @workflow.run
    async def run(self, context: str, calls: int, growth: int) -> int:
        for call in range(calls):
            context += await workflow.execute_activity(
                "answer", args=[context, call, growth], start_to_close_timeout=TIMEOUT
            )
        return len(context)


def worker(client: Client, answered: list[int]) -> Worker:
    @activity.defn
    async def answer(_: str, call: int, growth: int) -> str:
        answered.append(call)
        return words(call + 1, growth)

    runner = UnsandboxedWorkflowRunner()
    return Worker(
        client,
        task_queue="q",
        workflows=[Conversation],
        activities=[answer],
        workflow_runner=runner,
        debug_mode=True,
    )


async def start(client: Client, name: str, calls: int, context: int, growth: int) -> WorkflowHandle:
    arguments = [words(0, context), calls, growth]
    return await client.start_workflow(Conversation.run, args=arguments, id=name, task_queue="q")


def cli(server: Process, *arguments: object, code: int = 0) -> str:
    """Standard output and error of a command, each run of spaces as one."""
    done = run_everspan(*arguments, "--address", server.address, input="")
    assert done.returncode == code, done.stdout + done.stderr
    return " ".join((done.stdout + done.stderr).split())
