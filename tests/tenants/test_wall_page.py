"""Every address of the web page, with identifiers of another namespace."""

from __future__ import annotations

import json
import re
import urllib.parse
from functools import partial
from typing import Any, Callable

import pytest

from rpc_cases import BEFORE, OWNERS
from support.polling import until
from surface import page_routes
from tenant import Answer, Client, World, as_text
from things import Ids, Things
from wall import Attempt, Case, assert_holds, check_unloaded, invalid_requests, kinds_in

pytestmark = pytest.mark.everspan

FORM = {"content-type": "application/x-www-form-urlencoded", "cookie": "everspan-form=t"}
# What changes with time: clocks, durations, the number of stuck executions, and of a new limit.
MOMENT = re.compile(
    r'data-live="\d+"|name="(?:seen|form-id)" value="[^"]*"|<time.*?</time>|"n end">[^<]*'
    r'|<span class="n \w+">\d+</span>|(?<=/concurrency/)\d+'
)
# The kind of identifier that follows a segment of a path.
AFTER = {
    "ui": "namespace",
    "workflows": "workflow_id",
    "activities": "activity_id",
    "operations": "operation_id",
    "schedules": "schedule_id",
    "batches": "job_id",
    "rules": "rule_id",
    "notifications": "subscription",
    "queues": "task_queue",
    "deployments": "deployment",
    "attributes": "attribute",
    "endpoints": "endpoint_id",
    "keys": "key_id",
    "types": "workflow_id",
}
# Addresses that need a role in all namespaces.
OF_OPERATORS = re.compile(r"/(cluster|keys|endpoints/|settings/limits|namespaces/new)")
# The fields of forms and the parameters of addresses, by the end of the path.
FIELDS: dict[str, Callable[[Ids], dict[str, Any]]] = {
    "-activity": lambda ids: {"activity": ids["activity_id"]},
    "/signal": lambda _: {"name": "guess"},
    "/query": lambda _: {"name": "q"},
    "/reset": lambda _: {"point": 4},
    "GET /retry": lambda ids: {"query": f"WorkflowId = '{ids['workflow_id']}'"},
    "POST /retry": lambda ids: {"runs": json.dumps([[ids["workflow_id"], ids["run_id"], 4, ""]])},
    "GET /start": lambda ids: {"like": ids["workflow_id"], "run": ids["run_id"]},
    "POST /start": lambda ids: {
        "type": "guess",
        "queue": "guess",
        "id": f"new{ids['workflow_id']}",
    },
    "GET /workflows": lambda ids: {
        "query": f"RunId = '{ids['run_id']}' OR WorkflowId = '{ids['workflow_id']}'"
    },
    "/batches/new": lambda ids: {
        "do": "Signal",
        "kind": "workflows",
        "signal": "guess",
        "later": "on",
        "query": f"WorkflowId = '{ids['workflow_id']}'",
    },
    "/rules/new": lambda ids: {"id": f"new{ids['rule_id']}", "activities": "ActivityType = 'none'"},
    "/notifications/new": lambda ids: {
        "name": f"new{ids['subscription']}",
        "url": ids.get("receiver", ""),
        "format": "slack",
        "failed": "on",
        "filter": "WorkflowId = 'none'",
    },
    "/attributes/new": lambda ids: {"name": f"new{ids['attribute']}"},
    "/namespaces/new": lambda ids: {"name": ids["inner_namespace"], "kept": "1 d"},
    "/settings/delete": lambda ids: {"sure": ids["namespace"]},
    "/settings/change": lambda _: {
        "kept": "2 d",
        "description": "a guess",
        "owner": "b@example.com",
    },
    "/add-schedule": lambda ids: SCHEDULE | {"id": f"new{ids['schedule_id']}"},
    "/edit": lambda ids: SCHEDULE | {"seen": as_text(ids["conflict_token"])},
    "/backfill": lambda _: {"from": "2019-12-31T00:00", "until": "2020-01-02T00:00", "count": 1},
    "/{queue}/limits": lambda _: {"kind": "activity", "rate": 7},
    "/concurrency/new": lambda ids: {"name": f"new{ids['task_queue']}", "places": 7},
    "/{limit}/change": lambda _: {"places": 7},
}
# Addresses that need other things than those that their identifiers suggest.
THINGS = {
    "/query": [Things.served_workflow],
    "/workflows/{id}/{run}/unpause": [Things.workflow, BEFORE["UnpauseWorkflowExecution"]],
    "/activities/{id}/{run}/unpause": [
        Things.activity,
        BEFORE["UnpauseActivityExecution activity"],
    ],
    "/notifications": [Things.subscription],
    "/pause/{work}": [Things.concurrency_limit],
    "/resume/{work}": [Things.paused_queue],
    "/deployments/{name}/delete": [Things.empty_deployment],
    **{f"/{{limit}}{end}": [Things.concurrency_limit] for end in ("", "/change", "/remove")},
}
SCHEDULE = {"type": "guess", "queue": "guess", "workflow-id": "guess", "rules": "0 0 1 1 *"}


