"""The registry of cases, the timing, and the processes and nodes that the cases share."""

from __future__ import annotations

import asyncio
import os
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable, Iterable
from contextlib import AsyncExitStack
from pathlib import Path
from typing import NamedTuple

from conftest import HERE, Program

import tellwire

SECONDS = 0.25
"""The time for which one measurement runs."""


class Setup:
    """Starts each process and node on first use, and stops them when `stack` is closed."""

    def __init__(self, stack: AsyncExitStack) -> None:
        self.stack = stack
        self._store = Path(stack.enter_context(tempfile.TemporaryDirectory()), "store.db")
        self._first_lines: dict[tuple[str | Path, ...], str] = {}
        self._nodes: dict[str, tellwire.Node] = {}

    def program(self, *command: str | Path, ready: str = "") -> str:
        """Return the first output line of a program that contains `ready`."""
        if command not in self._first_lines:
            # The program must import the same build of the package as this process.
            paths = [str(HERE), *filter(None, [os.environ.get("PYTHONPATH")])]
            program = Program(*command, PYTHONPATH=os.pathsep.join(paths))
            self.stack.callback(program.kill)
            self._first_lines[command] = program.line(ready)
        return self._first_lines[command]

    def module(self, name: str, *arguments: str | Path, ready: str = "") -> str:
        """Run a module of this package, like `program`."""
        return self.program(sys.executable, "-m", f"benchmarks.{name}", *arguments, ready=ready)

    def server(self) -> str:
        """Return the address of the node in `server.py`."""
        return self.module("server", self._store, ready="tcp://Search").split()[-1]

    async def client(self) -> tellwire.Node:
        """Return a client of the server."""
        return await self._node("client", client=True, seeds=[self.server()])

    async def remote(self, path: str) -> tellwire.Ref:
        """Return a reference to an actor of the server."""
        return (await self.client()).resolve(self.server() + path)

    async def local(self) -> tellwire.Node:
        """Return a node that has no peers."""
        return await self._node("local", client=False, seeds=[])

    async def _node(self, name: str, *, client: bool, seeds: list[str]) -> tellwire.Node:
        if name not in self._nodes:
            node = tellwire.Node("Search", client=client, seeds=seeds)
            self._nodes[name] = await self.stack.enter_async_context(node)
        return self._nodes[name]


Measure = Callable[[Setup, str], Awaitable[float]]
"""Returns the operations per second for the input with the given name."""


class Case(NamedTuple):
    measure: Measure
    input: str
    baseline: Measure | None


CASES: dict[str, Case] = {}


def case(inputs: Iterable[str], baseline: Measure | None = None) -> Callable[[Measure], Measure]:
    """Register a function as the case `FUNCTION/INPUT` for each input."""

    def register(measure: Measure) -> Measure:
        for name in inputs:
            CASES[f"{measure.__name__}/{name}"] = Case(measure, name, baseline)
        return measure

    return register


async def rate(
    step: Callable[[], Awaitable[object]], *, operations: int = 1, concurrency: int = 1
) -> float:
    """Repeat a step that consists of `operations`, and return the operations per second."""

    async def repeat() -> int:
        await step()
        steps = 1
        while time.perf_counter() < started + SECONDS:
            await step()
            steps += 1
        return steps

    await step()
    started = time.perf_counter()
    steps = sum(await asyncio.gather(*(repeat() for _ in range(concurrency))))
    return steps * operations / (time.perf_counter() - started)


def blocking_rate(step: Callable[[], object]) -> float:
    """Repeat a function, and return the calls per second."""
    step()
    started, steps = time.perf_counter(), 0
    while (elapsed := time.perf_counter() - started) < SECONDS:
        step()
        steps += 1
    return steps / elapsed
