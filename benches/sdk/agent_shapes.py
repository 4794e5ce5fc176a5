"""Measures how much smaller than their histories agents of several shapes are stored.

Each shape runs on a new server with the Python SDK. The result does not depend on the build.
"""

import argparse
import asyncio
import base64
import os
import random
import signal
import tempfile
from collections.abc import Callable, Iterator
from contextlib import closing
from datetime import timedelta
from pathlib import Path

import english
from local_cluster import LocalCluster
from temporalio import activity, workflow
from temporalio.client import Client
from temporalio.worker import UnsandboxedWorkflowRunner, Worker

CALLS, MESSAGE_BYTES = 60, 1_000
Conversation = list[str]
# The inputs of the model calls. Those in one list run at once.
Calls = list[list[Conversation]]
Text = Callable[[int], str]
# Workflows read their calls from here, so that the history has only the calls themselves.
SCRIPT: Calls = []


def team(text: Text, agents: int, shared: int, own: int, *, is_parallel: bool = False) -> Calls:
    prompt = text(shared)
    conversations = [[prompt, text(own)] for _ in range(agents)]
    calls: Calls = []
    for _ in range(CALLS):
        conversations = [[*messages, text(MESSAGE_BYTES)] for messages in conversations]
        calls += [conversations] if is_parallel else [[messages] for messages in conversations]
    return calls


def sliding(prompt: str, messages: list[str], window: int) -> Calls:
    return [[[prompt, *messages[n : n + window]]] for n in range(len(messages) - window)]


def images(count: int) -> list[str]:
    return [base64.b64encode(random.Random(n).randbytes(75_000)).decode() for n in range(count)]


def recurring_images(text: Text) -> Calls:
    return [[[text(MESSAGE_BYTES), image]] for image in images(5) * (CALLS // 5)]


SHAPES: dict[str, Callable[[Text], Calls]] = {
    "One agent with a 50 kB prompt": lambda text: team(text, 1, 0, 50_000),
    "Ten such agents in turn": lambda text: team(text, 10, 0, 50_000),
    "Ten such agents in parallel": lambda text: team(text, 10, 0, 50_000, is_parallel=True),
    "Ten agents that share 40 kB of their prompts": lambda text: team(text, 10, 40_000, 10_000),
    "One agent with a 400 kB prompt": lambda text: team(text, 1, 0, 400_000),
    "The latest 20 messages of 2 kB": lambda text: sliding(
        text(2_000), [text(2_000) for _ in range(CALLS + 20)], 20
    ),
    "One of five 100 kB images in each call": recurring_images,
    "The latest three 100 kB images": lambda text: sliding(text(2_000), images(CALLS + 3), 3),
}


@activity.defn
async def model(messages: Conversation) -> str:
    return messages[-1][:500]


@workflow.defn
class Agents:
    @workflow.run
    async def run(self) -> None:
        timeout = timedelta(minutes=1)
        for inputs in SCRIPT:
            calls = (
                workflow.execute_activity(model, messages, start_to_close_timeout=timeout)
                for messages in inputs
            )
            await asyncio.gather(*calls)


def reader(prose: str) -> Text:
    """Returns consecutive passages, so that none repeats."""
    characters: Iterator[str] = iter(prose)
    return lambda length: "".join(next(characters) for _ in range(length))


async def measure(binary: str, port: int) -> tuple[int, int]:
    """Runs the script, and returns the history's size and the growth of the database."""
    with tempfile.TemporaryDirectory(prefix="agent-shapes-") as directory:
        ports = list(range(port, port + 9))
        with closing(LocalCluster(binary, Path(directory), ports, {}, is_single=True)) as node:

            async def start() -> None:
                node.start(1)
                while not node.is_ready(1):  # noqa: ASYNC110
                    await asyncio.sleep(0.05)

            async def stored() -> int:
                await node.stop(1, signal.SIGTERM)
                return sum(path.stat().st_size for path in node.data(1).rglob("rows.db*"))

            await start()
            empty = await stored()
            await start()
            client, runner = await Client.connect(node.address(1)), UnsandboxedWorkflowRunner()
            async with Worker(
                client,
                task_queue="agents",
                workflows=[Agents],
                activities=[model],
                workflow_runner=runner,
                debug_mode=True,
            ):
                handle = await client.start_workflow(Agents.run, id="agents", task_queue="agents")
                await handle.result()
            return (await handle.describe()).raw_info.history_size_bytes, await stored() - empty


async def compare(binaries: list[str], port: int, text: Path | None) -> None:
    prose = english.prose(1_200_000, text)
    print("| Shape | History, MB |", " | ".join(binaries), "|")
    print("|---" * (2 + len(binaries)) + "|")
    for name, shape in SHAPES.items():
        SCRIPT[:] = shape(reader(prose))
        sizes = [await measure(binary, port) for binary in binaries]
        shares = " | ".join(f"1/{history / stored:.1f}" for history, stored in sizes)
        print(f"| {name} | {sizes[0][0] / 1e6:.0f} | {shares} |", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--server", required=True, nargs="+", metavar="FILE", help="the binaries")
    parser.add_argument("--port", type=int, default=17_300, help="the first of two free ports")
    parser.add_argument("--text", type=Path, metavar="FILE", help="(default: local manuals)")
    arguments = parser.parse_args()
    asyncio.run(compare(arguments.server, arguments.port, arguments.text))


if __name__ == "__main__":
    main()
    # Skips Python's shutdown, which the SDK's threads can crash on a busy machine.
    os._exit(0)
