"""Actors that reply immediately, for the benchmarks. Prints the node's address."""

import asyncio

from shared import Text, Vector

import tellwire

node = tellwire.Node("Search")
REPLY = Vector([1.0])


@node.actor("/user/one")
async def one(text: Text) -> Vector:
    return REPLY


@node.actor("/user/list", batch=256)
async def many(texts: list[Text]) -> list[Vector]:
    return [REPLY] * len(texts)


async def main() -> None:
    async with node:
        print(node.address, flush=True)
        await asyncio.Event().wait()


asyncio.run(main())
