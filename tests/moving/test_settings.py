"""Namespaces, search attributes, Nexus endpoints and schedules come over with the workflows."""

from __future__ import annotations

from datetime import timedelta

from google.protobuf.duration_pb2 import Duration
from temporalio.api.enums.v1 import IndexedValueType
from temporalio.api.operatorservice.v1 import (
    AddSearchAttributesRequest,
    CreateNexusEndpointRequest,
    ListNexusEndpointsRequest,
    ListSearchAttributesRequest,
)
from temporalio.api.workflowservice.v1 import DescribeNamespaceRequest
from temporalio.client import (
    Client,
    Schedule,
    ScheduleActionStartWorkflow,
    ScheduleIntervalSpec,
    ScheduleSpec,
    ScheduleState,
)
from temporalio.common import SearchAttributePair, TypedSearchAttributes

from movable import Waits
from pair import Pair
from relay import Unauthorized, relay
from support.harness import Server
from support.moving.clients import WORD, clients, connect
from support.newer_api import Api
from support.polling import eventually
from support.rpcs import register_namespace

KEYWORD = IndexedValueType.INDEXED_VALUE_TYPE_KEYWORD


async def test_a_namespace_comes_over_whole(pair: Pair, name: str) -> None:
    default = await Client.connect(pair.old.address)
    retention = Duration(seconds=3 * 86_400)
    await register_namespace(default, name, retention.seconds, description="orders")
    old = await connect(pair.old.address, name)
    await old.operator_service.add_search_attributes(
        AddSearchAttributesRequest(namespace=name, search_attributes={"Color": KEYWORD})
    )
    endpoint = CreateNexusEndpointRequest()
    endpoint.spec.name = name
    endpoint.spec.target.worker.namespace = name
    endpoint.spec.target.worker.task_queue = "handlers"
    has_endpoints = pair.has("CreateNexusEndpoint", "OperatorService")
    if has_endpoints:
        await old.operator_service.create_nexus_endpoint(endpoint)
    action = ScheduleActionStartWorkflow(Waits.run, id=f"{name}-action", task_queue="nobody")
    spec = ScheduleSpec(intervals=[ScheduleIntervalSpec(every=timedelta(days=30))])
    states = {
        "active": ScheduleState(note="mine"),
        "paused": ScheduleState(note="later", paused=True),
    }
    for id, state in states.items():
        await old.create_schedule(id, Schedule(action=action, spec=spec, state=state))
    await old.get_schedule_handle("active").trigger()

    async def is_started() -> bool:
        return bool([run async for run in old.list_workflows("ExecutionStatus = 'Running'")])

    await eventually(is_started, "the schedule's workflow")

    flags = ["--namespace", name]
    plan = pair.plan(*flags)
    settings = {line.split(" (")[0].split(" with")[0] for line in plan["settings"]}
    wanted = {f"namespace {name}", "search attribute Color"}
    wanted |= {f"Nexus endpoint {name}"} if has_endpoints else set()
    wanted |= {"schedule active", "schedule paused"}
    assert settings == wanted, plan
    report = pair.run(*flags)
    assert (report["runs"], report["refused"]) == (1, 0), report

    new = await connect(pair.new.address, name)
    described = await new.workflow_service.describe_namespace(
        DescribeNamespaceRequest(namespace=name)
    )
    assert described.namespace_info.description == "orders"
    assert described.config.workflow_execution_retention_ttl == retention
    listed = await new.operator_service.list_search_attributes(
        ListSearchAttributesRequest(namespace=name)
    )
    assert listed.custom_attributes["Color"] == KEYWORD
    endpoints = await new.operator_service.list_nexus_endpoints(ListNexusEndpointsRequest())
    assert (name in [one.spec.name for one in endpoints.endpoints]) == has_endpoints
    for id, state in states.items():
        here = (await new.get_schedule_handle(id).describe()).schedule
        assert (here.state.note, here.state.paused) == (state.note, state.paused)
        assert here.spec.intervals[0].every == timedelta(days=30)
        there = (await old.get_schedule_handle(id).describe()).schedule.state
        assert there.paused and pair.new.address in (there.note or "")

    # A schedule goes back with the state that it had.
    pair.run("--undo", *flags)
    for id, state in states.items():
        there = (await old.get_schedule_handle(id).describe()).schedule.state
        assert (there.note, there.paused) == (state.note, state.paused)
    assert not [one async for one in await new.list_schedules()]


async def test_a_service_that_shows_nothing_beyond_the_namespace(pair: Pair, name: str) -> None:
    """A hosted service keeps the cluster and the operators' calls to itself."""
    hidden = {"GetClusterInfo", "ListNamespaces", "ListSearchAttributes", "ListNexusEndpoints"}

    def answered(rpc: str, _: bytes) -> None:
        if rpc in hidden:
            raise Unauthorized

    old, new = await clients(pair)
    word = TypedSearchAttributes([SearchAttributePair(WORD, name)])
    await old.start_workflow(Waits.run, id=name, task_queue="nobody", search_attributes=word)
    query = f"{WORD.name} = '{name}'"

    async def is_listed() -> bool:
        return (await old.count_workflows(query)).count == 1

    await eventually(is_listed, "the workflow in a list")
    with relay(pair.old.address, answered) as address:
        report = Pair(Server(address), pair.new).run("--query", query)
    unlisted = [line.split(":")[0] for line in report["settings"] if "add them yourself" in line]
    assert unlisted == ["search attributes", "Nexus endpoints"], report
    assert [run.id async for run in new.list_workflows(query)] == [name]


async def test_a_shorter_retention_here_is_raised(pair: Pair, name: str) -> None:
    for server, days in (pair.old, 30), (pair.new, 1):
        await register_namespace(
            await Client.connect(server.address), name, retention_seconds=days * 86_400
        )
        await connect(server.address, name)
    for flags, days in (["--plan"], 1), ([], 30):
        report = pair.run("--namespace", name, *flags)
        assert "720 h instead of 24 h" in report["settings"][0] and not report["differing_settings"]
        config = Api(pair.new.address, name).call("DescribeNamespace").config
        assert config.workflow_execution_retention_ttl.seconds == days * 86_400


async def test_the_retention_of_completed_runs_is_raised(pair: Pair, name: str) -> None:
    data = {"everspan.retention.completed": "1h"}
    for server, own in (pair.old, {}), (pair.new, data):
        await register_namespace(await Client.connect(server.address), name, data=own)
        await connect(server.address, name)
    for flags, kept in (["--plan"], data), ([], {}):
        report = pair.run("--namespace", name, *flags)
        assert "off instead of 1h" in report["settings"][0]
        assert Api(pair.new.address, name).call("DescribeNamespace").namespace_info.data == kept


async def test_a_new_namespace_gets_the_retention_of_completed_runs(pair: Pair, name: str) -> None:
    data = {"everspan.retention.completed": "1h"}
    await register_namespace(await Client.connect(pair.old.address), name, data=data)
    await connect(pair.old.address, name)
    assert "(1h for completed runs)" in pair.run("--namespace", name)["settings"][0]
    assert Api(pair.new.address, name).call("DescribeNamespace").namespace_info.data == data
