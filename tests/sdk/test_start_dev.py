"""The SDK starts the server for tests by itself, as it starts the `temporal` command."""

from __future__ import annotations

import json
import os
import pathlib
import shutil
import signal
import subprocess
import sys
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager

import pytest
from temporalio import workflow
from temporalio.client import Client
from temporalio.common import SearchAttributeKey, SearchAttributePair, TypedSearchAttributes
from temporalio.service import RPCError
from temporalio.testing import WorkflowEnvironment
from temporalio.worker import UnsandboxedWorkflowRunner, Worker

from support import harness
from support.polling import eventually

pytestmark = pytest.mark.everspan


@workflow.defn
class Greets:
    @workflow.run
    async def run(self, name: str) -> str:
        await workflow.sleep(0.01)
        return f"Hello, {name}!"


async def test_the_sdk_starts_it(tmp_path: pathlib.Path) -> None:
    kind = SearchAttributeKey.for_keyword("Kind")
    for turn in range(2):
        async with await WorkflowEnvironment.start_local(
            dev_server_existing_path=str(harness.binary()),
            dev_server_database_filename=str(tmp_path / "kept"),
            dev_server_extra_args=["--dynamic-config-value", "limit.maxIDLength=40"],
            namespace="own",
            search_attributes=[kind],
        ) as environment:
            client: Client = environment.client
            if turn == 0:
                plain = UnsandboxedWorkflowRunner()
                async with Worker(
                    client, task_queue="hello", workflows=[Greets], workflow_runner=plain
                ):
                    greeting = await client.execute_workflow(
                        Greets.run,
                        "world",
                        id="hello",
                        task_queue="hello",
                        search_attributes=TypedSearchAttributes([SearchAttributePair(kind, "x")]),
                    )
                assert greeting == "Hello, world!"
                with pytest.raises(RPCError, match="WorkflowId exceeds"):
                    await client.start_workflow(Greets.run, "x", id="a" * 41, task_queue="hello")
            # The file name is where it is kept.
            assert [w.id async for w in client.list_workflows("Kind = 'x'")] == ["hello"]


def test_flags_without_effect_are_named() -> None:
    command = [str(harness.binary()), "server", "start-dev", "--log-config", "--port", "0"]
    flags = ["--dynamic-config-value", "history.unheardOf=1", "--db-filename", "/dev/null/none"]
    done = subprocess.run(
        [*command, *flags], capture_output=True, text=True, timeout=60, check=False
    )
    assert done.returncode == 1, done
    assert "--dynamic-config-value history.unheardOf=1 has no effect" in done.stderr
    assert 'data_dir = "/dev/null/none"' in done.stderr, "the configuration is printed"
    assert "the data directory /dev/null/none cannot be used" in done.stderr


WEB_UI = """\
#!{python}
import http.server, json, pathlib, sys

root = pathlib.Path(sys.argv[sys.argv.index("--root") + 1])
config = json.loads((root / "everspan.yaml").read_text())
if config["codec"]["endpoint"]:
    sys.exit("no such codec")

class Page(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(json.dumps(config).encode())

http.server.HTTPServer((config["host"], config["port"]), Page).serve_forever()
"""


@contextmanager
def beside_a_web_ui(folder: pathlib.Path, *flags: str) -> Iterator[subprocess.Popen[str]]:
    """The server in a folder that has a Web UI too, which shows its configuration."""
    program = folder / "everspan"
    if not program.exists():
        try:
            os.link(harness.binary(), program)
        except OSError:
            shutil.copy(harness.binary(), program)
        web_ui = folder / "ui-server"
        web_ui.write_text(WEB_UI.format(python=sys.executable))
        web_ui.chmod(0o755)
    port = str(harness.free_port())
    command = [str(program), "server", "start-dev", "--ip", "127.0.0.1", "--port", port, *flags]
    pipe = subprocess.PIPE
    with subprocess.Popen(command, stdout=pipe, stderr=pipe, text=True) as server:
        try:
            yield server
        finally:
            server.kill()


def said_when_ready(server: subprocess.Popen[str]) -> dict[str, str]:
    """The addresses that it names, by their names."""
    assert server.stdout is not None
    named = {}
    for line in server.stdout:
        if line.startswith("Stop it"):
            break
        match line.split():
            case [name, address, *_]:
                named[name] = address
    return named


def page(url: str) -> dict[str, object] | None:
    """What the Web UI shows, if it is there."""
    try:
        with urllib.request.urlopen(url, timeout=10) as answer:
            return json.load(answer)
    except OSError, ValueError:  # or it ended while it answered
        return None


@pytest.mark.parametrize("end", [signal.SIGTERM, signal.SIGKILL])
async def test_a_web_ui_beside_it_is_started_and_ends_with_it(
    tmp_path: pathlib.Path, end: signal.Signals
) -> None:
    port = harness.free_port()
    with beside_a_web_ui(tmp_path, "--ui-port", str(port), "--ui-public-path", "/ui") as server:
        named = said_when_ready(server)
        assert named["UI"] == f"http://127.0.0.1:{port}/ui"
        shown = await eventually(lambda: page(named["UI"]), "the Web UI answers")
        assert shown is not None and shown["temporalGrpcAddress"] == named["gRPC"]
        server.send_signal(end)
        await eventually(lambda: page(named["UI"]) is None, "the Web UI ends with the server")


def test_a_web_ui_that_fails_is_named(tmp_path: pathlib.Path) -> None:
    with beside_a_web_ui(tmp_path, "--ui-codec-endpoint", "x") as server:
        assert "UI" in said_when_ready(server)
        assert server.stderr is not None
        assert "the Web UI exited (exit status: 1): no such codec" in server.stderr.readline()
    with beside_a_web_ui(tmp_path, "--headless", "--ui-codec-endpoint", "x") as server:
        assert "UI" not in said_when_ready(server)
