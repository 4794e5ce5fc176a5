"""`everspan pause` and `resume`, and the other commands of the page on incidents, as typed."""

from __future__ import annotations

import asyncio
import json
import re
import shlex
import subprocess
import uuid
from collections.abc import AsyncIterator, Iterator
from dataclasses import dataclass, field
from datetime import timedelta
from typing import Any

import pytest
from temporalio import activity, workflow
from temporalio.client import Client, WorkflowFailureError
from temporalio.common import RetryPolicy
from temporalio.exceptions import ActivityError, ApplicationError
from temporalio.worker import UnsandboxedWorkflowRunner, Worker

from nodes import cluster
from support import harness
from support.concurrency_limits import Limits
from support.harness import Process, process, run_everspan
from support.newer_api import Api
from support.polling import eventually

pytestmark = pytest.mark.everspan

HOUR = timedelta(hours=1)
PAGE = (harness.ROOT / "docs/operations/incidents.md").read_text()
# A resume at a rate then ends after eight seconds without a backlog.
SETTINGS = {"EVERSPAN_LIMITS_UNPOLLED_TASK_WAIT_MS_MAX": "2000"}
CHARGE = ("--activity-type", "charge_card")


def commands(heading: str) -> list[list[str]]:
    """The commands of one section of the page."""
    section = re.split(r"\n#+ ", PAGE.split(f"# {heading}\n")[1])[0]
    return [
        shlex.split(line)[1:] for line in section.splitlines() if line.startswith("    everspan ")
    ]


@workflow.defn
class Order:
    @workflow.run
    async def run(self) -> None:
        await workflow.execute_activity("reserve_stock", start_to_close_timeout=HOUR)
        policy = RetryPolicy(initial_interval=timedelta(seconds=0.1), backoff_coefficient=1)
        try:
            await workflow.execute_activity(
                "charge_card", schedule_to_close_timeout=HOUR, retry_policy=policy
            )
        except ActivityError:
            await workflow.execute_activity("release_stock", start_to_close_timeout=HOUR)
            raise


@workflow.defn
class Crawl:
    @workflow.run
    async def run(self) -> None:
        await workflow.sleep(0.2)
        await workflow.start_child_workflow(
            Crawl.run, parent_close_policy=workflow.ParentClosePolicy.ABANDON
        )


@dataclass
class Shop:
    """A namespace with a worker, and the activities that it has run."""

    address: str
    client: Client
    error: ApplicationError | None = None
    ran: list[activity.Info] = field(default_factory=list)

    def worker(self) -> Worker:
        def define(name: str) -> Any:
            async def run() -> None:
                self.ran.append(activity.info())
                if name == "charge_card" and self.error:
                    raise self.error

            return activity.defn(name=name)(run)

        return Worker(
            self.client,
            task_queue="orders",
            workflows=[Order, Crawl],
            activities=[define(name) for name in ("reserve_stock", "charge_card", "release_stock")],
            workflow_runner=UnsandboxedWorkflowRunner(),
            debug_mode=True,
        )

    async def run(self, *words: str, code: int = 0) -> subprocess.CompletedProcess[str]:
        flags = ("--address", self.address, "-n", self.client.namespace)
        done = await asyncio.to_thread(run_everspan, *words, *flags, input="y\n")
        assert done.returncode == code, done.stdout + done.stderr
        return done

    async def start(self, *numbers: int) -> None:
        for number in numbers:
            await self.client.start_workflow(Order.run, id=f"order-{number}", task_queue="orders")

    async def await_results(self, *numbers: int) -> None:
        handles = (self.client.get_workflow_handle(f"order-{number}") for number in numbers)
        await asyncio.wait_for(asyncio.gather(*(handle.result() for handle in handles)), 90)

    async def stuck(self) -> dict[str, Any]:
        line = ("stuck", "--json", "--address", self.address, "-n", self.client.namespace)
        return json.loads((await asyncio.to_thread(run_everspan, *line)).stdout)

    async def await_warnings(self, *expected: tuple[str, int]) -> None:
        async def has_them() -> bool:
            found = (await self.stuck()).get("warnings", [])
            return [(group["cause"], group["count"]) for group in found] == list(expected)

        await eventually(has_them, f"stuck warns of {expected}")

    def steps(self, workflow_id: str) -> list[str]:
        return [info.activity_type for info in self.ran if info.workflow_id == workflow_id]


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Process]:
    server = process(tmp_path_factory.mktemp("pause"))
    server.environment = SETTINGS
    with server:
        yield server


