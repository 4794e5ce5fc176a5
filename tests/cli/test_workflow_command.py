"""`everspan workflow` beside `temporal workflow`: the same lines give the same results."""

from __future__ import annotations

import asyncio
import json
import pathlib
import re
from datetime import timedelta
from typing import Any

import pytest
import requests
from raw_worker import RawWorker
from temporalio import workflow
from temporalio.client import Client, WorkflowHistory
from temporalio.common import RetryPolicy
from temporalio.exceptions import ApplicationError
from temporalio.worker import Replayer, UnsandboxedWorkflowRunner, Worker

from command import Cli
from support import harness
from support.concurrency_limits import Limits
from support.harness import binary, run_everspan
from support.polling import until
from work import CliTalk, started, status, working

pytestmark = pytest.mark.everspan

call = asyncio.to_thread


@pytest.fixture
def own(server, tmp_path: pathlib.Path) -> Cli:
    return Cli(binary(), server.address, tmp_path)


@workflow.defn(name="CliChain")
class CliChain:
    """Continues as new `left` times, then ends as it is told."""

    @workflow.run
    async def run(self, left: int, end: str) -> str:
        await asyncio.sleep(0.01)
        if left:
            workflow.continue_as_new(args=[left - 1, end])
        if end == "fail" or (end == "retry" and workflow.info().attempt == 1):
            raise ApplicationError("no stock", type="Empty")
        return end


def chains(client: Client, queue: str) -> Worker:
    runner = UnsandboxedWorkflowRunner()
    return Worker(client, task_queue=queue, workflows=[CliChain], workflow_runner=runner)


def known_part(ours: Any, theirs: Any) -> Any:
    """Our JSON without the fields that `theirs` lacks: `temporal` may know an older API."""
    if isinstance(ours, dict) and isinstance(theirs, dict):
        return {key: known_part(ours[key], theirs[key]) for key in ours if key in theirs}
    if isinstance(ours, list) and isinstance(theirs, list) and len(ours) == len(theirs):
        return [known_part(*pair) for pair in zip(ours, theirs, strict=True)]
    return ours


def same(own: Cli, cli: Cli, *words: str) -> Any:
    """The JSON of a command, which both programs must agree on."""
    ours, theirs = own.json("workflow", *words), cli.json("workflow", *words)
    assert known_part(ours, theirs) == theirs, words
    return ours


def events(cli: Cli, name: str, *more: str) -> list[dict[str, Any]]:
    return cli.json("workflow", "show", "-w", name, *more)["events"]


def of_type(history: list[dict[str, Any]], kind: str) -> list[dict[str, Any]]:
    key = f"{kind}EventAttributes"
    return [event[key] for event in history if key in event]


def test_a_start_records_the_same(own: Cli, cli: Cli, name: str, tmp_path: pathlib.Path) -> None:
    (tmp_path / "a.json").write_text('{"b": [1, 2]}\n')
    (tmp_path / "b.bin").write_bytes(b"\x00\xff")
    files = ["--input-file", str(tmp_path / "a.json"), "--input-file", str(tmp_path / "b.bin")]
    variants = [
        [],
        ["-i", "-5", "--input", '"x"', "--memo", 'a={"b":1}', "--memo", "none=null"],
        [*files, "--input-meta", "encoding=json/plain", "--input-meta", "encoding=binary/plain"],
        ["-i", "AP8=", "--input-base64", "--input-meta", "encoding=x", "--input-meta", "k=v=w"],
        ["--execution-timeout", "2d", "--run-timeout", "1h30m", "--task-timeout", "5s"],
        ["--start-delay", "1h", "--static-summary", "ä", "--static-details", "- a\n- b"],
        ["--priority-key", "2", "--fairness-key", "k", "--fairness-weight", "1.5"],
        ["--search-attribute", 'EverspanKeyword="k"', "--fail-existing=false"],
        ["--headers", 'h="v"', "--id-reuse-policy", "RejectDuplicate"],
    ]
    for n, flags in enumerate(variants):
        recorded = []
        for program in (own, cli):
            id = f"{name}-{n}-{len(recorded)}"
            words = ["--name", "T", "-t", name, "-w", id, "--identity", "me", *flags]
            reply = program.json("workflow", "start", *words)
            first = events(own, id)[0]
            # `temporal` sends an empty header.
            first["workflowExecutionStartedEventAttributes"].setdefault("header", {})
            text = json.dumps(
                [reply, first.get("userMetadata"), of_type([first], "workflowExecutionStarted")]
            )
            text = text.replace(id, "ID").replace(reply["runId"], "RUN")
            recorded.append(json.loads(re.sub(r'"\d{4}-\d\d-\d\dT[^"]*"', '"TIME"', text)))
        assert recorded[0] == recorded[1], flags


