"""The programs in examples/, each run as its README says, with what a reader sees."""

from __future__ import annotations

import os
import pathlib
import signal
import subprocess
import sys

import pytest
from temporalio.client import Client

from support import harness
from support.builds import BUILD, BUILD_TIMEOUT, RUN_TIMEOUT, build_npm, call, run_maven
from support.conversations import cli
from support.harness import Process, Server
from support.tools import needs

EXAMPLES = harness.ROOT / "examples"
# What each example prints, in this order.
PRINTED = {
    "order": [
        "order-a: shipped to Norway",
        "order-b: charged the card",
        "order-b: refunded the card",
        "order-b: released tea",
        "nobody ships to Atlantis",
    ],
    "approval": ["Refused", "Refused", "a trip to Oslo: approved"],
    "reminder": ["Please pay invoice 7.", "invoice 7: reminded"],
    "schedule": ["Made the report of", "The next one is due at"],
}
if not os.environ.get("EVERSPAN_REFERENCE"):
    PRINTED["exports"] = ["acme: at most 2 at a time", "globex: at most 2 at a time"]
ANSWERS = "\nno\nyes\n"
# The Python SDK may crash the process while Python ends, after the program did everything.
CRASH_AT_END = frozenset({-signal.SIGABRT, -signal.SIGSEGV})


def check(example: str, said: str) -> None:
    """Whether an example printed what it should."""
    rest = said
    for line in PRINTED[example]:
        assert line in rest, f"{example} did not print {line!r} in its place:\n{said}"
        rest = rest.split(line, 1)[1]


@pytest.fixture(scope="module", autouse=True)
def limit_of_exports(server: Server) -> None:
    """Sets the limit with the command that the README has."""
    if "exports" in PRINTED:
        lines = (EXAMPLES / "README.md").read_text().splitlines()
        (words,) = (line.split() for line in lines if line.startswith("    everspan limits"))
        call(
            [str(harness.binary()), *words[1:], "--address", server.address], EXAMPLES, RUN_TIMEOUT
        )


@pytest.fixture
def installed(tmp_path: pathlib.Path) -> dict[str, str]:
    """An environment in which `everspan` is a command."""
    (tmp_path / "everspan").symlink_to(harness.binary().resolve())
    return {"PATH": f"{tmp_path}{os.pathsep}{os.environ['PATH']}"}


@pytest.fixture(scope="module")
def python() -> str:
    """A Python with what examples/python/requirements.txt names."""
    wanted = (EXAMPLES / "python" / "requirements.txt").read_text()
    folder = BUILD / "examples-python"
    marker = folder / "requirements.txt"
    program = str(folder / "bin" / "python")
    if not marker.exists() or marker.read_text() != wanted:
        call([sys.executable, "-m", "venv", "--clear", str(folder)], EXAMPLES, BUILD_TIMEOUT)
        install = ["-m", "pip", "install", "--quiet", "--disable-pip-version-check", "-r"]
        call([program, *install, "requirements.txt"], EXAMPLES / "python", BUILD_TIMEOUT)
        marker.write_text(wanted)
    return program


def run_python(python: str, *arguments: str, answers: str = ANSWERS, **environment: str) -> str:
    """Runs Python in the examples' folder, and leaves nothing there."""
    environment["PYTHONDONTWRITEBYTECODE"] = "1"
    folder = EXAMPLES / "python"
    command = [python, *arguments]
    return call(command, folder, RUN_TIMEOUT, answers, CRASH_AT_END, **environment)


@pytest.mark.parametrize("example", PRINTED)
def test_python(server: Server, python: str, example: str) -> None:
    """temporalio."""
    check(example, run_python(python, f"{example}.py", TEMPORAL_ADDRESS=server.address))


def run_with_its_limit(server: Process, python: str, program: str) -> str:
    """Runs an example after the command in its docstring."""
    lines = (EXAMPLES / "python" / program).read_text().splitlines()
    (words,) = (line.split() for line in lines if line.startswith("everspan limits"))
    harness.run_everspan(*words[1:], "--address", server.address, check=True)
    return run_python(python, program, TEMPORAL_ADDRESS=server.address)


@pytest.mark.everspan
def test_newsletter(durable_server: Process, python: str) -> None:
    """Six emails at two a second take at least two seconds."""
    said = run_with_its_limit(durable_server, python, "newsletter.py")
    assert float(said.split("Sent 6 emails in ")[1].split()[0]) >= 2, said


@pytest.mark.everspan
def test_debounce(durable_server: Process, python: str) -> None:
    """Only the last of five starts runs. After a pause of two seconds, an earlier one may too."""

    def replaced() -> int:
        said = run_with_its_limit(durable_server, python, "debounce.py")
        assert "sync-5: synced edit 5" in said, said
        return said.count("Replaced by a newer run")

    assert any(replaced() == 4 for _ in range(3))


@pytest.mark.everspan
def test_retention(server: Server, python: str) -> None:
    """The SDK alone sets the retention of completed runs."""
    said = run_python(python, "retention.py", TEMPORAL_ADDRESS=server.address)
    assert "completed runs for 1d, and others for 30d" in said
    described = harness.run_everspan(
        "namespace", "describe", "receipts", "--address", server.address
    )
    assert "30d (completed: 1d)" in described.stdout


@pytest.mark.everspan
def test_oldest(server: Server, python: str) -> None:
    """Sorted lists."""
    said = run_python(python, "oldest.py", TEMPORAL_ADDRESS=server.address)
    assert "Waiting longest: ticket-1\nWaiting longest: ticket-2\n" in said
    assert "Closed last: ticket-1" in said


