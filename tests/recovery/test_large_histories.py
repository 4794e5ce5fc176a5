"""Runs above the default size limits are restored and migrated with their namespace's limits."""

from __future__ import annotations

import pathlib

import pytest
from temporalio.client import Client
from temporalio.service import RPCError

from support.conversations import cli
from support.harness import Process, process, run_everspan

pytestmark = pytest.mark.everspan


async def history_bytes(server: Process, namespace: str, workflow_id: str) -> int:
    client = await Client.connect(server.address, namespace=namespace)
    return (await client.get_workflow_handle(workflow_id).describe()).raw_info.history_size_bytes


def restore(server: Process, backup: pathlib.Path) -> None:
    cli(server, "cluster", "backup", "--to", backup)
    cli(server, "cluster", "restore", "--from", backup, "--namespace", "default", "--as", "copy")


async def test_history_above_the_default_limit_is_restored_and_migrated(
    durable_server: Process, tmp_path: pathlib.Path
) -> None:
    old = durable_server
    cli(old, "limits", "set", "-n", "default", "--history-bytes=1GiB", "--payload-bytes=3MiB")
    client = await Client.connect(old.address)
    handle = await client.start_workflow("Raw", id="long", task_queue="q")
    for _ in range(22):
        await handle.signal("more", bytes(2_500_000))
    restore(old, tmp_path / "backup")
    assert await history_bytes(old, "copy", "long") > 50 << 20

    (tmp_path / "new").mkdir()
    with process(tmp_path / "new") as new:
        move = ["import", "--from", old.address, "--to", new.address, "--namespace", "default"]
        plan = " ".join(run_everspan(*move, "--plan", check=True).stdout.split())
        assert "the limits for payloads of 3 MiB, histories of 1 GiB" in plan
        assert "1 GiB" not in cli(new, "limits", "list", "-n", "default")
        run_everspan(*move, check=True)
        assert await history_bytes(new, "default", "long") > 50 << 20


async def test_run_terminated_at_the_configured_limit_is_restored(tmp_path: pathlib.Path) -> None:
    server = process(tmp_path)
    server.environment = {
        "EVERSPAN_LIMITS_HISTORY_EVENTS_MAX": "20",
        "EVERSPAN_LIMITS_HISTORY_EVENTS_WARN": "20",
        "EVERSPAN_LIMITS_SUGGEST_CONTINUE_AS_NEW_EVENTS": "20",
    }
    with server:
        client = await Client.connect(server.address)
        handle = await client.start_workflow("Raw", id="full", task_queue="q")
        with pytest.raises(RPCError, match="exceeds limit"):
            for _ in range(20):
                await handle.signal("more")
        assert (await handle.describe()).history_length > 20
        restore(server, tmp_path / "backup")
        assert await history_bytes(server, "copy", "full") > 0
