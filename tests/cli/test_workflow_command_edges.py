"""`everspan workflow` with terminals, pipes, bad input, lost replies, and what it lacks."""

from __future__ import annotations

import contextlib
import fcntl
import json
import os
import pathlib
import re
import struct
import subprocess
import termios
import unicodedata
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import Any, Iterator

import grpc
import pytest

from support.harness import Process, binary, free_port
from support.polling import until

pytestmark = pytest.mark.everspan


@dataclass
class Shell:
    """Runs `everspan`, which finds its server in the environment."""

    environment: dict[str, str]

    def spawn(self, *words: str, env: dict[str, str] | None = None, **more: Any) -> Any:
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
        environment = self.environment | (env or {})
        return subprocess.Popen([binary(), *words], env=environment, text=True, **pipes | more)

    def run(self, *words: str, code: int = 0, typed: str = "", **more: Any) -> tuple[str, str]:
        with self.spawn(*words, **more) as child:
            try:
                out, err = child.communicate(typed, timeout=60)
            finally:
                child.kill()
        assert child.returncode == code, (words, out, err)
        return out, err

    def json(self, *words: str, **more: Any) -> Any:
        return json.loads(self.run("workflow", *words, "--json", **more)[0])

    def start(self, id: str, queue: str, *more: str) -> str:
        return self.json("start", "--type", "T", "-t", queue, "-w", id, *more)["runId"]

    def await_listed(self, query: str, count: int) -> None:
        until(lambda: len(self.json("list", "-q", query)) == count, lambda: query)


@pytest.fixture
def shell(server, tmp_path: pathlib.Path) -> Shell:
    return Shell({"TEMPORAL_ADDRESS": server.address, "HOME": str(tmp_path), "USER": "ann"})


def on_terminal(shell: Shell, columns: int, *words: str) -> list[str]:
    ours, its = os.openpty()
    fcntl.ioctl(its, termios.TIOCSWINSZ, struct.pack("HHHH", 24, columns, 0, 0))
    shown = b""
    with shell.spawn(*words, stdout=its) as child:
        os.close(its)
        # Linux reports the end of a terminal as an error.
        with contextlib.suppress(OSError):
            while more := os.read(ours, 4096):
                shown += more
    os.close(ours)
    assert child.returncode == 0
    return shown.decode().splitlines()


def width(line: str) -> int:
    return sum(2 if unicodedata.east_asian_width(c) in "WF" else 1 for c in line)


def test_tables_fit_the_terminal(shell: Shell, name: str) -> None:
    ids = [f"{name}-{'注文' * 40}-17", f"{name}-{'x' * 300}-18"]
    for id in ids:
        shell.start(id, name, "-i", json.dumps("y" * 500))
    query = f"TaskQueue = '{name}'"
    shell.await_listed(query, 2)
    for columns in (40, 80, 133):
        listed = on_terminal(shell, columns, "workflow", "list", "-q", query)
        shown = on_terminal(shell, columns, "workflow", "show", "-w", ids[0])
        for lines in (listed, shown):
            assert len(lines) == 3 and columns - 8 <= max(map(width, lines)) <= columns, lines
        assert "-18  " in listed[1] and "-17  " in listed[2] and "…" in listed[1], listed
        assert "WorkflowTaskScheduled" in shown[2] and ("TIME" in shown[0]) == (columns > 40), shown
    piped, _ = shell.run("workflow", "list", "-q", query)
    assert all(id in piped for id in ids)
    least, _ = shell.run("workflow", "list", "-q", query, env={"COLUMNS": "1"})
    assert least and all(line.strip() for line in least.splitlines()), least
    narrow, _ = shell.run("workflow", "list", "-q", query, env={"COLUMNS": "50"})
    assert max(map(width, narrow.splitlines())) == 50


