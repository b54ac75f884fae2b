"""A host of entities whose turns print a line after each `await`. The arguments are the seeds."""

import asyncio
import os
import sys
import time
from contextlib import suppress

import tellwire


@tellwire.message("tick.v1.Ticks")
class Ticks:
    style: str = ""


STYLES = [
    "await",
    "wait_for",
    "gather",
    "wait",
    "group",
    "timeouts",
    "child_timeouts",
    "thread",
    "stuck",
]


async def print_ticks(style: str) -> None:
    while True:
        await asyncio.sleep(0.5)
        report("tick", style)


async def print_timeouts(style: str) -> None:
    while True:
        with suppress(asyncio.TimeoutError):
            await asyncio.wait_for(asyncio.Event().wait(), 0.5)
        report("tick", style)


def print_ticks_blocking(cx: tellwire.EntityContext) -> None:
    while True:
        time.sleep(0.5)
        cx.checkpoint()
        report("tick", "thread")


def report(event: str, style: str) -> None:
    os.write(1, f"{event} {style} {time.time()}\n".encode())


async def run(style: str, cx: tellwire.EntityContext) -> None:
    if style == "wait_for":
        await asyncio.wait_for(print_ticks(style), 600)
    elif style == "gather":
        await asyncio.gather(asyncio.wait_for(print_ticks(style), 600), return_exceptions=True)
    elif style == "wait":
        await asyncio.wait([asyncio.create_task(print_ticks(style))])
    elif style == "group" and sys.version_info >= (3, 11):
        async with asyncio.TaskGroup() as group:
            group.create_task(print_ticks(style))
    elif style == "timeouts":
        await print_timeouts(style)
    elif style == "child_timeouts":
        await asyncio.wait([asyncio.create_task(print_timeouts(style)) for _ in range(3)])
    elif style == "thread":
        await asyncio.to_thread(print_ticks_blocking, cx)
    elif style == "stuck":
        report("tick", style)
        await asyncio.Event().wait()
    elif style:
        await print_ticks(style)


async def tick(state: Ticks, ticks: Ticks, cx: tellwire.EntityContext) -> str:
    try:
        await run(ticks.style, cx)
    except asyncio.CancelledError:
        report("cancelled", ticks.style)
        raise
    return f"{cx.node.address} {cx.number}"


if __name__ == "__main__":
    node = tellwire.Node("Shop", seeds=sys.argv[1:], preset="local")
    node.entities("ticker", store=False)(tick)
    node.on_start(lambda: print(node.address))
    node.run()
