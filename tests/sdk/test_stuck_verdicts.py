"""Each state of an execution has one verdict. The page's summary, the row in the list, the
execution's page, `everspan stuck` and the metric all show it, whichever of three nodes answers."""

from __future__ import annotations

import asyncio
import html
import json
import os
import re
import subprocess
import sys
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from datetime import timedelta
from typing import Any

import pytest
import requests
from temporalio.api.workflowservice import v1 as api
from temporalio.client import (
    Client,
    Schedule,
    ScheduleActionStartWorkflow,
    ScheduleIntervalSpec,
    ScheduleSpec,
)
from temporalio.service import RPCError

import nodes
import stuck_states
from support import harness
from support.polling import eventually, retried
from support.rpcs import create_worker_endpoint, register_namespace

pytestmark = pytest.mark.everspan

PATIENCE = 90
REFUSED = r"fails: ConnectionError: <b>ledger</b> \S*\[2J refused the order"


@dataclass(frozen=True)
class State:
    """An execution, and the verdict on it."""

    id: str
    # None if it is not stuck.
    cause: str | None
    # A pattern of what everything shows.
    words: str
    # How it starts; without a type, `stage` has steps of its own for it.
    type: str = ""
    queue: str = "shop"
    order: dict[str, Any] | None = None
    kind: str = "workflows"


BUSY = "The only worker of queue video is busy; 2 tasks wait"
VIDEO = {"type": "hang", "queue": "video"}
STATES = [
    State("key-error", "code_fails", "fails: KeyError: 'customer'", "Buggy"),
    State(
        "drifts", "code_fails", "fails: it takes other steps than the history has", "Drift", "drift"
    ),
    State("unknown-type", "code_fails", "fails: .*class Nope is not registered", "Nope"),
    State("takes-the-slot", None, "Running hang"),
    State("waits-1", None, BUSY, "One", order=VIDEO),
    State("waits-2", None, BUSY, "One", order=VIDEO),
    State(
        "other-kind",
        "no_worker",
        "No worker polls queue flows for activities: its workers take only workflow tasks",
        "One",
        "flows",
        {"type": "echo"},
    ),
    State(
        "other-version",
        "no_worker",
        "No worker of version rollout:1 polls queue rollout for workflow tasks: "
        "its workers have version rollout:2",
        "One",
        "rollout",
    ),
    State(
        "no-current-version",
        "no_worker",
        "No unversioned worker polls queue early for workflow tasks: "
        "its workers have version early:1. Start such a worker, or .* set-current-version",
        "One",
        "early",
    ),
    State("typo", "no_worker", r"No worker polls queue shpo: did you mean shop\?", "One", "shpo"),
    State(
        "orphan",
        "worker_gone",
        r"Worker mortal is gone; the attempt of hang times out in 1 h 5\d min",
    ),
    State(
        "times-out",
        "activity_fails",
        "hang fails: its attempts time out",
        "One",
        order={"type": "hang", "seconds": 0.3},
    ),
    State("polls", None, "poll_export waits: not ready", "One", order={"type": "poll_export"}),
    State("hiccup", None, "charge fails: ConnectionError: reset", "One", order={"type": "charge"}),
    State("fails", "activity_fails", f"book {REFUSED}", "One", order={"type": "book"}),
    State("paused-run", None, "Paused", "One", order={"type": "refund"}),
    State("paused-activity", None, "paused|Resume retries", "One", order={"type": "credit"}),
    State("parent", None, r"[Cc]hild One \(?child", "Parent", order={"type": "ship"}),
    State("child", "activity_fails", f"ship {REFUSED}"),
    State("calls", "operation_fails", "Nexus operation bank.pay fails: .*closed today", "Caller"),
    State("alone-fails", "activity_fails", f"mail {REFUSED}", kind="activities"),
    State("alone-waits", "no_worker", "No worker polls queue print", kind="activities"),
    State("report", "no_worker", "No worker polls queue nobody"),
]


def settles(check: Callable[[], None]) -> None:
    """Waits until the assertions of `check` hold."""
    retried(check, AssertionError, timeout=PATIENCE, every=0.2)