def test_users_text_stays_text(shell: Shell, name: str) -> None:
    odd = "a\x1b[2J\x9b\x07\r\u202eb"
    id, value = name + odd, json.dumps(odd, ensure_ascii=False)
    start = ("start", "--type", odd, "-t", name, "-w", id, "-i", value, "--static-summary", odd)
    printed = [*shell.run("workflow", *start, "--memo", f"{odd}={value}")]
    printed += shell.run("workflow", *start)
    printed += shell.run("workflow", *start, "--fail-existing", code=1)
    printed += shell.run("workflow", "signal", "-w", id, "--name", odd)
    printed += shell.run("workflow", "terminate", "-w", id, "--reason", odd)
    printed += shell.run("workflow", "result", "-w", id, code=1)
    query = f"TaskQueue = '{name}'"
    shell.await_listed(query, 1)
    views = [("describe",), ("describe", "--raw"), ("show",), ("show", "--detailed")]
    for words in [("list", "-q", query), *((*view, "-w", id) for view in views)]:
        text = shell.run("workflow", *words)[0]
        assert r"a\u{1b}[2J\u{9b}\u{7}\r\u{202e}b" in text, text
        printed += [text, shell.run("workflow", *words, "--json")[0]]
    for text in printed:
        assert not set(text) & set("\x1b\x9b\x07\u202e"), text
    assert shell.json("list", "-q", query)[0]["memo"]["fields"] == {odd: odd}


def test_payloads_keep_their_content(shell: Shell, name: str, tmp_path: pathlib.Path) -> None:
    number = "123456789012345678901234567890"
    (tmp_path / "windows.json").write_text(f'{{\r\n"n": {number}}}', encoding="utf-16")
    shell.start(name, name, "--input-file", str(tmp_path / "windows.json"), "--memo", f"n={number}")
    signal = ("workflow", "signal", "-w", name, "--name", "s")
    shell.run(*signal, "-i", "AP8=", "--input-base64", "--input-meta", "encoding=binary/plain")
    shell.run(*signal, "--input-file", "/dev/stdin", typed="[1, 2]")
    text, _ = shell.run("workflow", "show", "-w", name)
    for expected in (f'T({{"n":{number}}})', "s((binary/plain, 2 bytes, base64) AP8=)", "s([1,2])"):
        assert expected in text, text
    assert number in shell.run("workflow", "show", "-w", name, "--detailed")[0]
    info = shell.json("describe", "-w", name)["workflowExecutionInfo"]
    assert info["memo"]["fields"] == {"n": int(number)}


def test_mistakes_are_named(shell: Shell, name: str, tmp_path: pathlib.Path) -> None:
    start = ("start", "--type", "T", "-t", name, "-w", name)
    reset = ("reset", "--reason", "r")
    for code, expected, words in [
        (1, "input 2 is not valid JSON", (*start, "-i", "1", "-i", "word")),
        (1, "not valid base64", (*start, "-i", "!", "--input-base64")),
        (1, "cannot read", (*start, "--input-file", str(tmp_path / "none"))),
        (1, "more values for k", (*start, "-i", "1", "--input-meta", "k=1", "--input-meta", "k=2")),
        (1, "nowhere", (*start, "-n", "nowhere")),
        (1, "header a b", (*start, "--grpc-meta", "a b=c")),
        (2, "--input-file", (*start, "-i", "1", "--input-file", "f")),
        (2, "not valid JSON", (*start, "--memo", "a=b")),
        (2, "KEY=VALUE", (*start, "--search-attribute", "a")),
        (2, "is not a duration", (*start, "--run-timeout", "soon")),
        (2, "--workflow-id", ("start", "--type", "T", "-t", name, "--request-id", "r")),
        (2, "--workflow-id", ("terminate",)),
        (2, "it is empty", ("terminate", "-q", " ", "-y")),
        (2, "it is empty", ("terminate", "-w", "")),
        (2, "it is empty", ("terminate", "-w", name, "-r", "")),
        (2, "it is empty", ("terminate", "-w", name, "-n", "")),
        (2, "it is empty", ("describe", "-w", name, "-r", "")),
        (2, "--query", ("terminate", "-w", name, "-q", "a = 1")),
        (2, "--run-id", ("cancel", "-q", "a = 1", "-r", "r")),
        (2, "--request-id", ("cancel", "-q", "a = 1", "--request-id", "r")),
        (2, "--rps", ("cancel", "-w", name, "--rps", "1")),
        (2, "--reason", ("signal", "-w", name, "--name", "s", "--reason", "r")),
        (2, "--reason", ("reset", "-w", name, "-e", "4")),
        (2, "--event-id", (*reset, "-w", name)),
        (2, "--build-id", (*reset, "-w", name, "-t", "BuildId")),
        (2, "--workflow-id", (*reset, "-q", "a = 1", "-t", "LastContinuedAsNew")),
        (2, "--follow", ("show", "-w", name, "--reverse", "-f")),
        (1, "nothing responds", ("list", "--address", f"127.0.0.1:{free_port()}")),
        (1, "not found", ("describe", "-w", name)),
    ]:
        out, err = shell.run("workflow", *words, code=code)
        assert out == "" and expected in err, (words, err)


