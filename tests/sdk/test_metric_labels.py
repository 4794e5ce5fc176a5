"""The limited labels of metrics go to the names that are in use."""

from __future__ import annotations

import pathlib
import re
from collections.abc import Iterator

import pytest

from support import harness
from support.newer_api import Api
from support.polling import until

pytestmark = pytest.mark.everspan


@pytest.fixture
def own(tmp_path: pathlib.Path) -> Iterator[harness.Process]:
    with harness.process(tmp_path, tmp_path / "data") as server:
        yield server


def work(api: Api, workflow_id: str, queue: str) -> None:
    api.start(workflow_id, task_queue={"name": queue})
    api.respond(api.poll("Workflow", queue), complete_workflow_execution={})


def labelled_queues(server: harness.Process) -> set[str]:
    return set(re.findall(r'task_wait_seconds_count{.*queue="([^"]*)"', server.metrics()))


def test_busy_queue_gets_a_label_after_100_short_lived_ones(own: harness.Process) -> None:
    api = Api(own.address)
    for number in range(100):
        work(api, f"short-{number}", f"short-{number}")
    for number in range(510):
        work(api, f"order-{number}", "orders")
    queues = labelled_queues(own) - {"(others)"}
    assert "orders" in queues and len(queues) == 100


def test_deleted_namespace_loses_its_series(own: harness.Process) -> None:
    kept, deleted = Api(own.address), Api(own.address, "preview")
    deleted.call("RegisterNamespace", workflow_execution_retention_period={"seconds": 86_400})
    work(kept, "order", "orders")
    work(deleted, "order", "previews")
    assert labelled_queues(own) == {"orders", "previews"}
    deleted.call("DeleteNamespace")
    until(lambda: 'namespace="preview"' not in own.metrics(), own.metrics)
    assert labelled_queues(own) == {"orders"}
