"""Test support: clusters that run in a single process, without a network."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator
from typing import Any

from tellwire import _native
from tellwire._node import Node


@contextlib.asynccontextmanager
async def cluster(count: int, system: str = "Test", **options: Any) -> AsyncIterator[list[Node]]:
    """Start a cluster of `count` nodes, and shut the nodes down on exit.

    Use as `async with cluster(2) as (a, b)`. The nodes accept the message types declared before the
    context is entered. Add actors with `Node.spawn` or `Node.actor`.

    Args:
        count: The number of nodes.
        system: The system name.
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
            node._options["network"] = network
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
