"""`everspan cluster restore --namespace`: one namespace comes back beside its original."""

from __future__ import annotations

import asyncio
import itertools
import json
import pathlib
import signal
import uuid
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest
from google.protobuf.message_factory import GetMessageClass
from guarded import ADMIN_KEY, metadata
from restorable import QUEUE, WORKFLOWS, Caller, Chatter, Listener, Order, Sleeper, stalls
from restorer import Restorer
from temporalio import activity
from temporalio.api import batch, common, enums, operatorservice, taskqueue, workflowservice
from temporalio.client import (
    Client,
    Schedule,
    ScheduleActionStartWorkflow,
    ScheduleBackfill,
    ScheduleIntervalSpec,
    ScheduleOverlapPolicy,
    SchedulePolicy,
    ScheduleSpec,
    WorkflowExecutionStatus,
    WorkflowUpdateStage,
)
from temporalio.common import (
    ActivityIDReusePolicy,
    Priority,
    RetryPolicy,
    SearchAttributeKey,
    SearchAttributePair,
    TypedSearchAttributes,
)
from temporalio.exceptions import ActivityAlreadyStartedError, ApplicationError
from temporalio.service import RPCError
from temporalio.worker import Worker

from helpers import await_event, working
from permit_holders import CUSTOMER, Gate, Holder, begins, of_customer
from support.concurrency_limits import Limits
from support.harness import process
from support.newer_api import Api
from support.polling import eventually
from support.rpcs import create_worker_endpoint, reset_request, start_request
from surface import admin_methods, request_of

pytestmark = pytest.mark.everspan

api = workflowservice.v1
KEY = ADMIN_KEY
SHOP = SearchAttributeKey.for_keyword("Shop")
RUNNING = "ExecutionStatus = 'Running'"


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Restorer]:
    directory = tmp_path_factory.mktemp("namespace")
    for name in ("scratch", "store"):
        (directory / name).mkdir()
    (directory / "key").write_text(KEY)
    server = process(directory)
    server.environment = {
        "EVERSPAN_AUTH_ADMIN_KEY_FILE": str(directory / "key"),
        "EVERSPAN_BACKUP_TO": str(directory / "store"),
        "EVERSPAN_BACKUP_INTERVAL_MS": "200",
        "EVERSPAN_NAMESPACES_CROSS_COMMANDS": "true",
    }
    with server.killed_afterwards():
        yield Restorer(server, directory)


def worker(client: Client) -> Worker:
    return working(client, QUEUE, WORKFLOWS, [stalls])


async def count(client: Client, query: str = "") -> int:
    return (await client.count_workflows(query)).count


async def has(client: Client, number: int, query: str = "") -> None:
    async def is_reached() -> bool:
        return await count(client, query) == number

    await eventually(is_reached)


async def histories(client: Client) -> dict[str, Any]:
    found = {}
    async for run in client.list_workflows():
        handle = client.get_workflow_handle(run.id, run_id=run.run_id)
        found[run.run_id] = list((await handle.fetch_history()).events)
    return found


async def terminate_all(client: Client) -> None:
    await client.workflow_service.start_batch_operation(
        api.StartBatchOperationRequest(
            namespace=client.namespace,
            visibility_query=RUNNING,
            job_id="wrong",
            reason="a mistake",
            termination_operation=batch.v1.BatchOperationTermination(),
        )
    )
    await has(client, 0, RUNNING)


async def busy_order(client: Client, workflow_id: str, **options: Any) -> list[Any]:
    """Starts an order, and returns its random values once both of its activities stall."""
    order = await client.start_workflow(Order.run, id=workflow_id, task_queue=QUEUE, **options)

    async def is_busy() -> bool:
        pending = (await order.describe()).raw_description.pending_activities
        beating = [a for a in pending if a.heartbeat_details.payloads]
        return len(beating) == 2

    await eventually(is_busy)
    return await order.query(Order.numbers)


