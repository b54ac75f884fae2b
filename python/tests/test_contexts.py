"""The context variables of actors, and event loops that start their tasks eagerly."""

import asyncio
import contextvars
import sys

import pytest

import tellwire
from tellwire import testing

user = contextvars.ContextVar("user", default="anonymous")
needs_eager_tasks = pytest.mark.skipif(sys.version_info < (3, 12), reason="needs eager tasks")


@tellwire.message("contexts.v1.Request")
class Request:
    user: str = ""


def blocking(request: Request) -> str:
    if request.user:
        user.set(request.user)
    return user.get()


async def awaiting(request: Request) -> str:
    blocking(request)
    await asyncio.sleep(0)
    return user.get()


def batch(requests: list[Request]) -> list[str]:
    return list(map(blocking, requests))


async def awaiting_batch(requests: list[Request]) -> list[str]:
    return batch(requests)


@pytest.mark.parametrize("handler", [blocking, awaiting, batch, awaiting_batch])
async def test_each_message_of_an_actor_has_its_own_context(handler) -> None:
    async with testing.cluster(1) as (node,):
        node.spawn("/user/profile", handler, batch=1 if "batch" in handler.__name__ else None)
        profile = node.resolve("/user/profile")
        asks = [profile.ask(Request(name), timeout=60) for name in ("ada", "") * 20]
        assert await asyncio.gather(*asks) == ["ada", "anonymous"] * 20


@pytest.mark.parametrize("is_async", [False, True], ids=["def", "async def"])
async def test_stream_of_an_actor_has_the_context_of_its_message(is_async: bool) -> None:
    def names(request: Request) -> object:
        blocking(request)
        return (user.get() for _ in range(2))

    async def names_async(request: Request) -> object:
        return names(request)

    async with testing.cluster(1) as (node,):
        node.spawn("/user/names", names_async if is_async else names)
        for sent, seen in (("ada", "ada"), ("", "anonymous")):
            stream = node.resolve("/user/names").ask_stream(Request(sent), timeout=60)
            assert [item async for item in stream] == [seen, seen]


async def test_actor_inherits_the_context_of_the_start_and_not_of_its_spawner() -> None:
    user.set("starter")
    async with testing.cluster(1) as (node,):
        user.set("ada")
        child = node.get_or_spawn("/user/child", lambda: awaiting)
        assert await child.ask(Request(), timeout=60) == "starter"


@needs_eager_tasks
async def test_eager_workers_do_not_start_within_each_other() -> None:
    asyncio.get_running_loop().set_task_factory(asyncio.eager_task_factory)
    barrier = asyncio.Barrier(1000)
    async with testing.cluster(1) as (node,):

        @node.actor("/user/fetch", concurrency=1000)
        async def fetch(_: Request) -> None:
            await barrier.wait()

        ref = node.resolve("/user/fetch")
        await asyncio.gather(*(ref.ask(Request(), timeout=20) for _ in range(1000)))


@needs_eager_tasks
async def test_eager_worker_cannot_ask_itself() -> None:
    asyncio.get_running_loop().set_task_factory(asyncio.eager_task_factory)
    async with testing.cluster(1) as (node,):

        @node.actor("/user/me")
        async def me(request: Request) -> None:
            await node.resolve("/user/me").ask(request, timeout=1)

        with pytest.raises(tellwire.ActorFailed, match="cannot ask itself"):
            await node.resolve("/user/me").ask(Request(), timeout=60)


@needs_eager_tasks
async def test_cancelled_turn_cleans_up_in_eager_tasks() -> None:
    asyncio.get_running_loop().set_task_factory(asyncio.eager_task_factory)
    closed = asyncio.Event()

    async def close() -> None:
        await asyncio.sleep(0.01)
        closed.set()

    async with testing.cluster(1) as (node,):

        @node.entities("slow", store=False, timeout=0.2)
        async def slow(_: Request, __: Request) -> None:
            try:
                await asyncio.Event().wait()
            finally:
                await asyncio.gather(close())

        with pytest.raises(tellwire.ActorFailed):
            await node.entity(slow, "a").ask(Request(), timeout=60)
        await asyncio.wait_for(closed.wait(), 10)
