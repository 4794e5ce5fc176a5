"""deploy/Dockerfile, built and run with buildah. Its base has this machine's libraries."""

from __future__ import annotations

import contextlib
import json
import pathlib
import platform
import re
import shutil
import signal
import subprocess
from collections.abc import Iterator

import pytest

import containers
from containers import Container, Files
from readme_client import ReadmeClient
from support import harness
from support.polling import until
from support.tools import needs

pytestmark = pytest.mark.everspan

DEPLOY = harness.ROOT / "deploy"
IMAGE = "localhost/everspan"


@pytest.fixture(scope="module")
def files() -> Iterator[Files]:
    needs("buildah")
    needs("ip")
    if reason := containers.obstacle():
        pytest.skip(reason)
    architecture = {"x86_64": "amd64", "aarch64": "arm64"}[platform.machine()]
    with containers.engine() as engine:
        context = engine.directory / "context"
        built = context / f"target/package/bin/linux-{architecture}"
        built.mkdir(parents=True)
        subprocess.run(["strip", "-o", built / "everspan", harness.binary()], check=True)
        shutil.copy(harness.ROOT / "LICENSE", built)
        shutil.copy(harness.ROOT / ".dockerignore", context)
        shutil.copytree(DEPLOY, context / "deploy")
        base = [DEPLOY / "base-from-host", architecture, *engine.flags]
        subprocess.run([*engine.enter, *base], check=True)
        engine.buildah(
            *("bud", "--isolation=chroot", "--pull-never", "--format=docker", f"--tag={IMAGE}"),
            *("--build-arg=BASE=localhost/everspan-base", f"--file={DEPLOY}/Dockerfile", context),
        )
        yield Files(engine, IMAGE)


@pytest.fixture
def client(files: Files) -> ReadmeClient:
    """Like a published port, this address does not reach a server that listens on 127.0.0.1."""
    return ReadmeClient("127.0.0.2:7233", files.engine.enter)


def test_the_user_owns_only_the_volume(files: Files) -> None:
    config = files.image["config"]
    owned = [path for path in files.root.rglob("*") if path.lstat().st_uid == 65532]
    assert config["User"] == "65532:65532"
    assert [f"/{path.relative_to(files.root)}" for path in owned] == list(config["Volumes"])
    assert (files.root / "usr/share/doc/everspan/LICENSE").exists()


@pytest.mark.parametrize("command", ["", "server start-dev --ip 0.0.0.0"])
def test_a_server_is_reachable_and_healthy(
    files: Files, client: ReadmeClient, tmp_path: pathlib.Path, command: str
) -> None:
    flags = [] if command else [containers.ANONYMOUS]
    with Container(files, tmp_path / "volume", *flags).started(*command.split()) as container:
        container.wait_until_healthy()
        client.run()
        assert container.stop(signal.Signals[container.config["StopSignal"]]) == 0
    assert container.check().returncode == 1
    assert (tmp_path / "volume/everspan.lock").exists() == (not command)


def test_a_server_without_authentication_or_consent_names_the_variable(
    files: Files, tmp_path: pathlib.Path
) -> None:
    with Container(files, tmp_path / "volume").started() as container:
        assert container.process.wait(60) == 1
    assert "EVERSPAN_AUTH_ALLOW_ANONYMOUS=true" in container.log.read_text()


def test_dev_keeps_its_data_in_the_volume_across_a_kill(
    files: Files, client: ReadmeClient, tmp_path: pathlib.Path
) -> None:
    with Container(files, tmp_path / "volume").started("dev") as container:
        container.wait_until_healthy()
        client.start("killed")
    with Container(Files(files.engine, IMAGE), tmp_path / "volume").started("dev") as container:
        container.wait_until_healthy()
        client.finish("killed")


def test_the_compose_file_s_check_fails_without_leaders(
    files: Files, tmp_path: pathlib.Path
) -> None:
    compose = (DEPLOY / "docker-compose.yml").read_text()
    test = json.loads(re.search(r"^ +test: (.*)", compose, re.M)[1])
    services = re.findall(r"^  (\S+):\n    <<: \*node\n((?:    .*\n)+)", compose, re.M)
    addresses = {name: f"127.0.0.{11 + n}" for n, (name, _) in enumerate(services)}
    hosts = tmp_path / "hosts"
    hosts.write_text("".join(f"{address} {name}\n" for name, address in addresses.items()))
    with contextlib.ExitStack() as stack:
        nodes = []
        for name, service in services:
            variables = dict(re.findall(r'(EVERSPAN_\w+): "(.*)"', service))
            # These containers share one network.
            for section, port in (("GRPC", 7233), ("HTTP", 7243), ("CLUSTER", 7253)):
                variables[f"EVERSPAN_{section}_ADDRESS"] = f"{addresses[name]}:{port}"
            flags = [f"--env={key}={value}" for key, value in variables.items()]
            node = Container(files, tmp_path / name, f"--volume={hosts}:/etc/hosts", *flags)
            nodes.append(stack.enter_context(node.started()))
            # Two runs that begin at once would race for the mount points.
            until(node.log.read_text, "the first line of the log")
        first, second, third = nodes
        first.wait_until_healthy(test)
        second.stop(signal.SIGKILL)
        third.stop(signal.SIGKILL)
        until(lambda: "503" in first.check(test).stderr, lambda: first.check(test))
        assert first.check(test).returncode == 1
