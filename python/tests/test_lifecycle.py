"""Hooks, timers, batches, and the replacement of actors."""

import asyncio
import os
import signal
import socket
import stat
import sys
import threading
from contextlib import suppress
from typing import Any

import pytest
from conftest import Programs, reserve_ports
from programs.shared import Raw, Script, Text
from test_actors import remote_ref, run

import tellwire


def test_serve_runs_hooks_and_timers_until_a_signal() -> None:
    node, events = tellwire.Node("Search"), []
    node.on_start(lambda: events.append("start"))
    node.on_stop(lambda: events.append("second stop"))
    node.on_stop(lambda: 1 / 0)

    @node.on_stop
    async def stop() -> None:
        events.append("first stop")

    @node.every(0.01)
    async def tick() -> None:
        if events.count("tick") < 3:
            events.append("tick")
            raise ValueError("the timer continues")
        if "signal" not in events:
            events.append("signal")
            os.kill(os.getpid(), signal.SIGTERM)

    # Only the main thread receives signals.
    if threading.current_thread() is not threading.main_thread():
        pytest.skip("the tests do not run on the main thread")
    assert asyncio.run(node.serve()) is True
    assert events == ["start", "tick", "tick", "tick", "signal", "first stop", "second stop"]


def test_failing_start_hook_releases_the_port() -> None:
    endpoint = f"tcp://127.0.0.1:{reserve_ports(1)}"
    node = tellwire.Node("Search", listen=endpoint)
    node.on_start(lambda: 1 / 0)
    with pytest.raises(ZeroDivisionError):
        asyncio.run(node.start())
    with tellwire.Node("Search", listen=endpoint, downing="keep-oldest"):
        pass
    with pytest.raises(tellwire.StartError, match="expected keep-majority"):
        tellwire.Node("Search", downing="keep-all").start_blocking()


def test_actor_timers_repeat_until_cancelled() -> None:
    async def test(a: tellwire.Node, b: tellwire.Node) -> None:
        seen, done = [], threading.Event()

        @a.actor("/user/timed")
        def timed(text: Text, cx: tellwire.Context) -> None:
            seen.append(text.body)
            if text.body == "start":
                cx.start_timer("tick", Text("replaced"), after=0.5)
                cx.start_timer("tick", Text("tick"), every=0.02)
                with pytest.raises(tellwire.MessageError):
                    cx.start_timer("other", Script(""), after=1)
            elif text.body == "end":
                done.set()
            elif len(seen) == 4:
                cx.cancel_timer("tick")
                cx.start_timer("end", Text("end"), after=0.7)

        await remote_ref(a, b, "/user/timed").ask(Text("start"))
        assert await asyncio.to_thread(done.wait, 30)
        assert seen == ["start", "tick", "tick", "tick", "end"]

    run(test)


def test_each_batch_method_gets_its_own_messages_in_order() -> None:
    calls = []

    class Model:
        @tellwire.on
        async def scripts(self, scripts: list[Script]) -> None:
            calls.append(scripts)

        @tellwire.on
        async def texts(self, texts: list[Text]) -> None:
            calls.append(texts)

    async def test(a: tellwire.Node, b: tellwire.Node) -> None:
        a.spawn("/user/model", Model(), batch=4, gather=600)
        ref = remote_ref(a, b, "/user/model")
        for message in (Text("a"), Text("b"), Script("c")):
            ref.tell(message)
        await ref.ask(Text("d"), timeout=30)
        assert calls == [[Text("a"), Text("b")], [Script("c")], [Text("d")]]

    run(test)


def test_full_batch_of_large_messages_ends_the_gather_delay() -> None:
    async def test(a: tellwire.Node, b: tellwire.Node) -> None:
        @a.actor("/user/model", batch=32, gather=600)
        def model(images: list[Raw]) -> list[int]:
            return [len(images)] * len(images)

        ref = remote_ref(a, b, "/user/model")
        asks = (ref.ask(Raw(bytes(602_112)), timeout=50) for _ in range(32))
        assert await asyncio.gather(*asks) == [32] * 32

    run(test)


