"""`everspan apply` and `everspan namespace export`."""

from __future__ import annotations

import base64
import json
import pathlib
import random
import re
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest
from temporalio import client as sdk
from temporalio import common

from support import harness
from support.harness import Process, binary, process, run_everspan
from support.polling import until
from support.timing import sized
from temporal_server import TemporalServer

pytestmark = pytest.mark.everspan

URL = "http://127.0.0.1:9/secret-path"
VARIABLES = {"OPS_WEBHOOK_URL": URL, "NOTIFY_OPS_URL": URL}
GUIDE = (harness.ROOT / "docs/guides/apply.md").read_text().split("```toml\n")[1].split("```")[0]
SCHEDULE = '[schedules.s]\ntype = "T"\ntask_queue = "q"\n'


@dataclass
class Namespace:
    server: Process
    name: str
    file: pathlib.Path

    def run(self, *words: object, code: int = 0, variables: dict[str, str] = VARIABLES) -> str:
        flags = ("-n", self.name, "--address", self.server.address)
        done = run_everspan(*words, *flags, environment=variables, input="")
        assert done.returncode == code, done.stdout + done.stderr
        return (
            done.stdout if words[1] == "export" or "--json" in words else done.stdout + done.stderr
        )

    def apply(self, text: str, *flags: str, **more: Any) -> str:
        self.file.write_text(text)
        return self.run("apply", self.file, *(flags or ["--yes"]), **more)

    def export(self) -> str:
        return self.run("namespace", "export")

    def json(self, *words: str) -> Any:
        return json.loads(self.run(*words, "--json"))


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Process]:
    server = process(tmp_path_factory.mktemp("node"))
    server.environment = {"EVERSPAN_NEXUS_ALLOWED_ADDRESSES": "http://127.0.0.1:9"}
    with server:
        yield server


@pytest.fixture
def shop(node: Process, name: str, tmp_path: pathlib.Path) -> Namespace:
    return Namespace(node, re.sub(r"\W", "-", name)[-60:].lstrip("-"), tmp_path / "shop.toml")


def test_links_are_applied_exported_and_removed_only_on_request(shop: Namespace) -> None:
    logs = 'links.logs = "https://logs.example/{run_id}"\n'
    shop.apply(logs)
    shop.run("namespace", "update", "--link", "traces=https://traces.example/?a={run_id}")
    assert "link traces" in shop.apply(logs)
    assert logs + 'links.traces = "https://traces.example/?a={run_id}"\n' in shop.export()
    shop.apply(logs, "--yes", "--prune")
    assert "traces" not in shop.run("namespace", "describe")
    shop.run("namespace", "update", "--link", "logs=")
    assert "logs" not in shop.run("namespace", "describe")


def test_invalid_links_are_rejected_by_file_flag_and_server(shop: Namespace) -> None:
    shop.apply('description = "links"\n')
    assert "unknown placeholder {id}" in shop.apply('links.a = "http://h/{id}"\n', code=1)
    update = ("namespace", "update")
    assert "must begin with http" in shop.run(*update, "--link=a=javascript:1", code=2)
    assert "must begin with http" in shop.run(*update, "--data=everspan.link.a=ftp://h", code=1)
    eleven = [f"--link=l{n}=http://h" for n in range(11)]
    assert "at most 10 links" in shop.run(*update, *eleven, code=1)
    assert "links." not in shop.export()


def test_expected_durations_are_applied_exported_and_validated(shop: Namespace) -> None:
    order = 'expected_durations.Order = "1h30m"\n'
    shop.apply('[expected_durations]\nOrder = "90m"\n')
    shop.run("namespace", "update", "--expected-duration", "Refund=2d")
    assert "expected duration of Refund" in shop.apply(order)
    assert order + 'expected_durations.Refund = "2d"\n' in shop.export()
    shop.apply(order, "--yes", "--prune")
    assert "Refund" not in shop.run("namespace", "describe")
    assert "not a duration" in shop.apply('expected_durations.Order = "soon"\n', code=1)
    raw = "--data=everspan.expected-duration.Order=0s"
    assert "between a second and ten years" in shop.run("namespace", "update", raw, code=1)
    assert order in shop.export()


