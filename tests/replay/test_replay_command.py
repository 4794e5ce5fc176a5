"""`everspan replay` with the ordinary workers of four SDKs."""

from __future__ import annotations

import json
import os
import pathlib
import random
import re
import subprocess
from typing import Any

import pytest
from replay_application import PYTHON, RENAMED, STEPS, Application, Programs, reasons_in
from temporalio.api.workflowservice import v1 as api
from temporalio.client import Client

from archives import settings
from support.builds import RUN_TIMEOUT, build_hello, call
from support.harness import process
from support.polling import eventually, until
from support.timing import long_case
from temporal_server import TemporalServer

pytestmark = pytest.mark.everspan


@pytest.fixture
def app(server, tmp_path: pathlib.Path) -> Application:
    return Application(server.address, tmp_path)


def generated_changes(count: int) -> tuple[Programs, Programs]:
    rng = random.Random(count)
    old = {
        "renamed": ["pay", "wait"],
        "last-local": ["pay", "wait"],
        "ended": ["pay", "pay", "wait"],
    }
    new = {"renamed": ["check", "wait"], "last-local": ["pay", "local", "wait"], "ended": ["pay"]}
    for step in ("pay", "local"):
        ends = {
            "returns": [],
            "fails": ["fail"],
            "same": ["wait"],
            "patched": ["patched-end", "wait"],
        }
        for kind, end in ends.items():
            old[f"{kind}-{step}"], new[f"{kind}-{step}"] = [step, "wait"], [step, *end]
    for number in range(count):
        steps = rng.choices(STEPS, k=rng.randint(1, 4))
        at, step = rng.randrange(len(steps)), rng.choice(STEPS)
        changes = {
            "same": steps,
            "patched": [*steps[:at], "patch", *steps[at:]],
            "added": [*steps[:at], step, *steps[at:]],
            "removed": [*steps[:at], *steps[at + 1 :]],
            "replaced": [*steps[:at], step, *steps[at + 1 :]],
            "reversed": steps[::-1],
        }
        for kind, changed in changes.items():
            name = f"{kind}-{number}"
            old[name], new[name] = [*steps, "pay", "wait"], [*changed, "pay", "wait"]
    return old, new


@pytest.mark.parametrize("sdk", ["python", "go", long_case("java"), long_case("typescript")])
@pytest.mark.parametrize("count", [4, long_case(40)])
async def test_it_agrees_with_the_sdks_replayer(app: Application, sdk: str, count: int) -> None:
    app.worker = PYTHON if sdk == "python" else build_hello(sdk, "programs")
    old, new = generated_changes(count)
    await app.run(old)
    saved = app.folder / "saved"
    report = json.loads(app.replay(new, "--all", "--json", "--save", saved, code=3))
    reasons = reasons_in(report["broken"])
    assert report["passed"] + len(reasons) == report["runs"] == len(old)
    assert not [name for name in reasons if name.startswith(("same", "patched"))]
    files = [*map(str, saved.iterdir())]
    said = call([*app.worker, *files], saved, RUN_TIMEOUT, **app.variables(new, "replayer"))
    # Most replayers pass code that ends where a run waits.
    ending = {name for name in new if name.startswith(("returns", "fails"))}
    # No replayer sees a local activity there.
    ending |= set() if sdk == "java" else {"last-local"}
    assert set(reasons) == ending | set(re.findall(rf"BROKEN \S+{app.queue}_([\w-]+)", said))
    assert RENAMED.endswith(reasons["renamed"])


async def test_a_sample_finds_and_counts_all_of_a_path(app: Application) -> None:
    old = {f"{step}{n}": [step, "wait"] for step in ("pay", "timer") for n in range(5)}
    await app.run(old | {"closed": ["pay"]})
    new = old | {f"pay{n}": ["check", "wait"] for n in range(5)}
    saved = app.folder / "saved"
    first, second, third = app.replay(new, "--sample", 3, "--save", saved, code=3).splitlines()
    assert first == "5 of 10 open workflows would break."
    assert re.fullmatch(rf"  Program, 5 runs such as {app.queue}_pay\d: {RENAMED}", second)
    assert third.startswith("Left out: 2 runs with the same steps")
    assert "1 of 1 closed" in app.replay({"closed": ["pay", "pay"]}, "--closed", code=3)

    assert "Replayed 6 of 6 histories" in app.replay(old, "--from", saved, code=0)
    elsewhere = 'TEMPORAL_NAMESPACE=other PROGRAMS={} "$@" & exec "$@"'
    app.worker = ["sh", "-c", elsewhere, "sh", *PYTHON]
    assert "Replayed 6 of 6 histories" in app.replay(old, "--from", saved, code=0)
    app.worker = PYTHON
    ending = old | {f"pay{n}": ["stumble", "pay"] for n in range(5)}
    assert "the new code ends the workflow" in app.replay(ending, "--from", saved, code=3)
    (saved / "cut.json").write_text('{"events": [')
    assert "cut.json: it is cut off" in app.replay(old, "--from", saved, code=1)


