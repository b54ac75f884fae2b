"""Handlers that would otherwise wait for each other, a stalled event loop, and stuck threads."""

import asyncio
import threading
import time

import httpx
import pytest
from conftest import TIMEOUT
from programs.carts import Cart, Command, cart
from programs.shared import Text

import tellwire
from tellwire import testing


@tellwire.message("cart.v0.Cart")
class OldCart:
    item: str = ""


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
        node.entities("cart", store=False, concurrency=1)(watch if is_async else watch_blocking)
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
        node.entities("cart", store=False)(ask_own_entity)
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


async def test_stream_beyond_the_limit_is_refused_until_another_ends(monkeypatch):
    monkeypatch.setattr("tellwire._entities._MAX_STREAMS", 2)
    finish = asyncio.Event()

    async def watch(state: Cart, _: Text):
        yield 1
        await finish.wait()

    async with testing.cluster(1) as (node,):
        node.entities("cart", store=False, concurrency=1)(watch)
        ada = node.entity("cart", "ada")
        streams = [ada.ask_stream(Text(""), timeout=30) for _ in range(2)]
        assert await asyncio.gather(*map(anext, streams)) == [1, 1]
        with pytest.raises(tellwire.ActorFailed, match="too many open streams"):
            await anext(ada.ask_stream(Text(""), timeout=30))
        finish.set()
        assert [item for stream in streams async for item in stream] == []
        assert [item async for item in ada.ask_stream(Text(""), timeout=30)] == [1]


@pytest.mark.parametrize("store", [False, ":memory:"])
async def test_timeout_ends_running_and_queued_turns_of_a_blocked_thread(store):
    release = threading.Event()

    def add(state: Cart, text: Text) -> list[str]:
        state.items.append(text.body)
        release.wait()
        return state.items

    async with testing.cluster(1) as (node,):
        node.entities("cart", store=store, concurrency=1, timeout=2)(add)
        carts = [node.entity("cart", str(key)) for key in range(20)]
        asks = [each.ask(Text("late"), timeout=30) for each in carts]
        for error in await asyncio.gather(*asks, return_exceptions=True):
            assert isinstance(error, tellwire.AskError)
            assert "timed out after" in str(error)
        await asyncio.sleep(0.5)
        assert len(node._actors["/entity/cart"]._inbox) == 0
        release.set()
        for each in carts:
            assert await each.ask(Text("tea"), list[str], timeout=30) == ["tea"]


def wait_for_probes(node, status, text=""):
    deadline = time.monotonic() + TIMEOUT
    for path in ("healthz", "readyz"):
        while True:
            response = httpx.get(f"http://{node._running.page}/{path}", trust_env=False)
            if response.status_code == status and text in response.text:
                break
            assert time.monotonic() < deadline, response.text
            time.sleep(0.1)


def test_dashboard_opens_only_through_its_link():
    with probed_node() as node, tellwire.Node("Shop") as without:
        assert httpx.get(node.dashboard_url, trust_env=False).status_code == 200
        assert httpx.get(f"http://{node._running.page}/", trust_env=False).status_code == 403
        assert without.dashboard_url is None


def probed_node():
    return tellwire.Node("Shop", page="127.0.0.1:0", stall_timeout=1)


def hanging_node(**options):
    node, release = probed_node(), threading.Event()

    @node.entities("cart", store=False, **options)
    def hang(state: Cart, _: Text) -> None:
        release.wait()

    return node, release


async def test_probes_fail_while_the_event_loop_is_blocked():
    async with probed_node() as node:
        wait_for_probes(node, 503)
        await asyncio.to_thread(wait_for_probes, node, 200)


async def test_probes_fail_while_all_threads_of_a_kind_are_stuck(caplog):
    node, release = hanging_node(concurrency=2, timeout=2)
    async with node:
        with pytest.raises(tellwire.AskError, match="timed out after"):
            await node.entity("cart", "ada").ask(Text(""), timeout=30)
        await asyncio.sleep(2)
        await asyncio.to_thread(wait_for_probes, node, 200)
        node.entity("cart", "bob").tell(Text(""))
        await asyncio.to_thread(wait_for_probes, node, 503, "the handler of `cart`")
        assert caplog.text.count("in hang") == 1
        release.set()
        await asyncio.to_thread(wait_for_probes, node, 200)


async def test_stuck_threads_without_a_timeout_are_only_logged(caplog):
    node, release = hanging_node(concurrency=1)
    async with node:
        reply = asyncio.create_task(node.entity("cart", "ada").ask(Text(""), timeout=TIMEOUT))
        while "in hang" not in caplog.text and not reply.done():
            await asyncio.wait([reply], timeout=0.1)
        await asyncio.to_thread(wait_for_probes, node, 200)
        release.set()
        await reply


async def test_probes_fail_while_an_index_build_is_stuck(tmp_path, caplog):
    release = threading.Event()

    def hang(state: Cart) -> list[str]:
        release.wait()
        return state.items

    def host(**options):
        node = probed_node()
        node.entities("cart", store=tmp_path / "carts.db", readable=True, **options)(cart)
        return node

    async with host() as node:
        await node.entity("cart", "ada").ask(Command("add", "tea"), timeout=30)
    async with host(indexes={"items": hang}) as node:
        await asyncio.to_thread(wait_for_probes, node, 503, "the indexes and upgrades of `cart`")
        assert "in hang" in caplog.text
        release.set()
        await asyncio.to_thread(wait_for_probes, node, 200)


@pytest.mark.parametrize("stage", ["index", "upgrade"])
async def test_probes_fail_while_a_turn_is_stuck_outside_its_handler(stage, tmp_path):
    release, store = threading.Event(), tmp_path / "carts.db"

    def index(state: Cart) -> list[str]:
        if "milk" in state.items:
            release.wait()
        return state.items

    def upgrade(state: OldCart) -> Cart:
        if stage == "upgrade":
            release.wait()
        return Cart([state.item])

    def old_cart(state: OldCart, command: Command) -> None:
        state.item = command.item

    old, new = probed_node(), probed_node()
    old.entities("cart", store=store)(old_cart)
    async with old:
        await old.entity("cart", "ada").ask(Command("add", "tea"), timeout=30)
    options = {"upgrades": [upgrade], "indexes": {"items": index} if stage == "index" else {}}
    new.entities("cart", store=store, concurrency=1, timeout=2, **options)(cart)
    async with new:
        with pytest.raises(tellwire.AskError, match="timed out after"):
            await new.entity("cart", "ada").ask(Command("add", "milk"), timeout=30)
        await asyncio.to_thread(wait_for_probes, new, 503, "the handler of `cart`")
        release.set()


async def test_restarted_node_ignores_the_stuck_threads_of_its_previous_run():
    node, release = hanging_node(concurrency=1, timeout=2)
    await node.start()
    with pytest.raises(tellwire.AskError, match="timed out after"):
        await node.entity("cart", "ada").ask(Text(""), timeout=30)
    await asyncio.to_thread(wait_for_probes, node, 503, "the handler of `cart`")
    await node.shutdown(1)
    async with node:
        await asyncio.to_thread(wait_for_probes, node, 200)
    release.set()
