"""Traces by OTLP, as a collector of the tests' own receives them."""

from __future__ import annotations

import http.server
import json
import pathlib
import threading
from collections.abc import Iterator
from dataclasses import dataclass, field

import grpc
import pytest
import requests
from guarded import parts
from raw_worker import RawWorker, command
from temporalio.api.common.v1 import WorkflowExecution
from temporalio.api.workflowservice.v1 import (
    DescribeWorkflowExecutionRequest,
)
from temporalio.api.workflowservice.v1.service_pb2_grpc import WorkflowServiceStub
from temporalio.client import Client

from support.harness import Process, process
from support.rpcs import start_request

pytestmark = pytest.mark.everspan

SPAN = "00f067aa0ba902b7"
# Fields of a span in the protobuf of OpenTelemetry.
TRACE_ID, SPAN_ID, PARENT, NAME, ATTRIBUTES, LINKS = 1, 2, 4, 5, 9, 13


@dataclass
class Span:
    """A span that arrived."""

    trace: str
    id: str
    parent: str
    name: str
    raw: bytes

    def text(self, key: str) -> str | None:
        """The value of a string attribute."""
        pairs = (
            pair for pair in parts(self.raw, ATTRIBUTES) if next(parts(pair, 1)) == key.encode()
        )
        return next((next(parts(next(parts(pair, 2)), 1)).decode() for pair in pairs), None)


@dataclass
class Collector:
    """Takes spans on the loopback interface."""

    spans: list[Span] = field(default_factory=list)
    # The texts among the attributes of the resource.
    resource: dict[str, str] = field(default_factory=dict)

    def take(self, message: bytes) -> None:
        """Reads an ExportTraceServiceRequest."""
        for resource in parts(message, 1):
            for pair in parts(next(parts(resource, 1)), 1):
                for value in parts(next(parts(pair, 2)), 1):
                    self.resource[next(parts(pair, 1)).decode()] = value.decode()
            for scope in parts(resource, 2):
                for span in parts(scope, 2):
                    text = [next(parts(span, n), b"") for n in (TRACE_ID, SPAN_ID, PARENT)]
                    name = next(parts(span, NAME)).decode()
                    self.spans.append(Span(*(part.hex() for part in text), name, span))

    def of(self, trace: str) -> dict[str, Span]:
        """The spans of a trace, by name."""
        return {span.name: span for span in self.spans if span.trace == trace}


@pytest.fixture
def collector() -> Iterator[tuple[Collector, str]]:
    """A collector and its address."""
    own = Collector()

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            assert self.path == "/v1/traces"
            own.take(self.rfile.read(int(self.headers["content-length"])))
            self.send_response(200)
            self.send_header("content-length", "0")
            self.end_headers()

        def log_message(self, *_: object) -> None:
            pass

    server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    yield own, f"http://127.0.0.1:{server.server_port}"
    server.shutdown()
    server.server_close()


def started(directory: pathlib.Path, address: str, one_in: int, **variables: str) -> Process:
    """A server that sends its spans there."""
    own = process(directory)
    own.environment = {
        "EVERSPAN_TRACES_OTLP_URL": address,
        "EVERSPAN_TRACES_SAMPLED_ONE_IN": str(one_in),
        "EVERSPAN_LOG_FORMAT": "json",
        "EVERSPAN_LOG_LEVEL": "info,everspan_gateway=debug",
        **variables,
    }
    own.start()
    return own


def start(stub: WorkflowServiceStub, name: str, *metadata: tuple[str, str]) -> None:
    """Starts a workflow that nobody runs."""
    request = start_request(name, "Any", "nobody", request_id=name)
    stub.StartWorkflowExecution(request, timeout=30, metadata=metadata)


