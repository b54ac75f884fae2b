"""No log line, error or traceback contains a value from a message that fails validation."""

import dataclasses
import enum
import logging
import traceback
import warnings
from typing import Annotated, Any, Literal

import msgspec
import pydantic
import pytest

import tellwire
from tellwire._formats import formats_of

CARD = "4111" * 4


class Colour(enum.Enum):
    RED = "red"


class Cat(msgspec.Struct, tag=True):
    pass


class Dog(msgspec.Struct, tag=True):
    pass


@dataclasses.dataclass
class Checked:
    text: str

    def __post_init__(self) -> None:
        raise ValueError(f"invalid number {self.text}")


@dataclasses.dataclass
class LookedUp:
    text: str

    def __post_init__(self) -> None:
        raise KeyError(self.text)


class Circle(pydantic.BaseModel):
    shape: Literal["circle"]


class Square(pydantic.BaseModel):
    shape: Literal["square"]


def reject(text: str) -> str:
    raise ValueError(f"invalid number {text}")


def record(annotation: Any) -> type:
    return dataclasses.make_dataclass("Record", [("field", annotation)])


def model(annotation: Any) -> type:
    return pydantic.create_model("Model", field=(annotation, ...))


@pytest.mark.parametrize(
    ("cls", "value"),
    [
        (record(Literal["visa"]), CARD),
        (record(Colour), CARD),
        (record(dict[Literal["visa"], int]), {CARD: 1}),
        (record(Cat | Dog), {"type": CARD}),
        (record(Checked), {"text": CARD}),
        (record(LookedUp), {"text": CARD}),
        (model(Literal["visa"]), CARD),
        (model(dict[str, int]), {CARD: "many"}),
        (model(Annotated[str, pydantic.AfterValidator(reject)]), CARD),
        (model(Annotated[Circle | Square, pydantic.Field(discriminator="shape")]), {"shape": CARD}),
    ],
)
def test_decoding_error_names_the_place_but_not_the_value(cls: type, value: object) -> None:
    for fmt in formats_of("logged.v1.Record", cls):
        codec = msgspec.json if fmt.codec == "json" else msgspec.msgpack
        with pytest.raises(Exception, match=r"field|__post_init__") as caught:
            fmt.decode(codec.encode({"field": value}))
        assert CARD not in "".join(traceback.format_exception(caught.value))


def test_sending_a_model_with_a_wrong_field_warns_of_no_value() -> None:
    cls: Any = model(list[int])
    with warnings.catch_warnings(record=True) as warned:
        warnings.simplefilter("always")
        with pytest.raises(tellwire.MessageError, match="field") as caught:
            formats_of("logged.v1.Model", cls)[0].encode(cls.model_construct(field=CARD))
    assert CARD not in str([caught.value, *(each.message for each in warned)])


@tellwire.message("logged.v1.Pay")
class Pay:
    method: Literal["visa"]


async def test_handler_that_sends_a_wrong_literal_logs_no_value(
    caplog: pytest.LogCaptureFixture,
) -> None:
    caplog.set_level(logging.DEBUG, "tellwire")
    node = tellwire.Node("Shop")

    @node.actor("/user/till")
    async def till(message: Pay) -> None:
        pass

    @node.actor("/user/cart")
    async def cart(message: Pay) -> None:
        await node.resolve("/user/till").ask(Pay(CARD))  # type: ignore[arg-type]

    async with node:
        with pytest.raises(tellwire.ActorFailed, match="method") as caught:
            await node.resolve("/user/cart").ask(Pay("visa"))
    assert "method" in caplog.text
    assert CARD not in caplog.text + str(caught.value)
