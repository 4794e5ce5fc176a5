"""Writes the chart's schema of the server's settings, made from config/everspan.toml.

`cargo xtask config` runs this after a change of the settings. It needs only the standard library.
"""

from __future__ import annotations

import json
import pathlib
import re
from typing import Any

ROOT = pathlib.Path(__file__).resolve().parents[2]
SCHEMA = ROOT / "deploy" / "helm" / "everspan" / "values.schema.json"
WIDTH = 120
# The settings for which the chart has values of its own.
OF_CHART = {
    "auth.admin_key_file",
    "auth.allow_anonymous",
    "backup.credentials_file",
    "backup.key_file",
    "backup.to",
    "cluster.address",
    "cluster.advertised_address",
    "cluster.name",
    "cluster.node_id",
    "cluster.nodes",
    "cluster.seeds",
    "cluster.tls",
    "cluster.zone",
    "grpc.address",
    "grpc.public_address",
    "http.address",
    "node.data_dir",
    "shards.count",
    "standby.of",
    "tls.certificate",
    "tls.client_authority",
    "tls.key",
}


def value_schema(default: Any, bounds: re.Match[str] | None) -> dict[str, Any]:
    """The type of a setting with this default, and its bounds."""
    if isinstance(default, bool):
        return {"type": "boolean"}
    if isinstance(default, list):
        return {"type": "array", "items": {"type": "string"}}
    if isinstance(default, str):
        return {"type": "string"}
    limits = {"minimum": int(bounds[1]), "maximum": int(bounds[2])} if bounds else {}
    return {"type": "integer", **limits}


def settings_schema(reference: str) -> dict[str, Any]:
    """The schema of all settings in a configuration that `everspan config` printed."""
    sections: dict[str, Any] = {}
    section, bounds = "", None
    for line in reference.splitlines():
        if heading := re.fullmatch(r"\[(\w+)\]", line):
            section = heading[1]
        elif found := re.fullmatch(r"# From (\d+) to (\d+)\.", line):
            bounds = found
        elif setting := re.fullmatch(r"#(\w+) = (.*)", line):
            key, default = setting.groups()
            if f"{section}.{key}" not in OF_CHART:
                # These values are the same in TOML and in JSON.
                sections.setdefault(section, {})[key] = value_schema(json.loads(default), bounds)
            bounds = None
    closed = {"type": "object", "additionalProperties": False}
    keys = {name: {**closed, "properties": found} for name, found in sections.items()}
    return {**closed, "properties": keys}


def pretty(value: Any, indent: int = 0) -> str:
    """JSON with as much on a line as fits."""
    line = json.dumps(value, ensure_ascii=False)
    if not isinstance(value, dict) or indent + len(line) < WIDTH:
        return line
    pad = " " * (indent + 2)
    items = (f'{pad}"{key}": {pretty(of, indent + 2)}' for key, of in value.items())
    return "{\n" + ",\n".join(items) + "\n" + " " * indent + "}"


def wanted() -> str:
    """The chart's schema as it has to be."""
    schema = json.loads(SCHEMA.read_text())
    reference = (ROOT / "config" / "everspan.toml").read_text()
    schema["properties"]["settings"] = settings_schema(reference)
    return pretty(schema) + "\n"


if __name__ == "__main__":
    SCHEMA.write_text(wanted())
