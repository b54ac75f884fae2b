"""worker.py [SEED]: an actor in the group `embedders`. Prints the node's address.

The text `busy` makes the actor hold the GIL for 8 s, and the text `slow` delays the reply.
"""

import asyncio
import ctypes
import sys

from shared import Text, Vector

import tellwire

node = tellwire.Node("Search", seeds=sys.argv[1:])


@node.actor("/user/embed", group="embedders")
async def embed(text: Text) -> Vector:
    if text.body == "busy":
        # Sleep while holding the GIL, as a badly behaved extension would.
        ctypes.PyDLL(None).sleep(8)
    if text.body == "slow":
        await asyncio.sleep(0.5)
    return Vector([float(len(text.body))])


@node.actor("/user/slow")
async def slow(text: Text) -> Vector:
    await asyncio.sleep(0.001)
    return Vector([0.0])


async def main() -> None:
    await node.start()
    print(node.address, flush=True)
    await asyncio.sleep(600)


asyncio.run(main())