def test_the_guide(shop: Namespace) -> None:
    assert "create schedule nightly\n  + cron" in shop.apply(GUIDE, "--dry-run", code=3)
    assert "Make 7 changes in the namespace" in shop.apply(GUIDE, "--prune", code=1)
    assert "OPS_WEBHOOK_URL" in shop.apply(GUIDE, variables={}, code=1)
    shop.run("namespace", "describe", code=1)
    assert "signing secret" in shop.apply(GUIDE)
    assert "matches the file" in shop.apply(GUIDE, "--dry-run", "--prune", variables={})
    exported = shop.export()
    assert 'input = ["tea", { country = "Norway" }]' in exported and "secret-path" not in exported
    assert len(exported.splitlines()) == len(GUIDE.splitlines())
    assert "matches the file" in shop.apply(exported, "--prune")
    changed = shop.apply(GUIDE.replace("permits = 1\n", "permits = 2\n"))
    assert "  - permits = 1\n  + permits = 2\nMade 1 change" in changed


def test_task_queue_setting_is_kept_unless_pruned_or_disabled(shop: Namespace) -> None:
    enabled = "[task_queues.render]\nretry_lost_activities = true\n"
    for text, flags in [('description = "a"', ["--prune"]), (enabled.replace("true", "false"), [])]:
        assert "+ retry_lost_activities = true" in shop.apply(enabled)
        shop.apply('description = "a"')
        assert enabled in shop.export()
        shop.apply(text, "--yes", *flags)
        assert "task_queues" not in shop.export()
    assert "unknown key" in shop.apply("[task_queues.render]\nretry = true", code=1)


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_a_file_from_windows(shop: Namespace, encoding: str) -> None:
    text = f'{SCHEDULE}input = ["""é\nb"""]\n'
    shop.apply(text)
    shop.file.write_text(text, encoding=encoding, newline="\r\n")
    assert "matches the file" in shop.run("apply", shop.file)


@pytest.mark.parametrize(
    ("mistake", "message"),
    [
        ('[shedules.a]\ntype = "T"', "2: `shedules`: unknown key; did you mean `schedules`?"),
        ('[schedules.a]\ntype = "T"\ntaskqueue = "q"', "4: `taskqueue`: unknown key; did you mean"),
        ('[schedules.a]\ntype = "T"', "2: `task_queue`: this table needs it"),
        (f'{SCHEDULE}cron = "61 * * * *"', "5: `cron`: Minute is not in range"),
        (f'{SCHEDULE}time_zone = "Oslo"', "5: `time_zone`: unknown time zone"),
        (f'{SCHEDULE}input = "tea"', "5: `input`: must be a list"),
        (f"{SCHEDULE}search_attributes.Tier = 1", "5: `Tier`: [search_attributes] does not have"),
        (f'{SCHEDULE}search_attributes.N = "x"\n[search_attributes]\nN = "Int"', "5: `N`: must be"),
        ('[[concurrency_limits]]\ntask_queue = "q"\nrate = "5"', "4: `rate`: a rate is"),
        ("[[concurrency_limits]]\npermits = 1", "2: a limit needs a task queue"),
        ('[notifications.a]\nurl = "http://127.0.0.1:9"', "3: `url`: a URL is a secret"),
        ('[notifications.a]\nurl_env = "A"\nquery = "Tier = 1"', "4: `query`:"),
        ('retention_completed = "3d"', "2: `retention_completed`: the retention of completed"),
        ('[limits]\nstored_bytes = "1,5 GB"', "3: `stored_bytes`: must be a size"),
        ('[limits]\npayload_bytes = "1GiB"', "3: `payload_bytes`: must be from"),
        ('search_attributes.N = "Text"\n[[concurrency_limits]]\nby_attribute = "N"', "4: `by_attr"),
        ("[limits\n", "2: "),
    ],
    ids=range(17),
)
def test_a_mistake_changes_nothing(shop: Namespace, mistake: str, message: str) -> None:
    assert f"shop.toml:{message}" in shop.apply(f'retention = "2d"\n{mistake}', code=1)
    shop.run("namespace", "describe", code=1)


