"""The cases for entities, collections and tasks. An input is a state, a row or a task's message."""

from __future__ import annotations

from typing import Any

from programs.shared import Text

import tellwire
from benchmarks import baselines
from benchmarks.harness import Setup, case, rate
from benchmarks.inputs import MESSAGES, Cart, Fetch, Order
from benchmarks.messaging import SMALL_AND_LARGE, tell_rate

STATES = [name for name, message in MESSAGES.items() if hasattr(message, "lines")]
DATACLASSES = ["dataclass_100", "dataclass_32k"]
ORDERS = tellwire.Collection("orders", int, Order)
TEXT = MESSAGES["text_100"]


async def cart(setup: Setup, store: str, name: str) -> tellwire.Entity[Any, Any, Any]:
    """Return an entity whose state has the lines of the named order."""
    entity = (await setup.client()).entity(f"{store}_{name.partition('_')[0]}_cart", name)
    await entity.ask(MESSAGES[name], timeout=60)
    return entity


async def history(setup: Setup, name: str) -> tellwire.Entity[Any, Any, Any]:
    """Return an entity with ten rows."""
    entity = (await setup.client()).entity("history", name)
    for _ in range(10):
        await entity.ask(MESSAGES[name], timeout=60)
    return entity


async def small_asks(setup: Setup, _: str) -> float:
    return await baselines.asks(setup, "text_100")


@case(STATES, small_asks)
async def entity_ask(setup: Setup, name: str) -> float:
    entity = await cart(setup, "memory", name)
    return await rate(lambda: entity.ask(TEXT, int))


@case(["dataclass_100", "struct_100"])
async def entity_tell(setup: Setup, name: str) -> float:
    entity = await cart(setup, "memory", name)
    return await tell_rate(entity.tell, lambda text: entity.ask(text, timeout=60), TEXT)


@case(STATES)
async def persistent_ask(setup: Setup, name: str) -> float:
    entity = await cart(setup, "file", name)
    return await rate(lambda: entity.ask(TEXT, int))


@case(DATACLASSES)
async def persistent_read(setup: Setup, name: str) -> float:
    entity = await cart(setup, "file", name)
    return await rate(lambda: entity.read(Cart))


@case(DATACLASSES)
async def row_put(setup: Setup, name: str) -> float:
    entity = await history(setup, name)
    return await rate(lambda: entity.ask(MESSAGES[name]))


@case(DATACLASSES)
async def row_get(setup: Setup, name: str) -> float:
    entity = await history(setup, name)
    return await rate(lambda: entity.ask(Text("")))


@case(DATACLASSES)
async def read_10_rows(setup: Setup, name: str) -> float:
    entity = await history(setup, name)
    return await rate(lambda: entity.read_rows(ORDERS))


@case(SMALL_AND_LARGE)
async def task(setup: Setup, name: str) -> float:
    """Start 16 tasks in one turn, and wait for their continuations."""
    runner = await setup.remote("/user/tasks")
    return await rate(lambda: runner.ask(Fetch(name, 16), timeout=60), operations=16)
