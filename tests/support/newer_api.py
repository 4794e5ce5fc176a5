"""Calls the API as the server describes it, including parts that the tests' SDK lacks."""

from __future__ import annotations

from typing import Any

import grpc
from google.protobuf import descriptor_pool, message_factory
from google.protobuf.descriptor import MethodDescriptor
from google.protobuf.descriptor_pb2 import FileDescriptorProto
from guarded import file_of, metadata, parts, reflected
from temporalio.api.operatorservice.v1 import service_pb2 as operator
from temporalio.api.workflowservice.v1 import service_pb2 as workflow

from support.polling import retried

SERVICES = (
    workflow.DESCRIPTOR.services_by_name["WorkflowService"],
    operator.DESCRIPTOR.services_by_name["OperatorService"],
)
# A change of leader, or a jump of the cluster's clock, ends the requests in flight with these.
INTERRUPTED = (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED)


def all_rpcs() -> list[MethodDescriptor]:
    """The RPCs of both services, without a server."""
    return [method for service in SERVICES for method in service.methods]


class Api:
    """Calls a server with the messages that its reflection describes."""

    _methods: dict[str, MethodDescriptor] = {}

    def __init__(self, address: str, namespace: str = "default", key: str | None = None) -> None:
        self.channel = grpc.insecure_channel(address)
        self.namespace, self.key = namespace, key
        if not Api._methods:
            pool = descriptor_pool.DescriptorPool()
            for service in SERVICES:
                self._add(pool, file_of(self.channel, service.full_name))
                Api._methods |= pool.FindServiceByName(service.full_name).methods_by_name

    def _add(self, pool: descriptor_pool.DescriptorPool, file: FileDescriptorProto) -> None:
        for name in file.dependency:
            try:
                pool.FindFileByName(name)
            except KeyError:
                [found] = parts(reflected(self.channel, 3, name), 4)
                self._add(pool, FileDescriptorProto.FromString(next(parts(found, 1))))
        pool.Add(file)

    def request(self, rpc: str, /, **fields: Any) -> Any:
        """The request of a call. The namespace is filled in."""
        kind = Api._methods[rpc].input_type
        if "namespace" in kind.fields_by_name:
            fields.setdefault("namespace", self.namespace)
        return message_factory.GetMessageClass(kind)(**fields)

    def call(
        self, rpc: str, /, timeout: float = 30, headers: tuple[Any, ...] = (), **fields: Any
    ) -> Any:
        """The response; raises grpc.RpcError. The namespace is filled in."""
        method, request = Api._methods[rpc], self.request(rpc, **fields)
        send = self.channel.unary_unary(f"/{method.containing_service.full_name}/{rpc}")
        sent = [*metadata(self.key), *headers]
        raw = send(request.SerializeToString(), timeout=timeout, metadata=sent, wait_for_ready=True)
        return message_factory.GetMessageClass(method.output_type).FromString(raw)

    def refusal(self, rpc: str, /, **fields: Any) -> str:
        """The code and the message of a call that must fail."""
        try:
            response = self.call(rpc, **fields)
        except grpc.RpcError as error:
            return f"{error.code().name}: {error.details()}"
        raise AssertionError(f"{rpc} was not refused: {response}")

    def start(self, workflow_id: str, **fields: Any) -> Any:
        """Starts a workflow on the task queue of its ID."""
        usual = {"workflow_type": {"name": "Any"}, "task_queue": {"name": workflow_id}}
        return self.call("StartWorkflowExecution", workflow_id=workflow_id, **usual | fields)

    def start_activity(self, activity_id: str, **fields: Any) -> Any:
        """Starts an activity without a workflow on the task queue of its ID."""
        usual = {
            "activity_type": {"name": "Any"},
            "task_queue": {"name": activity_id},
            "start_to_close_timeout": {"seconds": 600},
        }
        return self.call("StartActivityExecution", activity_id=activity_id, **usual | fields)

    def poll(self, kind: str, queue: str, **fields: Any) -> Any:
        """A task of the kind Workflow, Activity or Nexus; empty if none comes."""
        return self.call(f"Poll{kind}TaskQueue", task_queue={"name": queue}, **fields)

    def respond(self, task: Any, **attributes: Any) -> Any:
        """Completes a workflow task with a command for each keyword, such as `start_timer`."""
        commands = [
            {"command_type": f"COMMAND_TYPE_{name.upper()}", f"{name}_command_attributes": fields}
            for name, fields in attributes.items()
        ]
        token = task.task_token
        return self.call("RespondWorkflowTaskCompleted", task_token=token, commands=commands)

    def events(self, workflow_id: str, run_id: str = "") -> list[Any]:
        """The history of a run. As an SDK does, it repeats a read that the cluster interrupts."""
        execution = {"workflow_id": workflow_id, "run_id": run_id}
        response = retried(
            lambda: self.call("GetWorkflowExecutionHistory", execution=execution),
            grpc.RpcError,
            lambda error: error.code() in INTERRUPTED,
        )
        return list(response.history.events)


def kind_of(event: Any) -> str:
    """The type of an event, such as `timer_fired`."""
    return event.WhichOneof("attributes").removesuffix("_event_attributes")
