"""The image's command and health check, run without a container, with auto-setup's variables."""

from __future__ import annotations

import json
import os
import pathlib
import re
import subprocess
from dataclasses import dataclass

import grpc
import pytest
import requests
from temporalio.api.operatorservice.v1 import ListSearchAttributesRequest
from temporalio.api.workflowservice.v1 import ListNamespacesRequest
from temporalio.client import Client
from temporalio.service import RPCError

from support import harness
from support.certificates import Authority
from support.log_files import complete_lines
from support.newer_api import Api
from support.polling import until

pytestmark = pytest.mark.everspan

DEPLOY = harness.ROOT / "deploy"
SECRET = "hunter2"
FILE = "config/dynamicconfig/development.yaml"
DYNAMIC = f"""\
# In the styles that projects use.
history.persistenceMaxQPS:
  - value: 3000
    constraints: &none {{}}
frontend.enableUpdateWorkflowExecution:
- value: true
history.defaultActivityRetryPolicy:
  - value:
      InitialIntervalInSeconds: 1
      BackoffCoefficient: 2.0
limit.blobSize.error:
  - value: 1024
    constraints:
      namespace: other
  - value: 6291456 # 6MB
    constraints: *none
limit.maxIDLength: [{{value: 255}}]
limit.memoSize.error:
  - value: 1024
some.token:
  - value: "{SECRET}"
some.tag:
  - value: !tag {SECRET}
"""


def instruction(pattern: str) -> list[str]:
    """The words of a CMD in the Dockerfile."""
    found = re.search(pattern + r"CMD (\[.*\])$", (DEPLOY / "Dockerfile").read_text(), re.M)
    assert found
    return json.loads(found[1])


@dataclass
class Container(harness.Process):
    """What the image runs, with a directory in the place of /etc/temporal."""

    config: pathlib.Path = DEPLOY / "container.toml"

    def words(self, pattern: str) -> list[str]:
        paths = {"/etc/everspan/everspan.toml": self.config, "/etc/temporal": self.log.parent}
        return [str(paths.get(word, word)) for word in instruction(pattern)]

    def command(self) -> list[str]:
        return [str(harness.binary()), *self.words("^")]

    def is_healthy(self, without: str | None = None) -> bool:
        """Runs the health check, which lacks the variables that begin with `without`."""
        check = [harness.binary(), *self.words("^ +")[1:]]
        own = {k: v for k, v in self.environment.items() if not (without and k.startswith(without))}
        return subprocess.run(check, env=own, capture_output=True, timeout=60).returncode == 0


def container(directory: pathlib.Path, dynamic: str = "", **variables: str) -> Container:
    address, http = (f"127.0.0.1:{harness.free_port()}" for _ in range(2))
    (directory / FILE).parent.mkdir(parents=True, exist_ok=True)
    (directory / FILE).write_text(dynamic)
    own = {
        "EVERSPAN_NODE_DATA_DIR": str(directory / "data"),
        "EVERSPAN_GRPC_ADDRESS": address,
        "EVERSPAN_HTTP_ADDRESS": http,
        "EVERSPAN_CLUSTER_ADDRESS": f"127.0.0.1:{harness.free_port()}",
        "DYNAMIC_CONFIG_FILE_PATH": FILE,
    }
    return Container(address, http, log=directory / "server.log", environment=own | variables)


async def namespaces(client: Client) -> dict[str, tuple[int, int]]:
    """The hours of retention and the number of custom attributes, by name."""
    all_ = {}
    for one in (await client.workflow_service.list_namespaces(ListNamespacesRequest())).namespaces:
        request = ListSearchAttributesRequest(namespace=one.namespace_info.name)
        custom = (await client.operator_service.list_search_attributes(request)).custom_attributes
        hours = one.config.workflow_execution_retention_ttl.seconds // 3600
        all_[one.namespace_info.name] = (hours, len(custom))
    return all_


