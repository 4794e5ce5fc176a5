"""Five quick edits of a document each start a sync. Only the last one runs, after this command:

everspan limits concurrency set --workflow-type Sync --by-fairness-key --permits 1 --keep newest
"""

import asyncio
from datetime import timedelta

from temporalio import workflow
from temporalio.client import Client, WorkflowFailureError
from temporalio.common import Priority
from temporalio.envconfig import ClientConfig
from temporalio.exceptions import TerminatedError
from temporalio.worker import Worker

TASK_QUEUE = "sync"


@workflow.defn
class Sync:
    @workflow.run
    async def run(self, edit: int) -> str:
        return f"synced edit {edit}"


async def main() -> None:
    config = ClientConfig.load_client_connect_config()
    config.setdefault("target_host", "127.0.0.1:7233")
    client = await Client.connect(**config)
    handles = [
        await client.start_workflow(
            Sync.run,
            edit,
            # Each start has its own ID. The fairness key says which runs replace each other.
            id=f"sync-{edit}",
            priority=Priority(fairness_key="document-7"),
            # The sync begins when the document has had no edit for this long.
            start_delay=timedelta(seconds=2),
            task_queue=TASK_QUEUE,
        )
        for edit in range(1, 6)
    ]
    async with Worker(client, task_queue=TASK_QUEUE, workflows=[Sync]):
        for handle in handles:
            try:
                print(f"{handle.id}: {await handle.result()}")
            except WorkflowFailureError as error:
                if not isinstance(error.cause, TerminatedError):
                    raise
                print(f"{handle.id}: {error.cause}")


if __name__ == "__main__":
    asyncio.run(main())
