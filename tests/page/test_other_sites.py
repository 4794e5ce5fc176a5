"""Another web site cannot use a server through its visitor's browser."""

from __future__ import annotations

import json
import pathlib

import pytest
import requests
from playwright.sync_api import Browser

from support.harness import Process, process
from support.newer_api import Api

API = "/api/v1/namespaces/default/workflows"
START = {"workflowType": {"name": "Order"}, "taskQueue": {"name": "q"}}
SEND = "([url, body]) => fetch(url, {method: 'POST', mode: 'no-cors', body}).then(() => null)"


def test_request_of_another_origin_starts_nothing(browser: Browser, shown: Process) -> None:
    with browser.new_context() as context:
        tab = context.new_page()
        for name, page in [
            ("foreign", shown.http.replace("127.0.0.1", "localhost")),
            ("own", shown.http),
        ]:
            tab.goto(f"http://{page}/healthz")
            tab.evaluate(SEND, [f"http://{shown.http}{API}/{name}", json.dumps(START)])
    assert requests.post(f"http://{shown.http}{API}/curl", json=START, timeout=30).ok
    listed = Api(shown.address).call("ListWorkflowExecutions").executions
    assert {run.execution.workflow_id for run in listed} == {"own", "curl"}


@pytest.mark.parametrize("path", [API, "/ui/default/workflows"])
def test_server_without_authentication_answers_only_to_its_own_names(
    tmp_path: pathlib.Path, path: str
) -> None:
    server = process(tmp_path)
    server.environment = {"EVERSPAN_HTTP_PUBLIC_URL": "https://flows.example.com"}
    own = ["localhost:8080", "temporal:7243", "everspan.shop.svc", "flows.example.com"]
    with server:
        for host in [*own, "news.example"]:
            reply = requests.get(f"http://{server.http}{path}", headers={"host": host}, timeout=30)
            assert reply.status_code == (200 if host in own else 403), host
