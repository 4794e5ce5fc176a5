"""A namespace's link templates appear on runs and steps."""

from __future__ import annotations

import urllib.parse

from playwright.sync_api import Locator, Page, expect

from support.harness import Process, run_everspan
from support.newer_api import Api
from support.page.inputs import HOSTILE

LINKS = {
    "logs": "https://logs.example/?q={workflow_id}&from={start_time_ms}&to={end_time_ms}",
    "attempt": "https://traces.example/?type={activity_type}&on={worker}",
}


def query(link: Locator) -> dict[str, str]:
    return dict(urllib.parse.parse_qsl(urllib.parse.urlsplit(link.get_attribute("href")).query))


def test_run_and_step_have_links_with_their_own_values(shown: Process, tab: Page) -> None:
    flags = [f"--link={name}={template}" for name, template in LINKS.items()]
    update = ("namespace", "update", "default", "--address", shown.address)
    run_everspan(*update, *flags).check_returncode()
    api, order = Api(shown.address), "order 1&x=ü"
    api.start(order)
    activity = {"activity_id": "1", "activity_type": {"name": HOSTILE}, "task_queue": {"name": "a"}}
    activity["start_to_close_timeout"] = {"seconds": 3_600}
    api.respond(api.poll("Workflow", order), schedule_activity_task=activity)
    token = api.poll("Activity", "a", identity="7@host").task_token
    api.call("RespondActivityTaskCompleted", task_token=token, identity="7@host")
    seconds = {event.event_id: event.event_time.seconds for event in api.events(order)}

    tab.goto(f"/ui/default/workflows/{urllib.parse.quote(order, safe='')}?step=5")

    facts, step = tab.locator("#facts"), tab.locator("#step")
    of_run = query(facts.get_by_role("link", name="logs"))
    assert (of_run["q"], int(of_run["from"])) == (order, seconds[1] * 1_000)
    expect(facts.get_by_role("link", name="attempt")).to_have_count(0)
    of_step = query(step.get_by_role("link", name="logs"))
    assert (int(of_step["from"]), int(of_step["to"])) == (
        seconds[5] * 1_000,
        (seconds[7] + 1) * 1_000,
    )
    assert query(step.get_by_role("link", name="attempt")) == {"type": HOSTILE, "on": "7@host"}