def test_only_pruning_deletes(shop: Namespace) -> None:
    shop.apply(GUIDE)
    before, without_override = shop.export(), re.sub(r"overrides.*", "", GUIDE)
    assert "kept without --prune: override acme" in shop.apply(without_override)
    assert re.search("kept without --prune: .*schedule nightly, notification ops", shop.apply(""))
    assert shop.export() == before
    shop.apply(without_override, "--prune", "--yes")
    assert "acme =" not in shop.export()
    shop.run("workflow", "start", "--type", "T", "-tq", "-ww", "--search-attribute", 'Customer="a"')
    shop.run("workflow", "terminate", "-w", "w")
    assert "is empty" in shop.apply("# The template step failed.\n", "--prune", "--yes", code=1)
    pruned = shop.apply(f'namespace = "{shop.name}"', "--prune", "--yes")
    assert pruned.count("delete ") == 6 and "make Customer unsearchable in 1 run" in pruned
    assert shop.export() == f'namespace = "{shop.name}"\nretention = "30d"\n'


def test_a_refused_notification_leaves_the_old_one(shop: Namespace) -> None:
    shop.apply(GUIDE)
    refused = shop.apply(GUIDE, variables={"OPS_WEBHOOK_URL": "http://127.0.0.1:10/"}, code=1)
    assert "cannot change the notification ops: the server may not call" in refused
    assert "undelivered events of ops" in shop.apply(GUIDE.replace(', "stuck"', ""))
    assert [one["events"] for one in shop.json("notify", "list")] == [["failed"]]


def test_changed_path_of_a_notification_is_applied_without_a_new_secret(shop: Namespace) -> None:
    shop.apply(GUIDE)
    assert "kept: notification ops may have another URL" in shop.apply(GUIDE, variables={})
    rotated = {"OPS_WEBHOOK_URL": "http://127.0.0.1:9/rotated"}
    done = shop.apply(GUIDE, variables=rotated)
    assert "Made 1 change" in done and "signing secret" not in done and "rotated" not in done
    assert shop.apply(GUIDE, variables=rotated).endswith("matches the file\n")


def test_the_plan_counts_the_runs_that_debounce_ends(shop: Namespace) -> None:
    limit = '[[concurrency_limits]]\nworkflow_type = "T"\npermits = 0\n'
    shop.apply(limit)
    for _ in range(3):
        shop.run("workflow", "start", "--type", "T", "-t", "q")
    plan = shop.apply(f'{limit}keep = "newest"', "--dry-run", code=3)
    assert "and terminate 2 runs that have not begun" in plan


def test_a_pause_and_a_countdown_survive(shop: Namespace) -> None:
    shop.apply(f'{SCHEDULE}remaining_actions = 1\nnotes = "n"\ninterval = "1s"')

    def state() -> Any:
        return shop.json("schedule", "describe", "-s", "s")["schedule"]["state"]

    until(lambda: "remainingActions" not in state(), lambda: str(state()))
    shop.run("schedule", "toggle", "-s", "s", "--pause", "--reason", "why")
    shop.apply(f'{SCHEDULE}remaining_actions = 1\nnotes = "n"\ninterval = "2s"')
    assert state() == {"paused": True, "notes": "why", "limitedActions": True}
    assert "has no future time" in shop.apply(f'{SCHEDULE}paused = false\nnotes = "n"')
    assert state() == {"notes": "n", "limitedActions": True}


def test_updates_neither_repeat_nor_skip_an_action(shop: Namespace) -> None:
    seconds, version = [], 0
    while len(seconds) < 5:
        version += 1
        shop.apply(f'{SCHEDULE}interval = "1s"\noverlap_policy = "AllowAll"\ninput = [{version}]')
        ids = [run["execution"]["workflowId"] for run in shop.json("workflow", "list")]
        seconds = sorted(int(datetime.fromisoformat(id[2:]).timestamp()) for id in ids)
    shop.run("schedule", "toggle", "-s", "s", "--pause")
    ids = [run["execution"]["workflowId"] for run in shop.json("workflow", "list")]
    seconds = sorted(int(datetime.fromisoformat(id[2:]).timestamp()) for id in ids)
    assert seconds == list(range(seconds[0], seconds[-1] + 1))


