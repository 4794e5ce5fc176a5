"""The binary as an operator meets it: flags, addresses, signals, refusals."""

from __future__ import annotations

import contextlib
import json
import os
import pathlib
import shutil
import signal
import socket
import subprocess
from typing import Iterator

import grpc
import pytest
import requests
from temporalio.api.workflowservice.v1 import (
    DescribeNamespaceRequest,
    PollWorkflowTaskQueueRequest,
)
from temporalio.api.workflowservice.v1.service_pb2_grpc import WorkflowServiceStub
from temporalio.bridge.proto.health.v1 import health_pb2
from temporalio.client import Client

from support import harness
from support.polling import until

TIMEOUT = 30

pytestmark = pytest.mark.skipif(
    bool(os.environ.get("EVERSPAN_ADDRESS") and not os.environ.get("EVERSPAN_BIN")),
    reason="a running server is tested: nothing to start",
)


def run(*arguments: str) -> tuple[int, str]:
    """Runs the binary to its end; gives its exit code and what it said."""
    done = subprocess.run(
        [str(harness.binary()), *arguments],
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=TIMEOUT,
    )
    assert "panicked" not in done.stdout, done.stdout
    return done.returncode, done.stdout


def dev(data_dir: pathlib.Path | str, *more: str) -> tuple[int, str]:
    """Runs `everspan dev` on a directory that it must refuse."""
    ports = ("--port", str(harness.free_port()), "--http-port", str(harness.free_port()))
    return run("dev", *ports, "--data-dir", str(data_dir), *more)


async def test_flags(tmp_path: pathlib.Path) -> None:
    """Namespaces and search attributes of the flags are there; it says where it listens."""
    own = harness.process(
        tmp_path, arguments=["--namespace", "first", "--namespace", "second", "--log-format=json"]
    )
    with own:
        client = await Client.connect(own.address)
        for namespace in ("default", "first", "second"):
            found = await client.workflow_service.describe_namespace(
                DescribeNamespaceRequest(namespace=namespace)
            )
            assert found.namespace_info.name == namespace
        said = own.tail()
        assert own.address in said, said
        assert own.http is not None and own.http in said, said


def test_address_and_shards(tmp_path: pathlib.Path) -> None:
    """`--ip` moves both ports; the number of shards is the directory's for good."""
    own = harness.process(tmp_path, tmp_path / "data", ["--ip", "127.0.0.2", "--shards", "3"])
    assert own.http is not None
    own.address = own.address.replace("127.0.0.1", "127.0.0.2")
    own.http = own.http.replace("127.0.0.1", "127.0.0.2")
    with own:
        # It answers a moment before it says so.
        own.await_true(lambda: own.http in own.tail(), 10)
        with pytest.raises(OSError):
            socket.create_connection(("127.0.0.1", int(own.address.rsplit(":", 1)[1])), 2)
    code, said = dev(tmp_path / "data", "--shards", "5")
    assert code == 1
    assert "3 shards, not 5" in said, said
    own.arguments = ["--ip", "127.0.0.2"]
    own.start()
    own.stop()


def test_ephemeral_leaves_nothing(tmp_path: pathlib.Path, monkeypatch) -> None:
    """The directory of `--ephemeral` is in the place for temporary files, and goes."""
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    own = harness.process(tmp_path)
    own.start()
    assert [path for path in tmp_path.iterdir() if path.is_dir()], "it has a directory"
    own.stop()
    assert not [path for path in tmp_path.iterdir() if path.is_dir()], "it is gone"


def test_every_line_of_the_log_is_json(tmp_path: pathlib.Path) -> None:
    """With `--log-format json`, what machines read; what is for people is on standard output."""
    process = subprocess.Popen(
        [str(harness.binary()), "dev", "--ephemeral", "--log-format", "json"]
        + ["--port", str(harness.free_port()), "--http-port", str(harness.free_port())],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )
    assert process.stdout is not None
    for line in process.stdout:
        if "Stop it" in line:
            break
    process.send_signal(signal.SIGTERM)
    _, said = process.communicate(timeout=TIMEOUT)
    assert process.returncode == 0, said
    messages = [json.loads(line)["message"] for line in said.splitlines()]
    assert "ready" in messages and "stopped" in messages, messages


