"""Replies that are not messages: lists, optionals and results, and the decoding of any reply.

Such a composite has a manifest with a hash of its Rust type. Rust exchanges composites with other
languages as JSON, and Python nodes use MessagePack among themselves.
"""

from __future__ import annotations

import enum
import functools
import typing
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Generic, TypeVar, Union

import msgspec

from tellwire import _native
from tellwire._decode_errors import without_values
from tellwire._errors import MessageError, UnexpectedReply
from tellwire._formats import MODULES, Format, is_numpy, type_name
from tellwire._messages import (
    Kind,
    declared,
    format_named,
    kind_of_class,
    kind_of_value,
    members_of,
)
from tellwire._numbers import check_finite, whole_float_decoder
from tellwire._paths import MANIFESTS, decode_path

T = TypeVar("T")
E = TypeVar("E")


@dataclass(frozen=True)
class Ok(Generic[T]):
    """The successful outcome of a `Result`."""

    value: T


@dataclass(frozen=True)
class Err(Generic[E]):
    """The failed outcome of a `Result`."""

    error: E


if typing.TYPE_CHECKING:
    from typing_extensions import TypeAliasType

    # mypy does not let an ordinary alias of a union take arguments in an expression.
    Result = TypeAliasType("Result", Ok[T] | Err[E], type_params=(T, E))
else:
    Result = Union[Ok[T], Err[E]]  # noqa: UP007
"""A reply that corresponds to Rust's `Result<T, E>`, written as `Result[Receipt, str]`."""


def composite_formats(value: Any, hint: Any) -> tuple[Format, ...]:
    """Return the formats of a list, `Ok` or `Err`. `hint` is the declared type, if any."""
    origin = list if isinstance(value, list) else type(value)
    if origin is list:
        hint = next((part for part in members_of(hint) if typing.get_origin(part) is list), hint)
    is_declared = any(typing.get_origin(part) is origin for part in (hint, *members_of(hint)))
    expression = (_expression(hint) if is_declared else None) or _infer(value)
    formats = _formats_of(expression)
    # A message with bytes has no JSON format.
    return formats if _has_json(value) else formats[:1]


def accepted_names(expected: Any) -> list[str]:
    """Return the wire names in which a host should store a reply, or return a state."""
    if kind := kind_of_class(expected):
        return [fmt.wire_name for fmt in kind.formats]
    return [f"{codec}:" for codec in MODULES]


def read_reply(answer: Any, expected: Any) -> Any:
    """Decode a reply, which is either a primitive value or a tuple of wire name and payload.

    Raise `UnexpectedReply` if the reply cannot be decoded, or if `expected` is given and does not
    match the reply's type.
    """
    if type(answer) is not tuple:
        return answer if expected is None else _read_plain(answer, expected)
    wire_name, payload = answer
    try:
        if known := format_named(wire_name):
            return _expected_format(*known, expected).decode(payload)
        return _read_other(wire_name, payload, expected)
    except UnexpectedReply:
        raise
    except Exception as error:
        wanted = "" if expected is None else f" as {type_name(expected)}"
        text = f"failed to decode the reply `{wire_name}`{wanted}: {without_values(error)}"
        raise UnexpectedReply(text) from None


def read_declared(answer: Any, expected: Any, hint: Any) -> Any:
    """Decode a reply as `expected`, or else with the help of the type that a handle declares.

    An annotation may say less or more than the reply itself, and a refusal may have any type, so
    a handle never fails a reply that the name of its kind could read.
    """
    if expected is None and hint is not None:
        with suppress(UnexpectedReply):
            return read_reply(answer, hint)
    return read_reply(answer, expected)


def _make_formats(expression: str) -> tuple[Format, ...]:
    digest = _native.composite_hash(expression)
    return tuple(
        Format(codec, f"{prefix}{digest}", functools.partial(_encode, codec), bytes)
        for prefix, codec in _PREFIXES.items()
    )


def _expected_format(kind: Kind, fmt: Format, expected: Any) -> Format:
    if expected is None or kind.type is expected:
        return fmt
    # A rerun notebook cell may have redeclared the class. Decode as the requested class.
    for other in filter(None, map(kind_of_class, (expected, *members_of(expected)))):
        if other.name == kind.name:
            return _format(other, fmt.codec)
    raise UnexpectedReply(f"expected a reply of type {type_name(expected)}, got `{fmt.wire_name}`")


