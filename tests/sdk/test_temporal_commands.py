"""Commands of `temporal` that SDKs' test environments run on the program which is their server."""

from __future__ import annotations

import subprocess
import time
from concurrent.futures import ThreadPoolExecutor

import grpc
import pytest
from temporalio.api.deployment.v1 import WorkerDeploymentOptions
from temporalio.api.enums.v1 import WorkerVersioningMode
from temporalio.api.taskqueue.v1 import TaskQueue
from temporalio.api.workflowservice.v1 import (
    DescribeWorkerDeploymentRequest,
    DescribeWorkerDeploymentResponse,
    PollWorkflowTaskQueueRequest,
)
from temporalio.api.workflowservice.v1.service_pb2_grpc import WorkflowServiceStub
from temporalio.bridge.proto.health.v1 import health_pb2

from support import harness
from support.harness import Server
from support.polling import eventually, until

pytestmark = pytest.mark.everspan


def run(
    *words: str, address: str, answer: str = "", timeout: float = 60
) -> subprocess.CompletedProcess[str]:
    """Runs a command against a server."""
    return harness.run_everspan(*words, "--address", address, input=answer, timeout=timeout)


def test_health_tells_when_a_server_takes_calls() -> None:
    """As the PHP SDK's test environment waits for its server."""
    port = str(harness.free_port())
    address = f"127.0.0.1:{port}"
    early = run("operator", "cluster", "health", address=address)
    assert (early.returncode, early.stdout) == (1, "")
    assert address in early.stderr
    command = [str(harness.binary()), "server", "start-dev", "--port", port, "--ip", "127.0.0.1"]
    with subprocess.Popen([*command, "--log-level", "error", "--headless"]) as server:
        try:
            until(lambda: "SERVING" in run("operator", "cluster", "health", address=address).stdout)
            for output, expected in {
                "text": "SERVING\n",
                "json": '{\n  "status": "SERVING"\n}\n',
                "jsonl": '{"status":"SERVING"}\n',
                "none": "",
            }.items():
                done = run("operator", "cluster", "health", "-o", output, address=address)
                assert (done.returncode, done.stdout, done.stderr) == (0, expected, "")
        finally:
            server.terminate()


@pytest.mark.parametrize("command", ["operator cluster health", "cluster status", "stuck"])
def test_a_key_goes_without_tls_only_to_loopback_or_on_request(
    server: Server, command: str
) -> None:
    """The unspecified address also leads to this machine, but is no loopback address."""
    check = (*command.split(), "--api-key", "x" * 40)
    other = server.address.replace("127.0.0.1", "0.0.0.0")
    assert "does not use TLS" in run(*check, address=other).stderr
    assert run(*check, "--tls=false", address=other).stdout
    assert run(*check, address=server.address).stdout


def test_health_of_a_server_that_takes_no_calls() -> None:
    """A status other than SERVING, and an answer that does not come."""
    statuses = iter([2, 1])

    def check(request: bytes, context: grpc.ServicerContext) -> bytes:
        assert health_pb2.HealthCheckRequest.FromString(request).service == harness.SERVICE
        status = next(statuses)
        if status == 1:
            time.sleep(1)
        return health_pb2.HealthCheckResponse(status=status).SerializeToString()

    handler = grpc.method_handlers_generic_handler(
        "grpc.health.v1.Health", {"Check": grpc.unary_unary_rpc_method_handler(check)}
    )
    mock = grpc.server(ThreadPoolExecutor(1), handlers=[handler])
    address = f"127.0.0.1:{mock.add_insecure_port('127.0.0.1:0')}"
    mock.start()
    try:
        done = run("operator", "cluster", "health", address=address)
        assert (done.returncode, done.stdout) == (1, "")
        assert "NOT_SERVING" in done.stderr
        late = run("operator", "cluster", "health", "--command-timeout", "100ms", address=address)
        assert (late.returncode, late.stdout) == (1, "")
        assert "longer than 100ms" in late.stderr
    finally:
        mock.stop(None).wait()


async def test_a_version_becomes_current(server: Server, name: str) -> None:
    """As tests of the PHP SDK do it."""
    name = name.replace("_", "-")
    versioned = WorkerVersioningMode.WORKER_VERSIONING_MODE_VERSIONED
    words = ("worker", "deployment", "set-current-version", "--deployment-name", name)
    with grpc.insecure_channel(server.address) as channel:
        service = WorkflowServiceStub(channel)

        def deployment() -> DescribeWorkerDeploymentResponse | None:
            request = DescribeWorkerDeploymentRequest(namespace="default", deployment_name=name)
            try:
                return service.DescribeWorkerDeployment(request, timeout=20)
            except grpc.RpcError:
                return None

        def current() -> str:
            described = deployment()
            assert described is not None
            info = described.worker_deployment_info
            return info.routing_config.current_deployment_version.build_id

        unknown = run(*words, "--build-id", "1", "--yes", address=server.address)
        assert unknown.returncode == 1
        assert name in unknown.stderr
        poll = service.PollWorkflowTaskQueue.future(
            PollWorkflowTaskQueueRequest(
                namespace="default",
                task_queue=TaskQueue(name=name),
                deployment_options=WorkerDeploymentOptions(
                    deployment_name=name, build_id="1", worker_versioning_mode=versioned
                ),
            ),
            timeout=60,
        )
        await eventually(deployment, "the server knows the deployment")
        kept = run(*words, "--build-id", "1", address=server.address, answer="n\n")
        assert (kept.returncode, current()) == (1, "")
        assert "The current version of" in kept.stdout
        done = run(*words, "--build-id", "1", "--yes", address=server.address)
        assert done.returncode == 0, done.stderr
        assert done.stdout == "Successfully set the current worker deployment version\n"
        assert current() == "1"
        back = run(*words, "--unversioned", address=server.address, answer="y\n")
        assert (back.returncode, current()) == (0, "")
        poll.cancel()
