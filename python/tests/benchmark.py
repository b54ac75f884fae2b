"""Measures the Python results in benches/README.md.

    maturin develop --release && cargo build --release -p peer
    maturin develop --release -m tests/bridged/Cargo.toml
    python tests/benchmark.py [ROUNDS]

Each round runs every benchmark in turn, so that background load affects all benchmarks equally. The
script prints the medians. The nats-py benchmarks require nats-py, and are skipped unless
`nats-server` is installed. On a busy machine, only the ratios are meaningful.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import shutil
import socket
import statistics
import struct
import sys
import time
from collections.abc import Awaitable, Callable, Iterator

import msgspec
from conftest import HERE, TARGET, Program, reserve_ports
from programs.shared import Text, Vector

import tellwire
from tellwire import _port

PROFILE = os.environ.get("PROFILE", "release")
TEXT = Text("x" * 93)
PAYLOAD = msgspec.msgpack.encode(TEXT)
decode = msgspec.msgpack.Decoder(Vector).decode
ASK = 1 << 31
"""The flag in the frame length that requests a reply, as in `programs/baselines.py`."""


@contextlib.contextmanager
def running(program: Program) -> Iterator[str]:
    """Provide a program's first output line, and kill the program on exit."""
    try:
        yield program.line()
    finally:
        program.kill()


def peer(*arguments: str) -> Program:
    return Program(TARGET / PROFILE / "peer", *arguments)


def worker(name: str, *arguments: str) -> Program:
    return Program(sys.executable, HERE / "programs" / name, *arguments)