def test_the_next_apply_finishes_an_interrupted_one(shop: Namespace) -> None:
    text = "".join(SCHEDULE.replace(".s]", f".s{n}]") + 'cron = "0 0 1 1 *"\n' for n in range(1000))
    shop.apply("")
    shop.file.write_text(text)
    command = [
        binary(),
        "apply",
        shop.file,
        "-y",
        "-n",
        shop.name,
        "--address",
        shop.server.address,
    ]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as first:
        until(lambda: shop.json("schedule", "list") != [], lambda: "the first schedule")
        first.kill()
    shop.apply(text)
    assert len(shop.json("schedule", "list")) == 1000
    assert "matches the file" in shop.apply(text)


def any_value(rng: random.Random, depth: int = 0) -> Any:
    plain = [None, True, 1.0, -0.25, 1e300, 0.1 + 0.2, 2**70, 7, "", "it's", 'a"b\\', "é\n\x1b\x7f"]
    if depth > 2 or rng.random() < 0.6:
        return rng.choice(plain + [b"\x00\xff"] * (depth == 0))
    items = [any_value(rng, depth + 1) for _ in range(rng.randrange(3))]
    keys = rng.sample(["a", "a.b", "", "$json", "metadata", "ü"], len(items))
    return rng.choice([items, dict(zip(keys, items, strict=True))])


def any_schedule(rng: random.Random) -> sdk.Schedule:
    def some(*values: Any) -> Any:
        return rng.choice([None, *values])

    def span() -> timedelta | None:
        return some(timedelta(seconds=90), timedelta(milliseconds=20_500), timedelta(days=400))

    def calendar() -> sdk.ScheduleCalendarSpec:
        fields = {"minute": (0, 59), "hour": (0, 23), "day_of_week": (0, 6), "year": (2040, 2050)}
        ranges = {
            name: [
                sdk.ScheduleRange(
                    rng.choice([low, low + 1]), rng.choice([0, high]), rng.choice([0, 2, 7])
                )
                for _ in range(rng.choice([0, 1, 1, 1, 2]))
            ]
            for name, (low, high) in rng.sample(sorted(fields.items()), 2)
        }
        return sdk.ScheduleCalendarSpec(**ranges, comment=some("a # b", " padded", "two\nlines"))

    tier = common.SearchAttributePair(common.SearchAttributeKey.for_int("Tier"), 3)
    return sdk.Schedule(
        action=sdk.ScheduleActionStartWorkflow(
            "T",
            args=[any_value(rng) for _ in range(rng.randrange(4))],
            id="w",
            task_queue="q",
            run_timeout=span(),
            retry_policy=some(common.RetryPolicy(), common.RetryPolicy(maximum_attempts=3)),
            memo=some({"k y": any_value(rng)}),
            typed_search_attributes=common.TypedSearchAttributes([tier] * rng.randrange(2)),
            static_summary=some("a summary"),
            priority=common.Priority(some(2), some("key"), some(0.1)),
        ),
        spec=sdk.ScheduleSpec(
            calendars=[calendar() for _ in range(rng.randrange(3))],
            skip=[calendar() for _ in range(rng.randrange(2))],
            intervals=[sdk.ScheduleIntervalSpec(timedelta(days=500), span())] * rng.randrange(2),
            cron_expressions=rng.sample(["@daily", "*/5 1-3 * Jan Sun", "1 2 3 * * */7 *"], 1),
            start_at=datetime(2040, 1, 1, 0, 0, 0, rng.choice([0, 123]), UTC),
            jitter=span(),
            time_zone_name=some("Europe/Oslo"),
        ),
        policy=sdk.SchedulePolicy(
            overlap=rng.choice(list(sdk.ScheduleOverlapPolicy)),
            catchup_window=span() or timedelta(days=365),
            pause_on_failure=rng.random() < 0.5,
        ),
        state=rng.choice([sdk.ScheduleState(), sdk.ScheduleState("why", True, True, 4)]),
    )


