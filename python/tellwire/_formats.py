"""Formats: how the fields of a message class are validated, encoded and decoded.

A value must arrive equal, or be refused. For most classes, the field types guarantee this. For the
others, each message is decoded again and compared before it is sent.
"""

from __future__ import annotations

import dataclasses
import enum
import functools
import math
import sys
import typing
from collections.abc import Callable, Iterable, Iterator
from datetime import datetime, timezone
from typing import Any, NamedTuple

import msgspec
from msgspec import inspect as shapes

from tellwire._decode_errors import UndecodableError, without_quoted_errors, without_values
from tellwire._errors import MessageError
from tellwire._numbers import finite_encoder, whole_float_decoder
from tellwire._unset_fields import mark_unset, restore_unset


class Format(NamedTuple):
    """The wire name, encoder and decoder of a message type for a single codec."""

    codec: str
    wire_name: str
    encode: Callable[[Any], bytes]
    decode: Callable[[Any], Any]


class _Needs(enum.Flag):
    """What the fields of a class require of its formats."""

    NOTHING = 0
    BINARY = 1
    """JSON cannot represent the fields."""
    ARRAYS = 2
    TIMES_AS_TEXT = 4
    """MessagePack would use its timestamp extension, which drops the offset and serde lacks."""
    COMPARISON = 8
    """Only a round trip shows whether a value arrives unchanged."""


def formats_of(name: str, cls: Any) -> tuple[Format, ...]:
    """Return the formats of a message class, or raise `MessageError` for an unsupported field."""
    nested: set[type] = set()
    if is_pydantic(cls):
        needs = _Needs.COMPARISON
        needs |= _Needs.BINARY if _has_entry(cls, "type", "bytes") else _Needs.NOTHING
        make = _pydantic_format
    else:
        try:
            needs = _needs_of(shapes.type_info(cls), type_name(cls), (), nested)
        except MessageError:
            raise
        except (TypeError, NameError) as error:
            raise MessageError(f"{type_name(cls)}: {error}") from error
        make = _msgspec_format
    codecs = [codec for codec in MODULES if codec == "messagepack" or _Needs.BINARY not in needs]
    formats = [Format(codec, f"{codec}:{name}", *make(cls, codec, needs)) for codec in codecs]
    if _Needs.COMPARISON in needs:
        return tuple(map(_compared, formats))
    return tuple(_compared_if_subclassed(fmt, nested) if nested else fmt for fmt in formats)


def decode_again(fmt: Format, payload: bytes, value: object) -> Any:
    """Decode a value that is about to be stored, or raise `MessageError` if that fails."""
    try:
        return fmt.decode(payload)
    except Exception as error:
        text = f"this {type(value).__name__} does not match its class: {without_values(error)}"
        raise MessageError(text) from None


def is_pydantic(cls: Any) -> bool:
    """Return whether `cls` is a pydantic model class."""
    return hasattr(cls, "model_validate") and hasattr(cls, "model_dump")


def has_excluded_field(cls: Any) -> bool:
    """Return whether `cls` is a pydantic model that omits a field when it is encoded."""
    return is_pydantic(cls) and _has_entry(cls, "serialization_exclude", True)


def has_load_hook(cls: Any) -> bool:
    """Return whether decoding a class other than a pydantic model runs the application's code."""
    return not is_pydantic(cls) and any(
        hasattr(record, "__post_init__") or hasattr(record, "__attrs_post_init__")
        for record in _records_in(cls)
    )


def typed_dict_keys(cls: Any) -> list[frozenset[str]]:
    """Return the encoded keys of each `TypedDict` inside a class."""
    if not is_pydantic(cls):
        records = [record for record in _records_in(cls) if issubclass(record, dict)]
        return [record.__required_keys__ | record.__optional_keys__ for record in records]
    return _pydantic_typed_dict_keys(cls)


def is_numpy(value: object, class_name: str) -> bool:
    """Return whether `value` is an instance of a numpy class, without importing numpy."""
    numpy = sys.modules.get("numpy")
    return numpy is not None and isinstance(value, getattr(numpy, class_name))


