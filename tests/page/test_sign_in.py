"""People sign in to the page with their identity provider."""

from __future__ import annotations

import json
import re
import socket
import subprocess
from pathlib import Path
from typing import Any, Iterator

import pytest
import requests
from balancer import proxy
from issuer import CLIENT, LIFETIME, SECRET, Issuer
from playwright.sync_api import Browser, BrowserContext, expect

from support.builds import build_npm
from support.harness import Process, admin_key_setting, free_port, is_open, process
from support.log_files import complete_lines
from support.page.sign_in import CONTINUE, LIST, START, cookies, enter
from support.polling import until

HERE = Path(__file__).parent
# Tokens that ended 20 s ago count for 10 s more.
NEARLY_OVER = -20
# Browsers of these tests load nothing from other machines.
ELSEWHERE = re.compile(r"^https?://(?!127\.0\.0\.1[:/])")


@pytest.fixture(scope="module")
def issuer(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Issuer]:
    """A provider with some accounts."""
    own = Issuer.make(
        tmp_path_factory.mktemp("issuer"),
        ada={"permissions": ["default:write"]},
        bob={"permissions": ["default:read"]},
        # Two cookies are too small for this one.
        carl={"permissions": ["default:read"], "groups": ["x" * 40] * 180},
        dora={"permissions": []},
    )
    yield own
    own.close()


@pytest.fixture(scope="module")
def guarded(issuer: Issuer, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Process]:
    """A server that trusts it."""
    directory = tmp_path_factory.mktemp("guarded")
    own = process(directory)
    own.environment = issuer.environment(directory) | {
        "EVERSPAN_AUDIT_FILE": str(directory / "audit.log"),
        "EVERSPAN_AUTH_JWT_AUDIENCES": f"{CLIENT},temporal",
    }
    with own:
        yield own


@pytest.fixture
def context(issuer: Issuer, guarded: Process, browser: Browser) -> Iterator[BrowserContext]:
    """A browser that nobody has used, and a provider that says what is right."""
    own = browser.new_context(base_url=f"http://{guarded.http}")
    yield own
    own.close()
    issuer.identity, issuer.access, issuer.refusal, issuer.lifetime = {}, {}, None, LIFETIME
    issuer.sessions.clear()


def spoil(context: BrowserContext) -> None:
    """Replaces the reader's token by one that counts no more."""
    key = cookies(context, "everspan-key")["everspan-key"]
    context.add_cookies([key | {"value": "a.b.c"}])


def test_somebody_signs_in_and_out(
    issuer: Issuer, guarded: Process, context: BrowserContext
) -> None:
    """The reader gets the page that they asked for, and has their rights of elsewhere."""
    tab = context.new_page()
    page = f"{LIST}?state=running&query=WorkflowType+%3D+%27A+%26+B%27"
    enter(tab, "ada", page)
    tab.wait_for_url(f"**{page}")
    expect(tab.locator("#health")).to_contain_text("ada")

    tab.goto(START)
    tab.get_by_label("Workflow type", exact=True).fill("Order")
    tab.get_by_label("Task queue", exact=True).fill("nobody")
    tab.get_by_label("Workflow ID", exact=True).fill("order-1")
    tab.get_by_role("button", name="Start").click()
    expect(tab.get_by_role("heading", name="order-1")).to_be_visible()
    audit = complete_lines(Path(guarded.environment["EVERSPAN_AUDIT_FILE"]))
    [started] = [line for line in map(json.loads, audit) if line["execution"] == "order-1"]
    assert (started["caller"], started["by"]) == ("ada", "jwt")

    [key] = cookies(context, "everspan-key").values()
    assert key["httpOnly"] and key["sameSite"] == "Strict" and key["path"] == "/ui"
    found = requests.get(
        f"http://{guarded.http}/api/v1/namespaces/default/workflows/order-1",
        headers={"authorization": f"Bearer {key['value']}"},
        timeout=10,
    )
    assert found.status_code == 200, "commands take the same token"
    assert not cookies(context, "everspan-begun")

    tab.get_by_role("button", name="Sign out").click()
    expect(tab.get_by_role("link", name=CONTINUE)).to_be_visible()
    assert issuer.hint == key["value"]
    assert not issuer.sessions and not cookies(context, "everspan-key")
    assert not cookies(context, "everspan-renewal") and not cookies(context, "everspan-identity")