def test_a_taken_id(own: Cli, cli: Cli, name: str) -> None:
    run_id = started(own, "T", name)
    start = ["start", "--type", "T", "-t", name, "-w", name]
    assert same(own, cli, *start)["runId"] == run_id
    assert same(own, cli, *start, "--id-conflict-policy", "UseExisting")["runId"] == run_id
    for program in (own, cli):
        assert "already" in program.run("workflow", *start, "--fail-existing", code=1)
    assert started(own, "T", name, "--id-conflict-policy", "terminateexisting") != run_id
    own.run("workflow", "terminate", "-w", name)
    own.run("workflow", *start, "--id-reuse-policy", "RejectDuplicate", "--fail-existing", code=1)


async def test_a_life_reads_the_same(own: Cli, cli: Cli, name: str) -> None:
    this = ("-w", name)
    async with working(cli, name):
        await call(started, own, "CliTalk", name, "-i", '"Hello"', "--memo", 'a="b"')
        heard = await call(same, own, cli, "query", *this, "--type", "heard", "-i", '"w"')
        assert heard["queryResult"] == ["w="]
        assert "\n  File " in await call(own.run, "workflow", "stack", *this)
        unknown = await call(own.run, "workflow", "query", *this, "--name", "nope", code=1)
        assert "nope" in unknown
        await call(same, own, cli, "describe", *this)
        await call(own.run, "workflow", "signal", *this, "--name", "say", "-i", '"you"')
        assert (await call(same, own, cli, "result", *this))["result"] == "Hello, you"
    rejected = ("--name", "heard", "--reject-condition", "not_open")
    assert "status Completed" in own.run("workflow", "query", *this, *rejected, code=1)
    assert same(own, cli, "describe", *this)["result"] == "Hello, you"
    same(own, cli, "describe", *this, "--no-json-shorthand-payloads")
    history = same(own, cli, "show", *this)
    assert events(own, name, "--reverse") == history["events"][::-1]
    replayer = Replayer(workflows=[CliTalk], workflow_runner=UnsandboxedWorkflowRunner())
    await replayer.replay_workflow(WorkflowHistory.from_json(name, history))
    text = own.run("workflow", "show", *this)
    assert re.search(r'WorkflowExecutionSignaled +say\("you"\)\n', text), text
    assert text.endswith('Outcome\n  Status  COMPLETED\n  Result  "Hello, you"\n'), text
    assert re.search(r"signalName +say\n", own.run("workflow", "show", *this, "--detailed"))
    assert re.search(r'Memo +a="b"\n', own.run("workflow", "describe", *this))
    assert re.search(r"memo.fields.a +b\n", own.run("workflow", "describe", *this, "--raw"))


async def test_what_a_workflow_waits_for(own: Cli, name: str) -> None:
    async with working(own, name):
        await call(started, own, "CliRetries", name)

        def failing() -> str:
            text = own.run("workflow", "describe", "-w", name)
            return text if "Last failure" in text else ""

        text = await asyncio.to_thread(until, failing, "the activity fails")
    assert re.search(r"Last failure +RuntimeError: attempt 1\n", text), text
    assert re.search(r"Next attempt +in (59 min|1 h)", text), text


