"""Damages or erases a node's disk, and writes data that must survive it."""

from __future__ import annotations

import shutil
import subprocess
import uuid

import requests
from temporalio.api.workflowservice.v1 import RegisterNamespaceRequest
from temporalio.client import Client

from nodes import Node
from support import harness
from support.polling import becomes, until


def damage(node: Node, text: str, *how: str) -> int:
    """Damages the rows with a text on the disk of a node that does not run, and counts them."""
    tool = harness.program("damage")
    done = subprocess.run(
        [tool, node.data / "store", text, *how], capture_output=True, text=True, check=True
    )
    return int(done.stdout)


async def register(at: Node, name: str) -> None:
    """Adds a namespace."""
    client = await Client.connect(at.address)
    request = RegisterNamespaceRequest(namespace=name)
    request.workflow_execution_retention_period.FromSeconds(86_400)
    await client.workflow_service.register_namespace(request, retry=True)


def url(node: Node, workflow_id: str) -> str:
    return f"http://{node.http}/api/v1/namespaces/default/workflows/{workflow_id}"


def start_some(node: Node) -> list[str]:
    ids = [f"kept-{uuid.uuid4()}" for _ in range(24)]
    for i in ids:
        body = {"workflowType": {"name": "Kept"}, "taskQueue": {"name": "nobody"}, "requestId": i}
        becomes(
            lambda i=i, b=body: requests.post(url(node, i), json=b, timeout=30).status_code, 200
        )
    return ids


def assert_kept(node: Node, ids: list[str]) -> None:
    def is_there(workflow_id: str) -> bool:
        status = requests.get(url(node, workflow_id), timeout=30).status_code
        assert status != 404, f"{workflow_id} is lost"
        return status == 200

    until(lambda: all(map(is_there, ids)), node.tail)


def empty(node: Node) -> None:
    node.kill9()
    shutil.rmtree(node.data)
