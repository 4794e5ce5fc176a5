"""Schedules, updates, activities, task queues and batch jobs, without Temporal's CLI."""

from __future__ import annotations

import asyncio
import json
import pathlib
import shlex

import pytest
import requests
from temporalio.client import Client, WorkflowFailureError

from command import Cli
from support import harness
from support.conversations import cli as everspan
from support.harness import Process, binary
from support.polling import until
from work import CliTalk, CliUpdated, CliWaits, working

pytestmark = pytest.mark.everspan

call = asyncio.to_thread


@pytest.fixture
def own(server, tmp_path: pathlib.Path) -> Cli:
    return Cli(binary(), server.address, tmp_path)


@pytest.fixture
async def client(server) -> Client:
    return await Client.connect(server.address)


def test_the_guide_to_schedules(durable_server: Process) -> None:
    lines = (harness.ROOT / "docs/guides/schedules.md").read_text().splitlines()
    commands = [shlex.split(line)[1:] for line in lines if line.startswith("    everspan ")]
    create, trigger, describe, _, pause, backfill, *_ = commands
    typed = (create, trigger, pause, backfill, describe)
    created, _, _, backfilled, described = (everspan(durable_server, *c) for c in typed)
    assert "When Weekdays at 03:00 in Europe/Oslo Next " in created
    assert created.count("03:00:00 CE") == 5
    assert "backfill of 5 times" in backfilled
    assert "State Paused Notes stocktaking" in described and "Buffered 5" in described
    assert "policy Skip drops this start" in everspan(durable_server, *trigger)
    listed = everspan(durable_server, "schedule", "list", "--long")
    assert "Paused nightly Report Weekdays at 03:00" in listed and "stocktaking" in listed
    everspan(durable_server, "schedule", "delete", "-s", "nightly")
    assert "no schedules found" in everspan(durable_server, "schedule", "list")


def test_both_programs_create_the_same_schedule(own: Cli, cli: Cli, name: str) -> None:
    flags = shlex.split(
        """--cron '30 12 * * Fri' --interval 1h/15m --calendar '{"dayOfWeek":"Mon","hour":"17"}'
        --time-zone Asia/Tokyo --start-time 2030-01-01T00:00:00Z --end-time 2031-01-01T00:00:00Z
        --jitter 5s --overlap-policy BufferOne --catchup-window 1h --pause-on-failure --paused
        --notes n --remaining-actions 3 --type T -t q -w w -i '{"a":1}' --run-timeout 1m
        --execution-timeout 2m --memo k=1 --schedule-memo 'm="x"' --static-summary s"""
    )
    own.run("schedule", "create", "-s", f"{name}-1", *flags)
    cli.run("schedule", "create", "-s", f"{name}-2", *flags)
    ours, theirs = (own.json("schedule", "describe", "-s", f"{name}-{n}") for n in (1, 2))
    for found in (ours, theirs):
        started = found["schedule"]["action"]["startWorkflow"]
        for key in [key for key, value in started.items() if value == {}]:
            del started[key]
        started["userMetadata"] = started["userMetadata"]["summary"]
        found["schedule"]["spec"]["structuredCalendar"].sort(key=json.dumps)
    assert (ours["schedule"], ours["memo"]) == (theirs["schedule"], theirs["memo"])


def assert_has(ours: object, theirs: object, path: str) -> None:
    """Each value of `theirs` is in `ours`, with the same type."""
    if isinstance(ours, dict) and isinstance(theirs, dict):
        for key, value in theirs.items():
            assert_has(ours.get(key), value, f"{path}.{key}")
    elif isinstance(ours, list) and isinstance(theirs, list) and len(ours) == len(theirs):
        for pair in zip(ours, theirs, strict=True):
            assert_has(*pair, f"{path}[]")
    elif path.endswith(("Age", "Rate")):
        # These change with the time.
        assert ours is not None and isinstance(ours, str) == isinstance(theirs, str), path
    else:
        assert ours == theirs or (ours, theirs) == ([], None), path


