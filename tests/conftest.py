"""Fixtures of every Python test: the server, as harness.py names it."""

from __future__ import annotations

import gc
import os
import pathlib
import signal
import tempfile
from typing import Iterator

import pytest

from support import rpc_coverage, stores
from support.harness import Process, Server, add_search_attributes, process
from support.polling import PATIENCE

# Failed assertions in these packages show their values, as they do in test files.
pytest.register_assert_rewrite(
    "support.benches",
    "support.cluster",
    "support.durability",
    "support.moving",
    "support.page",
    "support.sdk",
    "support.tenants",
)

# A shell starts a background job with SIGINT ignored. The commands that tests interrupt would
# inherit that.
if signal.getsignal(signal.SIGINT) == signal.SIG_IGN:
    signal.signal(signal.SIGINT, signal.default_int_handler)


def pytest_collection_finish() -> None:
    """Spares the garbage collector the modules and tests, which stay to the end anyway."""
    gc.freeze()


@pytest.fixture(scope="session")
def server(pytestconfig: pytest.Config) -> Iterator[Server]:
    """One server for all tests: the one that runs, or an ephemeral one of our own."""
    address = os.environ.get("EVERSPAN_ADDRESS")
    if address:
        add_search_attributes(address)
        yield Server(address, os.environ.get("EVERSPAN_HTTP_ADDRESS"))
        return
    with tempfile.TemporaryDirectory(prefix="everspan-test-") as directory:
        own = process(pathlib.Path(directory))
        own.start()
        try:
            yield own
            if own.running:
                rpc_coverage.record(pytestconfig, own.metrics(timeout=PATIENCE))
        finally:
            if own.running:
                own.stop()
            else:
                pytest.fail(f"the server died during the tests:\n{own.tail()}", pytrace=False)


@pytest.fixture
def http(server: Server) -> str:
    """The server's HTTP address; a server that shows none has no such tests."""
    if server.http is None:
        pytest.skip("set EVERSPAN_HTTP_ADDRESS to test the HTTP API of a running server")
    return f"http://{server.http}"


@pytest.fixture
def everspan_http(http: str) -> str:
    """The HTTP address of a server that is Everspan, with its own pages."""
    if os.environ.get("EVERSPAN_REFERENCE"):
        pytest.skip("the real server has no such page")
    return http


@pytest.fixture
def durable_server(tmp_path: pathlib.Path) -> Iterator[Process]:
    """A server of its own on a data directory, to kill and restart.

    Needs the binary: with EVERSPAN_ADDRESS alone (no EVERSPAN_BIN) such tests skip.
    """
    if os.environ.get("EVERSPAN_ADDRESS") and not os.environ.get("EVERSPAN_BIN"):
        pytest.skip("a running server is tested: nothing to kill")
    own = process(tmp_path, tmp_path / "data")
    own.start()
    yield own
    if own.running:
        own.stop()


@pytest.fixture(scope="session")
def seaweedfs_port() -> Iterator[int]:
    """One SeaweedFS for all tests."""
    with tempfile.TemporaryDirectory(prefix="everspan-store-") as directory:
        with stores.seaweedfs(pathlib.Path(directory)) as port:
            yield port


@pytest.fixture
def bucket(seaweedfs_port: int) -> stores.Bucket:
    """An empty prefix in SeaweedFS."""
    return stores.Bucket(seaweedfs_port)


@pytest.fixture
def store_proxy(bucket: stores.Bucket) -> Iterator[stores.StoreProxy]:
    """A proxy with faults in front of `bucket`. Give Everspan `store_proxy.bucket.environment`."""
    with stores.StoreProxy(bucket) as proxy:
        yield proxy


@pytest.fixture
def rclone_bucket(tmp_path_factory: pytest.TempPathFactory) -> Iterator[stores.Bucket]:
    """An empty prefix in a store that ignores the conditions of writes."""
    with stores.rclone(tmp_path_factory.mktemp("rclone")) as port:
        yield stores.Bucket(port)
