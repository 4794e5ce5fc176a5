"""Histories that a real Temporal server wrote come over event by event.

`everspan export` made the files in `recorded/`, from what the programs of `differential/` had left
on a Temporal server. Together they have all types of events there. They are older than the
retention, which counts from their import.
"""

from __future__ import annotations

import pathlib

import pytest
from temporalio.client import WorkflowHistory

from helpers import events
from pair import Pair
from support.moving.clients import clients
from support.moving.history_files import RECORDED, everspan


@pytest.mark.parametrize("file", RECORDED, ids=lambda file: file.stem)
async def test_a_recorded_history_comes_over(pair: Pair, file: pathlib.Path) -> None:
    _, new = await clients(pair)
    workflow_id, run_id = everspan("import", file, "--to", pair.new.address).split()
    copy = new.get_workflow_handle(workflow_id, run_id=run_id)
    recorded = list(WorkflowHistory.from_json(workflow_id, file.read_text()).events)
    found = [event for event in recorded if event.task_id > 0]
    assert await events(copy) == found
    described = (await copy.describe()).raw_description
    assert described.workflow_execution_info.history_length == len(found)


def test_there_are_recordings() -> None:
    assert len(RECORDED) > 8