async def test_why_a_workflow_task_fails(own: Cli, name: str) -> None:
    async with working(own, name):
        await call(started, own, "NoWorkerKnowsIt", name)

        def failing() -> str:
            text = own.run("workflow", "describe", "-w", name)
            return text if "Failure" in text else ""

        text = await asyncio.to_thread(until, failing, "the workflow task fails")
        await call(own.run, "workflow", "terminate", "-w", name)
    assert re.search(r"Pending workflow task\n.*Failure .*NoWorkerKnowsIt", text, re.DOTALL), text


async def test_results_and_exit_codes(own: Cli, cli: Cli, name: str) -> None:
    client = await Client.connect(own.address)
    execute = ("workflow", "execute", "--type", "CliChain", "-t", name, "-i", "1", "-i")
    async with chains(client, name):
        text = await call(own.run, *execute, '"done"')
        assert text.count("WorkflowExecutionStarted") == 2 and text.endswith('"done"\n'), text
        ours, theirs = [
            await call(one.json, *execute, '"done"', "--detailed") for one in (own, cli)
        ]
        assert ours.keys() == theirs.keys() and ours["result"] == theirs["result"] == "done"
        assert len(ours["history"]["events"]) == len(theirs["history"]["events"])
        for program in (own, cli):
            assert "no stock" in await call(program.run, *execute, '"fail"', code=1)
        policy = RetryPolicy(initial_interval=timedelta(milliseconds=10))
        handle = await client.start_workflow(
            CliChain.run, args=[0, "retry"], id=name, task_queue=name, retry_policy=policy
        )
        first = ("-w", name, "-r", handle.first_execution_run_id)
        assert (await call(own.json, "workflow", "result", *first))["result"] == "retry"
    assert re.search(r"Status +FAILED\n", own.run("workflow", "describe", *first))
    for command in ("describe", "show", "result", "cancel", "terminate"):
        for program in (own, cli):
            assert "not found" in program.run("workflow", command, "-w", name + "-no", code=1)


async def test_lists_and_histories_have_all_pages(own: Cli, cli: Cli, name: str) -> None:
    client = await Client.connect(own.address)
    ids = [f"{name}-{n}" for n in range(12)]
    handles = [await client.start_workflow("T", id=id, task_queue=name) for id in ids]
    these = ("-q", f"TaskQueue = '{name}'")
    await asyncio.to_thread(
        until, lambda: own.json("workflow", "count", *these) == {"count": "12"}, "listed"
    )
    listed = same(own, cli, "list", *these)
    assert sorted(one["execution"]["workflowId"] for one in listed) == sorted(ids)
    assert own.json("workflow", "list", *these, "--page-size", "5") == listed
    assert own.json("workflow", "list", *these, "--page-size", "5", "--limit", "7") == listed[:7]
    lines = own.run("workflow", "list", *these, "-o", "jsonl").splitlines()
    assert [json.loads(line) for line in lines] == listed
    assert len(own.run("workflow", "list", *these, "--page-size", "5").splitlines()) == 13
    assert same(own, cli, "list", "-q", "TaskQueue = 'nobody has it'") == []
    same(own, cli, "count", "-q", f"{these[1]} GROUP BY ExecutionStatus")
    assert own.run("workflow", "list", *these, "-o", "none") == ""
    assert "invalid query" in own.run("workflow", "list", "-q", "((", code=1)

    for _ in range(11):
        await asyncio.gather(*(handles[0].signal("s") for _ in range(100)))
    history = same(own, cli, "show", "-w", ids[0])["events"]
    assert [int(event["eventId"]) for event in history] == list(range(1, 1103))
    assert events(own, ids[0], "--reverse") == history[::-1]


def test_cancel_and_terminate_record_the_same(own: Cli, cli: Cli, name: str) -> None:
    recorded = []
    for program in (own, cli):
        id = f"{name}-{len(recorded)}"
        started(own, "T", id)
        this = ("-w", id, "--identity", "me")
        assert (
            program.json("workflow", "signal", *this, "--type", "s", "-i", "1", "-i", "2") is None
        )
        assert program.json("workflow", "cancel", *this) is None
        assert program.json("workflow", "terminate", *this, "--reason", "enough") is None
        program.run("workflow", "terminate", *this, code=1)
        program.run("workflow", "result", "-w", id, code=1)
        history = events(own, id)
        kinds = ("Signaled", "CancelRequested", "Terminated")
        found = [of_type(history, f"workflowExecution{kind}")[0] for kind in kinds]
        recorded.append([{**one, "requestId": ""} for one in found])
    assert recorded[0] == recorded[1]