def test_interrupt_ends_it_cleanly(tmp_path: pathlib.Path) -> None:
    """SIGINT stops it like SIGTERM, and its ports are free again."""
    own = harness.process(tmp_path)
    own.start()
    assert own._child is not None
    own._child.send_signal(signal.SIGINT)
    assert own._child.wait(TIMEOUT) == 0, own.tail()
    with pytest.raises(grpc.RpcError):
        harness.health(own.address)


def test_loopback_only(tmp_path: pathlib.Path) -> None:
    """Nothing listens on other addresses of the machine unless asked."""
    with harness.process(tmp_path) as own:
        others = {
            info[4][0]
            for info in socket.getaddrinfo(socket.gethostname(), None, socket.AF_INET)
            if not info[4][0].startswith("127.")
        }
        assert own.http is not None
        for address in others:
            for port in (own.address, own.http):
                with pytest.raises(OSError), socket.socket() as probe:
                    probe.settimeout(2)
                    probe.connect((address, int(port.rsplit(":", 1)[1])))


def test_second_process_is_refused(durable_server) -> None:
    """One data directory, one process: the second one says so and ends."""
    code, said = dev(durable_server.data_dir)
    assert code != 0
    assert str(durable_server.data_dir) in said, said
    assert durable_server.running
    assert harness.health(durable_server.address) == 1


def test_port_in_use(durable_server, tmp_path: pathlib.Path) -> None:
    """A port that somebody has is named."""
    port = durable_server.address.rsplit(":", 1)[1]
    code, said = run("dev", "--ephemeral", "--port", port, "--http-port", str(harness.free_port()))
    assert code != 0
    assert port in said, said


def test_data_directory_that_is_a_file(tmp_path: pathlib.Path) -> None:
    """A clear error."""
    wrong = tmp_path / "a-file"
    wrong.write_text("not a directory")
    code, said = dev(wrong)
    assert code != 0
    assert str(wrong) in said, said


def test_unknown_flag() -> None:
    """Refused by name."""
    code, said = run("dev", "--no-such-flag")
    assert code != 0
    assert "--no-such-flag" in said, said


@pytest.mark.parametrize(
    ("content", "told"),
    [("no_such_key = 1\n", ["no_such_key", "1"]), ("port = [\n", ["1"])],
)
def test_bad_configuration(tmp_path: pathlib.Path, content: str, told: list[str]) -> None:
    """`everspan server` names the key and the line of what it does not take."""
    file = tmp_path / "everspan.toml"
    file.write_text(content)
    code, said = run("server", "--config", str(file))
    assert code != 0
    for word in told:
        assert word in said, said


def test_missing_configuration(tmp_path: pathlib.Path) -> None:
    """A file that is not there is named."""
    file = tmp_path / "nowhere.toml"
    code, said = run("server", "--config", str(file))
    assert code != 0
    assert str(file) in said, said


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_configuration_saved_by_windows_tools(tmp_path: pathlib.Path, encoding: str) -> None:
    """A mark before the text, or UTF-16, is read as what it is: the wrong key is named."""
    file = tmp_path / "everspan.toml"
    file.write_text("[node]\r\nno_such_key = 1\r\n", encoding=encoding)
    code, said = run("server", "--config", str(file))
    assert code != 0
    assert "everspan.toml:2: unknown key `node.no_such_key`" in said, said


def test_a_start_right_after_a_kill(
    durable_server: harness.Process, tmp_path: pathlib.Path
) -> None:
    """A start waits for the process before it to be gone, and the log does not speak of damage."""
    next_one = harness.process(tmp_path, durable_server.data_dir)
    next_one.log = tmp_path / "next.log"
    next_one.spawn()
    try:
        durable_server.kill9()
        next_one.await_serving()
        said = next_one.tail(1000)
        assert "orrupt" not in said, said
    finally:
        if next_one.running:
            next_one.stop()


