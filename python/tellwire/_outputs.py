"""The outputs of tasks: checks of their declared types, and against their handles."""

from __future__ import annotations

import enum
import logging
import typing
from collections.abc import Mapping
from contextlib import suppress
from datetime import date, time, timedelta
from decimal import Decimal
from typing import Any
from uuid import UUID

from tellwire._errors import MessageError, UnexpectedReply
from tellwire._formats import type_name
from tellwire._handles import Types
from tellwire._messages import declared, kind_of_class, members_of
from tellwire._values import Err, Ok, read_reply

_logger = logging.getLogger("tellwire")


class OutputChecker:
    """Compares the outputs of tasks with their handles, and warns once per kind of tasks."""

    def __init__(self) -> None:
        self._warned_kinds: set[str] = set()

    def check_annotation(self, handle: Types, annotation: Any) -> None:
        """Warn if a handler is declared to return a type that its handle excludes."""
        for member in members_of(annotation) or (annotation,):
            if not _may_overlap(member, handle.reply):
                self._warn(handle, member)

    def read(self, handle: Types, answer: Any) -> Any:
        """Decode an output, even if it contradicts the handle.

        Raise `UnexpectedReply` for a text in place of a `bool`, which would count as true.
        """
        with suppress(UnexpectedReply):
            return read_reply(answer, handle.reply)
        output = read_reply(answer, None)
        if not _may_be_instance(output, handle.reply):
            self._warn(handle, type(output))
            promised = members_of(handle.reply) or (handle.reply,)
            if isinstance(output, str) and bool in map(_class_of, promised):
                text = f"the task `{handle.kind}` has returned a `str`, but its handle promises "
                raise UnexpectedReply(text + type_name(handle.reply))
        return output

    def _warn(self, handle: Types, found: Any) -> None:
        if handle.kind not in self._warned_kinds and len(self._warned_kinds) < _MAX_WARNINGS:
            self._warned_kinds.add(handle.kind)
            text = "the task `%s` returns %s, but its handle promises %s"
            _logger.warning(text, handle.kind, type_name(found), type_name(handle.reply))


def check_output_type(name: str, annotation: Any) -> None:
    """Raise `MessageError` if no declared output can be stored, and warn if only some can."""
    parts = _leaf_types(annotation)
    if not (unstorable := list(filter(_is_only_a_field, parts))):
        return
    text = "%s cannot return %s; make it a field of a class, "
    text += "and declare that class with `@tellwire.message`"
    if len(unstorable) == len(parts):
        raise MessageError(text % (name, type_name(unstorable[0])))
    _logger.warning(text, name, type_name(unstorable[0]))


def warn_if_undeclared(name: str, annotation: Any) -> None:
    """Warn if a task is declared to return a class that is not a message type."""
    for part in filter(_is_undeclared, _leaf_types(annotation)):
        text = "%s cannot return %s, and would give up after doing its work; "
        _logger.warning(text + "declare the class with `@tellwire.message`", name, type_name(part))


def _leaf_types(annotation: Any) -> list[Any]:
    """Return the types inside the unions, lists and results of an annotation."""
    is_composite = typing.get_origin(annotation) in (list, Ok, Err)
    parts = typing.get_args(annotation) if is_composite else members_of(annotation)
    return [leaf for part in parts for leaf in _leaf_types(part)] or [annotation]


def _is_only_a_field(annotation: Any) -> bool:
    cls = typing.get_origin(annotation) or annotation
    if not isinstance(cls, type) or kind_of_class(cls):
        return False
    is_other_enum = issubclass(cls, enum.Enum) and not issubclass(cls, (int, str))
    return is_other_enum or issubclass(cls, _ONLY_AS_FIELDS)


def _is_undeclared(annotation: Any) -> bool:
    cls = _class_of(annotation)
    if cls is None or _is_only_a_field(cls):
        return False
    if issubclass(cls, _BUILT_IN) or (cls.__module__ == "numpy" and cls.__name__ != "ndarray"):
        return False
    # The annotation may be a base class of what the task returns.
    messages = [each for kind in declared() for each in _leaf_types(kind.type)]
    classes = filter(None, map(_class_of, [*_BUILT_IN, *messages]))
    return not any(_may_be_subclass(each, cls) for each in classes)


def _may_overlap(one: Any, other: Any) -> bool:
    """Return whether a value may have two types. The first type is not a union."""
    if members := members_of(other):
        return any(_may_overlap(one, member) for member in members)
    first, second = _class_of(one), _class_of(other)
    if first is None or second is None or (issubclass(first, int) and second is float):
        return True
    return _may_be_subclass(first, second) or _may_be_subclass(second, first)


def _may_be_instance(value: Any, annotation: Any) -> bool:
    if members := members_of(annotation):
        return any(_may_be_instance(value, member) for member in members)
    origin, arguments = typing.get_origin(annotation), typing.get_args(annotation)
    if origin is typing.Literal:
        return value in arguments
    cls = _class_of(annotation)
    if cls is None or (isinstance(value, int) and cls is float):
        return True
    if origin in (list, Ok, Err) and arguments and isinstance(value, cls):
        parts: Any = value if origin is list else vars(value).values()
        return all(_may_be_instance(part, arguments[0]) for part in parts)
    return _may_be_subclass(type(value), cls)


def _class_of(annotation: Any) -> type | None:
    """Return the class that an annotation requires, or `None` if that is unknown."""
    origin = typing.get_origin(annotation) or annotation
    if origin is typing.Annotated:
        return _class_of(typing.get_args(annotation)[0])
    is_known = isinstance(origin, type) and origin is not Any and not members_of(annotation)
    return origin if is_known else None


def _may_be_subclass(cls: type, base: type) -> bool:
    try:
        return issubclass(cls, base)
    except TypeError:
        return True  # Most protocols cannot be checked.


_MAX_WARNINGS = 1024
_BUILT_IN = (int, float, str, type(None), list, Ok, Err)
"""The classes other than messages that a task may return."""
_ONLY_AS_FIELDS = (Mapping, tuple, set, frozenset, bytes, date, time, timedelta, Decimal, UUID)
