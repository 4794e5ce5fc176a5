"""Commands of operators: tenants cannot give them, and imports stay in their namespace."""

from __future__ import annotations

import pathlib
from typing import Any

import pytest
from failing_runs import LATE_ATTEMPT, failing_task, task_attempt
from temporalio.api.history.v1 import History

from rpc_cases import CASES, DENIED, KINDS
from support.newer_api import Api
from support.tenants.callbacks import by_callback
from surface import ADMIN_COMMANDS, admin_methods
from tenant import Answer, Client, Tenant, World
from things import Ids, Things
from wall import Case, check, kinds_in, rewritten

pytestmark = pytest.mark.everspan


# Commands about a task queue or a batch job, each with the fields of a valid request.
SCOPE = {"scope": {"task_queue": "q"}}
OF_QUEUES_AND_JOBS = {
    "PauseWork": SCOPE,
    "ResumeWork": SCOPE,
    "UpdateTaskQueue": {"task_queue": "q", "retry_lost_activities": True},
    "ListTaskQueueSettings": {},
    "UpdateBatchJob": {"job_id": "j"},
    "DescribeBatchJob": {"job_id": "j"},
}
# Commands that tenants may give, and the files that have their cases.
OF_TENANTS = {
    "ListFaults": "test_wall_faults.py",
    "ListStuck": "test_wall_operators.py",
    "CheckCalls": "test_wall_operators.py",
    "GetStatistics": "test_wall_operators.py",
    "ListNamespaceLimits": "test_wall_operators.py",
    "GetTraffic": "test_wall_operators.py",
    "GetArchive": "../archive/test_archive_failures.py",
    "SetArchiveRetention": "../archive/test_archive_failures.py",
    "EraseRuns": "../archive/test_archive_failures.py",
    "UndeleteRuns": "../archive/test_archive_failures.py",
    "ReadTable": "../cli/test_sql.py",
    **dict.fromkeys(OF_QUEUES_AND_JOBS, "test_wall_operators.py"),
    **{name: "../notify/test_notify.py" for name in ADMIN_COMMANDS if "Subscription" in name},
    **dict.fromkeys(
        [name for name in ADMIN_COMMANDS if "ConcurrencyLimit" in name],
        "../cli/test_concurrency_command.py",
    ),
}


@pytest.mark.parametrize("name", [name for name in ADMIN_COMMANDS if name not in OF_TENANTS])
def test_admin_command(world: World, name: str) -> None:
    """Each is refused, also about the caller's things. One that tenants may give needs a case."""
    method = admin_methods(world.channel)[name]
    kinds = KINDS | {"id": "key_id"}

    def fields(ids: Ids) -> dict[str, Any]:
        texts = [
            f for f in method.input_type.fields if f.type == f.TYPE_STRING and not f.is_repeated
        ]
        return {field.name: ids[kinds[field.name]] for field in texts if field.name in kinds}

    def send(tenant: Tenant, ids: Ids) -> Answer:
        answer = tenant.by_grpc(method, fields(ids))
        assert answer.code == "PERMISSION_DENIED" and "in all namespaces" in answer.text
        return answer

    check(world, Case(name, kinds_in(fields), Things.started, {"gRPC": send}, False, DENIED))


@pytest.mark.parametrize("name", OF_QUEUES_AND_JOBS)
def test_tenant_controls_queues_and_jobs_only_in_its_namespace(world: World, name: str) -> None:
    tenant, method = world.new_tenant(), admin_methods(world.channel)[name]

    def code(namespace: str) -> str:
        return tenant.by_grpc(method, OF_QUEUES_AND_JOBS[name] | {"namespace": namespace}).code

    assert code(tenant.name) != "PERMISSION_DENIED"
    for other in (world.a.name, "no-such-namespace", ""):
        assert code(other) == "PERMISSION_DENIED"