def request_of(verb: str, route: str, ids: Ids) -> tuple[str, dict[str, Any]]:
    """The path, and the fields of the form or the query string."""
    segments = route.split("/")
    known = {"{run}": lambda: ids["run_id"], "{event}": lambda: "1"}
    # Each namespace counts its limits from 1, so a number identifies nothing of another.
    known["{limit}"] = lambda: ids.get("limit_number", "1")
    known["{work}"] = lambda: f"task-queue={ids['task_queue']}"
    path = [
        known[segment]() if segment in known else ids[AFTER[before]] if "{" in segment else segment
        for before, segment in zip(["", *segments], segments, strict=False)
    ]
    fields: dict[str, Any] = {"form-token": "t", "reason": "a guess"} if verb == "POST" else {}
    if "/deployments/{name}/" in route:
        fields |= {"version": ids["build_id"], "share": 5, "anyway": "yes"}
        fields |= {"seen": as_text(ids["conflict_token"])}
    for key, more in FIELDS.items():
        only, _, end = key.rpartition(" ")
        if only in ("", verb) and route.endswith(end):
            fields |= more(ids)
    return "/".join(path), fields


def send(verb: str, route: str, client: Client, ids: Ids) -> Answer | None:
    path, fields = request_of(verb, route, ids)
    if "//" in f"{path}/":
        return None
    encoded = urllib.parse.urlencode(fields)
    if verb == "POST":
        answer = client.by_http(verb, path, encoded, FORM)
    else:
        answer = client.by_http(verb, f"{path}?{encoded}", None, FORM)
    # The page breaks long names.
    text = answer.text.replace("</span><span>", "")
    client.unmarked(text.encode())
    # A retry of several runs answers with its report, and a query with its result.
    is_refused = (
        verb == "POST" and answer.code == "200" and not route.endswith(("/retry", "/query"))
    )
    return Answer("the form again" if is_refused else answer.code, MOMENT.sub("", text))


def case_of(verb: str, route: str) -> Case:
    kinds = kinds_in(partial(request_of, verb, route))
    owner = next((make for kind, make in OWNERS.items() if kind in kinds), lambda _: None)
    makers = next((makers for end, makers in THINGS.items() if route.endswith(end)), [owner])

    def make(things: Things) -> None:
        for maker in makers:
            maker(things)

    own_codes = {"403"} if OF_OPERATORS.search(route) else set()
    ways = {"the page": partial(send, verb, route)}
    ends = route.endswith(("/settings/deprecate", "/settings/delete", "/settings/soft-delete"))
    is_filter = route.endswith("/workflows")
    changes = verb == "POST" and not route.endswith("/query")
    return Case(f"{verb} {route}", kinds, make, ways, changes, own_codes, ends, is_filter=is_filter)


@pytest.fixture(scope="module")
def cases(world: World) -> list[Case]:
    def is_route(verb: str, route: str) -> bool:
        path = re.sub(r"{\w+}", "x", route)
        return Client(world, "").by_http(verb, path, "", FORM).code not in ("404", "405")

    return [case_of(verb, route) for verb, route in page_routes(is_route)]


def test_loaded(world: World, cases: list[Case]) -> None:
    faults = [Attempt(world, case).faults() + invalid_requests(world, case) for case in cases]
    assert_holds(sum(faults, []))


def test_not_loaded(world: World, cases: list[Case]) -> None:
    check_unloaded(world, [case for case in cases if "run_id" in case.kinds])


def test_a_stranger_begins_no_count(world: World) -> None:
    """Readers share counts. One that is refused would leave all of them without numbers."""

    def counted() -> list[str]:
        metrics = world.operator.by_http("GET", "/metrics", None, {}).text
        return re.findall(r'everspan_rpc_requests_total{method="CountWorkflowE.*', metrics)

    tenant, before = world.new_tenant(), counted()
    assert world.b.by_http("GET", f"/ui/{tenant.name}/schedules", None, {}).code == "403"
    assert counted() == before
    tenant.by_http("GET", f"/ui/{tenant.name}/schedules", None, {})
    until(lambda: counted() != before, "the count for the namespace's own reader")
