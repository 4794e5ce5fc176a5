"""Who may do what, by tokens, certificates and API keys."""

from __future__ import annotations

import asyncio
import json
import pathlib
import re
import urllib.error
import urllib.request
import uuid
from datetime import timedelta
from typing import Any

import grpc
import pytest
from guarded import ADMIN_KEY, Guarded, metadata, refused, rpcs
from identity import CLAIMS, Provider, Proxy
from temporalio import activity, workflow
from temporalio.api.operatorservice.v1 import service_pb2 as operator_service
from temporalio.api.workflowservice.v1 import service_pb2 as api_service
from temporalio.client import Client
from temporalio.service import RPCError, RPCStatusCode, TLSConfig

from helpers import working
from support.certificates import Authority
from support.harness import ROOT, process
from support.polling import until
from support.rpcs import raises_status

pytestmark = pytest.mark.everspan

# A namespace that is not there: who may call gets as far as to be told so.
GHOST = "ghost"
# Services that have rules of their own, which are below the table.
OPEN = (
    "grpc.health.v1.Health",
    "grpc.reflection.v1.ServerReflection",
    "grpc.reflection.v1alpha.ServerReflection",
)


def documented() -> dict[str, tuple[str, bool]]:
    """The role of each RPC in docs/reference/access.md, and whether it is in one namespace."""
    found = {}
    for line in (ROOT / "docs/reference/access.md").read_text().splitlines():
        cells = [cell.strip() for cell in line.strip("|").split("|")]
        if (
            len(cells) == 3
            and "`" in cells[2]
            and cells[1] in ("", "the namespace", "all namespaces")
        ):
            for name in re.findall(r"`([\w.]+)`", cells[2]):
                found[name] = (cells[0].replace("`", ""), cells[1] == "the namespace")
    return found


# What the holder of a role may call, by the role that is needed.
ENOUGH = {
    "read": {"none", "any", "read or worker", "read"},
    "worker": {"none", "any", "read or worker", "worker"},
    "write": {"none", "any", "read or worker", "read", "worker", "write"},
    "admin": {"none", "any", "read or worker", "read", "worker", "write", "admin"},
}


@pytest.fixture(scope="module")
def bad(guarded: Guarded) -> dict[str, str]:
    """Credentials of somebody who may do everything, if only they were good."""
    provider = guarded.provider
    other = Provider(provider.directory.parent / "other")
    other.rotate()
    revoked = guarded.create_key("admin", "--all-namespaces")
    guarded.run("keys", "revoke", revoked.split("_")[1])
    expired = guarded.create_key("admin", "--all-namespaces", "--expires-in", "1s")
    until(lambda: '"is_expired": true' in guarded.run("keys", "list", "--json"), "it lasts")
    forged = provider.token("system:admin")
    named = {"kid": provider.keys[0].id}
    return {
        "expired token": provider.token("system:admin", exp=1_000_000_000),
        "token to come": provider.token("system:admin", nbf=4_000_000_000),
        "foreign token": other.token("system:admin"),
        "foreign token with our key's name": other.token("system:admin", header=named),
        "changed token": forged[:-20] + ("A" * 20),
        "no token": "junk",
        "revoked key": revoked,
        "expired key": expired,
        "unknown key": "esk_" + "0" * 16 + "_" + "0" * 64,
    }


def test_every_rpc_takes_the_roles_of_the_table_and_nothing_else(
    guarded: Guarded, bad: dict[str, str]
) -> None:
    """All RPCs that the server has, with every role in the RPC's namespace, in another and in all,
    and with bad credentials."""
    table = documented()
    good = {
        (role, scope): guarded.provider.token(f"{scope}:{role}")
        for role in ENOUGH
        for scope in (GHOST, "elsewhere", "system")
    }
    wrong, seen = [], set()
    with grpc.insecure_channel(guarded.server.address) as channel:
        for rpc in rpcs(channel):
            if rpc.service in OPEN:
                continue
            name = rpc.name if rpc.service.startswith("temporal.") else f"Admin.{rpc.name}"
            seen.add(name)
            needs, in_namespace = table[name]
            for what, credentials in bad.items():
                if not refused(channel, rpc, GHOST, credentials):
                    wrong.append(f"{name} takes a {what}")
            if (refused(channel, rpc, GHOST, None) == "") != (needs == "none"):
                wrong.append(f"{name} without credentials")
            for (role, scope), token in good.items():
                holds = scope == "system" or (in_namespace and scope == GHOST)
                may = needs in (ENOUGH[role] if holds else {"none", "any"})
                if (refused(channel, rpc, GHOST, token) == "") != may:
                    wrong.append(f"{name} with {scope}:{role}, where it needs {needs}")
    assert wrong == []
    assert seen == table.keys()