def test_a_tenant_asks_only_what_is_stuck_in_its_namespace(world: World) -> None:
    tenant = world.new_tenant()
    own = world.run("stuck", *world.node(tenant.key), "-n", tenant.name)
    nothing = f"Nothing is stuck in the namespace {tenant.name}\n"
    assert (own.returncode, own.stdout) == (0, nothing), own.stderr
    method = admin_methods(world.channel)["ListStuck"]
    for other in (world.a.name, "no-such-namespace"):
        assert tenant.by_grpc(method, {"namespace": other}).code == "PERMISSION_DENIED"
        of_one_run = {"namespace": other, "workflow_id": "any"}
        assert tenant.by_grpc(method, of_one_run).code == "PERMISSION_DENIED"


def test_statistics_show_a_tenant_only_its_own_types(world: World) -> None:
    tenant, neighbour = world.new_tenant(), world.new_tenant()
    for one in (tenant, neighbour):
        api = Api(world.server.address, one.name, one.key)
        api.start("counted", workflow_type={"name": f"of-{one.name}"})
    own = world.run("stats", *world.node(tenant.key), "-n", tenant.name)
    assert f"of-{tenant.name}" in own.stdout and neighbour.name not in own.stdout, own.stderr
    method = admin_methods(world.channel)["GetStatistics"]
    for other in (neighbour.name, "no-such-namespace", ""):
        request = {"namespace": other, "period_seconds": 3_600}
        assert tenant.by_grpc(method, request).code == "PERMISSION_DENIED"


@pytest.mark.parametrize("name", ["CheckCalls", "ListNamespaceLimits"])
def test_tenant_checks_plans_and_reads_limits_only_in_its_namespace(
    world: World, name: str
) -> None:
    tenant, method = world.new_tenant(), admin_methods(world.channel)[name]
    assert tenant.by_grpc(method, {"namespace": tenant.name}).code == "OK"
    for other in (world.a.name, "no-such-namespace", ""):
        assert tenant.by_grpc(method, {"namespace": other}).code == "PERMISSION_DENIED"


def test_top_shows_a_tenant_only_its_own_namespace(world: World) -> None:
    tenant, neighbour = world.new_tenant(), world.new_tenant()
    for one in (tenant, neighbour):
        Api(world.server.address, one.name, one.key).start(f"of-{one.name}", identity=one.name)
    for flags in ([], ["--disk"]):
        own = world.run("top", *world.node(tenant.key), "-n", tenant.name, "--limit=50", *flags)
        assert f"of-{tenant.name}" in own.stdout and neighbour.name not in own.stdout, own.stderr
    page = tenant.by_http("GET", f"/ui/{tenant.name}/top", None, {}).text
    assert "Top consumers" in page and neighbour.name not in page.replace("</span><span>", "")
    method = admin_methods(world.channel)["GetTraffic"]
    for other in (neighbour.name, "no-such-namespace", ""):
        assert tenant.by_grpc(method, {"namespace": other}).code == "PERMISSION_DENIED"


def test_an_immediate_retry_needs_the_write_role(world: World) -> None:
    tenant = world.new_tenant()
    api = Api(world.server.address, tenant.name, tenant.key)
    failing_task(api, "order")
    for role, may_retry in (("read", False), ("write", True)):
        made = world.run(
            "keys", "create", "--role", role, "--namespace", tenant.name, *world.node()
        )
        key = made.stdout.strip()
        flags = ["-w", "order", "-n", tenant.name, *world.node(key)]
        assert "Workflow code of Any fails" in world.run("workflow", "describe", *flags).stdout
        page = Client(world, key).by_http("GET", f"/ui/{tenant.name}/workflows/order", None, {})
        assert "everspan replay" in page.text and ("/retry-now" in page.text) == may_retry
        done = world.run("workflow", "retry", "--now", *flags)
        assert (done.returncode == 0) == may_retry, done.stderr
        assert task_attempt(api, "order") == (1 if may_retry else LATE_ATTEMPT)