@pytest.fixture
async def shop(node: Process) -> AsyncIterator[Shop]:
    api = Api(node.address, f"n{uuid.uuid4().hex[:8]}")
    api.call("RegisterNamespace", workflow_execution_retention_period={"seconds": 86_400})
    own = Shop(node.address, await Client.connect(node.address, namespace=api.namespace))
    async with own.worker():
        yield own


def one_line(text: str) -> str:
    return " ".join(text.split())


async def test_outage_holds_failing_and_new_activities_until_the_resume(node, shop) -> None:
    pause, stuck, resume = commands("A service that activities call is down")
    shop.error = ApplicationError("503")
    await shop.start(1, 2)

    async def is_failing() -> bool:
        return [group["count"] for group in (await shop.stuck())["groups"]] == [2]

    await eventually(is_failing, "both activities keep failing")
    assert "everspan pause" in (await shop.run(*stuck, code=3)).stdout
    await shop.run(*pause)
    await shop.await_warnings(("paused", 2))
    attempts = len(shop.steps("order-1"))
    await shop.start(3)
    await shop.await_warnings(("paused", 3))
    again = await shop.run(*pause)
    assert "3 are waiting" in again.stdout
    assert "time out" not in again.stderr
    described = one_line((await shop.run("workflow", "describe", "-w", "order-3")).stdout)
    assert re.search("Waits for its turn among .* which are paused", described), described
    said = one_line((await shop.run(*stuck, code=3)).stdout)
    assert re.search(r"charge_card are paused by \S+: provider down \(3 waiting", said)
    assert "To resume: everspan resume" in said and "everspan pause" not in said
    assert "provider down" in (await shop.run("stuck", "-w", "order-3")).stdout
    series = f'everspan_paused_executions{{cause="paused",namespace="{shop.client.namespace}"}} 3'
    await eventually(lambda: asyncio.to_thread(lambda: series in node.metrics()), series)
    assert (len(shop.steps("order-1")), shop.steps("order-3")) == (attempts, ["reserve_stock"])
    shop.error = None
    await shop.run(*resume)
    await shop.await_results(1, 2, 3)
    await shop.await_warnings()
    assert "has no concurrency limit" in (await shop.run("limits", "concurrency", "list")).stdout
    assert "are not paused" in (await shop.run(*resume, code=1)).stderr


async def test_resume_releases_the_backlog_at_its_rate(shop) -> None:
    await shop.run("pause", *CHARGE)
    await shop.start(*range(6))
    await shop.await_warnings(("paused", 6))
    assert (await shop.stuck())["groups"] == []
    await shop.run("resume", *CHARGE, "--rate", "2/h")
    await shop.await_warnings(("resuming", 4))
    await shop.run("resume", *CHARGE, "--rate", "1/500ms")
    await shop.await_results(*range(6))
    starts = sorted(info.started_time for info in shop.ran if info.activity_type == "charge_card")
    assert starts[5] - starts[2] >= timedelta(seconds=1.5)
    await shop.await_warnings()


