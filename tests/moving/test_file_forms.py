"""A history is the same in each form in which people save it."""

from __future__ import annotations

import base64
import json
import pathlib
import subprocess
import urllib.request
from typing import Any, Callable

import pytest
from temporalio.client import WorkflowHistory

from helpers import events
from pair import Pair
from support.harness import binary
from support.moving.history_files import RECORDED, bring, namespace

Form = Callable[[Any], bytes]


def objects(value: Any, change: Callable[[dict[str, Any]], Any]) -> Any:
    """Changes each object of a JSON value, the innermost first."""
    if isinstance(value, list):
        return [objects(item, change) for item in value]
    if isinstance(value, dict):
        return change({key: objects(item, change) for key, item in value.items()})
    return value


def readable(payload: dict[str, Any]) -> dict[str, Any]:
    """A payload as the Web UI saves it for people."""
    if "encoding" not in payload.get("metadata", {}):
        return payload
    metadata = {k: base64.b64decode(v).decode() for k, v in payload["metadata"].items()}
    data = base64.b64decode(payload.get("data", ""))
    return {"metadata": metadata, "data": json.loads(data) if data else None}


def of_later_release(message: dict[str, Any]) -> dict[str, Any]:
    """Adds a field to events, their attributes and their payloads."""
    is_message = any(key.endswith(("ventId", "metadata")) for key in message)
    return {**message, "later": {"count": 2}, "dropped": None} if is_message else message


def saved(value: Any, encoding: str = "utf-8") -> bytes:
    return json.dumps(value, indent=2, ensure_ascii=False).replace("\n", "\r\n").encode(encoding)


FORMS: dict[str, tuple[Form, str]] = {
    "byte-order mark": (lambda history: saved(history, "utf-8-sig"), ""),
    "UTF-16": (lambda history: saved(history, "utf-16"), ""),
    "list": (lambda history: saved(history["events"]), ""),
    "newest first": (lambda history: saved({"events": history["events"][::-1]}), ""),
    "readable": (lambda history: saved(objects(history, readable)), "shorthand JSON payloads"),
    "later release": (lambda h: saved(objects(h, of_later_release)), "HistoryEvent.later"),
}


@pytest.mark.parametrize("form", FORMS)
async def test_each_form_gives_the_same_events(
    pair: Pair, tmp_path: pathlib.Path, form: str
) -> None:
    save, note = FORMS[form]
    there = await namespace(pair.new)
    for file in RECORDED:
        changed = tmp_path / file.name
        changed.write_bytes(save(json.loads(file.read_text())))
        run, *notes = bring(there, changed).splitlines()
        assert len(notes) == bool(note) and note in "".join(notes)
        workflow_id, run_id = run.split()
        found = await events(there.get_workflow_handle(workflow_id, run_id=run_id))
        assert found == list(WorkflowHistory.from_json("", file.read_text()).events), file.name


@pytest.mark.parametrize("query", ["", "?noPayloadShorthand"])
async def test_the_answer_of_the_http_api_is_read(
    pair: Pair, tmp_path: pathlib.Path, query: str
) -> None:
    first, second = await namespace(pair.new), await namespace(pair.new)
    for file in RECORDED:
        workflow_id, run_id = bring(first, file).split()
        url = f"http://{pair.new.http}/api/v1/namespaces/{first.namespace}/workflows/{workflow_id}"
        with urllib.request.urlopen(f"{url}/history{query}", timeout=20) as answer:
            (tmp_path / "answer.json").write_bytes(answer.read())
        bring(second, tmp_path / "answer.json")
        expected = await events(first.get_workflow_handle(workflow_id, run_id=run_id))
        assert await events(second.get_workflow_handle(workflow_id)) == expected


async def test_a_pipe_is_read(pair: Pair) -> None:
    there = await namespace(pair.new)
    command = [binary(), "import", "/dev/stdin", "--to", pair.new.address, "-n", there.namespace]
    subprocess.run(command, input=RECORDED[0].read_bytes(), check=True, timeout=60)
    assert (await there.count_workflows()).count == 1


VERSIONED = {
    "eventType": "WorkflowTaskCompleted",
    "workflowTaskCompletedEventAttributes": {"workerVersion": {"useVersioning": True}},
}


@pytest.mark.parametrize(
    ("event", "obstacle"),
    [
        ({"eventType": "Later", "workerMayIgnore": True, "laterEventAttributes": {}}, None),
        ({"eventType": "Later"}, "does not know events"),
        (VERSIONED, "build ID"),
    ],
)
async def test_what_cannot_go_on_here_can_be_looked_at(
    pair: Pair, tmp_path: pathlib.Path, event: dict[str, Any], obstacle: str | None
) -> None:
    there = await namespace(pair.new)
    file = tmp_path / "one.json"
    start = json.loads(RECORDED[0].read_text())["events"][:3]
    file.write_text(json.dumps([*start, {"eventId": 4, **event}]))
    workflow_id = bring(there, file).split()[0]
    assert len(await events(there.get_workflow_handle(workflow_id))) == 4
    said = bring(there, "--begin", file, fails=obstacle is not None)
    assert obstacle is None or obstacle in said
    assert (await there.count_workflows()).count == 1


async def test_files_without_ids_stay_apart(pair: Pair, tmp_path: pathlib.Path) -> None:
    there = await namespace(pair.new)
    for file in RECORDED:
        history = json.loads(file.read_text())
        for field in "workflowId", "originalExecutionRunId", "firstExecutionRunId":
            del history["events"][0]["workflowExecutionStartedEventAttributes"][field]
        (tmp_path / file.name).write_text(json.dumps(history))
    said = bring(there, tmp_path)
    assert len(set(said.splitlines())) == (await there.count_workflows()).count == len(RECORDED)
