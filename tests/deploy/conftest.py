"""The Helm chart, for the tests of this folder."""

from __future__ import annotations

import hashlib
import os
import pathlib

import pytest

from chart import Chart
from programs_in_go import built, installed

KUBERNETES = pathlib.Path(__file__).resolve().parent / "kubernetes"


@pytest.fixture(scope="session")
def chart(tmp_path_factory: pytest.TempPathFactory) -> Chart:
    """The Helm chart, with the programs that render and check it."""
    digest = hashlib.sha256()
    for name in ("main.go", "go.mod", "go.sum"):
        digest.update((KUBERNETES / name).read_bytes())
    named = os.environ.get("EVERSPAN_HELM")
    return Chart(
        helm=pathlib.Path(named or installed("helm", "helm.sh/helm/v4/cmd/helm", "v4.3.2")),
        kubernetes=built(
            "kubernetes", f"kubernetes-{digest.hexdigest()[:12]}", ["install", "."], KUBERNETES
        ),
        home=tmp_path_factory.mktemp("helm"),
    )
