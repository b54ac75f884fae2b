"""Python actors: message dispatch, replies and failures."""

from __future__ import annotations

import asyncio
import functools
import sys
import threading
from typing import Any

import pytest
from programs.shared import Text, Vector

import tellwire
from tellwire import testing


def run(test: Any) -> None:
    """Run a test on a cluster of two nodes, with a timeout of 60 s."""

    async def main() -> None:
        async with testing.cluster(2) as (a, b):
            await asyncio.wait_for(test(a, b), 60)

    asyncio.run(main())


def remote_ref(a: tellwire.Node, b: tellwire.Node, path: str) -> tellwire.Ref:
    return b.resolve(a.address + path)


def test_handler_return_value_is_the_reply() -> None:
    async def test(a: tellwire.Node, b: tellwire.Node) -> None:
        values: dict[str, Any] = {
            "none": None,
            "int": 5,
            "str": "x",
            "vector": Vector([1.0]),
            "float": 0.5,
        }

        async def handle(text: Text) -> Any:
            return values[text.body]

        a.spawn("/user/async", handle)

        @a.actor("/user/thread")
        def thread(text: Text) -> Any:
            assert threading.current_thread() is not threading.main_thread()
            return values[text.body]

        for path in ("/user/async", "/user/thread"):
            for name, value in values.items():
                assert await remote_ref(a, b, path).ask(Text(name)) == value

    run(test)


def test_handler_exception_fails_the_ask_and_actor_continues() -> None:
    async def test(a: tellwire.Node, b: tellwire.Node) -> None:
        def act(text: Text) -> Any:
            if text.body == "exit":
                sys.exit(3)
            if text.body == "object":
                return object()
            if text.body == "raise":
                raise ValueError("no such text")
            return None

        async def act_async(text: Text) -> Any:
            if text.body == "cancel":
                raise asyncio.CancelledError
            return act(text)

        a.spawn("/user/thread", act)
        a.spawn("/user/async", act_async)
        for path in ("/user/thread", "/user/async"):
            for body, expected in {
                "raise": "ValueError: no such text",
                "exit": "SystemExit: 3",
                "object": "MessageError: invalid reply type object; "
                "return an instance of a `@message` class",
            }.items():
                with pytest.raises(tellwire.ActorFailed) as raised:
                    await remote_ref(a, b, path).ask(Text(body))
                assert (str(raised.value), raised.value.may_have_run) == (expected, True)
            assert await remote_ref(a, b, path).ask(Text("fine")) is None
        with pytest.raises(tellwire.ActorFailed, match="CancelledError"):
            await remote_ref(a, b, "/user/async").ask(Text("cancel"))

    run(test)


def test_batch_handler_fails_single_asks_or_the_whole_batch() -> None:
    async def test(a: tellwire.Node, b: tellwire.Node) -> None:
        sizes: list[int] = []

        @a.actor("/user/batch", batch=4, gather=0.05)
        async def batch(texts: list[Text]) -> list[Any]:
            sizes.append(len(texts))
            if texts[0].body == "short":
                return []
            return [ValueError("odd") if text.body == "odd" else len(text.body) for text in texts]

        ref = remote_ref(a, b, "/user/batch")
        asks = [ref.ask(Text(body)) for body in ("a", "odd", "abc", "ab", "a", "b")]
        replies = await asyncio.gather(*asks, return_exceptions=True)
        assert [str(reply) for reply in replies] == ["1", "ValueError: odd", "3", "2", "1", "1"]
        assert max(sizes) <= 4 and len(sizes) < 6
        with pytest.raises(tellwire.ActorFailed, match="returned 0 results; expected 1"):
            await ref.ask(Text("short"))

    run(test)


def test_messages_are_ordered_by_default_and_overlap_with_concurrency() -> None:
    async def test(a: tellwire.Node, b: tellwire.Node) -> None:
        seen: list[int] = []
        all_started, running = asyncio.Event(), 0

        @a.actor("/user/order")
        async def order(text: Text) -> None:
            seen.append(int(text.body))
            await asyncio.sleep(0)

        @a.actor("/user/eight", concurrency=8)
        async def eight(text: Text) -> None:
            nonlocal running
            running += 1
            if running == 8:
                all_started.set()
            await all_started.wait()

        ref = remote_ref(a, b, "/user/order")
        for number in range(1_000):
            await ref.send(Text(str(number)))
        await ref.ask(Text("1000"))
        assert seen == list(range(1_001))
        await asyncio.gather(*(remote_ref(a, b, "/user/eight").ask(Text("x")) for _ in range(8)))

        barrier = threading.Barrier(4)

        @a.actor("/user/threads", concurrency=4)
        def threads(text: Text) -> None:
            barrier.wait(30)

        await asyncio.gather(*(remote_ref(a, b, "/user/threads").ask(Text("x")) for _ in range(4)))

    run(test)


