"""A namespace to which tests apply files."""

from __future__ import annotations

import json
import pathlib
from dataclasses import dataclass
from typing import Any

from support import harness
from support.harness import Process, run_everspan

URL = "http://127.0.0.1:9/secret-path"
VARIABLES = {"OPS_WEBHOOK_URL": URL, "NOTIFY_OPS_URL": URL}
GUIDE = (harness.ROOT / "docs/guides/apply.md").read_text().split("```toml\n")[1].split("```")[0]
SCHEDULE = '[schedules.s]\ntype = "T"\ntask_queue = "q"\n'


@dataclass
class Namespace:
    server: Process
    name: str
    file: pathlib.Path

    def run(self, *words: object, code: int = 0, variables: dict[str, str] = VARIABLES) -> str:
        flags = ("-n", self.name, "--address", self.server.address)
        done = run_everspan(*words, *flags, environment=variables, input="")
        assert done.returncode == code, done.stdout + done.stderr
        return (
            done.stdout if words[1] == "export" or "--json" in words else done.stdout + done.stderr
        )

    def apply(self, text: str, *flags: str, **more: Any) -> str:
        self.file.write_text(text)
        return self.run("apply", self.file, *(flags or ["--yes"]), **more)

    def export(self) -> str:
        return self.run("namespace", "export")

    def json(self, *words: str) -> Any:
        return json.loads(self.run(*words, "--json"))
