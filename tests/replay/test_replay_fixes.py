"""`everspan replay` tries new code on the pending task of a run."""

from __future__ import annotations

import asyncio
import json
import pathlib

import pytest
from replay_application import Application, Programs, reasons_in
from temporalio.client import WorkflowHandle

from support.builds import RUN_TIMEOUT
from support.polling import eventually
from support.timing import long_case

pytestmark = pytest.mark.everspan

SHIPS = 'run the activity "ship"'


async def until_stuck(handle: WorkflowHandle) -> None:
    async def has_failed() -> bool:
        return "EVENT_TYPE_WORKFLOW_TASK_FAILED" in (await handle.fetch_history()).to_json()

    await eventually(has_failed, f"the failure of {handle.id}", timeout=RUN_TIMEOUT)


async def get_stuck(app: Application, programs: Programs) -> None:
    with app.deployed(programs):
        for handle in [await app.start(name) for name in programs]:
            await until_stuck(handle)


@pytest.mark.parametrize("sdk", ["python", *map(long_case, ["go", "typescript", "java"])])
async def test_a_fix_is_tried_on_the_failing_task(server, tmp_path: pathlib.Path, sdk: str) -> None:
    app = Application(server.address, tmp_path, sdk)
    new = {
        "order's": ["pay", "ship"],
        "first": ["ship"],
        "timer": ["pay", "timer"],
        "child": ["pay", "random"],
        "ends": ["pay"],
        "local": ["pay", "local", "crash"],
        "unfixed": ["pay", "crash"],
        "incompatible": ["check", "ship"],
    }
    old = {name: ["pay", "crash"] for name in new} | {"first": ["crash"]}
    await get_stuck(app, old)
    id = f"{app.queue}_order's"
    assert app.replay(new, "-w", id, code=0).splitlines() == [
        f"{id} gets past its failing task. Next it would {SHIPS}.",
        "Not checked: payload sizes and search attributes. --run-local-activities checks them.",
        f'After you deploy the fix, run: everspan workflow retry --now -w "{id}"',
    ]
    if sdk == "python":
        assert "as failed" in app.replay({"order's": ["pay", "fail"]}, "-w", id, code=1)
        alias = app.address.replace("127.0.0.1", "localhost")
        said = app.replay(new, "-w", id, "--address", alias, code=0)
        assert said.endswith(f" --address {alias}\n")
    said = app.replay(old, "-w", id, code=3)
    source = {"python": "program_worker.py", "go": "main.go", "java": "Programs.java"}
    assert "would still fail" in said and "bug in the code" in said
    assert source.get(sdk, "at Program") in said

    await app.start("unstarted")
    report = json.loads(app.replay(new | {"unstarted": ["crash"]}, "--json", code=3))
    assert reasons_in(report["fixed"]) == {
        "order's": SHIPS,
        "first": SHIPS,
        "timer": "start a timer",
        "child": "start a child workflow",
        "ends": "complete",
    }
    assert set(reasons_in(report["broken"])) == {"unfixed", "incompatible", "unstarted"}
    assert set(reasons_in(report["not_replayed"])) == {"local"}
    assert (report["passed"], report["still_failing"]) == (5, 2)


@pytest.mark.parametrize("sdk", [long_case("python"), "go", long_case("typescript")])
async def test_local_activities_run_on_request(server, tmp_path: pathlib.Path, sdk: str) -> None:
    app = Application(server.address, tmp_path, sdk)
    new = {
        "fixed": ["pay", "local", "ship"],
        "patched": ["pay", "patched-crash", "ship"],
        "unfixed": ["pay", "local", "crash"],
    }
    await get_stuck(app, {name: ["pay", "crash"] for name in new})
    report = json.loads(app.replay(new, "--json", "--run-local-activities", code=3))
    assert reasons_in(report["fixed"]) == {"fixed": SHIPS, "patched": SHIPS}
    assert set(reasons_in(report["broken"])) == {"unfixed"}
    assert (tmp_path / "replayed").exists()


async def test_commands_that_the_server_would_reject(server, tmp_path: pathlib.Path) -> None:
    app = Application(server.address, tmp_path)
    new = {"tagged": ["pay", "attribute", "ship"], "large": ["pay", "large"]}
    await get_stuck(app, {name: ["pay", "crash"] for name in new})
    report = json.loads(app.replay(new, "--json", "--run-local-activities", code=3))
    reasons = reasons_in(report["broken"])
    assert '"UnknownPlan"' in reasons["tagged"] and "payload" in reasons["large"].lower()
    assert not report["fixed"]


async def test_no_fix_passes_untried(server, tmp_path: pathlib.Path) -> None:
    app, programs = Application(server.address, tmp_path), {"one": ["pay", "wait"]}
    with app.deployed(programs):
        handle = await app.start_and_wait("one")
        update = asyncio.create_task(handle.execute_update("explode"))
        await until_stuck(handle)
        update.cancel()
    assert "an update that is not in the history" in app.replay(programs, "-w", handle.id, code=1)
    assert 'no open workflows with the ID "typo"' in app.replay(programs, "-w", "typo", code=1)
