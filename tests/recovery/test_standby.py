"""A standby follows its primary, and takes over: planned, or after the primary is gone."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import json
import pathlib
import shutil
import signal
import time
from collections.abc import Iterator
from datetime import timedelta

import grpc
import pytest
from temporalio.api.common.v1 import WorkflowExecution
from temporalio.api.enums.v1 import HistoryEventFilterType
from temporalio.api.workflowservice.v1 import (
    DeleteWorkflowExecutionRequest,
    GetWorkflowExecutionHistoryRequest,
    SignalWorkflowExecutionRequest,
)
from temporalio.api.workflowservice.v1.service_pb2_grpc import WorkflowServiceStub
from temporalio.client import Client, WorkflowExecutionStatus
from temporalio.worker import Worker

from helpers import working
from sites import (
    QUEUE,
    Collector,
    Doubler,
    Site,
    Sites,
    await_listed,
    balancer,
    begin,
    double,
    is_primary,
    listed,
    newest,
    primary_with_standbys,
    switch_over_to_stopped,
)
from support import stores
from support.concurrency_limits import Limits
from support.polling import eventually, until
from support.rpcs import register_namespace

pytestmark = pytest.mark.everspan


def worker(client: Client) -> Worker:
    return working(client, QUEUE, [Collector, Doubler], [double])


def refusal(site: Site, workflow_id: str) -> grpc.RpcError:
    """The error of a signal, without the SDK's retries."""
    request = SignalWorkflowExecutionRequest(
        namespace="default",
        workflow_execution=WorkflowExecution(workflow_id=workflow_id),
        signal_name="add",
    )
    with grpc.insecure_channel(site.address) as channel, pytest.raises(grpc.RpcError) as refused:
        WorkflowServiceStub(channel).SignalWorkflowExecution(request, timeout=10)
    assert refused.value.code() == grpc.StatusCode.UNAVAILABLE
    return refused.value


def lag(site: Site) -> float:
    lines = site.members[0].metrics().splitlines()
    return next(float(x.split()[1]) for x in lines if x.startswith("everspan_standby_lag_seconds "))


async def test_switch_over_and_back_under_load(sites: Sites) -> None:
    east = sites.site("east", 2, EVERSPAN_BACKUP_TO=str(sites.store))
    west = sites.site("west", 4, count=3, EVERSPAN_STANDBY_OF=str(sites.store))
    east.start()
    east.await_status(lambda status: status["state"] == "working")
    assert "no standby follows" in east.refuses("cluster", "switch-over")
    west.start()
    collectors = [f"collector-{n}" for n in range(4)]
    await begin(east, *collectors)
    await await_listed(west, set(collectors))
    assert east.address in refusal(west, collectors[0]).details()
    assert f"--address {east.address}" in west.refuses("cluster", "switch-over")
    assert "no standby north" in east.refuses("cluster", "switch-over", "--to", "north")
    assert "only a fenced cluster" in west.refuses("cluster", "unshipped")
    east.await_status(
        lambda s: [(x["name"], x["manifest"] > 0) for x in s["standbys"]] == [("west", True)]
    )
    assert "behind the backup storage (reported" in east.command("backup", "status").stdout
    assert east.address in west.command("backup", "status").stdout

    sent: dict[str, list[int]] = {collector: [] for collector in collectors}
    started: list[int] = []
    waits: list[float] = []
    stops = False

    async def load(client: Client, collector: str, numbers: Iterator[int]) -> None:
        while not stops:
            number, began = next(numbers), time.monotonic()
            await client.get_workflow_handle(collector).signal(Collector.add, number)
            sent[collector].append(number)
            waits.append(time.monotonic() - began)
            began = time.monotonic()
            await client.start_workflow(
                Doubler.run,
                number,
                id=f"doubler-{number}",
                task_queue=QUEUE,
                task_timeout=timedelta(seconds=3),
            )
            started.append(number)
            waits.append(time.monotonic() - began)
            await asyncio.sleep(0.1)

    async def makes_progress() -> None:
        count = len(started)

        async def has_more() -> bool:
            for task in loads:
                assert not task.done(), task.exception()
            return len(started) > count + 3 * len(collectors)

        await eventually(has_more)

    async with balancer(east, west) as address:
        client, numbers = await Client.connect(address), itertools.count()
        async with worker(client):
            loads = [asyncio.create_task(load(client, c, numbers)) for c in collectors]
            await makes_progress()
            assert "switch-over" in await asyncio.to_thread(west.refuses, "cluster", "promote")
            for old, new in ((east, west), (west, east)):
                done = await asyncio.to_thread(old.does, "cluster", "switch-over")
                assert done["primary_address"] in [member.address for member in new.members]
                await makes_progress()
                assert not any(map(is_primary, old.members))
                assert all(map(is_primary, new.members))
                print(done)
            stops = True
            await asyncio.gather(*loads)
            for collector, numbers_sent in sent.items():
                handle = client.get_workflow_handle(collector)
                await handle.signal(Collector.add, -1)
                assert await handle.result() == numbers_sent
            for number in started:
                assert await client.get_workflow_handle(f"doubler-{number}").result() == 2 * number
    print(f"{len(waits)} calls, the longest took {max(waits):.1f} s")
    assert max(waits) < 10
    await await_listed(west, {*collectors, *(f"doubler-{number}" for number in started)})
    # Neither side needed the bases again.
    logs = "".join(member.log.read_text() for member in [*east.members, *west.members])
    assert "copying new snapshots" not in logs


