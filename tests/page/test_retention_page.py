"""The retention of completed executions in the web UI."""

from __future__ import annotations

from playwright.sync_api import Page, expect

from support.harness import Process
from support.newer_api import Api
from tabs import field, press

COMPLETED = "Shorter retention of completed executions"


def test_the_retention_is_set_shortened_and_removed(shown: Process, tab: Page) -> None:
    def change(text: str) -> None:
        tab.goto("/ui/orders/settings/change")
        field(tab, COMPLETED).fill(text)
        press(tab, "Change")

    tab.goto("/ui/default/namespaces/new")
    field(tab, "Name").fill("orders")
    field(tab, COMPLETED).fill("2 d")
    press(tab, "Register")
    about, form = tab.locator("#about"), tab.locator(".ask")
    expect(about).to_contain_text("Completed executions are kept for 2 d, and others for 3 d")
    for text, answer in {
        "soon": "is not a duration",
        "5 min": "The minimum is one hour",
        "4 d": "It cannot be longer",
        "12 h": "It deletes 0 closed executions",
    }.items():
        change(text)
        expect(form).to_contain_text(answer)
    info = Api(shown.address, "orders").call("DescribeNamespace").namespace_info
    assert info.data == {"everspan.retention.completed": "2d"}
    press(tab, "Shorten")
    expect(about).to_contain_text("Completed executions are kept for 12 h")
    tab.goto("/ui/default/namespaces")
    expect(tab.locator("#namespaces")).to_contain_text("12 h – 3 d")
    change("")
    expect(about).to_contain_text("Executions are kept for 3 d")


def test_a_run_whose_successor_is_deleted_can_be_reset(shown: Process, tab: Page) -> None:
    api, latest = Api(shown.address), {"workflow_id": "order"}
    failed = api.start("order").run_id
    api.respond(
        api.poll("Workflow", "order"), fail_workflow_execution={"failure": {"message": "no"}}
    )
    api.start("order")
    api.call("DeleteWorkflowExecution", workflow_execution=latest)
    tab.goto(f"/ui/default/workflows/order/{failed}/reset")
    expect(tab.locator("main")).to_contain_text("had a later run, which is deleted")
    with tab.expect_navigation():
        tab.locator("main button[data-change]").click()
    info = api.call("DescribeWorkflowExecution", execution=latest).workflow_execution_info
    assert info.first_run_id == failed != info.execution.run_id
