"""A client and a worker made of single calls, for what SDKs hide or cannot send."""

from __future__ import annotations

import re
import uuid
from dataclasses import dataclass
from datetime import timedelta
from typing import Any

from temporalio.api.workflowservice import v1 as api
from temporalio.client import Client, WorkflowHandle

from helpers import PATIENCE


def command(kind: str, /, **attributes: Any) -> dict[str, Any]:
    return {
        "command_type": f"COMMAND_TYPE_{kind.upper()}",
        f"{kind}_command_attributes": attributes,
    }


@dataclass
class RawWorker:
    """Works on one workflow, whose ID is also the name of its task queue."""

    client: Client
    name: str

    @property
    def queue(self) -> dict[str, str]:
        return {"name": self.name}

    @property
    def handle(self) -> WorkflowHandle:
        return self.client.get_workflow_handle(self.name)

    async def call(self, rpc: str, **fields: Any) -> Any:
        request = getattr(api, f"{rpc}Request")(namespace=self.client.namespace, **fields)
        method = getattr(self.client.workflow_service, re.sub(r"(?<!^)(?=[A-Z])", "_", rpc).lower())
        return await method(request, timeout=timedelta(seconds=PATIENCE))

    async def start(self) -> WorkflowHandle:
        return await self.client.start_workflow("Raw", id=self.name, task_queue=self.name)

    async def decide(self, *commands: dict[str, Any], **fields: Any) -> Any:
        task = await self.call("PollWorkflowTaskQueue", task_queue=self.queue)
        return await self.call(
            "RespondWorkflowTaskCompleted", task_token=task.task_token, commands=commands, **fields
        )

    def activity(self, activity_id: str, **fields: Any) -> dict[str, Any]:
        fields.setdefault("start_to_close_timeout", {"seconds": 600})
        return command(
            "schedule_activity_task",
            activity_id=activity_id,
            activity_type={"name": "step"},
            task_queue=self.queue,
            **fields,
        )

    async def take_activity(self, **fields: Any) -> bytes:
        return (
            await self.call("PollActivityTaskQueue", task_queue=self.queue, **fields)
        ).task_token

    async def reset(self, event_id: int) -> None:
        await self.call(
            "ResetWorkflowExecution",
            workflow_execution={"workflow_id": self.name},
            workflow_task_finish_event_id=event_id,
            request_id=str(uuid.uuid4()),
        )
