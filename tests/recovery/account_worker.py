"""A worker for accounts, which runs until it is killed. EVERSPAN_ADDRESS names the server."""

from __future__ import annotations

import asyncio
import os

from temporalio import workflow
from temporalio.client import Client
from temporalio.service import GrpcCompression
from temporalio.worker import Worker


@workflow.defn(sandboxed=False)
class Account:
    """Collects deposits until one is 0."""

    def __init__(self) -> None:
        self.amounts: list[int] = []

    @workflow.run
    async def run(self) -> list[int]:
        await workflow.wait_condition(lambda: 0 in self.amounts)
        return self.amounts

    @workflow.signal
    def deposit(self, amount: int) -> None:
        self.amounts.append(amount)

    @workflow.update
    def pay(self, amount: int) -> list[int]:
        self.amounts.append(amount)
        return self.amounts

    @workflow.query
    def deposits(self) -> list[int]:
        return self.amounts


async def main() -> None:
    # A proxy edits its requests.
    client = await Client.connect(
        os.environ["EVERSPAN_ADDRESS"], identity="worker", grpc_compression=GrpcCompression.NONE
    )
    await Worker(client, task_queue="accounts", workflows=[Account]).run()


if __name__ == "__main__":
    asyncio.run(main())
