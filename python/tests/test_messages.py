"""Message compatibility between Python and Rust, and the errors for mismatches."""

from __future__ import annotations

import asyncio
import dataclasses
import pathlib
import sys
from typing import Any

import pytest
from conftest import Programs
from programs.shared import (
    All,
    Circle,
    Level,
    Nope,
    Raw,
    Script,
    Secret,
    Shape,
    Square,
    Text,
    Vector,
)

import tellwire
from tellwire._messages import kind_of
from tellwire._values import read_reply


async def ask(rust: str, path: str, message: object, reply: Any = None) -> Any:
    async with tellwire.Node("Search", client=True) as node:
        return await node.resolve(f"{rust}/user/{path}").ask(message, reply, timeout=20)


ALL = All(-5, 0.25, "tea ☕", True, [1, 2], {"a": 1}, Text("x"), Level.HIGH)


@pytest.mark.parametrize("codec", ["messagepack", "json"])
@pytest.mark.parametrize(
    ("path", "message"),
    [
        ("all", ALL),
        ("all", dataclasses.replace(ALL, maybe="yes")),
        ("shape", Circle(1.5)),
        ("shape", Square(3, "blue")),
        ("raw", Raw(b"\x00\xff")),
    ],
)
def test_message_round_trips_through_rust(
    rust: str, path: str, message: object, codec: str
) -> None:
    async def run() -> Any:
        async with tellwire.Node("Search", client=True) as node:
            ref = node.resolve(f"{rust}/user/{path}")
            codecs = [fmt.codec for fmt in kind_of(message).formats]
            if codec not in codecs:
                pytest.skip("messages with bytes do not support JSON")
            ref._format_index[kind_of(message).name] = codecs.index(codec)
            return await ref.ask(message, type(message), timeout=20)

    assert asyncio.run(run()) == message


@pytest.mark.parametrize(
    ("body", "value"),
    [
        ("unit", None),
        ("u32", 7),
        ("f32", 0.5),
        ("bool", True),
        ("string", "seven"),
        ("xy", Vector([2.0])),
    ],
)
def test_rust_replies_decode_to_python_values(rust: str, body: str, value: object) -> None:
    assert asyncio.run(ask(rust, "echo", Text(body), type(value))) == value


@pytest.mark.parametrize(
    ("path", "message", "error", "expected"),
    [
        ("echo", Text("fail"), tellwire.ActorFailed, "requested failure"),
        ("echo", Text("silent"), tellwire.AskError, "the ask failed: no reply"),
        (
            "echo",
            Text("secret"),
            tellwire.ActorFailed,
            "the caller does not accept the reply `embed.v1.Secret`, which is available only as "
            "bincode",
        ),
        ("echo", Text("ok"), tellwire.UnexpectedReply, "pass its type to `ask`"),
        ("words", Text("x"), tellwire.UnexpectedReply, "use `ask_stream`"),
        ("nobody", Text("x"), tellwire.AskError, "the ask failed: "),
    ],
)
def test_failed_ask_raises_a_descriptive_error(
    rust: str, path: str, message: object, error: type[Exception], expected: str
) -> None:
    with pytest.raises(error) as raised:
        asyncio.run(ask(rust, path, message))
    assert expected in str(raised.value)
    if isinstance(raised.value, tellwire.UnexpectedReply):
        assert (raised.value.reason, raised.value.may_have_run) == ("reply", True)


def test_error_for_unsupported_message_names_the_manifest(rust: str) -> None:
    async def run() -> None:
        async with tellwire.Node("Search", client=True) as node:
            # The peer's formats are not yet known, so the first attempt uses an unsupported format.
            assert (
                await node.resolve(f"{rust}/user/script").ask(Script("x"), str, timeout=20)
                == "ran x"
            )
            with pytest.raises(
                tellwire.AskError, match=r"^the peer does not accept `embed.v1.Nope`"
            ):
                await node.resolve(f"{rust}/user/echo").ask(Nope("x"), timeout=20)
            expected = "^the peer accepts `embed.v1.Secret` as bincode, not as "
            with pytest.raises(tellwire.AskError, match=expected):
                await node.resolve(f"{rust}/user/secret").ask(Secret(1), timeout=20)
            with pytest.raises(tellwire.TellError, match=expected):
                node.resolve(f"{rust}/user/secret").tell(Secret(1))
            with pytest.raises(tellwire.UnexpectedReply, match="expected a reply of type Text"):
                await node.resolve(f"{rust}/user/echo").ask(Text("x"), Text, timeout=20)

    asyncio.run(run())


def test_rust_caller_gets_errors_for_messages_python_rejects(programs: Programs) -> None:
    worker = programs.python("worker.py")
    wrong = programs.rust("wrong", f"{worker.line('tcp://')}/user/embed")
    assert wrong.line("right") == "right: true"
    expected = "the peer accepts `embed.v1.Secret` as json, messagepack, not as bincode: "
    assert expected in wrong.line("format")
    assert wrong.line("fields").startswith("fields: the ask failed: undecodable payload")