async def test_an_unfinished_write(durable_server: harness.Process) -> None:
    """What a crash leaves at the log's end is told as that, and not as damage."""
    client = await Client.connect(durable_server.address)
    await client.start_workflow("Any", id="any", task_queue="nothing")
    durable_server.kill9()
    assert durable_server.data_dir is not None
    log = max((durable_server.data_dir / "log").rglob("*.raftlog"))
    written = log.read_bytes().rstrip(b"\0")
    with log.open("r+b") as file:
        file.seek(len(written) - 20)
        file.write(bytes(20))
    durable_server.start()
    said = durable_server.tail(1000)
    assert "the log ends with an unfinished write" in said, said
    assert "orrupt" not in said, said


async def test_a_log_that_shrank_after_a_stop_is_damaged(durable_server: harness.Process) -> None:
    client = await Client.connect(durable_server.address)
    await client.start_workflow("Any", id="any", task_queue="nothing")
    durable_server.stop()
    assert durable_server.data_dir is not None
    log = max((durable_server.data_dir / "log").rglob("*.raftlog"))
    whole = log.read_bytes()
    log.write_bytes(whole.rstrip(b"\0")[:-1])
    durable_server.spawn()
    assert durable_server.ends() == 1
    assert "intact bytes when the node stopped" in durable_server.tail()
    log.write_bytes(whole)
    durable_server.start()


@pytest.fixture
def own(tmp_path: pathlib.Path) -> Iterator[harness.Process]:
    """A server that is not started yet."""
    process = harness.process(tmp_path)
    yield process
    if process.running:
        process.stop()


def test_names_and_both_protocols(own: harness.Process) -> None:
    """An address may have a name; `localhost` is both 127.0.0.1 and ::1."""
    port, http = own.address.rsplit(":", 1)[1], own.http.rsplit(":", 1)[1]
    own.environment = {
        "EVERSPAN_GRPC_ADDRESS": f"localhost:{port}",
        "EVERSPAN_HTTP_ADDRESS": f"localhost:{http}",
    }
    own.start()
    assert harness.health(f"127.0.0.1:{port}") == 1
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        return  # The machine has no IPv6.
    assert harness.health(f"[::1]:{port}") == 1
    socket.create_connection(("::1", int(http)), 5).close()


def watch_health(channel: grpc.Channel) -> Iterator[health_pb2.HealthCheckResponse]:
    """What a client hears that has health told."""
    return channel.unary_stream(
        "/grpc.health.v1.Health/Watch",
        request_serializer=health_pb2.HealthCheckRequest.SerializeToString,
        response_deserializer=health_pb2.HealthCheckResponse.FromString,
    )(health_pb2.HealthCheckRequest())


def test_health_while_it_stops(own: harness.Process) -> None:
    """Whoever watches the whole server hears that it stops, and does not hold it up."""
    # Were it held up, it would end too late for this test.
    own.environment = {"EVERSPAN_NODE_SHUTDOWN_TIMEOUT_MS": "600000"}
    own.start()
    with grpc.insecure_channel(own.address) as channel:
        told = watch_health(channel)
        assert next(told).status == health_pb2.HealthCheckResponse.SERVING
        own.send(signal.SIGTERM)
        assert next(told).status == health_pb2.HealthCheckResponse.NOT_SERVING
        with pytest.raises(grpc.RpcError) as ended:
            for _ in told:
                pass
        assert ended.value.code() == grpc.StatusCode.UNAVAILABLE
        assert own.ends() == 0


def poll(channel: grpc.Channel, timeout: float) -> grpc.Future:
    """A poll for a task that never comes."""
    request = PollWorkflowTaskQueueRequest(namespace="default", identity="me")
    request.task_queue.name = "nothing"
    return WorkflowServiceStub(channel).PollWorkflowTaskQueue.future(request, timeout=timeout)


