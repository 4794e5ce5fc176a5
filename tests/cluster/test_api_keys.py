"""API keys in a cluster: after a restart, and in a backup."""

from __future__ import annotations

import asyncio
import pathlib
import subprocess
import uuid

import pytest
from temporalio.client import Client
from temporalio.service import RPCError

from nodes import PATIENCE, Cluster, Node
from nodes import cluster as make
from support.harness import admin_key_setting, run_everspan
from support.polling import eventually

pytestmark = pytest.mark.everspan

ADMIN_KEY = "an-admin-key-of-the-tests-0123456789"


@pytest.fixture
def guarded(tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch) -> dict[str, str]:
    """The environment of nodes that look at their callers. Commands have the admin key."""
    monkeypatch.setenv("TEMPORAL_API_KEY", ADMIN_KEY)
    return {
        **admin_key_setting(tmp_path, ADMIN_KEY),
        "EVERSPAN_AUTH_OPEN_METRICS": "true",
    }


def keys(node: Node, *words: str) -> subprocess.CompletedProcess[str]:
    """What `everspan keys` says."""
    return run_everspan("keys", "--address", node.address, *words, timeout=PATIENCE)


def create(node: Node, *words: str) -> str:
    """A new key that may write in one namespace."""
    done = keys(node, "create", "--namespace", "default", "--role", "write", *words)
    assert done.returncode == 0, done.stderr
    return done.stdout.strip()


def revoke(node: Node, key: str) -> None:
    """Revokes a key."""
    done = keys(node, "revoke", key.split("_")[1])
    assert done.returncode == 0, done.stderr


async def counts(node: Node, key: str) -> bool:
    """Whether a client with this key may start a workflow through a node."""
    try:
        client = await Client.connect(node.address, api_key=key, tls=False)
        await client.start_workflow("Any", id=uuid.uuid4().hex, task_queue="nobody")
    except (RPCError, RuntimeError) as error:
        # The SDK has another error while it connects.
        assert "the API key is not known" in str(error)
        return False
    return True


async def until_all(cluster: Cluster, key: str, is_good: bool) -> None:
    """Waits until a key counts on all nodes, or on none."""

    async def agree() -> bool:
        return {await counts(node, key) for node in cluster.running} == {is_good}

    await eventually(agree, f"the key counts: {is_good}", PATIENCE)


async def test_all_nodes_know_them(tmp_path: pathlib.Path, guarded: dict[str, str]) -> None:
    """A key counts on all nodes, and a revoked one on none: then, after a restart, and in another
    cluster that takes the backup."""
    for name in ("old", "new"):
        (tmp_path / name).mkdir()
    old, new = (
        make(tmp_path / "old", environment=guarded),
        make(tmp_path / "new", environment=guarded),
    )
    with old:
        kept, gone = create(old.nodes[0]), create(old.nodes[1])
        for key in (kept, gone):
            await until_all(old, key, True)
        revoke(old.nodes[2], gone)
        await until_all(old, gone, False)
        for node in old.nodes:
            node.kill9()
        await asyncio.to_thread(old.start)
        for node in old.nodes:
            assert await counts(node, kept) and not await counts(node, gone)
        backup = str(tmp_path / "backup")
        done = old.command("backup", "--to", backup)
        assert done.returncode == 0, done.stderr
        # What happens after it is not in it.
        later = create(old.nodes[0])
    with new:
        own = create(new.nodes[0])
        done = new.command("restore", "--from", backup)
        assert done.returncode == 0, done.stderr
        assert new.command("promote").returncode == 0
        await until_all(new, kept, True)
        await until_all(new, own, True)
        for node in new.nodes:
            assert not await counts(node, gone) and not await counts(node, later)
        listed = keys(new.nodes[1], "list").stdout
        assert kept.split("_")[1] in listed and listed.count(" default ") == 2, listed
