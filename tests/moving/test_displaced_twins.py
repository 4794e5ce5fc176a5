"""A client begins a twin, or another undo begins, just before the reset of an undo."""

from __future__ import annotations

import asyncio
import threading
from contextlib import suppress

from helpers import await_event
from support.moving.clients import workers
from support.moving.duplicate_runs import finish, signal_with_start
from support.moving.history_files import everspan
from support.moving.schedules import Move, always_from_both, move, quickly_from_both, temporal  # noqa: F401
from support.polling import eventually


async def move_an_order(move: Move) -> None:  # noqa: F811
    async with workers(move.old):
        await signal_with_start(move.old, "order", "first")
        await await_event(move.old.get_workflow_handle("order"), "WORKFLOW_TASK_COMPLETED")

    async def is_listed() -> bool:
        return (await move.old.count_workflows()).count == 1

    await eventually(is_listed, "the workflow in the list")
    await move.run()


@always_from_both
async def test_its_signal_reaches_the_run_that_went_back(move: Move) -> None:  # noqa: F811
    await move_an_order(move)
    loop, words = asyncio.get_running_loop(), ["second"]

    def start_twin(rpc: str, _: bytes) -> None:
        if rpc == "GetWorkflowExecutionHistoryReverse" and words:
            twin = signal_with_start(move.old, "order", words.pop())
            asyncio.run_coroutine_threadsafe(twin, loop).result()

    assert await move.relayed(lambda _: start_twin, "--undo") == 0 and not words
    await move.run("--undo")
    assert await finish(move.old, "order") == ["first", "second", "end"]


@quickly_from_both
async def test_two_undos_at_a_quota_reset_once(move: Move) -> None:  # noqa: F811
    await move_an_order(move)
    await move.new.start_workflow("Other", id="other", task_queue="nobody")
    everspan(
        "limits",
        "set",
        "--address",
        move.pair.new.address,
        "--namespace",
        move.namespace,
        "--open",
        "1",
    )
    calls, both = [], threading.Barrier(2, timeout=2)

    def wait_for_the_other(rpc: str, _: bytes) -> None:
        calls.append(rpc)
        if rpc == "GetWorkflowExecutionHistoryReverse":
            with suppress(threading.BrokenBarrierError):
                both.wait()

    undos = [move.relayed(lambda _: wait_for_the_other, "--undo") for _ in range(2)]
    assert await asyncio.gather(*undos) == [0, 0]
    assert calls.count("ResetWorkflowExecution") == 1
    assert await finish(move.old, "order") == ["first", "end"]
