"""The web UI pauses a failing activity type, shows the pause, and resumes it."""

from __future__ import annotations

from playwright.sync_api import Page, expect

from support.harness import Process
from support.newer_api import Api
from support.page.inputs import HOSTILE
from tabs import field, press

WORKFLOWS = "/ui/default/workflows"


def test_failing_activities_are_paused_and_resumed_by_buttons(shown: Process, tab: Page) -> None:
    api = Api(shown.address)
    api.start("order")
    activity = {"activity_id": "1", "activity_type": {"name": HOSTILE}, "task_queue": {"name": "a"}}
    activity["start_to_close_timeout"] = {"seconds": 3_600}
    activity["retry_policy"] = {"initial_interval": {"nanos": 1_000_000}, "backoff_coefficient": 1}
    api.respond(api.poll("Workflow", "order"), schedule_activity_task=activity)
    failure = {"message": "503", "application_failure_info": {}}
    for _ in range(5):
        token = api.poll("Activity", "a").task_token
        api.call("RespondActivityTaskFailed", task_token=token, failure=failure)
    tab.goto(WORKFLOWS)
    why = tab.locator("#why")
    why.get_by_role("link", name="Pause the activities").click()
    field(tab, "Reason").fill("provider down")
    press(tab, "Pause")
    expect(why.locator(".paused")).to_contain_text([HOSTILE])
    expect(why.locator(".paused")).to_contain_text("provider down")
    expect(why.get_by_role("link", name="Pause the activities")).to_have_count(0)
    tab.goto(f"{WORKFLOWS}/order")
    expect(tab.locator("#work")).to_contain_text("provider down")
    tab.goto(WORKFLOWS)
    why.get_by_role("link", name="Resume the activities").click()
    field(tab, "Rate").fill("fast")
    press(tab, "Resume")
    expect(tab.get_by_role("alert")).to_contain_text("A rate is")
    field(tab, "Rate").fill("5/s")
    press(tab, "Resume")
    assert api.poll("Activity", "a").attempt == 6
    expect(why.locator(".paused")).to_contain_text("resuming at 5 starts per 1s")
