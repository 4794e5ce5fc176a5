"""Starts node 3 behind proxies that limit the bandwidth of each of its connections."""

from __future__ import annotations

import asyncio
import contextlib

from nodes import Cluster

BYTES_PER_SECOND = 200_000


async def trickle(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, rate: int) -> None:
    with contextlib.closing(writer), contextlib.suppress(OSError):
        while data := await reader.read(rate // 25):
            writer.write(data)
            await asyncio.sleep(len(data) / rate)


async def narrow_proxy(address: str, rate: int) -> asyncio.Server:
    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(OSError):
            far_reader, far_writer = await asyncio.open_connection(*address.split(":"))
            await asyncio.gather(
                trickle(reader, far_writer, rate), trickle(far_reader, writer, rate)
            )

    return await asyncio.start_server(serve, "127.0.0.1")


async def spawn_narrow(
    cluster: Cluster, proxies: contextlib.ExitStack, rate: int = BYTES_PER_SECOND, **settings: str
) -> None:
    three = cluster.nodes[2]
    founders = [f"3={cluster.founders[3]}"]
    for number in (1, 2):
        proxy = await narrow_proxy(cluster.founders[number], rate)
        proxies.callback(proxy.close)
        founders.append(f"{number}=127.0.0.1:{proxy.sockets[0].getsockname()[1]}")
    three.environment = settings | {"EVERSPAN_CLUSTER_NODES": ",".join(sorted(founders))}
    three.spawn()
