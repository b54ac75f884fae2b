"""The cases with a Rust node, and those of nats-py. Each is left out if its program is missing."""

from __future__ import annotations

import asyncio
import os
import shutil

from conftest import TARGET, Program
from programs.shared import Vector

from benchmarks import baselines
from benchmarks.harness import Setup, case, rate
from benchmarks.inputs import MESSAGES, encode

PEER = TARGET / os.environ.get("PROFILE", "release") / "peer"
WITH_RUST = ["text_100"] if PEER.exists() else []
WITH_NATS = ["text_100"] if shutil.which("nats-server") else []


async def rate_of_peer(*arguments: str) -> float:
    client = Program(PEER, *arguments)
    try:
        return float((await asyncio.to_thread(client.line, "s/s", 300)).split()[0])
    finally:
        client.kill()


async def rate_to_peer(setup: Setup, name: str, concurrency: int) -> float:
    ref = (await setup.client()).resolve(f"{setup.program(PEER, 'serve')}/user/echo")
    return await rate(lambda: ref.ask(MESSAGES[name], Vector), concurrency=concurrency)


@case(WITH_RUST, baselines.encoded_tells)
async def rust_tell(setup: Setup, _: str) -> float:
    return await rate_of_peer("tell", f"{setup.server()}/user/one", "200000", "93")


@case(WITH_RUST)
async def rust_tell_in_batches(setup: Setup, _: str) -> float:
    return await rate_of_peer("tell", f"{setup.server()}/user/list", "200000", "93")


@case(WITH_RUST)
async def rust_ask(setup: Setup, _: str) -> float:
    return await rate_of_peer("load", f"{setup.server()}/user/one", "4000", "1")


@case(WITH_RUST)
async def rust_ask_64_concurrent(setup: Setup, _: str) -> float:
    return await rate_of_peer("load", f"{setup.server()}/user/one", "60032", "64")


@case(WITH_RUST)
async def ask_rust(setup: Setup, name: str) -> float:
    return await rate_to_peer(setup, name, 1)


@case(WITH_RUST)
async def ask_rust_64_concurrent(setup: Setup, name: str) -> float:
    return await rate_to_peer(setup, name, 64)


async def nats_asks(setup: Setup, name: str, concurrency: int) -> float:
    async def ask() -> None:
        reply = await link.request("one", encode(MESSAGES[name]), timeout=20)
        baselines.decode_reply(reply.data)

    async with baselines.nats_client(setup) as link:
        return await rate(ask, concurrency=concurrency)


@case(WITH_NATS)
async def nats_tell(setup: Setup, name: str) -> float:
    async def burst() -> None:
        for _ in range(20_000):
            await link.publish("one", payload)
        await link.request("one", payload, timeout=20)

    payload = encode(MESSAGES[name])
    async with baselines.nats_client(setup) as link:
        return await rate(burst, operations=20_000)


@case(WITH_NATS)
async def nats_ask(setup: Setup, name: str) -> float:
    return await nats_asks(setup, name, 1)


@case(WITH_NATS)
async def nats_ask_64_concurrent(setup: Setup, name: str) -> float:
    return await nats_asks(setup, name, 64)
