"""The Helm chart, rendered and checked."""

from __future__ import annotations

import json
import os
import pathlib
import subprocess
from dataclasses import dataclass
from typing import Any

FOLDER = pathlib.Path(__file__).resolve().parents[2] / "deploy" / "helm" / "everspan"
REQUIRED = {"image": {"repository": "registry.example/everspan"}, "allowAnonymous": True}


@dataclass
class Chart:
    """Calls of `helm` for the chart."""

    helm: pathlib.Path
    # Decodes manifests into the types of their APIs.
    kubernetes: pathlib.Path
    home: pathlib.Path

    def run(self, *words: str, values: dict[str, Any] | None = None, code: int = 0) -> str:
        """Runs `helm`, and gives what it printed: its errors if it is to fail."""
        done = subprocess.run(
            [self.helm, *words, *([] if words[0] == "rollback" else ["--values", "-"])],
            # No configuration and no cluster of the person who runs the tests.
            env={"PATH": os.environ["PATH"], "HOME": str(self.home)},
            input=json.dumps(REQUIRED | (values or {})),
            capture_output=True,
            text=True,
            timeout=180,
        )
        assert done.returncode == code, done.stdout + done.stderr
        return done.stdout if code == 0 else done.stderr

    def refused(self, values: dict[str, Any]) -> str:
        """Why `helm` does not take these values."""
        return self.run("template", "everspan", str(FOLDER), values=values, code=1)

    def render(self, values: dict[str, Any] | None = None, *words: str) -> dict[str, Any]:
        """The manifests of a release named `everspan` in the namespace `default`, by kind and name
        as in `StatefulSet/everspan`."""
        text = self.run("template", "everspan", str(FOLDER), *words, values=values)
        done = subprocess.run([self.kubernetes], input=text, capture_output=True, text=True)
        assert done.returncode == 0, done.stderr
        manifests = [json.loads(line) for line in done.stdout.splitlines()]
        found = {f"{m['kind']}/{m['metadata']['name']}": m for m in manifests}
        assert len(found) == len(manifests), "two manifests have the same name"
        return found