async def test_rate_outlasts_a_backoff_and_an_overlapping_pause(shop) -> None:
    shop.error = ApplicationError("503", next_retry_delay=timedelta(seconds=4))
    await shop.start(1, 2, 3)

    async def have_failed() -> bool:
        return all("charge_card" in shop.steps(f"order-{number}") for number in (1, 2, 3))

    await eventually(have_failed, "each activity has had an attempt")
    await shop.run("pause", *CHARGE)
    shop.error = None
    await shop.run("resume", *CHARGE, "--rate", "1/h")
    await shop.await_warnings(("resuming", 2))
    await shop.run("pause", "--task-queue", "orders")
    await shop.run("resume", *CHARGE, "--rate", "100/s")
    # This resume began later, and no other pause holds its work.
    await shop.run("pause", "--workflow-type", "Crawl")
    await shop.run("resume", "--workflow-type", "Crawl", "--rate", "100/s")
    await shop.await_warnings(("resuming", 0), ("paused", 2))


async def test_apply_changes_and_prunes_limits_without_ending_their_pause(
    node, shop, tmp_path
) -> None:
    file, limits = tmp_path / "shop.toml", Limits(node.http, shop.client.namespace)

    async def apply(text: str) -> str:
        file.write_text(text)
        return (await shop.run("apply", str(file), "--prune", "--yes")).stdout

    limit = '[[concurrency_limits]]\ntask_queue = "orders"\npermits = 3\n'
    await apply(limit)
    await shop.run("pause", "--task-queue", "orders")
    await shop.start(1)
    assert "matches the file" in await apply(limit)
    await apply('description = "no limits"')
    assert "concurrency_limits" not in (await shop.run("namespace", "export")).stdout
    removal = await shop.run("limits", "concurrency", "remove", "--task-queue", "orders", code=1)
    assert "everspan resume" in removal.stderr
    await apply(limit.replace("3", "5"))
    await shop.await_warnings(("paused", 1))
    assert shop.ran == []
    await shop.run("resume", "--task-queue", "orders")
    await shop.await_results(1)
    assert [(one["places"], "pause" in one) for one in limits.all()] == [(5, False)]


async def test_resume_frees_the_activities_of_a_deleted_rule(node, shop) -> None:
    api = Api(node.address, shop.client.namespace)
    rule = {"id": "outage", "activity_start": {"predicate": "ActivityType = 'charge_card'"}}
    api.call("CreateWorkflowRule", spec=rule | {"actions": [{"activity_pause": {}}]})
    await shop.start(1, 2)
    await shop.await_warnings(("activities_paused", 2))
    assert "would pause them again" in one_line((await shop.run("resume", *CHARGE, code=1)).stderr)
    api.call("DeleteWorkflowRule", rule_id="outage")
    assert "paused by the rule outage" in one_line((await shop.run("stuck")).stdout)
    await shop.run("resume", *CHARGE)
    await shop.await_results(1, 2)
    await shop.await_warnings()


async def test_single_activity_is_paused_and_unpaused_as_on_the_page(shop) -> None:
    pause, unpause = commands("Pause single activities or workflows")
    await shop.run("pause", "--activity-type", "reserve_stock")
    await shop.start(7)
    await shop.await_warnings(("paused", 1))
    await shop.run(*pause)
    await shop.await_warnings(("paused", 0), ("activities_paused", 1))
    await shop.run("resume", "--activity-type", "reserve_stock")
    await shop.await_warnings(("activities_paused", 1))
    await shop.run(*unpause)
    await shop.await_results(7)


async def test_pause_of_an_unknown_name_suggests_the_nearest(shop) -> None:
    await shop.start(1)
    await shop.await_results(1)

    async def warning(flag: str, name: str) -> str:
        done = await shop.run("pause", flag, name)
        await shop.run("resume", flag, name)
        return one_line(done.stderr)

    async def is_counted() -> bool:
        return "did you mean `charge_card`?" in await warning("--activity-type", "charge_crad")

    await eventually(is_counted)
    assert "did you mean `Order`?" in await warning("--workflow-type", "Ordr")
    assert "no worker has recently polled" in await warning("--task-queue", "nowhere")
    for flag, name in [("--activity-type", "charge_card"), ("--workflow-type", "Order")]:
        assert await warning(flag, name) == ""