def test_flags_may_come_first_and_from_variables(shell: Shell, name: str) -> None:
    shell.start(name, name)
    nowhere = {"TEMPORAL_NAMESPACE": "nowhere"}
    describe = ("workflow", "describe", "-w", name)
    assert "nowhere" in shell.run(*describe, env=nowhere, code=1)[1]
    assert json.loads(shell.run("-n", "default", "-o", "json", *describe, env=nowhere)[0])
    assert name in shell.run(*describe, env={"TEMPORAL_NAMESPACE": ""})[0]
    iso, _ = shell.run(*describe, "--time-format", "iso")
    assert re.search(r"Started +\d{4}-\d\d-\d\dT\d\d:\d\d:\d\dZ\n", iso), iso
    _, err = shell.run("workflow", "result", "-w", name, "--command-timeout", "200ms", code=1)
    assert "took longer than 200ms" in err


def test_update_that_times_out_says_that_it_can_still_take_effect(shell: Shell, name: str) -> None:
    shell.start(name, name)
    update = ("workflow", "update", "execute", "-w", name, "--name", "decide")
    _, err = shell.run(*update, "--command-timeout", "200ms", code=1)
    assert "took longer than 200ms" in err and "can still take effect" in err


def test_a_batch_job_waits_for_consent(shell: Shell, name: str) -> None:
    for n in range(3):
        shell.start(f"{name}-{n}", name)
    shell.run("workflow", "terminate", "-w", f"{name}-0")
    query = f"TaskQueue = '{name}'"
    running = f"{query} AND ExecutionStatus = 'Running'"
    shell.await_listed(running, 2)
    terminate = ("workflow", "terminate", "-q", query)
    for typed in ("", "n\n", "yes please\n"):
        out, err = shell.run(*terminate, typed=typed, code=1)
        assert out == "" and "Terminate 2 open workflows in the namespace default of" in err
    assert "--yes" in shell.run(*terminate, "--json", typed="y\n", code=1)[1]
    assert len(shell.json("list", "-q", running)) == 2
    assert "Started batch job" in shell.run(*terminate, typed="Y\n")[0]
    shell.await_listed(running, 0)


def test_a_command_without_effect_warns(shell: Shell, name: str) -> None:
    shell.start(name, name)
    other = ("start", "--type", "Other", "-t", "other", "-w", name)
    found = shell.json(*other)
    assert (found["type"], found["taskQueue"]) == ("T", name)
    strict = ("--id-conflict-policy", "UseExisting", "--fail-existing")
    out, err = shell.run("workflow", *other, *strict, code=1)
    assert out == "" and "nothing was started" in err
    reset = ("workflow", "reset", "-w", name, "--reason", "r", "-t", "LastWorkflowTask")
    assert "no worker has started one" in shell.run(*reset, code=1)[1]
    assert "cannot reset to event 1;" in shell.run(*reset[:-2], "-e", "1", code=1)[1]
    shell.run("workflow", "terminate", "-w", name)
    out, err = shell.run("workflow", "cancel", "-w", name)
    assert out == "" and "nothing was canceled" in err and "Terminated" in err