def behavior(described: Any) -> Any:
    """A schedule without the order of its calendars, which has no effect."""
    for key in ("structuredCalendar", "excludeStructuredCalendar"):
        calendars = described["schedule"]["spec"].get(key, [])
        for ranges in (r for one in calendars for r in one.values() if isinstance(r, list)):
            for single in (r for r in ranges if r.get("start") == r.get("end")):
                single["step"] = 1
        calendars.sort(key=json.dumps)
    started = described["schedule"]["action"]["startWorkflow"]
    for key in [key for key, value in started.items() if value in ({}, [])]:
        del started[key]
    return parsed(described["schedule"]), parsed(described.get("memo"))


def parsed(value: Any) -> Any:
    """The same with the values of its JSON payloads, which can be written in several ways."""
    if isinstance(value, list):
        return [parsed(item) for item in value]
    if not isinstance(value, dict):
        return value
    encoding = base64.b64decode(value.get("metadata", {}).get("encoding", ""))
    if encoding in (b"json/plain", b"binary/null"):
        return json.loads(base64.b64decode(value.get("data", "")) or "null")
    return {key: parsed(item) for key, item in value.items()}


@pytest.mark.parametrize("seed", range(sized(2, 20)))
async def test_an_export_survives_a_round_trip(shop: Namespace, seed: int) -> None:
    rng, copy = random.Random(seed), Namespace(shop.server, f"{shop.name}-copy", shop.file)
    shop.apply(GUIDE.replace('Customer = "Keyword"', 'Customer = "Keyword"\nTier = "Int"'))
    shop.run("namespace", "update", "--retention-completed", "1h", "--data", "a b=", "--yes")
    shop.run("limits", "set", "--starts", "none", "--history-bytes", "100MiB")
    client = await sdk.Client.connect(shop.server.address, namespace=shop.name)
    ids = [f'{n}."é' for n in range(25)]
    for id in ids:
        await client.create_schedule(id, any_schedule(rng), memo={"m": any_value(rng)})
    exported = shop.export()
    assert "matches the file" in shop.apply(exported, "--prune")
    copy.apply(exported)
    assert copy.export() == exported.replace(shop.name, copy.name)
    assert "matches the file" in copy.apply(exported, "--prune")
    for id in ids:
        ours, theirs = (one.json("schedule", "describe", "-s", id) for one in (shop, copy))
        assert behavior(ours) == behavior(theirs), id


def test_an_edited_configuration_is_reported(tmp_path: pathlib.Path) -> None:
    def log_with(retention: str, permits: int) -> str:
        server = process(tmp_path, tmp_path / "data")
        server.environment = {
            "EVERSPAN_NAMESPACES_RETENTION": retention,
            "EVERSPAN_CONCURRENCY_LIMITS_CREATE": f"task-queue=q permits={permits}",
        }
        with server:
            server.stop()
        return server.log.read_text()

    warning = "does not change an existing namespace"
    assert warning not in log_with("2d", 3) + log_with("2d", 3)
    log = log_with("9d", 4)
    assert log.count(warning) == 2 and "is 2d, not 9d" in log and "has permits=3" in log


def test_a_writer_applies_schedules(tmp_path: pathlib.Path) -> None:
    admin = {"TEMPORAL_API_KEY": "a-long-enough-key-for-the-administrator", "TEMPORAL_TLS": "false"}
    server = process(tmp_path)
    server.environment = harness.admin_key_setting(tmp_path, admin["TEMPORAL_API_KEY"])
    with server:
        own = Namespace(server, "default", tmp_path / "default.toml")
        key = json.loads(own.run("keys", "create", "--role", "write", "--json", variables=admin))
        writer = admin | {"TEMPORAL_API_KEY": key["key"]}
        assert "Made 1 change" in own.apply(SCHEDULE, variables=writer)
        own.run("limits", "set", "--open", "5", variables=admin)
        assert "matches the file" in own.apply(f"limits.open = 5\n{SCHEDULE}", variables=writer)
        both = f'limits.open = 6\n{SCHEDULE}interval = "1h"'
        plan = own.apply(both, "--dry-run", code=3, variables=writer)
        assert "these credentials cannot change the limit open" in plan
        assert "needs the role admin in all namespaces" in own.apply(both, code=1, variables=writer)
        assert "interval" not in own.run("namespace", "export", variables=writer)
        assert "[schedules.s]" in own.run("namespace", "export", variables=writer)
        own.apply('retention = "9d"', variables=writer, code=1)