@pytest.mark.parametrize("flags", [[], ["--begin"]], ids=["copy", "begun"])
@pytest.mark.parametrize("is_loaded", [True, False], ids=["loaded", "not-loaded"])
def test_one_file_in_several_namespaces(
    world: World, tmp_path: pathlib.Path, flags: list[str], is_loaded: bool
) -> None:
    """Each namespace gets a run of its own. What happens to it reaches no other."""
    original, file = Things(world.a), tmp_path / "order.json"
    # The file goes to others, so it has no secret.
    original.started(workflow_type={"name": "Order"}, input=None, identity="")
    name, before = original.ids["workflow_id"], original.state()
    exported = world.run("export", *world.node(world.a.key), "-n", world.a.name, "-w", name, file)
    assert exported.returncode == 0, exported.stderr
    to = ["--to", world.server.address, "--to-tls=false", "--to-api-key", world.operator.key]
    copies = []
    tenants = [world.b, world.new_tenant(), world.new_tenant()]
    for tenant in tenants:
        if not is_loaded:
            world.unload()
        imported = world.run("import", file, *to, "-n", tenant.name, *flags)
        listed = tenant.call("ListWorkflowExecutions", query=f"WorkflowId = '{name}'").executions
        assert imported.returncode == 0, imported.stderr
        copy = Things(tenant)
        copy.ids["workflow_id"], copy.ids["run_id"] = imported.stdout.split()
        assert [row.execution.run_id for row in listed] == [copy.ids["run_id"]]
        copies.append((copy, copy.history()))
    for copy, history in copies:
        assert copy.history() == history
        if flags:
            copy.signal()
            copy.call("TerminateWorkflowExecution", workflow_execution=copy.execution)
            assert len(copy.history()) == len(history) + 2
        copy.call("DeleteWorkflowExecution", workflow_execution=copy.execution)
    for tenant in tenants:
        for rpc in ("SignalWorkflowExecution", "TerminateWorkflowExecution"):
            [case] = CASES[rpc]
            answer = case.ways["gRPC"](tenant, original.ids | {"namespace": tenant.name})
            assert answer and answer.code == "NOT_FOUND"
    assert original.state() == before


def import_step(world: World, namespace: str, ids: Ids, **step: Any) -> Answer:
    named = {"namespace": namespace, "workflow_id": ids["workflow_id"], "run_id": ids["run_id"]}
    return world.operator.by_grpc(admin_methods(world.channel)["ImportRun"], named | step)


def test_orders_of_an_import_do_not_reach_another_run(world: World) -> None:
    """An operator's import names the run ID of a run in another namespace."""
    orders = admin_methods(world.channel)["ImportRun"].input_type.fields_by_name["order"].enum_type
    for order in orders.values:

        def send(tenant: Tenant, ids: Ids) -> Answer:
            return import_step(world, tenant.name, ids, order=order.number)

        kinds, refusals = {"workflow_id", "run_id"}, {"FAILED_PRECONDITION"}
        check(world, Case(order.name, kinds, Things.started, {"gRPC": send}, own_codes=refusals))


def test_a_made_up_callback_does_not_begin_a_run_that_is_coming_over(world: World) -> None:
    """It would then run on both servers."""
    elsewhere, pattern, arriving = Things(world.a), Things(world.b), Things(world.a)
    elsewhere.started()
    pattern.workflow_operation()
    history = History(events=elsewhere.history()).SerializeToString()
    description = elsewhere.describe().SerializeToString()
    changes = {elsewhere.tag: arriving.tag, elsewhere.ids["run_id"]: arriving.ids["run_id"]}
    history, description = (rewritten(raw, changes) for raw in (history, description))
    import_step(world, world.a.name, arriving.ids, events={"first_event_id": 1, "history": history})
    ready = import_step(world, world.a.name, arriving.ids, description={"description": description})
    assert "READY" in ready.text, ready
    changes = {pattern.tag: arriving.tag, pattern.ids["run_id"]: arriving.ids["run_id"]}
    token = rewritten(pattern.ids["callback_token"], changes | {world.b.id: world.a.id})
    assert by_callback(world.b, {"callback_token": token}).code == "FAILED"
    assert import_step(world, world.a.name, arriving.ids, order="IMPORT_ORDER_LOOK") == ready