async def test_a_switch_over_is_undone_without_the_standby(sites: Sites) -> None:
    east = sites.site("east", 2, EVERSPAN_BACKUP_TO=str(sites.store))
    west = sites.site("west", 1, EVERSPAN_STANDBY_OF=str(sites.store))
    east.start()
    west.start()
    await begin(east, "before")
    await await_listed(west, {"before"})
    east.await_status(lambda s: [x["lag_seconds"] for x in s["standbys"]] == [0])
    command = await switch_over_to_stopped(sites.store, east, west, "1")
    await asyncio.to_thread(
        until, lambda: command.done() or not is_primary(east.members[0]), east.members[0].tail
    )
    if not command.done():
        # A call waits for the outcome. On a slow machine it may even come after that.
        with contextlib.suppress(pytest.fail.Exception):
            assert "role has changed" in refusal(east, "before").details()
    assert "is the primary again" in await command
    await begin(east, "after")
    west.members[0].send(signal.SIGCONT)
    await await_listed(west, {"before", "after"})
    assert (east.status()["role"], west.status()["role"]) == ("primary", "standby")

    # The stored roles outlive the settings, which stay as they were.
    east.does("cluster", "switch-over")
    for site in (east, west):
        site.kill()
        site.start()
    await begin(west, "restarted")
    await await_listed(east, {"before", "after", "restarted"})


