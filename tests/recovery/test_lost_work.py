"""What a restore keeps although it is later, and how commands name the work that they lose."""

from __future__ import annotations

import asyncio
import contextlib
import json
import subprocess
import tempfile
import zlib
from datetime import timedelta

import grpc
import pytest
from continuous import await_shipped
from restorable import QUEUE, WORKFLOWS, Listener, Namer
from temporalio.api.operatorservice.v1 import DeleteNamespaceRequest
from temporalio.api.workflowservice.v1 import PollWorkflowTaskQueueRequest, UpdateScheduleRequest
from temporalio.client import (
    Client,
    Schedule,
    ScheduleActionStartWorkflow,
    ScheduleSpec,
    WorkflowFailureError,
    WorkflowHandle,
)
from temporalio.service import RPCError

import nodes
from archives import Namespace, settings
from helpers import working
from sites import (
    Collector,
    Site,
    Sites,
    await_listed,
    begin,
    listed,
    own_sites,
    primary_with_standbys,
)
from support import harness, stores
from support.newer_api import Api
from support.polling import becomes, eventually, until
from support.timing import long_case

pytestmark = [pytest.mark.everspan, pytest.mark.overlap(sites=own_sites)]


def erase(site: Site, workflow_id: str) -> None:
    done = site.command("workflow", "erase", "-w", workflow_id, "-y")
    assert done.returncode == 0, done.stderr


async def namer(client: Client, name: str) -> tuple[WorkflowHandle, str]:
    """Starts a parent, and waits for the ID of its child."""
    parent = await client.start_workflow(
        Namer.run, id=name, task_queue=QUEUE, task_timeout=timedelta(seconds=2)
    )

    async def started() -> list[str]:
        pending = (await parent.describe()).raw_description.pending_children
        return [child.workflow_id for child in pending if child.run_id]

    [child] = await eventually(started)
    return parent, child


async def test_a_restore_to_an_earlier_moment(sites: Sites) -> None:
    [east] = await primary_with_standbys(sites)
    old = await Client.connect(east.address)
    await begin(east, "signalled")
    action = ScheduleActionStartWorkflow("any", id="any", task_queue=QUEUE)
    schedule = await old.create_schedule("nightly", Schedule(action, ScheduleSpec()))
    # A run that starts while the chosen restore point is being taken counts as new.
    await await_shipped(east.members[0])
    await begin(east, "erased")
    moment = (await await_shipped(east.members[0]))["manifest"]
    erase(east, "erased")
    await begin(east, "late")
    await old.get_workflow_handle("signalled").signal(Collector.add, 1)
    await schedule.pause(note="lost")
    described = (await schedule.describe()).raw_description
    await await_shipped(east.members[0])
    rows = east.command("cluster", "renew", "1", "--lost", "1").stdout.splitlines()[2:]
    assert [row.split()[2] for row in rows] == ["first", "late", "nightly", "signalled"]
    east.kill()

    new = sites.site("new", 2, EVERSPAN_BACKUP_TO=str(sites.store))
    new.start()
    new.does("cluster", "restore", "--from", str(sites.store), "--at", str(moment))
    assert await listed(new) == {"first", "signalled"}
    assert "frozen" in new.refuses("workflow", "delete", "-w", "first")
    lost = new.does("cluster", "promote", "--accept-loss")["lost"]
    changes = {"erased": "deleted", "late": "new", "nightly": "changed", "signalled": "changed"}
    assert {run["id"]: run["change"] for run in lost["executions"]} == changes
    assert lost["is_complete"], lost
    await await_listed(new, {"first", "signalled"})

    client = await Client.connect(new.address)
    schedule = client.get_schedule_handle("nightly")
    await schedule.pause(note="other")
    update = UpdateScheduleRequest(
        namespace="default", schedule_id="nightly", schedule=described.schedule
    )
    update.conflict_token = described.conflict_token
    with pytest.raises(RPCError, match="conflict token"):
        await client.workflow_service.update_schedule(update)
    update.conflict_token = (await schedule.describe()).raw_description.conflict_token
    await client.workflow_service.update_schedule(update)


