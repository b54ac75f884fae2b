"""Messages: classes of Python with their names on the wire."""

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
        """Only type checkers look at it, and Python 3.10 lacks it."""
        return lambda it: it


T = TypeVar("T")


class Format(NamedTuple):
    """How messages of a type are written in one format."""

    codec: str
    wire_name: str
    encode: Callable[[Any], bytes]
    decode: Callable[[bytes], Any]


class Kind(NamedTuple):
    """A type of messages."""

    name: str
    schema: int | None
    type: Any
    formats: tuple[Format, ...]


@dataclass_transform()
def message(name: str, *, schema: int | None = None) -> Callable[[T], T]:
    """Declare a class as a message, by its name on the wire, as in `shop.v1.AddItem`.

    A plain class becomes a dataclass; a `msgspec.Struct`, an attrs class and a pydantic model stay
    what they are. A union of tagged Structs is an enum in Rust: `message("a.v1.B")(Circle | Square)`.
    """
    if not isinstance(name, str):
        raise MessageError('a message needs a name: `@tellwire.message("shop.v1.AddItem")`')
    here = sys._getframe(1).f_locals

    def declare(cls: T) -> T:
        made = _finish(cls, here)
        kind = _kind(name, schema, made)
        former = _by_name.get(name)
        if former and _title(former.type) != _title(made):
            text = f"`{name}` is {_title(former.type)} already, and cannot be {_title(made)} too"
            raise MessageError(text)
        _by_name[name] = kind
        for it in {made, *_members(made)}:
            _by_type[it] = kind
        _by_wire_name.update({it.wire_name: (kind, it) for it in kind.formats})
        return cast("T", made)

    return declare


def kind_of(value: object) -> Kind:
    """Return how a message is sent."""
    kind = _by_type.get(type(value))
    if kind is None:
        if isinstance(value, type):
            raise MessageError(f"{_title(value)} is a class: send an object, `{_title(value)}(…)`")
        raise MessageError(_undeclared(type(value)))
    return kind


def kind_of_value(value: object) -> Kind | None:
    """Return how a reply is sent, unless it is a plain value."""
    return _by_type.get(type(value))


def kinds_of(annotation: Any) -> list[Kind]:
    """Return the types of messages that an annotation names."""
    if annotation in _by_type:
        return [_by_type[annotation]]
    members = _members(annotation)
    if not members:
        raise MessageError(_undeclared(annotation))
    return [kind for member in members for kind in kinds_of(member)]


def declared(types: Iterable[Any] | None = None) -> list[Kind]:
    """Return all types that were declared, or those given."""
    if types is None:
        return list(_by_name.values())
    return [kind for it in types for kind in kinds_of(it)]


def read_reply(answer: Any, wanted: Any) -> Any:
    """Return the reply of an ask: a plain value, or a message as name and bytes."""
    if type(answer) is not tuple:
        if wanted is not None and not _is_plain(answer, wanted):
            raise UnexpectedReply(f"the reply is {answer!r}, and no {_title(wanted)}")
        return answer
    wire_name, payload = answer
    kind, it = _by_wire_name.get(wire_name, (None, None))
    if wanted is not None and (kind is None or kind.type is not wanted):
        fitting = [own for own in _wanted_kinds(wanted) if kind and own.name == kind.name]
        if not fitting:
            raise UnexpectedReply(f"the reply is `{wire_name}`, and no {_title(wanted)}")
        # The class that was asked for, if a cell of a notebook has declared it twice.
        it = next(own for own in fitting[0].formats if own.wire_name == wire_name)
    if it is None:
        raise UnexpectedReply(f"the reply is `{wire_name}`, which no class here is declared as")
    try:
        return it.decode(payload)
    except Exception as why:
        raise UnexpectedReply(f"the reply `{wire_name}` cannot be read: {why}") from why


def _wanted_kinds(wanted: Any) -> list[Kind]:
    # Beside them may stand `None`, numbers and text.
    return [_by_type[it] for it in (wanted, *_members(wanted)) if it in _by_type]


def _is_plain(value: object, wanted: Any) -> bool:
    members = _members(wanted) or (wanted,)
    if value is None:
        return type(None) in members
    if isinstance(value, int) and not isinstance(value, bool) and float in members:
        return True
    return type(value) in members


def _undeclared(it: Any) -> str:
    if getattr(it, "__module__", None) == "builtins":
        return f"{_title(it)} is no message: put it into a field of a class, also in Rust"
    text = (
        f'{_title(it)} is no message: declare it with `@tellwire.message("name.v1.{_title(it)}")`'
    )
    return text if isinstance(it, type) else f"{it!r} names no message"


def _title(it: Any) -> str:
    return getattr(it, "__name__", None) or str(it)