@pytest.mark.parametrize("keeps_log", [True, False])
@pytest.mark.alone
async def test_promote_fences_the_old_primary(
    sites: Sites, bucket: stores.Bucket, store_proxy: stores.StoreProxy, keeps_log: bool
) -> None:
    east = sites.site("east", 3, EVERSPAN_BACKUP_TO=bucket.url, **store_proxy.bucket.environment)
    west = sites.site("west", 2, EVERSPAN_STANDBY_OF=bucket.url, **bucket.environment)
    east.start()
    west.start()
    shipped = {"untouched", "signalled", "deleted"}
    await begin(east, *shipped)
    old = await Client.connect(east.address)
    await old.get_workflow_handle("deleted").terminate()
    # A run that starts while the last restore point is being taken counts as new.
    await await_listed(west, shipped)
    await begin(east, "last")
    shipped.add("last")
    await await_listed(west, shipped)

    store_proxy.fail(503, "ServiceUnavailable")
    await old.get_workflow_handle("signalled").signal(Collector.add, 1)
    await old.workflow_service.delete_workflow_execution(
        DeleteWorkflowExecutionRequest(
            namespace="default", workflow_execution=WorkflowExecution(workflow_id="deleted")
        )
    )
    await await_listed(east, shipped - {"deleted"})
    if not keeps_log:
        # Without a store, a node keeps no log for it.
        settings = east.members[0].environment
        east.members[0].stop()
        east.members[0].environment = {k: v for k, v in settings.items() if "BACKUP" not in k}
        east.start()
        east.members[0].stop()
        east.start()
        east.members[0].environment = settings
        old = await Client.connect(east.address)
    times_out = time.monotonic() + 1.5
    lost = await old.start_workflow(
        Collector.run, id="lost\x1b[2J", task_queue=QUEUE, run_timeout=timedelta(seconds=1.5)
    )
    east.kill()

    began = time.monotonic()
    done = west.does("cluster", "promote", "--accept-loss")
    assert (done["epoch"], done["old_primary_address"]) == (2, east.members[0].address)
    new = await Client.connect(west.address)
    async with worker(new):
        assert await new.execute_workflow(Doubler.run, 21, id="after", task_queue=QUEUE) == 42
        assert time.monotonic() - began < 30
        await new.get_workflow_handle("signalled").signal(Collector.add, -1)
        assert await new.get_workflow_handle("signalled").result() == []
    assert west.does("cluster", "promote")["was_primary"]

    store_proxy.heal()
    await asyncio.sleep(times_out - time.monotonic())
    east.start()
    assert east.status()["role"] == "fenced"
    assert west.address in refusal(east, "untouched").details()
    listed = east.command("cluster", "unshipped", "--json")
    assert listed.returncode == 0, listed.stderr
    unshipped = json.loads(listed.stdout)
    found = {(x["namespace"], x["id"], x["change"]) for x in unshipped["executions"]}
    expected = {("default", lost.id, "new"), ("default", "signalled", "changed")}
    assert found == expected | {("default", "deleted", "deleted")}
    assert unshipped["is_complete"], unshipped
    assert lost.result_run_id in [x["run_id"] for x in unshipped["executions"]]
    text = east.command("cluster", "unshipped").stdout
    assert "\x1b" not in text
    assert "not complete" not in text
    # Its timeout is overdue, and has not fired.
    described = await (await Client.connect(east.address)).get_workflow_handle(lost.id).describe()
    assert described.status == WorkflowExecutionStatus.RUNNING
    assert "permanently fenced" in east.refuses("cluster", "promote", "--without-fencing")
    if not keeps_log:
        return

    # It stays fenced without the store.
    store_proxy.fail(503, "ServiceUnavailable")
    east.kill()
    east.start()
    assert west.address in refusal(east, "untouched").details()

    west.members[0].stop()
    north = sites.site("north", 4)
    north.start()
    with pytest.MonkeyPatch.context() as patch:
        for name, value in bucket.environment.items():
            patch.setenv(name, value)
        north.does("cluster", "restore", "--from", bucket.url)
    await await_listed(north, shipped | {"after"})


async def test_a_living_primary_is_fenced_too(sites: Sites) -> None:
    east = sites.site("east", 2, EVERSPAN_BACKUP_TO=str(sites.store))
    west = sites.site("west", 2, EVERSPAN_STANDBY_OF=str(sites.store))
    east.start()
    west.start()
    west.await_following()
    acknowledged: set[str] = set()

    async def load() -> None:
        client = await Client.connect(east.address)
        for number in itertools.count():
            await client.start_workflow(Collector.run, id=str(number), task_queue=QUEUE)
            acknowledged.add(str(number))
            await asyncio.sleep(0.02)

    loading = asyncio.create_task(load())
    done = await asyncio.to_thread(west.does, "cluster", "promote", "--accept-loss")
    await asyncio.to_thread(east.await_role, "fenced")
    loading.cancel()
    unshipped = json.loads(east.command("cluster", "unshipped", "--json").stdout)
    lost, kept = {x["id"] for x in unshipped["executions"]}, await listed(west)
    assert unshipped["is_complete"], (unshipped, done)
    assert kept is not None
    assert acknowledged <= lost | kept
    assert not lost & kept