def test_a_call_is_traced_through_shard_and_log(
    tmp_path: pathlib.Path, collector: tuple[Collector, str]
) -> None:
    """As its caller decided, by gRPC and by HTTP. The log has the trace, too."""
    told, address = collector
    own = started(tmp_path, address, 0)
    traces = {name: f"{n:032x}" for n, name in enumerate(("grpc", "http", "unsampled", "lost"), 1)}

    def context(name: str) -> str:
        return f"00-{traces[name]}-{SPAN}-{'00' if name == 'unsampled' else '01'}"

    with grpc.insecure_channel(own.address) as channel:
        stub = WorkflowServiceStub(channel)
        start(stub, "plain")
        start(stub, "traced", ("traceparent", context("grpc")))
        start(stub, "unsampled", ("traceparent", context("unsampled")))
        requests.post(
            f"http://{own.http}/api/v1/namespaces/default/workflows/by-http",
            json={"workflowType": {"name": "Any"}, "taskQueue": {"name": "nobody"}},
            headers={"traceparent": context("http")},
            timeout=30,
        ).raise_for_status()
        lost = DescribeWorkflowExecutionRequest(
            namespace="default", execution=WorkflowExecution(workflow_id="nowhere")
        )
        with pytest.raises(grpc.RpcError):
            stub.DescribeWorkflowExecution(
                lost, timeout=30, metadata=[("traceparent", context("lost"))]
            )
    # The last spans are sent when it ends.
    own.stop()
    assert {span.trace for span in told.spans} == {traces[n] for n in ("grpc", "http", "lost")}
    for name in ("grpc", "http"):
        spans = told.of(traces[name])
        call, shard, log = (spans[part] for part in ("StartWorkflowExecution", "shard", "log"))
        assert (call.parent, shard.parent, log.parent) == (SPAN, call.id, shard.id)
    refused = [line for line in own.log.read_text().splitlines() if traces["lost"] in line]
    assert any("a call was rejected" in line for line in refused), own.tail()


NAMED = {"OTEL_RESOURCE_ATTRIBUTES": "service.name=shop, team=a%2Cb%20%C3%BC,service.version=9"}


@pytest.mark.parametrize(
    ("variables", "service", "team"),
    [
        ({"OTEL_SDK_DISABLED": "false", "OTEL_SERVICE_NAME": ""}, "everspan", None),
        (NAMED, "shop", "a,b ü"),
        (NAMED | {"OTEL_SERVICE_NAME": "first"}, "first", "a,b ü"),
        (NAMED | {"OTEL_SDK_DISABLED": "TRUE"}, None, None),
    ],
)
def test_the_standard_variables_apply(
    tmp_path: pathlib.Path,
    collector: tuple[Collector, str],
    variables: dict[str, str],
    service: str | None,
    team: str | None,
) -> None:
    received, address = collector
    own = started(tmp_path, address, 1, **variables)
    with grpc.insecure_channel(own.address) as channel:
        start(WorkflowServiceStub(channel), "traced")
    own.stop()
    assert (received.resource.get("service.name"), received.resource.get("team")) == (service, team)
    assert bool(received.spans) == bool(service)
    assert (received.resource.get("service.version") == "9") == bool(team)


def test_some_of_the_other_calls_are_traced(
    tmp_path: pathlib.Path, collector: tuple[Collector, str]
) -> None:
    """One in so many as the setting says. A collector that does not answer holds nobody up."""
    told, address = collector
    own = started(tmp_path, address, 4)
    with grpc.insecure_channel(own.address) as channel:
        for n in range(40):
            start(WorkflowServiceStub(channel), f"workflow-{n}")
    own.stop()
    assert len([span for span in told.spans if span.name == "StartWorkflowExecution"]) == 10

    silent = started(tmp_path, "http://127.0.0.1:1", 1)
    with grpc.insecure_channel(silent.address) as channel:
        start(WorkflowServiceStub(channel), "anyway")
    silent.stop()
    assert "traces cannot be sent" in silent.log.read_text()


