"""What the server does on a tenant's behalf: commands of workflows, callbacks, batch operations."""

from __future__ import annotations

from functools import partial
from typing import Any, Callable, Iterator

import grpc
import pytest
from temporalio.api.command.v1 import Command
from temporalio.api.enums.v1 import BatchOperationState, EventType
from temporalio.api.workflowservice.v1 import SignalWithStartWorkflowExecutionRequest

from rpc_cases import KINDS, MESSAGES, PLAIN, execution
from support.polling import until
from support.tenants.callbacks import by_callback
from surface import RPCS
from tenant import Answer, Tenant, World, as_text, new_tag
from things import CALLBACK_HEADER, OPTIONS, Ids, Things, command
from wall import Case, check, check_unloaded, kinds_in, rewritten

pytestmark = pytest.mark.everspan


def by_command(build: Callable[[Ids], dict[str, Any]], tenant: Tenant, ids: Ids) -> Answer:
    """A new workflow sends a command. The answer is the event with its outcome."""
    sender = Things(tenant)
    sender.started()
    refusal = ""
    try:
        sender.respond(build(ids))
    except grpc.RpcError as error:
        refusal = error.details()
        if error.code() != grpc.StatusCode.INVALID_ARGUMENT:
            return Answer(error.code().name, refusal)
    # After the first task come its end, the command's event, and the outcome.
    [event] = until(
        lambda: sender.history()[3:4] if refusal else sender.history()[5:6], "its outcome"
    )
    attributes = getattr(event, event.WhichOneof("attributes"))
    why = [str(getattr(attributes, name, "")) for name in ("cause", "failure")]
    kind = EventType.Name(event.event_type)
    text = f"{refusal} {why}".replace(sender.tag, "SENDER")
    return Answer(kind if "FAILED" in kind else "OK", text)


def attributes_of(field: Any, has_namespace: bool, ids: Ids) -> dict[str, Any]:
    attributes = {}
    for name, inner in field.message_type.fields_by_name.items():
        if name == "namespace":
            attributes[name] = ids["inner_namespace"] if has_namespace else ""
        elif inner.message_type and inner.message_type.name in MESSAGES:
            attributes[name] = MESSAGES[inner.message_type.name](ids)
        elif name in KINDS or name in PLAIN:
            attributes[name] = ids[KINDS[name]] if name in KINDS else PLAIN[name]
        elif name == "workflow_id_reuse_policy":
            attributes[name] = "WORKFLOW_ID_REUSE_POLICY_TERMINATE_IF_RUNNING"
    return command(field.name.removesuffix("_command_attributes"), **attributes)


def signal_with_start(ids: Ids) -> dict[str, Any]:
    request = SignalWithStartWorkflowExecutionRequest(
        namespace=ids["inner_namespace"],
        workflow_id=ids["workflow_id"],
        workflow_type={"name": "guess"},
        task_queue={"name": "guess"},
        signal_name="guess",
    )
    return command(
        "schedule_nexus_operation",
        endpoint="__temporal_system",
        service=RPCS["SignalWithStartWorkflowExecution"].method.containing_service.full_name,
        operation="SignalWithStartWorkflowExecution",
        input={"metadata": {"encoding": b"binary/protobuf"}, "data": request.SerializeToString()},
    )


def command_cases() -> Iterator[Case]:
    """Every command that can name another execution."""
    builds = {"system-endpoint": signal_with_start}
    for field in Command.DESCRIPTOR.oneofs_by_name["attributes"].fields:
        if {"namespace", "workflow_id", "run_id", "execution"} & {
            *field.message_type.fields_by_name
        }:
            name = field.name.removesuffix("_command_attributes")
            builds[name] = partial(attributes_of, field, True)
            builds[f"{name}-without-namespace"] = partial(attributes_of, field, False)
    for name, build in builds.items():
        ways = {"a workflow": partial(by_command, build)}
        yield Case(name, kinds_in(build) - {"task_queue"}, Things.workflow, ways, acts_later=True)


