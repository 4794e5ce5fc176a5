"""A newsletter for six readers. The server starts at most two emails a second, after this command:

everspan limits concurrency set --activity-type send_email --rate 2/1s
"""

import asyncio
import time
from datetime import timedelta

from temporalio import activity, workflow
from temporalio.client import Client
from temporalio.envconfig import ClientConfig
from temporalio.worker import Worker

TASK_QUEUE = "newsletter"
READERS = ["Ada", "Ben", "Cleo", "Dev", "Eva", "Finn"]


@activity.defn
async def send_email(reader: str) -> None:
    print(f"{time.strftime('%X')} sent to {reader}")


@workflow.defn
class NewsletterWorkflow:
    @workflow.run
    async def run(self, readers: list[str]) -> None:
        # Schedule all emails at once. The wait for the rate does not count towards this timeout.
        timeout = timedelta(seconds=10)
        emails = [
            workflow.execute_activity(send_email, reader, start_to_close_timeout=timeout)
            for reader in readers
        ]
        await asyncio.gather(*emails)


async def main() -> None:
    config = ClientConfig.load_client_connect_config()
    config.setdefault("target_host", "127.0.0.1:7233")
    client = await Client.connect(**config)
    async with Worker(
        client, task_queue=TASK_QUEUE, workflows=[NewsletterWorkflow], activities=[send_email]
    ):
        started = time.monotonic()
        await client.execute_workflow(
            NewsletterWorkflow.run, READERS, id="newsletter", task_queue=TASK_QUEUE
        )
        print(f"Sent {len(READERS)} emails in {time.monotonic() - started:.1f} s")


if __name__ == "__main__":
    asyncio.run(main())