def text(markup: str) -> str:
    """The words of some HTML."""
    return html.unescape(re.sub(r"<[^>]*>", "", markup))


def command(node: harness.Process, *flags: str, columns: str = "80") -> tuple[int, str]:
    """The exit code and the output of `everspan stuck`."""
    line = [str(harness.binary()), "stuck", "--address", node.address, *flags]
    environment = os.environ | {"COLUMNS": columns}
    done = subprocess.run(line, capture_output=True, text=True, timeout=30, env=environment)
    assert done.returncode in (0, 3), done.stderr
    return done.returncode, done.stdout


def listing(node: harness.Process, namespace: str = "default") -> dict[str, Any]:
    """What `everspan stuck --json` prints."""
    return json.loads(command(node, "--json", "--namespace", namespace)[1])


def parts(node: harness.Process, path: str) -> dict[str, str]:
    """The parts of a page by their IDs, as its stream of changes first sends them."""
    url = f"http://{node.http}/ui/{path}"
    with requests.get(url, params={"live": "1"}, stream=True, timeout=30) as answer:
        lines = answer.iter_lines(chunk_size=None)
        data = next((line for line in lines if line.startswith(b"data: [")), None)
    assert data is not None, path
    return dict(json.loads(data.removeprefix(b"data: "))[1])


def found_by(node: harness.Process, kind: str, query: str) -> list[str]:
    """The IDs that a filter finds."""
    url = f"http://{node.http}/api/v1/namespaces/default/{kind}"
    answer = requests.get(url, params={"query": query}, timeout=30)
    assert answer.ok, answer.text
    rows = answer.json().get("executions", [])
    return [row.get("activityId") or row["execution"]["workflowId"] for row in rows]


async def succeeds(call: Callable[[], Any], what: str) -> None:
    """Repeats a call until the server accepts it."""

    async def accepted() -> bool:
        try:
            await call()
        except RPCError:
            return False
        return True

    await eventually(accepted, what, timeout=PATIENCE)


async def stage(address: str, mortal: subprocess.Popen[bytes]) -> None:
    """Brings all states about."""
    client = await Client.connect(address)
    service = client.workflow_service

    async def reaches(workflow_id: str, attempt: int) -> None:
        async def has_attempt() -> bool:
            described = await client.get_workflow_handle(workflow_id).describe()
            pending = described.raw_description.pending_activities
            return any(one.attempt >= attempt and one.last_worker_identity for one in pending)

        await eventually(has_attempt, f"attempt {attempt} of {workflow_id}", timeout=PATIENCE)

    await register_namespace(client, "other")
    await create_worker_endpoint(client, "bank", "shop")
    await client.start_workflow("One", VIDEO, id="takes-the-slot", task_queue="shop")
    await client.start_workflow("One", {"type": "hang"}, id="orphan", task_queue="mortal")
    await reaches("takes-the-slot", 1)
    await reaches("orphan", 1)
    current = api.SetWorkerDeploymentCurrentVersionRequest(
        namespace="default", deployment_name="rollout", build_id="1"
    )
    await succeeds(lambda: service.set_worker_deployment_current_version(current), "version 1")
    mortal.kill()
    mortal.wait()

    for state in (state for state in STATES if state.type):
        await client.start_workflow(
            state.type, state.order or {}, id=state.id, task_queue=state.queue
        )
    options = {"start_to_close_timeout": stuck_states.HOURS, "retry_policy": stuck_states.SOON}
    await client.start_activity("mail", id="alone-fails", task_queue="shop", **options)
    await client.start_activity("mail", id="alone-waits", task_queue="print", **options)
    action = ScheduleActionStartWorkflow("One", {}, id="report", task_queue="nobody")
    spec = ScheduleSpec(intervals=[ScheduleIntervalSpec(every=timedelta(seconds=1))])
    await client.create_schedule("reports", Schedule(action=action, spec=spec))
    stranger = await Client.connect(address, namespace="other")
    await succeeds(lambda: stranger.start_workflow("One", id="own", task_queue="shpo"), "a start")

    # Both are stuck until somebody pauses them.
    await reaches("paused-run", 6)
    await reaches("paused-activity", 6)
    await service.pause_workflow_execution(
        api.PauseWorkflowExecutionRequest(
            namespace="default", workflow_id="paused-run", request_id="pause"
        )
    )
    await service.pause_activity(
        api.PauseActivityRequest(
            namespace="default", execution={"workflow_id": "paused-activity"}, id="it"
        )
    )


