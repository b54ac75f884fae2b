"""The message registry, which maps Python classes to manifests and codecs."""

from __future__ import annotations

import dataclasses
import enum
import inspect
import sys
import types
import typing
from collections.abc import Callable, Iterable
from typing import Any, NamedTuple, TypeVar, Union, cast

import msgspec
from msgspec import inspect as shapes

from tellwire._errors import MessageError, UnexpectedReply

if typing.TYPE_CHECKING:
    from typing_extensions import dataclass_transform
else:

    def dataclass_transform() -> Callable[[Any], Any]:
        """Do nothing. Only type checkers use the real decorator, and Python 3.10 lacks it."""
        return lambda decorated: decorated


T = TypeVar("T")


class Format(NamedTuple):
    """The wire name, encoder and decoder of a message type for a single codec."""

    codec: str
    wire_name: str
    encode: Callable[[Any], bytes]
    decode: Callable[[bytes], Any]


class Kind(NamedTuple):
    """A declared message type: the manifest, schema hash, Python type and supported formats."""

    name: str
    schema: int | None
    type: Any
    formats: tuple[Format, ...]


@dataclass_transform()
def message(name: str, *, schema: int | None = None) -> Callable[[T], T]:
    """Return a class decorator that declares a message type.

    A plain class is converted to a dataclass. Dataclasses, `msgspec.Struct`s, attrs classes and
    pydantic models are used as they are. A union of tagged Structs corresponds to a Rust enum, and
    is declared with `message("a.v1.Shape")(Circle | Square)`.

    Messages are encoded as MessagePack or JSON; a type that contains `bytes` supports only
    MessagePack. Declare messages before starting the node. A class may be declared again under the
    same class name, as happens when a notebook cell is rerun.

    Args:
        name: The manifest, which identifies the type on the wire, such as `shop.v1.AddItem`.
        schema: An optional schema hash, to be compared with the peer's hash for the manifest.

    Raises:
        MessageError: `name` is not a string or belongs to a different class, a field has an
            unsupported type, or a plain class defines `__init__` but has no annotated fields.
    """
    if not isinstance(name, str):
        raise MessageError(
            'a message requires a name, as in `@tellwire.message("shop.v1.AddItem")`'
        )
    local_names = sys._getframe(1).f_locals

    def declare(cls: T) -> T:
        prepared = _prepare_class(cls, local_names)
        kind = _kind(name, schema, prepared)
        existing = _by_name.get(name)
        if existing and _type_name(existing.type) != _type_name(prepared):
            text = f"`{name}` is already declared as {_type_name(existing.type)}; "
            text += f"use another name for {_type_name(prepared)}"
            raise MessageError(text)
        _by_name[name] = kind
        for member in {prepared, *_members(prepared)}:
            _by_type[member] = kind
        _by_wire_name.update({fmt.wire_name: (kind, fmt) for fmt in kind.formats})
        return cast("T", prepared)

    return declare


def kind_of(value: object) -> Kind:
    """Return the message type of `value`, or raise `MessageError` if the type is undeclared."""
    kind = _by_type.get(type(value))
    if kind is None:
        if isinstance(value, type):
            raise MessageError(
                f"{_type_name(value)} is a class; send an instance: `{_type_name(value)}(…)`"
            )
        raise MessageError(_describe_undeclared(type(value)))
    return kind


def kind_of_value(value: object) -> Kind | None:
    """Return the message type of `value`, or `None` if the type is undeclared."""
    return _by_type.get(type(value))


def kinds_of(annotation: Any) -> list[Kind]:
    """Return the message types in an annotation, or raise `MessageError` if any is undeclared."""
    if annotation in _by_type:
        return [_by_type[annotation]]
    members = _members(annotation)
    if not members:
        raise MessageError(_describe_undeclared(annotation))
    return [kind for member in members for kind in kinds_of(member)]


