"""`--keep newest`: a new run replaces the earlier runs of its key that have not begun."""

from __future__ import annotations

import asyncio
import pathlib
import uuid
from collections.abc import Iterator
from datetime import datetime, timedelta, timezone

import pytest
from debounced import QUEUE, SCOPE, Debounced
from temporalio.api.taskqueue.v1 import TaskQueue
from temporalio.api.workflowservice import v1 as api
from temporalio.client import (
    Client,
    Schedule,
    ScheduleActionStartWorkflow,
    ScheduleBackfill,
    ScheduleCalendarSpec,
    ScheduleOverlapPolicy,
    SchedulePolicy,
    ScheduleRange,
    ScheduleSpec,
    WithStartWorkflowOperation,
)
from temporalio.common import Priority, RetryPolicy, WorkflowIDConflictPolicy
from temporalio.service import RPCError

from helpers import await_event, described
from permit_holders import HOUR, Holder, begins, has_begun, order, reset
from support.harness import Process, process, run_everspan
from support.polling import eventually
from support.rpcs import register_namespace

pytestmark = pytest.mark.everspan

KEY = Priority(fairness_key="a")


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Process]:
    folder = tmp_path_factory.mktemp("debounce")
    own = process(folder, folder / "data")
    own.environment = {"EVERSPAN_SHARDS_COUNT": "4"}
    with own:
        yield own


async def new_namespace(node: Process) -> Debounced:
    await register_namespace(await Client.connect(node.address), name := uuid.uuid4().hex)
    return Debounced(node, await Client.connect(node.address, namespace=name))


@pytest.fixture
async def app(node: Process) -> Debounced:
    """A new namespace with the limit."""
    app = await new_namespace(node)
    await app.limit()
    return app


async def replace_one(app: Debounced) -> None:
    """Has the gate of key `a` replace a run, and leaves none of the new runs open."""
    older, newer = await app.delay("older"), await app.delay("newer")
    assert await app.successor(older) == "newer"
    await newer.terminate()


async def test_a_burst_runs_only_its_last_start(app: Debounced) -> None:
    others = [await app.delay(f"other-{n}", key) for n, key in enumerate(["b", "", ""])]
    delay = timedelta(seconds=0.5)
    burst = [await app.start(f"sync-{n}", start_delay=delay) for n in range(5)]
    for handle in burst[:-1]:
        assert await app.successor(handle) > handle.id
    async with app.worker():
        await begins(burst[-1])
        for handle in [burst[-1], *others]:
            await app.finish(handle)
    await app.has_keys(0)


async def test_concurrent_starts_leave_the_running_run_and_the_newest(app: Debounced) -> None:
    async with app.worker():
        await begins(running := await app.start("running"))
        burst = await asyncio.gather(*(app.start(f"sync-{n}") for n in range(20)))
        infos = [(await handle.describe()).raw_info for handle in burst]
        newest = max(infos, key=lambda i: (i.start_time.ToNanoseconds(), i.execution.run_id))
        last = burst.pop(infos.index(newest))
        await asyncio.gather(*map(app.successor, burst))
        await app.has_queued(1, 1)
        await app.finish(running)
        await app.finish(last)
    await app.has_keys(0)


async def test_a_run_whose_first_task_failed_has_begun(app: Debounced) -> None:
    service, namespace = app.client.workflow_service, app.client.namespace
    failed = await app.start("failed", task_timeout=timedelta(minutes=2))
    poll = api.PollWorkflowTaskQueueRequest(namespace=namespace, task_queue=TaskQueue(name=QUEUE))
    task = await service.poll_workflow_task_queue(poll)
    # The buffered signal makes the next task a first attempt again.
    await order(failed, "wait")
    await service.respond_workflow_task_failed(
        api.RespondWorkflowTaskFailedRequest(namespace=namespace, task_token=task.task_token)
    )
    await replace_one(app)
    async with app.worker():
        await app.finish(failed)
    await app.has_keys(0)


async def test_only_starts_of_clients_and_their_retries_take_part(app: Debounced) -> None:
    async with app.worker():
        await app.limit("--permits 9")
        await app.finish(closed := await app.start("reset"))
        await begins(parent := await app.start("parent"))
        await begins(retried := await app.start("retry", retry_policy=RetryPolicy(HOUR)))
        await begins(continued := await app.start("continued"))
        await app.limit("--permits 0")
        earlier = await app.delay("earlier")
        await order(parent, "child", "child", None, {})
        await await_event(parent, "CHILD_WORKFLOW_EXECUTION_STARTED")
        for handle, words in [(retried, ["fail"]), (continued, ["move", "no-workers"])]:
            await order(handle, *words)

        async def have_new_runs() -> bool:
            return not await has_begun(retried) and not await has_begun(continued)

        await eventually(have_new_runs)
    await reset(app.client, closed)
    await app.start("cron", cron_schedule="@every 24h")
    await app.delay("later")
    assert await app.successor(earlier) == "later"
    await replace_one(app)
    assert await app.successor(app.client.get_workflow_handle("retry")) == "earlier"
    for name in ["child", "continued", "reset", "cron"]:
        assert (await app.client.get_workflow_handle(name).describe()).close_time is None, name


