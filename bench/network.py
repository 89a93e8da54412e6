"""A TCP proxy that delays a server's replies by 1 ms: `python -m bench.network SERVER_PORT` prints its own port."""

import asyncio
import selectors
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from urllib.parse import urlsplit

from bench.processes import spawn

ROUND_TRIP_SECONDS = 0.001


@contextmanager
def delayed(url: str) -> Iterator[str]:
    """Return a URL that leads to the same server through the proxy."""
    port = urlsplit(url).port
    with spawn([sys.executable, "-m", __name__, str(port)], stdout=subprocess.PIPE) as proxy:
        yield url.replace(f":{port}/", f":{int(proxy.stdout.readline())}/")


async def forward(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, delay: float) -> None:
    loop = asyncio.get_running_loop()
    try:
        while data := await reader.read(1 << 20):
            loop.call_later(delay, writer.write, data)
    finally:
        loop.call_later(delay, writer.close)


async def serve(server_port: int) -> None:
    async def connect(client_reader: asyncio.StreamReader, client_writer: asyncio.StreamWriter) -> None:
        reader, writer = await asyncio.open_connection("127.0.0.1", server_port)
        directions = forward(client_reader, writer, 0), forward(reader, client_writer, ROUND_TRIP_SECONDS)
        await asyncio.gather(*directions, return_exceptions=True)

    listener = await asyncio.start_server(connect, "127.0.0.1", 0)
    print(listener.sockets[0].getsockname()[1], flush=True)
    await listener.serve_forever()


if __name__ == "__main__":
    # Unlike epoll, select does not round its timeout up to whole milliseconds.
    asyncio.SelectorEventLoop(selectors.SelectSelector()).run_until_complete(serve(int(sys.argv[1])))
