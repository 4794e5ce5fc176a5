"""Rules for all commands. The list comes from the program, so a new command needs an entry here."""

from __future__ import annotations

import functools
import json
import pathlib
import re
import socket
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import grpc
import pytest
import requests

from nodes import cluster
from support.certificates import Authority
from support.harness import Process, binary, free_port, run_everspan
from support.polling import until

pytestmark = pytest.mark.everspan

# Commands in one namespace, with the other flags that they need.
IN_NAMESPACE = {
    "activity complete": "-w w -a a --result 1",
    "activity fail": "-w w -a a",
    "activity pause": "-w w -a a",
    "activity unpause": "-w w -a a",
    "apply": "empty.toml",
    "archive attach": "/nowhere -y",
    "archive give-up": "2026-12-31",
    "archive retention": "1d -y",
    "archive status": "",
    "archive take-over": "",
    "archive undelete": "-w w -y",
    "batch describe": "--job-id j",
    "batch list": "",
    "batch terminate": "--job-id j --reason r",
    "batch update": "--job-id j --rps 1",
    "export": "out",
    "keys create": "--role read",
    "limits clear": "",
    "limits concurrency list": "",
    "limits concurrency override": "--limit 1 --key k --permits 1",
    "limits concurrency remove": "--limit 1",
    "limits concurrency set": "--task-queue q --permits 1",
    "limits concurrency show": "--limit 1",
    "limits set": "--open 1",
    "namespace delete": "",
    "namespace describe": "",
    "namespace export": "",
    "namespace update": "--description d",
    "notify add": "-",
    "notify deliveries": "s",
    "notify list": "",
    "notify remove": "s",
    "notify test": "s",
    "operator search-attribute create": "--name A --type Int",
    "operator search-attribute list": "",
    "pause": "--activity-type A",
    "replay": "--port 0",
    "resume": "--activity-type A",
    "schedule backfill": "-s s --start-time 2026-01-01T00:00:00Z --end-time 2026-01-02T00:00:00Z",
    "schedule create": "-s s --type T -t q",
    "schedule delete": "-s s",
    "schedule describe": "-s s",
    "schedule list": "",
    "schedule toggle": "-s s --pause",
    "schedule trigger": "-s s",
    "schedule update": "-s s --type T -t q",
    "sql": "select*from(workflows)",
    "stats": "",
    "stuck": "",
    "task-queue describe": "-t q",
    "task-queue update": "-t q --retry-lost-activities",
    "worker deployment set-current-version": "--deployment-name d --build-id b -y",
    "workflow cancel": "-w w",
    "workflow count": "",
    "workflow delete": "-w w",
    "workflow describe": "-w w",
    "workflow erase": "-w w -y",
    "workflow execute": "--type T -t q",
    "workflow list": "",
    "workflow pause": "-w w",
    "workflow query": "-w w --name q",
    "workflow reset": "-w w --reason r -t FirstWorkflowTask",
    "workflow result": "-w w",
    "workflow retry": "-w w",
    "workflow show": "-w w",
    "workflow signal": "-w w --name s",
    "workflow signal-with-start": "--type T -t q --signal-name s",
    "workflow stack": "-w w",
    "workflow start": "--type T -t q",
    "workflow terminate": "-w w",
    "workflow unpause": "-w w",
    "workflow update execute": "-w w --name u",
}
# Without the flag, these cover all namespaces, whatever the variable says.
IN_ALL_NAMESPACES = {"cluster restore", "import", "limits list", "top"}
# These register the namespace, or only inherit the flag.
IN_NO_NAMESPACE = {
    "archive abandon",
    "dev",
    "namespace create",
    "operator cluster health",
    "server start-dev",
    "test-server",
}

