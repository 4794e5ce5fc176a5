"""The status shows how far the deletion of a namespace has come."""

from __future__ import annotations

import pathlib
import re

import pytest
from temporalio.api.operatorservice.v1 import DeleteNamespaceRequest
from temporalio.client import Client

from nodes import cluster as make
from support.cluster.log_truncation import fill
from support.polling import until

pytestmark = pytest.mark.everspan


async def test_the_status_counts_the_runs_that_are_left(tmp_path: pathlib.Path) -> None:
    with make(tmp_path) as cluster:
        await fill(cluster.nodes[0], 3_000)
        client = await Client.connect(cluster.nodes[0].address)
        await client.operator_service.delete_namespace(DeleteNamespaceRequest(namespace="default"))

        def status() -> str:
            return cluster.command("status").stdout

        row = r"deleting +namespace default-deleted-\w+: \d+ runs left"
        until(lambda: re.search(row, status()), status)
        until(lambda: cluster.look()["namespace_deletions"] == [], status)