def test_a_repeated_reset_reports_the_first(shell: Shell, name: str) -> None:
    first = shell.start(name, name)
    shell.run("workflow", "signal", "-w", name, "--name", "s")
    reset = ("workflow", "reset", "-w", name, "--reason", "r", "-t", "FirstWorkflowTask")
    out, err = shell.run(*reset, "--request-id", "x")
    assert "warning" not in err and re.search(f"Terminated run +{first}\n", out), out
    second = out.split()[-1]
    for request_id in ("y", "z"):
        out, err = shell.run(*reset, "--request-id", "x")
        assert "nothing was reset" in err and "Reset to" not in out and out.split()[-1] == second
        assert "Reset to" in shell.run(*reset, "--request-id", request_id)[0]
    out, _ = shell.run("workflow", "result", "-w", name, "-r", first, code=1)
    assert "a new run replaced this one" in out


def test_a_closed_pipe_is_no_error_but_a_full_disk_is(shell: Shell, name: str) -> None:
    shell.start(name, name)
    reader, writer = os.pipe()
    os.close(reader)
    for more in ((), ("--json",)):
        assert shell.run("workflow", "show", "-w", name, "-f", *more, stdout=writer)[1] == ""
    execute = ("workflow", "execute", "--type", "T", "-t", name, "--run-timeout", "1s")
    assert "TIMEOUT" in shell.run(*execute, stdout=writer, code=1)[1]
    os.close(writer)
    if os.path.exists("/dev/full"):
        with open("/dev/full", "w") as full:
            _, err = shell.run("workflow", "show", "-w", name, stdout=full, code=1)
        assert "cannot write the output" in err


@contextlib.contextmanager
def losing_replies(address: str, headers: dict[str, str]) -> Iterator[str]:
    """A proxy that passes each call on, and loses the first reply to each request."""
    seen = set()

    class Proxy(grpc.GenericRpcHandler):
        def service(self, details: Any) -> Any:
            def forward(request: bytes, context: Any) -> bytes:
                headers.update(details.invocation_metadata)
                try:
                    reply = channel.unary_unary(details.method)(request, timeout=30)
                except grpc.RpcError as error:
                    context.abort(error.code(), error.details())
                if (details.method, request) not in seen:
                    seen.add((details.method, request))
                    context.abort(grpc.StatusCode.UNAVAILABLE, "the reply is lost")
                return reply

            return grpc.unary_unary_rpc_method_handler(forward)

    own = f"127.0.0.1:{free_port()}"
    with grpc.insecure_channel(address) as channel, ThreadPoolExecutor(2) as threads:
        proxy = grpc.server(threads, handlers=[Proxy()])
        proxy.add_insecure_port(own)
        proxy.start()
        try:
            yield own
        finally:
            proxy.stop(0).wait()


def signals(shell: Shell, name: str) -> int:
    return shell.run("workflow", "show", "-w", name)[0].count("WorkflowExecutionSignaled")


def test_a_lost_reply_has_no_second_effect(shell: Shell, server, name: str) -> None:
    query, headers = f"TaskQueue = '{name}'", {}
    with losing_replies(server.address, headers) as proxy:
        lossy = Shell(
            shell.environment | {"TEMPORAL_ADDRESS": proxy, "TEMPORAL_GRPC_META_X_A": "1"}
        )
        lossy.start(name, name, "--fail-existing", "--grpc-meta", "x-b=2")
        lossy.run("workflow", "signal", "-w", name, "--name", "s")
        assert signals(shell, name) == 1
        shell.await_listed(query, 1)
        lossy.run("workflow", "signal", "-q", query, "--name", "s", "-y")
        until(lambda: signals(shell, name) == 2, "the batch job signals")
        lossy.run("workflow", "reset", "-w", name, "--reason", "r", "-t", "FirstWorkflowTask")
        lossy.run("workflow", "cancel", "-w", name)
        lossy.run("workflow", "terminate", "-w", name)
    shell.await_listed(f"{query} AND ExecutionStatus = 'Terminated'", 2)
    assert len(shell.json("list", "-q", query)) == 2 and signals(shell, name) == 2
    assert (headers["x-a"], headers["x-b"], headers["temporal-namespace"]) == ("1", "2", "default")