async def test_a_promotion_keeps_rates_debounce_and_retention(sites: Sites) -> None:
    east, west = await primary_with_standbys(sites, "west")
    primary, standby = (Limits(site.members[0].http) for site in (east, west))
    east.does("namespace", "update", "default", "--retention-completed=2h", "--yes")
    for flags in (
        "--activity-type send --rate 5/1s --permits 3",
        "--workflow-type Doubler --rate 1/1h --keep newest",
    ):
        east.does("limits", "concurrency", "set", *flags.split())
    until(lambda: not any(limit.get("isCounting") for limit in primary.all()), primary.all)
    client = await Client.connect(east.address)
    async with worker(client):
        await client.execute_workflow(Doubler.run, 1, id="done", task_queue=QUEUE)
    await client.start_workflow(Doubler.run, 2, id="queued", task_queue=QUEUE)
    primary.await_gate(0, 1, workflow_type="Doubler")
    limits = primary.call("ListConcurrencyLimits")["limits"]
    await begin(east, "last")
    await await_listed(west, {"first", "done", "queued", "last"})
    east.kill()

    def has_settings() -> bool:
        has_retention = "(completed: 2h)" in west.command("namespace", "describe", "default").stdout
        return has_retention and standby.call("ListConcurrencyLimits").get("limits") == limits

    until(has_settings, standby.all)
    west.does("cluster", "promote", "--accept-loss")
    assert has_settings()
    # The new run replaces the queued one, and the primary's start still uses up the rate.
    client = await Client.connect(west.address)
    await client.start_workflow(Doubler.run, 3, id="newest", task_queue=QUEUE)

    async def is_replaced() -> bool:
        queued = await client.get_workflow_handle("queued").describe()
        return queued.status == WorkflowExecutionStatus.TERMINATED

    def only_the_newest_waits() -> bool:
        gate = standby.gate(workflow_type="Doubler")
        return not gate["holders"] and [run["workflowId"] for run in gate["waiters"]] == ["newest"]

    await eventually(is_replaced)
    until(only_the_newest_waits, lambda: standby.gate(workflow_type="Doubler"))


async def test_a_store_that_cannot_fence(sites: Sites, rclone_bucket: stores.Bucket) -> None:
    url, keys = rclone_bucket.url, rclone_bucket.environment
    east = sites.site("east", 1, EVERSPAN_BACKUP_TO=url, **keys)
    west = sites.site("west", 1, EVERSPAN_STANDBY_OF=url, **keys)
    west.start()
    assert "no complete restore point" in west.refuses("cluster", "promote", "--without-fencing")
    east.start()
    await begin(east, "kept")
    await await_listed(west, {"kept"})
    assert "ignores conditional writes" in east.refuses("cluster", "switch-over")
    east.kill()
    refused = west.refuses("cluster", "promote", "--accept-loss")
    assert "ignores conditional writes" in refused
    assert "--without-fencing" in refused
    assert "NOT fenced" in west.command("cluster", "promote", "--without-fencing").stdout
    await begin(west, "new")
    west.await_status(lambda status: status["state"] == "blocked")


async def test_promote_without_the_store(sites: Sites) -> None:
    east = sites.site("east", 1, EVERSPAN_BACKUP_TO=str(sites.store))
    west = sites.site("west", 2, EVERSPAN_STANDBY_OF=str(sites.store))
    east.start()
    west.start()
    await begin(east, "kept")
    await await_listed(west, {"kept"})
    east.kill()
    west.await_status(lambda s: s["standbys"][0]["manifest"] == newest(sites.store))
    store = sites.store
    away = store.rename(store.with_name("away"))
    until(lambda: lag(west) > 1, "the lag does not grow")
    assert "cannot read the backup storage" in west.refuses("backup", "status")
    assert "--without-fencing" in west.refuses("cluster", "promote")
    promoted = west.does("cluster", "promote", "--without-fencing")
    assert promoted["epoch"] == 0
    await begin(west, "new")

    # It begins no backup in the bare mount point. Fencing can follow later.
    store.mkdir()
    west.await_status(lambda status: "mounted" in status["detail"])
    east.start()
    east.does("cluster", "promote", "--without-fencing")
    await begin(east, "lost")
    east.kill()
    store.rename(store.with_name("bare"))
    away.rename(store)
    west.await_status(lambda status: status["state"] == "blocked")
    assert "--old-primary-stopped" in west.refuses("backup", "take-over")
    west.does("cluster", "promote", "--old-primary-stopped")
    east.start()
    assert east.status()["role"] == "fenced"
    assert "does not record" in east.refuses("cluster", "unshipped")
    assert "expected a time" in east.refuses("cluster", "unshipped", "--since", "noon")
    unshipped = east.does("cluster", "unshipped", "--since", promoted["moment"])
    assert [run["id"] for run in unshipped["executions"]] == ["lost"]


