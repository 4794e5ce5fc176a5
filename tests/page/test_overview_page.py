"""A namespace's overview, and the runs behind its figures."""

from __future__ import annotations

import re

from playwright.sync_api import Page, expect

from support.harness import Process, run_everspan
from support.newer_api import Api
from support.page.inputs import HOSTILE

DECLINED = {"message": "no money", "application_failure_info": {"type": "<i>Declined"}}


def new_namespace(server: Process, name: str) -> Api:
    api = Api(server.address, name)
    api.call("RegisterNamespace", workflow_execution_retention_period={"seconds": 86_400})
    return api


def test_empty_namespace_shows_a_first_workflow_and_then_a_calm_overview(
    shown: Process, tab: Page
) -> None:
    api = new_namespace(shown, "calm")
    tab.goto("/ui/calm/schedules")
    tab.get_by_role("link", name="Overview").click()
    expect(tab.locator("h1")).to_have_text("No workflows yet")
    api.start("first")
    api.respond(api.poll("Workflow", "first"), complete_workflow_execution={})
    expect(tab.locator("#attention")).to_contain_text("Nothing needs attention")
    expect(tab.locator("#workflow-types td.lead")).to_have_text("Any")
    pause = ("pause", "--workflow-type=Any", "--reason=outage", "-n=calm")
    run_everspan(*pause, "--address", shown.address).check_returncode()
    tab.reload()
    expect(tab.locator("#attention")).to_contain_text("outage")
    expect(tab.locator("#attention")).not_to_contain_text("Nothing needs attention")


def test_each_figure_leads_to_its_runs(shown: Process, tab: Page) -> None:
    api = new_namespace(shown, "figures")
    for name in ("completed", "failed", "open"):
        api.start(name, workflow_type={"name": HOSTILE})
    api.respond(api.poll("Workflow", "completed"), complete_workflow_execution={})
    api.respond(api.poll("Workflow", "failed"), fail_workflow_execution={"failure": DECLINED})
    activity = {
        "activity_id": "1",
        "activity_type": {"name": "<b>pay"},
        "task_queue": {"name": "a"},
    }
    activity["start_to_close_timeout"] = {"seconds": 3_600}
    activity["retry_policy"] = {"initial_interval": {"nanos": 1_000_000}}
    api.respond(api.poll("Workflow", "open"), schedule_activity_task=activity)
    token = api.poll("Activity", "a").task_token
    api.call("RespondActivityTaskFailed", task_token=token, failure=DECLINED)
    api.call("RespondActivityTaskCompleted", task_token=api.poll("Activity", "a").task_token)
    api.respond(api.poll("Workflow", "open"))

    def runs_behind(links: str) -> list[list[str]]:
        tab.goto("/ui/figures/overview")
        found = []
        for address in tab.locator(links).evaluate_all("all => all.map(a => a.href)"):
            tab.goto(address)
            found.append(sorted(tab.locator("td.lead").all_text_contents()))
        return found

    everything = ["completed", "failed", "open"]
    of_workflows = [["open"], everything, ["failed"], ["completed"]]
    assert runs_behind("#workflow-types .figure a") == of_workflows
    assert runs_behind("#activity-types .figure a") == [["open"]] * 4
    assert runs_behind("#attention .concern a") == [["failed"]]
    for label in ("Last hour", "24 hours", "7 days", "30 days", "Year"):
        tab.goto("/ui/figures/overview")
        tab.get_by_role("link", name=label).click()
        figures = tab.locator("#workflow-types .figure a")
        expect(figures).to_have_text(["1", "3", "50%", re.compile("s$")])
    expect(tab.locator("#attention")).to_contain_text("fails with <i>Declined")
    expect(tab.locator("#activity-types td.lead")).to_have_text("<b>pay")
    tab.set_viewport_size({"width": 360, "height": 700})
    assert tab.evaluate("document.documentElement.scrollWidth") == 360
    tab.locator("#workflow-types td.lead a").click()
    expect(tab.locator(".totals dd").first).to_have_text("3")