async def test_workflows_come_back_after_a_wrong_batch(site: Restorer) -> None:
    orders, other = await site.namespace("orders"), await site.namespace("other")
    await orders.operator_service.add_search_attributes(
        operatorservice.v1.AddSearchAttributesRequest(
            namespace="orders",
            search_attributes={"Shop": enums.v1.IndexedValueType.INDEXED_VALUE_TYPE_KEYWORD},
        )
    )
    await site.run("limits", "set", "--namespace", "orders", "--open", "500")
    await other.start_workflow(Listener.run, [], id="order", task_queue=QUEUE)
    action = ScheduleActionStartWorkflow(Sleeper.run, 0, id="nightly", task_queue=QUEUE)
    spec = ScheduleSpec(intervals=[ScheduleIntervalSpec(timedelta(days=1000))])
    await orders.create_schedule("nightly", Schedule(action, spec))
    async with worker(orders):
        shop = TypedSearchAttributes([SearchAttributePair(SHOP, "north")])
        drawn = await busy_order(orders, "order", search_attributes=shop)
        child = orders.get_workflow_handle(drawn[2])
        await child.signal(Listener.hear, "again")
        await has(orders, 1, "ExecutionStatus = 'ContinuedAsNew'")

        await busy_order(orders, "reset")
        await orders.workflow_service.reset_workflow_execution(
            reset_request("reset", 4, namespace="orders", request_id="reset")
        )
        drawn_after_reset = await eventually(
            lambda: orders.get_workflow_handle("reset").query(Order.numbers)
        )

        for word in ("earlier", "later"):
            reused = await orders.start_workflow(Listener.run, [word], id="done", task_queue=QUEUE)
            await reused.signal(Listener.hear, "end")
            await reused.result()
        waiter = await orders.start_workflow(Listener.run, [], id="update", task_queue=QUEUE)
        accepted = WorkflowUpdateStage.ACCEPTED
        await waiter.start_update(Listener.await_word, "tea", id="tea", wait_for_stage=accepted)
        sleeper = await orders.start_workflow(Sleeper.run, 3, id="timer", task_queue=QUEUE)

        async def has_timer() -> bool:
            return (await sleeper.describe()).history_length >= 5

        await eventually(has_timer)
        backup = await site.backup()
    await terminate_all(orders)
    before = await histories(orders), await histories(other)

    out, errors = await site.run(*site.words(backup, "orders"))
    assert "run again as soon as workers poll" in errors
    assert "PAUSED" in out and f"for: {QUEUE}" in out, out

    restored = await site.client("orders-restored")
    assert await count(restored) == len(before[0])
    assert await count(restored, "Shop = 'north'") == 1
    assert not set(await histories(restored)) & set(before[0]), "run IDs are new"
    described = await restored.workflow_service.describe_namespace(
        api.DescribeNamespaceRequest(namespace="orders-restored")
    )
    assert described.config.workflow_execution_retention_ttl.seconds == 5 * 86_400
    assert described.namespace_info.description == "of a shop"
    assert "500" in (await site.run("limits", "list", "--namespace", "orders-restored"))[0]
    assert (await restored.get_schedule_handle("nightly").describe()).schedule.state.paused
    assert not (await orders.get_schedule_handle("nightly").describe()).schedule.state.paused

    handle = restored.get_workflow_handle
    async with worker(restored), asyncio.timeout(60):
        assert await handle("done").result() == ["later", "end"]
        for workflow_id in ("order", "reset"):
            await handle(workflow_id).signal(Order.go)
        order = await handle("order").result()
        assert order["drawn"] == drawn
        assert order["child"] == ["first", "again", "end"]
        (runs, detail), (fails, _) = order["activities"]
        assert runs >= 2 and fails >= 4 and detail == "halfway"
        assert (await handle("reset").result())["drawn"] == drawn_after_reset
        await handle("update").signal(Listener.hear, "tea")
        assert await handle("update").get_update_handle("tea").result() == "heard tea"
        await handle("timer").result()
    for history in map(str, (await histories(restored)).values()):
        assert '"orders"' not in history and "NON_DETERMINISTIC" not in history
    assert (await histories(orders), await histories(other)) == before

    # A repetition brings nothing back that was deleted since.
    await restored.get_schedule_handle("nightly").delete()
    assert (await site.restore(backup, "orders"))["was_done_before"]
    assert [schedule async for schedule in await restored.list_schedules()] == []


async def test_a_signal_that_waited_for_a_workflow_task_is_kept(site: Restorer) -> None:
    client = await site.namespace("buffered")
    held = await client.start_workflow(
        Listener.run, [], id="held", task_queue=QUEUE, task_timeout=timedelta(minutes=2)
    )
    await client.workflow_service.poll_workflow_task_queue(
        api.PollWorkflowTaskQueueRequest(
            namespace="buffered", task_queue=taskqueue.v1.TaskQueue(name=QUEUE)
        )
    )
    for word in ("one", "two", "end"):
        await held.signal(Listener.hear, word)
    assert len((await held.fetch_history()).events) == 3, "no history has the signals"

    await site.restore(await site.backup(), "buffered")
    restored = await site.client("buffered-restored")
    async with worker(restored), asyncio.timeout(30):
        assert await restored.get_workflow_handle("held").result() == ["one", "two", "end"]


async def test_a_busy_moment_survives_a_killed_command(site: Restorer) -> None:
    client = await site.namespace("busy")
    ids = [f"chatter-{n}" for n in range(8)]
    async with worker(client):
        for workflow_id in ids:
            await client.start_workflow(
                Chatter.run, id=workflow_id, task_queue=QUEUE, task_timeout=timedelta(seconds=2)
            )

        async def has_many() -> bool:
            return await count(client) > 80

        await eventually(has_many)
        # Under this load, a moment has buffered events and messages between shards.
        busy_at = datetime.now(UTC).isoformat()
    store = str(site.dir / "store")
    words = ["cluster", "restore", "--check", "--json", "--from", store, "--at", busy_at]
    at = str(json.loads((await site.run(*words))[0])["moment"])
    restored = await site.client("busy-restored")

    async def has_runs() -> bool:
        names = await client.workflow_service.list_namespaces(api.ListNamespacesRequest())
        is_there = any(n.namespace_info.name == "busy-restored" for n in names.namespaces)
        return (
            is_there and await count(restored, "TemporalNamespaceDivision = 'EverspanImport'") > 0
        )

    async def is_tidy() -> bool:
        return list(site.scratch.iterdir()) == []

    for number in (signal.SIGKILL, signal.SIGINT):
        command = site.spawn(*site.words(store, "busy"), "--at", at)
        await eventually(has_runs if number == signal.SIGKILL else lambda: has_scratch(site))
        command.send_signal(number)
        await asyncio.to_thread(command.communicate, timeout=60)
        assert command.returncode == -number
        await eventually(is_tidy)

    _, errors = await site.run(*site.words(await site.backup(), "busy"), code=1)
    assert "is from another restore" in errors and "finish that restore" in errors
    report = await site.restore(store, "busy", "--at", at)
    assert report["open_workflows"] == report["begun_workflows"] >= len(ids)

    for workflow_id in ids:
        await restored.get_workflow_handle(workflow_id).signal(Chatter.stop)
    async with worker(restored), asyncio.timeout(90):
        for workflow_id in ids:
            assert await restored.get_workflow_handle(workflow_id).result() is True
    await has(restored, 0, "ExecutionStatus != 'Completed'")


