"""A worker for the guide to schedules. Its workflow takes a few seconds, and returns a report."""

import asyncio

from temporalio import workflow
from temporalio.client import Client
from temporalio.envconfig import ClientConfig
from temporalio.worker import Worker


@workflow.defn
class Report:
    @workflow.run
    async def run(self, subject: str) -> str:
        await workflow.sleep(2)
        return f"the report on {subject}"


async def main() -> None:
    config = ClientConfig.load_client_connect_config()
    config.setdefault("target_host", "127.0.0.1:7233")
    client = await Client.connect(**config)
    await Worker(client, task_queue="reports", workflows=[Report]).run()


if __name__ == "__main__":
    asyncio.run(main())
