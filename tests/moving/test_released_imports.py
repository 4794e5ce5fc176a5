"""Filters and retries treat the imports of release 0.4.0 like new ones."""

from __future__ import annotations

from pathlib import Path

import pytest
from temporalio.client import Client

from support.harness import process, run_everspan
from support.moving.history_files import command
from support.polling import eventually
from support.stored import stored_case

pytestmark = pytest.mark.everspan


async def test_filters_find_lists_in_keywords(tmp_path: Path) -> None:
    """A closed run, an inactive copy and a live run have ["red", "blue"] in a Keyword."""

    async def found(value: str) -> list[str]:
        runs = client.list_workflows(f"EverspanKeyword = '{value}'")
        return sorted([run.id async for run in runs])

    async def are_found() -> bool:
        return await found("red") == await found("blue") == ids

    stored_case("lists-in-keywords", tmp_path)
    server, ids = process(tmp_path, tmp_path / "data"), ["closed", "copy", "live"]
    with server:
        client = await Client.connect(server.address)
        await eventually(are_found, "the lists in the index")
    with server:
        assert await are_found()
        for id in ids:
            command(client, "workflow", "delete", "-w", id, "--yes")
        ids = []
        await eventually(are_found, "an empty index")


def test_a_retry_warns_of_open_activities(tmp_path: Path) -> None:
    """Three runs failed in the task that scheduled an activity. Only of its own run does the
    server know that no worker took the activity."""
    namespace = stored_case("failed-imports", tmp_path)["namespace"]
    with process(tmp_path, tmp_path / "data") as server:
        words = f"workflow retry --dry-run --address {server.address} -n {namespace} -w"
        said = {id: run_everspan(*words.split(), id).stdout for id in ("moved", "file", "own")}
    warned = [id for id in said if "repeats activity charge, which had begun" in said[id]]
    assert warned == ["moved", "file"] and "own" in said["own"], said