async def has_scratch(site: Restorer) -> bool:
    return any(site.scratch.glob("*/admin.key"))


async def test_two_commands_at_once_leave_nothing_out(site: Restorer) -> None:
    client = await site.namespace("twice")
    for number in range(40):
        run = await client.start_workflow("any", id=str(number), task_queue="nobody")
        if number % 4:
            await run.terminate()
    words = site.words(await site.backup(), "twice")
    await asyncio.gather(site.run(*words), site.run(*words))
    restored = await site.client("twice-restored")
    assert (await count(restored), await count(restored, RUNNING)) == (40, 10)


async def test_a_query_brings_whole_families(site: Restorer) -> None:
    client = await site.namespace("some")
    async with worker(client):
        drawn, _ = await asyncio.gather(busy_order(client, "hit"), busy_order(client, "spared"))
        await client.get_workflow_handle(drawn[2]).signal(Listener.hear, "again")
        await has(client, 5)
        backup = await site.backup()

    report = await site.restore(
        backup, "some", "--query", f"WorkflowId = '{drawn[2]}' AND {RUNNING}"
    )
    assert (report["open_workflows"], report["closed_runs"], report["relatives"]) == (2, 1, 1)
    restored = await site.client("some-restored")
    assert {run.id async for run in restored.list_workflows()} == {"hit", drawn[2]}
    await restored.get_workflow_handle("hit").terminate()
    await has(restored, 0, RUNNING)
    original = await client.get_workflow_handle(drawn[2]).describe()
    assert original.status == WorkflowExecutionStatus.RUNNING


async def test_concurrency_limits_come_back_with_their_lines(site: Restorer) -> None:
    client = await site.namespace("limited")
    original, restored = (Limits(site.server.http, n, KEY) for n in ("limited", "limited-restored"))
    original.set(1, workflow_type="any")
    original.set(5, task_queue="nobody")
    original.override("gold", 2, by_fairness_key=True)
    original.call("SetConcurrencyLimit", scope={"workflow_type": "Sync"}, keep_newest=True)
    per_second = {"starts": 5, "period_ms": 1000}
    original.call("SetConcurrencyLimit", scope={"activity_type": "send"}, rate=per_second)
    rate = api.UpdateTaskQueueConfigRequest(namespace="limited", task_queue="nobody")
    rate.task_queue_type = enums.v1.TaskQueueType.TASK_QUEUE_TYPE_ACTIVITY
    rate.update_queue_rate_limit.rate_limit.requests_per_second = 7
    await client.workflow_service.update_task_queue_config(rate)
    for name in "abc":
        await client.start_workflow("any", id=name, task_queue="nobody")

    await site.restore(await site.backup(), "limited")

    def rules(limits: Limits) -> list[Any]:
        fields = ("scope", "places", "overrides", "rate", "keepNewest")
        return [[one.get(field) for field in fields] for one in limits.all()]

    assert rules(restored) == rules(original)
    restored.await_gate(1, 2, workflow_type="any")
    # The queue's concurrency limit came first, and does not keep its rate out.
    request = api.DescribeTaskQueueRequest(
        namespace="limited-restored",
        task_queue={"name": "nobody"},
        task_queue_type=rate.task_queue_type,
        report_config=True,
    )
    config = (await client.workflow_service.describe_task_queue(request)).config
    assert config.queue_rate_limit.rate_limit.requests_per_second == 7


async def test_pauses_and_rules_come_back(site: Restorer) -> None:
    client = await site.namespace("held")
    original, restored = (Limits(site.server.http, n, KEY) for n in ("held", "held-restored"))
    original.call("PauseWork", scope={"workflow_type": "any"}, reason="too much")
    rule = {
        "id": "refunds",
        "activity_start": {"predicate": "ActivityType = 'refund'"},
        "actions": [{"activity_pause": {}}],
    }
    await client.workflow_service.create_workflow_rule(
        api.CreateWorkflowRuleRequest(namespace="held", spec=rule)
    )
    await client.start_workflow("any", id="waits", task_queue="nobody")
    await site.restore(await site.backup(), "held")
    restored.await_gate(0, 1, workflow_type="any")
    request = api.ListWorkflowRulesRequest(namespace="held-restored")
    rules = (await client.workflow_service.list_workflow_rules(request)).rules
    assert [one.spec.id for one in rules] == ["refunds"]


