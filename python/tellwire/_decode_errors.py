"""Decoding errors without values.

An error ends up in logs and dead letters, so it may name a place and a type, but never the content
of a message. msgspec, pydantic and an application's validators all quote their input.
"""

from __future__ import annotations

import re
import traceback
from collections.abc import Callable, Collection
from typing import Any

import msgspec

from tellwire._errors import safe_str


class UndecodableError(msgspec.ValidationError):
    """A decoding error whose text and traceback contain no value."""


def without_quoted_errors(
    decode: Callable[[Any], Any], field_names: Collection[str]
) -> Callable[[Any], Any]:
    """Return a decoder that raises only `UndecodableError`.

    `field_names` are the fields that a pydantic error may name. The other parts of its locations
    may be the keys of a dictionary.
    """

    def decode_discreetly(payload: Any) -> Any:
        try:
            return decode(payload)
        except Exception as error:
            text = _describe(error, field_names)
        # Raised outside the handler, so that the original error is not its context.
        raise UndecodableError(text)

    return decode_discreetly


def without_values(error: Exception) -> str:
    """Describe an error that may come from msgspec or pydantic."""
    is_foreign = isinstance(error, msgspec.DecodeError) or _is_from_pydantic(error)
    return _describe(error, ()) if is_foreign else safe_str(error)


def _describe(error: Exception, field_names: Collection[str]) -> str:
    if isinstance(error, UndecodableError):
        return safe_str(error)
    if _is_from_pydantic(error):
        return "; ".join(_describe_item(item, field_names) for item in error.errors())  # type: ignore[attr-defined]
    if not isinstance(error, msgspec.DecodeError):
        return _origin(error)
    text = safe_str(error)
    # msgspec repeats the text of an exception from `__post_init__`, and appends the location.
    if (cause := error.__cause__) is not None:
        own_text = safe_str(cause)
        location = text.removeprefix(own_text) if text.startswith(own_text) else ""
        return (own_text if isinstance(cause, UndecodableError) else _origin(cause)) + location
    if invalid := _INVALID_MEMBER.match(text):
        suffix = _LOCATION.search(text)
        return invalid[0] + (suffix[0] if suffix else "")
    return text


def _is_from_pydantic(error: Exception) -> bool:
    return type(error).__name__ == "ValidationError" and callable(getattr(error, "errors", None))


def _describe_item(item: Any, field_names: Collection[str]) -> str:
    location = ".".join(part if part in field_names else "[…]" for part in item["loc"])
    context = item.get("ctx", {})
    if isinstance(cause := context.get("error"), BaseException):
        problem = _origin(cause)
    elif "url" in item and _INPUT_IN_CONTEXT.isdisjoint(context):
        # Only pydantic's own errors have a URL. Their text is a template filled from the context.
        problem = item["msg"]
    else:
        problem = item["type"]
    return f"{location}: {problem}" if location else str(problem)


def _origin(error: BaseException) -> str:
    """Describe an application's exception by its class and the line that raised it."""
    frames = traceback.extract_tb(error.__traceback__)
    place = f" in {frames[-1].name} ({frames[-1].filename}:{frames[-1].lineno})" if frames else ""
    return type(error).__name__ + place


_INVALID_MEMBER = re.compile(r"Invalid (?:enum )?value(?= )")
_LOCATION = re.compile(r" - at (?:`key` in )?`\$[^`]*`\Z")
_INPUT_IN_CONTEXT = frozenset(["error", "encoding_error", "tag", "tz_actual"])
"""The entries of a pydantic error's context that derive from the input."""
