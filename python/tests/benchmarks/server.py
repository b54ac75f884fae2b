"""The node that the benchmarks call. The argument is the path of its store."""

import asyncio
import sys
from collections.abc import AsyncIterator
from typing import Any

from programs.shared import Text, Vector

import tellwire
from benchmarks.inputs import (
    LISTS,
    MESSAGES,
    REPLY,
    Cart,
    Fetch,
    Message,
    ModelCart,
    ModelOrder,
    Order,
    StructCart,
    StructOrder,
)

STORE = sys.argv[1]
ORDERS = tellwire.Collection("orders", int, Order)
node = tellwire.Node("Search", allow_subscribers=True)
finished_tasks: asyncio.Queue[None] = asyncio.Queue()


@node.actor("/user/one", group="workers")
async def one(message: Message) -> Vector:
    return REPLY


@node.actor("/user/thread")
def on_thread(message: Message) -> Vector:
    return REPLY


@node.actor("/user/list", batch=256)
async def many(texts: list[Text]) -> list[Vector]:
    return [REPLY] * len(texts)


@node.actor("/user/lists")
async def reply_with_list(fetch: Fetch) -> Any:
    return LISTS[fetch.name][1]


@node.actor("/user/stream")
async def stream(fetch: Fetch) -> AsyncIterator[Message]:
    for _ in range(fetch.count):
        yield MESSAGES[fetch.name]


@node.actor("/user/publisher")
async def publish(fetch: Fetch, cx: tellwire.Context) -> None:
    for _ in range(fetch.count):
        cx.publish("news", MESSAGES[fetch.name])


def count_turn(state: Any, message: Any) -> int:
    """Change a state. An order also replaces its lines, which sets the size of the state."""
    state.turns += 1
    state.lines = getattr(message, "lines", state.lines)
    return int(state.turns)


async def dataclass_cart(state: Cart, message: Order | Text) -> int:
    return count_turn(state, message)


async def struct_cart(state: StructCart, message: StructOrder | Text) -> int:
    return count_turn(state, message)


async def pydantic_cart(state: ModelCart, message: ModelOrder | Text) -> int:
    return count_turn(state, message)


for cart in (dataclass_cart, struct_cart, pydantic_cart):
    node.entities(f"memory_{cart.__name__}", store=False)(cart)
    node.entities(f"file_{cart.__name__}", store=STORE, readable=True)(cart)


@node.entities("history", store=STORE, collections=[ORDERS], readable=True)
async def history(state: Cart, message: Order | Text, cx: tellwire.EntityContext) -> None:
    if isinstance(message, Order):
        state.turns += 1
        cx.rows(ORDERS).put(state.turns % 10, message)
    else:
        await cx.rows(ORDERS).get(1)


@node.task("work", store=STORE)
async def work(message: Message) -> Vector:
    return REPLY


@node.entities("starter", store=STORE)
async def starter(state: Cart, message: Fetch | Text, cx: tellwire.EntityContext) -> None:
    if isinstance(message, Text):
        finished_tasks.put_nowait(None)
        return
    for _ in range(message.count):
        cx.start_task("work", MESSAGES[message.name], then=Text("done"))


@node.actor("/user/tasks")
async def run_tasks(fetch: Fetch) -> None:
    await node.entity("starter", "only").ask(fetch, timeout=None)
    for _ in range(fetch.count):
        await finished_tasks.get()


async def main() -> None:
    async with node:
        await node.cluster.when_up()
        print(node.address, flush=True)
        await asyncio.Event().wait()


asyncio.run(main())