async def test_the_variables_of_auto_setup_apply_or_are_named(tmp_path: pathlib.Path) -> None:
    own = container(
        tmp_path,
        DYNAMIC,
        DEFAULT_NAMESPACE="shop",
        DEFAULT_NAMESPACE_RETENTION="7",
        SKIP_ADD_CUSTOM_SEARCH_ATTRIBUTES="false",
        DB="postgres12",
        POSTGRES_PWD=SECRET,
        ES_SEEDS="elasticsearch",
        EVERSPAN_LIMITS_MEMO_BYTES_MAX="4096",
    )
    with own:
        assert own.is_healthy()
        client = await Client.connect(own.address, namespace="shop")
        assert await namespaces(client) == {"shop": (7 * 24, 7)}
        # More than a request may have by default.
        large, memo = "x" * 5_000_000, {"note": "x" * 2000}
        await client.start_workflow("Any", large, id="large", task_queue="nobody", memo=memo)
        with pytest.raises(RPCError, match="[Bb]lob"):
            await client.start_workflow("Any", "x" * 6_400_000, id="larger", task_queue="nobody")
        with pytest.raises(RPCError, match="256/255"):
            await client.start_workflow("Any", id="x" * 256, task_queue="nobody")
    assert not own.is_healthy()
    assert SECRET not in own.log.read_text()
    lines = [json.loads(line) for line in complete_lines(own.log)]
    assert {line["name"]: line["level"] for line in lines if "Temporal" in line["message"]} == {
        "DB": "WARN",
        "POSTGRES_PWD": "WARN",
        "ES_SEEDS": "WARN",
        "history.persistenceMaxQPS": "WARN",
        "limit.memoSize.error": "WARN",
        "limit.blobSize.error": "WARN",
        "history.defaultActivityRetryPolicy": "WARN",
        "some.token": "WARN",
        "some.tag": "WARN",
    }

    # The compose file's environment adds a namespace, and leaves the first as it is.
    compose = (DEPLOY / "docker-compose.single.yml").read_text()
    own = container(tmp_path, **dict(re.findall(r'^ +([A-Z_]+): "?([^"\s]+)"?$', compose, re.M)))
    own.environment["EVERSPAN_NAMESPACES_CREATE"] = "shop,default"
    own.environment["DYNAMIC_CONFIG_FILE_PATH"] = "config/dynamicconfig/docker.yaml"
    with own:
        client = await Client.connect(own.address)
        assert await namespaces(client) == {"shop": (7 * 24, 7), "default": (72, 0)}


def test_the_health_check_with_tls(tmp_path: pathlib.Path) -> None:
    authority = Authority(tmp_path / "authority")
    (certificate, key), shown = authority.issue("server"), authority.issue("tests")
    own = container(
        tmp_path,
        EVERSPAN_TLS_CERTIFICATE=str(certificate),
        EVERSPAN_TLS_KEY=str(key),
        EVERSPAN_TLS_CLIENT_AUTHORITY=str(authority.certificate),
    )
    own.tls = grpc.ssl_channel_credentials(
        authority.certificate.read_bytes(), shown[1].read_bytes(), shown[0].read_bytes()
    )
    with own:
        assert own.is_healthy() and own.is_healthy(without="EVERSPAN_TLS_")
    assert not own.is_healthy()


def test_left_overs_and_a_soft_deletion_do_not_end_the_start(tmp_path: pathlib.Path) -> None:
    own = container(tmp_path, DEFAULT_NAMESPACE="left-over", DYNAMIC_CONFIG_FILE_PATH="gone.yaml")
    own.config = tmp_path / "own.toml"
    own.config.write_text('[namespaces]\ncreate = ["paused", "shop"]\n')
    paused, shop = "paused", "shop"
    with own:
        api = Api(own.address, paused)
        listed = api.call("ListNamespaces").namespaces
        assert {one.namespace_info.name for one in listed} == {paused, shop}
        assert "gone.yaml does not exist" in own.log.read_text()
        api.call("SoftDeleteNamespace")
        own.environment["EVERSPAN_SEARCH_ATTRIBUTES_CREATE"] = "Customer=Keyword"
        limit = "workflow-type=Order by-attribute=Customer places=1"
        own.environment["EVERSPAN_CONCURRENCY_LIMITS_CREATE"] = limit
        own.restart()
        assert "is not applied to a soft-deleted namespace" in own.log.read_text()
        api = Api(own.address, paused)
        assert "Customer" in api.call("ListSearchAttributes", namespace=shop).custom_attributes
        api.call("RestoreNamespace")
        until(lambda: "Customer" in api.call("ListSearchAttributes").custom_attributes, own.tail)