def test_connections_end(own: harness.Process) -> None:
    """A client is asked for a new connection after a while, and a call under way goes on; one that
    goes on for too long ends."""
    own.environment = {
        "EVERSPAN_GRPC_CONNECTION_AGE_MS_MAX": "1000",
        "EVERSPAN_GRPC_CONNECTION_GRACE_MS": "5000",
    }
    own.start()
    seen: list[grpc.ChannelConnectivity] = []
    with grpc.insecure_channel(own.address) as channel:
        channel.subscribe(seen.append, try_to_connect=True)
        short, long = poll(channel, 4), poll(channel, 60)
        assert not short.result(TIMEOUT).task_token
        ended = [state for state in seen if state == grpc.ChannelConnectivity.IDLE]
        assert len(ended) >= 2, f"idle at first, and when the connection was given up: {seen}"
        assert long.exception(TIMEOUT).code() == grpc.StatusCode.UNAVAILABLE


def test_a_proxy_does_not_end_polls(own: harness.Process) -> None:
    """The server ends them earlier, at a time that can be set."""
    own.environment = {"EVERSPAN_QUEUES_POLL_MS_MAX": "1000"}
    own.start()
    with grpc.insecure_channel(own.address) as channel:
        assert not poll(channel, 70).result(TIMEOUT).task_token


def test_monitors_are_answered_as_they_ask(own: harness.Process) -> None:
    """By HEAD, with a slash at the end, with parameters."""
    own.start()
    for path in ("/healthz", "/readyz", "/metrics"):
        for method in ("HEAD", "GET"):
            for end in ("", "/", "?verbose=1"):
                answer = requests.request(method, f"http://{own.http}{path}{end}", timeout=TIMEOUT)
                assert answer.status_code == 200, f"{method} {path}{end}"
                assert bool(answer.content) == (method == "GET")


def test_strangers_leave_no_lines_in_the_log(own: harness.Process) -> None:
    """Load balancers connect and go, and scanners speak TLS or HTTP to the wrong port."""
    own.start()
    until(lambda: "Stop it with" in own.tail(), own.tail)
    before = own.tail(1000)
    for address in (own.address, own.http):
        assert address is not None
        host, port = address.rsplit(":", 1)
        for said in (b"", b"GET / HTTP/1.1\r\nhost: x\r\n\r\n", b"\x16\x03\x01\x00\xff\xff"):
            for _ in range(10):
                with (
                    socket.create_connection((host, int(port)), TIMEOUT) as stranger,
                    contextlib.suppress(OSError),
                ):
                    stranger.sendall(said)
                    stranger.shutdown(socket.SHUT_WR)
                    while stranger.recv(4096):
                        pass
    assert own.tail(1000) == before


class Daemon(harness.Process):
    """`everspan server`, as service managers run it."""

    def command(self) -> list[str]:
        config = self.log.with_suffix(".toml")
        config.write_text(f'[node]\ndata_dir = "{self.data_dir}"\n')
        return [str(harness.binary()), "server", "--config", str(config)]


def test_a_daemon_outlives_hangups(tmp_path: pathlib.Path) -> None:
    """`systemctl reload` and logrotate send SIGHUP."""
    usual = harness.process(tmp_path, tmp_path / "data")
    own = Daemon(address=usual.address, http=usual.http, data_dir=usual.data_dir, log=usual.log)
    own.environment = {
        "EVERSPAN_GRPC_ADDRESS": own.address,
        "EVERSPAN_HTTP_ADDRESS": own.http or "",
        # Kubernetes sets this for a Service named everspan-grpc.
        "EVERSPAN_GRPC_PORT": "tcp://127.0.0.1:7233",
    }
    own.start()
    own.send(signal.SIGHUP)
    until(lambda: "SIGHUP" in own.tail(), own.tail)
    assert harness.health(own.address, timeout=TIMEOUT) == 1
    own.stop()