def test_back_button_shows_no_data_after_signing_out(context: BrowserContext) -> None:
    tab = context.new_page()
    enter(tab, "ada")
    expect(tab.locator("#health")).to_contain_text("ada")
    tab.goto(START)
    tab.get_by_label("Workflow type", exact=True).fill("Confidential")
    tab.get_by_label("Task queue", exact=True).fill("nobody")
    tab.get_by_role("button", name="Start").click()
    expect(tab.locator("#head")).to_contain_text("Confidential")
    tab.get_by_role("button", name="Sign out").click()
    expect(tab.get_by_role("link", name=CONTINUE)).to_be_visible()
    tab.go_back()
    expect(tab.get_by_role("link", name=CONTINUE)).to_be_visible()
    assert "Confidential" not in tab.content()


def test_a_role_allows_what_it_does_elsewhere(context: BrowserContext) -> None:
    """Somebody who may only look gets no buttons. Long tokens take several cookies."""
    tab = context.new_page()
    enter(tab, "carl", f"{LIST}?state=running")
    expect(tab.locator("#health")).to_contain_text("carl")
    expect(tab.get_by_role("link", name="Start a workflow")).to_have_count(0)
    assert len(cookies(context, "everspan-key")) > 2
    # The next one leaves nothing of it.
    tab.get_by_role("button", name="Sign out").click()
    expect(tab.get_by_role("link", name=CONTINUE)).to_be_visible()
    enter(tab, "bob")
    expect(tab.locator("#health")).to_contain_text("bob")
    assert len(cookies(context, "everspan-key")) == 1


@pytest.mark.parametrize(
    "access",
    [{"aud": "temporal"}, {"aud": "account", "azp": CLIENT}],
    ids=["Auth0 names the API", "Keycloak leaves the client out"],
)
def test_the_access_token_may_have_the_permissions(
    issuer: Issuer, context: BrowserContext, access: dict[str, str]
) -> None:
    """The ID token has none there."""
    issuer.identity, issuer.access = {"permissions": None}, access
    tab = context.new_page()
    enter(tab, "ada")
    expect(tab.locator("#health")).to_contain_text("ada")


@pytest.mark.parametrize(
    ("account", "wrong", "said"),
    [
        (
            "nobody",
            {},
            "sign-in: you declined, or its access policy denied the request (No consent)",
        ),
        ("dora", {}, 'Its ID token: the claim "permissions" of the token has no permission'),
        ("ada", {"identity": {"aud": "other"}}, "the token is for another audience"),
        ("ada", {"identity": {"iss": "https://other.test"}}, "is not in auth.jwt_issuers"),
        ("ada", {"identity": {"nonce": "other"}}, "the token belongs to another sign-in"),
        ("ada", {"identity": {"exp": 1_700_000_000}}, "the clocks of this server and of the"),
        ("ada", {"identity": {"nbf": 4_000_000_000}}, "the token is not valid yet"),
        ("ada", {"refusal": (401, "invalid_client")}, "the client's secret is wrong"),
        ("ada", {"refusal": (503, "")}, "cannot be reached, or returned an error: it responded"),
    ],
)
def test_each_refusal_says_what_is_wrong(
    issuer: Issuer, context: BrowserContext, account: str, wrong: dict[str, Any], said: str
) -> None:
    """And the reader can try again."""
    for name, value in wrong.items():
        setattr(issuer, name, value)
    tab = context.new_page()
    enter(tab, account)
    expect(tab.get_by_role("alert")).to_contain_text(said)
    assert not cookies(context, "everspan-key")
    issuer.identity, issuer.refusal = {}, None
    if account == "dora":
        tab.get_by_role("button", name="Use another account").click()
        expect(tab.get_by_role("alert")).to_have_count(0)
    tab.get_by_role("link", name=CONTINUE).click()
    if not issuer.sessions:
        tab.get_by_role("link", name="ada", exact=True).click()
    expect(tab.locator("#health")).to_contain_text("ada")


