"""A reset keeps each message that its chain has received since, and keeps it once."""

from __future__ import annotations

import itertools
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

import pytest
from families import result
from temporalio import workflow
from temporalio.client import Client
from temporalio.common import RetryPolicy
from temporalio.exceptions import ApplicationError

from helpers import await_event, working
from support.newer_api import Api
from support.rpcs import reset_request
from support.sdk.collecting_workflow import Collect
from support.timing import sized

pytestmark = pytest.mark.everspan

RETRY = {"initial_interval": {"nanos": 1_000_000}, "backoff_coefficient": 1}
ENDS = {"continue": "continue_as_new_workflow_execution", "retry": "fail_workflow_execution"}


class Chain:
    """A workflow without a worker. Each run receives a signal with its number."""

    def __init__(self, api: Api, name: str, has_ids: bool, **options: object) -> None:
        self.api, self.name, self.has_ids = api, name, has_ids
        self.runs: list[dict[str, str]] = []
        api.start(name, **options)
        self.begin()

    def begin(self) -> None:
        self.task = self.api.poll("Workflow", self.name)
        run = {"workflow_id": self.name, "run_id": self.task.workflow_execution.run_id}
        number = str(len(self.runs))
        signal = {"signal_name": number, "request_id": number * self.has_ids}
        # It stays buffered behind the task.
        self.api.call("SignalWorkflowExecution", workflow_execution=run, **signal)
        self.runs.append(run)

    def end(self, command: str) -> None:
        self.api.respond(self.task)
        fields = {
            ENDS["continue"]: {"retry_policy": RETRY, "backoff_start_interval": {"nanos": 1}},
            ENDS["retry"]: {"failure": {"message": "again"}},
        }
        self.api.respond(self.api.poll("Workflow", self.name), **{command: fields.get(command, {})})
        self.begin()

    def signals(self, run: int) -> list[int]:
        events = self.api.events(**self.runs[run])
        names = [e.workflow_execution_signaled_event_attributes.signal_name for e in events]
        return [int(name) for name in names if name]

    def reset(self, base: int) -> list[int]:
        self.api.call(
            "ResetWorkflowExecution",
            workflow_execution=self.runs[base],
            workflow_task_finish_event_id=3,
            request_id=f"reset-{len(self.runs)}",
        )
        self.begin()
        return self.signals(-1)

    def delete(self, run: int) -> None:
        self.api.call("DeleteWorkflowExecution", workflow_execution=self.runs[run])


def test_all_short_chains(server, name: str) -> None:
    api = Api(server.address)

    def check(number: int, steps: tuple[str | int, ...]) -> None:
        chain = Chain(api, f"{name}-{number}", number % 2 == 0, retry_policy=RETRY)
        # For each run, the one whose start it has.
        origins = [0]
        for count, step in enumerate((*steps, 1, 0), 1):
            if isinstance(step, str):
                chain.end(ENDS[step])
                origins.append(count)
            else:
                origins.append(origins[step])
                assert chain.reset(step) == list(range(origins[-1], count)), steps

    cases = itertools.product([*ENDS, 0, -1], repeat=sized(2, 4))
    with ThreadPoolExecutor(16) as pool:
        list(pool.map(check, itertools.count(), cases))


def test_a_cron_run(server, name: str) -> None:
    chain = Chain(Api(server.address), name, True, cron_schedule="@every 1s")
    chain.end("complete_workflow_execution")
    assert chain.reset(0) == [0, 1]


def test_deleted_runs(server, name: str) -> None:
    chain = Chain(Api(server.address), name, False, retry_policy=RETRY)
    for _ in range(4):
        chain.end(ENDS["retry"])
    chain.delete(1)
    chain.delete(3)
    assert chain.reset(0) == [0, 2, 4]
    chain.delete(4)
    assert chain.reset(0) == [0, 2, 4, 5]


@workflow.defn
class Flaky(Collect):
    """Its first attempt fails unless it has a message."""

    @workflow.run
    async def run(self) -> list[str]:
        if workflow.info().attempt == 1 and not self.seen:
            raise ApplicationError("too early")
        return await super().run()


async def test_the_messages_of_a_retry(client: Client, name: str) -> None:
    retry = RetryPolicy(initial_interval=timedelta(milliseconds=1))
    async with working(client, name, [Flaky]):
        started = await client.start_workflow(
            Flaky.run, id=name, task_queue=name, retry_policy=retry
        )
        first = client.get_workflow_handle(name, run_id=started.result_run_id)
        await await_event(first, "WORKFLOW_EXECUTION_FAILED")
        latest = client.get_workflow_handle(name)
        await latest.signal(Collect.add, "signal")
        await latest.execute_update(Collect.put, "update")
        request = reset_request(name, 3)
        request.workflow_execution.run_id = first.run_id
        await client.workflow_service.reset_workflow_execution(request)
        await latest.signal(Collect.end)
        assert await result(latest) == ["signal", "update"]
