"""Actor paths and typed paths, as replies and fields between Python and Rust."""

import asyncio
from typing import Any

import pytest
from programs.shared import Text, Vector
from test_actors import remote_ref, run
from test_messages import ask
from test_values import TooShort

import tellwire
from tellwire import ActorPath, Result, TypedPath


@tellwire.message("embed.v1.Locate")
class Locate:
    shape: str


@tellwire.message("embed.v1.Claim")
class Claim:
    embedder: TypedPath


@tellwire.message("embed.v1.Inquire")
class Inquire:
    actor: ActorPath


@pytest.mark.parametrize("annotation", [None, str, ActorPath, ActorPath | None])
def test_actor_path_is_a_reply(rust: str, annotation: Any) -> None:
    assert asyncio.run(ask(rust, "paths", Locate("plain"), annotation)) == f"{rust}/user/served"


def test_typed_path_is_a_reply_in_every_shape(rust: str) -> None:
    async def main() -> None:
        path = await ask(rust, "paths", Locate("typed"), TypedPath)
        assert path.startswith(f"{rust}/user/served#")
        assert await ask(rust, "paths", Locate("typed")) == path
        assert await ask(rust, "paths", Locate("option"), TypedPath | None) == path
        assert await ask(rust, "paths", Locate("list"), list[TypedPath]) == [path]
        assert await ask(rust, "paths", Locate("list")) == [path]
        assert await ask(rust, "paths", Locate("field"), Claim) == Claim(path)

    asyncio.run(main())


def test_typed_path_is_resolved_and_returns_to_rust_unchanged(rust: str) -> None:
    async def main() -> None:
        async with tellwire.Node("Search", client=True) as node:
            paths = node.resolve(f"{rust}/user/paths")
            path = await paths.ask(Locate("typed"), TypedPath, timeout=20)
            reply = await node.resolve(path).ask(Text("tea"), Result[Vector, TooShort], timeout=20)
            assert reply == tellwire.Ok(Vector([3.0]))
            claims = node.resolve(f"{rust}/user/claims")
            assert await claims.ask(Claim(path), bool, timeout=20)
            with pytest.raises(tellwire.AskError):
                await claims.ask(Claim(TypedPath("/user/served#1")), bool, timeout=20)

    asyncio.run(main())


def test_rust_reads_the_typed_path_that_a_handler_returns(rust: str) -> None:
    async def main() -> None:
        async with tellwire.Node("Search", listen="127.0.0.1:0") as node:
            path = await ask(rust, "paths", Locate("typed"), TypedPath)

            @node.actor("/user/registry")
            async def registry(_: Text) -> TypedPath:
                return TypedPath(path)

            inquire = Inquire(ActorPath(f"{node.address}/user/registry"))
            assert await ask(rust, "inquiries", inquire, bool)

    asyncio.run(main())


def test_paths_are_replies_between_python_nodes() -> None:
    async def test(a: tellwire.Node, b: tellwire.Node) -> None:
        path = TypedPath(f"{a.address}/user/one#7")

        @a.actor("/user/one")
        async def one(text: Text) -> TypedPath | None:
            return path if text.body else None

        @a.actor("/user/all")
        async def every(_: Text) -> list[TypedPath]:
            return [path]

        @a.actor("/user/claim")
        async def echo(claim: Claim) -> Claim:
            return claim

        assert await b.resolve(path).ask(Text("x"), TypedPath) == path
        assert await b.resolve(path).ask(Text(""), TypedPath | None) is None
        assert await remote_ref(a, b, "/user/all").ask(Text(""), list[TypedPath]) == [path]
        assert await remote_ref(a, b, "/user/claim").ask(Claim(path)) == Claim(path)

    run(test)
