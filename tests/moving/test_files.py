"""Histories as files: for replayers, and as copies to look at."""

from __future__ import annotations

import asyncio
import pathlib

import pytest
import requests
from temporalio.api.workflowservice.v1 import (
    DeleteWorkflowExecutionRequest,
)
from temporalio.client import WorkflowExecutionStatus, WorkflowHistory
from temporalio.service import RPCError
from temporalio.worker import Replayer, UnsandboxedWorkflowRunner

from helpers import await_event, events
from movable import QUEUE, WORKFLOWS, Acts, Waits
from pair import Pair
from support.moving.clients import clients, workers
from support.moving.history_files import bring, everspan, namespace
from support.polling import eventually, until


async def test_a_file_is_replayed_and_looked_at(
    pair: Pair, name: str, tmp_path: pathlib.Path
) -> None:
    old, new = await clients(pair)
    async with workers(old):
        handle = await old.start_workflow(Waits.run, id=name, task_queue=QUEUE)
        await handle.signal(Waits.hear, "word")
        await await_event(handle, "WORKFLOW_TASK_COMPLETED")
        await eventually(lambda: handle.query(Waits.words), "the signal")
    file = tmp_path / "one.json"
    everspan("export", "--address", pair.old.address, "--workflow-id", name, file)
    history = WorkflowHistory.from_json(name, file.read_text())
    assert list(history.events) == await events(handle)
    replayer = Replayer(workflows=WORKFLOWS, workflow_runner=UnsandboxedWorkflowRunner())
    await replayer.replay_workflow(history)

    workflow_id, run_id = everspan("import", file, "--to", pair.new.address).split()
    assert workflow_id == name and run_id != handle.result_run_id
    copy = new.get_workflow_handle(name, run_id=run_id)
    assert (await copy.describe()).status == WorkflowExecutionStatus.RUNNING
    assert await events(copy) == await events(handle)
    async with workers(new):
        assert await copy.query(Waits.words) == ["word"]
        with pytest.raises(RPCError) as refused:
            await copy.signal(Waits.hear, "end")
        assert "does not run" in str(refused.value)
        # The workflow ID stays free.
        other = await new.start_workflow(Waits.run, id=name, task_queue=QUEUE)
        await other.signal(Waits.hear, "end")
        assert await other.result() == ["end"]
    assert [run.run_id async for run in new.list_workflows(f"RunId = '{run_id}'")] == [run_id]


async def test_an_inactive_copy_says_so(pair: Pair, name: str, tmp_path: pathlib.Path) -> None:
    source = await namespace(pair.new)
    await source.start_workflow(Waits.run, id=name, task_queue=QUEUE)
    file, address = tmp_path / "one.json", ("--address", pair.new.address)
    everspan("export", *address, "-n", source.namespace, "--workflow-id", name, file)
    # The second and the third import find their usual run IDs taken.
    for flags in [], [], ["--begin"]:
        to = await namespace(pair.new)
        bring(to, file, *flags)
        described = everspan("workflow", "describe", *address, "-n", to.namespace, "-w", name)
        assert ("Read-only import" in described) == (not flags)
        assert ("Pending workflow task" in described) == bool(flags)
        listing = f"http://{pair.new.http}/ui/{to.namespace}/workflows"

        def shows(url: str, text: str) -> bool:
            return text in requests.get(url, timeout=30).text

        if flags:
            assert shows(f"{listing}/{name}", "Terminate…")
            continue
        for url in listing, f"{listing}/{name}":
            until(lambda url=url: shows(url, "Read-only import"), url)
        assert not shows(f"{listing}/{name}", "Terminate…")


