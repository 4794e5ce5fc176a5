"""`--profile` and `--codec-endpoint`."""

from __future__ import annotations

import asyncio
import base64
import dataclasses
import json
import pathlib
import threading
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import grpc
import pytest
from google.protobuf import json_format
from temporalio.api.common.v1 import Payload, Payloads
from temporalio.client import Client
from temporalio.converter import (
    DataConverter,
    DefaultFailureConverterWithEncodedAttributes,
    PayloadCodec,
)
from temporalio.worker import UnsandboxedWorkflowRunner, Worker

from support.conversations import cli
from support.harness import Process, free_port, run_everspan
from work import CliUpdated

pytestmark = pytest.mark.everspan


# Less than the command line's batches, so that it must halve them.
BODY_MAX = 20_000


def encode(payloads: Sequence[Payload]) -> list[Payload]:
    metadata = {"encoding": b"binary/reversed"}
    return [Payload(metadata=metadata, data=p.SerializeToString()[::-1]) for p in payloads]


def decode(payloads: Sequence[Payload]) -> list[Payload]:
    is_encoded = [p.metadata["encoding"] == b"binary/reversed" for p in payloads]
    pairs = zip(payloads, is_encoded, strict=True)
    return [Payload.FromString(p.data[::-1]) if encoded else p for p, encoded in pairs]


class Reversing(PayloadCodec):
    async def encode(self, payloads: Sequence[Payload]) -> list[Payload]:
        return encode(payloads)

    async def decode(self, payloads: Sequence[Payload]) -> list[Payload]:
        return decode(payloads)


class CodecHandler(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["content-length"]))
        if len(body) > BODY_MAX:
            return self.send_error(413)
        sent = json_format.Parse(body, Payloads())
        if (self.headers["authorization"], self.headers["x-namespace"]) != ("key", "default"):
            return self.send_error(403)
        convert = {"/default/encode": encode, "/default/decode": decode}[self.path]
        self.send_response(200)
        self.end_headers()
        self.wfile.write(
            json_format.MessageToJson(Payloads(payloads=convert(sent.payloads))).encode()
        )


@pytest.fixture
def codec() -> Iterator[str]:
    with ThreadingHTTPServer(("127.0.0.1", free_port()), CodecHandler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}/{{namespace}}"
        server.shutdown()


async def test_a_worker_with_a_codec(
    durable_server: Process, codec: str, tmp_path: pathlib.Path
) -> None:
    async def run(*words: object, auth: str = "key", code: int = 0) -> str:
        flags = ("--codec-endpoint", codec, "--codec-auth", auth)
        return await asyncio.to_thread(cli, durable_server, *words, *flags, code=code)

    converter = dataclasses.replace(
        DataConverter.default,
        payload_codec=Reversing(),
        failure_converter_class=DefaultFailureConverterWithEncodedAttributes,
    )
    client = await Client.connect(durable_server.address, data_converter=converter)
    cli(durable_server, "operator", "search-attribute", "create", "--name", "Tier", "--type", "Int")
    start = ("workflow", "start", "--type", "CliUpdated", "-t", "q", "-w", "w", "--memo", "m=1")
    assert "403 Forbidden" in await run(*start, auth="wrong", code=1)
    assert "no workflows found" in await run("workflow", "list")
    await run(*start, "--search-attribute", "Tier=1")
    assert "Running w" in await run("workflow", "list", "-q", "Tier = 1")
    runner = UnsandboxedWorkflowRunner()
    async with Worker(client, task_queue="q", workflows=[CliUpdated], workflow_runner=runner):
        put = ("workflow", "update", "execute", "-w", "w", "--name", "put", "-i")
        assert await run(*put, '"secret"') == "1"
        assert "a word is wanted" in await run(*put, '""', code=1)
        await run("workflow", "signal", "-w", "w", "--name", "end")
        assert '["secret"]' in await run("workflow", "result", "-w", "w")
    assert "secret" not in cli(durable_server, "workflow", "show", "-w", "w", "--detailed")

    await run("schedule", "create", "-s", "s", "--type", "T", "-t", "q", "-i", '"secret"')
    assert 'input = ["secret"]' in await run("namespace", "export")
    file = tmp_path / "default.toml"
    file.write_text(run_everspan("namespace", "export", "--address", durable_server.address).stdout)
    assert "secret" not in file.read_text()
    assert "matches the file" in cli(durable_server, "apply", file)
    assert "without a codec" in await run("apply", file, "--yes", code=1)


