"""The messages, replies and states of the benchmarks, for each family of classes."""

from dataclasses import field
from typing import Any

import msgspec
import pydantic
from programs.shared import Raw, Text, Vector

import tellwire


@tellwire.message("bench.v1.Line")
class Line:
    name: str
    count: int
    price: float


@tellwire.message("bench.v1.Order")
class Order:
    lines: list[Line]


@tellwire.message("bench.v1.Cart")
class Cart:
    turns: int = 0
    lines: list[Line] = field(default_factory=list)


class StructLine(msgspec.Struct):
    name: str
    count: int
    price: float


@tellwire.model("bench.v1.StructOrder")
class StructOrder(msgspec.Struct):
    lines: list[StructLine]


@tellwire.model("bench.v1.StructCart")
class StructCart(msgspec.Struct):
    turns: int = 0
    lines: list[StructLine] = msgspec.field(default_factory=list)


class ModelLine(pydantic.BaseModel):
    name: str
    count: int
    price: float


@tellwire.model("bench.v1.ModelOrder")
class ModelOrder(pydantic.BaseModel):
    lines: list[ModelLine]


@tellwire.model("bench.v1.ModelCart")
class ModelCart(pydantic.BaseModel):
    turns: int = 0
    lines: list[ModelLine] = []


@tellwire.message("bench.v1.Fetch")
class Fetch:
    """Requests `count` copies of the value with this name."""

    name: str
    count: int = 1


def lines(cls: type, count: int) -> list[Any]:
    return [cls(name=f"article {number:9}", count=number, price=0.5) for number in range(count)]


Message = Text | Raw | Vector | Order | StructOrder | ModelOrder
MESSAGES: dict[str, Message] = {
    "text_100": Text("x" * 93),
    "text_32k": Text("x" * 32_000),
    "bytes_32k": Raw(bytes(range(250)) * 128),
    "bytes_1m": Raw(bytes(range(250)) * 4000),
    "floats_32k": Vector([number / 7 for number in range(3600)]),
    "dataclass_100": Order(lines(Line, 2)),
    "dataclass_32k": Order(lines(Line, 640)),
    "struct_100": StructOrder(lines(StructLine, 2)),
    "struct_32k": StructOrder(lines(StructLine, 640)),
    "pydantic_100": ModelOrder(lines=lines(ModelLine, 2)),
    "pydantic_32k": ModelOrder(lines=lines(ModelLine, 640)),
}
LISTS: dict[str, tuple[Any, list[Any]]] = {
    "floats_100": (list[float], [number / 7 for number in range(11)]),
    "floats_32k": (list[float], [number / 7 for number in range(3600)]),
    "dataclass_100": (list[Line], lines(Line, 2)),
    "dataclass_32k": (list[Line], lines(Line, 640)),
}
"""The replies that are lists, each with its type."""
REPLY = Vector([1.0])


def encode(value: object) -> bytes:
    """Encode a value as a program without tellwire would."""
    return _encode(value.model_dump() if isinstance(value, pydantic.BaseModel) else value)


def decoder(cls: Any) -> Any:
    """Return the function with which a program without tellwire would decode a value."""
    if hasattr(cls, "model_validate"):
        return lambda payload: cls.model_validate(msgspec.msgpack.decode(payload))
    return msgspec.msgpack.Decoder(cls).decode


def burst_of(value: object) -> int:
    """Return how many copies of a value are sent before the sender waits for the receiver."""
    return max(1, min(1000, 1_000_000 // len(encode(value))))


_encode = msgspec.msgpack.Encoder().encode
