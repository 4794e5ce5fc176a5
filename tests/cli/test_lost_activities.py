"""A task queue retries the activities of dead worker processes, and of no others."""

from __future__ import annotations

import contextlib
import json
import pathlib
import subprocess
import sys
import threading
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

import grpc
import pytest
from failing_runs import describe
from render_worker import IDENTITY

from nodes import cluster
from support.harness import process, run_everspan
from support.newer_api import Api
from support.polling import until

pytestmark = pytest.mark.everspan

SETTINGS = {"EVERSPAN_LIMITS_UNPOLLED_TASK_WAIT_MS_MAX": "1000"}
WORKER = pathlib.Path(__file__).with_name("render_worker.py")
PATIENCE = 120


@dataclass
class Studio:
    address: str
    folder: pathlib.Path
    processes: contextlib.ExitStack

    def run(self, *words: str) -> subprocess.CompletedProcess[str]:
        done = run_everspan(*words, "--address", self.address)
        assert done.returncode in (0, 3), done.stderr
        return done

    def enable(self, *queues: str) -> None:
        for queue in queues:
            self.run("task-queue", "update", "-t", queue, "--retry-lost-activities")

    def worker(self, queue: str, slots: int = 5, heartbeat: int = 1) -> subprocess.Popen[bytes]:
        line = [sys.executable, str(WORKER), self.address, queue, str(slots), str(heartbeat)]
        worker = self.processes.enter_context(subprocess.Popen(line))
        self.processes.callback(worker.kill)
        return worker

    def start(self, queue: str, name: str = "", attempts: int = 0) -> None:
        """Starts a workflow, by default with the ID of its queue, and waits for its activity."""
        name = name or queue
        inputs = ("-i", json.dumps(str(self.folder)), "-i", str(attempts))
        self.run("workflow", "start", "--type", "Video", "-t", queue, "-w", name, *inputs)
        self.await_attempt(name, 1)

    def await_attempt(self, name: str, attempt: int) -> None:
        marker = self.folder / f"{name}.{attempt}"
        until(marker.exists, f"attempt {attempt} of {name} starts", PATIENCE)

    def await_short_interval(self, queue: str) -> None:
        """Waits for enough heartbeats of the queue's only worker to show their interval."""
        api, seen = Api(self.address), set()

        def has_enough() -> bool:
            workers = api.call("ListWorkers", query=f"TaskQueue = '{queue}'").workers_info
            seen.update(one.worker_heartbeat.heartbeat_time.ToNanoseconds() for one in workers)
            return len(seen) >= 4

        until(has_enough, f"the worker of {queue} sends heartbeats", PATIENCE)

    def attempts(self, *names: str) -> list[int]:
        api = Api(self.address)
        return [describe(api, name).pending_activities[0].attempt for name in names]

    def gone(self, *flags: str) -> list[dict[str, Any]]:
        groups = json.loads(self.run("stuck", "--json", *flags).stdout)["groups"]
        return [group for group in groups if group["cause"] == "worker_gone"]

    def finish(self, *names: str) -> list[int]:
        """Lets the activities end. Returns the attempt that completed each workflow."""
        (self.folder / "finish").touch()
        results = (self.run("workflow", "result", "-w", name, "--json") for name in names)
        return [json.loads(done.stdout)["result"] for done in results]


@pytest.fixture
def processes() -> Iterator[contextlib.ExitStack]:
    with contextlib.ExitStack() as stack:
        yield stack


def test_only_retryable_attempts_of_dead_workers_are_retried(tmp_path, processes) -> None:
    node = process(tmp_path)
    node.environment = SETTINGS
    studio = Studio(processes.enter_context(node).address, tmp_path, processes)
    studio.enable("killed", "deployed", "draining", "full", "old")
    killed, draining = studio.worker("killed"), studio.worker("draining")
    unset, old = studio.worker("unset"), studio.worker("old", heartbeat=0)
    deployed = studio.worker("deployed")
    studio.worker("full", slots=1)
    for queue in ("killed", "deployed", "draining", "full", "unset", "old"):
        studio.start(queue)
    studio.start("killed", "last", attempts=1)
    for queue in ("killed", "deployed", "draining", "full", "unset"):
        studio.await_short_interval(queue)
    draining.terminate()
    deployed.terminate()
    query = "TaskQueue = 'deployed' AND WorkerStatus = 'ShuttingDown'"
    until(lambda: Api(node.address).call("ListWorkers", query=query).workers_info, "it drains")
    deployed.kill()
    studio.worker("deployed")
    studio.worker("draining")
    for worker in (unset, old):
        worker.kill()
    # The others have been silent for longer than this one when its attempt is retried.
    studio.await_short_interval("killed")
    killed.kill()
    studio.worker("killed")
    studio.await_attempt("killed", 2)
    studio.await_attempt("deployed", 2)
    assert studio.attempts("last", "draining", "full", "unset", "old") == [1] * 5
    failure = describe(Api(node.address), "killed").pending_activities[0].last_failure
    assert failure.application_failure_info.type == "WorkerGone"
    assert studio.finish("killed", "draining", "full") == [2, 1, 1]
    until(lambda: studio.gone("-w", "last"), "the last attempt is reported", PATIENCE)
    assert "Or wait: the task queue retries" in studio.run("stuck", "-w", "last").stdout