async def test_closed_and_open_runs_from_a_directory(
    pair: Pair, name: str, tmp_path: pathlib.Path
) -> None:
    old, new = await clients(pair)
    async with workers(old):
        closed = await old.start_workflow(
            Acts.run, args=["flaky", 1], id=f"{name}-closed", task_queue=QUEUE
        )
        assert await closed.result() == [1]
        await old.start_workflow(Waits.run, id=f"{name}-open", task_queue=QUEUE)
        await await_event(old.get_workflow_handle(f"{name}-open"), "WORKFLOW_TASK_COMPLETED")
    query = f"WorkflowId STARTS_WITH '{name}'"
    everspan("export", "--address", pair.old.address, "--query", query, tmp_path / "all")
    assert len(list((tmp_path / "all").iterdir())) == 2
    await old.get_workflow_handle(f"{name}-open").terminate()
    everspan("import", "--begin", tmp_path / "all", "--to", pair.new.address)
    again = new.get_workflow_handle(f"{name}-closed", run_id=closed.result_run_id)
    assert await again.result() == [1]
    async with workers(new):
        moved = new.get_workflow_handle(f"{name}-open")
        await moved.signal(Waits.hear, "end")
        assert await moved.result() == ["end"]


def test_what_is_no_history_is_named(pair: Pair, tmp_path: pathlib.Path) -> None:
    for text, why in [
        ("{}", "a history must be a list of events"),
        ('{"events":[]}', "it has no events"),
        (
            '{"events":[{"eventId":"2","eventType":"EVENT_TYPE_TIMER_STARTED"}]}',
            "begin with the start",
        ),
    ]:
        file = tmp_path / "bad.json"
        file.write_text(text)
        said = everspan("import", file, "--to", pair.new.address, fails=True)
        assert why in said and "bad.json" in said, said


@pytest.mark.parametrize("flags", [[], ["--begin"]])
async def test_each_namespace_gets_a_run_of_its_own_from_one_file(
    pair: Pair, name: str, tmp_path: pathlib.Path, flags: list[str]
) -> None:
    _, new = await clients(pair)
    original = await new.start_workflow(Waits.run, id=name, task_queue="nobody")
    file = tmp_path / "one.json"
    everspan("export", "--address", pair.new.address, "--workflow-id", name, file)
    run_ids = {original.result_run_id}
    # More namespaces than shards, so some of the runs share one.
    for _ in range(10):
        there = await namespace(pair.new)
        command = ["import", file, "--to", pair.new.address, "-n", there.namespace, *flags]
        _, run_id = everspan(*command).split()
        assert everspan(*command).split() == [name, run_id], "a second import adds nothing"
        assert [run.run_id async for run in there.list_workflows()] == [run_id]
        if flags:
            await there.get_workflow_handle(name, run_id=run_id).terminate()
        run_ids.add(run_id)
    assert len(run_ids) == 11
    assert (await original.describe()).status == WorkflowExecutionStatus.RUNNING


async def test_an_export_takes_any_id_and_the_namespace_of_the_environment(
    pair: Pair, tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    client = await namespace(pair.new)
    ids = ["..", "a/b", *(letter * 200 for letter in "aä注𠮷")]
    for workflow_id in ids:
        await client.start_workflow(Waits.run, id=workflow_id, task_queue=QUEUE)
    monkeypatch.setenv("TEMPORAL_NAMESPACE", client.namespace)
    everspan("export", "--address", pair.new.address, tmp_path)
    everspan("export", "--address", pair.new.address, "-w", "none", tmp_path / "n.json", fails=True)
    assert len(list(tmp_path.iterdir())) == len(ids)


async def test_an_export_goes_on_after_a_deleted_run(pair: Pair, tmp_path: pathlib.Path) -> None:
    client = await namespace(pair.new)
    for number in range(6):
        await client.start_workflow(Waits.run, id=f"order-{number}", task_queue=QUEUE)
    *_, last_but_one, _ = [run.id async for run in client.list_workflows()]
    command = ["export", "--address", pair.new.address, "-n", client.namespace, "--rate", "1"]
    exporting = asyncio.create_task(asyncio.to_thread(everspan, *command, tmp_path))

    async def has_listed() -> bool:
        return any(tmp_path.iterdir())

    await eventually(has_listed, "the first file")
    await client.workflow_service.delete_workflow_execution(
        DeleteWorkflowExecutionRequest(
            namespace=client.namespace, workflow_execution={"workflow_id": last_but_one}
        )
    )
    assert "deleted meanwhile" in await exporting
    assert [file.suffix for file in tmp_path.iterdir()] == [".json"] * 5
