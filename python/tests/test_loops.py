"""Using a node from multiple and short-lived event loops."""

import asyncio
import gc
import threading
from pathlib import Path
from typing import Any

import pytest
import uvloop
from programs.shared import Text, Vector

import tellwire


def open_files() -> int:
    gc.collect()
    return len(list(Path("/proc/self/fd").iterdir()))


@pytest.mark.parametrize("run", [asyncio.run, uvloop.run])
def test_closed_event_loops_leak_no_file_descriptors(rust: str, run: Any) -> None:
    with tellwire.Node("Search", client=True) as node:
        ref = node.resolve(f"{rust}/user/echo")

        async def ask() -> None:
            assert await ref.ask(Text("x"), Vector, timeout=20) == Vector([1.0])

        run(ask())
        before = open_files()
        for _ in range(200):
            run(ask())
        assert open_files() <= before + 2


def test_two_event_loops_can_ask_concurrently(rust: str) -> None:
    with tellwire.Node("Search", client=True) as node:
        ref, replies = node.resolve(f"{rust}/user/echo"), []

        async def ask() -> None:
            for _ in range(100):
                replies.append(await ref.ask(Text("x"), Vector, timeout=20))

        threads = [threading.Thread(target=asyncio.run, args=(ask(),)) for _ in range(2)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        assert replies == [Vector([1.0])] * 200


def test_node_stays_usable_after_cancelled_and_timed_out_asks(rust: str) -> None:
    async def run() -> None:
        async with tellwire.Node("Search", client=True) as node:
            never = node.resolve(f"{rust}/user/never")
            with pytest.raises(asyncio.TimeoutError):
                await asyncio.wait_for(never.ask(Text("x"), timeout=50), 0.05)
            with pytest.raises(tellwire.AskTimeout) as raised:
                await never.ask(Text("x"), timeout=0.05)
            assert isinstance(raised.value, TimeoutError) and raised.value.may_have_run
            assert await node.resolve(f"{rust}/user/echo").ask(Text("x")) == Vector([1.0])
            with pytest.raises(RuntimeError, match="would block the node's event loop"):
                never.ask_blocking(Text("x"))

    asyncio.run(run())