def test_attempt_that_completes_asynchronously_outlives_its_worker(tmp_path, processes) -> None:
    node = process(tmp_path)
    node.environment = SETTINGS
    studio = Studio(processes.enter_context(node).address, tmp_path, processes)
    studio.enable("mixed")
    workers = [studio.worker("mixed"), studio.worker("idle")]
    for queue in ("mixed", "idle"):
        studio.start(queue, f"handed-off-{queue}")
    # Each waits for further heartbeats, which show no slot in use.
    for queue in ("mixed", "idle") * 2:
        studio.await_short_interval(queue)
    studio.start("mixed")
    for worker in workers:
        worker.kill()
    studio.worker("mixed")
    studio.await_attempt("mixed", 2)
    assert studio.attempts("handed-off-mixed", "handed-off-idle") == [1, 1]
    assert studio.finish("mixed") == [2]
    until(lambda: not studio.gone() and not studio.gone("-w", "handed-off-idle"), "none is stuck")


def test_stuck_names_the_run_that_keeps_losing_workers(tmp_path, processes) -> None:
    node = process(tmp_path)
    studio = Studio(processes.enter_context(node).address, tmp_path, processes)
    api = Api(node.address)
    for name, losses in (("poison", 5), ("beside", 2)):
        api.start(name)
        activity = {
            "activity_id": "1",
            "activity_type": {"name": "render"},
            "task_queue": {"name": name},
            "start_to_close_timeout": {"seconds": 3600},
        }
        api.respond(api.poll("Workflow", name), schedule_activity_task=activity)
        for _ in range(losses):
            assert api.poll("Activity", name, identity=IDENTITY).task_token
            studio.run("workflow", "retry", "--now", "--worker", IDENTITY, "-w", name)
    groups = json.loads(studio.run("stuck", "--json").stdout)["groups"]
    assert [one["subject"] for one in groups if one["cause"] == "loses_workers"] == ["poison"]
    said = " ".join(studio.run("stuck", "-w", "poison").stdout.split())
    assert "Activity render of poison keeps losing its workers" in said
    assert "To hold it: everspan activity pause -w poison" in said
    assert "In an outage" not in studio.run("stuck").stdout


def test_stuck_tells_a_dead_worker_from_its_successor_with_the_same_identity(
    tmp_path, processes
) -> None:
    node = process(tmp_path)
    node.environment = SETTINGS
    studio = Studio(processes.enter_context(node).address, tmp_path, processes)
    first = studio.worker("render")
    studio.start("render", "before")
    studio.await_short_interval("render")
    first.kill()
    first.wait()
    studio.worker("render")
    studio.start("render", "after")
    [group] = until(studio.gone, "the first process counts as gone", PATIENCE)
    assert (group["subject"], group["count"]) == (IDENTITY, 1)
    advice = " ".join(studio.run("stuck").stdout.replace("\\\n", "").split())
    assert "--task-queue render --retry-lost-activities" in advice
    assert "Or wait" not in advice
    until(lambda: studio.gone("-w", "before"))
    assert not studio.gone("-w", "after")
    assert f'--query FILTER --address {node.address} --worker "{IDENTITY}"' in advice
    retry = ("workflow", "retry", "--now", "-q", "WorkflowType = 'Video'", "-y")
    studio.run(*retry)
    assert studio.attempts("before", "after") == [1, 1]
    studio.run(*retry, "--worker", IDENTITY)
    assert studio.finish("before", "after") == [2, 1]


def test_worker_whose_heartbeats_exceed_the_quota_keeps_its_attempt(tmp_path, processes) -> None:
    node = process(tmp_path)
    node.environment = SETTINGS
    studio = Studio(processes.enter_context(node).address, tmp_path, processes)
    studio.enable("full", "killed")
    studio.worker("full", slots=1)
    killed = studio.worker("killed")
    for queue in ("full", "killed"):
        studio.start(queue)
        studio.await_short_interval(queue)
    api, stop = Api(node.address), threading.Event()

    def flood() -> None:
        """Uses up the quota with calls that rank above heartbeats."""
        while not stop.wait(0.02):
            with contextlib.suppress(grpc.RpcError):
                api.call("DescribeNamespace")

    studio.run("limits", "set", "--namespace", "default", "--requests", "5")
    threading.Thread(target=flood, daemon=True).start()
    processes.callback(stop.set)
    killed.kill()
    until(lambda: "retried the activity attempts" in node.log.read_text(), "a retry", PATIENCE)
    stop.set()
    studio.run("limits", "set", "--namespace", "default", "--requests", "1000")
    assert studio.attempts("full", "killed") == [1, 2]


def test_update_and_describe_name_the_workers_without_heartbeats(tmp_path, processes) -> None:
    studio = Studio(processes.enter_context(process(tmp_path)).address, tmp_path, processes)
    studio.worker("render", heartbeat=0)
    studio.start("render")
    update = ("task-queue", "update", "-t", "render")
    assert IDENTITY in studio.run(*update, "--retry-lost-activities").stderr
    described = studio.run("task-queue", "describe", "-t", "render")
    assert "retries the activities" in described.stdout and IDENTITY in described.stderr
    assert studio.run(*update, "--retry-lost-activities=false").stderr == ""
    assert "retries" not in studio.run("task-queue", "describe", "-t", "render").stdout


def test_rolling_restart_retries_the_dead_workers_attempt_and_no_other(tmp_path, processes) -> None:
    own = processes.enter_context(cluster(tmp_path, environment=SETTINGS))
    studio = Studio(own.nodes[0].address, tmp_path, processes)
    studio.enable("killed", "full")
    studio.worker("full", slots=1)
    killed = studio.worker("killed")
    for queue in ("killed", "full"):
        studio.start(queue)
        studio.await_short_interval(queue)
    for node in own.nodes:
        node.restart()
        until(node.is_ready)
        if node is own.nodes[1]:
            studio.await_short_interval("killed")
            killed.kill()
    studio.worker("killed")
    studio.await_attempt("killed", 2)
    assert studio.finish("killed", "full") == [2, 1]
