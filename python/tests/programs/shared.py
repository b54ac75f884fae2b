"""The message types of the test programs, matching the declarations in the Rust peer."""

import datetime
import decimal
import enum
import uuid
from typing import Any

import msgspec

import tellwire


@tellwire.message("embed.v1.Text")
class Text:
    body: str


@tellwire.message("embed.v1.Vector")
class Vector:
    values: list[float]


class Level(enum.Enum):
    LOW = "low"
    HIGH = "high"


@tellwire.message("embed.v1.All")
class All:
    int: int
    float: float
    text: str
    yes: bool
    list: "list[int]"
    map: "dict[str, int]"
    inner: Text
    level: Level
    maybe: "str | None" = None


class Circle(msgspec.Struct, tag=True):
    radius: float


class Square(msgspec.Struct, tag=True):
    side: int
    note: str | None = None


Shape = Circle | Square
tellwire.message("embed.v1.Shape")(Shape)


@tellwire.message("embed.v1.Raw")
class Raw:
    content: bytes


@tellwire.message("embed.v1.Secret")
class Secret:
    number: int


@tellwire.message("embed.v1.Script")
class Script:
    body: str


@tellwire.message("embed.v1.Nope")
class Nope:
    body: str


class Rank(enum.IntEnum):
    FIRST = 1


@tellwire.message("embed.v1.Everyday")
class Everyday:
    time: datetime.datetime
    id: uuid.UUID
    price: decimal.Decimal
    pair: tuple[int, str]
    tags: set[str]
    names: dict[int, str]
    rank: Rank
    extra: dict[str, Any]
    children: list["Everyday"]
