"""Rust and Python members of the same cluster find each other through groups."""

import asyncio
import signal

import pytest
from conftest import Programs
from programs.shared import Text, Vector

import tellwire


def test_rust_and_python_ask_each_other_through_groups(programs: Programs) -> None:
    server = programs.rust("serve")
    seed = server.line("tcp://")
    member = programs.python("member.py", seed)
    member.line("tcp://")
    assert programs.rust("ask", "embedders", "four", seed).line() == "Ok(Vector { values: [4.0] })"

    async def run() -> None:
        async with tellwire.Node("Search", seeds=[seed], roles=["web"]) as node:
            group = node.group("echoes")
            assert await group.when_members(1) == [f"{seed}/user/echo"]
            assert await group.ask_any(Text("four"), Vector, timeout=20) == Vector([4.0])
            group.tell_any(Text("x"))
            await group.send_any(Text("x"))
            assert group.tell_all(Text("x")) == 1
            by_key = group.member_for("key")
            assert by_key is not None and by_key.path == f"{seed}/user/echo"
            assert await anext(group.changes()) == (True, f"{seed}/user/echo")
            with pytest.raises(tellwire.EmptyGroup, match="the group `none` has no members"):
                await node.group("none").ask_any(Text("x"))
            with pytest.raises(tellwire.EmptyGroup):
                node.group("echoes").role("db").tell_any(Text("x"))
            me = await node.cluster.when_up()
            assert (me.address, me.status, me.roles) == (node.address, "up", ["web"])
            assert len(node.cluster.members()) >= 2
            assert "is a member" in await node.cluster.explain()

    asyncio.run(run())
    member.process.send_signal(signal.SIGTERM)
    assert member.wait() == 0


def test_ask_all_returns_a_result_for_each_member() -> None:
    async def echo(text: Text) -> Text:
        return text

    async def fail(text: Text) -> Text:
        raise KeyError(text.body)

    async def run() -> None:
        async with tellwire.Node("Search", listen="tcp://127.0.0.1:0") as node:
            group = node.group("workers")
            assert await group.ask_all(Text("x"), Text) == {}
            for handler in (echo, fail):
                node.spawn(f"/user/{handler.__name__}", handler)
                group.join(f"/user/{handler.__name__}")
            results = await group.ask_all(Text("x"), Text, timeout=20)
            assert list(results) == group.members()
            echoed, failed = results.values()
            assert echoed == Text("x")
            assert isinstance(failed, tellwire.ActorFailed)

    asyncio.run(run())