async def test_no_worker_gets_an_erased_run(sites: Sites) -> None:
    [east] = await primary_with_standbys(sites)
    client = await Client.connect(east.address)
    async with working(client, QUEUE, WORKFLOWS):
        _, child = await namer(client, "parent")
    await client.start_workflow("any", id="erased", task_queue="watched")
    moment = (await await_shipped(east.members[0]))["manifest"]
    for name in (child, "erased"):
        erase(east, name)
    await await_shipped(east.members[0])
    new = sites.site("new", 2, EVERSPAN_QUEUES_POLL_MS_MAX="1000")
    new.start()
    client = await Client.connect(new.address)

    async def polled() -> str:
        poll = PollWorkflowTaskQueueRequest(namespace="default", task_queue={"name": "watched"})
        with contextlib.suppress(RPCError):
            task = await client.workflow_service.poll_workflow_task_queue(poll)
            return task.workflow_execution.workflow_id
        return ""

    first = asyncio.create_task(eventually(polled))
    words = ["--from", str(sites.store), "--at", str(moment)]
    await asyncio.to_thread(new.does, "cluster", "restore", *words)
    assert await listed(new) == {"first", "parent"}
    new.does("cluster", "thaw")
    await client.start_workflow("any", id="later", task_queue="watched")
    assert await first == "later"

    async def has_lost_its_child() -> bool:
        described = await client.get_workflow_handle("parent").describe()
        return not described.raw_description.pending_children

    await eventually(has_lost_its_child)


async def test_an_erasure_reaches_a_moment_before_the_upgrade(sites: Sites) -> None:
    [east] = await primary_with_standbys(sites, EVERSPAN_CLUSTER_PROTOCOL_MAX="17")
    [node] = east.members
    await begin(east, "erased")
    moment = (await await_shipped(node))["manifest"]
    east.kill()
    del node.environment["EVERSPAN_CLUSTER_PROTOCOL_MAX"]
    east.start()
    erase(east, "erased")
    await await_shipped(node)
    new = sites.site("new", 1, EVERSPAN_CLUSTER_PROTOCOL_MAX="17")
    new.start()
    new.does("cluster", "restore", "--from", str(sites.store), "--at", str(moment))
    assert await listed(new) == {"first"}


def add_erasures(archive: stores.Bucket, count: int) -> None:
    """Adds runs to the archive's record. A restore takes their IDs first."""
    [file] = [name for name in archive.names() if "/erasures/" in name]
    more = b"".join(number.to_bytes(16, "big") for number in range(2**128 - count, 2**128))
    ids = archive.read(file) + more
    archive.write(file, ids)
    root = max(name for name in archive.names() if name.startswith(file.split("/")[0] + "/roots/"))
    stored = json.loads(archive.read(root))
    stored["root"]["erasures"][0]["checksum"] = zlib.crc32(ids)
    stored["checksum"] = zlib.crc32(json.dumps(stored["root"]).encode())
    archive.write(root, json.dumps(stored).encode())


@pytest.mark.parametrize("is_blocked", [False, long_case(True)])
def test_no_worker_gets_a_run_whose_erasure_only_the_archive_knows(
    sites: Sites, store_proxy: stores.StoreProxy, is_blocked: bool
) -> None:
    """The archive knows more erasures than the cluster's record keeps."""
    both = settings(store_proxy.bucket.url) | store_proxy.bucket.environment
    if is_blocked:
        both |= {"EVERSPAN_BACKUP_TO": str(sites.store), "EVERSPAN_BACKUP_LEASE_MS": "6000"}
    east, new = sites.site("east", 1, **both), sites.site("new", 1, **both)
    east.start()
    shop, files = Namespace([east.address]).register(), str(sites.directory / "files")
    shop.start("erased")
    east.does("cluster", "backup", "--to", files)
    east.command("workflow", "erase", "-n", shop.name, "-w", "erased", "-y").check_returncode()
    east.kill()
    add_erasures(store_proxy.bucket, 100_000)
    new.start()
    restored, polled = Namespace([new.address], shop.name), set()

    def poll_first(request: stores.Handler) -> None:
        with contextlib.suppress(grpc.RpcError):
            task = restored.call(
                "PollWorkflowTaskQueue", retry=False, timeout=1.5, task_queue={"name": "erased"}
            )
            polled.add(task.workflow_execution.workflow_id)
        store_proxy.pass_on(request)

    store_proxy.inject(poll_first, only="GET .*roots")
    new.does("cluster", "restore", "--from", files)
    new.does("cluster", *(["promote", "--accept-loss"] if is_blocked else ["thaw"]))
    until(lambda: polled and restored.live() == 0, "the run stays")
    assert polled == {""} and restored.live() == 0