async def test_following_through_splits_damage_and_expiry(sites: Sites) -> None:
    east = sites.site("east", 2, count=1, EVERSPAN_BACKUP_TO=str(sites.store))
    west = sites.site("west", 3, EVERSPAN_STANDBY_OF=str(sites.store))
    ids: set[str] = set()

    async def add(name: str) -> None:
        new = [f"{name}-{number}" for number in range(12)]
        await begin(east, *new)
        ids.update(new)

    east.start()
    await add("first")
    west.start()
    for change in ("split", "merge"):
        east.does("cluster", change)
        await add(change)
        await await_listed(west, ids)

    west.kill()
    shipped = newest(sites.store)
    await add("damaged")

    def unapplied() -> list[pathlib.Path]:
        numbers = range(shipped + 1, newest(sites.store) + 1)
        return [path for n in numbers for path in sites.store.glob(f"segments/*/{n:012}-*")]

    until(lambda: unapplied() != [], "no new segment")
    # The primary would copy new bases at once.
    east.members[0].send(signal.SIGSTOP)
    damaged = unapplied()[0]
    damaged.write_bytes(damaged.read_bytes()[:-1])
    west.start()
    west.await_status(lambda status: damaged.name in status["detail"])
    assert damaged.name in west.refuses("backup", "status")
    assert await listed(west) is not None
    east.members[0].send(signal.SIGCONT)
    await await_listed(west, ids)
    west.await_following()

    # The standby is away for longer than the store keeps changes.
    applied = west.status()["standbys"][0]["manifest"]
    west.kill()
    east.kill()
    east.members[0].environment["EVERSPAN_BACKUP_KEEP"] = "2s"
    east.start()
    rounds = itertools.count()

    async def has_expired() -> bool:
        await add(f"expiring-{next(rounds)}")
        await asyncio.sleep(0.5)
        return not any(sites.store.glob(f"manifests/*/{applied + 1:012}"))

    await eventually(has_expired)
    west.start()
    await await_listed(west, ids)
    east.kill()
    west.does("cluster", "promote", "--accept-loss")
    client = await Client.connect(west.address)
    await asyncio.gather(*(client.get_workflow_handle(i).signal(Collector.add, 1) for i in ids))


@pytest.mark.parametrize("what", ["workflows", "namespaces of its own"])
async def test_a_used_cluster_does_not_become_a_standby(sites: Sites, what: str) -> None:
    used = sites.site("used", 2)
    used.start()
    if what == "workflows":
        await begin(used, "mine")
    else:
        await register_namespace(await Client.connect(used.address), "mine")
    used.kill()
    member = used.members[0]
    member.environment["EVERSPAN_STANDBY_OF"] = str(sites.store)
    member.spawn()
    assert member.ends() != 0
    assert f"this cluster has {what}" in member.tail()
    del member.environment["EVERSPAN_STANDBY_OF"]
    used.start()
    await begin(used, "more")
    assert await listed(used) == ({"mine", "more"} if what == "workflows" else {"more"})


