"""Creates a namespace that keeps completed runs for a day, and failed ones for a month.

This command does the same:

everspan namespace create receipts --retention 30d --retention-completed 1d
"""

import asyncio
from datetime import timedelta

from temporalio.api.workflowservice.v1 import DescribeNamespaceRequest, RegisterNamespaceRequest
from temporalio.client import Client
from temporalio.envconfig import ClientConfig
from temporalio.service import RPCError, RPCStatusCode

NAMESPACE = "receipts"
COMPLETED = "everspan.retention.completed"


async def main() -> None:
    config = ClientConfig.load_client_connect_config()
    config.setdefault("target_host", "127.0.0.1:7233")
    service = (await Client.connect(**config)).workflow_service
    request = RegisterNamespaceRequest(namespace=NAMESPACE, data={COMPLETED: "1d"})
    request.workflow_execution_retention_period.FromTimedelta(timedelta(days=30))
    try:
        await service.register_namespace(request)
    except RPCError as error:
        if error.status != RPCStatusCode.ALREADY_EXISTS:
            raise
    found = await service.describe_namespace(DescribeNamespaceRequest(namespace=NAMESPACE))
    others = f"{found.config.workflow_execution_retention_ttl.ToTimedelta().days}d"
    completed = found.namespace_info.data.get(COMPLETED, others)
    print(f"{NAMESPACE} keeps completed runs for {completed}, and others for {others}")


if __name__ == "__main__":
    asyncio.run(main())