def type_name(annotation: Any) -> str:
    """Return the name of a class or an annotation, for an error message."""
    is_class = isinstance(annotation, type) and not typing.get_args(annotation)
    return annotation.__name__ if is_class else str(annotation)


_Coders = tuple[Callable[[Any], bytes], Callable[[Any], Any]]


def _msgspec_format(cls: Any, codec: str, needs: _Needs) -> _Coders:
    hook = _encode_with_arrays if _Needs.ARRAYS in needs else _encode_numpy
    encode = MODULES[codec].Encoder(enc_hook=hook).encode
    decode = whole_float_decoder(MODULES[codec].Decoder(cls, dec_hook=_decode_array).decode, codec)
    decode = without_quoted_errors(decode, ())
    if codec == "json":
        return finite_encoder(encode, hook), decode
    if _Needs.TIMES_AS_TEXT not in needs:
        return encode, decode

    def encode_with_times(message: Any) -> Any:
        return encode(msgspec.to_builtins(message, builtin_types=_BUFFERS, enc_hook=hook))

    return encode_with_times, decode


def _pydantic_format(cls: Any, codec: str, needs: _Needs) -> _Coders:
    encode, decode = MODULES[codec].Encoder().encode, MODULES[codec].Decoder().decode

    def encode_model(model: Any) -> Any:
        # The output must pass validation again, so use aliases and omit computed fields.
        # A warning would quote a wrong field, which the comparison reports anyway.
        is_binary = _Needs.BINARY in needs
        mode = "python" if is_binary else "json"
        fields = model.model_dump(mode=mode, by_alias=True, round_trip=True, warnings=False)
        if is_binary:
            fields = msgspec.to_builtins(fields, builtin_types=_BUFFERS, enc_hook=_encode_or_str)
        return encode(fields if codec == "json" else mark_unset(model, fields))

    def decode_model(payload: Any) -> Any:
        model = cls.model_validate(decode(payload), strict=False)
        if codec != "json":
            restore_unset(model, payload)
        return model

    return encode_model, without_quoted_errors(decode_model, _field_names_in(cls))


def _field_names_in(cls: Any) -> frozenset[str]:
    """Return the names and aliases of the fields of a pydantic model, at any depth."""
    schema, names = cls.__pydantic_core_schema__, set[str]()
    for kind in ("model-fields", "typed-dict"):
        names.update(
            name for each in _schemas_with(schema, "type", kind) for name in each["fields"]
        )
    for kind in ("model-field", "typed-dict-field", "dataclass-field"):
        for field in _schemas_with(schema, "type", kind):
            own = (field.get("name"), field.get("validation_alias"))
            names.update(name for name in own if isinstance(name, str))
    return frozenset(names)


def _has_entry(cls: Any, key: str, value: object) -> bool:
    """Return whether the core schema of a pydantic model has this entry at any depth."""
    return any(_schemas_with(cls.__pydantic_core_schema__, key, value))


def _schemas_with(schema: Any, key: str, value: object) -> Iterator[dict[str, Any]]:
    if isinstance(schema, dict) and schema.get(key) == value:
        yield schema
    if isinstance(schema, (dict, list, tuple)):
        for part in schema.values() if isinstance(schema, dict) else schema:
            yield from _schemas_with(part, key, value)


def _find_pydantic_typed_dict_keys(cls: Any) -> list[frozenset[str]]:
    schemas = _schemas_with(cls.__pydantic_core_schema__, "type", "typed-dict")
    return [
        frozenset(field.get("serialization_alias", name) for name, field in each["fields"].items())
        for each in schemas
    ]


def _find_records(cls: Any) -> set[Any]:
    """Return a class, and the classes with fields that occur inside it."""
    records = {cls}
    _needs_of(shapes.type_info(cls), type_name(cls), (), records)
    return records