@pytest.fixture(scope="module")
def three(tmp_path_factory: pytest.TempPathFactory) -> Iterator[nodes.Cluster]:
    """Three nodes with all states. Workers call only the second one."""
    folder = tmp_path_factory.mktemp("verdicts")
    cluster = nodes.cluster(
        folder, environment={"EVERSPAN_LIMITS_UNPOLLED_TASK_WAIT_MS_MAX": "1000"}
    )
    workers: list[subprocess.Popen[bytes]] = []
    try:
        cluster.start()
        for name in ("steady", "mortal"):
            line = [sys.executable, stuck_states.__file__, cluster.nodes[1].address, name]
            with (folder / f"{name}.log").open("wb") as log:
                workers.append(subprocess.Popen(line, stdout=log, stderr=log))
        asyncio.run(stage(cluster.nodes[0].address, workers[1]))
        yield cluster
    finally:
        for worker in workers:
            worker.kill()
            worker.wait()
        for node in cluster.running:
            node.kill9()


@pytest.mark.parametrize("state", STATES, ids=lambda state: state.id)
def test_everything_shows_one_verdict(three: nodes.Cluster, state: State) -> None:
    """The command, its filter, the summary, the row and the execution's page."""
    page, _, commands = three.nodes
    is_stuck = state.cause is not None

    def is_its(workflow_id: str) -> bool:
        # A schedule adds the time.
        return re.fullmatch(rf"{state.id}(-\d{{4}}-.*)?", workflow_id) is not None

    def check() -> None:
        found = listing(commands)
        own = [
            group
            for group in found["groups"]
            if any(map(is_its, found_by(commands, state.kind, group["filter"])))
        ]
        assert [(group["cause"], group["count"]) for group in own] == [(state.cause, 1)] * is_stuck
        summary = parts(page, "default/workflows")
        items = re.findall(r"<li>.*?</li>", summary["why"])
        if is_stuck or state.words == BUSY:
            told = own if is_stuck else found["delays"]
            assert any(re.search(state.words, group["message"]) for group in told), told
            lines = [item for item in items if re.search(state.words, text(item))]
            assert ['href="#stuck"' in line for line in lines] == [is_stuck], text(summary["why"])

        rows = summary if state.kind == "workflows" else parts(page, f"default/{state.kind}")
        link = rf'href="/ui/(default/{state.kind}/{state.id}(?:-\d{{4}}-[^/]*)?/[^"]*)"'
        [(row, path)] = [
            (row, to[1])
            for key, row in rows.items()
            if key != "why" and (to := re.search(link, row))
        ]
        assert re.search(state.words, text(row)), text(row)
        assert ('aria-label="Stuck"' in row) == is_stuck, row

        own_page = parts(page, path)
        top = own_page.get("page") or own_page["head"] + own_page["work"]
        assert re.search(state.words, text(top)), text(top)
        assert ('aria-label="Stuck"' in top) == is_stuck, top
        assert ("Stuck for" in top) == (is_stuck and state.kind == "workflows"), top

    settles(check)


def test_the_metric_and_the_heading_count_these_verdicts(three: nodes.Cluster) -> None:
    """Only one node reports the metric."""
    causes = Counter(state.cause for state in STATES if state.cause)
    series = 'everspan_stuck_executions{cause="%s",namespace="%s"} %d'
    wanted = [series % (cause, "default", count) for cause, count in causes.items()]
    wanted.append(series % ("no_worker", "other", 1))

    def check() -> None:
        pages = [requests.get(f"http://{one.http}/metrics", timeout=30) for one in three.nodes]
        lines = [line for page in pages for line in page.text.splitlines()]
        assert sorted(line for line in lines if line.startswith("everspan_stuck_")) == sorted(
            wanted
        )
        heading = text(parts(three.nodes[0], "default/workflows")["why"])
        assert heading.startswith(f"{causes.total()} are stuck,"), heading

    settles(check)


