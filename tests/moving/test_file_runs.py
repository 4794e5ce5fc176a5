"""Several files of one workflow, in any order. A file that fails changes nothing."""

from __future__ import annotations

import itertools
import json
import pathlib
import uuid
from typing import Any

import pytest
from temporalio.client import Client

from helpers import await_event, events
from movable import QUEUE, Chain, Waits
from pair import Pair
from support.moving.clients import workers
from support.moving.history_files import MODES, bring, export, namespace
from support.polling import eventually
from support.rpcs import reset_request

# The first event that a run of `signaled` has for a signal.
SIGNAL = 3


async def runs(client: Client) -> list[tuple[str, int, bool]]:
    """Status and length of each run, pending ones too, and whether it is the latest."""
    found = []
    for query in "", "TemporalNamespaceDivision = 'EverspanImport'":
        async for run in client.list_workflows(query):
            latest = await client.get_workflow_handle(run.id).describe()
            own = await client.get_workflow_handle(run.id, run_id=run.run_id).describe()
            assert own.status is not None
            found.append((own.status.name, own.history_length, latest.run_id == run.run_id))
    return sorted(found)


async def signaled(pair: Pair, folder: pathlib.Path, word: str = "word") -> list[pathlib.Path]:
    """Files of one run: with one signal, with four, and after its end."""
    client = await namespace(pair.new)
    handle = await client.start_workflow(Waits.run, id="order", task_queue=QUEUE)
    await handle.signal(Waits.hear, "first")
    early = export(client, folder / "early.json", "-w", "order")
    for _ in range(3):
        await handle.signal(Waits.hear, word)
    late = export(client, folder / "late.json", "-w", "order")
    await handle.terminate()
    return [early, late, export(client, folder / "closed.json", "-w", "order")]


def edited(file: pathlib.Path, index: int, **fields: Any) -> pathlib.Path:
    """A file in which one event has other fields."""
    history = json.loads(file.read_text())
    history["events"][index].update(fields)
    changed = file.with_name(f"{uuid.uuid4()}.json")
    changed.write_text(json.dumps(history))
    return changed


@MODES
async def test_a_chain_with_a_reset_is_the_same_in_any_order(
    pair: Pair, tmp_path: pathlib.Path, flags: list[str]
) -> None:
    client = await namespace(pair.new)
    async with workers(client):
        first = await client.start_workflow(Chain.run, 1, id="order", task_queue=QUEUE)
        latest = client.get_workflow_handle("order")

        async def has_continued() -> bool:
            return (await latest.describe()).run_id != first.result_run_id

        await eventually(has_continued, "the second run")
        await await_event(latest, "WORKFLOW_TASK_COMPLETED")
    await client.workflow_service.reset_workflow_execution(
        reset_request("order", 4, namespace=client.namespace)
    )
    expected = await runs(client)
    assert [status for status, _, _ in expected] == ["CONTINUED_AS_NEW", "RUNNING", "TERMINATED"]
    files = list(export(client, tmp_path).iterdir())
    for order in itertools.permutations(files):
        for commands in [order], [[file] for file in order]:
            there = await namespace(pair.new)
            for command in commands:
                bring(there, *command, *flags)
            assert await runs(there) == expected, commands
    if flags:
        async with workers(there):
            await there.get_workflow_handle("order").signal(Chain.end)
            assert await there.get_workflow_handle("order").result() == "True"


@MODES
async def test_the_latest_file_of_a_run_counts(
    pair: Pair, tmp_path: pathlib.Path, flags: list[str]
) -> None:
    early, late, closed = await signaled(pair, tmp_path)
    for order in itertools.permutations([early, late]):
        there = await namespace(pair.new)
        said = [bring(there, file, *flags) for file in order]
        assert ("replaced" if order[0] == early else "more events") in said[1]
        assert await runs(there) == [("RUNNING", 6, True)]
    # The end of the original does not end the run that goes on here.
    bring(there, closed, *flags, fails=bool(flags))
    assert await runs(there) == [("RUNNING", 6, True) if flags else ("TERMINATED", 7, True)]
    for files in itertools.permutations([early, late, closed]):
        there = await namespace(pair.new)
        bring(there, *files, *flags)
        assert await runs(there) == [("TERMINATED", 7, True)]


