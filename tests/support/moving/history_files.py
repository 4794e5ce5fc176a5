"""Exports and imports history files with the command line."""

from __future__ import annotations

import pathlib
import uuid

import pytest
from temporalio.client import Client

from support.harness import Server, run_everspan
from support.rpcs import register_namespace

MODES = pytest.mark.parametrize("flags", [[], ["--begin"]], ids=["copy", "begin"])
RECORDED = sorted((pathlib.Path(__file__).parents[2] / "moving" / "recorded").glob("*.json"))


def everspan(*arguments: str | pathlib.Path, fails: bool = False) -> str:
    """Runs a command, and returns what it prints."""
    done = run_everspan(*arguments)
    assert done.returncode == int(fails), done.stderr
    return done.stdout + done.stderr


def bring(to: Client, *arguments: str | pathlib.Path, fails: bool = False) -> str:
    """Imports files to a client's namespace."""
    address = to.service_client.config.target_host
    return everspan("import", *arguments, "--to", address, "-n", to.namespace, fails=fails)


async def namespace(server: Server) -> Client:
    """The client of a new namespace."""
    client = await Client.connect(server.address, namespace=f"files-{uuid.uuid4()}")
    await register_namespace(client, client.namespace)
    return client


def export(client: Client, to: pathlib.Path, *flags: str) -> pathlib.Path:
    address = client.service_client.config.target_host
    everspan("export", "--address", address, "-n", client.namespace, to, *flags)
    return to


def command(client: Client, *words: str) -> str:
    address = client.service_client.config.target_host
    return everspan(*words, "--address", address, "-n", client.namespace)