def test_a_request_id_makes_a_command_idempotent(shell: Shell, name: str) -> None:
    start = ("--id-conflict-policy", "TerminateExisting", "--request-id", "start")
    assert shell.start(name, name, *start) == shell.start(name, name, *start)
    for _ in range(2):
        shell.run("workflow", "signal", "-w", name, "--name", "s", "--request-id", "signal")
    assert signals(shell, name) == 1
    reset = ("reset", "-w", name, "--reason", "r", "-t", "FirstWorkflowTask", "--request-id", "x")
    assert shell.json(*reset) == shell.json(*reset)


def test_following_outlives_a_restart(durable_server: Process, tmp_path: pathlib.Path) -> None:
    shell = Shell({"TEMPORAL_ADDRESS": durable_server.address, "HOME": str(tmp_path)})
    shell.start("w", "q")
    with shell.spawn("workflow", "show", "-w", "w", "-f", "--command-timeout", "60s") as child:
        head = [child.stdout.readline() for _ in range(3)]
        durable_server.restart()
        shell.run("workflow", "terminate", "-w", "w", "--reason", "enough")
        lines = head + child.stdout.readlines()
        assert child.wait() == 0, child.stderr.read()
    assert [line.split()[0] for line in lines[:4]] == ["ID", "1", "2", "3"], lines
    assert "enough" in lines[3]


def help_of(temporal: pathlib.Path, *words: str) -> str:
    done = subprocess.run([temporal, *words, "--help"], capture_output=True, text=True, check=True)
    return done.stdout.split("\nUsage:\n")[-1]


def test_all_of_temporal_is_there_or_is_named(shell: Shell, temporal: pathlib.Path) -> None:
    """Walks the help of `temporal`, so a new command or flag of it fails here."""
    named = "Use the `temporal` command"
    paths, checked, inherited = [()], set(), help_of(temporal, "workflow")
    while paths:
        path = paths.pop()
        theirs, (ours, _) = help_of(temporal, *path), shell.run(*path, "--help")
        commands = re.search(r"Available Commands:\n(.*?)\n\n", theirs, re.DOTALL)
        for command in re.findall(r"^  (\S+)", commands[1] if commands else "", re.MULTILINE):
            if command in ("help", "completion", "server"):
                continue
            listed = rf"^  {command} |^Other commands:.* {command},| {command}` is an alias"
            if re.search(listed, ours, re.MULTILINE):
                paths.append((*path, command))
            else:
                assert named in shell.run(*path, command, code=2)[1], (path, command)
        if len(path) < 2 or (commands and path != ("workflow", "reset")):
            continue
        # The flags that all commands inherit are checked once for each kind of group.
        inherits = path in (("workflow", "list"), ("schedule", "list"))
        theirs = theirs + inherited if inherits else theirs.split("Global Flags:")[0]
        for short, flag in re.findall(r"^ {2}(-\w, | {4})(--[\w-]+)", theirs, re.MULTILINE):
            checked.add(flag)
            if flag != "--color" and not re.search(rf"{short.strip()} {flag}(\s|\[)", ours):
                assert named in shell.run(*path, f"{flag}=x", code=2)[1], (path, flag)
    assert {"--input-file", "--codec-endpoint", "--reapply-exclude", "--jitter"} <= checked
    assert named in shell.run("-o", "json", "activity", "list", code=2)[1]
    assert named not in shell.run("workflow", "lsit", code=2)[1]
    for words in ((), ("workflow",)):
        assert "need the `temporal` command" in shell.run(*words, "--help")[0]


def test_settings_of_temporal_are_not_ignored(shell: Shell, tmp_path: pathlib.Path) -> None:
    for variable in ("TEMPORAL_ENV", "TEMPORAL_TLS_CLIENT_KEY_DATA"):
        _, err = shell.run("workflow", "count", env={variable: "x"}, code=1)
        assert variable in err and "`temporal`" in err
    file = tmp_path / ".config/temporalio/temporal.yaml"
    file.parent.mkdir(parents=True)
    file.write_text("env:\n  default:\n    namespace: other\n")
    _, err = shell.run("workflow", "count", code=1)
    assert str(file) in err and "Pass --namespace" in err
    assert shell.run("workflow", "count", "-n", "default")[1] == ""
