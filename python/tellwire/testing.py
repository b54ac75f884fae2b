"""Test support: clusters that run in a single process, without a network, and a clock."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator
from datetime import datetime, timedelta
from typing import Any

from tellwire import _native
from tellwire._node import Node
from tellwire._port import wait
from tellwire._times import EPOCH, since_epoch


class Clock:
    """The clock of reminders, delayed posts, retries and `cx.now`, which a test can advance.

    The clock begins at `start`, or now, and keeps running. It does not affect timers, timeouts or
    `asyncio.sleep`. PostgreSQL has its own clock, so use a store in memory or in a file.
    """

    def __init__(self, start: datetime | None = None) -> None:
        self._native = _native.Clock(since_epoch(start or datetime.now()))

    @property
    def now(self) -> datetime:
        """The current time, in UTC."""
        return EPOCH + self._native.since_epoch

    async def advance(
        self, seconds: float = 0, *, minutes: float = 0, hours: float = 0, days: float = 0
    ) -> None:
        """Skip to each stored message that falls due in this time, and wait until it is handled.

        Without arguments, the call waits for the posts, requests and tasks that are under way.
        Otherwise, a task that has run for 10 seconds counts as hanging, and the clock skips ahead
        while it runs, for example to a deadline that cancels it.

        Raises:
            Error: A due message was not handled within five minutes, or is for a kind that no
                node has hosted.
            ValueError: The time is negative.
        """
        await wait(self._native.advance, timedelta(days, seconds, minutes=minutes, hours=hours))


@contextlib.asynccontextmanager
async def isolated(node: Node, *, clock: Clock | None = None) -> AsyncIterator[Node]:
    """Run an application's node alone, without a network, and with an empty store in memory.

    The node keeps its handlers, hooks and roles. Its other arguments and its variables are ignored.
    """
    own = node._options
    alone = Node(own["system"], listen="mem://node:1", roles=own["roles"], preset="local")._options
    node._options = {
        **alone,
        "network": _native.Network(),
        "clock": clock and clock._native,
        "test_store": ":memory:",
    }
    try:
        async with node:
            yield node
    finally:
        node._options = own


@contextlib.asynccontextmanager
async def cluster(
    count: int, system: str = "Test", *, clock: Clock | None = None, **options: Any
) -> AsyncIterator[list[Node]]:
    """Start a cluster of `count` nodes, and shut the nodes down on exit.

    Use as `async with cluster(2) as (a, b)`. The nodes accept the message types declared before the
    context is entered. Add actors with `Node.spawn` or `Node.actor`.

    Args:
        count: The number of nodes.
        system: The system name.
        clock: The clock of all nodes, instead of the real time.
        **options: Further arguments for each `Node`, except `listen` and `seeds`. The default
            `preset` is `local`.

    Raises:
        StartError: A node could not start.
    """
    network = _native.Network()
    async with contextlib.AsyncExitStack() as stack:
        nodes: list[Node] = []
        for number in range(count):
            seeds = [nodes[0].address] if nodes else []
            listen = f"mem://node{number}:1"
            node = Node(system, listen=listen, seeds=seeds, **{"preset": "local", **options})
            node._options.update(network=network, clock=clock and clock._native)
            nodes.append(await stack.enter_async_context(node))
        for node in nodes[1:]:
            await node.cluster.when_up()
        yield nodes


@contextlib.asynccontextmanager
async def client(member: Node, **options: Any) -> AsyncIterator[Node]:
    """Start a client whose seed is `member`, a node of `cluster`, and shut it down on exit."""
    options = {"preset": "local", **options}
    node = Node(member._options["system"], client=True, seeds=[member.address], **options)
    node._options["network"] = member._options["network"]
    async with node:
        yield node
