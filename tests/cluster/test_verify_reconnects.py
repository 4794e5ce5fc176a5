"""A comparison of replicas outlasts connections that the server ends at their maximum age."""

from __future__ import annotations

import json
import pathlib

import pytest

from nodes import cluster
from support.newer_api import Api

pytestmark = pytest.mark.everspan


def test_verify_completes_when_its_connections_reach_their_age(tmp_path: pathlib.Path) -> None:
    own = cluster(tmp_path)
    own.nodes[0].environment = {"EVERSPAN_GRPC_CONNECTION_AGE_MS_MAX": "5"}
    with own:
        api = Api(own.nodes[1].address)
        for number in range(1_500):
            api.start(f"order-{number}")
        for _ in range(20):
            done = own.command("verify", "--json")
            assert done.returncode == 0, done.stderr
            assert all(len(shard["same"]) == 3 for shard in json.loads(done.stdout))