async def test_a_namespace_keeps_its_free_run_ids_and_its_erasures(sites: Sites) -> None:
    [east] = await primary_with_standbys(sites)
    client, children = await Client.connect(east.address), {}
    async with working(client, QUEUE, WORKFLOWS):
        for name in ("whole", "childless"):
            _, children[name] = await namer(client, name)
    moment, files = (await await_shipped(east.members[0]))["manifest"], sites.directory / "files"
    east.does("cluster", "backup", "--to", str(files))
    erase(east, children["childless"])
    runs = {run.id: run.run_id async for run in client.list_workflows()}
    for name in runs:
        assert east.command("workflow", "delete", "-w", name).returncode == 0
    await await_shipped(east.members[0])
    other = sites.site("other", 2)
    other.start()

    # Only the cluster knows of the erasure, and then only the backup.
    for site, source in [(east, [files]), (other, [sites.store, "--at", moment])]:
        words = [
            "--from",
            *source,
            "--scratch-dir",
            sites.directory,
            "-n",
            "default",
            "--as",
            "back",
        ]
        report = site.does("cluster", "restore", "--keep-run-ids", *map(str, words))
        assert (report["keeps_run_ids"], report["erased_runs"]) == (True, 1)
        back = await Client.connect(site.address, namespace="back")
        assert {run.id: run.run_id async for run in back.list_workflows()} == runs
        await back.get_workflow_handle(children["whole"]).signal(Listener.hear, "end")
        async with working(back, QUEUE, WORKFLOWS), asyncio.timeout(60):
            assert await back.get_workflow_handle("whole").result() == ["end"]
            with pytest.raises(WorkflowFailureError):
                await back.get_workflow_handle("childless").result()


async def test_a_namespace_keeps_the_run_ids_that_a_replay_needs(sites: Sites) -> None:
    [east] = await primary_with_standbys(sites)
    client, files = await Client.connect(east.address), str(sites.directory / "files")
    async with working(client, QUEUE, WORKFLOWS):
        parent, child = await namer(client, "namer")
    east.does("cluster", "backup", "--to", files)
    await parent.terminate()
    old = {run.run_id async for run in client.list_workflows()}
    words = ["cluster", "restore", "--from", files, "--scratch-dir", str(sites.directory)]
    words += ["-n", "default", "--as"]
    done = east.command(*words, "renamed", "--json")
    report = json.loads(done.stdout)
    assert (done.returncode, report["stage"], report["begun_workflows"]) == (1, "done", 3)
    [named] = report["left_out"]
    assert named["id"] == "namer" and f"RunId IN ('{parent.result_run_id}')" in named["reason"]

    assert east.command("workflow", "delete", "-w", "namer").returncode == 0
    assert "an earlier command" in east.refuses(*words, "renamed", "--keep-run-ids")
    refusal = east.refuses(*words, "back", "--keep-run-ids")
    assert {run for run in old if run in refusal} == old - {parent.result_run_id}
    east.does(*words, "back")
    back = await Client.connect(east.address, namespace="back")
    assert {run.run_id async for run in back.list_workflows()} & old == {parent.result_run_id}
    await back.get_workflow_handle(child).signal(Listener.hear, "end")
    async with working(back, QUEUE, WORKFLOWS), asyncio.timeout(60):
        assert await back.get_workflow_handle("namer").result() == ["end"]


async def test_a_worker_outlives_the_restore_of_its_namespace(sites: Sites) -> None:
    # Polls that began before the deletion stay with the old namespace.
    [east] = await primary_with_standbys(sites, EVERSPAN_QUEUES_POLL_MS_MAX="2000")
    client = await Client.connect(east.address)
    async with working(client, QUEUE, [Collector]), asyncio.timeout(120):
        run = await client.start_workflow(Collector.run, id="cached", task_queue=QUEUE)
        await run.query("__stack_trace")
        files = str(sites.directory / "files")
        east.does("cluster", "backup", "--to", files)
        await run.signal(Collector.add, 1)
        await run.query("__stack_trace")
        for name in ("first", "cached"):
            assert east.command("workflow", "delete", "-w", name).returncode == 0
        await client.operator_service.delete_namespace(DeleteNamespaceRequest(namespace="default"))
        words = ["--from", files, "--scratch-dir", str(sites.directory), "-n", "default"]
        assert east.does("cluster", "restore", *words, "--as", "default")["keeps_run_ids"]
        await run.signal(Collector.add, 20)
        await run.query("__stack_trace")
        await run.signal(Collector.add, -1)
        assert await run.result() == [20]


@pytest.mark.parametrize("count", [0, long_case(3)])
async def test_an_early_client_does_not_spoil_a_restore(sites: Sites, count: int) -> None:
    [east] = await primary_with_standbys(sites)
    await await_shipped(east.members[0])
    new = sites.site("new", 1, count, EVERSPAN_BACKUP_START_FROZEN="true")
    new.start()
    with pytest.raises(RPCError, match="frozen"):
        await begin(new, "early")
    new.does("cluster", "restore", "--from", str(sites.store))
    new.does("cluster", "promote", "--old-primary-stopped")
    new.members[0].restart()
    await begin(new, "later")
    await await_listed(new, {"first", "later"})