async def test_the_sdk_hears_the_same(guarded: Guarded, bad: dict[str, str]) -> None:
    """Every RPC that the Python SDK has, with good credentials, and with bad ones that a running
    client comes to have."""
    client = await guarded.connect(ADMIN_KEY)
    known = documented()

    async def is_denied(service: Any, method: Any) -> bool:
        call = getattr(service, re.sub(r"(?<!^)(?=[A-Z])", "_", method.name).lower())
        request = method.input_type._concrete_class()
        if "namespace" in method.input_type.fields_by_name:
            request.namespace = GHOST
        try:
            await call(request, timeout=timedelta(seconds=20))
        except RPCError as error:
            return "unauthorized" in str(error)
        return False

    services = (
        (client.workflow_service, api_service.DESCRIPTOR.services_by_name["WorkflowService"]),
        (client.operator_service, operator_service.DESCRIPTOR.services_by_name["OperatorService"]),
    )
    calls = [(s, m) for s, described in services for m in described.methods if m.name in known]
    assert len(calls) > 100
    for what, key in {"good key": ADMIN_KEY, **bad}.items():
        client.api_key = key
        answers = await asyncio.gather(*(is_denied(*call) for call in calls))
        wrong = [
            m.name
            for (_, m), was_denied in zip(calls, answers, strict=True)
            if was_denied != (what in bad)
        ]
        assert wrong == [], what


@activity.defn
async def pay() -> str:
    return "paid"


@workflow.defn
class Payment:
    @workflow.run
    async def run(self) -> str:
        return await workflow.execute_activity(pay, start_to_close_timeout=timedelta(seconds=20))


async def test_clients_and_workers_work_with_their_own_roles(guarded: Guarded) -> None:
    """A worker with an API key that may only work, and a client with a token that may write."""
    key = guarded.create_key("worker", "--namespace", "payments", "--description", "payments' own")
    worker = await guarded.connect(key)
    client = await guarded.connect(guarded.provider.token("payments:write"))
    queue = f"q-{uuid.uuid4().hex}"
    async with working(worker, queue, [Payment], [pay]):
        assert await client.execute_workflow(Payment.run, id=queue, task_queue=queue) == "paid"
    with raises_status(RPCStatusCode.PERMISSION_DENIED) as refused:
        await worker.start_workflow(Payment.run, id=f"{queue}-2", task_queue=queue)
    assert "needs the role write in the namespace payments" in str(refused.value)
    elsewhere = await guarded.connect(guarded.provider.token("payments:write"), "orders")
    with pytest.raises(RPCError, match="in the namespace orders"):
        await elsewhere.start_workflow(Payment.run, id=queue, task_queue=queue)


def get(guarded: Guarded, path: str, credentials: str | None) -> tuple[int, bytes]:
    """An answer of the HTTP port."""
    request = urllib.request.Request(
        f"http://{guarded.server.http}{path}", headers=dict(metadata(credentials))
    )
    try:
        with urllib.request.urlopen(request, timeout=20) as answer:
            return answer.status, answer.read()
    except urllib.error.HTTPError as error:
        return error.code, error.read()


def test_lists_and_pages_show_what_the_caller_may_read(guarded: Guarded) -> None:
    """By HTTP: namespaces, metrics, and health, which is open."""
    provider = guarded.provider

    def names(credentials: str) -> set[str]:
        status, body = get(guarded, "/api/v1/namespaces", credentials)
        assert status == 200, body
        return {n["namespaceInfo"]["name"] for n in json.loads(body).get("namespaces", [])}

    assert names(provider.token("payments:read")) == {"payments"}
    assert names(provider.token()) == set()
    assert names(provider.token("system:read")) >= {"default", "orders", "payments"}
    assert get(guarded, "/api/v1/namespaces", None)[0] == 403
    assert get(guarded, "/metrics", None)[0] == 403
    assert get(guarded, "/metrics", provider.token("payments:admin"))[0] == 403
    assert get(guarded, "/metrics", provider.token("system:read"))[0] == 200
    assert get(guarded, "/readyz", None)[0] == get(guarded, "/healthz", "junk")[0] == 200
    path = "/namespaces/payments/task-queues/q/nexus-services/s/o"
    request = urllib.request.Request(f"http://{guarded.server.http}{path}", data=b"", method="POST")
    with pytest.raises(urllib.error.HTTPError) as error:
        urllib.request.urlopen(request, timeout=20)
    assert error.value.code == 403


