"""The cases for actors, streams and groups."""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Awaitable, Callable
from typing import Any

from programs.shared import Text, Vector

import tellwire
from benchmarks import baselines
from benchmarks.harness import Setup, blocking_rate, case, rate
from benchmarks.inputs import LISTS, MESSAGES, REPLY, Fetch, Message, burst_of
from tellwire._messages import kind_of

SMALL = ["text_100"]
SMALL_AND_LARGE = ["text_100", "bytes_32k"]
_numbers = itertools.count()


async def tell_rate(
    tell: Callable[[Any], object], ask: Callable[[Text], Awaitable[object]], message: object
) -> float:
    """Send bursts of tells, each followed by an ask that waits until they are handled."""

    async def burst() -> None:
        for _ in range(count):
            tell(message)
        await ask(Text(""))

    count = burst_of(message)
    return await rate(burst, operations=count)


async def send_rate(
    send: Callable[[Any], Awaitable[None]], ask: Callable[[Text], Awaitable[object]], name: str
) -> float:
    """Like `tell_rate`, for a call that waits for capacity."""

    async def burst() -> None:
        for _ in range(count):
            await send(message)
        await ask(Text(""))

    message, count = MESSAGES[name], burst_of(MESSAGES[name])
    return await rate(burst, operations=count)


async def reply(message: Message) -> Vector:
    return REPLY


async def reply_and_stop(message: Text, cx: tellwire.Context) -> None:
    cx.stop()


@case(MESSAGES, baselines.round_trips)
async def encode_and_decode(_: Setup, name: str) -> float:
    message, fmt = MESSAGES[name], kind_of(MESSAGES[name]).formats[0]
    return blocking_rate(lambda: fmt.decode(fmt.encode(message)))


@case(MESSAGES, baselines.tells)
async def tell(setup: Setup, name: str) -> float:
    ref = await setup.remote("/user/one")
    return await tell_rate(ref.tell, ref.ask, MESSAGES[name])


@case(SMALL_AND_LARGE, baselines.tells)
async def send(setup: Setup, name: str) -> float:
    ref = await setup.remote("/user/one")
    return await send_rate(ref.send, ref.ask, name)


@case(SMALL, baselines.tells)
async def resolve_and_tell(setup: Setup, name: str) -> float:
    node, ref = await setup.client(), await setup.remote("/user/one")
    return await tell_rate(lambda it: node.resolve(ref.path).tell(it), ref.ask, MESSAGES[name])


@case(MESSAGES, baselines.asks)
async def ask(setup: Setup, name: str) -> float:
    ref, message = await setup.remote("/user/one"), MESSAGES[name]
    return await rate(lambda: ref.ask(message, Vector))


@case(SMALL_AND_LARGE, baselines.concurrent_asks)
async def ask_64_concurrent(setup: Setup, name: str) -> float:
    ref, message = await setup.remote("/user/one"), MESSAGES[name]
    return await rate(lambda: ref.ask(message, Vector), concurrency=64)


@case(SMALL_AND_LARGE, baselines.asks)
async def ask_blocking(setup: Setup, name: str) -> float:
    """Ask a `def` handler from a thread."""
    ref, message = await setup.remote("/user/thread"), MESSAGES[name]
    return await asyncio.to_thread(blocking_rate, lambda: ref.ask_blocking(message, Vector))


@case(LISTS, baselines.lists)
async def ask_for_list(setup: Setup, name: str) -> float:
    ref = await setup.remote("/user/lists")
    return await rate(lambda: ref.ask(Fetch(name), LISTS[name][0]))


@case(SMALL_AND_LARGE, baselines.queued_asks)
async def ask_local(setup: Setup, name: str) -> float:
    ref, message = (await setup.local()).get_or_spawn("/user/one", lambda: reply), MESSAGES[name]
    return await rate(lambda: ref.ask(message, Vector))


@case(SMALL_AND_LARGE)
async def tell_local(setup: Setup, name: str) -> float:
    ref = (await setup.local()).get_or_spawn("/user/one", lambda: reply)
    return await tell_rate(ref.tell, ref.ask, MESSAGES[name])


@case(SMALL)
async def spawn_ask_and_stop(setup: Setup, name: str) -> float:
    async def live() -> None:
        path = f"/user/session{next(_numbers)}"
        node.spawn(path, reply_and_stop)
        await node.resolve(path).ask(MESSAGES[name])

    node = await setup.local()
    return await rate(live)


async def stream_rate(setup: Setup, fetch: Fetch) -> float:
    async def read() -> None:
        async for _ in ref.ask_stream(fetch, type(MESSAGES[fetch.name])):
            pass

    ref = await setup.remote("/user/stream")
    return await rate(read)


@case(SMALL_AND_LARGE, baselines.items)
async def stream_item(setup: Setup, name: str) -> float:
    count = burst_of(MESSAGES[name])
    return count * await stream_rate(setup, Fetch(name, count))


@case(SMALL_AND_LARGE)
async def stream_of_3(setup: Setup, name: str) -> float:
    return await stream_rate(setup, Fetch(name, 3))


async def workers(setup: Setup) -> tellwire.Group:
    group = (await setup.client()).group("workers")
    await group.when_members(1)
    return group


@case(SMALL_AND_LARGE, baselines.tells)
async def group_tell_any(setup: Setup, name: str) -> float:
    group = await workers(setup)
    return await tell_rate(group.tell_any, group.ask_any, MESSAGES[name])


@case(SMALL_AND_LARGE, baselines.tells)
async def group_send_any(setup: Setup, name: str) -> float:
    group = await workers(setup)
    return await send_rate(group.send_any, group.ask_any, name)


@case(SMALL_AND_LARGE, baselines.asks)
async def group_ask_any(setup: Setup, name: str) -> float:
    group, message = await workers(setup), MESSAGES[name]
    return await rate(lambda: group.ask_any(message, Vector))


@case(SMALL_AND_LARGE, baselines.asks)
async def group_ask_all(setup: Setup, name: str) -> float:
    group, message = await workers(setup), MESSAGES[name]
    return await rate(lambda: group.ask_all(message, Vector))


@case(SMALL_AND_LARGE, baselines.items)
async def publish(setup: Setup, name: str) -> float:
    async def burst() -> None:
        publisher.tell(Fetch(name, count))
        for _ in range(count):
            assert not isinstance(await anext(feed), tellwire.Gap)

    publisher, count = await setup.remote("/user/publisher"), burst_of(MESSAGES[name])
    news = (await setup.client()).group("news")
    async with news.subscribe(type(MESSAGES[name]), capacity=16 << 20) as feed:
        return await rate(burst, operations=count)
