"""With a codec, the page reads as it does without encryption, and the server gets no plain text."""

from __future__ import annotations

import json
import random
from pathlib import Path
from typing import Any, Iterator

import pytest
import requests
from playwright.sync_api import Browser, Page, expect
from raw_worker import RawWorker, command
from temporalio.api.common.v1 import Payload
from temporalio.client import Client
from temporalio.common import RawValue

from codec_server import ENCRYPTED, CodecServer, decrypt, encrypt
from shop import Shop
from support.harness import Process, admin_key_setting, process
from support.timing import sized
from tabs import field, press

pytestmark = pytest.mark.encrypted(only=True)

LIST = "/ui/default/workflows"
INPUT = "Input, as JSON; several values one after another"
LARGE = 9007199254740993123
PATIENCE = 30_000
WORDS = ["tea", "*", "**", "`", " ", " ", "\n", "[a](b)", "<img src=x>", '"', "\\", "ä😀", "~1~0"]


@pytest.fixture(scope="module")
def plain(shop: Shop) -> Client:
    """A client without the codec."""
    return shop.do(Client.connect(shop.address))


@pytest.fixture
def lenient_tab(browser: Browser, shown: Process) -> Iterator[Page]:
    """A tab in which requests may fail."""
    with browser.new_context(base_url=f"http://{shown.http}") as context:
        yield context.new_page()


def some_text(draw: random.Random) -> str:
    return "".join(draw.choices(WORDS, k=draw.randrange(12)))


def some_json(draw: random.Random, depth: int = 3) -> str:
    inner = [some_json(draw, depth - 1) for _ in range(draw.randrange(4) if depth else 0)]
    fields = (f'"{draw.choice("z10")}" :{value}' for value in inner)
    leaf = draw.choice([str(LARGE), "1.10", "-0", "1E400", "null", json.dumps(some_text(draw))])
    return draw.choice([leaf, f"[{','.join(inner)}]", f"{{{', '.join(fields)}}}"])


def raw(data: str, encoding: bytes = b"json/plain") -> RawValue:
    return RawValue(Payload(metadata={"encoding": encoding}, data=data.encode()))


def started_with(shop: Shop, workflow_id: str) -> Any:
    history = shop.do(shop.client.get_workflow_handle(workflow_id).fetch_history())
    return history.events[0].workflow_execution_started_event_attributes.input.payloads


@pytest.mark.parametrize("seed", range(sized(1, 10)))
def test_the_browser_shows_what_the_server_would(
    shop: Shop, plain: Client, tab: Page, seed: int
) -> None:
    draw = random.Random(seed)
    values = [raw(some_json(draw)) for _ in range(60)]
    values += [None, b"bytes", b"\x00\xff", raw("{no JSON"), raw("x" * 1234, b"binary/protobuf")]
    # The server drops empty fields of a memo, if it can read them.
    memo = [value for value in values if value not in (None, raw("null"), raw("[]"))]
    options = {
        "args": values,
        "memo": {f"m{n}": value for n, value in enumerate(memo)},
        "static_details": "".join(some_text(draw) for _ in range(60)),
        "task_queue": "nobody",
    }
    seen = []
    for name, client in ((f"plain-{seed}", plain), (f"secret-{seed}", shop.client)):
        shop.do(client.start_workflow("Any", id=name, **options))
        tab.goto(f"{LIST}/{name}?event=1")
        expect(tab.locator("main")).not_to_contain_text("Encoded as", timeout=PATIENCE)
        parts = "#facts pre, dt[title^=m] + dd, tr.open pre, .about, .about :is(b, em, code)"
        copied = tab.get_by_label("Copy input").get_attribute("data-copy")
        seen.append("\n--\n".join([*tab.locator(parts).all_text_contents(), copied]).split("\n"))
    assert seen[0] == seen[1] and str(LARGE) in copied