async def test_holders_come_back_before_their_waiters(site: Restorer) -> None:
    client = await site.namespace("mutex")
    original, restored = (Limits(site.server.http, n, KEY) for n in ("mutex", "mutex-restored"))
    original.set(1, by_fairness_key=True)
    keys, names = "abc", ["holder", "first", "second", "third"]

    async def start(key: str, name: str) -> Any:
        options = {"task_queue": QUEUE, "priority": Priority(fairness_key=key)}
        return await client.start_workflow(Listener.run, [], id=f"{key}-{name}", **options)

    async with worker(client):
        for key in keys:
            await (await start(key, names[0])).query("__stack_trace")
    for key in keys:
        for name in names[1:]:
            await start(key, name)

    await site.restore(await site.backup(), "mutex")

    for key in keys:
        gate = restored.await_gate(1, 3, key, by_fairness_key=True)
        line = [member["workflowId"] for member in gate["holders"] + gate["waiters"]]
        assert line == [f"{key}-{name}" for name in names]
    assert [(one["places"], one.get("reason", "")) for one in restored.all()] == [(1, "")]


async def test_limits_hold_wherever_a_restore_is_interrupted(site: Restorer) -> None:
    client = await site.namespace("again")
    keyword = {CUSTOMER.name: enums.v1.IndexedValueType.INDEXED_VALUE_TYPE_KEYWORD}
    await client.operator_service.add_search_attributes(
        operatorservice.v1.AddSearchAttributesRequest(namespace="again", search_attributes=keyword)
    )
    original, restored = (Limits(site.server.http, n, KEY) for n in ("again", "again-restored"))
    by_customer = {"by_attribute": CUSTOMER.name}
    original.set(1, **by_customer)
    original.override("gold", 2, **by_customer)
    original.set(2, workflow_type="Holder")

    async def start(name: str, key: str) -> Any:
        options = {"task_queue": QUEUE, "search_attributes": of_customer(key)}
        return await client.start_workflow(Holder.run, id=name, **options)

    async with working(client, QUEUE, [Holder]):
        await begins(holder := await start("holder", "first"))
        await holder.signal(Holder.order, ["become", "second"])
        await has(client, 1, f"{CUSTOMER.name} = 'second'")
    for name, key in ("waiter", "first"), ("other", "second"):
        await start(name, key)
    backup = await site.backup()

    # Between two limits, before the runs begin, while it counts, and between two limits again.
    setting = "SetConcurrencyLimit"
    for call in (setting, 1), ("UpdateNamespace", 1), (setting, 1), (setting, 2):
        await asyncio.to_thread(site.kill_after, *call, *site.words(backup, "again"))

    async def is_tidy() -> bool:
        return list(site.scratch.iterdir()) == []

    await eventually(is_tidy)
    assert (await site.restore(backup, "again"))["warnings"] == []

    def rules(limits: Limits) -> list[Any]:
        fields = ("scope", "places", "overrides", "reason")
        return [[one.get(field) for field in fields] for one in limits.all()]

    assert rules(restored) == rules(original)
    await Gate(restored, "first", by_customer).has(["holder"], ["waiter"])
    await Gate(restored, "second", by_customer).has(["other"])
    await Gate(restored, "", {"workflow_type": "Holder"}).has(["holder", "other"])


