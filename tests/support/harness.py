"""The server that the tests talk to: how it is named, started, killed and stopped.

With EVERSPAN_ADDRESS the tests use a server that is running (its HTTP address in
EVERSPAN_HTTP_ADDRESS, if it has one). Without it they start the real binary, named by
EVERSPAN_BIN (default: target/debug/everspan of this checkout). EVERSPAN_REFERENCE=1 says
that the running server is the real one: what only Everspan has is skipped then.
"""

from __future__ import annotations

import functools
import os
import pathlib
import random
import signal
import socket
import subprocess
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any, Self

import grpc
import pytest
import requests
from temporalio.api.enums.v1 import IndexedValueType
from temporalio.api.operatorservice.v1 import AddSearchAttributesRequest
from temporalio.api.operatorservice.v1.service_pb2_grpc import OperatorServiceStub
from temporalio.bridge.proto.health.v1 import health_pb2

from support.polling import PATIENCE, T, until

ROOT = pathlib.Path(__file__).resolve().parents[2]
SERVICE = "temporal.api.workflowservice.v1.WorkflowService"
# A debug build on a busy two-core machine.
READY_TIMEOUT = 60.0
STOP_TIMEOUT = 30.0
# Search attributes that tests set; other servers get them through the API.
SEARCH_ATTRIBUTES = {"EverspanKeyword": "Keyword", "EverspanInt": "Int"}
HOUR_MS = "3600000"
# Every server gets these, unless its test sets another value.
SETTINGS = {
    # These timers change what clients see, and would fire only on a slow machine.
    "EVERSPAN_GRPC_CONNECTION_AGE_MS_MAX": HOUR_MS,
    "EVERSPAN_HTTP_IDLE_MS_MAX": HOUR_MS,
    "EVERSPAN_LIMITS_UNPOLLED_TASK_WAIT_MS_MAX": HOUR_MS,
    "EVERSPAN_QUEUES_DRAINAGE_INTERVAL_MS": HOUR_MS,
}


# The exit codes of `cluster status`.
HEALTH_CODES = {"healthy": 0, "degraded": 3, "unavailable": 4}


def health(
    address: str,
    service: str = SERVICE,
    timeout: float = 1.0,
    tls: grpc.ChannelCredentials | None = None,
) -> int:
    """The gRPC health service's answer (1 is SERVING); raises grpc.RpcError."""
    insecure = grpc.insecure_channel
    with grpc.secure_channel(address, tls) if tls else insecure(address) as channel:
        check = channel.unary_unary(
            "/grpc.health.v1.Health/Check",
            request_serializer=health_pb2.HealthCheckRequest.SerializeToString,
            response_deserializer=health_pb2.HealthCheckResponse.FromString,
        )
        return check(health_pb2.HealthCheckRequest(service=service), timeout=timeout).status


def add_search_attributes(address: str) -> None:
    """Registers SEARCH_ATTRIBUTES in `default` of a running server, if they are not there."""
    with grpc.insecure_channel(address) as channel:
        request = AddSearchAttributesRequest(namespace="default")
        for name, kind in SEARCH_ATTRIBUTES.items():
            request.search_attributes[name] = IndexedValueType.Value(
                f"INDEXED_VALUE_TYPE_{kind.upper()}"
            )
        try:
            OperatorServiceStub(channel).AddSearchAttributes(request, timeout=20)
        except grpc.RpcError as error:
            # A server may have been started with them instead (`--search-attribute`).
            known = (grpc.StatusCode.ALREADY_EXISTS, grpc.StatusCode.UNIMPLEMENTED)
            if error.code() not in known:
                raise


