"""Field types, arrays and composite replies: a value arrives equal, or is refused."""

import asyncio
import dataclasses
import datetime
import decimal
import math
import subprocess
import sys
import tracemalloc
import uuid
from pathlib import Path
from typing import Any

import attrs
import numpy as np
import numpy.typing as npt
import pydantic
import pytest
from programs.shared import Everyday, Rank, Raw, Text, Vector
from test_actors import remote_ref, run
from test_messages import ask

import tellwire
from tellwire import Err, Ok, Result
from tellwire._messages import kind_of


@tellwire.message("embed.v1.Image")
class Image:
    pixels: npt.NDArray[np.float32]


OSLO = datetime.timezone(datetime.timedelta(hours=1))
LEAF = Everyday(
    datetime.datetime(2026, 1, 2, 3, 4, 5, 6, OSLO),
    uuid.UUID(int=7),
    decimal.Decimal("19.90"),
    (1, "a"),
    {"x", "y"},
    {-5: "five"},
    Rank.FIRST,
    {"a": [1, 2.5, None, {"b": True}]},
    [],
)


def round_trip(message: object) -> Any:
    fmt = kind_of(message).formats[0]
    return fmt.decode(fmt.encode(message))


@pytest.mark.parametrize("format_index", [0, 1], ids=["messagepack", "json"])
def test_everyday_fields_round_trip_through_rust(rust: str, format_index: int) -> None:
    sent = dataclasses.replace(LEAF, children=[LEAF])
    with tellwire.Node("Search", client=True) as node:
        ref = node.resolve(f"{rust}/user/everyday")
        ref._format_index["embed.v1.Everyday"] = format_index
        received = ref.ask_blocking(sent, Everyday, timeout=20)
    assert received == sent
    assert received.time.utcoffset() == sent.time.utcoffset()


@pytest.mark.parametrize(
    "pixels",
    [
        np.arange(300_000, dtype="float32").reshape(100, 1000, 3),
        np.arange(6, dtype=">f4").reshape(2, 3).T,
        np.array(1.5, "float32"),
        np.empty((0, 4), "float32"),
    ],
    ids=["large", "transposed big-endian", "no dimensions", "empty"],
)
def test_rust_computes_on_an_array(rust: str, pixels: np.ndarray) -> None:
    doubled = asyncio.run(ask(rust, "double", Image(pixels), Image)).pixels
    assert (doubled.dtype, doubled.shape) == (np.float32, pixels.shape)
    assert np.array_equal(doubled, 2 * pixels)


def test_encoding_and_decoding_copy_an_array_once_each() -> None:
    image = Image(np.ones(4_000_000, "float32"))
    fmt = kind_of(image).formats[0]
    payload = fmt.encode(image)
    for convert in (lambda: fmt.encode(image), lambda: fmt.decode(payload)):
        tracemalloc.start()
        convert()
        _, peak = tracemalloc.get_traced_memory()
        tracemalloc.stop()
        # The encoder's buffer grows in steps of a half.
        assert image.pixels.nbytes <= peak < 1.6 * image.pixels.nbytes


def test_numpy_values_are_sent_as_numbers_or_refused() -> None:
    assert round_trip(Vector([np.float32(0.5), np.int64(2)])) == Vector([0.5, 2.0])
    assert round_trip(Vector(np.array([0.5]))) == Vector([0.5])
    for pixels in (np.array(["a"]), np.ma.masked_array([1.0], [True])):
        with pytest.raises(tellwire.MessageError, match="cannot send a"):
            round_trip(Image(pixels))


@tellwire.model("test.v1.Changing")
class Changing(pydantic.BaseModel):
    key: pydantic.SecretStr | None = None
    read: str = pydantic.Field("public", validation_alias="readAlias")
    write: str = pydantic.Field("public", serialization_alias="writeAlias")
    meta: dict[str, Any] = {}
    score: float = 0.0
    local: str = pydantic.Field("", exclude=True)


@tellwire.message("test.v1.Private")
@attrs.define
class Private:
    _tenant: str = "public"


@dataclasses.dataclass
class Line:
    text: str


@dataclasses.dataclass
class ToolLine(Line):
    tool: str


@tellwire.message("test.v1.Lines")
class Lines:
    lines: list[Line]


