"""A namespace keeps completed runs for a shorter time than other closed runs."""

from __future__ import annotations

import contextlib
import json
import pathlib
import re
from collections.abc import Iterator
from datetime import timedelta

import pytest
import requests
from temporalio import activity, workflow
from temporalio.client import ActivityFailureError, Client, WorkflowFailureError
from temporalio.common import WorkflowIDReusePolicy
from temporalio.exceptions import ApplicationError, WorkflowAlreadyStartedError
from temporalio.service import RPCError

from archive_site import ArchiveSite
from archives import HOUR, ON, Namespace
from helpers import working
from support.harness import process, run_everspan
from support.polling import becomes, until

pytestmark = pytest.mark.everspan


@activity.defn
async def end(outcome: str) -> None:
    if outcome == "failed":
        raise ApplicationError("declined", non_retryable=True)


@workflow.defn
class Ends:
    @workflow.run
    async def run(self, outcome: str) -> None:
        if outcome == "failed":
            raise ApplicationError("declined")
        if outcome == "continued":
            workflow.continue_as_new("completed")
        await workflow.wait_condition(lambda: outcome != "canceled")


@pytest.fixture
def site(tmp_path: pathlib.Path) -> Iterator[ArchiveSite]:
    own = ArchiveSite(tmp_path)
    yield own
    own.stop()


def create(site: ArchiveSite, *flags: str) -> Namespace:
    shop = site.start()
    site.run("namespace", "create", "--retention=30d", *flags)
    return shop


def command(site: ArchiveSite, *words: object, code: int = 0) -> str:
    """Runs a command with the server's clock."""
    target = ("--address", site.node.address, "--namespace", "shop")
    done = run_everspan(*words, *target, environment=site.clock.environment, input="")
    assert done.returncode == code, done
    return done.stderr if code else done.stdout


async def close(site: ArchiveSite, *outcomes: str, workflow_id: str = "") -> Client:
    """Runs a workflow for each outcome. Without an ID, also an activity that completes or fails."""
    client = await Client.connect(site.node.address, namespace="shop")
    async with working(client, "ends", [Ends], [end], max_cached_workflows=0):
        for outcome in outcomes:
            run = await client.start_workflow(
                Ends.run, outcome, id=workflow_id or outcome, task_queue="ends"
            )
            if outcome == "canceled":
                await run.cancel()
            with contextlib.suppress(WorkflowFailureError):
                await run.result()
            if not workflow_id and outcome in ("completed", "failed"):
                options = {"task_queue": "ends", "start_to_close_timeout": timedelta(minutes=5)}
                with contextlib.suppress(ActivityFailureError):
                    await client.execute_activity(end, outcome, id=outcome, **options)
    return client


def stored(shop: Namespace) -> tuple[list[str], list[str]]:
    """The IDs of workflows and of standalone activities."""
    workflows = shop.call("ListWorkflowExecutions").executions
    activities = shop.call("ListActivityExecutions").executions
    return (
        sorted(info.execution.workflow_id for info in workflows),
        sorted(info.activity_id for info in activities),
    )


async def test_each_outcome_has_its_retention(site: ArchiveSite) -> None:
    shop = site.start()
    site.run("namespace", "create", "--retention=5h", "--retention-completed=1h")
    client = await close(site, "failed", "canceled", "completed", "continued")
    shop.close(shop.start("terminated"))
    late = await client.start_workflow(
        "Idle", id="timed-out", task_queue="idle", run_timeout=timedelta(milliseconds=1)
    )
    with pytest.raises(WorkflowFailureError):
        await late.result()
    site.node.restart()
    assert shop.live() == 7
    site.clock.jump()
    becomes(lambda: stored(shop), (["canceled", "failed", "terminated", "timed-out"], ["failed"]))
    site.clock.jump(4 * HOUR)
    becomes(lambda: stored(shop), ([], []))


async def test_shortening_counts_asks_and_applies_to_closed_runs(site: ArchiveSite) -> None:
    shop = create(site)
    # Each group needs more than one turn of the shard's search.
    await close(site, *["failed"] * 17, *["completed"] * 17, workflow_id="many")
    await close(site, "failed", "completed", "continued")
    site.clock.jump(12 * HOUR)
    await close(site, "completed", workflow_id="recent")
    update = ("namespace", "update", "--retention-completed=11h")
    question = command(site, *update, code=1)
    assert "from 30d to 30d (completed: 11h), and delete 21 closed runs" in question
    assert "delete 40 closed runs" in command(site, *update, "--retention=11h", code=1)
    assert "completed" not in site.run("namespace", "describe")
    with requests.Session() as browser:
        url = f"http://{site.node.http}/ui/shop/settings/change"
        form = dict(re.findall(r'hidden" name="(.*?)" value="(.*?)"', browser.get(url).text))
        page = browser.post(url, form | {"kept": "30 d", "kept_completed": "11 h"})
    assert "21 closed executions" in page.text
    assert shop.live() == 39

    command(site, *update, "--yes")
    site.clock.jump()
    becomes(lambda: stored(shop), (["failed", *["many"] * 17, "recent"], ["failed"]))


def test_off_keeps_runs_that_would_have_expired(site: ArchiveSite) -> None:
    shop = create(site, "--retention-completed=1h")
    shop.echo()
    site.run("namespace", "update", "--retention-completed=off")
    witness = Namespace(shop.addresses).register(None)
    witness.closed(8)
    site.clock.jump()
    becomes(witness.live, 0)
    assert shop.live() == 1


