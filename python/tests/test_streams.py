"""Streamed replies, cancellation, and clients that use groups."""

import asyncio
import contextlib
import threading
from collections.abc import AsyncIterator, Iterator
from typing import Any

import pytest
from conftest import Programs
from programs.shared import Text
from test_actors import remote_ref, run

import tellwire
from tellwire import Err, Ok, Result, testing


async def collect(stream: AsyncIterator[Any]) -> list[Any]:
    return [item async for item in stream]


def test_generators_stream_their_items_and_their_exception() -> None:
    def items(text: Text) -> Iterator[Any]:
        yield from range(3000)
        yield from ("a", Text("b"), [1.5], None)
        if text.body == "fail":
            raise KeyError("gone")

    async def async_items(text: Text) -> AsyncIterator[Any]:
        for item in items(text):
            yield item

    async def returned_items(text: Text) -> Iterator[Any]:
        return items(text)

    async def test(a: tellwire.Node, b: tellwire.Node) -> None:
        expected = list(items(Text("")))
        for handler in (items, async_items, returned_items):
            a.spawn(f"/user/{handler.__name__}", handler)
            ref = remote_ref(a, b, f"/user/{handler.__name__}")
            assert await collect(ref.ask_stream(Text(""))) == expected
            received = []
            with pytest.raises(tellwire.ActorFailed) as raised:
                async for item in ref.ask_stream(Text("fail")):
                    received.append(item)
            assert (received, raised.value.exception_type) == (expected, "KeyError")

    run(test)


def test_endless_generator_is_held_back_and_closed_with_its_stream() -> None:
    produced, closed = [0], threading.Event()

    def endless(_: Text) -> Iterator[int]:
        try:
            while True:
                produced[0] += 1
                yield produced[0]
        finally:
            closed.set()

    async def async_endless(text: Text) -> AsyncIterator[int]:
        with contextlib.closing(endless(text)) as numbers:
            for number in numbers:
                yield number

    async def test(a: tellwire.Node, b: tellwire.Node) -> None:
        for handler in (endless, async_endless):
            produced[0] = 0
            closed.clear()
            a.spawn(f"/user/{handler.__name__}", handler)
            async for _ in remote_ref(a, b, f"/user/{handler.__name__}").ask_stream(Text(""), int):
                while produced[0] < 1024:
                    await asyncio.sleep(0.01)
                await asyncio.sleep(0.3)
                break
            assert await asyncio.to_thread(closed.wait, 20)
            assert produced[0] < 4000

    run(test)


def test_cancelling_the_consumer_interrupts_a_waiting_generator() -> None:
    async def test(a: tellwire.Node, b: tellwire.Node) -> None:
        waiting, closed = asyncio.Event(), asyncio.Event()

        @a.actor("/user/stuck")
        async def stuck(text: Text) -> AsyncIterator[str]:
            yield text.body
            try:
                waiting.set()
                await asyncio.sleep(float(text.body))
            finally:
                closed.set()

        ref = remote_ref(a, b, "/user/stuck")
        consumer = asyncio.create_task(collect(ref.ask_stream(Text("3600"))))
        await waiting.wait()
        consumer.cancel()
        await asyncio.wait_for(closed.wait(), 20)
        assert await collect(ref.ask_stream(Text("0"), timeout=None)) == ["0"]

    run(test)


def test_cancelled_asks_are_skipped_and_a_running_handler_notices() -> None:
    async def test(a: tellwire.Node, b: tellwire.Node) -> None:
        started, running = [], asyncio.Event()

        @a.actor("/user/work")
        async def work(text: Text, cx: tellwire.Context) -> None:
            started.append((text.body, cx.is_cancelled))
            if text.body == "first":
                running.set()
                await cx.cancelled()
                started.append((text.body, cx.is_cancelled))

        ref = remote_ref(a, b, "/user/work")
        first = asyncio.create_task(ref.ask(Text("first"), timeout=None))
        await running.wait()
        queued = [asyncio.create_task(ref.ask(Text("queued"), timeout=None)) for _ in range(20)]
        await asyncio.sleep(0.1)
        for ask in [*queued, first]:
            ask.cancel()
            await asyncio.wait([ask])
        await ref.ask(Text("last"), timeout=20)
        assert started == [("first", False), ("first", True), ("last", False)]

    run(test)


def test_stream_from_an_ordinary_handler_is_an_error() -> None:
    async def test(a: tellwire.Node, b: tellwire.Node) -> None:
        @a.actor("/user/plain")
        async def plain(text: Text) -> str:
            return text.body

        with pytest.raises(tellwire.UnexpectedReply, match="use `ask`"):
            await collect(remote_ref(a, b, "/user/plain").ask_stream(Text("x")))

    run(test)


def test_python_client_streams_from_rust_until_it_cancels_or_rust_dies(programs: Programs) -> None:
    rust = programs.rust("serve")
    address = rust.line("tcp://")
    with tellwire.Node("Search", client=True, seeds=[address]) as node:
        assert node.group("echoes").ask_any_blocking(Text("bool"), timeout=20) is True
        words = node.resolve(f"{address}/user/words")
        assert list(words.ask_stream_blocking(Text("green tea"))) == [Text("green"), Text("tea")]
        with pytest.raises(tellwire.ActorFailed, match="requested failure") as raised:
            list(words.ask_stream_blocking(Text("fail")))
        assert raised.value.exception_type is None
        for _ in words.ask_stream_blocking(Text("tea forever")):
            break
        rust.line("cancelled", timeout=20)
        with pytest.raises(tellwire.StreamLost):
            for _ in words.ask_stream_blocking(Text("tea forever")):
                rust.kill()


@tellwire.message("test.v1.Notes")
class Notes:
    letters: int = 0


def test_rust_client_calls_python_groups_and_entities(programs: Programs) -> None:
    node = tellwire.Node("Search")

    @node.actor("/user/spell", group="spellers")
    def spell(text: Text) -> Iterator[str]:
        yield from text.body

    @node.actor("/user/split", group="splitters")
    async def split(text: Text) -> list[Text]:
        return [Text(word) for word in text.body.split()]

    @node.actor("/user/find", group="finders")
    async def find(text: Text) -> Text | None:
        return text if text.body else None

    @node.actor("/user/check", group="checkers")
    async def check(text: Text) -> Result[int, str]:
        return Ok(len(text.body)) if text.body else Err("empty")

    @node.entities("notes", store=False)
    async def notes(state: Notes, text: Text) -> int:
        state.letters += len(text.body)
        return state.letters

    async def main() -> list[str]:
        async with node:
            rust = programs.rust("client", node.address)
            assert await asyncio.to_thread(rust.wait) == 0, rust.seen
            return rust.seen

    assert asyncio.run(main()) == [
        'Ok("t")',
        'Ok("e")',
        'Ok("a")',
        'Ok([Text { body: "green" }, Text { body: "tea" }])',
        'Ok(Some(Text { body: "green tea" }))',
        "Ok(Ok(9))",
        "Ok([])",
        "Ok(None)",
        'Ok(Err("empty"))',
        "Ok(3)",
        "Ok(6)",
    ]


def test_client_is_not_a_member() -> None:
    async def test(a: tellwire.Node, b: tellwire.Node) -> None:
        @b.actor("/user/spell", group="spellers")
        async def spell(text: Text) -> AsyncIterator[str]:
            for letter in text.body:
                yield letter

        async with testing.client(a) as client:
            spellers = client.group("spellers")
            await spellers.when_members(1)
            assert await collect(spellers.ask_stream(Text("ab"), str)) == ["a", "b"]
            assert len(a.cluster.members()) == 2

    run(test)