def test_operators_need_roles_in_all_namespaces(guarded: Guarded) -> None:
    """The admin service, and that nothing secret is told by anybody."""
    provider = guarded.provider
    key = guarded.create_key("read", "--namespace", "orders", "--description", "dashboard")
    shown = guarded.run("keys", "list")
    assert "dashboard" in shown and key.split("_")[1] in shown and key not in shown
    assert "system:admin" in guarded.run("keys", "list", key=provider.token("orders:admin"), code=1)
    assert "not part of a cluster" in guarded.run(
        "cluster", "nodes", key=provider.token("system:read"), code=1
    )
    assert "no credentials" in guarded.run("cluster", "status", key="", code=1)
    assert "not a role" in guarded.run(
        "keys", "create", "--role", "owner", "--all-namespaces", code=1
    )
    assert "not found" in guarded.run(
        "keys", "create", "--role", "read", "--namespace", "nowhere", code=1
    )
    said = (
        guarded.server.log.read_text()
        + get(guarded, "/metrics", provider.token("system:read"))[1].decode()
    )
    assert ADMIN_KEY not in said and key not in said and "eyJ" not in said


def test_new_keys_of_the_provider_are_found(guarded: Guarded) -> None:
    """A token with a key that the server has not seen has it ask again, and old ones stay good."""
    provider = guarded.provider
    before = provider.token("system:read")
    provider.rotate("ES256")
    after = provider.token("system:read")
    until(lambda: get(guarded, "/api/v1/namespaces", after)[0] == 200, guarded.server.tail)
    assert get(guarded, "/api/v1/namespaces", before)[0] == 200
    # Whoever names keys that nobody has does not have it ask each time.
    asked = provider.asked
    for n in range(20):
        strange = provider.token("system:read", header={"kid": f"none-{n}"})
        assert get(guarded, "/api/v1/namespaces", strange)[0] == 403
    assert provider.asked <= asked + 2


def test_keys_in_files_are_followed_and_those_of_a_silent_provider_kept(
    tmp_path: pathlib.Path,
) -> None:
    """New keys in a file count without a restart. A file that is damaged, and a provider that does
    not answer, take nothing from anybody; the log says so, without the provider's password."""
    silent, filed = Provider(tmp_path / "silent"), Provider(tmp_path / "filed")
    silent.rotate()
    filed.rotate()
    keys = tmp_path / "keys.json"
    keys.write_bytes(filed.key_set())
    address = silent.serve().replace("http://", "http://me:hidden@") + "?key=hidden"
    server = process(tmp_path)
    server.environment = CLAIMS | {
        "EVERSPAN_AUTH_JWT_KEYS": f"{address},{keys}",
        "EVERSPAN_AUTH_JWT_KEYS_REFRESH_MS": "1000",
    }
    server.start()
    guarded = Guarded(server, filed, tmp_path)

    def is_good(provider: Provider) -> bool:
        return get(guarded, "/api/v1/namespaces", provider.token("system:read"))[0] == 200

    def says(source: str) -> bool:
        lines = server.log.read_text().splitlines()
        return any("the JWT signing keys cannot be read" in n and source in n for n in lines)

    try:
        assert is_good(silent) and is_good(filed)
        filed.rotate("ES256")
        keys.write_bytes(filed.key_set())
        until(lambda: is_good(filed), server.tail)
        silent.close()
        keys.write_text("half")
        until(lambda: says("/jwks.json") and says("keys.json"), server.tail)
        assert is_good(silent) and is_good(filed)
        assert "hidden" not in server.log.read_text()
    finally:
        server.stop()


def test_keys_that_have_moved_are_found(tmp_path: pathlib.Path) -> None:
    """Behind a redirect, and compressed, as other servers and tools take them."""
    provider = Provider(tmp_path / "provider")
    provider.rotate()
    server = process(tmp_path)
    server.environment = CLAIMS | {"EVERSPAN_AUTH_JWT_KEYS": provider.serve("moved.json")}
    server.start()
    try:
        token = provider.token("default:read")
        assert get(Guarded(server, provider, tmp_path), "/api/v1/namespaces", token)[0] == 200
    finally:
        server.stop()
        provider.close()