@pytest.mark.parametrize(
    ("mistake", "subject"),
    [
        ('[[concurrency_limits]]\nactivity_type = "A"', "limit on"),
        (
            f'{SCHEDULE}retry = {{ initial_interval = "10m", maximum_interval = "1m" }}',
            "schedule s",
        ),
        (f'{SCHEDULE}fairness_key = "{"k" * 73}"', "schedule s"),
        (f'limits.payload_bytes = "1KiB"\n{SCHEDULE}input = ["{"x" * 2_000}"]', "schedule s"),
        ('[task_queues."/_sys/q"]\nretry_lost_activities = true', "task queue"),
    ],
    ids=range(5),
)
def test_server_refuses_a_plan_before_its_first_change(
    shop: Namespace, mistake: str, subject: str
) -> None:
    text = f'retention = "7d"\n{mistake}'
    assert re.search(f"cannot [a-z]+ the {subject}", shop.apply(text, "--dry-run", code=1))
    shop.run("namespace", "describe", code=1)
    shop.apply('retention = "30d"')
    before = shop.export()
    assert f"The namespace {shop.name} is unchanged" in shop.apply(text, code=1)
    assert shop.export() == before


def test_dry_run_leaves_an_existing_namespace_unchanged(shop: Namespace) -> None:
    shop.apply(GUIDE)
    before, subscriptions = shop.export(), shop.json("notify", "list")
    shop.apply('retention = "9d"', "--dry-run", "--prune", code=3)
    shop.apply(GUIDE.replace(', "stuck"', "").replace("100000", "5"), "--dry-run", code=3)
    assert (shop.export(), shop.json("notify", "list")) == (before, subscriptions)


def test_plan_names_its_target_and_a_contradicting_namespace_needs_the_flag(
    shop: Namespace,
) -> None:
    shop.file.write_text(
        f'namespace = "{shop.name}"\n[schedules."a\\ndelete b"]\ntype = "T"\ntask_queue = "q"'
    )
    words = ("apply", shop.file, "--dry-run", "--address", shop.server.address)
    staging = {"TEMPORAL_NAMESPACE": "staging"}
    refused = run_everspan(*words, environment=staging)
    assert (refused.returncode, refused.stdout) == (1, "") and "Pass --namespace" in refused.stderr
    for flags, variables in [(["-n", shop.name], staging), ([], {"TEMPORAL_NAMESPACE": shop.name})]:
        done = run_everspan(*words, *flags, environment=variables)
        heading = f"Plan for the namespace {shop.name} at {shop.server.address}\n"
        assert done.stdout.startswith(heading) and "\ndelete b" not in done.stdout + done.stderr


def test_pruning_counts_buffered_starts_and_queued_workflows(shop: Namespace) -> None:
    limit = '[[concurrency_limits]]\nworkflow_type = "Held"\npermits = 0'
    shop.apply(f'{SCHEDULE}interval = "1h"\npaused = true\n{limit}')
    for _ in range(3):
        shop.run("workflow", "start", "--type", "Held", "-t", "q")
    times = ("--start-time", "2025-01-01T00:00:00Z", "--end-time", "2025-01-01T05:00:00Z")
    shop.run("schedule", "backfill", "-s", "s", "--overlap-policy", "BufferAll", *times)
    renamed = SCHEDULE.replace(".s]", ".renamed]") + 'interval = "1h"'

    def plan() -> str:
        return shop.apply(renamed, "--prune", "--dry-run", code=3)

    until(lambda: "drop 5 buffered starts of s" in plan() and "release 3 queued" in plan(), plan)
    assert "run renamed although the schedule s of the same type is paused" in plan()