async def test_the_source_may_be_a_temporal_server(
    tmp_path: pathlib.Path, request: pytest.FixtureRequest
) -> None:
    temporal = TemporalServer(tmp_path)
    request.addfinalizer(temporal.stop)
    temporal.start()
    app, client = Application(temporal.address, tmp_path), await Client.connect(temporal.address)
    old = {"renamed": ["pay", "wait"], "same": [*STEPS, "wait"]}
    await app.run(old)

    async def is_listed() -> bool:
        return (await client.count_workflows(f"WorkflowId STARTS_WITH '{app.queue}'")).count == 2

    await eventually(is_listed, "both runs in the list")
    said = app.replay(old | {"renamed": ["check", "wait"]}, "--all", code=3)
    assert "1 of 2 open workflows would break" in said and RENAMED in said


async def test_the_source_may_be_the_archive(tmp_path: pathlib.Path) -> None:
    async def archived() -> Any:
        request = api.ListArchivedWorkflowExecutionsRequest(namespace="default", page_size=1)
        return (await service.list_archived_workflow_executions(request)).executions

    (store := tmp_path / "store").mkdir()
    own = process(tmp_path)
    own.environment = settings(store)
    on = {f"{kind}_archival_state": "ARCHIVAL_STATE_ENABLED" for kind in ("history", "visibility")}
    with own:
        app = Application(own.address, tmp_path)
        service = (await Client.connect(own.address)).workflow_service
        await service.update_namespace(api.UpdateNamespaceRequest(namespace="default", config=on))
        await app.run({"one": ["pay"]})
        await eventually(archived, "the archived run")
        said = app.replay({"one": ["check"]}, "--archived", code=3)
    assert "1 of 1 archived workflows would break" in said and RENAMED in said


async def test_pinned_runs_count_only_for_their_version(app: Application) -> None:
    await app.run({"one": ["pay", "wait"]}, BUILD_ID="1")
    new = {"one": ["check", "wait"]}
    assert "1 run pinned to another version" in app.replay(new, code=0, BUILD_ID="2")
    assert RENAMED in app.replay(new, code=3, BUILD_ID="1")
    said = app.replay(new, "--timeout", "20s", code=1, QUEUE="other")
    assert f'does not poll the task queue "{app.queue}"' in said


async def test_an_empty_choice_and_another_namespace(app: Application) -> None:
    assert "no open workflows" in app.replay({}, code=1)
    app.replay({}, "--allow-empty", code=0)
    await app.run(old := {"one": ["pay", "wait"]})
    app.worker = ["env", "TEMPORAL_NAMESPACE=other", *PYTHON]
    said = app.replay(old, "--timeout", "20s", code=1)
    assert "a worker of the namespace other" in said and 'polls the namespace "other"' in said
    said = app.replay(old, code=1, TEMPORAL_PROFILE="prod", TEMPORAL_NAMESPACE="")
    assert "cannot use the profile" in said


async def test_every_run_is_checked_and_samples_span_all_ages(app: Application) -> None:
    old = {str(age): ["pay", "wait"] for age in range(7)}
    with app.deployed(old):
        for name in old:
            await app.start_and_wait(name)
    saved = app.folder / "saved"
    assert "1 of 7" in app.replay(old | {"1": ["check", "wait"]}, "--save", saved, code=3)
    assert sorted(file.name.split(".")[0][-1] for file in saved.iterdir()) == ["0", "3", "6"]