# Commands that end or delete work, each with flags and the count that it must name. The namespace
# has the open workflows o0 to o2, and the archived c0 and c1.
ALL = "-q TaskQueue='q'"
RESET = "--reason r -t FirstWorkflowTask"
ASKS = {
    "apply": ("shorter.toml", "0 closed runs"),
    "archive retention": ("1d", "0 runs of 2"),
    "namespace delete": ("", "5 runs (3 open)"),
    "namespace update": ("--retention 1h", "0 closed runs"),
    "workflow cancel": (ALL, "3 open workflows"),
    "workflow delete": (ALL, "5 runs"),
    "workflow erase": (ALL, "5 runs"),
    "workflow reset": (f"{ALL} {RESET}", "5 runs"),
    "workflow signal": (f"{ALL} --name s", "3 open workflows"),
    "workflow terminate": (ALL, "3 open workflows"),
}
# These may lose work for good, so they refuse that without --accept-loss.
NEEDS_ACCEPT_LOSS = {
    "archive attach",
    "archive give-up",
    "cluster promote",
    "cluster renew",
    "recover",
}
DESTROYS_NO_WORK = {
    "": "completions config dev export import man pause replay resume server sql stats stuck "
    "test-server top",
    "activity": "complete fail pause unpause",
    "archive": "abandon status take-over undelete",
    "backup": "list new-key reencrypt status take-over verify",
    "batch": "describe list terminate update",
    "cluster": "add-node allow-anonymous backup drain drill merge nodes rebalance remove-node "
    "restore set-nodes shards split "
    "status switch-over thaw transfer-leader unshipped verify",
    "keys": "create list revoke",
    "limits": "clear list set",
    "limits concurrency": "list override remove set show",
    "namespace": "create describe export list",
    "notify": "add deliveries list remove test",
    "operator cluster": "health",
    "operator search-attribute": "create list",
    "schedule": "backfill create delete describe list toggle trigger update",
    "server": "start-dev",
    "task-queue": "describe update",
    "worker deployment": "set-current-version",
    "workflow": "count describe execute list pause query result retry show signal-with-start stack "
    "start unpause",
    "workflow update": "execute",
}

# Every command has the shared flags, except these.
NO_RESULT = {
    "completions",
    "config",
    "dev",
    "man",
    "recover",
    "server",
    "server start-dev",
    "test-server",
}
NO_CONNECTION = NO_RESULT | {"backup list", "backup new-key", "backup reencrypt", "backup verify"}
CONNECTION_FLAGS = (
    "--address --api-key --tls --tls-ca-path --tls-cert-path --tls-key-path --tls-server-name "
    "--grpc-meta --command-timeout --client-connect-timeout --profile"
)
# One command of each group that calls a server.
CALLS = [
    "activity fail -w w -a a",
    "apply empty.toml --dry-run",
    "archive status",
    "backup status",
    "batch list",
    "cluster shards",
    "export exported",
    "import closed.json -n imported",
    "keys list",
    "limits concurrency list",
    "namespace list",
    "notify list",
    "operator cluster health",
    "pause --activity-type A",
    "replay --port 0 -q WorkflowId='none' --allow-empty",
    "resume --activity-type A",
    "schedule list",
    "sql select(status)from(workflows)",
    "stats",
    "stuck -n imported",
    "task-queue describe -t q",
    "top",
    "worker deployment set-current-version --deployment-name d --build-id b -y",
    "workflow list",
]


@functools.cache
def commands(parent: str = "") -> dict[str, str]:
    """The help of each command that does something itself."""
    text = subprocess.check_output([binary(), *parent.split(), "-h"], text=True, env={})
    listed = "".join(re.findall(r"^(?:C|\w+ c)ommands:\n((?:.+\n)+)", text, re.MULTILINE))
    others = re.findall(r"[\w-]+", text.partition("\nOther commands:")[2].partition("\n")[0])
    usage = text.partition("Usage:")[2].splitlines()[0]
    found = {} if "<COMMAND>" in usage else {parent: text}
    for name in set(re.findall(r"^  (\S+)", listed, re.MULTILINE) + others) - {"help"}:
        found |= commands(f"{parent} {name}".strip())
    return found


def having(flag: str) -> set[str]:
    line = re.compile(rf"^ +(-\w, )?{flag}[\s\[]", re.MULTILINE)
    return {name for name, text in commands().items() if line.search(text)}