async def test_promote_past_damage(sites: Sites) -> None:
    east = sites.site("east", 2, EVERSPAN_BACKUP_TO=str(sites.store))
    west = sites.site("west", 2, count=1, EVERSPAN_STANDBY_OF=str(sites.store))
    east.start()
    west.start()
    await begin(east, "kept")
    # Otherwise the totals would be stored later, and change the newest manifest.
    east.does("stats")
    await await_listed(west, {"kept"})
    west.await_status(lambda s: s["standbys"][0]["manifest"] == newest(sites.store))
    west.kill()
    applied = newest(sites.store)
    await begin(east, "lost")
    east.members[0].stop()
    # Even the manifest that the standby has applied is no use any more.
    for path in [
        *sites.store.glob("segments/*/*"),
        *sites.store.glob(f"manifests/*/{applied:012}"),
    ]:
        path.write_bytes(b"damaged")
    west.start()
    west.await_status(lambda status: status["state"] == "behind")
    until(lambda: "is damaged" in west.refuses("cluster", "promote"), west.members[0].tail)
    done = west.does("cluster", "promote", "--accept-loss")
    assert "is damaged" in done["problem"]
    assert await listed(west) == {"kept"}
    west.await_status(lambda status: status["state"] == "working")
    north = sites.site("north", 1)
    north.start()
    north.does("cluster", "restore", "--from", str(sites.store))
    await await_listed(north, {"kept"})


async def test_a_switch_over_survives_lost_replies(
    sites: Sites, bucket: stores.Bucket, store_proxy: stores.StoreProxy
) -> None:
    keys = store_proxy.bucket.environment
    east = sites.site("east", 1, EVERSPAN_BACKUP_TO=bucket.url, **keys)
    west = sites.site("west", 1, EVERSPAN_STANDBY_OF=bucket.url, **keys)
    east.start()
    west.start()
    await begin(east, "before")
    await await_listed(west, {"before"})
    store_proxy.lose_replies(only="PUT .*/manifests/")
    east.does("cluster", "switch-over", "--timeout", "60")
    west.await_role("primary")
    await begin(west, "after")
    await await_listed(east, {"before", "after"})


async def test_long_polls_outlast_a_switch_over_and_an_empty_site_gets_no_clients(
    sites: Sites,
) -> None:
    east = sites.site("east", 1, EVERSPAN_BACKUP_TO=str(sites.store))
    west = sites.site("west", 1, EVERSPAN_STANDBY_OF=str(sites.store))
    east.start()
    west.start()
    await begin(east, "awaited")
    await await_listed(west, {"awaited"})
    east.await_status(lambda status: any(x["manifest"] for x in status["standbys"]))
    request = GetWorkflowExecutionHistoryRequest(
        namespace="default",
        execution=WorkflowExecution(workflow_id="awaited"),
        wait_new_event=True,
        history_event_filter_type=HistoryEventFilterType.HISTORY_EVENT_FILTER_TYPE_CLOSE_EVENT,
    )
    with grpc.insecure_channel(east.address) as channel:
        waiting = WorkflowServiceStub(channel).GetWorkflowExecutionHistory.future(request, 20)
        assert await listed(east) == {"awaited"}
        east.does("cluster", "switch-over")
        # SDKs retry no error after ten seconds of waiting, but they follow a token.
        assert waiting.result().next_page_token

    empty = sites.site("north", 1, EVERSPAN_BACKUP_TO=str(sites.store))
    empty.start()
    empty.await_status(lambda status: status["state"] == "blocked")
    assert [is_primary(site.members[0]) for site in (east, west, empty)] == [False, True, False]

    east.await_following()
    west.kill()
    shutil.rmtree(sites.store / "manifests")
    east.await_status(lambda status: "no manifests" in status["detail"])


async def test_a_single_standby_takes_no_rows_beyond_its_protocol(sites: Sites) -> None:
    held = {"EVERSPAN_CLUSTER_PROTOCOL_MAX": "17"}
    east = sites.site("east", 1, EVERSPAN_BACKUP_TO=str(sites.store), **held)
    west = sites.site("west", 1, EVERSPAN_STANDBY_OF=str(sites.store), **held)
    east.start()
    await begin(east, "old")
    west.start()
    await await_listed(west, {"old"})
    [node] = east.members
    node.kill9()
    del node.environment["EVERSPAN_CLUSTER_PROTOCOL_MAX"]
    east.start()
    west.await_status(lambda status: "upgrade the standby first" in json.dumps(status))