def test_a_session_is_renewed(issuer: Issuer, context: BrowserContext) -> None:
    """A page that is open goes on, and a form that was filled in slowly is not lost."""
    issuer.lifetime = NEARLY_OVER
    tab = context.new_page()
    enter(tab, "ada")
    expect(tab.locator("#health")).to_contain_text("ada")
    issuer.renewed, issuer.lifetime = 0, LIFETIME
    # Each call gives the browser its time.
    first = cookies(context, "everspan-key")
    until(
        lambda: cookies(context, "everspan-key") != first,
        lambda: "the open page does not renew the session",
    )
    assert issuer.renewed == 1
    expect(tab.locator("#lost")).to_be_hidden()

    tab.goto(START)
    tab.get_by_label("Workflow type", exact=True).fill("Order")
    tab.get_by_label("Task queue", exact=True).fill("nobody")
    tab.get_by_label("Workflow ID", exact=True).fill("order-slow")
    spoil(context)
    tab.get_by_role("button", name="Start").click()
    expect(tab.get_by_role("heading", name="order-slow")).to_be_visible()
    assert issuer.renewed == 2


def test_a_session_ends_with_its_token(issuer: Issuer, context: BrowserContext) -> None:
    """If the provider renews it no more. The page stays, and says so."""
    issuer.lifetime = NEARLY_OVER
    tab = context.new_page()
    enter(tab, "ada")
    expect(tab.locator("#health")).to_contain_text("ada")
    issuer.refreshes.clear()
    expect(tab.locator("#lost")).to_contain_text("You are signed out", timeout=20_000)
    tab.reload()
    expect(tab.get_by_role("alert")).to_contain_text("the token has expired")
    issuer.lifetime = LIFETIME
    tab.get_by_role("link", name=CONTINUE).click()
    tab.wait_for_url(f"**{LIST}")


def test_nobody_is_led_astray(issuer: Issuer, guarded: Process, context: BrowserContext) -> None:
    """Other sites can neither sign readers in, nor show them words, nor have them led away."""
    server = f"http://{guarded.http}"
    tab = context.new_page()
    answer = "error=access_denied&error_description=Call+0800&state=0123456789"
    tab.goto(f"/ui/sign-in-callback?{answer}")
    expect(tab.get_by_role("alert")).to_contain_text("did not begin in this browser")
    assert "0800" not in tab.content()

    # Somebody sends the answer to a sign-in of their own.
    begun = requests.get(f"{server}/ui/sign-in-start", timeout=10, allow_redirects=False)
    state = re.findall(r"[&?]state=([^&]+)", begun.headers["location"])[0]
    asked = {"state": state, "nonce": "n", "code_challenge": "c", "redirect_uri": server}
    code = issuer.code("ada", asked).partition("?")[2]
    tab.goto(f"/ui/sign-in-callback?{code}")
    expect(tab.get_by_role("alert")).to_contain_text("did not begin in this browser")
    assert not cookies(context, "everspan-key")

    enter(tab, "ada", f"/ui/sign-in?to={issuer.address}/keys")
    expect(tab.locator("#health")).to_contain_text("ada")
    assert tab.url.startswith(f"{server}/ui/default/")


def test_a_provider_that_is_away(tmp_path: Path, browser: Browser) -> None:
    """The server starts without it, and keys go on working."""
    # Nobody else gets this port, and nobody answers there.
    held = socket.socket()
    held.bind(("127.0.0.1", 0))
    address = f"http://127.0.0.1:{held.getsockname()[1]}"
    key = "an-admin-key-of-the-tests-0123456789"
    server = process(tmp_path)
    server.environment = {
        "EVERSPAN_OPENID_ISSUER": address,
        "EVERSPAN_OPENID_CLIENT_ID": CLIENT,
        "EVERSPAN_AUTH_JWT_KEYS": f"{address}/keys",
        **admin_key_setting(tmp_path, key),
    }
    server.start()
    context = browser.new_context(base_url=f"http://{server.http}")
    tab = context.new_page()
    tab.goto(LIST)
    tab.get_by_role("link", name=CONTINUE).click()
    expect(tab.get_by_role("alert")).to_contain_text("cannot be reached, or returned an error")
    assert "sign-in through the identity provider is unavailable" in server.log.read_text()
    tab.get_by_label("API key or token").fill(key)
    tab.get_by_role("button", name="Sign in with the key").click()
    tab.wait_for_url(f"**{LIST}")
    context.close()
    server.stop()
    held.close()