async def test_go_workers_may_encode_their_failures(server, tmp_path: pathlib.Path) -> None:
    app = Application(server.address, tmp_path, "go")
    await app.run(old := {"same": ["pay", "wait"], "renamed": ["pay", "wait"]})
    new = old | {"renamed": ["check", "wait"]}
    for failures in ("encoded", "compressed"):
        said = app.replay(new, code=3, FAILURES=failures)
        assert "1 of 2" in said and RENAMED in said and "judged" not in said
    assert "2 runs could not be judged" in app.replay(new, code=1, FAILURES="unlogged")


@pytest.mark.long
async def test_a_run_that_fails_already(app: Application) -> None:
    await app.run({"one": ["pay", "wait"]})
    new = {"one": ["check", "wait"]}
    handle = (await Client.connect(app.address)).get_workflow_handle(f"{app.queue}_one")
    await handle.signal("wake")

    async def has_failed() -> bool:
        return "NON_DETERMINISTIC_ERROR" in (await handle.fetch_history()).to_json()

    with subprocess.Popen(app.worker, env=os.environ | app.variables(new, "real")) as worker:
        try:
            await eventually(has_failed, "the task's failure")
        finally:
            worker.kill()
    assert f"{RENAMED} (it fails to replay on its present worker too)" in app.replay(new, code=3)


def test_the_worker_inherits_no_access(app: Application) -> None:
    app.worker = ["sh", "-c", "env | grep -E 'TEMPORAL|OUR_'; cat $TEMPORAL_CONFIG_FILE; exit 7"]
    secrets = dict.fromkeys(["TEMPORAL_API_KEY", "OUR_KEY", "TEMPORAL_MTLS_KEY"], "hush")
    others = {"TEMPORAL_TLS": "false", "OUR_SERVER": app.address, "TEMPORAL_CODEC_KEY": "kept"}
    said = app.replay({}, code=1, TEMPORAL_SECRET_KEY="codec", **secrets, **others)
    assert "TEMPORAL_SECRET_KEY=codec" in said and "[profile.default]" in said
    assert "exit status: 7" in said and "OUR_SERVER=127.0.0.1:" in said and "=kept" in said
    assert "hush" not in said and app.address not in said


def test_a_worker_that_does_not_arrive_is_ended(app: Application) -> None:
    app.worker = ["sh", "-c", "sleep 600 & echo $!; wait"]
    said = app.replay({}, "--timeout", "2s", code=1)
    assert "may have connected to another server" in said

    def is_gone() -> bool:
        state = subprocess.run(["ps", "-o", "state=", "-p", said.split()[-1]], capture_output=True)
        return state.stdout.strip() in (b"", b"Z")

    until(is_gone, "the end of the worker's child")
    app.worker = ["no-such-worker"]
    assert "cannot start no-such-worker" in app.replay({}, code=1)


@pytest.mark.parametrize("sdk", ["python", "go", "java", long_case("typescript")])
async def test_timer_added_before_a_pending_one_breaks_but_an_edited_duration_passes(
    app: Application, sdk: str
) -> None:
    app.worker = PYTHON if sdk == "python" else build_hello(sdk, "programs")
    days, week = "sleep-259200", "sleep-604800"
    changes = {
        "same": ([days], [days]),
        "added": ([days], ["timer", days]),
        "added-later": (["pay", "local", days], ["pay", "local", "timer", days]),
        "patched": ([days], ["patched-sleep", days]),
        "edited": ([days, "local"], [week, "local"]),
        "edited-loop": ([days, days], [week, week]),
        "unclear": ([days, "sleep-60"], [week, "sleep-60"]),
    }
    if sdk == "python":
        changes["parallel"] = (["two-timers"], ["two-timers"])
    old, new = ({name: [*both[n], "wait"] for name, both in changes.items()} for n in (0, 1))
    await app.run(old)
    if sdk != "java":
        await app.client.get_workflow_handle(f"{app.queue}_added").signal("item", "tea")
    report = json.loads(app.replay(new, "--json", code=3))
    broken = reasons_in(report["broken"])
    assert set(broken) == {"added", "added-later"}, report
    assert "before its pending timer of 3 d" in broken["added"]
    assert set(reasons_in(report["edited_timers"])) == {"edited", "edited-loop"}
    assert set(reasons_in(report["not_replayed"])) == {"unclear"}
    new |= {name: old[name] for name in broken}
    assert "a duration was edited in 3 runs" in app.replay(new, "--allow-partial", code=0)