def test_context_defers_replies_and_stops_the_actor() -> None:
    async def test(a: tellwire.Node, b: tellwire.Node) -> None:
        @a.actor("/user/later")
        async def later(text: Text, cx: tellwire.Context) -> str:
            assert cx.is_ask and cx.sender is None and cx.path == f"{a.address}/user/later"
            asyncio.get_running_loop().call_later(0.01, cx.take_reply().send, Vector([9.0]))
            if text.body == "stop":
                cx.stop()
            return "ignored"

        ref = remote_ref(a, b, "/user/later")
        assert await ref.ask(Text("x")) == Vector([9.0])
        end = asyncio.ensure_future(ref.watch())
        await asyncio.sleep(0)
        assert await ref.ask(Text("stop")) == Vector([9.0])
        assert await end == (ref.path, "stopped")

        letters = a.dead_letters()
        next_letter = asyncio.ensure_future(letters.__anext__())

        @a.actor("/user/once")
        async def once(text: Text, cx: tellwire.Context) -> None:
            # Let the second message arrive, so that stopping turns the message into a dead letter.
            while not waiting.done():
                await asyncio.sleep(0)
            cx.stop()

        ref = remote_ref(a, b, "/user/once")
        waiting = asyncio.ensure_future(asyncio.sleep(0.05))
        for _ in range(2):
            await ref.send(Text("x"))
        assert (await next_letter).reason == "actor_stopped"

    run(test)


def test_object_actor_dispatches_to_methods_with_local_string_annotations() -> None:
    @tellwire.message("test.v1.Local")
    class Local:
        field: int

    class Cart:
        def __init__(self) -> None:
            self.count = 0

        @tellwire.on
        async def add(self, item: Local) -> None:
            self.count += item.field

        @tellwire.on
        async def total(self, text: Text | Vector) -> int:
            return self.count

    async def test(a: tellwire.Node, b: tellwire.Node) -> None:
        a.spawn("/user/cart", Cart())
        cart = remote_ref(a, b, "/user/cart")
        cart.tell(Local(2))
        cart.tell(Local(3))
        assert await cart.ask(Text("x"), int) == 5
        assert await cart.ask(Vector([]), int) == 5

    run(test)


def test_expired_ask_is_skipped() -> None:
    async def test(a: tellwire.Node, b: tellwire.Node) -> None:
        seen: list[str] = []
        release = asyncio.Event()

        @a.actor("/user/slow", concurrency=1)
        async def slow(text: Text) -> None:
            seen.append(text.body)
            await release.wait()

        ref = remote_ref(a, b, "/user/slow")
        first = asyncio.ensure_future(ref.ask(Text("first"), timeout=50))
        while not seen:
            await asyncio.sleep(0.001)
        with pytest.raises(tellwire.AskTimeout):
            await ref.ask(Text("late"), timeout=0.05)
        # Wait until the ask has also expired on the actor's node.
        await asyncio.sleep(0.2)
        release.set()
        await first
        await ref.ask(Text("last"))
        assert seen == ["first", "last"]

    run(test)


def test_handler_with_invalid_message_annotation_is_rejected() -> None:
    node = tellwire.Node("Test")
    with pytest.raises(tellwire.MessageError, match="must annotate the message parameter"):

        @node.actor("/user/a")
        def unannotated(text):  # type: ignore[no-untyped-def]
            pass

    with pytest.raises(tellwire.MessageError, match="must take a list"):

        @node.actor("/user/a", batch=3)
        def single(text: Text) -> None:
            pass

    with pytest.raises(tellwire.MessageError, match="requires the `batch` option"):

        @node.actor("/user/a")
        def many(texts: list[Text]) -> None:
            pass

    with pytest.raises(tellwire.MessageError, match="int is not a message type"):

        @node.actor("/user/a")
        def number(value: int) -> None:
            pass


def test_undecodable_message_becomes_a_dead_letter() -> None:
    async def test(a: tellwire.Node, b: tellwire.Node) -> None:
        letters = a.dead_letters()
        first = asyncio.ensure_future(letters.__anext__())
        await asyncio.sleep(0)

        @a.actor("/user/text")
        async def text(text: Text) -> None:
            pass

        ref = remote_ref(a, b, "/user/text")
        ref._actor.tell("messagepack:embed.v1.Text", b"\x80")
        letter = await first
        assert (letter.reason, letter.manifest) == ("undecodable", "messagepack:embed.v1.Text")
        assert letter.detail == "Object missing required field `body`"
        await ref.ask(Text("still there"))

    run(test)