@pytest.mark.parametrize(
    ("dynamic", "variables", "words"),
    [
        ("", {"DYNAMIC_CONFIG_FILE_PATH": "config"}, "DYNAMIC_CONFIG_FILE_PATH: cannot read"),
        ("limit.blobSize.error:\n- value: [1\nb:", {}, "line 3 is not plain YAML"),
        ("a: b: c\n\nlimit.blobSize.error: {", {}, "line 1 is not plain YAML"),
        ("a: 1\nnonsense", {}, "line 2 is not plain YAML"),
        ("limit.blobSize.error:\n- value: 5", {}, "limit.blobSize.error: 5 is not between"),
        ("", {"DEFAULT_NAMESPACE_RETENTION": "soon"}, "DEFAULT_NAMESPACE_RETENTION: "),
        ("limit.blobSize.error: *a", {}, "limit.blobSize.error: line 1 is not plain YAML"),
        ("", {"DEFAULT_NAMESPACE_RETENTION": "10m"}, "RETENTION: the shortest retention is 1h"),
        ("", {"DEFAULT_NAMESPACE_RETENTION": "0"}, "RETENTION: the shortest retention is 1h"),
        ("", {"DEFAULT_NAMESPACE": "a,b"}, "DEFAULT_NAMESPACE: it takes one name"),
        (
            "global:\n  authorization:\n    authorizer: default",
            {"TEMPORAL_SERVER_CONFIG_FILE_PATH": FILE},
            "development.yaml: it protects Temporal",
        ),
        ("", {"TEMPORAL_AUTH_AUTHORIZER": "default"}, "protects Temporal, but not this server"),
        ("", {"TEMPORAL_TLS_FRONTEND_CERT_DATA": SECRET}, "Set tls.certificate"),
    ],
)
def test_mistakes_end_the_start(
    tmp_path: pathlib.Path, dynamic: str, variables: dict[str, str], words: str
) -> None:
    own = container(tmp_path, dynamic, **variables)
    environment = os.environ | own.environment
    done = subprocess.run(
        own.command(), env=environment, capture_output=True, text=True, timeout=60
    )
    assert done.returncode == 1 and words in done.stderr, done.stderr
    assert SECRET not in done.stderr


def test_no_call_and_no_form_deletes_a_protected_namespace(tmp_path: pathlib.Path) -> None:
    dynamic = 'worker.protectedNamespaces:\n  - value: ["later", "default"]\n'
    own = container(tmp_path, dynamic, EVERSPAN_NAMESPACES_CREATE="default,other")
    with own.killed_afterwards():
        api, browser = Api(own.address), requests.Session()
        before = api.call("DescribeNamespace").namespace_info
        reason = "default is protected from deletion"
        for rpc, form in (("SoftDeleteNamespace", "soft-delete"), ("DeleteNamespace", "delete")):
            for fields in ({}, {"namespace": "", "namespace_id": before.id}):
                assert api.refusal(rpc, **fields) == f"FAILED_PRECONDITION: namespace {reason}"
            url = f"http://{own.http}/ui/default/settings/{form}"
            hidden = re.findall('type="hidden" name="(.*?)" value="(.*?)"', browser.get(url).text)
            assert reason in browser.post(url, dict(hidden, sure="default")).text
            api.call(rpc, namespace="other")
        api.refusal("UpdateNamespace", update_info={"state": "NAMESPACE_STATE_DELETED"})
        assert api.call("DescribeNamespace").namespace_info == before


def warnings(own: Container) -> list[dict[str, str]]:
    lines = map(json.loads, complete_lines(own.log))
    return [line for line in lines if line["level"] == "WARN"]


def test_each_variable_of_temporal_applies_or_gets_a_warning(tmp_path: pathlib.Path) -> None:
    listed = pathlib.Path(__file__).with_name("temporal_variables.txt").read_text()
    names = set(re.sub("#.*", "", listed).split())
    # With any other value, those that protect Temporal prevent the start.
    own = container(tmp_path, **dict.fromkeys(names, "false"))
    assert own.http
    applied = {
        "BIND_ON_IP": "127.0.0.1",
        "FRONTEND_GRPC_PORT": own.environment.pop("EVERSPAN_GRPC_ADDRESS").split(":")[1],
        "FRONTEND_HTTP_PORT": own.environment.pop("EVERSPAN_HTTP_ADDRESS").split(":")[1],
        "DYNAMIC_CONFIG_FILE_PATH": FILE,
    }
    own.environment |= applied
    (tmp_path / FILE).write_text("limit.numPendingActivities.error: [{value: 0}]")
    with own:
        assert own.is_healthy()
    assert f'"grpc":"{own.address}","http":"{own.http}"' in own.log.read_text()
    assert {line["name"] for line in warnings(own) if "name" in line} == names - set(applied)


@pytest.mark.parametrize(
    "chosen",
    [{}, {"SKIP_DEFAULT_NAMESPACE_CREATION": "true"}, {"DEFAULT_NAMESPACE_RETENTION": "1"}],
)
def test_a_retention_that_nobody_chose_gets_a_warning(
    tmp_path: pathlib.Path, chosen: dict[str, str]
) -> None:
    with container(tmp_path, **chosen) as own:
        assert ("SKIP_DEFAULT_NAMESPACE_CREATION" in str(warnings(own))) == (not chosen)
