"""People sign in to a cluster behind a proxy, which sends each request to another node."""

from __future__ import annotations

import re
from concurrent.futures import ThreadPoolExecutor
from typing import Iterator

import pytest
import requests
from balancer import proxy
from issuer import Issuer
from playwright.sync_api import Browser, expect

from nodes import Cluster, Node, cluster
from support.page.sign_in import CONTINUE, LIST, START, cookies, enter
from support.polling import until

RENEW = "/ui/sign-in-renew"


@pytest.fixture(scope="module")
def provider(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Issuer]:
    """One with a single account."""
    own = Issuer.make(tmp_path_factory.mktemp("issuer"), ada={"permissions": ["default:write"]})
    yield own
    own.close()


@pytest.fixture
def issuer(provider: Issuer) -> Issuer:
    """It has short tokens, and has renewed none."""
    provider.identity, provider.access, provider.refresh_bytes = {}, {}, 32
    provider.renewed = provider.reused = 0
    return provider


@pytest.fixture(scope="module")
def three(provider: Issuer, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Nodes that trust it, and know that all of them are of this release."""
    directory = tmp_path_factory.mktemp("three")
    environment = provider.environment(directory) | {"EVERSPAN_AUTH_OPEN_METRICS": "true"}
    with cluster(directory, environment=environment) as own:
        for node in own.nodes:
            until(
                lambda n=node: "all nodes now use this protocol version" in n.messages(), node.tail
            )
        yield own


@pytest.fixture(scope="module")
def address(three: Cluster) -> Iterator[str]:
    """The proxy's."""
    with proxy("", [int(str(node.http).rsplit(":", 1)[1]) for node in three.nodes]) as own:
        yield own


def filler(size: int) -> dict[str, str]:
    """A claim that makes a token about so long."""
    return {"groups": "x" * ((size - 650) * 3 // 4)}


@pytest.mark.parametrize(
    ("identity", "access", "refresh"),
    [(1_100, 1_400, 700), (5_500, 0, 1_800), (4_000, 4_000, 100), (2_000, 0, 4_000)],
    ids=["Keycloak", "many groups", "two long tokens", "long refresh token"],
)
def test_long_tokens_pass_a_proxy(
    issuer: Issuer, address: str, browser: Browser, identity: int, access: int, refresh: int
) -> None:
    """At the sign-in, at a renewal on the way of a form, and at the sign-out."""
    issuer.identity, issuer.refresh_bytes = filler(identity), refresh * 3 // 4
    if access:
        issuer.identity, issuer.access = filler(identity) | {"permissions": None}, filler(access)
    with browser.new_context(base_url=address) as context:
        tab = context.new_page()
        enter(tab, "ada", START)
        expect(tab.locator("#health")).to_contain_text("ada")
        for renewals in (1, 2):
            tab.goto(START)
            tab.get_by_label("Workflow type", exact=True).fill("Order")
            tab.get_by_label("Task queue", exact=True).fill("nobody")
            key = cookies(context, "everspan-key")["everspan-key"]
            context.add_cookies([key | {"value": "x" * len(key["value"])}])
            tab.get_by_role("button", name="Start").click()
            tab.wait_for_url(re.compile(f"{LIST}/.+"))
            assert (issuer.renewed, issuer.reused) == (renewals, 0)
        assert not cookies(context, "everspan-handover") and not cookies(context, "everspan-begun")
        tab.get_by_role("button", name="Sign out").click()
        expect(tab.get_by_role("link", name=CONTINUE)).to_be_visible()
        assert not issuer.sessions and set(cookies(context, "everspan")) == {"everspan-form"}
        if identity + access < 7_500:
            assert issuer.hint is not None and issuer.hint.count(".") == 2
        else:
            assert issuer.hint is None


def test_a_long_token_is_pasted(issuer: Issuer, address: str, browser: Browser) -> None:
    """A refused one leaves no cookies."""
    with browser.new_context(base_url=address) as context:
        tab = context.new_page()
        tab.goto(LIST)

        def paste(name: str) -> None:
            token = issuer.provider.token("default:read", sub="bob", iss=name, **filler(7_000))
            tab.get_by_label("API key or token").fill(token)
            tab.get_by_role("button", name="Sign in with the key").click()

        paste("https://other.test")
        expect(tab.get_by_role("alert")).to_contain_text("is not in auth.jwt_issuers")
        assert not cookies(context, "everspan-key")
        paste(issuer.address)
        expect(tab.locator("#health")).to_contain_text("bob")


def renew(node: Node, refresh: str) -> requests.Response:
    """What a tab gets whose token has ended."""
    url, sent = f"http://{node.http}{RENEW}?to={LIST}", {"everspan-renewal": refresh}
    return requests.get(url, cookies=sent, allow_redirects=False, timeout=30)


def test_only_its_browser_continues_a_handover(issuer: Issuer, three: Cluster) -> None:
    """The address, which proxies log, gives no tokens."""
    issuer.identity = filler(5_000)
    first = renew(three.nodes[0], issuer.tokens("ada", None)["refresh_token"])
    url = f"http://{three.nodes[1].http}{first.headers['location']}"
    [(name, secret)] = [(n, v) for n, v in first.cookies.items() if "handover" in n]
    assert secret not in url
    for value, status in [("", 403), ("junk", 403), ("0" * 32, 403), (secret, 307)]:
        answer = requests.get(url, cookies={name: value}, allow_redirects=False, timeout=30)
        assert answer.status_code == status
        assert ("everspan-key-1" in answer.cookies) == (value == secret)


def test_tabs_on_several_nodes_use_a_refresh_token_once(issuer: Issuer, three: Cluster) -> None:
    """Also while a node is down. There are sessions enough for each node to own some."""
    sessions = 20

    def renew_everywhere() -> None:
        issuer.renewed = 0
        for _ in range(sessions):
            refresh, tabs = issuer.tokens("ada", None)["refresh_token"], three.running * 2
            with ThreadPoolExecutor(len(tabs)) as pool:
                answers = list(pool.map(renew, tabs, [refresh] * len(tabs)))
            assert issuer.reused == 0
            assert {answer.headers.get("location") for answer in answers} == {LIST}
            [new] = {answer.cookies["everspan-renewal"] for answer in answers}
            assert new in issuer.refreshes
        assert issuer.renewed == sessions

    renew_everywhere()
    three.nodes[0].kill9()
    three.await_leaders()
    renew_everywhere()
    three.start()
