"""Plants panics and hangs in running servers. `node/src/failpoints.rs` explains the lines."""

from __future__ import annotations

import pathlib


class Failpoints:
    """Affects all servers that have its `environment`."""

    def __init__(self, file: pathlib.Path) -> None:
        self._file = file
        self.environment = {"TEST_EVERSPAN_FAILPOINTS": str(file)}

    def plant(self, *lines: str) -> None:
        """Replaces what was planted before."""
        unfinished = self._file.with_suffix(".new")
        unfinished.write_text("\n".join(lines))
        unfinished.replace(self._file)
