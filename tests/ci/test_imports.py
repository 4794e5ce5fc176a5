"""No module imports a test file. Shared code belongs in support/."""

from __future__ import annotations

import ast

import pytest

from support import harness

TESTS = harness.ROOT / "tests"


def imported_names(source: str) -> set[str]:
    """Each component of each name in an import statement, at any depth."""
    names = set()
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.alias):
            names.update(node.name.split("."))
        elif isinstance(node, ast.ImportFrom) and node.module:
            names.update(node.module.split("."))
    return names


def test_no_module_imports_a_test_file() -> None:
    files = [file for file in TESTS.rglob("*.py") if "node_modules" not in file.parts]
    test_modules = {file.stem for file in files if file.stem.startswith("test_")}
    assert "test_imports" in test_modules
    found = [
        f"{file.relative_to(TESTS)} imports {module}"
        for file in files
        for module in imported_names(file.read_text()) & test_modules
    ]
    assert found == [], "move the shared code to support/"


@pytest.mark.parametrize(
    "source",
    [
        "import test_a as a",
        "import sdk.test_a",
        "from test_a import helper",
        "from . import test_a",
        "def helper(): from sdk.test_a import other",
    ],
)
def test_each_form_of_import_is_found(source: str) -> None:
    assert "test_a" in imported_names(source)