async def test_resets_choose_the_same_event(own: Cli, cli: Cli, name: str) -> None:
    client = await Client.connect(own.address)
    async with chains(client, name):
        handle = await client.start_workflow(CliChain.run, args=[1, "x"], id=name, task_queue=name)
        await handle.result()
    base = ("-w", name, "-r", (await handle.describe()).run_id, "--reason", "again")
    builds = own.json("workflow", "describe", "-w", name, "--reset-points")

    def reset(program: Cli, *point: str) -> tuple[str, int]:
        run_id = program.json("workflow", "reset", *base, *point)["runId"]
        history = events(own, name, "-r", run_id)
        failed = of_type(history, "workflowTaskFailed")[-1]
        return failed["baseRunId"], len(history)

    types = ("FirstWorkflowTask", "LastWorkflowTask", "LastContinuedAsNew")
    points = [("-t", kind) for kind in types] + [("-e", "4")]
    ours = [reset(own, *point) for point in points]
    assert ours == [reset(cli, *point) for point in points]
    assert len(set(ours)) == 3
    by_build = reset(own, "-t", "BuildId", "--build-id", builds[0]["BuildId"])
    assert by_build == (handle.first_execution_run_id, ours[0][1])
    assert "no reset point" in own.run(
        "workflow", "reset", *base, "-t", "BuildId", "--build-id", "none", code=1
    )

    own.run("workflow", "signal", "-w", name, "--name", "s")
    again = ("workflow", "reset", "-w", name, "--reason", "r", "-t", "FirstWorkflowTask")
    for more, signals in (((), 1), (("--reapply-exclude", "All"), 0)):
        own.run(*again, *more)
        assert len(of_type(events(own, name), "workflowExecutionSignaled")) == signals


@pytest.mark.parametrize("tasks", ["", "Started", "Failed", "Failed Completed", "Completed Failed"])
async def test_the_page_chooses_the_same_event(server, own: Cli, name: str, tasks: str) -> None:
    raw = RawWorker(await Client.connect(own.address), name)
    run_id = (await raw.start()).result_run_id
    for end in tasks.split():
        task = await raw.call("PollWorkflowTaskQueue", task_queue=raw.queue)
        if end != "Started":
            await raw.call(f"RespondWorkflowTask{end}", task_token=task.task_token)
        await raw.handle.signal("s")
    await raw.handle.signal("s")
    url = f"http://{server.http}/ui/default/workflows/{name}/{run_id}/reset"
    choices = requests.get(url, timeout=30).text

    def reset(*point: str) -> list[str]:
        own.run("workflow", "reset", "-w", name, "-r", run_id, "--reason", "r", *point)
        return [event["eventType"] for event in events(own, name)]

    for label, kind in (("The start", "FirstWorkflowTask"), ("The last", "LastWorkflowTask")):
        event = re.findall(rf'value="(\d+)">{label}', choices)
        page = requests.get(url, {"event": event}, timeout=30).text
        [point] = re.findall(r'name="point" value="(\d+)"', page)
        assert reset("-e", point) == reset("-t", kind), kind


@workflow.defn(name="CliParent")
class CliParent:
    @workflow.run
    async def run(self) -> None:
        for _ in range(2):
            await workflow.execute_child_workflow(CliChain.run, args=[0, "x"])


