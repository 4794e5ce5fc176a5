"""ORDER BY in the SDK, in both command lines and over HTTP."""

from __future__ import annotations

import pathlib
from collections.abc import Iterator
from datetime import timedelta

import pytest
import requests
from temporalio.api.batch.v1 import BatchOperationTermination
from temporalio.api.workflowservice import v1 as api
from temporalio.client import Client
from temporalio.service import RPCStatusCode

from command import Cli
from support import harness
from support.rpcs import raises_status
from support.sorted_runs import start_runs

pytestmark = pytest.mark.everspan

INVALID = RPCStatusCode.INVALID_ARGUMENT


@pytest.fixture(scope="module")
def own(tmp_path_factory: pytest.TempPathFactory) -> Iterator[harness.Process]:
    with harness.process(tmp_path_factory.mktemp("sorted")) as made:
        yield made


async def test_lists_sort_with_any_filter(own: harness.Process, name: str) -> None:
    client = await Client.connect(own.address)
    for order, ids in (await start_runs(client, name, 30)).items():
        for condition, wanted in {
            f"TaskQueue = '{name}' AND StartTime > NOW() - '1d'": ids,
            f"WorkflowId STARTS_WITH '{name}' AND WorkflowType = 'Sorted1'": [
                one for one in ids if int(one[-1]) % 2
            ],
            f"WorkflowId BETWEEN '{name}-2' AND '{name}-29'": [
                one for one in ids if one.startswith(f"{name}-2")
            ],
        }.items():
            query = f"{condition} {order}"
            for size in (4, 100):
                listed = client.list_workflows(query, page_size=size)
                assert [run.id async for run in listed] == wanted, query
            assert (await client.count_workflows(query)).count == len(wanted)
            # Temporal's web UI counts a list like this.
            counted = await client.count_workflows(f"{query} GROUP BY ExecutionStatus")
            assert sum(group.count for group in counted.groups) == len(wanted)


async def test_a_token_keeps_its_order_while_runs_close(own: harness.Process, name: str) -> None:
    client = await Client.connect(own.address)
    wanted = (await start_runs(client, name, 12))["ORDER BY StartTime"]
    these = f"TaskQueue = '{name}'"
    pages = client.list_workflows(f"{these} ORDER BY StartTime", page_size=6)
    await pages.fetch_next_page()
    for other in ("", " ORDER BY StartTime DESC", " ORDER BY CloseTime"):
        with raises_status(INVALID, match="belongs to another query"):
            await anext(client.list_workflows(these + other, next_page_token=pages.next_page_token))
    async for run in client.list_workflows(f"{these} AND ExecutionStatus = 'Running'"):
        await client.get_workflow_handle(run.id).terminate()
    assert [run.id async for run in pages] == wanted


async def test_standalone_activities_sort(own: harness.Process, name: str) -> None:
    client = await Client.connect(own.address)
    for one in "bca":
        await client.start_activity(
            "Any", id=one, task_queue=name, start_to_close_timeout=timedelta(hours=1)
        )
    await client.get_activity_handle("c").terminate()
    for order, wanted in {"StartTime": "bca", "CloseTime desc": "cab"}.items():
        listed = client.list_activities(f"order by {order}", page_size=1)
        assert [one.activity_id async for one in listed] == list(wanted)


async def test_no_order_is_ignored(own: harness.Process, name: str) -> None:
    client = await Client.connect(own.address)
    for order in ("WorkflowId", "ExecutionTime DESC", "StartTime, CloseTime"):
        with raises_status(INVALID, match="StartTime or CloseTime.*everspan sql"):
            await anext(client.list_workflows(f"ORDER BY {order}"))
    with raises_status(INVALID, match="to sort groups, use `everspan sql`"):
        await client.count_workflows("GROUP BY WorkflowType ORDER BY StartTime")
    service, query = client.workflow_service, f"TaskQueue = '{name}' ORDER BY StartTime"
    batch = api.StartBatchOperationRequest(
        namespace="default",
        job_id=name,
        reason="oldest first",
        visibility_query=query,
        termination_operation=BatchOperationTermination(),
    )
    for call in (
        service.start_batch_operation(batch),
        service.list_schedules(api.ListSchedulesRequest(namespace="default", query=query)),
    ):
        with raises_status(INVALID, match="not supported: 'ORDER BY' clause"):
            await call


async def test_commands_and_http_sort(
    own: harness.Process, temporal: pathlib.Path, tmp_path: pathlib.Path, name: str
) -> None:
    order = "ORDER BY CloseTime DESC"
    wanted = (await start_runs(await Client.connect(own.address), name, 6))[order]
    query = f"TaskQueue = '{name}' {order}"
    words = ("workflow", "list", "--query", query, "--page-size", "4")
    everspan = Cli(harness.binary(), own.address, tmp_path)
    url = f"http://{own.http}/api/v1/namespaces/default/workflows"
    for runs in (
        everspan.json(*words),
        Cli(temporal, own.address, tmp_path).json(*words),
        requests.get(url, params={"query": query}, timeout=30).json()["executions"],
    ):
        assert [run["execution"]["workflowId"] for run in runs] == wanted
    assert everspan.run(*words).splitlines()[0].split()[-1] == "CLOSED"
    for command in ("terminate", "retry"):
        assert "ORDER BY" in everspan.run("workflow", command, "--query", query, "--yes", code=1)
