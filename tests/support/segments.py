"""Lets a few workflows cause the segments and merges of a large shard."""

TINY_SEGMENTS = {"TEST_EVERSPAN_TINY_SEGMENTS": "1"}
