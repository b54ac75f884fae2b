"""Handlers that would otherwise wait for each other, and a stalled event loop."""

import asyncio
import threading
import time

import httpx
import pytest
from conftest import TIMEOUT
from programs.carts import Cart
from programs.shared import Text

import tellwire
from tellwire import testing


@pytest.mark.parametrize("is_async", [True, False])
async def test_streams_leave_the_slots_of_a_kind_to_turns(is_async):
    finish = threading.Event()

    def watch_blocking(state: Cart, _: Text):
        yield 1
        finish.wait(TIMEOUT)

    async def watch(state: Cart, _: Text):
        yield 1
        await asyncio.to_thread(finish.wait, TIMEOUT)

    async with testing.cluster(1) as (node,):
        node.entities("cart", concurrency=1)(watch if is_async else watch_blocking)
        streams = [
            node.entity("cart", str(key)).ask_stream(Text(""), timeout=30) for key in range(9)
        ]
        assert await asyncio.gather(*map(anext, streams)) == [1] * 9
        finish.set()
        assert [item for stream in streams async for item in stream] == []


async def test_self_ask_fails_at_once_but_a_background_task_may_ask():
    later = []

    async def ask_own_entity(state: Cart, text: Text, cx: tellwire.EntityContext) -> str:
        if text.body:
            return text.body
        own = cx.node.entity("cart", cx.key)
        later.append(asyncio.create_task(own.ask(Text("later"), timeout=30)))
        await asyncio.sleep(0.01)
        return await own.ask(text, timeout=None)

    def ask_own_actor(text: Text, cx: tellwire.Context) -> None:
        cx.node.resolve(cx.path).ask_blocking(text, timeout=None)

    async with testing.cluster(1) as (node,):
        node.entities("cart")(ask_own_entity)
        node.spawn("/user/own", ask_own_actor)
        for target in (node.entity("cart", "ada"), node.resolve("/user/own")):
            with pytest.raises(tellwire.ActorFailed, match="cannot ask itself"):
                await target.ask(Text(""), timeout=30)
        assert await later[0] == "later"


async def test_due_timer_does_not_fire_after_its_cancellation_or_replacement():
    fired = asyncio.Queue()

    async def handle(text: Text, cx: tellwire.Context) -> None:
        if text.body != "start":
            fired.put_nowait(text.body)
            return
        for name in ("cancelled", "replaced"):
            cx.start_timer(name, Text(name), after=0)
        await asyncio.sleep(0.2)
        cx.cancel_timer("cancelled")
        cx.start_timer("replaced", Text("replacement"), after=0)

    async with testing.cluster(1) as (node,):
        node.spawn("/user/timers", handle)
        node.resolve("/user/timers").tell(Text("start"))
        assert await fired.get() == "replacement"


async def test_probes_fail_while_the_event_loop_is_blocked():
    def wait_for_status(status: int) -> None:
        deadline = time.monotonic() + TIMEOUT
        for path in ("healthz", "readyz"):
            while (
                httpx.get(f"http://{node._running.page}/{path}", trust_env=False).status_code
                != status
            ):
                assert time.monotonic() < deadline
                time.sleep(0.1)

    async with tellwire.Node("Shop", page="127.0.0.1:0", stall_timeout=1) as node:
        wait_for_status(503)
        await asyncio.to_thread(wait_for_status, 200)
