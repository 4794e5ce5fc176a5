"""Double attributes keep their values, and their index survives releases that misread them."""

from __future__ import annotations

import pathlib

import pytest

from support import harness
from support.newer_api import Api
from support.stored import stored_case

pytestmark = pytest.mark.everspan

SCORES = {f"score-{number}": number / 101 for number in range(1, 41)}


def start_all(api: Api) -> None:
    api.call("AddSearchAttributes", search_attributes={"Score": "INDEXED_VALUE_TYPE_DOUBLE"})
    for name, score in SCORES.items():
        value = {"metadata": {"encoding": b"json/plain"}, "data": repr(score).encode()}
        api.start(name, search_attributes={"indexed_fields": {"Score": value}})


def listed(api: Api, query: str) -> dict[str, float]:
    runs = api.call("ListWorkflowExecutions", query=query).executions
    assert api.call("CountWorkflowExecutions", query=query).count == len(runs)
    return {
        run.execution.workflow_id: float(run.search_attributes.indexed_fields["Score"].data)
        for run in runs
    }


def test_lists_and_filters_are_exact(tmp_path: pathlib.Path) -> None:
    with harness.process(tmp_path) as server:
        start_all(api := Api(server.address))
        for name, score in SCORES.items():
            assert listed(api, f"Score = {score!r}") == {name: score}


def test_runs_that_release_0_5_indexed_are_listed_once_after_closing(
    tmp_path: pathlib.Path,
) -> None:
    stored_case("doubles", tmp_path)
    with harness.process(tmp_path, tmp_path / "data") as server:
        api = Api(server.address)
        for name in SCORES:
            api.call("TerminateWorkflowExecution", workflow_execution={"workflow_id": name})
        assert listed(api, "Score > 0") == pytest.approx(SCORES)
        assert not listed(api, "Score > 0 AND ExecutionStatus = 'Running'")