def test_nodes_behind_one_address(issuer: Issuer, tmp_path: Path, browser: Browser) -> None:
    """A sign-in that one node begins ends at another, and all links keep the proxy's path."""
    nodes = []
    for name in ("a", "b"):
        (tmp_path / name).mkdir()
        nodes.append(process(tmp_path / name))
    ports = [int(str(node.http).rsplit(":", 1)[1]) for node in nodes]
    with proxy("/temporal", ports) as address:
        for node in nodes:
            node.environment = issuer.environment(tmp_path) | {"EVERSPAN_HTTP_PUBLIC_URL": address}
            node.start()
        context = browser.new_context()
        tab = context.new_page()
        enter(tab, "ada", f"{address}/")
        tab.wait_for_url(f"{address}{LIST}")
        links = tab.locator("a").evaluate_all("all => all.map(link => link.href)")
        assert links and [to for to in links if not to.startswith(f"{address}/")] == []
        tab.goto(f"{address}{START}")
        tab.get_by_label("Workflow type", exact=True).fill("Order")
        tab.get_by_label("Task queue", exact=True).fill("nobody")
        tab.get_by_role("button", name="Start").click()
        # The nodes are no cluster, so the other one does not know this workflow.
        tab.wait_for_url(re.compile(f"{re.escape(address)}{LIST}/.+"))
        tab.goto(f"{address}{LIST}")
        tab.get_by_role("button", name="Sign out").click()
        tab.wait_for_url(f"{address}/ui/sign-in")
        context.close()
        for node in nodes:
            node.stop()
    issuer.sessions.clear()


def test_a_certified_provider(tmp_path: Path, browser: Browser) -> None:
    """The package `oidc-provider` of npm, as its users run it."""
    folder = build_npm(HERE / "provider", "provider")
    port, server = free_port(), process(tmp_path)
    address = f"http://127.0.0.1:{port}"
    (tmp_path / "client.secret").write_text(SECRET)
    server.environment = {
        "EVERSPAN_OPENID_ISSUER": address,
        "EVERSPAN_OPENID_CLIENT_ID": CLIENT,
        "EVERSPAN_OPENID_CLIENT_SECRET_FILE": str(tmp_path / "client.secret"),
        "EVERSPAN_OPENID_SCOPES": "openid,offline_access",
        "EVERSPAN_OPENID_PARAMETERS": "prompt=consent",
        "EVERSPAN_AUTH_JWT_KEYS": f"{address}/jwks",
        "EVERSPAN_AUTH_JWT_AUDIENCES": CLIENT,
    }
    settings = [str(port), CLIENT, SECRET, f"http://{server.http}"]
    with (tmp_path / "provider.log").open("w") as log:
        provider = subprocess.Popen(["node", "provider.mjs", *settings], cwd=folder, stderr=log)
    try:
        until(lambda: is_open(port), (tmp_path / "provider.log").read_text)
        server.start()
        context = browser.new_context(base_url=f"http://{server.http}")
        # The provider's pages want fonts.
        context.route(ELSEWHERE, lambda route: route.abort())
        tab = context.new_page()
        tab.goto(LIST)
        tab.get_by_role("link", name=CONTINUE).click()
        tab.locator("[name=login]").fill("ada")
        tab.locator("[name=password]").fill("any")
        tab.get_by_role("button", name="Sign-in").click()
        tab.get_by_role("button", name="Continue").click()
        tab.wait_for_url(f"**{LIST}")
        expect(tab.locator("#health")).to_contain_text("ada")

        # Each refresh token counts once, so this needs the second one, too.
        for _ in range(2):
            spoil(context)
            tab.goto(START)
            expect(tab.locator("#health")).to_contain_text("ada")
        tab.get_by_role("button", name="Sign out").click()
        tab.get_by_role("button", name="Yes, sign me out").click()
        expect(tab.get_by_role("link", name=CONTINUE)).to_be_visible()
        context.close()
        server.stop()
    finally:
        provider.terminate()
        provider.wait(20)