def run(node: Process, line: str, variable: str = "shop") -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [binary(), *line.split()],
        env={"TEMPORAL_ADDRESS": node.address, "TEMPORAL_NAMESPACE": variable},
        cwd=node.log.parent,
        input="",
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )


def start(node: Process, id: str, namespace: str) -> None:
    run(node, f"workflow start --type T -t q -w {id}", namespace).check_returncode()


def state(node: Process) -> tuple[int, int, int, int]:
    """Of the namespace shop: runs, batch jobs, archived runs, and the archive's retention."""
    archive = json.loads(run(node, "archive status -n shop --json").stdout)
    runs = json.loads(run(node, "workflow list --json").stdout)
    jobs = requests.get(f"http://{node.http}/api/v1/namespaces/shop/batch-operations", timeout=30)
    jobs.raise_for_status()
    archived = (archive["contents"] or {}).get("runs", 0)
    return len(runs), len(jobs.json().get("operationInfo", [])), archived, archive["retention_days"]


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Process]:
    [node] = cluster(tmp_path_factory.mktemp("node"), 1).nodes
    node.environment = {
        "EVERSPAN_ARCHIVE_STORES": str(tmp_path_factory.mktemp("archive")),
        "EVERSPAN_ARCHIVE_INTERVAL_MS": "200",
        "EVERSPAN_CLUSTER_NAME": "east",
    }
    with node.killed_afterwards():
        shop = {"namespace": "shop", "workflowExecutionRetentionPeriod": "86400s"}
        shop |= {f"{p}ArchivalState": "ARCHIVAL_STATE_ENABLED" for p in ("history", "visibility")}
        url = f"http://{node.http}/api/v1/namespaces"
        requests.post(url, json=shop, timeout=30).raise_for_status()
        for id in ("o0", "o1", "o2", "c0", "c1"):
            start(node, id, "shop")
        for id in ("c0", "c1"):
            run(node, f"workflow terminate -w {id}").check_returncode()
        until(lambda: state(node) == (5, 0, 2, 0), lambda: str(state(node)))
        run(node, "export closed.json -w c0").check_returncode()
        run(node, "namespace create imported").check_returncode()
        (node.log.parent / "empty.toml").write_text("")
        (node.log.parent / "shorter.toml").write_text('retention = "1h"')
        yield node


def test_every_command_is_classified() -> None:
    safe = [f"{p} {name}".strip() for p, own in DESTROYS_NO_WORK.items() for name in own.split()]
    assert sorted(commands()) == sorted([*ASKS, *NEEDS_ACCEPT_LOSS, *safe])
    assert having("--accept-loss") == NEEDS_ACCEPT_LOSS
    assert having("--namespace") == IN_NAMESPACE.keys() | IN_ALL_NAMESPACES | IN_NO_NAMESPACE


@pytest.mark.parametrize("command", IN_NAMESPACE)
def test_the_flag_or_else_the_variable_names_the_namespace(node: Process, command: str) -> None:
    for flag, name in (("", "of-variable"), ("-n of-flag", "of-flag")):
        done = run(node, f"{command} {IN_NAMESPACE[command]} {flag}", "of-variable")
        assert done.returncode == 1 and name in done.stderr, done.stderr


@pytest.mark.parametrize("command", sorted(IN_NAMESPACE.keys() | IN_ALL_NAMESPACES))
def test_an_empty_flag_is_refused(node: Process, command: str) -> None:
    done = run(node, f"{command} {IN_NAMESPACE.get(command, '')} --namespace=")
    assert done.returncode == 2 and "it is empty" in done.stderr, done.stderr


@pytest.mark.parametrize("command", ["keys create", "limits clear", "limits set"])
def test_keys_and_quotas_have_no_default_namespace(node: Process, command: str) -> None:
    done = run(node, f"{command} {IN_NAMESPACE[command]}", "")
    assert done.returncode == 2 and "--namespace" in done.stderr