def declared(types: Iterable[Any] | None = None) -> list[Kind]:
    """Return the message types for `types`, or all declared message types if `types` is `None`."""
    if types is None:
        return list(_by_name.values())
    return [kind for annotation in types for kind in kinds_of(annotation)]


def read_reply(answer: Any, expected: Any) -> Any:
    """Decode a reply, which is either a primitive value or a tuple of wire name and payload.

    Raise `UnexpectedReply` if the reply cannot be decoded, or if `expected` is given and does not
    match the reply's type.
    """
    if type(answer) is not tuple:
        if expected is not None and not _is_plain(answer, expected):
            raise UnexpectedReply(
                f"expected a reply of type {_type_name(expected)}, got {answer!r}"
            )
        return answer
    wire_name, payload = answer
    kind, fmt = _by_wire_name.get(wire_name, (None, None))
    if expected is not None and (kind is None or kind.type is not expected):
        matching = [
            other for other in _expected_kinds(expected) if kind and other.name == kind.name
        ]
        if not matching:
            raise UnexpectedReply(
                f"expected a reply of type {_type_name(expected)}, got `{wire_name}`"
            )
        # A rerun notebook cell may have redeclared the class. Decode as the requested class.
        fmt = next(other for other in matching[0].formats if other.wire_name == wire_name)
    if fmt is None:
        raise UnexpectedReply(f"no message class is declared for the reply `{wire_name}`")
    try:
        return fmt.decode(payload)
    except Exception as error:
        raise UnexpectedReply(f"failed to decode the reply `{wire_name}`: {error}") from error


def _expected_kinds(expected: Any) -> list[Kind]:
    # Skip the primitive members of a union, such as `None`, numbers and `str`.
    return [_by_type[member] for member in (expected, *_members(expected)) if member in _by_type]


def _is_plain(value: object, expected: Any) -> bool:
    members = _members(expected) or (expected,)
    if value is None:
        return type(None) in members
    if isinstance(value, int) and not isinstance(value, bool) and float in members:
        return True
    return type(value) in members


def _describe_undeclared(annotation: Any) -> str:
    name = _type_name(annotation)
    if getattr(annotation, "__module__", None) == "builtins":
        return f"{name} is not a message type; wrap the value in a class (a struct in Rust)"
    text = f'{name} is not a message type; declare it with `@tellwire.message("name.v1.{name}")`'
    return text if isinstance(annotation, type) else f"{annotation!r} is not a message type"


def _type_name(annotation: Any) -> str:
    return getattr(annotation, "__name__", None) or str(annotation)


def _members(annotation: Any) -> tuple[Any, ...]:
    return (
        typing.get_args(annotation)
        if typing.get_origin(annotation) in (Union, types.UnionType)
        else ()
    )


def _prepare_class(cls: Any, local_names: dict[str, Any]) -> Any:
    """Resolve string annotations using `local_names`, and convert a plain class to a dataclass."""
    if not isinstance(cls, type) or _is_pydantic(cls):
        return cls
    try:
        declared_hints = inspect.get_annotations(cls)
        hints = typing.get_type_hints(
            cls, localns={**local_names, cls.__name__: cls}, include_extras=True
        )
    except NameError:
        declared_hints, hints = {}, {}
    if declared_hints and all(isinstance(hint, str) for hint in declared_hints.values()):
        cls.__annotations__ = {name: hints.get(name, hint) for name, hint in declared_hints.items()}
    has_own_fields = issubclass(cls, msgspec.Struct) or hasattr(cls, "__attrs_attrs__")
    if has_own_fields or "__dataclass_fields__" in cls.__dict__:
        return cls
    has_init = "__init__" in cls.__dict__
    cls = dataclasses.dataclass(cls)
    if has_init and not dataclasses.fields(cls):
        raise MessageError(
            f"{_type_name(cls)} has no fields; add annotated fields, such as `x: int`"
        )
    return cls


def _is_pydantic(cls: Any) -> bool:
    return hasattr(cls, "model_validate") and hasattr(cls, "model_dump")