def test_keys_are_reached_through_a_proxy(tmp_path: pathlib.Path) -> None:
    """The one in HTTPS_PROXY. It alone knows where the provider's name leads."""
    authority, provider = Authority(tmp_path / "authority"), Provider(tmp_path / "provider")
    provider.rotate()
    name = "idp.localhost"
    address = provider.serve(shown=authority.issue(name, names=(name,)))
    port = int(address.rsplit(":", 1)[1].split("/")[0])
    proxy = Proxy(port)
    server = process(tmp_path)
    server.environment = CLAIMS | {
        "EVERSPAN_AUTH_JWT_KEYS": f"https://{name}:{port}/jwks.json",
        "HTTPS_PROXY": proxy.address,
        "SSL_CERT_FILE": str(authority.certificate),
    }
    server.start()
    try:
        token = provider.token("default:read")
        assert get(Guarded(server, provider, tmp_path), "/api/v1/namespaces", token)[0] == 200
        assert proxy.asked[0] == f"CONNECT {name}:{port} HTTP/1.1"
    finally:
        server.stop()
        proxy.shutdown()
        proxy.server_close()
        provider.close()


def test_a_new_admin_key_replaces_the_old_one(tmp_path: pathlib.Path) -> None:
    """Within seconds, and the log says so. A file without a key changes nothing."""
    file = tmp_path / "admin.key"
    file.write_text(ADMIN_KEY)
    server = process(tmp_path)
    server.environment = {"EVERSPAN_AUTH_ADMIN_KEY_FILE": str(file)}
    server.start()
    guarded = Guarded(server, Provider(tmp_path), tmp_path)

    def status(key: str) -> int:
        return get(guarded, "/api/v1/namespaces", key)[0]

    try:
        assert status(ADMIN_KEY) == 200
        file.write_text("short")
        said = "the admin key cannot be read: the previous one stays in use"
        until(lambda: said in server.log.read_text(), server.tail)
        assert status(ADMIN_KEY) == 200
        other = ADMIN_KEY[::-1]
        file.write_text(other)
        until(lambda: status(other) == 200, server.tail)
        assert status(ADMIN_KEY) == 403
        assert "the admin key has changed" in server.log.read_text()
    finally:
        server.stop()


async def test_certificates_alone(tmp_path: pathlib.Path) -> None:
    """The subject of a client's certificate says what it may do."""
    authority = Authority(tmp_path / "authority")
    certificate, key = authority.issue("server")
    server = process(tmp_path, arguments=["--namespace", "payments"])
    server.environment = {
        "EVERSPAN_TLS_CERTIFICATE": str(certificate),
        "EVERSPAN_TLS_KEY": str(key),
        "EVERSPAN_TLS_CLIENT_AUTHORITY": str(authority.certificate),
        "EVERSPAN_AUTH_CERTIFICATES": "/O=Acme/OU=ops -> system:admin, CN=till -> payments:write",
    }
    till, ops = authority.issue("till"), authority.issue("/O=Acme/OU=ops/CN=me")
    server.tls = grpc.ssl_channel_credentials(
        authority.certificate.read_bytes(), ops[1].read_bytes(), ops[0].read_bytes()
    )

    async def start(shown: tuple[pathlib.Path, pathlib.Path], namespace: str) -> None:
        config = TLSConfig(
            server_root_ca_cert=authority.certificate.read_bytes(),
            client_cert=shown[0].read_bytes(),
            client_private_key=shown[1].read_bytes(),
        )
        client = await Client.connect(server.address, namespace=namespace, tls=config)
        await client.start_workflow("Any", id=uuid.uuid4().hex, task_queue="nobody")

    with server:
        await start(till, "payments")
        await start(ops, "payments")
        await start(ops, "default")
        for shown, namespace in ((till, "default"), (authority.issue("other"), "payments")):
            with pytest.raises(RPCError, match="needs the role write in the namespace"):
                await start(shown, namespace)


@pytest.mark.parametrize(
    ("setting", "value", "reason"),
    [
        ("AUTH_ADMIN_KEY_FILE", "short", "32 characters or more"),
        ("AUTH_JWT_KEYS", "short", "it is not JSON"),
        ("AUTH_CERTIFICATES", "CN=a -> a:read", "tls.client_authority must specify"),
        ("AUTH_CERTIFICATES", "CN=a -> a:owner", "is not a role"),
        ("TLS_CLIENT_CERTIFICATE_REQUIRED", "false", "they cannot be optional"),
    ],
)
def test_what_cannot_work_is_refused_at_the_start(
    tmp_path: pathlib.Path, setting: str, value: str, reason: str
) -> None:
    """The node ends with the reason."""
    if value == "short":
        (tmp_path / "short").write_text("short")
        value = str(tmp_path / "short")
    server = process(tmp_path)
    server.environment = (CLAIMS if "JWT" in setting else {}) | {f"EVERSPAN_{setting}": value}
    server.spawn()
    assert server.ends() == 1
    assert reason in server.tail()
