"""The message types of the test programs, matching the declarations in the Rust peer."""

import enum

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
