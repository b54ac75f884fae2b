"""Stores a conversation of the chat example that already has many exchanges."""

import asyncio
import os
import sys

from messages import EARLIER, Conversation, Exchange, Stop

import tellwire

node = tellwire.Node("Chat", database=os.environ["CHAT_DATABASE"])


@node.entities("conversation", collections=[EARLIER])
async def extend(state: Conversation, _: Stop, cx: tellwire.EntityContext) -> int:
    for number in range(state.number, state.number + 1000):
        cx.rows(EARLIER).put(number, Exchange(str(number), "answer", "done"))
    state.number += 1000
    state.latest = Exchange(str(state.number), "answer", "done")
    return state.number


async def main(count: int) -> None:
    async with node:
        while await node.entity("conversation", "long").ask(Stop(), timeout=60) < count:
            pass


asyncio.run(main(int(sys.argv[1])))
