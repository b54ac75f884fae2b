"""Publishing, subscriptions and presence, on members and clients."""

import asyncio
import threading

import pytest
from conftest import Programs
from programs.shared import Raw, Text

import tellwire
from tellwire import Gap, testing


@tellwire.message("publish.v1.Push")
class Push:
    number: int = 0


@tellwire.message("publish.v1.Blob")
class Blob:
    data: bytes


@tellwire.message("publish.v1.Count")
class Count:
    value: int = 0


@tellwire.message("publish.v1.Step")
class Step:
    ending: str = "commit"


async def take(feed: tellwire.Subscription, count: int) -> list:
    return [await anext(feed) for _ in range(count)]


async def until(changes: tellwire.Subscription, expected: list[str]) -> None:
    while await anext(changes) != expected:
        pass


async def test_primitives_are_published_like_messages() -> None:
    values = ["text", 7, 1.5, True, None, Push(1)]
    async with testing.cluster(2) as (node, other):

        @node.entities("echo", store=False)
        async def echo(_: Count, step: Step, cx: tellwire.EntityContext) -> None:
            cx.publish("room", step.ending)

        feed = await other.group("room").subscribe(str | int | float | bool | Push | None)
        texts = await node.group("room").subscribe(str)
        for value in values:
            node.group("room").publish(value)
        assert await take(feed, len(values)) == values
        assert await take(texts, 2) == ["text", Gap()]
        await node.entity(echo, "a").ask(Step("committed"), timeout=60)
        assert await anext(feed) == "committed"


async def test_members_and_clients_receive_each_other_in_order() -> None:
    async with testing.cluster(2, allow_subscribers=True) as (a, b), testing.client(a) as client:
        rooms = [node.group("room") for node in (a, b, client)]
        feeds = [await room.subscribe(Push | Blob) for room in rooms]
        sent = [*map(Push, range(600)), Blob(b"\xff")]
        for room in rooms:
            for message in sent:
                room.publish(message)
            for feed in feeds:
                assert await take(feed, len(sent)) == sent


async def test_rust_and_python_receive_each_other(programs: Programs) -> None:
    async with tellwire.Node("Search") as node:
        programs.rust("publish", node.address)
        async with node.group("texts").presence_changes() as changes:
            await until(changes, ["rust"])
        echoes = await node.group("echoes").subscribe(Text)
        raw = await node.group("bytes").subscribe(Raw)
        node.group("texts").publish(Text("tea"))
        assert await anext(echoes) == Text("tea")
        assert await anext(raw) == Raw(b"tea")


async def test_client_is_refused_without_allow_subscribers() -> None:
    async with testing.cluster(1) as (member,), testing.client(member) as client:
        room = client.group("room")
        for refused in (room.subscribe(Push), room.presence_changes(), room.present()):
            with pytest.raises(tellwire.SubscribeError, match="allow_subscribers=True") as caught:
                await refused
            assert caught.value.reason == "not_allowed"
        with pytest.raises(tellwire.PublishError) as unpublished:
            room.publish(Push())
        assert unpublished.value.reason == "not_allowed"


async def test_invalid_arguments_are_refused() -> None:
    async with testing.cluster(1) as (node,):
        room = node.group("room")
        with pytest.raises(tellwire.MessageError):
            room.subscribe(dict)
        with pytest.raises(tellwire.MessageError):
            room.publish({})
        with pytest.raises(ValueError, match="capacity"):
            room.subscribe(Push, capacity=-1)
        with pytest.raises(tellwire.SubscribeError) as label:
            await room.subscribe(Push, present_as="x" * 257)
        with pytest.raises(tellwire.PublishError) as name:
            node.group("").publish(Push())
        assert (label.value.reason, name.value.reason) == ("invalid_label", "invalid_name")


async def test_slow_subscriber_gets_a_gap_and_the_newest_messages() -> None:
    async with testing.cluster(1) as (node,):
        room = node.group("room")
        async with room.subscribe(Push, capacity=1024) as slow, room.subscribe(Push) as fast:
            for number in range(100):
                room.publish(Push(number))
                assert await anext(fast) == Push(number)
            gap, oldest = await take(slow, 2)
            assert gap == Gap() and oldest.number > 0
            rest = [Push(number) for number in range(oldest.number + 1, 100)]
            assert await take(slow, len(rest)) == rest


async def test_unreadable_message_becomes_a_gap() -> None:
    async with testing.cluster(1) as (node,), node.group("room").subscribe(Push) as feed:
        for message in (Push(1), Count(), Push(2), Push("text"), Push(3)):
            node.group("room").publish(message)
        assert await take(feed, 5) == [Push(1), Gap(), Push(2), Gap(), Push(3)]


