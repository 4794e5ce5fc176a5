"""Every RPC, by gRPC and by each of its HTTP routes, with identifiers of another namespace."""

from __future__ import annotations

import re

import pytest
from google.protobuf.descriptor import FieldDescriptor

from rpc_cases import CASES, FORMS, REFUSED, fields_of
from surface import RPCS
from tenant import World
from wall import Case, check, check_unloaded, kinds_in

pytestmark = pytest.mark.everspan

ALL = [case for cases in CASES.values() for case in cases]
ALWAYS_REFUSED = {name for name, codes in REFUSED.items() if "ALREADY_EXISTS" not in codes}


@pytest.mark.parametrize("case", ALL, ids=lambda case: case.name)
def test_loaded(world: World, case: Case) -> None:
    check(world, case)


@pytest.mark.parametrize("has_token", [False, True], ids=["by-id", "by-token"])
def test_not_loaded(world: World, has_token: bool) -> None:
    rpcs = [
        rpc for rpc in RPCS.values() if rpc.subject != "Nothing" and bool(rpc.token) == has_token
    ]
    check_unloaded(world, [case for rpc in rpcs for case in CASES[rpc.name]])


# Fields that name something, but are not filled in by rpc_cases.py.
NOT_FILLED = {
    # Other files of this folder test these.
    *"commands completion_callbacks sticky_attributes endpoint".split(),
    *"executions target_executions".split(),
    # Versions of workers, which starts and polls name in the same way.
    *"deployment_options eager_worker_deployment_options post_reset_operations versions".split(),
    # Parts of the run that the request names.
    *"query_results messages spec".split(),
    # The server looks nothing up by these.
    *"links resource_id poller_group_id worker_control_task_queue security_token".split(),
    *"failure continued_failure error time_skipping_config priority activity_options".split(),
    *"worker_version worker_version_stamp worker_version_capabilities deployment".split(),
    *"eager_worker_control_task_queue initial_patch".split(),
    *"compute_config compute_config_scaling_groups".split(),
}
# Newer than the server's API, so it does not read them.
UNKNOWN_FIELDS = {"RecordWorkerHeartbeat.version"}
IDENTIFIER = re.compile(r"(^|_)(ids?|token|key|namespace|queues?)$")


def names_something(field: FieldDescriptor, seen: frozenset[str] = frozenset()) -> bool:
    if field.message_type is None:
        is_text = field.type in (field.TYPE_STRING, field.TYPE_BYTES)
        return is_text and bool(IDENTIFIER.search(field.name))
    name, inner = field.message_type.full_name, field.message_type.fields
    if field.message_type.GetOptions().map_entry:
        inner = inner[1:]
    return name not in seen and any(names_something(f, seen | {name}) for f in inner)


def test_every_identifier_of_a_request_is_tried() -> None:
    """A new field with an ID, a token, a key, a namespace or a queue needs a decision."""
    missing = []
    for rpc in RPCS.values():
        if not rpc.works or rpc.is_for_operators or rpc.name in ALWAYS_REFUSED:
            continue
        filled = {"request_id"} | NOT_FILLED
        for form in [lambda _: {}, *FORMS.get(rpc.name, {}).values()]:
            kinds_in(lambda ids, form=form: filled.update(fields_of(rpc, form, ids)))
        named = [name for name, field in rpc.fields.items() if names_something(field)]
        missing += [
            f"{rpc.name}.{name}"
            for name in named
            if name not in filled and not name.endswith("_operation")
        ]
    assert set(missing) == UNKNOWN_FIELDS


def test_a_new_namespace_has_nothing(world: World) -> None:
    """Lists and counts are empty, though the neighbours have two of everything."""
    tenant = world.new_tenant()
    for rpc in RPCS.values():
        is_of_namespace = "namespace" in rpc.fields and rpc.subject == "Nothing"
        if not is_of_namespace or not rpc.name.startswith(("List", "Count")) or rpc.name in REFUSED:
            continue
        if rpc.name not in ("ListSearchAttributes", "ListTaskQueuePartitions"):
            assert tenant.call(rpc.name).ListFields() == [], rpc.name
    [listed] = tenant.call("ListNamespaces").namespaces
    assert listed.namespace_info.name == tenant.name
    assert tenant.call("ListNexusEndpoints").endpoints == []
    assert tenant.secret in tenant.call("GetSearchAttributes").keys
    assert world.a.secret in world.operator.call("GetSearchAttributes").keys
