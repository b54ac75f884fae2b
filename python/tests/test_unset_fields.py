"""The unset fields of pydantic models, and what other programs make of such models."""

import asyncio
import uuid

import msgspec
import pydantic

import tellwire
from tellwire import testing
from tellwire._messages import kind_of


class Options(pydantic.BaseModel, extra="forbid"):
    title: str | None = None
    is_pinned: bool = pydantic.Field(False, alias="isPinned")


@tellwire.model("unset.v1.Patch")
class Patch(pydantic.BaseModel):
    id: uuid.UUID = pydantic.Field(default_factory=uuid.uuid4)
    tags: list[str] = []
    title: str | None = None
    nested: dict[str, list[Options]] = {}


async def echo(patch: Patch) -> Patch:
    return patch


async def test_unset_fields_stay_unset_and_keep_their_values():
    patch = Patch(nested={"a": [Options(title=None), Options(isPinned=False)]})
    patch.tags.append("changed in place")
    async with testing.cluster(2) as (a, b):
        b.spawn("/user/echo", echo)
        echoed = await a.resolve(f"{b.address}/user/echo").ask(patch, Patch, timeout=30)
    assert echoed.model_dump() == patch.model_dump()
    assert echoed.model_dump(exclude_unset=True) == {
        "nested": {"a": [{"title": None}, {"is_pinned": False}]}
    }
    payload = kind_of(patch).formats[0].encode(patch)
    assert msgspec.msgpack.decode(payload) == patch.model_dump(mode="json", by_alias=True)


def test_rust_receives_the_default_of_an_unset_field(programs, rust, tmp_path):
    (tmp_path / "ask.py").write_text(f"""
import pydantic, tellwire
@tellwire.model("embed.v1.Text")
class Text(pydantic.BaseModel):
    body: str = "string"
with tellwire.Node("Search", client=True) as node:
    print(node.resolve("{rust}/user/echo").ask_blocking(Text(), timeout=30))
""")
    assert programs.file(tmp_path / "ask.py").line() == "seven"


async def test_caller_without_types_receives_json(programs):
    async with tellwire.Node("Search") as node:
        node.spawn("/user/echo", echo)
        caller = programs.rust(
            "json", f"{node.address}/user/echo", "unset.v1.Patch", '{"title": "Tea"}'
        )
        assert '"title":"Tea"' in await asyncio.to_thread(caller.line)