async def timed(ask: Callable[[], Awaitable[object]], count: int, concurrency: int) -> float:
    async def ask_repeatedly() -> None:
        for _ in range(count // concurrency):
            await ask()

    await ask()
    started = time.perf_counter()
    await asyncio.gather(*(ask_repeatedly() for _ in range(concurrency)))
    return count / (time.perf_counter() - started)


def tells(program: str, path: str = "/user/one", count: int = 200_000) -> float:
    """Return the rate of tells from Rust to a Python coroutine."""
    with running(worker(*program.split())) as address:
        client = peer("tell", address + path, str(count), "93")
        rate = client.line("tells/s", 300).split()[0]
        client.kill()
    return float(rate)


def asks_from_rust(program: str, concurrency: int, count: int) -> float:
    with running(worker(*program.split())) as address:
        client = peer("load", f"{address}/user/one", str(count), str(concurrency))
        rate = client.line("asks/s", 300).split()[0]
        client.kill()
    return float(rate)


def asks(server: Program, path: str, concurrency: int, count: int) -> float:
    """Return the rate of asks from Python to `server`."""

    async def run(address: str) -> float:
        async with tellwire.Node("Search", client=True) as node:
            ref = node.resolve(address + path)
            return await timed(lambda: ref.ask(TEXT, Vector), count, concurrency)

    with running(server) as address:
        return asyncio.run(run(address))


def wakeups_per_ask(concurrency: int, count: int) -> float:
    """Return the average number of event loop wake-ups per ask."""
    woken, dispatch = 0, _port.Port._dispatch

    def counted(port: _port.Port) -> None:
        nonlocal woken
        woken += 1
        dispatch(port)

    _port.Port._dispatch = counted  # type: ignore[method-assign]
    try:
        asks(peer("serve"), "/user/echo", concurrency, count)
    finally:
        _port.Port._dispatch = dispatch  # type: ignore[method-assign]
    return woken / count


def asks_bridged(concurrency: int, count: int) -> float:
    import bridged

    async def run(address: str) -> float:
        node, path = await bridged.start(), f"{address}/user/echo"

        async def ask() -> Vector:
            return decode(await node.ask(path, msgspec.msgpack.encode(TEXT)))

        return await timed(ask, count, concurrency)

    with running(peer("serve")) as address:
        return asyncio.run(run(address))


def tells_over_streams(count: int = 200_000) -> float:
    frame = struct.pack("<I", len(PAYLOAD)) + PAYLOAD
    with (
        running(worker("baselines.py", "streams")) as port,
        socket.create_connection(("127.0.0.1", int(port))) as link,
    ):
        started = time.perf_counter()
        for _ in range(count // 500):
            link.sendall(frame * 500)
        link.sendall(struct.pack("<I", len(PAYLOAD) | ASK) + PAYLOAD)
        assert link.recv(100)
        return count / (time.perf_counter() - started)


def asks_over_streams(concurrency: int, count: int) -> float:
    """Return the rate of asks over asyncio streams, with a connection per concurrent ask."""

    async def run(port: str) -> float:
        links = [await asyncio.open_connection("127.0.0.1", int(port)) for _ in range(concurrency)]

        async def ask() -> Vector:
            link = reader, writer = links.pop()
            payload = msgspec.msgpack.encode(TEXT)
            writer.write(struct.pack("<I", len(payload) | ASK) + payload)
            (size,) = struct.unpack("<I", await reader.readexactly(4))
            reply = decode(await reader.readexactly(size))
            links.append(link)
            return reply

        return await timed(ask, count, concurrency)

    with running(worker("baselines.py", "streams")) as port:
        return asyncio.run(run(port))


@contextlib.contextmanager
def nats_server() -> Iterator[str]:
    port = str(reserve_ports(1))
    broker = Program("nats-server", "-a", "127.0.0.1", "-p", port)
    try:
        broker.line("Server is ready")
        with running(worker("baselines.py", "nats", port)):
            yield port
    finally:
        broker.kill()


def tells_over_nats(count: int = 200_000) -> float:
    with nats_server() as port, socket.create_connection(("127.0.0.1", int(port))) as link:
        link.sendall(b'CONNECT {"verbose":false}\r\nSUB done 1\r\n')
        frame = b"PUB one %d\r\n%s\r\n" % (len(PAYLOAD), PAYLOAD)
        started = time.perf_counter()
        for _ in range(count // 500):
            link.sendall(frame * 500)
        link.sendall(b"PUB one done %d\r\n%s\r\n" % (len(PAYLOAD), PAYLOAD))
        received = b""
        while b"MSG done" not in received:
            received += link.recv(4096)
        return count / (time.perf_counter() - started)


def asks_over_nats(concurrency: int, count: int) -> float:
    async def run(port: str) -> float:
        import nats

        link = await nats.connect(f"nats://127.0.0.1:{port}")

        async def ask() -> Vector:
            reply = await link.request("one", msgspec.msgpack.encode(TEXT), timeout=20)
            return decode(reply.data)

        return await timed(ask, count, concurrency)

    with nats_server() as port:
        return asyncio.run(run(port))


QUICK, BRIDGED = "quick.py", "baselines.py bridged"
BENCHMARKS: dict[str, Callable[[], float]] = {
    "tells/s into a coroutine: tellwire": lambda: tells(QUICK),
    "tells/s into a coroutine, batched: tellwire": lambda: tells(QUICK, "/user/list"),
    "tells/s into a coroutine: pyo3-async-runtimes": lambda: tells(BRIDGED, count=20_000),
    "tells/s into a coroutine: asyncio streams": tells_over_streams,
    "tells/s into a coroutine: nats-py": tells_over_nats,
    "asks/s, Python to Python, sequential: tellwire": lambda: asks(
        worker(QUICK), "/user/one", 1, 4_000
    ),
    "asks/s, Python to Python, sequential: asyncio streams": lambda: asks_over_streams(1, 4_000),
    "asks/s, Python to Python, sequential: nats-py": lambda: asks_over_nats(1, 2_000),
    "asks/s, Python to Python, 64 concurrent: tellwire": lambda: asks(
        worker(QUICK), "/user/one", 64, 30_016
    ),
    "asks/s, Python to Python, 64 concurrent: asyncio streams": lambda: asks_over_streams(
        64, 20_032
    ),
    "asks/s, Python to Python, 64 concurrent: nats-py": lambda: asks_over_nats(64, 10_048),
    "asks/s, Python to Rust, sequential: tellwire": lambda: asks(
        peer("serve"), "/user/echo", 1, 4_000
    ),
    "asks/s, Python to Rust, sequential: pyo3-async-runtimes": lambda: asks_bridged(1, 4_000),
    "asks/s, Python to Rust, 64 concurrent: tellwire": lambda: asks(
        peer("serve"), "/user/echo", 64, 30_016
    ),
    "asks/s, Python to Rust, 64 concurrent: pyo3-async-runtimes": lambda: asks_bridged(64, 20_032),
    "wake-ups per ask, Python to Rust, 64 concurrent: tellwire": lambda: wakeups_per_ask(
        64, 30_016
    ),
    "asks/s, Rust to Python, sequential: tellwire": lambda: asks_from_rust(QUICK, 1, 4_000),
    "asks/s, Rust to Python, sequential: pyo3-async-runtimes": lambda: asks_from_rust(
        BRIDGED, 1, 4_000
    ),
    "asks/s, Rust to Python, 64 concurrent: tellwire": lambda: asks_from_rust(QUICK, 64, 60_032),
    "asks/s, Rust to Python, 64 concurrent: pyo3-async-runtimes": lambda: asks_from_rust(
        BRIDGED, 64, 10_048
    ),
}

if __name__ == "__main__":
    rounds = int(sys.argv[1]) if len(sys.argv) > 1 else 3
    benchmarks = {
        name: measure
        for name, measure in BENCHMARKS.items()
        if "nats" not in name or shutil.which("nats-server")
    }
    results: dict[str, list[float]] = {name: [] for name in benchmarks}
    for _ in range(rounds):
        for name, measure in benchmarks.items():
            results[name].append(measure())
    for name, rates in results.items():
        print(f"{statistics.median(rates):12.3f}  {name}")