def _read_other(wire_name: str, payload: bytes, expected: Any) -> Any:
    """Decode a reply that is neither a primitive value nor a declared message."""
    if (path := decode_path(wire_name, payload)) is not None:
        return path if expected is None else _read_plain(path, expected)
    if wire_name == _STREAM_OPENED:
        raise UnexpectedReply("the actor replied with a stream; use `ask_stream`")
    prefix, digest = wire_name[:-_HASH_DIGITS], wire_name[-_HASH_DIGITS:]
    if prefix in _PREFIXES:
        annotation = _annotation_with(digest) if expected is None else expected
        return _decode(_PREFIXES[prefix], payload, annotation)
    if prefix in _RUST_PREFIXES:
        text = "the actor's node cannot send a `Result`, `Option` or `Vec` as JSON; "
        raise UnexpectedReply(text + "upgrade that node, or wrap the reply in a struct")
    if expected is not None:
        raise UnexpectedReply(f"expected a reply of type {type_name(expected)}, got `{wire_name}`")
    raise UnexpectedReply(f"no message class is declared for the reply `{wire_name}`")


def _read_plain(value: object, expected: Any) -> Any:
    for member in members_of(expected) or (expected,):
        if type(value) is member or (type(value) is int and member is float):
            return value
        if type(value) is str and member in tuple(MANIFESTS):
            return value
        if typing.get_origin(member) is typing.Literal:
            choices = typing.get_args(member)
        else:
            choices = tuple(member) if isinstance(member, enum.EnumMeta) else ()
        for choice in choices:
            plain = choice.value if isinstance(choice, enum.Enum) else choice
            if type(plain) is type(value) and plain == value:
                return choice
    found = type(value).__name__
    raise UnexpectedReply(
        f"expected a reply of type {type_name(expected)}, got one of type {found}"
    )


def _format(kind: Kind, codec: str) -> Format:
    for fmt in kind.formats:
        if fmt.codec == codec:
            return fmt
    raise MessageError(f"`{kind.name}` contains bytes; wrap the reply in a message class or struct")


def _result_parts(annotation: Any) -> tuple[Any, Any] | None:
    """Return the two type arguments of a `Result`, or `None` for any other annotation."""
    parts = {typing.get_origin(part): typing.get_args(part) for part in members_of(annotation)}
    return (parts[Ok][0], parts[Err][0]) if parts.keys() == {Ok, Err} else None


def _optional_part(annotation: Any) -> Any:
    """Return `T` for `T | None`, or `None` for any other annotation."""
    members = members_of(annotation)
    others = tuple(member for member in members if member is not type(None))
    return Union[others] if others and others != members else None  # noqa: UP007


def _expression(annotation: Any) -> str | None:
    """Return the Rust type for an annotation, or `None` if there is no such type."""
    if kind := kind_of_class(annotation):
        return kind.name
    if parts := _result_parts(annotation):
        container = "Result"
    elif part := _optional_part(annotation):
        container, parts = "Option", (part,)  # type: ignore[assignment]
    elif typing.get_origin(annotation) is list:
        container, parts = "Vec", typing.get_args(annotation)
    else:
        return _PRIMITIVES.get(annotation or type(None))
    expressions = [_expression(part) for part in parts or ()]
    return None if None in expressions else f"{container}<{','.join(map(str, expressions))}>"


def _infer(value: Any) -> str:
    """Return the Rust type for a value. Parts that the value lacks get a common type."""
    if isinstance(value, Ok):
        return f"Result<{_infer(value.value)},String>"
    if isinstance(value, Err):
        return f"Result<(),{_infer(value.error)}>"
    if not isinstance(value, list):
        value = value.item() if is_numpy(value, "generic") else value
        return _expression(type(value)) or "()"
    present = [item for item in value if item is not None]
    item_type = _infer(next(filter(None, present), present[0])) if present else "()"
    return f"Vec<Option<{item_type}>>" if 0 < len(present) < len(value) else f"Vec<{item_type}>"


def _annotation_with(digest: str) -> Any:
    """Return the simple composite type with this hash, for a caller that names no reply type."""
    return _annotation_of(digest, tuple((kind.name, kind.type) for kind in declared()))


def _find_annotation(digest: str, messages: tuple[tuple[str, Any], ...]) -> Any:
    parts = [*messages, *((name, cls) for cls, name in _PRIMITIVES.items())]
    parts += [(f"{sign}{bits}", int) for sign in "iu" for bits in (8, 16, 32, 64)]
    result: Any = Result
    sequence: Any = list
    for name, cls in [*parts, ("f32", float)]:
        candidates = {
            f"Vec<{name}>": sequence[cls],
            f"Option<{name}>": cls | None,
            f"Result<{name},String>": result[cls, str],
            f"Result<(),{name}>": result[None, cls],
        }
        for expression, annotation in candidates.items():
            if _native.composite_hash(expression) == digest:
                return annotation
    raise UnexpectedReply("the reply is a list, an optional or a result; pass its type to `ask`")


