"""Double attributes keep their values, and their index survives releases that misread them."""

from __future__ import annotations

import pathlib

import pytest

from support import harness
from support.newer_api import Api
from support.tools import release_0_5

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


@pytest.mark.parametrize("is_upgrade", [True, False])
def test_another_release_closes_the_runs(tmp_path: pathlib.Path, is_upgrade: bool) -> None:
    server = harness.process(tmp_path, tmp_path / "data")
    server.environment["EVERSPAN_CLUSTER_PROTOCOL_MAX"] = "14"
    starter, closer = (release_0_5(), None) if is_upgrade else (None, release_0_5())
    server.release = starter
    with server:
        start_all(Api(server.address))
    server.release = closer
    with server:
        for name in SCORES:
            Api(server.address).call(
                "TerminateWorkflowExecution", workflow_execution={"workflow_id": name}
            )
    # The released server fails at an index row without a record.
    server.release = starter
    with server:
        found = listed(Api(server.address), "Score > 0")
        assert found == (SCORES if is_upgrade else pytest.approx(SCORES))