def _needs_of(shape: Any, location: str, ancestors: tuple[Any, ...], nested: set[type]) -> _Needs:
    """Return what a type requires of its formats, or raise `MessageError` if it is unsupported.

    The classes with fields that occur inside the type are added to `nested`.
    """
    if hasattr(shape, "fields") and any(hasattr(outer, "fields") for outer in ancestors):
        nested.add(typing.get_origin(shape.cls) or shape.cls)
    if any(shape is ancestor for ancestor in ancestors):
        return _Needs.NOTHING
    needs = _own_needs(shape, location)
    parts = [(f"{location}.{field.name}", field.type) for field in getattr(shape, "fields", ())]
    for name in ("type", "item_type", "key_type", "value_type"):
        parts += [(location, getattr(shape, name))] if hasattr(shape, name) else []
    for name in ("types", "item_types"):
        parts += [(location, part) for part in getattr(shape, name, ())]
    for part_location, part in parts:
        needs |= _needs_of(part, part_location, (*ancestors, shape), nested)
    return needs


def _own_needs(shape: Any, location: str) -> _Needs:
    if isinstance(shape, (shapes.BytesType, shapes.ByteArrayType)):
        return _Needs.BINARY
    if isinstance(shape, shapes.DateTimeType):
        return _Needs.TIMES_AS_TEXT
    if isinstance(shape, shapes.AnyType):
        return _Needs.COMPARISON
    if isinstance(shape, shapes.CustomType) and _is_array_class(shape.cls):
        return _Needs.BINARY | _Needs.ARRAYS
    if isinstance(shape, shapes.DataclassType):
        # msgspec omits the private fields of an attrs class.
        has_private = any(field.name.startswith("_") for field in shape.fields)
        return _Needs.COMPARISON if has_private else _Needs.NOTHING
    if isinstance(shape, _UNSUPPORTED):
        name = type_name(shape.cls) if hasattr(shape, "cls") else type(shape).__name__
        text = f"{location} has the unsupported type {name.removesuffix('Type')}; "
        if is_pydantic(getattr(shape, "cls", None)):
            raise MessageError(text + "a pydantic model can be a field only of another such model")
        raise MessageError(text + "use `str` or a dataclass of supported types")
    return _Needs.NOTHING


def _is_array_class(annotation: Any) -> bool:
    numpy = sys.modules.get("numpy")
    return numpy is not None and (typing.get_origin(annotation) or annotation) is numpy.ndarray


def _encode_numpy(value: Any) -> Any:
    """Convert a numpy scalar to a number, and an array in a `list` field to a list."""
    if is_numpy(value, "generic") or is_numpy(value, "ndarray"):
        return value.tolist()
    raise MessageError(f"cannot send a value of type {type(value).__name__} in a message")


def _encode_or_str(value: Any) -> Any:
    """Convert a value of a pydantic type, most of which are read back from their text."""
    return value.tolist() if is_numpy(value, "generic") else str(value)


def _encode_with_arrays(value: Any) -> Any:
    """Convert an array to its wire form, which refers to the array's memory if possible."""
    if not is_numpy(value, "ndarray"):
        return _encode_numpy(value)
    if value.dtype.name not in _DTYPES or hasattr(value, "mask"):
        text = f"cannot send a {type(value).__name__} of {value.dtype}; "
        raise MessageError(text + "use an ndarray of booleans, integers or floats")
    flat = sys.modules["numpy"].ascontiguousarray(value, value.dtype.newbyteorder("<")).reshape(-1)
    return {"dtype": value.dtype.name, "shape": value.shape, "data": flat.view("uint8").data}


def _decode_array(_: Any, fields: Any) -> Any:
    """Create a read-only array on the decoded bytes. Arrays are the only custom type."""
    array = msgspec.convert(fields, _Array, builtin_types=_BUFFERS)
    if array.dtype not in _DTYPES:
        raise UndecodableError("unsupported dtype of an array")
    numpy = sys.modules["numpy"]
    dtype = numpy.dtype(array.dtype).newbyteorder("<")
    return numpy.frombuffer(array.data, dtype).reshape(array.shape)


@dataclasses.dataclass
class _Array:
    dtype: str
    shape: list[typing.Annotated[int, msgspec.Meta(ge=0)]]
    data: bytes