def _kind(name: str, schema: int | None, cls: Any) -> Kind:
    if _is_pydantic(cls):
        return Kind(name, schema, cls, _pydantic_formats(name, cls))
    try:
        has_bytes = _validate(shapes.type_info(cls), _type_name(cls))
    except MessageError:
        raise
    except (TypeError, NameError) as error:
        raise MessageError(f"{_type_name(cls)}: {error}") from error
    codecs = [codec for codec in _MODULES if codec == "messagepack" or not has_bytes]
    return Kind(name, schema, cls, tuple(_format(name, cls, codec) for codec in codecs))


def _format(name: str, cls: Any, codec: str) -> Format:
    module = _MODULES[codec]
    return Format(codec, f"{codec}:{name}", module.Encoder().encode, module.Decoder(cls).decode)


def _pydantic_formats(name: str, cls: Any) -> tuple[Format, ...]:
    has_bytes = _has_binary(cls.__pydantic_core_schema__)

    def dump(model: Any) -> Any:
        # The output must pass validation again, so use aliases and omit computed fields.
        fields = model.model_dump(
            mode="python" if has_bytes else "json", by_alias=True, round_trip=True
        )
        return (
            msgspec.to_builtins(fields, builtin_types=(bytes,), enc_hook=str)
            if has_bytes
            else fields
        )

    def format_of(codec: str) -> Format:
        encode, decode = _MODULES[codec].Encoder().encode, _MODULES[codec].Decoder().decode
        return Format(
            codec,
            f"{codec}:{name}",
            lambda model: encode(dump(model)),
            lambda payload: cls.model_validate(decode(payload), strict=False),
        )

    return tuple(format_of(codec) for codec in _MODULES if codec == "messagepack" or not has_bytes)


def _has_binary(schema: Any) -> bool:
    """Return whether a pydantic core schema contains a `bytes` field at any depth."""
    if isinstance(schema, dict):
        return schema.get("type") == "bytes" or any(map(_has_binary, schema.values()))
    return isinstance(schema, (list, tuple)) and any(map(_has_binary, schema))


def _validate(shape: Any, location: str, seen: tuple[Any, ...] = ()) -> bool:
    """Return whether a type contains `bytes`; raise `MessageError` if Rust has no equivalent."""
    if isinstance(shape, shapes.BytesType):
        return True
    if isinstance(shape, _PLAIN) or any(shape is ancestor for ancestor in seen):
        return False
    seen = (*seen, shape)
    if isinstance(shape, shapes.ListType):
        return _validate(shape.item_type, location, seen)
    if isinstance(shape, shapes.DictType) and isinstance(shape.key_type, shapes.StrType):
        return _validate(shape.value_type, location, seen)
    if isinstance(shape, shapes.UnionType):
        parts = [_validate(member, location, seen) for member in shape.types]
        return any(parts)
    if isinstance(shape, shapes.LiteralType) and all(
        isinstance(value, str) for value in shape.values
    ):
        return False
    if isinstance(shape, shapes.EnumType) and all(
        isinstance(case.value, str) for case in _cases(shape)
    ):
        return False
    if isinstance(shape, (shapes.StructType, shapes.DataclassType)):
        fields = [_validate(field.type, f"{location}.{field.name}", seen) for field in shape.fields]
        return any(fields)
    kind = type(shape).__name__.removesuffix("Type")
    raise MessageError(
        f"{location} has the unsupported type {kind}; use `str` or a dataclass of supported types"
    )


def _cases(shape: shapes.EnumType) -> Iterable[enum.Enum]:
    return list(shape.cls)


_PLAIN = (shapes.IntType, shapes.FloatType, shapes.StrType, shapes.BoolType, shapes.NoneType)
_MODULES: dict[str, Any] = {"messagepack": msgspec.msgpack, "json": msgspec.json}
_by_name: dict[str, Kind] = {}
_by_type: dict[Any, Kind] = {}
_by_wire_name: dict[str, tuple[Kind, Format]] = {}