def test_agent(server: Server, python: str) -> None:
    """The OpenAI Agents SDK, with a model that is a mock."""
    said = run_python(python, "agent.py", TEMPORAL_ADDRESS=server.address, OPENAI_API_KEY="")
    assert "Only this call is repeated." in said
    assert "It left Bergen this morning." in said


@pytest.mark.everspan
def test_tests_in_python(python: str, installed: dict[str, str]) -> None:
    """The reminder skips time. Faults find the bugs of the sale."""
    said = run_python(python, "-m", "pytest", "-p", "no:cacheprovider", **installed)
    assert "3 passed, 2 xfailed" in said, said


@pytest.mark.everspan
async def test_an_approval_outlives_its_processes(durable_server: Process, python: str) -> None:
    """As approval.py promises."""
    environment = os.environ | {"TEMPORAL_ADDRESS": durable_server.address}
    program = [python, "-B", "approval.py"]
    # Nobody answers, and the program ends.
    left = subprocess.run(
        program, cwd=EXAMPLES / "python", env=environment, input=b"", timeout=RUN_TIMEOUT
    )
    assert left.returncode != 0
    durable_server.restart()
    client = await Client.connect(durable_server.address)
    before = await client.get_workflow_handle("approval-of-a-trip").describe()
    check("approval", run_python(python, "approval.py", TEMPORAL_ADDRESS=durable_server.address))
    after = await client.get_workflow_handle("approval-of-a-trip").describe()
    assert after.run_id == before.run_id


@pytest.fixture(scope="module")
def go() -> pathlib.Path:
    """The folder with the programs of the Go SDK, built."""
    needs("go")
    folder = BUILD / "examples-go"
    folder.mkdir(parents=True, exist_ok=True)
    call(["go", "build", "-o", f"{folder}/", "./..."], EXAMPLES / "go", BUILD_TIMEOUT)
    return folder


@pytest.mark.parametrize("example", PRINTED)
def test_go(server: Server, go: pathlib.Path, example: str) -> None:
    """go.temporal.io/sdk."""
    address = {"TEMPORAL_ADDRESS": server.address}
    check(example, call([str(go / example)], go, RUN_TIMEOUT, ANSWERS, **address))


@pytest.mark.everspan
def test_tests_in_go(go: pathlib.Path, installed: dict[str, str]) -> None:
    """The same."""
    tests = ["go", "test", "-count=1", "./reminder", "./sale"]
    call(tests, EXAMPLES / "go", BUILD_TIMEOUT, **installed)


@pytest.fixture(scope="module")
def typescript() -> pathlib.Path:
    """The folder with the programs of the TypeScript SDK, built."""
    return build_npm(EXAMPLES / "typescript", "examples-typescript")


@pytest.mark.parametrize("example", PRINTED)
def test_typescript(server: Server, typescript: pathlib.Path, example: str) -> None:
    """@temporalio/worker and its companions."""
    program = ["npm", "run", example]
    address = {"TEMPORAL_ADDRESS": server.address}
    check(example, call(program, typescript, RUN_TIMEOUT, ANSWERS, **address))


@pytest.mark.everspan
def test_tests_in_typescript(typescript: pathlib.Path, installed: dict[str, str]) -> None:
    """The same."""
    assert " pass 5\n" in call(["npm", "test"], typescript, RUN_TIMEOUT, **installed)


def test_java(server: Server) -> None:
    """io.temporal:temporal-sdk. One Maven runs all examples, since it takes longer than they do."""
    goals = ["compile", *(f"exec:java@{example}" for example in PRINTED)]
    address = {"TEMPORAL_ADDRESS": server.address}
    said = run_maven(EXAMPLES / "java", "examples-java", goals, ANSWERS, **address)
    for example in PRINTED:
        check(example, said)


@pytest.mark.everspan
def test_tests_in_java(installed: dict[str, str]) -> None:
    """The same."""
    run_maven(EXAMPLES / "java", "examples-java", ["test"], **installed)


@pytest.mark.everspan
def test_the_guide_to_agents(durable_server: Process, python: str, tmp_path: pathlib.Path) -> None:
    """Pydantic AI streams under a rate limit, and its approval outlives the worker."""
    lines = (harness.ROOT / "docs/guides/agents.md").read_text().splitlines()
    commands = [line.split()[1:] for line in lines if line.startswith("    everspan ")]
    describe, approve, result, rate_limit, _ = commands
    address, log = durable_server.address, tmp_path / "worker.log"

    def start_worker() -> subprocess.Popen[bytes]:
        environment = os.environ | {"TEMPORAL_ADDRESS": address}
        program = [python, "-B", "researcher.py", "work"]
        with log.open("ab") as out:
            return subprocess.Popen(program, cwd=EXAMPLES / "python", env=environment, stdout=out)

    cli(durable_server, *rate_limit)
    worker = start_worker()
    try:
        said = run_python(python, "researcher.py", "ask", "tides", TEMPORAL_ADDRESS=address)
        assert "Reading source 3. \nThe report needs your approval." in said
        assert "Summary approval" in cli(durable_server, *describe)
        assert "last period: 4" in cli(
            durable_server, "limits", "concurrency", "show", "--limit", "1"
        )
        worker.kill()
        worker.wait()
        worker = start_worker()
        cli(durable_server, *approve)
        assert "The report is published." in cli(durable_server, *result)
    finally:
        worker.kill()
        worker.wait()
    assert log.read_text().splitlines() == [*(f"searched page {n}" for n in (1, 2, 3)), "published"]