def test_local_activities_of_go_and_java_have_names(shop: Shop, tab: Page) -> None:
    def marker(name: str, value: Any) -> dict[str, Any]:
        details = {name: {"payloads": [encrypt(raw(json.dumps(value)).payload)]}}
        return command("record_marker", marker_name="LocalActivity", details=details)

    worker = RawWorker(shop.client, "local")
    run = shop.do(worker.start()).result_run_id
    go, java = marker("data", {"ActivityType": "Charge"}), marker("type", "<i>Ship")
    shop.do(worker.decide(go, java, marker("data", {"ActivityType": 7})))
    tab.goto(f"{LIST}/local")
    names = ["Charge", "<i>Ship", "unnamed"]
    expect(tab.locator("#timeline li a b")).to_have_text(names, timeout=PATIENCE)
    tab.goto(f"{LIST}/local/{run}/reset")
    expect(tab.locator("main")).to_contain_text("Charge (local activity", timeout=PATIENCE)
    expect(tab.locator("main li", has_text="Charge, <i>Ship, unnamed").first).to_be_visible()
    tab.goto(f"{LIST}/local/{run}/reset?event=6")
    expect(tab.locator("h1")).to_have_text("Reset local to <i>Ship?", timeout=PATIENCE)


def test_a_failure_and_a_large_input(shown: Process, shop: Shop, tab: Page) -> None:
    run = shop.start("failed", {"fails": True, "letter": "dear shop " * 10_000 + "the end"})
    tab.goto(f"{LIST}/failed")
    for part in ("#head", "#facts", "#events"):
        expect(tab.locator(part)).to_contain_text("AmountError: refund exceeds", timeout=PATIENCE)
    expect(tab.locator("#events")).to_contain_text('{"score": 0.04}')
    press(tab, "All 100 kB")
    expect(tab.locator("#facts")).to_contain_text("the end")
    for path in ("", "/failed", f"/failed/{run}/data/1", f"/failed/{run}/reset"):
        text = requests.get(f"http://{shown.http}{LIST}{path}", timeout=30).text
        assert "\x1f" not in text and "dear shop" not in text


def test_a_large_failure_stays_out_of_lists(shown: Process, shop: Shop, tab: Page) -> None:
    remark = "\n" + random.Random(0).randbytes(100_000).hex()
    shop.start("verbose", {"fails": True, "remark": remark})
    tab.goto(f"{LIST}/verbose")
    expect(tab.locator("body")).to_contain_text("refund exceeds", timeout=PATIENCE)
    query = {"query": "WorkflowId = 'verbose'"}
    listed = requests.get(f"http://{shown.http}{LIST}", query, timeout=30).text
    assert "AmountError" in listed and len(listed) < len(remark)


def test_code_that_fails(shop: Shop, tab: Page) -> None:
    """The server's verdict cannot have the message, so the page takes the history's."""
    shop.start("broken", {"raises": "no such currency"})
    tab.goto(f"{LIST}/broken")
    expect(tab.locator("#work p").first).to_contain_text("no such currency", timeout=PATIENCE)


def test_typed_text_reaches_only_the_codec(shop: Shop, tab: Page, codec: CodecServer) -> None:
    """A refused form comes back with its text all the same."""
    shop.start("taken")
    sent: list[str] = []
    tab.on("request", lambda request: sent.append(f"{request.url} {request.post_data}"))
    tab.goto("/ui/default/start")
    values = ['"Norway ä"', str(LARGE), '{"a":["]"]}']
    typed = {"Workflow type": "Any", "Task queue": "q", "Workflow ID": "taken"}
    for label, text in {**typed, INPUT: " ".join(values)}.items():
        field(tab, label).fill(text)
    press(tab, "Start")
    expect(tab.get_by_role("alert")).to_contain_text("already running")
    expect(field(tab, INPUT)).to_have_value(f'"Norway ä"\n{LARGE}\n{{ "a": ["]"] }}')
    field(tab, "Workflow ID").fill("typed")
    press(tab, "Start")
    expect(tab.get_by_role("heading", name="typed")).to_be_visible()
    stored = started_with(shop, "typed")
    assert {payload.metadata["encoding"] for payload in stored} == {ENCRYPTED}
    assert [decrypt(payload).data.decode() for payload in stored] == values

    tab.goto(f"{LIST}/taken/~/query?name=state")
    field(tab, "Input, as JSON").fill('"Norway"')
    press(tab, "Run query")
    tab.wait_for_url("**input-encoded=*")
    expect(field(tab, "Input, as JSON")).to_have_value('"Norway"')
    field(tab, "Name").fill("__stack_trace")
    field(tab, "Input, as JSON").fill(f'"{"Norway" * 12_000}"')
    press(tab, "Run query")
    expect(tab.get_by_role("heading", name="Stack trace")).to_be_visible(timeout=30_000)
    assert [request for request in sent if "Norway" in request] == []
    assert codec.last_headers["x-namespace"] == "default"
    assert tab.evaluate("document.body.dataset.codecToken") is None
    token = {"form-token": tab.context.cookies()[0]["value"]}
    assert tab.request.post("/ui/codec-token", form=token).status == 404


