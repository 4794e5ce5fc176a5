"""Fixtures of the tests of who may do what."""

from __future__ import annotations

from typing import Iterator

import pytest
from guarded import ADMIN_KEY, Guarded
from identity import CLAIMS, Provider

from support.harness import process


@pytest.fixture(scope="module")
def guarded(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Guarded]:
    """One server for most tests of a module."""
    directory = tmp_path_factory.mktemp("guarded")
    provider = Provider(directory / "provider")
    provider.rotate()
    (directory / "admin.key").write_text(f"{ADMIN_KEY}\n")
    server = process(directory, arguments=["--namespace", "payments", "--namespace", "orders"])
    server.environment = CLAIMS | {
        "EVERSPAN_AUTH_JWT_KEYS": provider.serve(),
        "EVERSPAN_AUTH_ADMIN_KEY_FILE": str(directory / "admin.key"),
        "EVERSPAN_AUDIT_FILE": str(directory / "audit.log"),
    }
    server.start()
    yield Guarded(server, provider, directory / "audit.log")
    server.stop()
    provider.close()
