"""exiting.py MODE PATH: exits without a shutdown while many messages are in flight."""

import asyncio
import sys
import threading
import time

from shared import Text, Vector

import tellwire

mode, path = sys.argv[1:]


async def asks() -> None:
    node = tellwire.Node("Search", seeds=[path.split("/user")[0]])
    await node.start()
    ref = node.resolve(path)
    never = node.resolve(path.replace("echo", "never"))
    tasks = [
        asyncio.ensure_future(actor.ask(Text("x"), timeout=30)) for actor in [ref, never] * 1_000
    ]
    await tasks[0]


async def flood() -> None:
    node = tellwire.Node("Search")
    received = asyncio.Event()

    @node.actor("/user/flooded")
    async def flooded(text: Text) -> None:
        received.set()

    await node.start()
    remote = node.resolve(path)

    async def tell_self() -> None:
        local = node.resolve("/user/flooded")
        while True:
            await local.send(Text("x" * 100))

    tasks = [asyncio.ensure_future(tell_self()) for _ in range(10)]
    remote.tell(Text("x"))
    await received.wait()
    assert tasks


def threads() -> None:
    node = tellwire.Node("Search", client=True)
    node.start_blocking()
    ref = node.resolve(path)

    def ask() -> None:
        while True:
            ref.ask_blocking(Text("x"), Vector, timeout=30)

    for _ in range(8):
        threading.Thread(target=ask, daemon=True).start()
    time.sleep(0.1)


threads() if mode == "threads" else asyncio.run(globals()[mode]())
