"""A TCP load balancer on loopback."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Sequence

from support.harness import free_port


async def _copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with contextlib.closing(writer), contextlib.suppress(OSError):
        while data := await reader.read(65_536):
            writer.write(data)


@contextlib.asynccontextmanager
async def balancer(backends: Sequence[str]) -> AsyncIterator[str]:
    """Sends each connection to the first backend that accepts it. Yields its own address."""
    copies = []

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        for backend in backends:
            with contextlib.suppress(OSError):
                responses, requests = await asyncio.open_connection(*backend.split(":"))
                copies.extend(
                    map(asyncio.create_task, [_copy(reader, requests), _copy(responses, writer)])
                )
                return
        writer.close()

    port = free_port()
    with contextlib.closing(await asyncio.start_server(serve, "127.0.0.1", port)):
        yield f"127.0.0.1:{port}"
    for copy in copies:
        copy.cancel()
