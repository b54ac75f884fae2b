"""The rules for numbers that Rust's codecs follow too.

A whole float below 2**53 is read as an integer, because JavaScript has no other numbers. JSON has
no NaN or infinity, so such a value is refused instead of being written as `null`.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from decimal import Decimal
from typing import Any

import msgspec

from tellwire._errors import MessageError


def check_finite(value: object) -> None:
    """Raise `MessageError` if JSON cannot represent a float among these built-in values."""
    if isinstance(value, float) and not math.isfinite(value):
        text = "JSON has no NaN or infinity; use `None` instead, or let the receiver accept "
        raise MessageError(text + "MessagePack")
    if isinstance(value, (dict, list, tuple)):
        for part in value.items() if isinstance(value, dict) else value:
            check_finite(part)


def finite_encoder(
    encode: Callable[[Any], bytes], hook: Callable[[Any], Any]
) -> Callable[[Any], bytes]:
    """Return a JSON encoder that refuses NaN and infinity. `hook` converts custom types."""

    def encode_finite(message: Any) -> bytes:
        payload = encode(message)
        if b"null" in payload:
            check_finite(msgspec.to_builtins(message, enc_hook=hook))
        return payload

    return encode_finite


def whole_float_decoder(decode: Callable[[Any], Any], codec: str) -> Callable[[Any], Any]:
    """Return a decoder that tries again with integers in place of whole floats."""

    def decode_whole_floats(payload: Any) -> Any:
        try:
            return decode(payload)
        except msgspec.ValidationError:
            if (converted := _with_integers(payload, codec)) is None:
                raise
        return decode(converted)

    return decode_whole_floats


def _with_integers(payload: Any, codec: str) -> bytes | None:
    """Return the payload with its whole floats as integers, or `None` if it has none."""
    whole: list[float] = []

    def convert(value: Any) -> Any:
        if isinstance(value, dict):
            return {key: convert(part) for key, part in value.items()}
        if isinstance(value, list):
            return [convert(part) for part in value]
        if isinstance(value, float) and value.is_integer() and abs(value) < 2**53:
            whole.append(value)
            return int(value)
        return value

    def convert_text(text: str) -> Any:
        # Any other number keeps its digits, which a `Decimal` reads exactly.
        number = convert(float(text))
        is_exact = isinstance(number, int) and Decimal(text) == number
        return number if is_exact else msgspec.Raw(text)

    try:
        if codec == "json":
            decoder = msgspec.json.Decoder(float_hook=convert_text)
            converted = msgspec.json.encode(decoder.decode(payload))
        else:
            converted = msgspec.msgpack.encode(convert(msgspec.msgpack.decode(payload)))
    except (msgspec.MsgspecError, ArithmeticError, RecursionError, TypeError):
        return None
    return converted if whole else None