async def test_standalone_activities_go_on_where_they_were(site: Restorer) -> None:
    client, hour = await site.namespace("alone"), timedelta(hours=1)
    restored = await site.client("alone-restored")
    old, new = (Api(site.server.address, name, KEY) for name in ("alone", "alone-restored"))
    ran: list[Any] = []

    @activity.defn
    async def shout(word: str) -> str:
        ran.append((word, activity.info().attempt, *activity.info().heartbeat_details))
        return word.upper()

    async def start(name: str, queue: str = QUEUE, on: Client = client, **more: Any) -> None:
        more |= {"id": name, "task_queue": queue, "schedule_to_close_timeout": hour}
        await on.start_activity(shout, name, **more)

    async def attempt(name: str, queue: str = QUEUE, **options: Any) -> Any:
        await start(name, queue, **options)
        taken = client.get_async_activity_handle(task_token=old.poll("Activity", queue).task_token)
        await taken.heartbeat("halfway")
        return taken

    def described(of: Api, name: str) -> Any:
        parts = ("input", "outcome", "heartbeat_details", "last_failure")
        flags = {f"include_{part}": True for part in parts}
        found = of.call("DescribeActivityExecution", activity_id=name, **flags)
        for field in ("run_id", "state_transition_count"):
            found.info.ClearField(field)
        return found.info, found.input, found.outcome

    async def result(name: str) -> Any:
        return await restored.get_activity_handle(name).result()

    for outcome in ("earlier", "latest"):
        await (await attempt("done")).complete(outcome)
    await start("paused")
    old.call("PauseActivityExecution", activity_id="paused")
    await attempt("canceled")
    await client.get_activity_handle("canceled").cancel()
    for name, wait in ("resting", hour / 2), ("retried", timedelta(milliseconds=1)):
        await (await attempt(name, retry_policy=RetryPolicy(wait))).fail(ApplicationError("no"))
    Limits(site.server.http, "alone", KEY).set(1, task_queue="line")
    await attempt("holder", "line")
    for name in ("first", "second"):
        await start(name, "line")
    for name in ("delayed", "taken"):
        await start(name, start_delay=hour)
    words = site.words(await site.backup(), "alone")

    free, limited = (working(restored, queue, [], [shout]) for queue in (QUEUE, "line"))
    # The first call checks the role. The seventh copies "retried".
    await asyncio.to_thread(site.kill_after, "ImportRun", 7, *words)
    await start("taken", "nobody", restored)
    async with free, limited, asyncio.timeout(60):
        assert await result("retried") == "RETRIED"
        report = json.loads((await site.run(*words, "--json", code=1))[0])
        for name in ("done", "paused", "canceled", "resting", "holder", "delayed"):
            assert described(new, name) == described(old, name)
        Limits(site.server.http, "alone-restored", KEY).await_gate(1, 2, task_queue="line")
        new.call("RespondActivityTaskCompletedById", activity_id="holder")
        assert await result("second") == "SECOND"
        assert ran == [("retried", 2, "halfway"), ("first", 1), ("second", 1)]
        new.call("UnpauseActivityExecution", activity_id="paused")
        assert (await result("paused"), await result("done")) == ("PAUSED", "latest")
    counts = ("standalone_activities", "closed_standalone_runs", "started_activities")
    assert [report[name] for name in counts] == [8, 2, 2]
    assert report["task_queues"] == ["line", QUEUE]
    assert [item["id"] for item in report["left_out"]] == ["taken"]
    assert new.call("CountActivityExecutions").count == 11
    with pytest.raises(ActivityAlreadyStartedError):
        await start("done", on=restored, id_reuse_policy=ActivityIDReusePolicy.REJECT_DUPLICATE)


async def test_a_standalone_copy_is_checked_and_its_attempt_times_out(site: Restorer) -> None:
    for name in ("rows", "rows-copy"):
        await site.namespace(name)
    old, new = (Api(site.server.address, name, KEY) for name in ("rows", "rows-copy"))
    methods = admin_methods(old.channel)

    def admin(rpc: str, **fields: Any) -> Any:
        named = {"namespace": "rows-copy", "workflow_id": "temporal-sys-activity:a"}
        request = request_of(methods[rpc], named | {"run_id": str(uuid.uuid4())} | fields)
        send = old.channel.unary_unary(f"/everspan.admin.v1.Admin/{rpc}")
        return send.future(request.SerializeToString(), 30, metadata(KEY))

    soon = {"nanos": 300_000_000}
    run = old.start_activity("a", heartbeat_timeout=soon, retry_policy={"initial_interval": soon})
    old.poll("Activity", "a")
    raw = admin("ExportStandalone", namespace="rows", run_id=run.run_id).result()
    assert admin("ExportStandalone", run_id=run.run_id).code().name == "NOT_FOUND"
    found = GetMessageClass(methods["ExportStandalone"].output_type).FromString(raw)
    whole = {"rows": found.rows, "history": found.history}
    for fault in {"rows": []}, {"rows": found.rows[:1]}, {"history": b""}, {"history": b"?"}:
        assert admin("ImportRun", standalone=whole | fault).code().name == "INVALID_ARGUMENT"
    assert admin("ImportRun", standalone=whole, workflow_id="b").code().name == "INVALID_ARGUMENT"
    assert admin("ImportRun", standalone=whole, run_id=run.run_id).code().name == "ALREADY_EXISTS"
    admin("ImportRun", standalone=whole).result()
    assert new.poll("Activity", "a").attempt == 2


async def test_buffered_actions_run_although_the_schedule_is_paused(site: Restorer) -> None:
    client = await site.namespace("owing")
    action = ScheduleActionStartWorkflow(Sleeper.run, 0, id="tick", task_queue=QUEUE)
    spec = ScheduleSpec(intervals=[ScheduleIntervalSpec(timedelta(seconds=1))])
    policy = SchedulePolicy(overlap=ScheduleOverlapPolicy.BUFFER_ONE)
    original = await client.create_schedule("tick", Schedule(action, spec, policy))

    async def has_buffer() -> int:
        return (await original.describe()).raw_description.info.buffer_size

    await eventually(has_buffer)
    report = await site.restore(await site.backup(), "owing")
    await original.delete()
    assert "1 buffered actions" in report["warnings"][0]["reason"]
    restored = await site.client("owing-restored")
    assert await count(restored) == 1
    async with worker(restored):
        await has(restored, 2, "ExecutionStatus = 'Completed'")
    assert (await restored.get_schedule_handle("tick").describe()).schedule.state.paused


