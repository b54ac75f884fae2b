"""An integer arrives exactly or is refused, and a float never becomes `None`."""

import decimal
import math

import msgspec
import pytest

import tellwire
from tellwire import Ok
from tellwire._messages import kind_of
from tellwire._subscriptions import Decoder
from tellwire._values import composite_formats


@tellwire.message("numbers.v1.Limit")
class Limit:
    count: int = 0
    upper: float | None = None
    price: decimal.Decimal = decimal.Decimal(0)


MESSAGEPACK, JSON = kind_of(Limit()).formats


@pytest.mark.parametrize("number", [math.inf, -math.inf, math.nan])
def test_json_refuses_floats_that_are_not_finite(number: float) -> None:
    with pytest.raises(tellwire.MessageError):
        JSON.encode(Limit(upper=number))
    for value in ([1.0, number], Ok(number), [Limit(upper=number)]):
        binary, text = composite_formats(value, None)
        binary.encode(value)
        with pytest.raises(tellwire.MessageError):
            text.encode(value)
    assert JSON.decode(JSON.encode(Limit())) == Limit()


def test_whole_float_is_read_as_an_integer() -> None:
    for fmt, module in ((MESSAGEPACK, msgspec.msgpack), (JSON, msgspec.json)):
        limit = fmt.decode(module.encode({"count": 1_799_415_629_269.0, "upper": 2.0}))
        assert (repr(limit.count), repr(limit.upper)) == ("1799415629269", "2.0")
        for inexact in (1.5, 2.0**53):
            with pytest.raises(msgspec.ValidationError):
                fmt.decode(module.encode({"count": inexact, "upper": 2.0}))
    price = "1.000000000000000000001"
    assert str(JSON.decode(f'{{"count":1.0,"price":{price}}}'.encode()).price) == price


def test_subscriber_prefers_messagepack_and_falls_back_to_json() -> None:
    decoder = Decoder("limits", Limit)
    assert decoder.codec == "messagepack"
    infinite = MESSAGEPACK.wire_name, MESSAGEPACK.encode(Limit(upper=math.inf))
    assert decoder.read([infinite, (JSON.wire_name, b'{"upper":null}')]).upper == math.inf
    # Rust writes a `u128` as bytes.
    wide = MESSAGEPACK.wire_name, msgspec.msgpack.encode({"count": (2**100).to_bytes(16, "big")})
    assert decoder.read([wide, (JSON.wire_name, b'{"count":%d}' % 2**100)]).count == 2**100
    assert decoder.read([wide]) == tellwire.Gap()
