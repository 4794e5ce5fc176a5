"""Clients that still have the old address start a workflow there again after it has moved."""

from __future__ import annotations

import asyncio
import pathlib
import subprocess

import pytest
from temporalio.client import WorkflowExecutionStatus

from movable import QUEUE, Waits
from pair import Pair
from relay import Unauthorized, relay
from support.harness import Server, binary
from support.moving.clients import clients, only
from support.moving.duplicate_runs import delete, finish, moved, signal_with_start


async def test_the_signals_of_a_twin_reach_its_workflow_once(pair: Pair, name: str) -> None:
    old, new = await moved(pair, name)
    for word in "second", "third":
        await signal_with_start(old, name, word)

    assert (
        "repeat the migration"
        in pair.run("--verify", *only(name), fails=True)["faults"][0]["reason"]
    )
    assert pair.plan(*only(name))["merged"] == 1
    report = pair.run(*only(name))
    assert (report["runs"], report["merged"], report["closed"]) == (0, 1, 0)
    assert pair.run(*only(name))["verified"] == 2
    assert await finish(new, name) == ["first", "second", "third", "end"]


async def test_a_merge_goes_on_after_its_command_has_stopped(pair: Pair, name: str) -> None:
    old, new = await moved(pair, name)
    await signal_with_start(old, name, "second")
    loop = asyncio.get_running_loop()
    calls: list[str] = []

    def at_new(rpc: str, _: bytes) -> None:
        if rpc == "SignalWorkflowExecution" and not calls:
            calls.append(rpc)
            asyncio.run_coroutine_threadsafe(signal_with_start(old, name, "late"), loop).result()

    def at_old(rpc: str, _: bytes) -> None:
        if rpc == "TerminateWorkflowExecution":
            raise Unauthorized

    with relay(pair.old.address, at_old) as one, relay(pair.new.address, at_new) as other:
        await asyncio.to_thread(Pair(Server(one), Server(other)).run, *only(name), fails=True)
    twin = await old.get_workflow_handle(name).describe()
    assert twin.status == WorkflowExecutionStatus.TERMINATED

    pair.run(*only(name))
    assert await finish(new, name) == ["first", "second", "late", "end"]


async def test_a_repeated_start_does_not_run_again(pair: Pair, name: str) -> None:
    old, new = await moved(pair, name)
    await old.start_workflow(Waits.run, id=name, task_queue=QUEUE)
    await finish(new, name)

    assert pair.run(*only(name))["merged"] == 1
    assert (await new.count_workflows(f"WorkflowId = '{name}'")).count == 1


@pytest.mark.parametrize(("flag", "runs"), [("end", 1), ("run", 2)])
async def test_the_user_says_what_a_later_start_is(
    pair: Pair, name: str, flag: str, runs: int
) -> None:
    old, new = await moved(pair, name)
    await finish(new, name)
    await old.start_workflow(Waits.run, id=name, task_queue=QUEUE)

    assert f"--twins {flag}" in pair.run(*only(name), fails=True)["refusals"][0]["reason"]
    assert (await old.get_workflow_handle(name).describe()).close_time is None
    pair.run("--twins", flag, *only(name))
    assert (await new.count_workflows(f"WorkflowId = '{name}'")).count == runs


async def test_a_twin_replaces_its_workflow_only_if_the_user_says_so(pair: Pair, name: str) -> None:
    old, new = await moved(pair, name)
    twin = await old.start_workflow("Other", id=name, task_queue="nobody")

    assert "--twins replace" in pair.run(*only(name), fails=True)["refusals"][0]["reason"]
    assert pair.run("--twins", "replace", *only(name))["runs"] == 1
    assert (await new.get_workflow_handle(name).describe()).run_id == twin.result_run_id


async def test_a_twin_that_has_run_is_a_fault(pair: Pair, name: str) -> None:
    old, _ = await moved(pair, name)
    await signal_with_start(old, name, "second")
    await finish(old, name)

    assert (
        "has the duplicate run"
        in pair.run("--undo", *only(name), fails=True)["refusals"][0]["reason"]
    )
    running = f"WorkflowId = '{name}' AND ExecutionStatus = 'Running'"
    for query in only(name), ("--query", running):
        faults = pair.run(*query, fails=True)["faults"]
        assert any(f["workflow_id"] == name and "ran on the old" in f["reason"] for f in faults)
    assert "status" in pair.run("--undo", "--query", running, fails=True)["error"]


async def test_a_workflow_does_not_go_back_over_its_twin(pair: Pair, name: str) -> None:
    old, new = await moved(pair, name)
    await signal_with_start(old, name, "second")

    report = pair.run("--undo", *only(name), fails=True)
    assert "has the duplicate run" in report["refusals"][0]["reason"]
    pair.run(*only(name))
    assert await finish(new, name) == ["first", "second", "end"]


async def test_a_workflow_that_is_on_neither_server_is_a_fault(pair: Pair, name: str) -> None:
    _, new = await moved(pair, name)
    assert pair.run("--verify", *only(name))["verified"] == 1
    await delete(new, name)
    report = pair.run("--verify", *only(name), fails=True)
    assert "is not on the new" in report["faults"][0]["reason"]


async def test_a_signal_is_not_sent_again_if_its_run_is_deleted(pair: Pair, name: str) -> None:
    old, new = await moved(pair, name)
    await signal_with_start(old, name, "second")
    pair.run(*only(name))
    await delete(new, name)
    await signal_with_start(new, name, "other")

    assert "cannot be compared" in pair.run(*only(name), fails=True)["warnings"][0]["reason"]
    assert await finish(new, name) == ["other", "end"]


async def test_the_flag_holds_only_for_the_twins_of_the_query(pair: Pair, name: str) -> None:
    old, new = await moved(pair, name)
    await old.start_workflow("Other", id=name, task_queue="nobody")

    nothing = f"WorkflowId = 'other-{name}' AND ExecutionStatus = 'Running'"
    assert pair.run("--twins", "replace", "--query", nothing, fails=True)["runs"] == 0
    assert (await new.get_workflow_handle(name).describe()).workflow_type == "Waits"


@pytest.mark.parametrize("flags", [(), ("--twins", "end")])
async def test_a_workflow_is_no_twin_of_its_copy(
    pair: Pair, name: str, tmp_path: pathlib.Path, flags: tuple[str, ...]
) -> None:
    """People look at a file before they move."""
    old, new = await clients(pair)
    await signal_with_start(old, name, "first")
    file = tmp_path / "history.json"
    file.write_text((await old.get_workflow_handle(name).fetch_history()).to_json())
    subprocess.run([binary(), "import", file, "--to", pair.new.address], check=True)

    report = pair.run(*only(name), *flags)
    assert (report["runs"], report["merged"]) == (1, 0)
    assert await finish(new, name) == ["first", "end"]