@pytest.mark.parametrize(("cores", "shards"), [(1, 4), (6, 12), (20, 32)])
def test_a_new_server_gets_shards_for_its_cores_and_keeps_them(
    tmp_path: pathlib.Path, cores: int, shards: int
) -> None:
    usual = harness.process(tmp_path, tmp_path / "data")
    own = Daemon(address=usual.address, http=usual.http, data_dir=usual.data_dir, log=usual.log)
    for count in (cores, 3):
        own.environment = {
            "EVERSPAN_GRPC_ADDRESS": own.address,
            "EVERSPAN_HTTP_ADDRESS": own.http or "",
            "EVERSPAN_THREADS_CORES": str(count),
        }
        with own:
            assert json.loads((tmp_path / "data/everspan.json").read_text())["shards"] == shards


class FewFiles(harness.Process):
    """A server that may open few files."""

    def command(self) -> list[str]:
        return ["sh", "-c", 'ulimit -n 256 && exec "$@"', "sh", *super().command()]


def test_too_many_connections(tmp_path: pathlib.Path) -> None:
    """At its limit of open files a server refuses connections, says so once, and goes on."""
    usual = harness.process(tmp_path)
    own = FewFiles(address=usual.address, http=usual.http, log=usual.log)
    own.start()
    host, port = own.address.rsplit(":", 1)
    connections = []
    try:
        with grpc.insecure_channel(own.address) as channel:
            stub = WorkflowServiceStub(channel)
            stub.DescribeNamespace(DescribeNamespaceRequest(namespace="default"), timeout=TIMEOUT)
            refused = b""
            while not refused:
                assert len(connections) < 256, "none is refused"
                connections.append(socket.create_connection((host, int(port)), TIMEOUT))
                # Others get the settings of HTTP/2, and no more.
                connections[-1].settimeout(TIMEOUT)
                first = connections[-1].recv(1024)
                refused = first if b"limit of open files" in first else b""
            assert own.tail(1000).count("connections are rejected") == 1
            # Those that are there go on.
            stub.DescribeNamespace(DescribeNamespaceRequest(namespace="default"), timeout=TIMEOUT)
        connections.pop(0).close()

        def is_served() -> bool:
            """The server refuses a connection that comes before it has noticed the close."""
            with contextlib.suppress(grpc.RpcError):
                return harness.health(own.address) == 1
            return False

        until(is_served, "no place is free")
    finally:
        for connection in connections:
            connection.close()
        own.stop()


def test_a_data_directory_is_no_uri(
    tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    data = pathlib.Path("file:x?mode=memory&")
    with harness.process(tmp_path, data):
        pass
    assert (data / "store/rows.db").stat().st_size > 0


def test_a_data_directory_needs_a_path_in_utf8(tmp_path: pathlib.Path) -> None:
    own = harness.process(tmp_path, tmp_path / os.fsdecode(b"caf\xe9"))
    done = harness.run_everspan(*own.command()[1:])
    assert done.returncode == 1 and "not UTF-8" in done.stderr, done.stderr


def test_it_ends_when_its_data_directory_is_deleted(tmp_path: pathlib.Path) -> None:
    """It would acknowledge work that is on no disk."""
    own = harness.process(tmp_path, tmp_path / "data")
    own.start()
    shutil.rmtree(tmp_path / "data", ignore_errors=True)
    assert own.ends() == 1 and "was deleted" in own.tail(), own.tail()


def test_it_ends_when_its_lock_file_is_replaced(tmp_path: pathlib.Path) -> None:
    """As when a second server starts in the place of a deleted directory."""
    own = harness.process(tmp_path, tmp_path / "data")
    own.start()
    (tmp_path / "other").touch()
    (tmp_path / "other").replace(tmp_path / "data/everspan.lock")
    assert own.ends() == 1 and "was deleted" in own.tail(), own.tail()