async def test_backfills_and_starts_under_way_go_on_without_a_gap(site: Restorer) -> None:
    client = await site.namespace("starting")
    first, day = datetime(1990, 1, 1, tzinfo=UTC), timedelta(days=1)
    spec = ScheduleSpec(intervals=[ScheduleIntervalSpec(day)], end_at=first + 10_000 * day)
    backfill = ScheduleBackfill(first, first + 10_000 * day, ScheduleOverlapPolicy.BUFFER_ALL)
    schedules = "abcdef"
    # Each workflow ends at once, so most moments have starts and their reports between shards.
    for name in schedules:
        action = ScheduleActionStartWorkflow(
            name, id=name, task_queue="nobody", execution_timeout=timedelta(milliseconds=1)
        )
        await client.create_schedule(name, Schedule(action, spec), backfill=[backfill])
    backup = await site.backup()
    for name in schedules:
        await client.get_schedule_handle(name).delete()

    await site.restore(backup, "starting")
    restored = await site.client("starting-restored")

    async def goes_on(name: str) -> None:
        query = f"WorkflowType = '{name}'"
        wanted = await count(restored, query) + 3

        async def has_more() -> bool:
            return await count(restored, query) > wanted

        await eventually(has_more)
        await restored.get_schedule_handle(name).delete()
        runs = sorted([run async for run in restored.list_workflows(query)], key=lambda run: run.id)
        days = [f"{name}-{first + n * day:%Y-%m-%d}T00:00:00Z" for n in range(wanted)]
        assert [run.id for run in runs[:wanted]] == days
        assert all(a.close_time <= b.start_time for a, b in itertools.pairwise(runs[:wanted]))

    await asyncio.gather(*map(goes_on, schedules))


async def test_what_stays_behind_is_named(site: Restorer) -> None:
    client = await site.namespace("linked")
    await create_worker_endpoint(client, "billing", "nobody", namespace="linked")
    queue = taskqueue.v1.TaskQueue(name="nobody")
    old, new = (Api(site.server.address, name, KEY) for name in ("linked", "linked-restored"))
    operation = {"endpoint": "billing", "service": "bank", "operation": "pay"}
    old.call("StartNexusOperationExecution", operation_id="closed", **operation)
    token = old.poll("Nexus", "nobody").task_token
    done = {"start_operation": {"sync_success": {"payload": {"data": b"paid"}}}}
    old.call("RespondNexusTaskCompleted", task_token=token, response=done)
    old.call("StartNexusOperationExecution", operation_id="open", **operation)
    callback = common.v1.Callback(nexus=common.v1.Callback.Nexus(url="temporal://system"))
    await client.workflow_service.start_workflow_execution(
        api.StartWorkflowExecutionRequest(
            namespace="linked",
            workflow_id="handler",
            workflow_type=common.v1.WorkflowType(name="any"),
            task_queue=queue,
            request_id="handler",
            completion_callbacks=[callback],
        )
    )
    async with worker(client):
        caller = await client.start_workflow(Caller.run, "billing", id="caller", task_queue=QUEUE)

        async def calls() -> Any:
            return (await caller.describe()).raw_description.pending_nexus_operations

        await eventually(calls)

    report = await site.restore(await site.backup(), "linked", code=1)
    left_out, warnings = (
        {(i["kind"], i["id"]) for i in report[k]} for k in ("left_out", "warnings")
    )
    assert left_out == {("workflow", "caller"), ("Nexus operation", "open")}
    assert new.call("PollNexusOperationExecution", operation_id="closed").result.data == b"paid"
    assert warnings == {("workflow", "handler"), ("Nexus endpoint", "billing")}
    restored = await site.client("linked-restored")
    assert not (await restored.get_workflow_handle("handler").describe()).raw_description.callbacks
    with pytest.raises(RPCError, match="does not run"):
        await restored.get_workflow_handle("caller").cancel()
    copies = restored.list_workflows("EverspanRunMode = 'InactiveCopy'")
    assert [run.id async for run in copies] == ["caller"]

    # Nothing may let an inactive copy run.
    report = await site.restore(await site.backup(), "linked-restored", code=1)
    (item,) = report["left_out"]
    assert item["id"] == "caller" and "read-only import" in item["reason"]


async def test_nothing_begins_until_all_open_workflows_are_copied(
    site: Restorer, tmp_path: pathlib.Path
) -> None:
    client = await site.namespace("long")
    await client.start_workflow(Listener.run, [], id="short", task_queue=QUEUE)
    long = await client.start_workflow(Listener.run, [], id="long", task_queue=QUEUE)
    for _ in range(5):
        await long.signal(Listener.hear, "x" * 300_000)
    backup = await site.backup()

    strict = Restorer(process(tmp_path, tmp_path / "data"), site.dir)
    strict.server.environment = {
        "EVERSPAN_LIMITS_HISTORY_BYTES_MAX": str(1 << 20),
        "EVERSPAN_LIMITS_HISTORY_BYTES_WARN": str(1 << 20),
    }
    with strict.server.killed_afterwards():
        report = await strict.restore(backup, "long", code=1)
        assert (report["stage"], report["begun_workflows"]) == ("copying", 0)
        (item,) = report["left_out"]
        assert item["id"] == "long" and "limits.history_bytes_max" in item["reason"]
        assert await count(await strict.client("long-restored")) == 0

        strict.server.environment = {}
        strict.server.restart()
        assert (await strict.restore(backup, "long"))["begun_workflows"] == 2