@pytest.mark.long
async def test_verify_accepts_the_messages_that_a_recovered_shard_has_lost(sites: Sites) -> None:
    site = sites.site("site", 20, count=5)
    site.start()
    # Only some shards go back. The others remember what they sent to those.
    lagging, *lost = site.does("cluster", "status")["shards"][0]["wanted"]
    site.members[lagging - 1].stop()
    client = await Client.connect(site.address)

    async def finish(name: str) -> None:
        parent, child = await namer(client, name)
        await client.get_workflow_handle(child).signal(Listener.hear, "end")
        await parent.result()

    def verified() -> str:
        files = tempfile.mkdtemp(dir=sites.directory) + "/files"
        site.does("cluster", "backup", "--to", files)
        done = harness.run_everspan("backup", "verify", "--from", files)
        assert done.returncode == 0, done.stderr
        return done.stdout

    async with working(client, QUEUE, WORKFLOWS):
        await asyncio.gather(*(finish(str(number)) for number in range(30)))
    site.kill()
    left = [node for node in range(1, 6) if node not in lost]
    site = Site([site.members[node - 1] for node in left])
    for node in site.members:
        assert isinstance(node, nodes.Node)
        words = ("--config", node.config, "--left", ",".join(map(str, left)), "--accept-loss")
        assert harness.run_everspan("recover", *words, environment=node.environment).returncode == 0
    site.start()
    becomes(lambda: "compared no messages" in verified(), False)


async def test_verify_reads_a_soft_deleted_namespace(sites: Sites) -> None:
    [east] = await primary_with_standbys(sites)
    Api(east.address, "default").call("SoftDeleteNamespace")
    await await_shipped(east.members[0])
    done = harness.run_everspan("backup", "verify", "--from", sites.store, "--json")
    report = json.loads(done.stdout)
    assert (report["ok"], report["soft_deleted_namespaces"], report["workflows"]) == (True, 1, 1)


async def test_a_standby_cannot_be_recovered(sites: Sites) -> None:
    await primary_with_standbys(sites)
    west = sites.site("west", 1, count=1, EVERSPAN_STANDBY_OF=str(sites.store))
    [node] = west.members
    assert isinstance(node, nodes.Node)
    for is_standby in (True, False):
        west.start()
        west.await_following()
        if not is_standby:
            west.does("cluster", "promote", "--accept-loss")
        becomes((node.data / "everspan.standby").exists, is_standby)
        west.kill()
        recover = ("recover", "--config", node.config, "--left", "1", "--accept-loss")
        done = harness.run_everspan(*recover, environment=node.environment)
        assert (done.returncode, "belongs to a standby" in done.stderr) == (is_standby, is_standby)


async def test_a_new_cluster_with_a_lease_waits_for_its_store(sites: Sites) -> None:
    await primary_with_standbys(sites)
    (sites.directory / "empty").mkdir()
    for store in ("store", "empty"):
        mount = sites.directory / f"mount-{store}"
        mount.touch()
        lease = {"EVERSPAN_BACKUP_LEASE_MS": "60000"}
        new = sites.site(f"new-{store}", 1, EVERSPAN_BACKUP_TO=str(mount), **lease)
        new.start()
        assert not new.takes_changes() and "has not shown" in new.refuses("backup", "status")
        link = mount.with_name("link")
        link.symlink_to(sites.directory / store)
        link.replace(mount)
        if store == "store":
            new.await_status(lambda status: "the backup of another cluster" in status["detail"])
            assert not new.takes_changes()
        else:
            await begin(new, "own")
            assert await listed(new) == {"own"}


def test_commands_tell_of_a_lost_majority(sites: Sites) -> None:
    east = sites.site("east", 1, count=3, **settings(sites.directory / "archive"))
    east.start()
    shop = Namespace([east.address])
    shop.register()
    Site(east.members[1:]).kill()
    words = ["cluster", "backup", "--to", sites.directory / "files", "--address", east.address]
    with subprocess.Popen([harness.binary(), *words], stderr=subprocess.PIPE, text=True) as backup:
        try:
            becomes(lambda: "shards that do not respond" in shop.command("status").stderr, True)
            assert any("the backup waits for a majority" in line for line in backup.stderr or [])
        finally:
            backup.kill()