@pytest.mark.parametrize(("flags", "one_in"), [("01", 0), ("00", 1), (None, 1), (None, 0)])
async def test_a_run_is_one_trace(
    tmp_path: pathlib.Path, collector: tuple[Collector, str], flags: str | None, one_in: int
) -> None:
    """It joins the trace in its header, as the SDKs' interceptors write it, or has its own."""
    told, address = collector
    own, trace = started(tmp_path, address, one_in), f"{7:032x}"
    client = await Client.connect(own.address)
    order, child = RawWorker(client, "order"), RawWorker(client, "child")
    context = json.dumps({"traceparent": f"00-{trace}-{SPAN}-{flags}"}).encode()
    header = {"fields": {"_tracer-data": {"data": context}} if flags else {}}
    secret = {"payloads": [{"data": b"secret"}]}

    def workflow(worker: RawWorker) -> dict:
        names = {"workflow_id": worker.name, "workflow_type": {"name": worker.name}}
        return {**names, "task_queue": worker.queue, "header": header, "input": secret}

    await order.call("StartWorkflowExecution", **workflow(order))
    retry = {"initial_interval": {"nanos": 1_000_000}}
    await order.decide(order.activity("a", input=secret, retry_policy=retry))
    failure = {"message": "secret", "application_failure_info": {}}
    await order.call(
        "RespondActivityTaskFailed", task_token=await order.take_activity(), failure=failure
    )
    await order.call(
        "RespondActivityTaskCompleted", task_token=await order.take_activity(), result=secret
    )
    await order.decide(
        command("start_timer", timer_id="t", start_to_fire_timeout={"nanos": 1_000_000})
    )
    await order.decide(command("start_child_workflow_execution", **workflow(child)))
    await order.decide()
    await child.decide(command("complete_workflow_execution"))
    await order.decide(command("complete_workflow_execution"))
    own.stop()

    spans = [span for span in told.spans if b"everspan.run_id" in span.raw]
    if flags == "00" or (flags, one_in) == (None, 0):
        assert spans == []
        return
    kinds = sorted(span.name.split()[0] for span in spans)
    assert kinds == ["activity", "activity", "child", "timer", "workflow", "workflow"]
    assert len({span.trace for span in spans}) == 1 and len({span.id for span in spans}) == 6
    named = {span.name: span for span in spans}
    run = named["workflow order"]
    assert (run.trace == trace, run.parent) == ((True, SPAN) if flags else (False, ""))
    assert named["workflow child"].parent == (SPAN if flags else named["child child"].id)
    assert {span.parent for span in spans if not span.name.startswith("workflow")} == {run.id}
    assert all(b"queue_time_ms" in span.raw for span in spans if span.name.startswith("activity"))
    assert not any(b"secret" in span.raw for span in spans)


async def test_all_runs_are_traced_with_summaries_error_types_links_and_unfinished_steps(
    tmp_path: pathlib.Path, collector: tuple[Collector, str]
) -> None:
    received, address = collector
    own = started(tmp_path, address, 0, EVERSPAN_TRACES_ALL_RUNS="true")
    worker = RawWorker(await Client.connect(own.address), "agent")
    await worker.start()
    await worker.decide(command("continue_as_new_workflow_execution"))
    summary = {"summary": {"metadata": {"encoding": b"json/plain"}, "data": b'"Planner"'}}
    retry = {"initial_interval": {"nanos": 1_000_000}}
    step = worker.activity("a", retry_policy=retry, heartbeat_timeout={"seconds": 5})
    await worker.decide(step | {"user_metadata": summary})
    failure = {"message": "secret", "application_failure_info": {"type": "RateLimited"}}
    token = await worker.take_activity()
    await worker.call("RespondActivityTaskFailed", task_token=token, failure=failure)
    # The second attempt sends no heartbeat, so the third begins after its timeout.
    await worker.take_activity()
    await worker.take_activity(identity="hanging")
    await worker.handle.terminate()
    own.stop()

    first, *attempts, second = received.spans
    keys = ("everspan.summary", "everspan.outcome", "error.type")
    assert [tuple(map(span.text, keys)) for span in attempts] == [
        ("Planner", "failed", "RateLimited"),
        ("Planner", "timed_out", "HeartbeatTimeout"),
        ("Planner", "unfinished", None),
    ]
    assert attempts[-1].text("everspan.worker") == "hanging"
    (link,) = parts(second.raw, LINKS)
    assert [next(parts(link, n)).hex() for n in (TRACE_ID, SPAN_ID)] == [first.trace, first.id]
    assert second.text("everspan.first_run_id") == first.text("everspan.run_id")