async def test_mistakes_change_nothing(site: Restorer) -> None:
    client = await site.namespace("wrong")
    await client.start_workflow(Listener.run, [], id="one", task_queue=QUEUE)
    backup = await site.backup()
    words = site.words(backup, "wrong")
    made, _ = await site.run("keys", "create", "--namespace", "wrong", "--role", "admin", "--json")

    async def names() -> set[str]:
        found = await client.workflow_service.list_namespaces(api.ListNamespacesRequest())
        return {namespace.namespace_info.name for namespace in found.namespaces}

    before = await names()
    elsewhere = [str(site.dir / "missing") if word == str(site.scratch) else word for word in words]
    for command, code, message in [
        (site.words(backup, "wrong", "wrong"), 1, "exists already"),
        (site.words(backup, "missing"), 1, 'has no namespace "missing"'),
        (site.words(str(site.dir / "missing"), "wrong"), 1, "missing"),
        (site.words(backup, "wrong", "x" * 2000), 1, "amespace"),
        ([*words, "--query", "Nonsense ="], 1, "--query: "),
        ([*words, "--query", "WorkflowId = 'two'"], 1, "matches no workflow"),
        ([*words, "--query", " "], 2, "it is empty"),
        ([*words, "--check"], 2, "cannot be used with"),
        (words[:-2], 2, "--as"),
        (elsewhere, 1, "set --scratch-dir"),
    ]:
        assert message in (await site.run(*command, code=code))[1], command
    _, errors = await site.run(*words, code=1, key=json.loads(made)["key"])
    assert "Open workflows run again" not in errors, "the role is checked first"
    assert await names() == before
    assert list(site.scratch.iterdir()) == []


async def test_a_closed_run_remembers_the_request_that_started_it(site: Restorer) -> None:
    client = await site.namespace("repeated")
    request = start_request(
        "once", "Once", "nobody", namespace="repeated", request_id="the-request"
    )
    await client.workflow_service.start_workflow_execution(request)
    await client.get_workflow_handle("once").terminate()
    await site.restore(await site.backup(), "repeated")
    request.namespace = "repeated-restored"
    await client.workflow_service.start_workflow_execution(request)
    copy = await site.client(request.namespace)
    assert (await count(copy), await count(copy, RUNNING)) == (1, 0)


async def test_a_reset_acts_once_across_a_restore(site: Restorer) -> None:
    client = await site.namespace("reset")
    order = await client.start_workflow("Idle", id="order", task_queue="nobody")
    await order.signal("hear")
    resets = [reset_request("order", 3, namespace="reset") for _ in range(2)]
    for reset in resets:
        await client.workflow_service.reset_workflow_execution(reset)
    await site.restore(await site.backup(), "reset")
    copy = (await site.client("reset-restored")).get_workflow_handle("order")
    before = (await copy.describe()).run_id
    for reset in resets:
        reset.namespace = "reset-restored"
        await client.workflow_service.reset_workflow_execution(reset)
    assert (await copy.describe()).run_id == before


async def test_a_request_to_another_namespace_fails_in_the_copy(site: Restorer) -> None:
    client, _ = await site.namespace("caller"), await site.namespace("bank")
    await client.start_workflow("Idle", id="other", task_queue="nobody")
    await client.start_workflow("Idle", id="order", task_queue=QUEUE)
    old = Api(site.server.address, "caller", KEY)
    to = {"namespace": "bank", "execution": {"workflow_id": "other"}, "signal_name": "hear"}
    command = {
        "command_type": "COMMAND_TYPE_SIGNAL_EXTERNAL_WORKFLOW_EXECUTION",
        "signal_external_workflow_execution_command_attributes": to,
    }
    token = old.poll("Workflow", QUEUE).task_token
    done = {"task_token": token, "commands": [command], "force_create_new_workflow_task": True}
    old.call("RespondWorkflowTaskCompleted", **done, return_new_workflow_task=True)
    await client.get_workflow_handle("order").terminate()
    await site.restore(await site.backup(), "caller")
    copy = await site.client("caller-restored")
    # A reset that repeats no later event drops the answer.
    reset = reset_request("order", 8, namespace=copy.namespace)
    reset.reset_reapply_exclude_types.extend([1, 2, 3, 4])
    await copy.workflow_service.reset_workflow_execution(reset)
    order = copy.get_workflow_handle("order")
    await await_event(order, "SIGNAL_EXTERNAL_WORKFLOW_EXECUTION_FAILED")
    assert "NAMESPACE_NOT_FOUND" in (await order.fetch_history()).to_json()
    assert (await copy.get_workflow_handle("other").describe()).history_length == 2


