"""Collections: sorted maps that belong to one entity, and the pages in which they are read."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Generic, TypedDict, TypeVar

from tellwire._decode_errors import without_values
from tellwire._errors import ReadError, safe_str
from tellwire._messages import kinds_of
from tellwire._trees import Encoded

Id = TypeVar("Id", int, str)
V = TypeVar("V")


@dataclass(frozen=True)
class Collection(Generic[Id, V]):
    """A sorted map, of which each entity of a kind has its own.

    Use a collection for whatever grows without bound, such as a history. A change writes only its
    row, and rows are read on demand. They are committed, rolled back and forgotten together with
    the state. Pass the collection to `Node.entities`, and use it through `EntityContext.rows` and
    `Entity.read_rows`.

    Raises:
        TypeError: `id_type` is neither `int` nor `str`.
        MessageError: `value_type` is not a message class.
    """

    name: str
    """The name, which has 1 to 128 bytes and identifies the rows in the store."""
    id_type: type[Id]
    """`int` for numbers from 0 to 2**64 - 1, or `str` for texts of up to 512 bytes.

    A kind does not start if the stored rows of the collection have the other type.
    """
    value_type: type[V]

    def __post_init__(self) -> None:
        if self.id_type not in (int, str):
            raise TypeError(f"the IDs of a collection are `int` or `str`, not {self.id_type!r}")
        kinds_of(self.value_type)


@dataclass(frozen=True)
class RowPage(Generic[Id, V]):
    """Rows from one snapshot of a collection."""

    entries: list[tuple[Id, V]]
    """The IDs and their values, in the requested order."""
    undecodable: dict[Id, str]
    """With `strict=False`, the IDs whose values cannot be decoded, with the errors."""
    next: Id | None
    """The ID for `after`, or `None` on the last page. Note that 0 is an ID."""


class Span(TypedDict, total=False):
    """The keyword arguments that select rows, as described in `Rows.list`."""

    start: int | str | None
    before: int | str | None
    prefix: str | None
    after: int | str | None
    reverse: bool
    limit: int


def declaration_of(collection: Collection[Any, Any]) -> tuple[str, bool]:
    """Return the name of a collection, and whether its IDs are strings."""
    return collection.name, collection.id_type is str


def check_id(collection: Collection[Any, Any], id: object) -> None:
    """Raise unless `id` can identify a row of the collection."""
    if not isinstance(id, collection.id_type) or isinstance(id, bool):
        expected, found = collection.id_type.__name__, type(id).__name__
        raise TypeError(f"the IDs of `{collection.name}` are of type {expected}, not {found}")
    if isinstance(id, int) and not 0 <= id <= MAX_ID:
        raise ValueError(f"invalid row ID {id}; expected a number from 0 to 2**64 - 1")
    if isinstance(id, str):
        id.encode()  # This rejects lone surrogates.


def span_options(collection: Collection[Any, Any], span: Span) -> dict[str, Any]:
    """Check a span, and return it for the extension."""
    options: dict[str, Any] = {**dict.fromkeys(_BOUNDS), "reverse": False, "limit": 100}
    for name in span.keys() - options.keys():
        raise TypeError(f"unexpected argument `{name}`; expected one of {', '.join(options)}")
    options.update(span)
    # A range may reach beyond the IDs, as `start=count - 50` does.
    if collection.id_type is int:
        if isinstance(options["start"], int):
            options["start"] = max(options["start"], 0)
        if isinstance(before := options["before"], int):
            options["before"] = None if before > MAX_ID else max(before, 0)
    for name in _BOUNDS:
        if options[name] is not None:
            check_id(collection, options[name])
    if options["prefix"] is not None and (options["start"], options["before"]) != (None, None):
        raise ValueError("pass either `prefix`, or `start` and `before`")
    limit = min(max(options["limit"], 0), _MAX_PAGE_ROWS)
    return {**options, "collection": declaration_of(collection), "limit": limit}


def decode_page(page: Any, decode: Callable[[Any, Encoded], V], *, strict: bool) -> RowPage[Any, V]:
    """Decode the rows that the extension has returned. With `strict`, every row must decode."""
    rows, errors, next_id = page
    decoded: RowPage[Any, V] = RowPage([], dict(errors), next_id)
    for id, stored in rows:
        try:
            decoded.entries.append((id, decode(id, stored)))
        except Exception as error:
            decoded.undecodable[id] = safe_str(without_values(error))
    if strict and decoded.undecodable:
        id, cause = next(iter(decoded.undecodable.items()))
        text = f"failed to decode the row {id!r}: {cause}; "
        raise ReadError(text + "to skip such rows in a page, pass `strict=False`")
    return decoded


MAX_ID = 2**64 - 1
_BOUNDS = ("start", "before", "prefix", "after")
_MAX_PAGE_ROWS = 1000