@pytest.mark.parametrize(
    ("message", "field"),
    [
        (Lines([Line("hi"), ToolLine("hi", "search")]), "Lines.lines"),
        (Changing(key="sk-1"), "Changing.key"),
        (Changing(readAlias="acme"), "Changing.read"),
        (Changing(write="acme"), "Changing.write"),
        (Changing(meta={"pair": (1, 2)}), "Changing.meta"),
        (Changing(meta={"array": np.ones(2)}), "Changing"),
        (Private("acme"), "Private._tenant"),
        (dataclasses.replace(LEAF, extra={"array": np.ones(2)}), "Everyday.extra"),
    ],
)
def test_value_that_would_change_is_refused(message: object, field: str) -> None:
    with pytest.raises(tellwire.MessageError, match=field) as raised:
        round_trip(message)
    assert "sk-1" not in str(raised.value)


def test_nan_and_excluded_fields_do_not_count_as_changes() -> None:
    received = round_trip(Changing(score=math.nan, local="here"))
    assert math.isnan(received.score)
    assert received.local == ""


@pytest.mark.parametrize(
    ("body", "annotation", "expected"),
    [
        ("option", int | None, 7),
        ("option", None, 7),
        ("none", Text | None, None),
        ("list", list[Text], [Text("list")] * 2),
        ("list", None, [Text("list")] * 2),
        ("ok", Result[list[int], str], Ok([1, 2])),
        ("err", Result[Text, str], Err("refused")),
    ],
)
def test_rust_composites_are_decoded(rust: str, body: str, annotation: Any, expected: Any) -> None:
    assert asyncio.run(ask(rust, "echo", Text(body), annotation)) == expected


@tellwire.message("embed.v1.TooShort")
class TooShort:
    minimum: int


@pytest.mark.parametrize(("body", "expected"), [("tea", Ok(Vector([3.0]))), ("", Err(TooShort(1)))])
def test_served_rust_actor_replies_and_refuses(rust: str, body: str, expected: Any) -> None:
    assert asyncio.run(ask(rust, "served", Text(body), Result[Vector, TooShort])) == expected


def test_composites_and_numpy_scalars_are_replies() -> None:
    replies: list[tuple[Any, Any]] = [
        ([Raw(b"\xff")], list[Raw]),
        ([Text("a"), None], list[Text | None]),
        ([[-math.inf], []], list[list[float]]),
        ([], list[Text]),
        ([Text("a")], list[Text] | None),
        (["a"], None),
        (Ok(Text("a")), Result[Text, str]),
        (Err(Text("b")), Result[int, Text]),
        (np.int64(3), int),
        (np.bool_(True), bool),
        ([np.float32(0.5)], list[float]),
    ]

    async def test(a: tellwire.Node, b: tellwire.Node) -> None:
        @a.actor("/user/reply")
        async def reply(index: Text) -> Any:
            return [Text("a"), Raw(b"")] if index.body == "mixed" else replies[int(index.body)][0]

        ref = remote_ref(a, b, "/user/reply")
        for index, (value, annotation) in enumerate(replies):
            assert await ref.ask(Text(str(index)), annotation) == value
        with pytest.raises(tellwire.ActorFailed, match="cannot mix message types"):
            await ref.ask(Text("mixed"))
        with pytest.raises(tellwire.UnexpectedReply, match=r"as list\[int\]"):
            await ref.ask(Text("5"), list[int])

    run(test)


def test_sender_learns_which_field_has_the_wrong_type() -> None:
    @tellwire.message("test.v1.Order")
    class Order:
        count: int

    async def test(a: tellwire.Node, b: tellwire.Node) -> None:
        @a.actor("/user/orders")
        async def orders(order: Order) -> None: ...

        ref, cause = remote_ref(a, b, "/user/orders"), r"Expected `int`, got `str`.*count"
        for _ in range(2):
            with pytest.raises(tellwire.MessageError, match=cause):
                ref.tell(Order("three"))
        await ref.ask(Order(3))
        with pytest.raises(tellwire.AskError, match=cause):
            await ref.ask(Order("three"))

    run(test)


def test_mypy_accepts_a_pydantic_model_and_infers_item_types(tmp_path: Path) -> None:
    (tmp_path / "program.py").write_text(
        """
import pydantic, tellwire

@tellwire.model("test.v1.Query")
class Query(pydantic.BaseModel):
    limit: int = 10
    text: str = pydantic.Field(alias="q")

async def first(ref: tellwire.Ref) -> str:
    async for token in ref.ask_stream(Query(q="tea"), str, timeout=None):
        return token
    return ""
"""
    )
    command = [sys.executable, "-m", "mypy", "--strict", "program.py"]
    checked = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert checked.returncode == 0, checked.stdout
