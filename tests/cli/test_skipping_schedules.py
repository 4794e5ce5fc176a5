"""`everspan stuck` warns of a schedule that skips starts behind a workflow that never ends."""

from __future__ import annotations

import pathlib
import re

import pytest

from support.harness import process, run_everspan
from support.newer_api import Api
from support.polling import until

pytestmark = pytest.mark.everspan


def test_a_healthy_workflow_that_never_ends(tmp_path: pathlib.Path) -> None:
    start = {"workflow_id": "report", "workflow_type": {"name": "Any"}, "task_queue": {"name": "q"}}
    schedule = {
        "spec": {"interval": [{"interval": {"seconds": 1}}]},
        "action": {"start_workflow": start},
    }
    with process(tmp_path) as node:
        api = Api(node.address)
        api.call("CreateSchedule", schedule_id="reports", schedule=schedule, request_id="1")
        api.respond(api.poll("Workflow", "q"))

        def skipped() -> re.Match[str] | None:
            done = run_everspan("stuck", "--address", node.address)
            assert done.returncode == 0, done.stdout
            words = r"Schedule reports has skipped (\d+) starts behind the running workflow report-"
            return re.search(words, " ".join(done.stdout.split()))

        assert int(until(skipped, "the warning")[1]) >= 5