async def test_an_imported_run_is_not_replaced(
    app: Debounced, node: Process, tmp_path: pathlib.Path
) -> None:
    source, file = await new_namespace(node), tmp_path / "run.json"
    await source.delay("imported")
    await source.run("export", "-w", "imported", file)
    done = run_everspan("import", file, "--to", node.address, "-n", app.client.namespace, "--begin")
    assert done.returncode == 0, done.stderr
    await replace_one(app)
    imported = app.client.get_workflow_handle("imported")
    await order(imported, "wait")
    assert (await imported.describe()).close_time is None


async def test_signal_with_start_and_update_with_start(app: Debounced) -> None:
    """An update that joined an existing run must not start its workflow again."""

    def update(name: str) -> asyncio.Task[str]:
        policy = WorkflowIDConflictPolicy.USE_EXISTING
        start = WithStartWorkflowOperation(
            Holder.run, id=name, task_queue=QUEUE, priority=KEY, id_conflict_policy=policy
        )
        return asyncio.create_task(
            app.client.execute_update_with_start_workflow(
                Holder.greet, start_workflow_operation=start
            )
        )

    await app.limit("--permits 0")
    signaled = await app.start("signaled", start_signal="order", start_signal_args=[["wait"]])
    first = update("first")
    assert await app.successor(signaled) == "first"
    delayed, joined = await app.delay("delayed"), update("delayed")

    async def has_update() -> bool:
        return (await delayed.describe()).raw_description.HasField("pending_workflow_task")

    await eventually(has_update)
    last = update("last")
    for replaced in (first, joined):
        with pytest.raises(RPCError):
            await replaced
    assert await app.successor(delayed) == "last"
    await app.limit("--permits 1")
    async with app.worker():
        assert await last == "hello"


async def test_a_schedule_does_not_pause_for_a_replaced_run(app: Debounced) -> None:
    new_year = datetime(2020, 1, 1, tzinfo=timezone.utc)
    earlier = await app.delay("earlier")
    schedule = await app.client.create_schedule(
        "daily",
        Schedule(
            ScheduleActionStartWorkflow(Holder.run, id="daily", task_queue=QUEUE, priority=KEY),
            ScheduleSpec(calendars=[ScheduleCalendarSpec(year=[ScheduleRange(2020)])]),
            SchedulePolicy(pause_on_failure=True),
        ),
    )
    await schedule.backfill(
        ScheduleBackfill(new_year - HOUR, new_year + HOUR, ScheduleOverlapPolicy.BUFFER_ALL)
    )
    scheduled = await app.successor(earlier)
    await described(schedule, lambda d: bool(d.info.running_actions), "the action runs")
    await app.delay("later")
    assert await app.successor(app.client.get_workflow_handle(scheduled)) == "later"
    after = await described(schedule, lambda d: not d.info.running_actions, "the action ends")
    assert not after.schedule.state.paused


@pytest.mark.parametrize("other", ["rate", "limit"])
async def test_a_run_that_waits_for_something_else_is_replaced(app: Debounced, other: str) -> None:
    async with app.worker():
        if other == "rate":
            await app.limit("--rate 1/1h")
        else:
            await asyncio.to_thread(app.limits.set, 1, workflow_type="Holder")
        await begins(first := await app.start("first", "a" if other == "rate" else "b"))
        if other == "rate":
            await app.finish(first)
        older, newer = await app.start("older"), await app.start("newer")
        assert await app.successor(older) == "newer"
        assert not await has_begun(newer)
        await (app.limit("--rate 2/1h") if other == "rate" else app.finish(first))
        await app.finish(newer)


async def test_the_limit_is_created_changed_and_removed(node: Process) -> None:
    app = await new_namespace(node)
    first, second = await app.start("first"), await app.delay("second")
    with pytest.raises(AssertionError, match="Terminate 1 run that has not begun.*a new limit"):
        await app.limit("--permits 0 --keep newest")
    assert app.limits.all() == []
    await app.limit("--permits 0 --keep newest --yes")
    assert await app.successor(first) == "second"

    await app.limit("--keep all")
    queued = [await app.start(f"queued-{n}") for n in range(2)]
    await app.has_queued(0, 2)
    delayed = await app.delay("delayed")
    with pytest.raises(AssertionError, match="Terminate 3 runs that have not begun"):
        await app.limit("--keep newest")
    assert (await second.describe()).close_time is None
    await app.limit("--keep newest --yes")
    await asyncio.gather(*map(app.successor, [second, *queued]))

    await asyncio.to_thread(app.limits.remove, **SCOPE)
    async with app.worker():
        await app.finish(await app.start("last"))
        await app.finish(delayed)


async def test_a_terminated_successor_leaves_nothing_behind(app: Debounced) -> None:
    await replace_one(app)
    await app.has_keys(0)
    async with app.worker():
        await app.finish(await app.start("next"))


async def test_a_burst_continues_after_kill_9(app: Debounced, node: Process) -> None:
    burst = [await app.delay(f"sync-{n}") for n in range(4)]
    node.kill9()
    node.start()
    last = await app.delay("last")
    await asyncio.gather(*map(app.successor, burst))
    async with app.worker():
        await app.finish(last)
    await app.has_keys(0)