@pytest.mark.parametrize("kind", [object, complex, list[pathlib.Path]])
def test_unsupported_field_type_is_rejected_at_declaration(kind: Any) -> None:
    with pytest.raises(tellwire.MessageError, match=r"Wrong.field has the unsupported type \w+"):

        @tellwire.message("test.v1.Wrong")
        class Wrong:
            field: kind


def test_manifest_can_be_redeclared_only_with_the_same_class_name() -> None:
    def declare() -> type:
        @tellwire.message("test.v1.Again")
        class Again:
            field: int

        return Again

    former, later = declare(), declare()
    assert former is not later
    with pytest.raises(
        tellwire.MessageError, match=r"`test\.v1\.Again` is already declared as Again"
    ):

        @tellwire.message("test.v1.Again")
        class Other:
            field: int

    with pytest.raises(tellwire.MessageError, match="int is not a message type"):
        kind_of(5)


def test_attrs_and_pydantic_messages_round_trip() -> None:
    import attrs
    import pydantic

    @tellwire.message("test.v1.Attrs")
    @attrs.define
    class Attrs:
        field: int

    @tellwire.message("test.v1.Pydantic")
    class Pydantic(pydantic.BaseModel):
        field: int

    for message in (Attrs(5), Pydantic(field=5)):
        for fmt in kind_of(message).formats:
            assert fmt.decode(fmt.encode(message)) == message


def test_pydantic_models_round_trip_with_aliases_bytes_and_strict_fields() -> None:
    import uuid

    import pydantic

    class Odd(pydantic.BaseModel, strict=True, extra="forbid"):
        user_name: str | None = pydantic.Field(None, alias="userName")
        id: uuid.UUID

        @pydantic.computed_field
        def shout(self) -> str:
            return str(self.user_name).upper()

    class Picture(Odd):
        content: bytes

    tellwire.message("test.v1.Odd")(Odd)
    tellwire.message("test.v1.Picture")(Picture)
    picture = Picture(userName="ada", id=uuid.uuid4(), content=b"\x89PNG")
    assert [fmt.codec for fmt in kind_of(picture).formats] == ["messagepack"]
    for message in (Odd(userName="ada", id=uuid.uuid4()), picture):
        for fmt in kind_of(message).formats:
            assert fmt.decode(fmt.encode(message)) == message


def test_incomplete_or_conflicting_declarations_are_rejected() -> None:
    class Plain:
        def __init__(self, x: int) -> None:
            self.x = x

    def first(text: Text) -> None: ...
    def second(text: Text) -> None: ...

    with pytest.raises(tellwire.MessageError, match="Plain has no fields"):
        tellwire.message("test.v1.Plain")(Plain)
    with pytest.raises(tellwire.MessageError, match="requires a name"):
        tellwire.message(Plain)
    node = tellwire.Node("Search")
    with pytest.raises(TypeError, match="requires a path"):
        node.actor(first)
    node.spawn("/user/taken", first)
    with pytest.raises(tellwire.Error, match="/user/taken is already used by first"):
        node.spawn("/user/taken", second)


def test_unexpected_reply_sets_may_have_run() -> None:
    with pytest.raises(tellwire.UnexpectedReply) as raised:
        read_reply(1, str)
    assert raised.value.may_have_run


def test_union_members_share_a_manifest() -> None:
    assert kind_of(Circle(1.0)).name == kind_of(Square(1)).name == "embed.v1.Shape"
    assert Shape == Circle | Square


RECURSIVE = """
import attrs, dataclasses, msgspec, pydantic, tellwire

@tellwire.model("test.v1.Comment")
{}
    replies: list[Comment]
    quote: Comment | None = None
"""


@pytest.mark.skipif(sys.version_info < (3, 14), reason="needs the lazy annotations of Python 3.14")
@pytest.mark.parametrize("is_local", [False, True])
@pytest.mark.parametrize(
    "header",
    [
        "class Comment:",
        "@dataclasses.dataclass\nclass Comment:",
        "@dataclasses.dataclass(slots=True)\nclass Comment:",
        "@attrs.define\nclass Comment:",
        "class Comment(msgspec.Struct):",
        "class Comment(pydantic.BaseModel):",
    ],
)
def test_class_may_name_itself_without_quotes(header: str, is_local: bool) -> None:
    source, names = RECURSIVE.format(header), {"__name__": __name__}
    if is_local:
        body = source.replace("\n", "\n    ")
        source = f"def declare():{body}return Comment\nComment = declare()"
    exec(compile(source, "comment.py", "exec", dont_inherit=True), names)
    leaf = names["Comment"](replies=[])
    comment = names["Comment"](replies=[leaf], quote=leaf)
    for fmt in kind_of(comment).formats:
        assert fmt.decode(fmt.encode(comment)) == comment
