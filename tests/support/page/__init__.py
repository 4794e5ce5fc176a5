"""Shared code of the tests in tests/page/."""