def test_json_of_shared_commands_has_the_values_of_temporal(own: Cli, cli: Cli, name: str) -> None:
    own.run("operator", "namespace", "create", "-n", name[-40:].strip("-_"))
    flags = ("-n", name[-40:].strip("-_"))
    own.run("workflow", "start", "--type", "T", "-t", "busy", "-w", "w", "--memo", "m=1", *flags)
    schedule = ("-s", "s", "--cron", "@yearly", "--type", "T", "-t", "q", "-i", '{"a":1}')
    own.run("schedule", "create", *schedule, "--schedule-memo", 'team="shop"', *flags)
    for command in (
        "task-queue describe -t busy --task-queue-type workflow",
        "task-queue describe -t idle --task-queue-type activity",
        "schedule describe -s s",
        "schedule list",
        "workflow count",
        "workflow describe -w w",
        "workflow list",
        "workflow show -w w",
        "batch list",
        "operator cluster health",
        "operator namespace describe",
        "operator search-attribute list",
    ):
        words = (*command.split(), *flags)
        assert_has(own.json(*words), cli.json(*words), command)


def test_schedule_update_reports_what_it_removes(durable_server: Process) -> None:
    flags = ("-s", "s", "--type", "T", "-t", "q")
    everspan(durable_server, "schedule", "create", *flags, "--cron", "0 3 * * *", "-i", "1")
    told = everspan(durable_server, "schedule", "update", *flags, "--jitter", "1m")
    for line in ('- cron = "0 3 * * *"', "- input = [1]", '+ jitter = "1m"', "has no future time"):
        assert line in told


def test_schedule_create_warns_only_if_no_time_matches(durable_server: Process) -> None:
    def create(id: str, *flags: str) -> str:
        words = ("schedule", "create", "-s", id, "--type", "T", "-t", "q", *flags)
        return everspan(durable_server, *words)

    assert "has no future time" in create("never", "--cron", "0 3 30 2 *")
    assert "has no future time" not in create("daily", "--cron", "0 3 * * *")
    assert "has no future time" not in create("paused", "--cron", "0 3 * * *", "--paused")


def test_an_update_keeps_the_pause_and_the_workflow_id(own: Cli, name: str) -> None:
    flags = ("-s", name, "--type", "T", "-t", "q")
    own.run("schedule", "create", *flags, "--interval", "1h", "-w", "w", "-i", "1")
    own.run("schedule", "toggle", "-s", name, "--pause", "--reason", "why")
    found = own.json("schedule", "update", *flags, "--interval", "2h")["schedule"]
    started = found["action"]["startWorkflow"]
    assert found["state"] == {"paused": True, "notes": "why"}
    assert (started["workflowId"], started.get("input")) == ("w", None)
    assert found["spec"]["interval"] == [{"interval": "7200s"}]
    own.run("schedule", "toggle", "-s", name, "--unpause")
    assert "Active" in own.run("schedule", "describe", "-s", name)
    times = ("--start-time", "2026-01-01T00:00:01Z", "--end-time", "2026-01-01T00:00:02Z")
    assert "no time in this range" in own.run("schedule", "backfill", "-s", name, *times, code=1)
    own.run("schedule", "delete", "-s", name)
    assert "not found" in own.run("schedule", "delete", "-s", name, code=1)


async def test_updates(own: Cli, cli: Cli, client: Client, server, name: str) -> None:
    async with working(own, name):
        handle = await client.start_workflow(CliUpdated.run, id=name, task_queue=name)
        put = ("workflow", "update", "execute", "-w", name, "--name", "put")
        once = (*put, "-i", '"a"', "--update-id", "u")
        assert await call(own.json, *once) == await call(cli.json, *once)
        assert await call(own.run, *put, "-i", '"b"') == "2\n"
        assert "a word is wanted" in await call(own.run, *put, "-i", '""', code=1)
        # As in the guide to the HTTP API.
        url = f"http://{server.http}/api/v1/namespaces/default/workflows/{name}/update/put"
        body = {"request": {"meta": {"updateId": "http"}, "input": {"args": ["c"]}}}
        reply = await call(requests.post, url, json=body, timeout=60)
        assert reply.json()["outcome"] == {"success": [3]}
        await handle.signal(CliUpdated.end)
        assert await handle.result() == ["a", "b", "c"]