def test_file_prunes_only_what_its_owner_alone_has_applied(shop: Namespace) -> None:
    shared = 'search_attributes.Shared = "Int"\n'

    def team(name: str) -> str:
        limit = f'[[concurrency_limits]]\nworkflow_type = "{name}"\npermits = 1\n'
        parts = f'links.{name} = "http://h"\n{limit}' + SCHEDULE.replace(".s]", f".{name}]")
        return f'owner = "{name}"\n{shared}{parts}'

    shop.apply(f'search_attributes.Free = "Int"\n{SCHEDULE}')
    unowned = shop.export()
    for name in ("mail", "pay"):
        assert "\ndelete " not in shop.apply(team(name), "--prune", "--yes")
    assert "matches the file" in shop.apply(team("mail"), "--prune")
    assert "matches the file" in shop.apply(unowned, "--prune")
    assert "everspan.owner" not in shop.export()
    # A part that leaves the file keeps its owner until it is pruned.
    assert "matches the file" in shop.apply('owner = "pay"')
    assert "kept because the owner differs" in shop.apply('owner = "pay"', "--prune", "--yes")
    assert (
        "pay" not in shop.export()
        and shop.export().count("mail") == 3
        and "Shared" in shop.export()
    )
    shop.apply('owner = "mail"', "--prune", "--yes")
    assert shop.export() == unowned


def test_owner_takes_over_a_part_and_keeps_the_other_s_attributes(shop: Namespace) -> None:
    shop.apply('owner = "pay"\nsearch_attributes.N = "Int"\nlimits.open = 9')
    mail = f'owner = "mail"\nlimits.open = 5\n{SCHEDULE}search_attributes.N = 1'
    assert "limits.open belongs to pay" in shop.apply(mail, code=1)
    shop.apply(mail, "--take-over", "--yes")
    plan = shop.apply('owner = "pay"', "--prune", "--yes")
    assert "kept: search attribute N, because the schedule s sets it" in plan
    assert shop.apply(mail).endswith("matches the file\n")


@pytest.mark.parametrize(
    ("change", "conflict"),
    [(f'{SCHEDULE}cron = "0 4 * * *"', "the schedule s"), ('retention = "1d"', "retention")],
)
def test_another_owner_s_part_changes_only_with_take_over(
    shop: Namespace, change: str, conflict: str
) -> None:
    shop.apply(f'owner = "pay"\nretention = "30d"\n{SCHEDULE}')
    before = shop.export()
    for owner in ('owner = "mail"\n', ""):
        assert f"{conflict} belongs to pay" in shop.apply(owner + change, code=1)
    shop.apply('owner = "mail"\nretention = "30d"')
    assert shop.export() == before
    shop.apply(f'owner = "mail"\n{change}', "--take-over", "--yes")
    assert shop.export() != before
    assert "matches the file" in shop.apply(f'owner = "mail"\n{change}')


def test_pruning_keeps_an_attribute_while_a_workflow_is_open(shop: Namespace) -> None:
    shop.apply('owner = "pay"\nsearch_attributes.Tier = "Int"')
    shop.run("workflow", "start", "--type", "T", "-t", "q", "-w", "open")
    assert "1 open workflow may still set it" in shop.apply('owner = "pay"', "--prune", "--yes")
    assert "Tier" in shop.export()
    shop.run("workflow", "terminate", "-w", "open")
    shop.apply('owner = "pay"', "--prune", "--yes")
    assert "Tier" not in shop.export()


def test_plan_lists_differences_that_it_keeps(shop: Namespace) -> None:
    text = f'{SCHEDULE}cron = "@yearly"\nnotes = "n"\nremaining_actions = 3'
    shop.apply(text)
    assert "kept" not in shop.apply(text)
    shop.run("schedule", "toggle", "-s", "s", "--pause", "--reason", "why")
    plan = shop.apply(text.replace("= 3", "= 5"))
    for kept in ("stays paused", 'keeps the notes "why"', "keeps its remaining actions (3)"):
        assert f"kept: schedule s {kept}" in plan
    assert "matches the file, except for what is kept" in plan
    assert "and resume s" in shop.apply(f"{text}\npaused = false")


