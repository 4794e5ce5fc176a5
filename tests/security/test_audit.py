"""The audit log: who did what to which execution."""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import pathlib
from typing import Any

import pytest
from identity import CLAIMS, Provider
from temporalio.client import Client
from temporalio.service import RPCError

from support.harness import process
from support.log_files import complete_lines
from support.polling import until

pytestmark = pytest.mark.everspan

SECRET = "a payload that nobody logs"


async def test_it_says_who_did_what_and_no_more(tmp_path: pathlib.Path) -> None:
    """Changes and refusals are in it, with the caller; looks, payloads and tokens are not."""
    provider = Provider(tmp_path / "provider")
    provider.rotate("ES256")
    (tmp_path / "keys.json").write_bytes(provider.key_set())
    server = process(tmp_path)
    server.environment = CLAIMS | {
        "EVERSPAN_AUTH_JWT_KEYS": str(tmp_path / "keys.json"),
        "EVERSPAN_AUDIT_FILE": str(tmp_path / "audit.log"),
    }
    server.start()

    async def client(*permissions: str) -> Client:
        token = provider.token(*permissions, sub="ada")
        return await Client.connect(server.address, api_key=token, tls=False)

    def lines() -> list[dict[str, Any]]:
        return [json.loads(line) for line in complete_lines(tmp_path / "audit.log")]

    try:
        writer, reader = await client("default:write"), await client("default:read")
        handle = await writer.start_workflow("Any", SECRET, id="order-1", task_queue="nobody")
        await handle.describe()
        await handle.signal("more", SECRET)
        with pytest.raises(RPCError):
            await reader.get_workflow_handle("order-1").terminate(SECRET)
        with pytest.raises(RPCError):
            await writer.get_workflow_handle("order-2").cancel()
        until(lambda: len(lines()) >= 4, lambda: str(lines()))
        told = [(line["rpc"], line["execution"], line["outcome"]) for line in lines()]
        assert told == [
            ("StartWorkflowExecution", "order-1", "OK"),
            ("SignalWorkflowExecution", "order-1", "OK"),
            ("TerminateWorkflowExecution", "order-1", "PERMISSION_DENIED"),
            ("RequestCancelWorkflowExecution", "order-2", "NOT_FOUND"),
        ]
        for line in lines():
            assert (line["caller"], line["by"], line["namespace"]) == ("ada", "jwt", "default")
        text = (tmp_path / "audit.log").read_text() + server.log.read_text()
        assert SECRET not in text and "eyJ" not in text
    finally:
        server.stop()


async def test_calls_go_on_while_the_disk_hangs(tmp_path: pathlib.Path) -> None:
    """A pipe that nobody reads is a disk that does not answer. The log and a metric say how many
    lines are lost."""
    os.mkfifo(tmp_path / "audit.log")
    disk = os.open(tmp_path / "audit.log", os.O_RDONLY | os.O_NONBLOCK)
    server = process(tmp_path)
    server.environment = {
        "EVERSPAN_AUDIT_FILE": str(tmp_path / "audit.log"),
        "EVERSPAN_AUDIT_WAIT_MS_MAX": "100",
    }
    server.start()

    def missing() -> float:
        text = server.metrics(timeout=20)
        [line] = [n for n in text.splitlines() if n.startswith("everspan_audit_lines_missing")]
        return float(line.split()[1])

    async def signal(client: Client) -> None:
        with pytest.raises(RPCError, match="not found"):
            await client.get_workflow_handle("nobody").signal("any")

    try:
        client = await Client.connect(server.address)
        assert missing() == 0
        # More than the pipe and the queue hold.
        for _ in range(60):
            await asyncio.gather(*(signal(client) for _ in range(200)))
        lost = missing()
        assert lost > 0
        assert "lines are lost from now on" in server.log.read_text()
        lines = 0

        def goes_on() -> bool:
            nonlocal lines
            with contextlib.suppress(BlockingIOError):
                lines += os.read(disk, 1 << 20).count(b"\n")
            return lines >= 12_000 - lost

        await asyncio.to_thread(until, goes_on, lambda: f"{lines} lines, {lost} lost")
        assert "audit logging has resumed" in server.log.read_text()
        assert lines + missing() == 12_000
    finally:
        server.stop()
        os.close(disk)


async def test_a_moved_file_gives_way_to_a_new_one(tmp_path: pathlib.Path) -> None:
    """As logrotate does it, without a signal."""
    log, moved = tmp_path / "audit.log", tmp_path / "audit.log-20261221"
    server = process(tmp_path)
    server.environment = {"EVERSPAN_AUDIT_FILE": str(log)}
    with server:
        client = await Client.connect(server.address)
        await client.start_workflow("Any", id="before", task_queue="nobody")
        await asyncio.to_thread(until, lambda: "before" in log.read_text(), log.read_text)
        log.rename(moved)
        await client.start_workflow("Any", id="after", task_queue="nobody")
        await asyncio.to_thread(until, log.exists, moved.read_text)
        await asyncio.to_thread(until, lambda: "after" in log.read_text(), log.read_text)
        assert "after" not in moved.read_text()