def by_completion(path: str, tenant: Tenant, ids: Ids) -> Answer | None:
    if not ids["namespace"]:
        return None
    header = {
        CALLBACK_HEADER: as_text(ids["callback_token"]),
        "nexus-operation-state": "succeeded",
        "content-type": "application/json",
    }
    return tenant.by_http("POST", path.format(**ids), "1", header)


def callback_cases() -> Iterator[Case]:
    """The secret in a callback's token completes the operation. The guesser knows all else."""

    def make(operation: Callable[[Things], None], things: Things) -> None:
        operation(things)
        if things.tenant is things.tenant.world.a:
            token = things.ids["callback_token"]
            things.ids["callback_token"] = rewritten(token, {token[-12:].decode(): "0" * 12})

    paths = ["/nexus/callback", "/namespaces/{namespace}/nexus/callback"]
    ways = {"a workflow": by_callback} | {path: partial(by_completion, path) for path in paths}
    for operation in (Things.operation, Things.workflow_operation):
        name, kinds = f"callback-{operation.__name__}", {"namespace", "callback_token"}
        yield Case(name, kinds, partial(make, operation), ways, acts_later=True)


ALL_ACTIVITIES = {"match_all": True}
# What an operation needs besides its executions.
OPERATIONS: dict[str, dict[str, Any]] = {
    "signal_operation": {"signal": "guess"},
    "reset_operation": {"options": {"first_workflow_task": {}}},
    "update_workflow_options_operation": {
        "workflow_execution_options": {"priority": {"priority_key": 1}},
        "update_mask": {"paths": ["priority"]},
    },
    "unpause_activities_operation": ALL_ACTIVITIES,
    "reset_activities_operation": ALL_ACTIVITIES,
    "update_activity_options_operation": ALL_ACTIVITIES | OPTIONS,
}


def by_batch(
    operation: str, named: Callable[[Ids], dict[str, Any]], tenant: Tenant, ids: Ids
) -> Answer:
    job = {"job_id": new_tag()}
    given = {operation: OPERATIONS.get(operation, {})} | named(ids)
    tenant.call("StartBatchOperation", **job, reason="a guess", **given)

    def ended() -> Any:
        described = tenant.call("DescribeBatchOperation", **job)
        return described.state != BatchOperationState.BATCH_OPERATION_STATE_RUNNING and described

    done = until(ended, "the end of the batch operation")
    return Answer(
        "OK", f"{done.state} {done.complete_operation_count} {done.failure_operation_count}"
    )


def batch_cases() -> Iterator[Case]:
    """Every kind of batch operation, with executions that it names."""

    def workflows(ids: Ids) -> dict[str, Any]:
        return {"executions": [execution(ids)]}

    def activities(ids: Ids) -> dict[str, Any]:
        target = {"type": "EXECUTION_TYPE_ACTIVITY", "business_id": ids["activity_id"]}
        return {"target_executions": [target | {"run_id": ids["run_id"]}]}

    def operations(ids: Ids) -> dict[str, Any]:
        target = {"type": "EXECUTION_TYPE_NEXUS_OPERATION", "business_id": ids["operation_id"]}
        return {"target_executions": [target | {"run_id": ids["run_id"]}]}

    def paused_activity(things: Things) -> None:
        things.workflow()
        things.call("PauseActivity", execution=things.execution, id=things.ids["activity_id"])

    request = RPCS["StartBatchOperation"].method.input_type
    for field in request.oneofs_by_name["operation"].fields:
        named, make = workflows, paused_activity
        if field.name.startswith(
            ("cancel_activities", "terminate_activities", "delete_activities")
        ):
            named, make = activities, Things.activity
        elif "nexus_operations" in field.name:
            named, make = operations, Things.operation
        ways = {"a batch": partial(by_batch, field.name, named)}
        yield Case(f"batch-{field.name}", kinds_in(named), make, ways, acts_later=True)


CASES = [*command_cases(), *callback_cases(), *batch_cases()]


@pytest.mark.parametrize("case", CASES, ids=lambda case: case.name)
def test_loaded(world: World, case: Case) -> None:
    check(world, case)


def test_not_loaded(world: World) -> None:
    check_unloaded(world, CASES)