async def test_a_reset_warns_of_repeated_steps(own: Cli, name: str) -> None:
    client = await Client.connect(own.address)
    options = {"workflows": [CliParent, CliChain], "workflow_runner": UnsandboxedWorkflowRunner()}
    async with Worker(client, task_queue=name, **options):
        await client.execute_workflow(CliParent.run, id=name, task_queue=name)

    def warnings(point: str) -> str:
        words = ["workflow", "reset", "-w", name, "-r", run_id, "--reason", "r", "-t", point]
        return run_everspan(*words, "--address", own.address, check=True).stderr

    run_id = (await client.get_workflow_handle(name).describe()).run_id
    started(own, "CliParent", f"{name}-new")
    batch = ["workflow", "reset", "-q", f"WorkflowId IN ('{name}', '{name}-new')", "--reason", "r"]
    asked = run_everspan(*batch, "-t", "FirstWorkflowTask", "--address", own.address, input="")
    assert f"1 of 2 runs, such as {name}: the new run may repeat 2 activities" in asked.stderr
    assert f"{name}-new: the run has no workflow task" in asked.stderr and asked.returncode == 1
    first, second = warnings("FirstWorkflowTask"), warnings("LastWorkflowTask")
    assert "may repeat 2 activities or children" in first and "later runs" not in first
    assert "may repeat" not in second and "later runs" in second
    batch = ["workflow", "reset", "-q", f"RunId = '{run_id}'", "--reason", "r"]
    asked = run_everspan(*batch, "-t", "FirstWorkflowTask", "--address", own.address, input="")
    assert "a later run has replaced it, so the job fails" in asked.stderr
    assert "Reset 0 runs, but not 1 that later runs have replaced," in asked.stderr


async def test_a_reset_checks_more_than_a_page_of_runs(own: Cli, name: str) -> None:
    client = await Client.connect(own.address)
    starts = (client.start_workflow("T", id=f"{name}-{n}", task_queue=name) for n in range(105))
    handles = await asyncio.gather(*starts)
    await asyncio.gather(*(handle.terminate() for handle in handles))
    batch = ["workflow", "reset", "-q", f"TaskQueue = '{name}'", "--reason", "r"]
    point = ["-t", "BuildId", "--build-id", "none"]
    asked = run_everspan(*batch, *point, "--address", own.address, input="")
    assert "105 of 105 runs" in asked.stderr and "were checked" not in asked.stderr, asked.stderr


def test_a_batch_job_has_only_the_rate_that_it_asks_for(tmp_path: pathlib.Path) -> None:
    with harness.process(tmp_path, tmp_path / "data") as node:
        cancel = ["workflow", "cancel", "-q", "TaskQueue = 'q'", "--yes", "--json"]
        for flags, rate in [([], 0), (["--rps", "5000"], 5000)]:
            done = harness.run_everspan(*cancel, *flags, "--address", node.address, check=True)
            job = json.loads(done.stdout)["batchJobId"]
            details = Limits(node.http).call("DescribeBatchJob", job_id=job)
            assert details.get("per_second", details.get("perSecond", 0)) == rate, details


async def test_batch_jobs(own: Cli, cli: Cli, name: str) -> None:
    run_id = started(own, "T", name)
    these = ("-q", f"TaskQueue = '{name}'", "--yes")
    await asyncio.to_thread(until, lambda: own.json("workflow", "list", *these[:2]), "listed")

    async def job(*words: str) -> None:
        job_id = own.json("workflow", *words, *these, "--reason", "why")["batchJobId"]

        def completed() -> Any:
            described = cli.json("batch", "describe", "--job-id", job_id)
            return described["state"].endswith("COMPLETED") and described

        described = await asyncio.to_thread(until, completed, f"{words} completes")
        assert (described["reason"], described["completeOperationCount"]) == ("why", "1")

    await job("signal", "--name", "s", "-i", "7", "--rps", "50")
    await job("cancel")
    history = events(own, name)
    assert of_type(history, "workflowExecutionSignaled")[0]["signalName"] == "s"
    assert of_type(history, "workflowExecutionCancelRequested")
    await job("terminate")
    assert status(own, name) == "TERMINATED"
    await job("reset", "--type", "FirstWorkflowTask")
    info = own.json("workflow", "describe", "-w", name)["workflowExecutionInfo"]
    assert info["execution"]["runId"] != run_id