def _members(it: Any) -> tuple[Any, ...]:
    return typing.get_args(it) if typing.get_origin(it) in (Union, types.UnionType) else ()


def _finish(cls: Any, here: dict[str, Any]) -> Any:
    """Make a dataclass of a plain class. Annotations that are texts may name what is local there."""
    if not isinstance(cls, type) or _is_pydantic(cls):
        return cls
    try:
        own = inspect.get_annotations(cls)
        hints = typing.get_type_hints(cls, localns={**here, cls.__name__: cls}, include_extras=True)
    except NameError:
        own, hints = {}, {}
    if own and all(isinstance(it, str) for it in own.values()):
        cls.__annotations__ = {name: hints.get(name, it) for name, it in own.items()}
    is_done = issubclass(cls, msgspec.Struct) or hasattr(cls, "__attrs_attrs__")
    if is_done or "__dataclass_fields__" in cls.__dict__:
        return cls
    has_init = "__init__" in cls.__dict__
    cls = dataclasses.dataclass(cls)
    if has_init and not dataclasses.fields(cls):
        raise MessageError(f"{_title(cls)} has no fields: annotate them in the class, as `x: int`")
    return cls


def _is_pydantic(cls: Any) -> bool:
    return hasattr(cls, "model_validate") and hasattr(cls, "model_dump")


def _kind(name: str, schema: int | None, cls: Any) -> Kind:
    if _is_pydantic(cls):
        return Kind(name, schema, cls, _pydantic_formats(name, cls))
    try:
        has_bytes = _check(shapes.type_info(cls), _title(cls))
    except MessageError:
        raise
    except (TypeError, NameError) as why:
        raise MessageError(f"{_title(cls)}: {why}") from why
    modules = [it for it in _MODULES if it == "messagepack" or not has_bytes]
    return Kind(name, schema, cls, tuple(_format(name, cls, codec) for codec in modules))


def _format(name: str, cls: Any, codec: str) -> Format:
    module = _MODULES[codec]
    return Format(codec, f"{codec}:{name}", module.Encoder().encode, module.Decoder(cls).decode)


def _pydantic_formats(name: str, cls: Any) -> tuple[Format, ...]:
    has_bytes = _has_binary(cls.__pydantic_core_schema__)

    def dump(it: Any) -> Any:
        # What is written has to be what is read: by aliases, and without computed fields.
        fields = it.model_dump(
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
            lambda it: encode(dump(it)),
            lambda payload: cls.model_validate(decode(payload), strict=False),
        )

    return tuple(format_of(it) for it in _MODULES if it == "messagepack" or not has_bytes)


def _has_binary(schema: Any) -> bool:
    """Return whether a schema of pydantic has bytes anywhere."""
    if isinstance(schema, dict):
        return schema.get("type") == "bytes" or any(map(_has_binary, schema.values()))
    return isinstance(schema, (list, tuple)) and any(map(_has_binary, schema))


def _check(shape: Any, where: str, seen: tuple[Any, ...] = ()) -> bool:
    """Refuse what has no counterpart in Rust; return whether there are bytes in it."""
    if isinstance(shape, shapes.BytesType):
        return True
    if isinstance(shape, _PLAIN) or any(shape is it for it in seen):
        return False
    seen = (*seen, shape)
    if isinstance(shape, shapes.ListType):
        return _check(shape.item_type, where, seen)
    if isinstance(shape, shapes.DictType) and isinstance(shape.key_type, shapes.StrType):
        return _check(shape.value_type, where, seen)
    if isinstance(shape, shapes.UnionType):
        parts = [_check(it, where, seen) for it in shape.types]
        return any(parts)
    if isinstance(shape, shapes.LiteralType) and all(isinstance(it, str) for it in shape.values):
        return False
    if isinstance(shape, shapes.EnumType) and all(
        isinstance(it.value, str) for it in _cases(shape)
    ):
        return False
    if isinstance(shape, (shapes.StructType, shapes.DataclassType)):
        fields = [_check(it.type, f"{where}.{it.name}", seen) for it in shape.fields]
        return any(fields)
    kind = type(shape).__name__.removesuffix("Type")
    raise MessageError(f"{where} cannot travel as {kind}: use text, or a dataclass of what can")


def _cases(shape: shapes.EnumType) -> Iterable[enum.Enum]:
    return list(shape.cls)


_PLAIN = (shapes.IntType, shapes.FloatType, shapes.StrType, shapes.BoolType, shapes.NoneType)
_MODULES: dict[str, Any] = {"messagepack": msgspec.msgpack, "json": msgspec.json}
_by_name: dict[str, Kind] = {}
_by_type: dict[Any, Kind] = {}
_by_wire_name: dict[str, tuple[Kind, Format]] = {}