async def test_a_run_and_its_copy_become_one(pair: Pair, tmp_path: pathlib.Path) -> None:
    early, _, closed = await signaled(pair, tmp_path)
    for file, expected in (closed, ("TERMINATED", 7, True)), (early, ("RUNNING", 3, True)):
        for order in itertools.permutations([[], ["--begin"]]):
            there = await namespace(pair.new)
            for flags in order:
                bring(there, file, *flags)
            assert await runs(there) == [expected]
            if file == early:
                await there.get_workflow_handle("order").signal(Waits.hear, "end")


async def test_a_run_that_has_a_successor_does_not_begin(
    pair: Pair, tmp_path: pathlib.Path
) -> None:
    early, *_ = await signaled(pair, tmp_path)
    (tmp_path / "next").mkdir()
    *_, successor = await signaled(pair, tmp_path / "next")
    for files in itertools.permutations([early, successor]):
        there = await namespace(pair.new)
        said = bring(there, *files, "--begin", fails=True)
        assert f"{early}: it cannot be resumed: {successor} has a later run" in said
        assert await runs(there) == [("TERMINATED", 7, True)]


@MODES
@pytest.mark.parametrize("before", ["nothing", "another run", "an earlier file", "a copy"])
async def test_a_failed_import_changes_nothing(
    pair: Pair, tmp_path: pathlib.Path, flags: list[str], before: str
) -> None:
    # The server gets it in several parts.
    early, late, _ = await signaled(pair, tmp_path, "word " + "x" * 700_000)
    cut = tmp_path / "cut.json"
    cut.write_bytes(late.read_bytes()[:-100])
    second_start = {
        "workflowExecutionSignaledEventAttributes": None,
        "workflowExecutionStartedEventAttributes": {},
    }
    there = await namespace(pair.new)
    if before == "another run":
        await (await there.start_workflow(Waits.run, id="order", task_queue=QUEUE)).terminate()
    elif before != "nothing":
        bring(there, early, *(flags if before == "an earlier file" else []))
    expected = await runs(there)
    for file, why in [
        (cut, "cut off"),
        (edited(late, -1, eventId=9), "event 9 in place of event 6"),
        (edited(late, -1, **second_start), "one start"),
    ]:
        said = bring(there, file, *flags, fails=True)
        assert why in said and file.name in said
        assert await runs(there) == expected
    bring(there, late, *flags)


async def test_what_is_here_is_not_overwritten(pair: Pair, tmp_path: pathlib.Path) -> None:
    early, late, _ = await signaled(pair, tmp_path)
    there = await namespace(pair.new)
    handle = await there.start_workflow(Waits.run, id="order", task_queue=QUEUE)
    bring(there, early)
    expected = await runs(there)
    assert "has the open run" in bring(there, early, "--begin", fails=True)
    other = edited(early, SIGNAL - 1, workflowExecutionSignaledEventAttributes={})
    assert f"a different event {SIGNAL}" in bring(there, other, fails=True)
    assert await runs(there) == expected

    await handle.terminate()
    bring(there, early, "--begin")
    begun = there.get_workflow_handle("order")
    await begun.signal(Waits.hear, "here")
    before = await events(begun)
    bring(there, late, "--begin", fails=True)
    assert await events(begun) == before


async def test_a_bad_file_does_not_stop_the_others(pair: Pair, tmp_path: pathlib.Path) -> None:
    early, *_ = await signaled(pair, tmp_path)
    (tmp_path / "notes").mkdir()
    (tmp_path / "notes" / "one.txt").touch()
    bad = [tmp_path / "missing.json", tmp_path / "notes", tmp_path / "notes" / "one.txt"]
    there = await namespace(pair.new)
    said = bring(there, *bad, early, fails=True)
    assert all(f"{path}: " in said for path in bad)
    assert await runs(there) == [("RUNNING", 3, True)]


async def test_a_run_does_not_begin_from_a_file_that_its_copy_has_outgrown(
    pair: Pair, tmp_path: pathlib.Path
) -> None:
    early, _, closed = await signaled(pair, tmp_path)
    client = await namespace(pair.new)
    bring(client, closed)
    before = await runs(client)
    assert "has later events" in bring(client, early, "--begin", fails=True)
    assert await runs(client) == before