def test_apply_encodes_plain_payloads_and_never_downgrades(
    durable_server: Process, codec: str, tmp_path: pathlib.Path
) -> None:
    flags, file = ("--codec-endpoint", codec, "--codec-auth", "key"), tmp_path / "default.toml"
    file.write_text(
        'namespace = "default"\n[schedules.s]\ntype = "T"\ntask_queue = "q"\ninput = ["secret"]'
    )
    cli(durable_server, "apply", file, "--yes")
    assert "- stored_without_codec = true" in cli(durable_server, "apply", file, "--yes", *flags)
    assert "matches the file" in cli(durable_server, "apply", file, *flags)
    assert "would store plain text" in cli(durable_server, "apply", file, "--yes", code=1)
    assert "secret" not in cli(durable_server, "namespace", "export")
    assert "has decrypted payloads" in cli(durable_server, "namespace", "export", *flags)


def test_codec_server_gets_payloads_in_batches_that_it_accepts(
    durable_server: Process, codec: str
) -> None:
    flags = ("-w", "w", "--codec-endpoint", codec, "--codec-auth", "key")
    inputs = [f"{number}{'x' * 2_000}" for number in range(40)]
    arguments = [f"--input={json.dumps(text)}" for text in inputs]
    cli(durable_server, "workflow", "start", "--type", "T", "-t", "q", *flags, *arguments)
    started = json.loads(cli(durable_server, "workflow", "show", "--json", *flags))["events"][0]
    payloads = started["workflowExecutionStartedEventAttributes"]["input"]["payloads"]
    assert [json.loads(base64.b64decode(payload["data"])) for payload in payloads] == inputs
    too_large = ("workflow", "signal", "--name", "s", f"--input={json.dumps('x' * BODY_MAX)}")
    assert "413" in cli(durable_server, *too_large, *flags, code=1)


def test_each_header_comes_from_a_flag_or_else_a_variable_or_else_the_profile(
    tmp_path: pathlib.Path,
) -> None:
    received: dict[str, str] = {}

    class Recorder(grpc.GenericRpcHandler):
        def service(self, details: grpc.HandlerCallDetails) -> None:
            received.update(details.invocation_metadata)

    server, address = grpc.server(ThreadPoolExecutor(1), [Recorder()]), f"127.0.0.1:{free_port()}"
    server.add_insecure_port(address)
    server.start()
    file = tmp_path / "temporal.toml"
    file.write_text(
        '[profile.default]\ngrpc_meta = { a = "profile", b = "profile", c = "profile" }'
    )
    variables = {"TEMPORAL_GRPC_META_B": "variable", "TEMPORAL_GRPC_META_C": "variable"}
    words = ("workflow", "count", "--address", address, "--config-file", file, "--grpc-meta=c=flag")
    run_everspan(*words, environment=variables)
    server.stop(None)
    assert [received.get(name) for name in "abc"] == ["profile", "variable", "flag"]


def test_a_profile_yields_to_flags_and_variables(
    durable_server: Process, tmp_path: pathlib.Path
) -> None:
    def run(*words: str, code: int = 0, **variables: str) -> str:
        done = run_everspan(*words, environment={"HOME": str(tmp_path)} | variables)
        assert done.returncode == code, done.stderr
        return done.stdout + done.stderr

    def namespace(*words: str, **variables: str) -> str:
        described = run("namespace", "describe", "--json", *words, **variables)
        return json.loads(described)["namespaceInfo"]["name"]

    assert "temporal.toml" in run("workflow", "count", "--profile", "prod", code=1)
    file, dead = tmp_path / ".config/temporalio/temporal.toml", f"127.0.0.1:{free_port()}"
    file.parent.mkdir(parents=True)
    file.write_text(
        f'[profile.prod]\naddress = "{durable_server.address}"\nnamespace = "shop"\n'
        f'[profile.default]\naddress = "{dead}"\n'
    )
    run("namespace", "create", "shop", "--profile", "prod")
    assert namespace("--profile", "prod") == namespace(TEMPORAL_PROFILE="prod") == "shop"
    assert namespace("--profile", "prod", "-n", "default") == "default"
    assert namespace("--profile", "prod", TEMPORAL_NAMESPACE="default") == "default"
    assert dead in run("--profile", "prod", "schedule", "list", code=1, TEMPORAL_ADDRESS=dead)
    assert dead in run("schedule", "list", "--config-file", str(file), code=1)
    assert "covers all namespaces" in run("limits", "list", "--profile", "prod")
    assert "did you mean `prod`" in run("stuck", "--profile", "prd", code=1)
    assert dead in run("stuck", code=1), "the default profile"
    own = ("limits", "list", "--address", durable_server.address)
    assert "missing" in run(*own, code=1, TEMPORAL_PROFILE="missing")
    run(*own, "--disable-config-file", TEMPORAL_PROFILE="missing")