def test_a_schedule_leads_to_the_run_that_blocks_it(three: nodes.Cluster) -> None:
    """In the command, the summary, the list of schedules and the schedule's page."""

    def check() -> None:
        found = listing(three.nodes[2])["schedules"]
        assert [(one["schedule_id"], one["skipped"] > 1) for one in found] == [("reports", True)]
        for path in ("workflows", "schedules", "schedules/reports"):
            why = parts(three.nodes[0], f"default/{path}")["why"]
            words = r"Schedule reports has skipped \d+ starts behind the stuck workflow report-"
            assert re.search(words, text(why)) and f'/{found[0]["run_id"]}"' in why, why

    settles(check)


def test_the_list_of_queues_has_the_same_verdicts(three: nodes.Cluster) -> None:
    """A busy worker counts as a worker, and one that is gone does not."""

    def check() -> None:
        table = text(parts(three.nodes[0], "default/queues")["queues"])
        for row in (
            r"video(The only worker is busy; 2 tasks wait|"
            r"Falling behind by \S+ tasks per second)1 w",
            r"shpoNo worker polls it: did you mean shop\?0 workers",
            "flowsNo worker polls it for activities",
        ):
            assert re.search(row, table), table

    settles(check)


def test_another_namespace_learns_nothing(three: nodes.Cluster) -> None:
    """Not even the name of a queue, as a suggestion."""

    def check() -> None:
        found = listing(three.nodes[2], "other")
        assert [group["message"] for group in found["groups"]] == ["No worker polls queue shpo"]
        assert found["delays"] == found["schedules"] == []

    settles(check)
    for path in ("workflows", "workflows/own", "queues"):
        shown = "".join(parts(three.nodes[0], f"other/{path}").values())
        assert "No worker polls" in shown and not re.search("shop|steady|mortal", shown), shown


@pytest.mark.parametrize("columns", ["60", "80", "not a number"])
def test_the_output_fits_the_terminal(three: nodes.Cluster, columns: str) -> None:
    """Nothing is cut off, and a failure's text does not steer the terminal."""

    def check() -> None:
        code, output = command(three.nodes[2], "--filters", columns=columns)
        assert code == 3 and "\x1b" not in output
        lines = set(output.splitlines())
        if not columns.isdigit():
            found = listing(three.nodes[2])
            filters = {f"  {group['filter']}" for group in found["groups"] + found["warnings"]}
            assert filters <= lines, "a pipe gets each filter on one line"
            lines -= filters
        assert max(map(len, lines)) <= (60 if columns == "60" else 80), output
        words = " ".join(output.split())
        assert "the order " * 9 + "again" in words and f"Not stuck: {BUSY}" in words, output
        assert "Warning: Schedule reports has skipped" in words
        assert all(group["filter"] in words for group in listing(three.nodes[2])["groups"])

    settles(check)


def test_new_leaders_know_since_when(three: nodes.Cluster) -> None:
    """Each verdict outlasts the loss of a node, with its time and its last failure."""
    causes = Counter(state.cause for state in STATES if state.cause)

    def verdicts() -> dict[tuple[str, str], tuple[str, str]]:
        groups = listing(three.nodes[2])["groups"]
        assert Counter(group["cause"] for group in groups) == causes, groups
        return {(one["cause"], one["subject"]): (one["since"], one["detail"]) for one in groups}

    before: dict[tuple[str, str], tuple[str, str]] = {}
    settles(lambda: before.update(verdicts()))
    three.nodes[0].kill9()

    def check() -> None:
        assert verdicts() == before
        assert [one["schedule_id"] for one in listing(three.nodes[2])["schedules"]] == ["reports"]

    settles(check)
