"""The same work without tellwire: over asyncio streams, through NATS, or within a process.

Run as a program with `streams` or `nats PORT`, the module serves the requests, and prints its port.
"""

from __future__ import annotations

import asyncio
import contextlib
import importlib
import struct
import sys
from collections.abc import AsyncIterator
from typing import Any

from conftest import reserve_ports
from programs.shared import Text, Vector

from benchmarks.harness import Setup, blocking_rate, rate
from benchmarks.inputs import LISTS, MESSAGES, REPLY, Fetch, burst_of, decoder, encode

HEADER = struct.Struct("<IBB")
"""The size of the payload, the index of its decoder, and the action."""
TELL, ASK, STREAM, LIST = range(4)
CLASSES = [Fetch, *dict.fromkeys(map(type, MESSAGES.values()))]
DECODERS = [decoder(cls) for cls in CLASSES]
INDEXES = {cls: index for index, cls in enumerate(CLASSES)}
decode_reply = decoder(Vector)


class Link:
    """A connection that carries frames."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader, self.writer = reader, writer

    async def read(self) -> bytes:
        size, _, _ = HEADER.unpack(await self.reader.readexactly(HEADER.size))
        return await self.reader.readexactly(size)


def frame(value: object, action: int = TELL) -> bytes:
    payload = encode(value)
    return HEADER.pack(len(payload), INDEXES.get(type(value), 0), action) + payload


@contextlib.asynccontextmanager
async def connect(setup: Setup, count: int = 1) -> AsyncIterator[list[Link]]:
    port = int(setup.module("baselines", "streams"))
    links = [
        Link(*await asyncio.open_connection("127.0.0.1", port, limit=1 << 20)) for _ in range(count)
    ]
    try:
        yield links
    finally:
        for link in links:
            link.writer.close()


async def asks(setup: Setup, name: str, concurrency: int = 1) -> float:
    """Ask over asyncio streams, with a connection per concurrent ask."""

    async def ask() -> None:
        link = links.pop()
        link.writer.write(frame(message, ASK))
        decode_reply(await link.read())
        links.append(link)

    message = MESSAGES[name]
    async with connect(setup, concurrency) as links:
        return await rate(ask, concurrency=concurrency)


async def concurrent_asks(setup: Setup, name: str) -> float:
    return await asks(setup, name, 64)


async def tells(setup: Setup, name: str) -> float:
    """Send each burst of messages with a single write."""

    async def burst() -> None:
        link.writer.write(b"".join([frame(message) for _ in range(count)]) + frame(REPLY, ASK))
        await link.read()

    message, count = MESSAGES[name], burst_of(MESSAGES[name])
    async with connect(setup) as (link,):
        return await rate(burst, operations=count)


async def encoded_tells(setup: Setup, name: str) -> float:
    """Send frames that are already encoded, so that only the receiver limits the rate."""

    async def burst() -> None:
        link.writer.write(frames)
        await link.read()

    frames = frame(MESSAGES[name]) * 20_000 + frame(REPLY, ASK)
    async with connect(setup) as (link,):
        return await rate(burst, operations=20_000)


async def fetches(setup: Setup, request: Fetch, action: int, cls: Any) -> float:
    async def fetch() -> None:
        link.writer.write(frame(request, action))
        for _ in range(request.count):
            decode(await link.read())

    decode = decoder(cls)
    async with connect(setup) as (link,):
        return await rate(fetch, operations=request.count)


async def items(setup: Setup, name: str) -> float:
    item = MESSAGES[name]
    return await fetches(setup, Fetch(name, burst_of(item)), STREAM, type(item))


async def lists(setup: Setup, name: str) -> float:
    return await fetches(setup, Fetch(name), LIST, LISTS[name][0])


async def round_trips(_: Setup, name: str) -> float:
    message, decode = MESSAGES[name], decoder(type(MESSAGES[name]))
    return blocking_rate(lambda: decode(encode(message)))


async def queued_asks(_: Setup, name: str) -> float:
    """Ask a task through an `asyncio.Queue`, with copies of the message and of the reply."""

    async def serve() -> None:
        while True:
            payload, reply = await queue.get()
            decode(payload)
            reply.set_result(encode(REPLY))

    async def ask() -> None:
        reply = asyncio.get_running_loop().create_future()
        queue.put_nowait((encode(message), reply))
        decode_reply(await reply)

    message, decode = MESSAGES[name], decoder(type(MESSAGES[name]))
    queue: asyncio.Queue[tuple[bytes, asyncio.Future[bytes]]] = asyncio.Queue()
    server = asyncio.create_task(serve())
    try:
        return await rate(ask)
    finally:
        server.cancel()


@contextlib.asynccontextmanager
async def nats_client(setup: Setup) -> AsyncIterator[Any]:
    """Provide a client of a broker, whose subject `one` has a subscriber in another process."""
    port = str(reserve_ports(1))
    setup.program("nats-server", "-a", "127.0.0.1", "-p", port, ready="Server is ready")
    setup.module("baselines", "nats", port)
    async with await importlib.import_module("nats").connect(f"nats://127.0.0.1:{port}") as link:
        yield link


async def answer(message: object) -> Vector:
    return REPLY


async def serve_link(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with contextlib.suppress(asyncio.IncompleteReadError):
        while True:
            size, index, action = HEADER.unpack(await reader.readexactly(HEADER.size))
            message = DECODERS[index](await reader.readexactly(size))
            reply = await answer(message)
            if action == ASK:
                writer.write(frame(reply))
            elif action == STREAM:
                writer.writelines([frame(MESSAGES[message.name]) for _ in range(message.count)])
            elif action == LIST:
                writer.write(frame(LISTS[message.name][1]))


async def serve_streams() -> str:
    server = await asyncio.start_server(serve_link, "127.0.0.1", 0, limit=1 << 20)
    return str(server.sockets[0].getsockname()[1])


async def serve_nats(port: str) -> str:
    async def handle(message: Any) -> None:
        reply = await answer(decode(message.data))
        if message.reply:
            await message.respond(encode(reply))

    decode = decoder(Text)
    link = await importlib.import_module("nats").connect(f"nats://127.0.0.1:{port}")
    await link.subscribe("one", cb=handle)
    await link.flush()
    return port


async def main(kind: str, *arguments: str) -> None:
    print(await (serve_nats(*arguments) if kind == "nats" else serve_streams()), flush=True)
    await asyncio.Event().wait()


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