async def test_description_of_a_task_queue_shows_its_pause(shop) -> None:
    describe = ("task-queue", "describe", "-t", "orders")
    await shop.run("pause", "-t", "orders", "--reason", "provider down")
    assert re.search(r"are paused by \S+: provider down", (await shop.run(*describe)).stdout)
    await shop.run("resume", "-t", "orders")
    assert "paused" not in (await shop.run(*describe)).stdout


async def test_bad_deploy_holds_new_workflows_and_retries_compensated_ones(shop) -> None:
    pause, resume, retry_now, retry = commands("A bad deploy")
    shop.error = ApplicationError("a bug", non_retryable=True)
    await shop.start(1)
    with pytest.raises(WorkflowFailureError):
        await shop.await_results(1)
    await shop.run(*pause)
    await shop.start(2)
    await shop.await_warnings(("paused", 1))
    shop.error = None
    await shop.run(*resume)
    await shop.await_results(2)
    await shop.run(*retry_now)
    assert "--from-step goes back" in one_line((await shop.run(*retry[:-2], code=1)).stdout)
    unknown = await shop.run(*retry[:-1], "release_stock", code=1)
    assert "Its steps: reserve_stock, charge_card" in one_line(unknown.stdout)
    await shop.run(*retry)
    await shop.await_results(1)
    first = ["reserve_stock", "charge_card"]
    assert shop.steps("order-1") == [*first, "release_stock", *first]


async def test_runaway_ends_with_the_commands_of_the_page(shop) -> None:
    pause, terminate, resume = commands("Workflows start each other without end")
    for number in range(5):
        await shop.client.start_workflow(Crawl.run, id=f"site-{number}", task_queue="orders")
    await shop.run(*pause)
    await shop.await_warnings(("paused", 5))
    job = re.search(r"--job-id (\S+)", (await shop.run(*terminate)).stdout)[1]

    async def has_completed() -> bool:
        return "Completed" in (await shop.run("batch", "describe", "--job-id", job)).stdout

    await eventually(has_completed, "the job completes")
    await shop.run(*resume)
    assert (await shop.client.count_workflows("ExecutionStatus = 'Running'")).count == 0


async def test_other_commands_of_the_page_succeed(node, shop) -> None:
    [update] = commands("A worker dies")
    assert "retries the activities" in (await shop.run(*update)).stdout
    others = commands("Find the heaviest workflows and clients") + commands("A disk fills up")
    assert len(others) == 5
    for words in others:
        done = await asyncio.to_thread(run_everspan, *words, "--address", node.address)
        assert done.returncode == 0, done.stderr


async def test_new_leaders_find_all_paused_work_and_keep_holding_it(tmp_path) -> None:
    with cluster(tmp_path, environment=SETTINGS) as own:
        shop = Shop(own.nodes[0].address, await Client.connect(own.nodes[0].address))
        shop.error = ApplicationError("a bug", non_retryable=True)
        async with shop.worker():
            flags = ("--interval", "1s", "--pause-on-failure", "--type", "Order", "-t", "orders")
            await shop.run("schedule", "create", "-s", "billing", *flags)
            await shop.await_warnings(("schedule_stopped", 1))
            shop.error = None
            await shop.run("pause", *CHARGE)
            await shop.start(*range(6))
            await shop.await_warnings(("paused", 6), ("schedule_stopped", 1))
            await shop.run("activity", "pause", "-w", "order-0", "-a", "2")
            await shop.run("workflow", "pause", "-w", "order-1")
            for node in own.nodes:
                await asyncio.to_thread(node.restart)
                await asyncio.to_thread(own.await_leaders)
            singles = [("activities_paused", 1), ("workflows_paused", 1), ("schedule_stopped", 1)]
            await shop.await_warnings(("paused", 4), *singles)
            assert "Paused by failure" in (await shop.run("schedule", "list")).stdout
            assert "schedule toggle -s billing --unpause" in (await shop.run("stuck")).stdout
            await shop.run("resume", *CHARGE, "--rate", "10/s")
            await shop.await_results(2, 3, 4, 5)
            await shop.await_warnings(*singles)
            assert shop.steps("order-0") == shop.steps("order-1") == ["reserve_stock"]