@pytest.mark.parametrize(
    ("keys", "warning"),
    [
        ('cron = "0 3 * * *"\nstart_time = "2040-01-01T00:00:00"', "reads `start_time` as UTC"),
        ('cron = "0 3 * * *"\nstart_time = 2040-01-01T00:00:00+09:00', None),
        ('interval = "24h"', "ignores Asia/Tokyo"),
        ('cron = "0 3 * * *"\nexclude = "0 0 25 12 *"', "no future time that its exclusion"),
        ('cron = "0 3 * * *"\nexclude = "* * 25 12 *"', None),
        ('interval = "1s"\npaused = true\nexclude = "0 0 25 12 *"', None),
        ('cron = "0 3 * * *"\nremaining_actions = 0', "never runs"),
    ],
    ids=range(7),
)
def test_surprising_schedule_gets_a_warning(
    shop: Namespace, keys: str, warning: str | None
) -> None:
    plan = shop.apply(f'{SCHEDULE}time_zone = "Asia/Tokyo"\n{keys}', "--dry-run", code=3)
    assert warning in plan if warning else "everspan:" not in plan


def test_directories_several_files_and_standard_input_are_applied(shop: Namespace) -> None:
    folder, flags = shop.file.parent / "files", ("--address", shop.server.address, "--prune", "-y")
    folder.mkdir()
    (folder / "a.toml").write_text(f"{SCHEDULE}search_attributes.N = 1")
    (folder / "b.toml").write_text(f'namespace = "{shop.name}"\nsearch_attributes.N = "Int"')
    piped = SCHEDULE.replace(".s]", ".piped]")
    assert "Made 4 changes" in run_everspan("apply", folder, "-", *flags, input=piped).stdout
    assert "a.toml: another file already has the schedule s" in shop.run(
        "apply", folder, folder, code=1
    )

    other = Namespace(shop.server, f"{shop.name}-2", shop.file)
    (folder / "a.toml").write_text(
        f'namespace = "{other.name}"\n{SCHEDULE}fairness_key = "{"k" * 73}"'
    )
    assert run_everspan("apply", folder, *flags).returncode == 1
    assert "[schedules.piped]" in shop.export()
    (folder / "a.toml").write_text(f'namespace = "{other.name}"\n{SCHEDULE}')
    run_everspan("apply", folder, *flags).check_returncode()
    assert "[schedules" in other.export() and "[schedules" not in shop.export()
    assert "larger than 8 MiB" in shop.apply("#" * (9 << 20), code=1)
    assert "more than 500000 comma" in shop.apply(f"a = [{'1,' * 4_000_000}]", code=1)


def test_temporal_server_gets_what_it_supports(tmp_path: pathlib.Path) -> None:
    server = TemporalServer(tmp_path)
    shop = Namespace(server, "shop", tmp_path / "shop.toml")
    text = 'owner = "pay"\nretention = "3d"\nsearch_attributes.N = "Int"\n'
    text += f"{SCHEDULE}search_attributes.N = 1\n"
    server.start()
    try:
        refused = shop.apply(GUIDE, code=1)
        assert "does not support [links], [expected_durations], [limits]" in refused
        assert "Made 4 changes" in shop.apply(f'{text}cron = "0 3 * * *"')
        assert "matches the file" in shop.apply(f'{text}cron = "0 3 * * *"')
        assert "Made 1 change" in shop.apply(f'{text}cron = "0 4 * * *"')
        assert "cannot change the `owner`" in shop.apply(text.replace("pay", "mail"), code=1)
        # Its lists of schedules are eventually consistent.
        until(lambda: 'cron = "0 4 * * *"' in shop.export(), shop.export)
        assert "delete schedule s" in shop.apply(text.split("[")[0], "--prune", "--yes")
        pruned = shop.apply('owner = "pay"', "--prune", "--yes")
        assert "other namespaces of this server may share it" in pruned and "N = " in shop.export()
    finally:
        server.stop()