def test_refused_replacement_keeps_the_running_actor(caplog: pytest.LogCaptureFixture) -> None:
    def replying(reply: str) -> Any:
        async def handle(_: Text) -> str:
            return reply

        return handle

    async def test(a: tellwire.Node, b: tellwire.Node) -> None:
        @tellwire.message("test.v1.Late")
        class Late:
            field: int

        async def late(message: Late) -> None: ...

        ref = a.get_or_spawn("/user/a", lambda: replying("first"))
        assert a.get_or_spawn("/user/a", lambda: 1 / 0) == ref
        with pytest.raises(tellwire.MessageError):
            a.spawn("/user/a", late)
        for options in ({"concurrency": 0}, {"batch": 0}, {"capacity": -1}, {"group": ""}):
            with pytest.raises(ValueError, match="invalid"):
                a.spawn("/user/a", replying("refused"), **options)
        assert (await ref.ask(Text("")), "replacing" in caplog.text) == ("first", False)
        a.spawn("/user/a", replying("second"))
        assert (await ref.ask(Text("")), "replacing" in caplog.text) == ("second", True)

    run(test)


def tcp_sockets() -> dict[int, tuple[int, int | None]]:
    """Return the local and the remote port of this process's IP sockets, by descriptor."""
    ports: dict[int, tuple[int, int | None]] = {}
    for descriptor in map(int, os.listdir("/dev/fd")):  # noqa: PTH208
        with suppress(OSError):
            if not stat.S_ISSOCK(os.fstat(descriptor).st_mode):
                continue
            with socket.fromfd(descriptor, socket.AF_INET, socket.SOCK_STREAM) as copy:
                if isinstance(local := copy.getsockname(), tuple):
                    # `getpeername` raises for a listener.
                    ports[descriptor] = local[1], None
                    ports[descriptor] = local[1], copy.getpeername()[1]
    return ports


def test_forked_child_releases_only_the_sockets_of_the_node(rust: str) -> None:
    # The process may also have sockets of earlier tests, which can close at any time.
    with (
        socket.create_server(("127.0.0.1", 0)) as server,
        socket.create_connection(server.getsockname()) as client,
        tellwire.Node("Search") as node,
    ):
        node.resolve(f"{rust}/user/echo").ask_blocking(Text("x"), timeout=20)
        port, peer_port = (int(address.rpartition(":")[2]) for address in (node.address, rust))
        sockets = tcp_sockets().items()
        listeners = {descriptor for descriptor, ports in sockets if ports == (port, None)}
        links = {descriptor for descriptor, (_, remote) in sockets if remote == peer_port}
        assert listeners
        assert links
        kept = {server.fileno(), client.fileno()}
        if (child := os.fork()) == 0:
            os._exit(tcp_sockets().keys() & (listeners | links | kept) != kept)
        assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
        node.resolve(f"{rust}/user/echo").ask_blocking(Text("x"), timeout=20)


def test_worker_exits_cleanly_after_a_client_was_killed(programs: Programs) -> None:
    address = f"tcp://127.0.0.1:{reserve_ports(1)}"
    worker = programs.python("carts.py", ":memory:", address, SHOP_LISTEN=address)
    worker.line("tcp://")
    client = programs.run(
        sys.executable,
        "-c",
        "import os, sys, tellwire; from programs.carts import Command\n"
        "node = tellwire.Node('Shop', client=True, seeds=sys.argv[1:]); node.start_blocking()\n"
        "node.entity('cart', 'ada').ask_blocking(Command('get'), timeout=20); os._exit(0)",
        address,
    )
    assert client.wait() == 0, client.seen
    worker.process.send_signal(signal.SIGTERM)
    assert worker.wait() == 0, worker.seen
