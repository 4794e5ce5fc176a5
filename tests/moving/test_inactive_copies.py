"""The server states that a run is an inactive copy, and follows chains whose runs got new IDs."""

from __future__ import annotations

import json
import pathlib

import pytest
from families import FAMILY, family
from temporalio.api.workflowservice.v1 import DeleteWorkflowExecutionRequest
from temporalio.client import Client
from temporalio.service import RPCError

from helpers import working
from movable import QUEUE, Chain, Waits
from pair import Pair
from support.harness import Server, process, run_everspan
from support.moving.clients import workers
from support.moving.history_files import MODES, bring, command, export, namespace
from support.polling import eventually
from support.stored import stored_case

pytestmark = pytest.mark.everspan

COPIES = "EverspanRunMode = 'InactiveCopy'"


async def copy_beside_its_original(server: Server, folder: pathlib.Path) -> tuple[Client, str]:
    """A namespace with both, and the copy's run ID."""
    client = await namespace(server)
    handle = await client.start_workflow(Waits.run, id="order", task_queue=QUEUE)
    file = export(client, folder / "order.json", "-w", "order")
    file.write_text(file.read_text().replace(handle.result_run_id, client.namespace))
    return client, bring(client, file).split()[1]


async def check_is_shown(client: Client, run_id: str) -> None:
    described = await client.get_workflow_handle("order", run_id=run_id).describe()
    assert described.status.name == "RUNNING"
    assert described.search_attributes["EverspanRunMode"] == ["InactiveCopy"]
    assert [run.run_id async for run in client.list_workflows(COPIES)] == [run_id]
    assert "Read-only import" in command(
        client, "workflow", "describe", "-w", "order", "-r", run_id
    )
    assert command(client, "workflow", "list").count("Read-only import") == 1
    # Other runs of a stored case have long waited for a worker, which sets the exit code.
    stuck = ["stuck", "--address", client.service_client.config.target_host, "-n", client.namespace]
    assert "Not stuck: 1 read-only import" in run_everspan(*stuck).stdout
    found = json.loads(run_everspan(*stuck, "--json").stdout)
    assert all(group["cause"] == "no_worker" for group in found.get("groups", []))
    [line] = found["delays"]
    assert (line["cause"], line["filter"]) == ("inactive_copy", COPIES)

    await client.workflow_service.delete_workflow_execution(
        DeleteWorkflowExecutionRequest(
            namespace=client.namespace,
            workflow_execution={"workflow_id": "order", "run_id": run_id},
        )
    )
    assert not json.loads(run_everspan(*stuck, "--json").stdout).get("delays")


async def await_marked(client: Client) -> None:
    async def is_marked() -> bool:
        return (await client.count_workflows(COPIES)).count == 1

    await eventually(is_marked, "the copy's mode in lists")


def check_stays(pair: Pair, client: Client) -> None:
    for flags, counter in (["--plan"], "runs"), ([], "runs"), (["--verify"], "verified"):
        report = pair.run("--namespace", client.namespace, *flags)
        assert (report[counter], report["inactive_copies"], report["refused"]) == (1, 1, 0)


async def test_a_copy_is_shown_and_does_not_move(pair: Pair, tmp_path: pathlib.Path) -> None:
    client, run_id = await copy_beside_its_original(pair.old, tmp_path)
    check_stays(pair, client)
    assert pair.run("--namespace", client.namespace, "--undo")["returned"] == 1
    await check_is_shown(client, run_id)


async def test_copy_that_release_0_4_imported_is_shown_as_inactive(tmp_path: pathlib.Path) -> None:
    facts = stored_case("inactive-copy", tmp_path)
    server = process(tmp_path, tmp_path / "data")
    with server:
        client = await Client.connect(server.address, namespace=facts["namespace"])
        await await_marked(client)
    with server:
        await check_is_shown(client, facts["run_id"])


@pytest.mark.parametrize("is_parent_live", [False, True])
async def test_a_move_of_a_copys_relative(
    pair: Pair, tmp_path: pathlib.Path, is_parent_live: bool
) -> None:
    source, client = await namespace(pair.old), await namespace(pair.old)
    async with working(source, "q", FAMILY):
        parent, child = await family(source, "order", "q")
    for handle, is_live in (parent, is_parent_live), (child, not is_parent_live):
        file = export(source, tmp_path / f"{is_live}.json", "-w", handle.id)
        file.write_text(file.read_text().replace(source.namespace, client.namespace))
        bring(client, file, *["--begin"] * is_live)
    report = pair.run("--namespace", client.namespace, fails=is_parent_live)
    assert (report["runs"], report["fault_count"]) == (int(not is_parent_live), 0)
    assert all("--begin" in one["reason"] for one in report["refusals"])


@MODES
async def test_a_chain_with_new_run_ids(
    pair: Pair, tmp_path: pathlib.Path, flags: list[str]
) -> None:
    source = await namespace(pair.new)
    async with workers(source):
        original = await source.start_workflow(Chain.run, 2, id="order", task_queue=QUEUE)

        async def has_three_runs() -> bool:
            return (await source.count_workflows()).count == 3

        await eventually(has_three_runs, "the last run")
        await original.signal(Chain.end)
        await original.result()
    old_id = original.result_run_id
    first = export(source, tmp_path / "first.json", "-w", "order", "-r", old_id)
    export(source, tmp_path / "all")
    # The second namespace finds the usual IDs of copies taken.
    for _ in range(2):
        client = await namespace(pair.new)
        new_id = bring(client, first, *flags).split()[1]
        by_old_id = client.get_workflow_handle("order", run_id=old_id)
        with pytest.raises(RPCError, match="not found"):
            await by_old_id.describe()
        bring(client, tmp_path / "all", *flags)
        assert (await by_old_id.describe()).run_id == new_id != old_id
        paged = [event async for event in by_old_id.fetch_history_events(page_size=2)]
        assert paged == list((await by_old_id.fetch_history()).events)
        assert await client.get_workflow_handle("order", run_id=new_id).result() == "True"
        assert "True" in command(client, "workflow", "result", "-w", "order", "-r", new_id)
        command(client, *"workflow reset -w order -t LastContinuedAsNew --reason test".split())
        latest = await client.get_workflow_handle("order").fetch_history()
        signals = [
            e for e in latest.events if e.HasField("workflow_execution_signaled_event_attributes")
        ]
        assert len(signals) == 1
        assert (await client.count_workflows("ExecutionStatus = 'Running'")).count == 1
    assert (await source.count_workflows()).count == 3
