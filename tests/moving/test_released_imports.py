"""After an upgrade, filters and retries treat the last release's imports like new ones."""

from __future__ import annotations

import asyncio
import base64
import subprocess
from pathlib import Path

import pytest
from temporalio.api.workflowservice.v1 import (
    PollWorkflowTaskQueueRequest,
    RespondWorkflowTaskCompletedRequest,
)
from temporalio.client import Client

from pair import Pair
from support.harness import Process, process, run_everspan
from support.moving.history_files import bring, command, namespace
from support.polling import eventually
from support.tools import release_0_4

pytestmark = pytest.mark.everspan


@pytest.fixture
def released(tmp_path: Path) -> Process:
    server = process(tmp_path, tmp_path / "data")
    server.release = release_0_4()
    return server


async def test_filters_find_lists_in_keywords(
    pair: Pair, released: Process, name: str, tmp_path: Path
) -> None:
    async def found(value: str) -> list[str]:
        runs = client.list_workflows(f"EverspanKeyword = '{value}'")
        return sorted([run.id async for run in runs])

    async def are_found() -> bool:
        return await found("red") == await found("blue") == ids

    old = await Client.connect(pair.old.address)
    ids = closed, _, live = [f"{name}-{mode}" for mode in ("closed", "copy", "live")]
    one, two = (base64.b64encode(value).decode() for value in (b'"red"', b'["red", "blue"]'))
    with released:
        client = await Client.connect(released.address)
        for id in ids:
            words = f"workflow start -w {id} --type Order --task-queue q --search-attribute"
            command(old, *words.split(), 'EverspanKeyword="red"')
            if id == closed:
                await old.get_workflow_handle(id).terminate()
            history = (await old.get_workflow_handle(id).fetch_history()).to_json()
            (file := tmp_path / "order.json").write_text(history.replace(one, two))
            bring(client, file, *["--begin"] * (id == live))
        assert await found("red") == []
    released.release = None
    with released:
        await eventually(are_found, "the lists in the index")
    with released:
        assert await are_found()
        for id in ids:
            command(client, "workflow", "delete", "-w", id, "--yes")
        ids = []
        await eventually(are_found, "an empty index")


async def fail_beside_an_activity(client: Client, id: str) -> None:
    await client.start_workflow("Order", id=id, task_queue="q")
    service, within = client.workflow_service, {"namespace": client.namespace}
    task = await service.poll_workflow_task_queue(
        PollWorkflowTaskQueueRequest(**within, task_queue={"name": "q"})
    )
    charge = {
        "activity_id": "1",
        "activity_type": {"name": "charge"},
        "task_queue": {"name": "q"},
        "start_to_close_timeout": {"seconds": 60},
    }
    commands = [
        {"command_type": f"COMMAND_TYPE_{kind.upper()}", f"{kind}_command_attributes": attributes}
        for kind, attributes in [
            ("schedule_activity_task", charge),
            ("fail_workflow_execution", {"failure": {"message": "no"}}),
        ]
    ]
    await service.respond_workflow_task_completed(
        RespondWorkflowTaskCompletedRequest(**within, task_token=task.task_token, commands=commands)
    )


async def test_a_retry_warns_of_open_activities(
    pair: Pair, released: Process, tmp_path: Path
) -> None:
    """Only of its own run does the server know that no worker took the activity."""
    old = await namespace(pair.old)
    with released:
        client = await Client.connect(released.address, namespace=old.namespace)
        await fail_beside_an_activity(old, "moved")
        servers = ["--from", pair.old.address, "--to", released.address]
        move = ["import", *servers, "--namespace", old.namespace, "--closed"]
        await asyncio.to_thread(subprocess.run, [str(release_0_4()), *move], check=True, timeout=60)
        await fail_beside_an_activity(old, "file")
        command(old, "export", "-w", "file", str(tmp_path / "file.json"))
        bring(client, tmp_path / "file.json")
        await fail_beside_an_activity(client, "own")
    released.release = None
    with released:
        words = f"workflow retry --dry-run --address {released.address} -n {old.namespace} -w"
        said = {id: run_everspan(*words.split(), id).stdout for id in ("moved", "file", "own")}
    warned = [id for id in said if "repeats activity charge, which had begun" in said[id]]
    assert warned == ["moved", "file"] and "own" in said["own"], said