def _compared(fmt: Format) -> Format:
    """Return a format whose encoder raises `MessageError` if the message would arrive changed."""

    def encode(message: Any) -> bytes:
        name = type(message).__name__
        try:
            payload = fmt.encode(message)
            changed = first_difference(message, fmt.decode(payload), name)
        except MessageError:
            raise
        except Exception as error:
            raise MessageError(f"cannot send this {name}: {without_values(error)}") from None
        if changed is not None:
            text = f"{changed} would not arrive as it is; give the field a type that is sent "
            raise MessageError(text + "unchanged (not a subclass), and one name to read and write")
        return payload

    return fmt._replace(encode=encode)


def _compared_if_subclassed(fmt: Format, nested: set[type]) -> Format:
    """Return a format that refuses a subclass in a field, which would arrive as its base class."""
    plain, compared = fmt.encode, _compared(fmt).encode

    def encode(message: Any) -> bytes:
        return compared(message) if any(map(type.__subclasses__, nested)) else plain(message)

    return fmt._replace(encode=encode)


def first_difference(sent: Any, received: Any, location: str) -> str | None:
    """Return the location of the first difference between two values, or `None` if they are equal."""
    if is_numpy(sent, "ndarray"):
        is_array = is_numpy(received, "ndarray")
        return None if is_array else location
    try:
        if sent == received:
            return None
    except ValueError:
        pass  # The values contain arrays, whose comparison has no truth value.
    if all(
        isinstance(time, datetime) and time.utcoffset() is not None for time in (sent, received)
    ):
        # A time in the repeated hour of a zone is never equal to a time with a fixed offset.
        is_same = sent.astimezone(timezone.utc) == received.astimezone(timezone.utc)
        return None if is_same else location
    pairs = _pairs(sent, received)
    if pairs is None:
        is_nan = [isinstance(value, float) and math.isnan(value) for value in (sent, received)]
        return None if all(is_nan) else location
    differences = (first_difference(one, other, location + step) for step, one, other in pairs)
    return next(filter(None, differences), None)


def _pairs(sent: Any, received: Any) -> Iterable[tuple[str, Any, Any]] | None:
    """Return the corresponding parts of two containers, or `None` if there are none."""
    if isinstance(sent, dict) and isinstance(received, dict):
        if sent.keys() != received.keys():
            return None
        return (("[…]", value, received[key]) for key, value in sent.items())
    if type(sent) is not type(received):
        return None
    if isinstance(sent, (list, tuple)) and len(sent) == len(received):
        return (("[…]", one, other) for one, other in zip(sent, received, strict=True))
    names = _field_names(sent)
    if names is None:
        return None
    return ((f".{name}", getattr(sent, name), getattr(received, name, None)) for name in names)


def _field_names(value: Any) -> Iterable[str] | None:
    """Return the fields of a record, except those that its class excludes from sending."""
    cls = type(value)
    if is_pydantic(cls):
        names = [name for name, field in cls.model_fields.items() if not field.exclude]
        return [*names, *(value.model_extra or ())]
    if hasattr(cls, "__attrs_attrs__"):
        return [field.name for field in cls.__attrs_attrs__ if field.eq]
    if dataclasses.is_dataclass(cls):
        return [field.name for field in dataclasses.fields(cls) if field.compare]
    return getattr(cls, "__struct_fields__", None)


_records_in: Callable[[Any], set[Any]] = functools.cache(_find_records)
_pydantic_typed_dict_keys: Callable[[Any], list[frozenset[str]]] = functools.cache(
    _find_pydantic_typed_dict_keys
)
MODULES: dict[str, Any] = {"messagepack": msgspec.msgpack, "json": msgspec.json}
"""The codecs by name, in order of preference."""
_BUFFERS = (bytes, bytearray, memoryview)
_UNSUPPORTED = (shapes.CustomType, shapes.ExtType, shapes.RawType, shapes.MemoryViewType)
_DTYPES = frozenset(
    ["bool", "float16", "float32", "float64"]
    + [f"{sign}int{bits}" for sign in ("", "u") for bits in (8, 16, 32, 64)]
)
