"""Tells and asks from Python to entities hosted by Rust nodes."""

import asyncio

import pytest
from conftest import Programs
from programs.shared import Script, Text

import tellwire


def test_members_and_clients_reach_entities_on_any_host(programs: Programs) -> None:
    seed = programs.rust("host").line("tcp://")
    hosts = [seed, programs.rust("host", seed).line("tcp://")]

    async def member() -> None:
        async with tellwire.Node("Search", seeds=[seed]) as node:
            await node.cluster.when_up()
            for number in range(8):
                letters = node.entity("letters", f"key {number}")
                # `send` waits until this node knows the hosts of the kind.
                await letters.send(Text("tea"))
                letters.tell(Text("time"))
                assert await letters.ask(Text("x"), int, timeout=20) == 8
            cause = "unknown"
            # Retry on `unknown`, which means that the entity stopped before the watch arrived.
            while cause == "unknown":
                ended = asyncio.ensure_future(letters.watch())
                await letters.ask(Text("x"), int, timeout=20)
                letters.tell(Text("stop"))
                cause = (await ended).cause
            assert cause == "stopped"
            no_host = "no known member hosts entities of the kind `none`"
            with pytest.raises(tellwire.NoHost, match=no_host):
                node.entity("none", "key").tell(Text("x"))
            with pytest.raises(ValueError, match="invalid entity key: 0 bytes long"):
                await node.entity("letters", "").ask(Text("x"))
            with pytest.raises(tellwire.AskError, match="not accepted by the actor"):
                await letters.ask(Script("x"), timeout=20)

    asyncio.run(member())
    with tellwire.Node("Search", client=True) as node:
        for host in hosts:
            for number in range(4):
                letters = node.entity("letters", f"key {number}").via(host).repeat_lost_asks()
                before = letters.ask_blocking(Text(""), int, timeout=20)
                letters.send_blocking(Text("four"))
                assert letters.ask_blocking(Text(""), int) == before + 4
        with pytest.raises(tellwire.NoHost):
            node.entity("letters", "key").tell(Text("x"))