def leaves(value: Any) -> list[Any]:
    """Return the values inside a composite, at any depth."""
    if isinstance(value, (Ok, Err)):
        return leaves(value.value if isinstance(value, Ok) else value.error)
    if not isinstance(value, list):
        return [value]
    is_nested = any(issubclass(cls, (list, Ok, Err)) for cls in set(map(type, value)))
    return [leaf for item in value for leaf in leaves(item)] if is_nested else value


def _has_json(value: Any) -> bool:
    kinds = filter(None, map(kind_of_class, set(map(type, leaves(value)))))
    return all(len(kind.formats) == len(MODULES) for kind in kinds)


def _encode(codec: str, value: Any) -> bytes:
    builtins = _to_builtins(codec, value)
    payload: bytes = MODULES[codec].encode(builtins)
    if codec == "json" and b"null" in payload:
        check_finite(builtins)
    return payload


def _to_builtins(codec: str, value: Any) -> Any:
    if type(value) in _PRIMITIVES:
        return value
    if isinstance(value, enum.Enum) and isinstance(value, (int, str)):
        return value.value
    if isinstance(value, list):
        return _list_to_builtins(codec, value)
    if isinstance(value, Ok):
        return {"Ok": _to_builtins(codec, value.value)}
    if isinstance(value, Err):
        return {"Err": _to_builtins(codec, value.error)}
    if kind := kind_of_value(value):
        return msgspec.Raw(_format(kind, codec).encode(value))
    if is_numpy(value, "generic"):
        return value.item()
    text = f"invalid reply type {type(value).__name__}; use an instance of a `@message` class"
    raise MessageError(text)


def _list_to_builtins(codec: str, items: list[Any]) -> list[Any]:
    """Convert a list. Each class is examined once, rather than each item."""
    classes = set(map(type, items))
    if classes <= _PRIMITIVES.keys():
        return list(items)
    kinds = list(map(kind_of_class, classes))
    if len({kind.name for kind in kinds if kind}) > 1:
        raise MessageError("a list cannot mix message types; declare a union of tagged Structs")
    if len(kinds) == 1 and (kind := kinds[0]):
        return list(map(msgspec.Raw, map(_format(kind, codec).encode, items)))
    return [_to_builtins(codec, item) for item in items]


def _decode(codec: str, payload: Any, annotation: Any) -> Any:
    decode = MODULES[codec].decode
    if kind := kind_of_class(annotation):
        return _format(kind, codec).decode(payload)
    if parts := _result_parts(annotation):
        ((variant, part),) = decode(
            payload, type=dict[typing.Literal["Ok", "Err"], msgspec.Raw]
        ).items()
        is_ok = variant == "Ok"
        return Ok(_decode(codec, part, parts[0])) if is_ok else Err(_decode(codec, part, parts[1]))
    if present := _optional_part(annotation):
        is_none = memoryview(payload) == MODULES[codec].encode(None)
        return None if is_none else _decode(codec, payload, present)
    (item_type,) = typing.get_args(annotation) if typing.get_origin(annotation) is list else (int,)
    if item_type in _PRIMITIVES:
        return whole_float_decoder(functools.partial(decode, type=annotation), codec)(payload)
    items = decode(payload, type=list[msgspec.Raw])
    if items and (kind := kind_of_class(item_type)):
        return list(map(_format(kind, codec).decode, items))
    return [_decode(codec, item, item_type) for item in items]


_formats_of: Callable[[str], tuple[Format, ...]] = functools.lru_cache(256)(_make_formats)
_annotation_of: Callable[[str, Any], Any] = functools.lru_cache(256)(_find_annotation)
_PRIMITIVES: dict[Any, str] = {
    int: "i64",
    float: "f64",
    str: "String",
    bool: "bool",
    type(None): "()",
    **MANIFESTS,
}
"""The Rust types as which Python sends primitive values."""
_PREFIXES = {"messagepack:tellwire.v1.python.": "messagepack", "json:tellwire.v1.made.": "json"}
"""The wire names of composites without their hashes, and their codecs, in order of preference."""
_RUST_PREFIXES = ("bincode:tellwire.v1.made.", "parts:tellwire.v1.made.")
_HASH_DIGITS = 16
_STREAM_OPENED = "bincode:tellwire.v1.StreamOpened"
