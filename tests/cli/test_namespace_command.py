"""`everspan namespace`."""

from __future__ import annotations

import json
import pathlib
from collections.abc import Iterator
from typing import Any

import pytest
import requests

from command import Cli
from support.harness import Process, process, run_everspan
from support.newer_api import Api

pytestmark = pytest.mark.everspan

COMPLETED = "everspan.retention.completed"


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Process]:
    own = process(tmp_path_factory.mktemp("node"), tmp_path_factory.mktemp("data"))
    own.environment = {"EVERSPAN_ARCHIVE_STORES": str(tmp_path_factory.mktemp("archive"))}
    with own:
        yield own


def run(node: Process, *words: str, code: int = 0, typed: str = "") -> str:
    done = run_everspan("namespace", *words, "--address", node.address, input=typed)
    assert done.returncode == code, done.stderr
    return done.stderr if code else done.stdout


def stored(node: Process, name: str) -> dict[str, Any]:
    found = requests.get(f"http://{node.http}/api/v1/namespaces/{name}", timeout=30).json()
    return found["namespaceInfo"] | found["config"]


def test_an_update_changes_only_the_given_settings(node: Process, name: str) -> None:
    archival = ("--history-archival-state=enabled", "--visibility-archival-state=enabled")
    run(
        node,
        "create",
        name,
        "--description=Shop",
        "--email=a@example.com",
        "--data=a=b=c",
        *archival,
    )
    expected = stored(node, name) | {
        "description": "Shop",
        "ownerEmail": "a@example.com",
        "data": {"a": "b=c"},
        "workflowExecutionRetentionTtl": "259200s",
        "historyArchivalState": "ARCHIVAL_STATE_ENABLED",
        "visibilityArchivalState": "ARCHIVAL_STATE_ENABLED",
    }
    assert stored(node, name) == expected
    for flag, change in {
        "--retention=30d": {"workflowExecutionRetentionTtl": "2592000s"},
        "--data=d=e": {"data": {"a": "b=c", "d": "e"}},
        "--description=Store": {"description": "Store"},
        "--history-archival-state=disabled": {"historyArchivalState": "ARCHIVAL_STATE_DISABLED"},
    }.items():
        run(node, "update", "-n", name, flag)
        expected |= change
        assert stored(node, name) == expected


def test_a_shorter_retention_needs_confirmation(node: Process, name: str) -> None:
    assert " 7d\n" in run(node, "create", name, "--retention=7d")
    assert "from 7d to 36h" in run(node, "update", name, "--retention=36h", code=1, typed="n\n")
    assert " 7d\n" in run(node, "describe", name)
    assert " 36h\n" in run(node, "update", name, "--retention=36h", typed="y\n")
    assert " 90m\n" in run(node, "update", name, "--retention=1.5h", "--yes")


def test_completed_runs_get_their_own_retention(node: Process, name: str) -> None:
    assert " 3d (completed: 1d)\n" in run(node, "create", name, "--retention-completed=24h")
    assert " 3d (completed: 1d)" in run(node, "list")
    assert " 9d (completed: 1d)\n" in run(node, "update", name, "--retention=9d")
    assert " 9d (completed: 2d)\n" in run(node, "update", name, "--retention-completed=2d")
    for flag in ("--retention-completed=1d", f"--data={COMPLETED}=1d"):
        assert "delete 0 closed runs" in run(node, "update", name, flag, code=1)
    assert " 9d\n" in run(node, "update", name, "--retention-completed=off")
    assert not stored(node, name).get("data")


def test_a_bad_retention_changes_nothing(node: Process, name: str) -> None:
    run(node, "create", name, "--retention-completed=2d")
    api, before = Api(node.address, name), stored(node, name)
    for value in ("", "soon", "30", "0", "-1d", "59m", "4d", "9" * 30 + "d"):
        info = {"description": "changed", "data": {COMPLETED: value}}
        refusal = api.refusal("UpdateNamespace", update_info=info)
        assert refusal.startswith("INVALID_ARGUMENT: the retention of completed runs")
    config = {"workflow_execution_retention_ttl": {"seconds": 86_400}}
    assert "(2d) cannot be longer" in api.refusal("UpdateNamespace", config=config)
    assert stored(node, name) == before


def test_temporal_keeps_the_retention_of_completed_runs(
    node: Process, name: str, temporal: pathlib.Path, tmp_path: pathlib.Path
) -> None:
    run(node, "create", name)
    for flag in (f"--data={COMPLETED}=1d", "--retention=240h", "--data=a=b"):
        Cli(temporal, node.address, tmp_path).run(
            "operator", "namespace", "update", "-n", name, flag
        )
    assert " 10d (completed: 1d)\n" in run(node, "describe", name)


def test_json_matches_temporal(
    node: Process, temporal: pathlib.Path, tmp_path: pathlib.Path
) -> None:
    ours = json.loads(run(node, "create", "same", "--data=a=1", "--json"))
    theirs = Cli(temporal, node.address, tmp_path).json(
        "operator", "namespace", "describe", "-n", "same"
    )
    assert ours in json.loads(run(node, "list", "--json"))
    # Temporal's CLI drops the fields that are newer than its release.
    for newer in ("capabilities", "limits"):
        assert (
            theirs["namespaceInfo"].pop(newer).items() <= ours["namespaceInfo"].pop(newer).items()
        )
    assert ours == theirs


def test_the_list_has_every_page(tmp_path: pathlib.Path) -> None:
    names = [f"n{number:03}" for number in range(101)]
    with process(tmp_path, arguments=[f"--namespace={name}" for name in names]) as node:
        rows = run(node, "list").splitlines()
    assert [row.split()[0] for row in rows] == ["NAME", "default", *names]


def test_descriptions_cannot_control_the_terminal(node: Process, name: str) -> None:
    for text in (run(node, "create", name, "--description=a\x1b[31m\nb"), run(node, "list")):
        assert r"a\u{1b}[31m\nb" in text


@pytest.mark.parametrize(
    ("line", "code", "message"),
    [
        ("create", 2, "--namespace"),
        ("create default", 1, "already exists"),
        ("create a -n b", 2, "cannot be used with"),
        ("create a --retention 30", 2, "--retention"),
        ("create a --retention 1m", 1, "retention"),
        ("create a --retention-completed 30", 2, "at least 1h"),
        ("create a --retention-completed 4d", 1, "cannot be longer"),
        ("update default --retention-completed 4d", 1, "cannot be longer"),
        ("create a --data b", 2, "KEY=VALUE"),
        ("update --retention 9d", 2, "--namespace"),
        ("update default", 2, "--retention"),
        ("update default --description=", 2, "it is empty"),
        ("describe missing", 1, "`everspan namespace create`"),
    ],
)
def test_mistakes_are_explained(node: Process, line: str, code: int, message: str) -> None:
    assert message in run(node, *line.split(), code=code)