@pytest.mark.parametrize("has_arrived", [False, True], ids=["never-arrived", "deleted"])
async def test_a_standalone_copy_is_neither_repeated_nor_dropped(
    site: Restorer, has_arrived: bool
) -> None:
    client = await site.namespace(f"gone-{has_arrived}")
    options = {"task_queue": QUEUE, "start_to_close_timeout": timedelta(hours=1)}
    for name in ("recorded", "uncertain", "later"):
        await client.start_activity(stalls, "runs", id=name, **options)
    words = site.words(await site.backup(), client.namespace)
    await asyncio.to_thread(site.kill_after, "ImportRun", 1 + has_arrived, *words)
    copy = await site.client(f"{client.namespace}-restored")
    new = Api(site.server.address, copy.namespace, KEY)
    if has_arrived:
        new.call("DeleteActivityExecution", activity_id="uncertain")
        # The warning must outlast a second interruption.
        await asyncio.to_thread(site.kill_after, "ImportRun", 2, *words)
    else:
        await asyncio.to_thread(site.kill_after, "UpdateNamespace", 2, *words)
    new.call("DeleteActivityExecution", activity_id="recorded")
    report = json.loads((await site.run(*words, "--json", code=1))[0])
    assert [item["id"] for item in report["left_out"]] == ["recorded"]
    assert [item["id"] for item in report["warnings"] if item["kind"] == "activity"] == [
        "uncertain"
    ]
    async with worker(copy), asyncio.timeout(30):
        assert await copy.get_activity_handle("later").result() == [1]
        assert "STATE_PAUSED" in str(new.call("DescribeActivityExecution", activity_id="uncertain"))
        new.call("UnpauseActivityExecution", activity_id="uncertain")
        assert await copy.get_activity_handle("uncertain").result() == [1]
    assert new.call("CountActivityExecutions").count == 2


@pytest.mark.parametrize("has_begun", [False, True], ids=["staged", "begun"])
async def test_a_resumed_restore_removes_erased_runs(site: Restorer, has_begun: bool) -> None:
    client = await site.namespace(f"erasing-{has_begun}")
    await client.start_workflow("Idle", id="kept", task_queue="kept")
    options = {"task_queue": "secret", "start_to_close_timeout": timedelta(hours=1)}
    for name in ("open", "closed"):
        run = await client.start_workflow("Idle", id=name, task_queue="secret")
        alone = await client.start_activity("charge", id=name, **options)
    await run.terminate()
    await alone.terminate()
    words = site.words(await site.backup(), client.namespace)
    await asyncio.to_thread(site.kill_after, "UpdateNamespace", 3 if has_begun else 1, *words)
    copy = await site.client(f"{client.namespace}-restored")
    every = "(TemporalNamespaceDivision IS NULL OR TemporalNamespaceDivision IS NOT NULL)"
    assert (await count(copy, every), await count(copy, RUNNING)) == (4 + has_begun, 2 * has_begun)
    secret = f"TaskQueue = 'secret' AND {every}"
    await site.erase(client.namespace, secret)
    report = json.loads((await site.run(*words, "--json"))[0])
    assert [report[n] for n in ("erased_runs", "open_workflows", "begun_workflows")] == [4, 1, 1]
    assert [run.id async for run in copy.list_workflows(every)] == ["kept"]


async def test_a_schedule_and_a_child_show_an_erasure(site: Restorer) -> None:
    client = await site.namespace("bereft")
    action = ScheduleActionStartWorkflow(Order.run, id="order", task_queue=QUEUE)
    schedule = Schedule(action, ScheduleSpec())
    schedule.state.note = "mine"
    original = await client.create_schedule("orders", schedule, trigger_immediately=True)

    async def has_acted() -> int:
        return len((await original.describe()).info.recent_actions)

    async with working(client, QUEUE, WORKFLOWS):
        await has(client, 2)
    await eventually(has_acted)
    backup = await site.backup()
    await site.erase("bereft", "WorkflowType = 'Order'")
    report = await site.restore(backup, "bereft")
    copy = await site.client("bereft-restored")
    (child,) = [run.id async for run in copy.list_workflows()]
    assert [item["id"] for item in report["warnings"] if "erased" in item["reason"]] == [child]
    shown = (await copy.get_schedule_handle("orders").describe()).raw_description
    assert shown.info.recent_actions[0].start_workflow_status == WorkflowExecutionStatus.TERMINATED
    assert shown.schedule.state.notes.endswith("mine")


async def test_a_soft_deleted_namespace_comes_back_with_its_priorities(site: Restorer) -> None:
    await site.namespace("regretted")
    old = Api(site.server.address, "regretted", KEY)
    for _ in range(2):
        old.start("closed", priority={"priority_key": 2, "fairness_key": "gold"})
        old.respond(old.poll("Workflow", "closed"), complete_workflow_execution={})
    old.start("open", priority={"fairness_key": "gold"})

    def transitions(of: Api) -> list[int]:
        runs = of.call("ListWorkflowExecutions", query="TemporalPriorityKey = 2").executions
        return [run.state_transition_count for run in runs]

    before = transitions(old)
    assert len(before) == 2 and all(before)
    old.call("SoftDeleteNamespace")
    assert "SoftDeleted" in old.refusal("ListWorkflowExecutions")
    backup = await site.backup()
    old.call("DeleteNamespace")
    report = await site.restore(backup, "regretted")
    assert (report["open_workflows"], report["closed_runs"]) == (1, 2)
    new = Api(site.server.address, "regretted-restored", KEY)
    assert new.call("CountWorkflowExecutions", query="TemporalFairnessKey = 'gold'").count == 3
    assert transitions(new) == before
    assert new.poll("Workflow", "open").task_token