def test_no_key_is_created_unseen(node: Process) -> None:
    done = run(node, "keys create --role read --all-namespaces -o none")
    assert done.returncode == 1 and "shown only once" in done.stderr


def test_the_variable_narrows_no_command_on_all_namespaces(node: Process) -> None:
    run(node, "limits set -n default --open 1000").check_returncode()
    listed = run(node, "limits list")
    assert "1000" in listed.stdout and "covers all namespaces" in listed.stderr
    run(node, "keys create --role read --all-namespaces").check_returncode()
    assert "(all)" in run(node, "keys list").stdout
    moved = run(node, f"import --from {node.address} --to {node.address}")
    assert moved.returncode == 1 and "migrates all namespaces" in moved.stderr


@pytest.mark.parametrize("command", ASKS)
def test_a_destructive_command_names_cluster_namespace_and_count(node: Process, command) -> None:
    flags, count = ASKS[command]
    done = run(node, f"{command} {flags}")
    [question] = [line for line in done.stderr.splitlines() if "y/N" in line]
    assert f" {count}" in question
    assert f"the namespace shop of the cluster east at {node.address}?" in question
    assert done.returncode == 1 and state(node) == (5, 0, 2, 0)


def test_a_promotion_counts_the_open_workflows_of_all_namespaces(node: Process) -> None:
    start(node, "elsewhere", "default")
    listed = run(node, "workflow list --json -q ExecutionStatus='Running'", "default")
    count = 3 + len(json.loads(listed.stdout))
    assert (
        f"with {count} open workflows, in the cluster east" in run(node, "cluster promote").stderr
    )


@pytest.mark.parametrize("verb", ["cancel", "delete", "reset", "terminate"])
@pytest.mark.parametrize("target", ["-w {}", "-y -q WorkflowId='{}'"])
def test_it_names_them_without_a_question_too(node: Process, verb: str, target: str) -> None:
    id = verb + target[:2]
    start(node, id, "default")
    run(node, f"workflow signal -w {id} --name s", "").check_returncode()
    until(lambda: id in run(node, "workflow list", "").stdout, lambda: id)
    done = run(node, f"workflow {verb} {target.format(id)} {RESET if verb == 'reset' else ''}", "")
    line = rf"{verb.title()} 1 .* in the namespace default of the cluster .*at {node.address}\n"
    assert done.returncode == 0 and re.search(line, done.stderr), done.stderr


def test_every_command_has_the_shared_flags() -> None:
    connecting = commands().keys() - NO_CONNECTION
    assert {line.split()[0] for line in CALLS} == {name.split()[0] for name in connecting}
    for flag in CONNECTION_FLAGS.split():
        assert not connecting - having(flag), flag
    for flag in ("--json", "-o, --output"):
        assert not commands().keys() - NO_RESULT - having(flag), flag


# As in Temporal's CLI, `worker` prints no JSON. `replay` and `activity` need a worker.
@pytest.mark.parametrize(
    "line", [c for c in CALLS if not c.startswith(("worker", "replay", "activity"))]
)
def test_the_output_formats_agree(node: Process, line: str) -> None:
    def fields(result: list[dict[str, object]] | dict[str, object]) -> list[set[str]]:
        return [set(item) for item in (result if isinstance(result, list) else [result])]

    def again(words: str) -> subprocess.CompletedProcess[str]:
        if line.startswith("resume"):
            run(node, line.replace("resume", "pause")).check_returncode()
        return run(node, words)

    first, silent = again(f"{line} --json"), again(f"{line} -o none")
    assert first.stdout, first.stderr
    expected = fields(json.loads(first.stdout))
    assert fields(json.loads(again(f"-o json {line}").stdout)) == expected
    rows = again(f"{line} -o jsonl").stdout.splitlines()
    assert fields([json.loads(row) for row in rows]) == expected
    assert (silent.stdout, silent.returncode) == ("", first.returncode)