def test_a_codec_that_refuses(
    shop: Shop, plain: Client, lenient_tab: Page, codec: CodecServer, monkeypatch: Any
) -> None:
    """The page says so, shows what it can, and sends nothing unencrypted."""
    tab = lenient_tab
    good, lost = (encrypt(raw('"readable"').payload) for _ in range(2))
    lost.metadata["lost-key"] = b"1"
    options = {"args": [RawValue(good), RawValue(lost)], "task_queue": "nobody"}
    handle = shop.do(plain.start_workflow("Any", id="lost", **options))
    tab.goto(f"{LIST}/lost")
    expect(tab.locator("#codec")).to_contain_text("1 payload stays encoded", timeout=PATIENCE)
    expect(tab.locator("#facts")).to_contain_text('"readable" Encoded as binary/encrypted')

    tab.get_by_role("link", name="Signal or update").click()
    monkeypatch.setattr(codec, "refusal", 401)
    field(tab, "Name").fill("pay")
    invalid = [(bad, "Invalid JSON") for bad in ("{", '"a', "1,2", "]")]
    for text, why in [*invalid, ("1", "status 401")]:
        field(tab, "Input, as JSON").fill(text)
        press(tab, "Send")
        expect(tab.get_by_role("alert")).to_contain_text(why)
    assert shop.do(handle.describe()).history_length == 2
    field(tab, "Input, as JSON").fill("")
    press(tab, "Send")
    expect(tab.locator("#timeline")).to_contain_text("pay")


def test_the_codec_gets_credentials(tmp_path: Path, browser: Browser, codec: CodecServer) -> None:
    key = "an-admin-key-of-the-tests-0123456789"
    server = process(tmp_path)
    server.environment = admin_key_setting(tmp_path, key) | {
        "EVERSPAN_HTTP_CODEC_PASS_TOKEN": "true",
        "EVERSPAN_HTTP_CODEC_INCLUDE_CREDENTIALS": "true",
    }
    with server, browser.new_context(base_url=f"http://{server.http}") as context:
        context.add_cookies([{"name": "session", "value": "s", "url": codec.url}])
        tab = context.new_page()
        tab.goto("/ui/default/start")
        field(tab, "API key or token").fill(key)
        press(tab, "Sign in")
        for label, text in {"Workflow type": "Any", "Task queue": "q", INPUT: '"tea"'}.items():
            field(tab, label).fill(text)
        press(tab, "Start")
        expect(tab.locator("#facts")).to_contain_text('"tea"', timeout=PATIENCE)
        assert codec.last_headers["authorization"] == f"Bearer {key}"
        assert codec.last_headers["cookie"] == "session=s" and key not in tab.content()
        assert context.request.post("/ui/codec-token", form={"form-token": "x"}).status == 403


def test_form_without_javascript_stores_no_plain_payload(browser: Browser, shown: Process) -> None:
    url = f"http://{shown.http}"
    with browser.new_context(base_url=url, java_script_enabled=False) as context:
        tab = context.new_page()
        tab.goto("/ui/default/start")
        for label, text in {"Workflow type": "Bare", "Task queue": "nobody", INPUT: "7"}.items():
            field(tab, label).fill(text)
        press(tab, "Start")
        expect(tab.locator("main")).to_contain_text("needs JavaScript. Nothing was stored")
        field(tab, INPUT).fill("")
        press(tab, "Start")
        expect(tab.locator("#head")).to_contain_text("Bare")
    found = requests.get(
        f"{url}/api/v1/namespaces/default/workflow-count?query=WorkflowType='Bare'"
    )
    assert found.json()["count"] == "1"