# Tests run in several processes beside each other; no two of them draw the same port.
WORKER = int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw"))
WORKERS = int(os.environ.get("PYTEST_XDIST_WORKER_COUNT", "1"))
# Below those that systems give to outgoing connections, which could take a port while the
# server that had it is down for a moment.
PORTS = range(10_000 + 22_000 * WORKER // WORKERS, 10_000 + 22_000 * (WORKER + 1) // WORKERS)
_given: set[int] = set()
_giving = threading.Lock()


def free_port(count: int = 1) -> int:
    """The first of `count` consecutive free ports on loopback, which no other test gets."""
    with _giving:
        for _ in range(100_000):
            first = random.randint(PORTS.start, PORTS.stop - count)
            ports = range(first, first + count)
            if _given.isdisjoint(ports) and all(map(_can_bind, ports)):
                _given.update(ports)
                return first
    pytest.fail(f"no {count} consecutive ports are left in {PORTS}")


def _can_bind(port: int) -> bool:
    with socket.socket() as probe:
        try:
            probe.bind(("127.0.0.1", port))
        except OSError:
            return False
    return True


def binary() -> pathlib.Path:
    """The server's binary; its absence fails the tests, never skips them."""
    named = os.environ.get("EVERSPAN_BIN")
    path = pathlib.Path(named) if named else ROOT / "target" / "debug" / "everspan"
    if not path.exists():
        pytest.fail(f"no server binary at {path}: build it, or set EVERSPAN_BIN", pytrace=False)
    return path


def run_everspan(
    *words: object, environment: dict[str, str] | None = None, timeout: float = 60, **options: Any
) -> subprocess.CompletedProcess[str]:
    """Runs a command of the binary to its end. The options are those of `subprocess.run`."""
    line = [str(word) for word in (binary(), *words)]
    env = {**os.environ, **(environment or {})}
    return subprocess.run(line, env=env, capture_output=True, text=True, timeout=timeout, **options)


def admin_key_setting(directory: pathlib.Path, key: str) -> dict[str, str]:
    """Writes an admin key to a file, and returns the variable that names the file."""
    (directory / "admin.key").write_text(key)
    return {"EVERSPAN_AUTH_ADMIN_KEY_FILE": str(directory / "admin.key")}


@functools.cache
def program(name: str) -> pathlib.Path:
    """A program that few tests need. `cargo xtask test` leaves it to them if it selects tests."""
    if cargo := os.environ.get("EVERSPAN_CARGO"):
        subprocess.run([cargo, "build", "--workspace", "--bin", name], cwd=ROOT, check=True)
    path = binary().with_name(name)
    if not path.exists():
        pytest.fail(f"no program at {path}: cargo build --workspace --bin {name}", pytrace=False)
    return path


@dataclass
class Server:
    """A server that is running somewhere."""

    address: str
    http: str | None = None

    def metrics(self, timeout: float = 10) -> str:
        """The text of `/metrics`."""
        return requests.get(f"http://{self.http}/metrics", timeout=timeout).text


@dataclass
class Process(Server):
    """A server that the tests started, with its data directory or without one."""

    data_dir: pathlib.Path | None = None
    arguments: list[str] = field(default_factory=list)
    log: pathlib.Path = field(default_factory=lambda: pathlib.Path(os.devnull))
    environment: dict[str, str] = field(default_factory=dict)
    # What the tests themselves show, if the server wants TLS.
    tls: grpc.ChannelCredentials | None = None
    # The binary of another release, instead of the tested one.
    release: pathlib.Path | None = None
    _child: subprocess.Popen[bytes] | None = None

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        """Stops it, unless the test has ended it. A server that has crashed fails the test."""
        if self._child is not None:
            self.stop()

    @contextmanager
    def killed_afterwards(self) -> Iterator[None]:
        """Runs it for the block, without a clean stop at the end."""
        try:
            self.start()
            yield
        finally:
            if self._child is not None:
                self.kill9()

    def command(self) -> list[str]:
        """What is run."""
        assert self.http is not None
        return [
            str(self.release or binary()),
            "dev",
            "--port",
            self.address.rsplit(":", 1)[1],
            "--http-port",
            self.http.rsplit(":", 1)[1],
            *(["--data-dir", str(self.data_dir)] if self.data_dir else ["--ephemeral"]),
            *self.arguments,
        ]

    def spawn(self) -> None:
        """Starts the binary, without waiting."""
        with self.log.open("ab") as log:
            environment = {**SETTINGS, **os.environ, **self.environment}
            self._child = subprocess.Popen(self.command(), stdout=log, stderr=log, env=environment)

    def start(self) -> None:
        """Starts the binary and waits until it serves."""
        self.spawn()
        self.await_serving()

    def await_serving(self) -> None:
        """Waits until it serves."""
        if (code := self.await_start()) is not None:
            pytest.fail(f"the server ended with {code}:\n{self.tail()}", pytrace=False)

    def await_start(self, timeout: float = READY_TIMEOUT) -> int | None:
        """Waits until it serves, or returns its exit code."""
        child = self._child
        assert child is not None

        def has_started() -> bool:
            try:
                return child.poll() is not None or health(self.address, tls=self.tls) == 1
            except grpc.RpcError:
                return False

        try:
            until(has_started, timeout=timeout, every=0.05)
        except AssertionError:
            self.kill9()
            pytest.fail(f"not ready in {timeout} s:\n{self.tail()}", pytrace=False)
        return child.returncode

    def await_true(self, look: Callable[[], T], timeout: float = PATIENCE) -> T:
        """Like `until`, but it fails at once if the process ends."""

        def look_while_running() -> T:
            seen = look()
            assert seen or self.running, self.tail()
            return seen

        return until(look_while_running, self.tail, timeout)

    def stop(self, timeout: float = STOP_TIMEOUT) -> None:
        """Stops the server as an operator does, and checks that it ends well."""
        assert self._child is not None
        self._child.send_signal(signal.SIGTERM)
        try:
            code = self._child.wait(timeout)
        except subprocess.TimeoutExpired:
            self.kill9()
            pytest.fail(f"SIGTERM did not end it in {timeout} s:\n{self.tail()}")
        self._child = None
        assert code == 0, f"SIGTERM ended it with {code}:\n{self.tail()}"

    def kill9(self) -> None:
        """Kills the process as a power cut would."""
        assert self._child is not None
        self._child.kill()
        self._child.wait()
        self._child = None

    def ends(self, timeout: float = STOP_TIMEOUT) -> int:
        """Waits until it ends by itself; its exit code."""
        assert self._child is not None
        code = self._child.wait(timeout)
        self._child = None
        return code

    def send(self, number: signal.Signals) -> None:
        """Sends it a signal."""
        assert self._child is not None
        self._child.send_signal(number)

    def restart(self) -> None:
        """Starts it again on the same ports and directory, killing it first if it runs."""
        if self._child is not None:
            self.kill9()
        self.start()

    @property
    def running(self) -> bool:
        """Whether the process is there."""
        return self._child is not None and self._child.poll() is None

    @property
    def pid(self) -> int:
        """The ID of the process."""
        assert self._child is not None
        return self._child.pid

    def peak_bytes(self) -> int:
        """The most resident memory that the process has had."""
        status = pathlib.Path(f"/proc/{self.pid}/status").read_text()
        return int(status.split("VmHWM:")[1].split()[0]) << 10

    def tail(self, lines: int = 40) -> str:
        """The end of its log."""
        if not self.log.is_file():
            return ""
        return "\n".join(self.log.read_text(errors="replace").splitlines()[-lines:])


def process(
    directory: pathlib.Path,
    data_dir: pathlib.Path | None = None,
    arguments: list[str] | None = None,
) -> Process:
    """A server process on free ports, not yet started."""
    attributes = [f"--search-attribute={k}={v}" for k, v in SEARCH_ATTRIBUTES.items()]
    return Process(
        address=f"127.0.0.1:{free_port()}",
        http=f"127.0.0.1:{free_port()}",
        data_dir=data_dir,
        arguments=attributes + (arguments or []),
        log=directory / "server.log",
    )


def is_open(port: int) -> bool:
    """Whether somebody listens."""
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0
