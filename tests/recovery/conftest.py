"""Fixtures of the tests of backups and standbys."""

from __future__ import annotations

import pathlib
from collections.abc import Iterator

import pytest

from sites import Sites


@pytest.fixture
def sites(tmp_path: pathlib.Path) -> Iterator[Sites]:
    """Makes sites, and ends them after the test."""
    made = Sites(tmp_path)
    yield made
    made.end()