async def test_signal_with_start(own: Cli, client: Client, name: str) -> None:
    line = ("workflow", "signal-with-start", "--type", "CliTalk", "-t", name, "-w", name)
    line += ("-i", '"hello"', "--signal-name", "say", "--signal-input")
    first, second = own.json(*line, '"Ann"'), own.json(*line, '"Bob"')
    assert (first["started"], second["started"], second["runId"]) == (True, False, first["runId"])
    assert "the signal's input 1 is not valid JSON" in own.run(*line, "Bob", code=1)
    async with working(own, name):
        assert await client.get_workflow_handle_for(CliTalk.run, name).result() == "hello, Bob"


async def test_activities_and_their_task_queue(own: Cli, client: Client, name: str) -> None:
    assert "No worker polls" in own.run("task-queue", "describe", "-t", name)
    ids = (f"{name}-1", f"{name}-2")
    done, failed = [await client.start_workflow(CliWaits.run, id=i, task_queue=name) for i in ids]
    queue = own.json("task-queue", "describe", "-t", name, "--task-queue-type", "workflow")
    assert [stats["approximateBacklogCount"] for stats in queue["stats"]] == [2]
    assert "not at these rates" in own.run("task-queue", "describe", "-t", name)

    def is_started(id: str) -> bool:
        pending = own.json("workflow", "describe", "-w", id).get("pendingActivities", [{}])
        return pending[0].get("state") == "PENDING_ACTIVITY_STATE_STARTED"

    async with working(own, name):
        await call(until, lambda: all(map(is_started, ids)), lambda: "both have started")
        assert client.identity in await call(own.run, "task-queue", "describe", "-t", name)
        complete = ("activity", "complete", "-w", ids[0], "-a", "the-one", "--result", '"by hand"')
        await call(own.run, *complete)
        assert await done.result() == "by hand"
        await call(own.run, *complete, code=1)
        fail = ("activity", "fail", "-w", ids[1], "-a", "the-one")
        await call(own.run, *fail, "--reason", "no stock", "--detail", "7")
        with pytest.raises(WorkflowFailureError) as raised:
            await failed.result()
    error = raised.value.cause.cause
    assert (error.message, error.details, error.non_retryable) == ("no stock", (7,), True)


def test_a_batch_job_in_its_own_namespace(durable_server: Process) -> None:
    def run(*words: str, code: int = 0) -> str:
        return everspan(durable_server, *words, "-n", "my shop", code=code)

    run("namespace", "create")
    create = ("operator", "search-attribute", "create", "--name", "Tier", "--type")
    assert (run(*create, "int"), run(*create, "Int")) == ("Tier created", "Tier exists")
    assert "has the type Int" in run(*create, "Keyword", code=1)
    assert "Tier Int custom" in run("operator", "search-attribute", "list")
    for n in range(5):
        run("workflow", "start", "--type", "T", "-t", "q", "--search-attribute", f"Tier={n}")
    said = run("workflow", "signal", "-q", "Tier >= 0", "--name", "s", "--rps", "0.01", "-y")
    suggested = shlex.split(said.partition("progress: everspan ")[2].partition(" Signal 5")[0])
    pasted = harness.run_everspan(*suggested, check=True).stdout
    assert "Running" in pasted and "Tier >= 0" in pasted
    stop = ("batch", "terminate", "--job-id", suggested[3], "--reason", "enough")
    run(*stop)
    assert f"Failed {suggested[3]} Signal" in run("batch", "list")
    assert "there is no batch job j" in run("batch", "describe", "--job-id", "j", code=1)
    assert "already ended" in run(*stop, code=1)
    assert "5 runs (5 open), 0 schedules" in run("namespace", "delete", code=1)
    run("namespace", "delete", "--yes")
    assert "not found" in run("namespace", "describe", code=1)