async def test_cancelled_wait_loses_no_message() -> None:
    async with testing.cluster(1) as (node,), node.group("room").subscribe(Push) as feed:
        for number in range(200):
            waiting = asyncio.ensure_future(anext(feed))
            await asyncio.sleep(0)
            node.group("room").publish(Push(number))
            # This call blocks the loop, so that the wait completes only on the side of Rust.
            node._running.explain(None)
            waiting.cancel()
            assert await anext(feed) == Push(number)


async def test_iteration_ends_at_close_and_when_the_node_stops() -> None:
    async def drain(feed: tellwire.Subscription) -> list:
        return [item async for item in feed]

    async with testing.cluster(1) as (node,):
        room = node.group("room")
        feeds = [await room.subscribe(Push), await room.subscribe(Push)]
        closed, stopped = (asyncio.create_task(drain(feed)) for feed in feeds)
        presence = asyncio.create_task(drain(await room.presence_changes()))
        await room.present()
        feeds[0].close()
        assert await closed == []
    assert await stopped == []
    assert await presence == [[]]


async def test_presence_follows_the_subscriptions() -> None:
    async with testing.cluster(2, allow_subscribers=True) as (a, b), testing.client(a) as client:
        room = client.group("room")
        async with room.presence_changes() as changes, b.group("room").presence_changes() as at_b:
            assert await anext(changes) == []
            bob = await b.group("room").subscribe(Push, present_as="bob")
            async with room.subscribe(Push, present_as="ada"):
                await until(changes, ["ada", "bob"])
                await until(at_b, ["ada", "bob"])
                assert await room.present() == ["ada", "bob"]
            await until(at_b, ["bob"])
            bob.close()
            await until(changes, [])


@pytest.mark.parametrize("store", [":memory:", False])
async def test_rolled_back_turn_publishes_nothing(store: str | bool) -> None:
    async with testing.cluster(1) as (node,), node.group("room").subscribe(Push) as feed:

        @node.entities("counter", store=store)
        def counter(state: Count, step: Step, cx: tellwire.EntityContext) -> None:
            state.value += step.ending != "unchanged"
            cx.publish("room", Push(state.value))
            if step.ending == "raise":
                raise RuntimeError("failed")
            if step.ending == "refuse":
                raise tellwire.Refuse
            if step.ending == "invalid name":
                cx.publish("", Push())

        entity = node.entity("counter", "1")
        await entity.ask(Step(), timeout=30)
        await entity.ask(Step("refuse"))
        with pytest.raises(tellwire.ActorFailed):
            await entity.ask(Step("raise"))
        if store:
            # Rust rolls this turn back, after it has staged the first message.
            with pytest.raises(tellwire.AskError):
                await entity.ask(Step("invalid name"))
        await entity.ask(Step("unchanged"), timeout=30)
        await entity.ask(Step())
        assert await take(feed, 3) == [Push(1), Push(1), Push(2)]


@pytest.mark.parametrize("is_async", [True, False])
async def test_task_and_actor_publish_while_they_run(is_async: bool) -> None:
    received = threading.Event()

    def blocking_task(push: Push, cx: tellwire.TaskContext) -> None:
        cx.publish("room", push)
        received.wait()

    async def async_task(push: Push, cx: tellwire.TaskContext) -> None:
        await asyncio.sleep(0)
        cx.publish("room", push)
        await asyncio.to_thread(received.wait)

    def blocking_actor(push: Push, cx: tellwire.Context) -> None:
        cx.publish("room", push)
        received.wait()

    async def async_actor(push: Push, cx: tellwire.Context) -> None:
        cx.publish("room", push)
        await asyncio.to_thread(received.wait)

    async with testing.cluster(1) as (node,), node.group("room").subscribe(Push) as feed:
        node.task("work", store=":memory:")(async_task if is_async else blocking_task)
        node.spawn("/user/work", async_actor if is_async else blocking_actor)

        @node.entities("starter", store=":memory:")
        def starter(state: Count, message: Push | Step, cx: tellwire.EntityContext) -> None:
            if isinstance(message, Push):
                cx.start_task("work", message, then=Step())

        try:
            await node.entity("starter", "1").ask(Push(1), timeout=30)
            assert await anext(feed) == Push(1)
            node.resolve("/user/work").tell(Push(2))
            assert await anext(feed) == Push(2)
        finally:
            received.set()


async def test_joined_actor_receives_a_message_with_its_sender() -> None:
    received = asyncio.Queue()
    async with testing.cluster(2) as (a, b):

        @b.actor("/user/listener", group="room")
        async def listener(push: Push, cx: tellwire.Context) -> None:
            received.put_nowait((push, str(cx.sender)))

        @a.actor("/user/speaker")
        def speaker(push: Push, cx: tellwire.Context) -> None:
            cx.publish("room", push)

        await a.group("room").when_members(1)
        await a.resolve("/user/speaker").ask(Push(7))
        assert await received.get() == (Push(7), f"{a.address}/user/speaker")
