"""The outputs of tasks: checks of their declared types."""

from __future__ import annotations

import enum
import logging
import typing
from collections.abc import Mapping
from datetime import date, time, timedelta
from decimal import Decimal
from typing import Any
from uuid import UUID

from tellwire._errors import MessageError
from tellwire._formats import type_name
from tellwire._messages import kind_of_class, members_of
from tellwire._values import Err, Ok

_logger = logging.getLogger("tellwire")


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


_ONLY_AS_FIELDS = (Mapping, tuple, set, frozenset, bytes, date, time, timedelta, Decimal, UUID)
