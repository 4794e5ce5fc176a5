"""A versioned worker. Start it once for each build: python versions.py v1

Each workflow stays on the version on which it began, and returns that version when it is signaled.
"""

import asyncio
import sys

from temporalio import workflow
from temporalio.client import Client
from temporalio.common import VersioningBehavior, WorkerDeploymentVersion
from temporalio.envconfig import ClientConfig
from temporalio.worker import Worker, WorkerDeploymentConfig


@workflow.defn(versioning_behavior=VersioningBehavior.PINNED)
class Trial:
    def __init__(self) -> None:
        self.has_ended = False

    @workflow.run
    async def run(self) -> str:
        await workflow.wait_condition(lambda: self.has_ended)
        version = workflow.info().get_current_deployment_version()
        return f"ended on {version.build_id if version else 'no version'}"

    @workflow.query
    def status(self) -> str:
        return "ended" if self.has_ended else "running"

    @workflow.signal
    def end(self) -> None:
        self.has_ended = True


async def main(build_id: str) -> None:
    config = ClientConfig.load_client_connect_config()
    config.setdefault("target_host", "127.0.0.1:7233")
    client = await Client.connect(**config)
    version = WorkerDeploymentVersion(deployment_name="trials", build_id=build_id)
    deployment = WorkerDeploymentConfig(version=version, use_worker_versioning=True)
    await Worker(client, task_queue="trials", workflows=[Trial], deployment_config=deployment).run()


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1]) if len(sys.argv) == 2 else sys.exit(__doc__))