async def test_an_id_is_free_once_its_latest_run_is_deleted(site: ArchiveSite) -> None:
    shop = create(site, "--retention-completed=1h")
    await close(site, "completed", "failed", workflow_id="broken")
    client = await close(site, "failed", "completed", workflow_id="fixed")

    async def start_once(workflow_id: str) -> None:
        policy = WorkflowIDReusePolicy.REJECT_DUPLICATE
        await client.start_workflow("Idle", id=workflow_id, task_queue="q", id_reuse_policy=policy)

    with pytest.raises(WorkflowAlreadyStartedError):
        await start_once("fixed")
    site.clock.jump()
    becomes(lambda: stored(shop), (["broken", "fixed"], []))
    site.back_up()
    verified = run_everspan("backup", "verify", "--from", site.directory / "backup")
    assert "The backup is intact" in verified.stdout, verified
    shop = site.restore()
    client = await Client.connect(site.node.address, namespace="shop")
    with pytest.raises(RPCError, match="not found"):
        await client.get_workflow_handle("fixed").describe()

    # Bulk retries must not repeat the work that the deleted run completed.
    query = "WorkflowId = 'fixed'"
    reset = {"options": {"first_workflow_task": {}}}
    job = {"job_id": "job", "reason": "retry", "reset_operation": reset}
    shop.call("StartBatchOperation", visibility_query=query, **job)
    becomes(lambda: shop.progress("job"), (True, 1, 0, 1))
    site.run("workflow", "retry", "--query", query, "--yes")
    [failed] = shop.call("ListWorkflowExecutions", query=query).executions
    assert shop.history(failed.execution)[-1].HasField("workflow_execution_failed_event_attributes")

    await start_once("fixed")
    with pytest.raises(WorkflowAlreadyStartedError):
        await start_once("broken")


def test_a_reset_run_outlives_its_completed_base(site: ArchiveSite) -> None:
    shop = create(site, "--retention-completed=1h")
    run = shop.echo()
    reset = {"workflow_task_finish_event_id": 4, "request_id": "again"}
    run.run_id = shop.call("ResetWorkflowExecution", workflow_execution=run, **reset).run_id
    history = shop.history(shop.close(run))
    site.clock.jump()
    becomes(shop.live, 1)
    assert shop.history(run) == history


def test_archiving_comes_before_deletion(site: ArchiveSite) -> None:
    shop = create(site, "--retention-completed=1h")
    shop.switch(ON)
    shop.echo()
    shop.await_archived(1)
    away = site.store.rename(site.directory / "away")
    waiting = shop.echo()
    history = shop.history(waiting)
    shop.close(shop.start("terminated"))
    site.clock.jump()
    until(lambda: shop.status()["problem"], "the archive's outage")
    becomes(lambda: stored(shop), ([waiting.workflow_id, "terminated"], []))
    away.rename(site.store)
    shop.await_archived(3)
    becomes(lambda: stored(shop), (["terminated"], []))
    assert shop.history(waiting) == history


async def test_restores_keep_the_setting(site: ArchiveSite) -> None:
    # A restore's temporary node has the real clock, so the runs close in the past.
    site.clock.jump(-site.clock.ahead - 2 * HOUR)
    create(site, "--retention-completed=1h")
    await close(site, "failed", "completed")
    site.back_up()
    site.clock.jump(2 * HOUR)
    shop = site.restore()
    becomes(lambda: stored(shop), (["failed"], ["failed"]))
    restore = ("cluster", "restore", "--from", site.directory / "backup", "--as", "copy", "--json")
    done = run_everspan(*restore, "--namespace", "shop", "--address", site.node.address)
    assert done.returncode == 0, done.stderr
    assert json.loads(done.stdout)["expired_runs"] == 2
    assert stored(Namespace(shop.addresses, "copy")) == (["failed"], ["failed"])
    assert "30d (completed: 1h)" in site.run("namespace", "describe", "-n", "copy")


async def assert_only_broken_is_retried(address: str, namespace: str) -> None:
    retry = ("workflow", "retry", "--query", "ExecutionStatus = 'Failed'", "--yes")
    done = run_everspan(*retry, "--address", address, "--namespace", namespace)
    assert done.returncode == 0, done
    assert stored(Namespace([address], namespace)) == (["broken"] * 3 + ["fixed"], [])
    client = await Client.connect(address, namespace=namespace)
    with pytest.raises(RPCError, match="not found"):
        await client.get_workflow_handle("fixed").describe()


async def test_the_copy_of_a_replaced_run_is_not_retried(site: ArchiveSite) -> None:
    site.clock.jump(-site.clock.ahead - 2 * HOUR)
    shop = create(site, "--retention-completed=1h")
    await close(site, "failed", "completed", workflow_id="fixed")
    await close(site, "failed", "failed", workflow_id="broken")
    site.run("cluster", "backup", "--to", site.directory / "before-expiry")
    site.clock.jump(2 * HOUR)
    becomes(shop.live, 3)
    site.run("cluster", "backup", "--to", site.directory / "after-expiry")

    with process(site.directory) as target:
        to = ("--address", target.address, "--namespace", "shop")
        done = run_everspan("import", "--from", site.node.address, *to)
        assert done.returncode == 0, done
        await assert_only_broken_is_retried(target.address, "shop")
        for name in "before-expiry", "after-expiry":
            done = run_everspan(
                "cluster", "restore", "--from", site.directory / name, "--as", name, *to
            )
            assert done.returncode == 0, done
            await assert_only_broken_is_retried(target.address, name)