@pytest.mark.parametrize("line", CALLS)
def test_the_http_port_is_named_as_the_mistake(node: Process, line: str) -> None:
    done = run(node, f"{line} --address {node.http}")
    assert done.returncode == 1 and "is an HTTP port" in done.stderr, done.stderr
    assert "--tls" not in done.stderr


@pytest.mark.parametrize("line", CALLS)
def test_timeouts_end_the_wait_for_a_silent_server(node: Process, line: str) -> None:
    tls = f"--tls-ca-path {Authority(node.log.parent / line.split()[0]).certificate}"
    with socket.create_server(("127.0.0.1", 0)) as silent:
        for flag, what in (("command", "command"), ("client-connect", "connection")):
            address = f"127.0.0.1:{silent.getsockname()[1]}"
            done = run(node, f"{line} --address {address} {tls} --{flag}-timeout 20ms")
            assert done.returncode == 1 and f"{what} took longer than 20ms" in done.stderr


def test_the_timeout_ends_an_endless_statement(node: Process) -> None:
    endless = "with recursive n(i) as (select 1 union all select i from n) select count(*) from n"
    done = run_everspan("sql", endless, "--address", node.address, "--command-timeout", "50ms")
    assert done.returncode == 1 and "took longer than 50ms" in done.stderr


class HeaderRecorder(grpc.GenericRpcHandler):
    """A server that implements no method."""

    def __init__(self) -> None:
        self.address = f"127.0.0.1:{free_port()}"
        self.headers: dict[str, str] = {}

    def service(self, details: grpc.HandlerCallDetails) -> None:
        self.headers.update(details.invocation_metadata)


@pytest.fixture
def recorder() -> Iterator[HeaderRecorder]:
    recorder = HeaderRecorder()
    with ThreadPoolExecutor(1) as threads:
        server = grpc.server(threads, handlers=[recorder])
        server.add_insecure_port(recorder.address)
        server.start()
        yield recorder
        server.stop(0).wait()


@pytest.mark.parametrize("line", CALLS)
def test_headers_reach_the_server(node: Process, recorder: HeaderRecorder, line: str) -> None:
    run(node, f"--address {recorder.address} {line} --grpc-meta a=b --api-key k --tls=false")
    assert (recorder.headers["a"], recorder.headers["authorization"]) == ("b", "Bearer k")


@pytest.mark.parametrize("line", CALLS)
def test_the_variables_select_the_profile(
    node: Process, recorder: HeaderRecorder, line: str, tmp_path: pathlib.Path
) -> None:
    file = tmp_path / "temporal.toml"
    file.write_text(
        f'[profile.default]\naddress = "{node.address}"\n'
        f'[profile.production]\naddress = "{recorder.address}"\nnamespace = "shop"\n'
        'grpc_meta = { a = "b" }\n'
    )
    variables = {"TEMPORAL_CONFIG_FILE": str(file), "TEMPORAL_PROFILE": "production"}
    done = run_everspan(*line.split(), environment=variables, cwd=node.log.parent, input="")
    assert done.returncode != 0 and recorder.headers.get("a") == "b", done.stderr


def test_an_import_with_two_servers_ignores_the_variables(
    node: Process, recorder: HeaderRecorder
) -> None:
    """They may hold the credentials of either server."""
    address, file = recorder.address, node.log.parent / "closed.json"
    variables = {
        "TEMPORAL_ADDRESS": address,
        "TEMPORAL_TLS": "false",
        "TEMPORAL_API_KEY": "k",
        "TEMPORAL_GRPC_META_A": "b",
    }
    for words, are_sent in (
        ((file,), True),
        ((file, "--to", address), False),
        (("--from", address, "--address", address, "-n", "shop"), False),
    ):
        recorder.headers.clear()
        run_everspan("import", *words, environment=variables)
        assert "temporal-namespace" in recorder.headers
        assert {name in recorder.headers for name in ("a", "authorization")} == {are_sent}
    assert "--to needs an address" in run(node, f"import --from {address} -n shop").stderr
    assert "only one" in run(node, f"import {file} --to {address} --address {address}").stderr