def test_unsent_deferred_reply_counts_as_unfinished_work_at_shutdown(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def test(a: tellwire.Node, b: tellwire.Node) -> None:
        replies: asyncio.Queue[tellwire.Reply] = asyncio.Queue()

        @a.actor("/user/never")
        async def never(text: Text, cx: tellwire.Context) -> None:
            replies.put_nowait(cx.take_reply())

        asked = asyncio.ensure_future(remote_ref(a, b, "/user/never").ask(Text("x"), timeout=30))
        reply = await replies.get()
        await a.shutdown(2)
        with pytest.raises(tellwire.ActorFailed, match="shut down before the handler finished"):
            await asked
        assert "unfinished work" in caplog.text
        reply.send()

    run(test)


def test_reply_handle_dropped_by_thread_handler_fails_the_ask() -> None:
    async def test(a: tellwire.Node, b: tellwire.Node) -> None:
        @a.actor("/user/drops")
        def drops(text: Text, cx: tellwire.Context) -> None:
            cx.take_reply()

        with pytest.raises(tellwire.AskError) as raised:
            await remote_ref(a, b, "/user/drops").ask(Text("x"), timeout=20)
        assert raised.value.reason == "no_reply"

    run(test)


def test_unencodable_batch_reply_fails_only_its_own_ask() -> None:
    async def test(a: tellwire.Node, b: tellwire.Node) -> None:
        @a.actor("/user/batch", batch=3, gather=0.2)
        async def batch(texts: list[Text]) -> list[Vector]:
            values: dict[str, Any] = {"good": 1.0, "bad": object()}
            return [Vector([values[text.body]]) for text in texts]

        ref = remote_ref(a, b, "/user/batch")
        asks = [ref.ask(Text(body), Vector | None) for body in ("good", "bad", "good")]
        first, bad, last = await asyncio.gather(*asks, return_exceptions=True)
        assert first == last == Vector([1.0]) and isinstance(bad, tellwire.ActorFailed)

    run(test)


def test_returned_exception_fails_the_ask() -> None:
    async def test(a: tellwire.Node, b: tellwire.Node) -> None:
        @a.actor("/user/no")
        async def no(text: Text) -> Exception:
            return ValueError("invalid text")

        with pytest.raises(tellwire.ActorFailed, match="ValueError: invalid text"):
            await remote_ref(a, b, "/user/no").ask(Text("x"))

    run(test)


def test_spawn_rejects_classes_and_extra_parameters() -> None:
    def handler(text: Text, cx: Any) -> None:
        pass

    node = tellwire.Node("Search")
    for invalid, expected in [(handler, "unexpected parameter `cx`"), (Text, "is a class")]:
        with pytest.raises(tellwire.MessageError, match=expected):
            node.spawn("/user/wrong", invalid)


def test_actor_continues_after_an_unprintable_exception(
    caplog: pytest.LogCaptureFixture,
) -> None:
    # Suppress the log, because pytest could not serialize these messages in a report either.
    caplog.set_level("CRITICAL", "tellwire")

    class Unprintable(Exception):
        def __str__(self) -> str:
            raise RuntimeError

    async def test(a: tellwire.Node, b: tellwire.Node) -> None:
        @a.actor("/user/odd")
        def odd(text: Text) -> None:
            raise Unprintable if text.body == "unprintable" else ValueError("M\udcfcller")

        for body, expected in [
            ("name", "udcfcller"),
            ("unprintable", "Unprintable: "),
            ("name", "udcfcller"),
        ]:
            with pytest.raises(tellwire.ActorFailed, match=expected):
                await remote_ref(a, b, "/user/odd").ask(Text(body))

    run(test)


def test_run_rejects_an_invalid_deadline() -> None:
    for deadline in (-1.0, float("inf"), float("nan")):
        with pytest.raises(ValueError, match="invalid deadline"):
            tellwire.Node("Search").run(deadline)


def test_decorator_can_supply_extra_handler_arguments() -> None:
    def greet(text: Text, greeting: str) -> str:
        return f"{greeting} {text.body}"

    @functools.wraps(greet)
    def wrapped(text: Text) -> str:
        return greet(text, "hello")

    async def test(a: tellwire.Node, b: tellwire.Node) -> None:
        a.spawn("/user/greet", wrapped)
        assert await remote_ref(a, b, "/user/greet").ask(Text("ada")) == "hello ada"

    run(test)
