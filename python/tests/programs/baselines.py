"""baselines.py bridged|streams|nats [PORT]: benchmark baselines equivalent to `quick.py`.

The servers use a different binding of tellwire, asyncio streams, or NATS. The program prints the
server's address or port.
"""

import asyncio
import struct
import sys

import msgspec
from shared import Text, Vector

decode, encode = msgspec.msgpack.Decoder(Text).decode, msgspec.msgpack.Encoder().encode
ASK = 1 << 31
"""The flag in the frame length that requests a reply."""


async def answer(text: Text) -> Vector:
    return Vector([1.0])


async def bridged() -> str:
    import bridged

    async def handle(payload: bytes) -> bytes:
        return encode(await answer(decode(payload)))

    # Keep a global reference, because a node stops when the last reference is dropped.
    global node
    node = await bridged.start()
    node.actor("/user/one", handle)
    return node.address


async def streams() -> str:
    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while True:
            try:
                (size,) = struct.unpack("<I", await reader.readexactly(4))
            except asyncio.IncompleteReadError:
                return
            body = encode(await answer(decode(await reader.readexactly(size % ASK))))
            if size >= ASK:
                writer.write(struct.pack("<I", len(body)) + body)

    server = await asyncio.start_server(serve, "127.0.0.1", 0, limit=1 << 20)
    return str(server.sockets[0].getsockname()[1])


async def nats(port: str) -> str:
    import nats as client

    link = await client.connect(f"nats://127.0.0.1:{port}")

    async def handle(message: client.aio.msg.Msg) -> None:
        body = encode(await answer(decode(message.data)))
        if message.reply:
            await message.respond(body)

    await link.subscribe("one", cb=handle)
    await link.flush()
    return port


async def main(kind: str, *arguments: str) -> None:
    print(
        await {"bridged": bridged, "streams": streams, "nats": nats}[kind](*arguments), flush=True
    )
    await asyncio.Event().wait()


asyncio.run(main(*sys.argv[1:]))
