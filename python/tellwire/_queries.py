"""The methods of a node that list the committed states of a kind."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import AsyncGenerator, Generator
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Generic, TypedDict, TypeVar

from tellwire import _native
from tellwire._entity_ref import read_state
from tellwire._errors import ReadError
from tellwire._handles import EntityType, entity_types
from tellwire._port import wait, wait_blocking
from tellwire._times import time_limit
from tellwire._values import accepted_names

if TYPE_CHECKING:
    from typing_extensions import Unpack

S = TypeVar("S")


@dataclass(frozen=True)
class Page(Generic[S]):
    """States from one snapshot of the store."""

    entries: list[tuple[str, S]]
    """The keys and their states, in the order of the query."""
    undecodable: dict[str, str]
    """With `strict=False`, the keys whose states cannot be decoded, with the errors."""
    next: str | None
    """The cursor for `after`, which is safe in a URL, or `None` on the last page."""


class Query(TypedDict, total=False):
    """The keyword arguments that select states, as described in `Node.find`."""

    index: str | None
    equals: str | None
    prefix: str | None
    start: str | None
    before: str | None
    reverse: bool
    timeout: float | None


class QueryMethods(ABC):
    """The part of `Node` that finds states."""

    @property
    @abstractmethod
    def _running(self) -> _native.Node: ...

    @abstractmethod
    def _check_may_block(self) -> None: ...

    async def find(
        self, kind: str | EntityType[S, Any, Any], state: type[S], **query: Unpack[Query]
    ) -> AsyncGenerator[tuple[str, S], None]:
        """Yield the keys and the committed states of a `readable` kind, without activating any.

        With `index`, the entities are sorted by their values in that index, and can be selected by
        `equals`, `prefix`, or the range from `start` to `before`; `reverse=True` sorts downwards.
        The states are read in pages, each within `timeout` seconds (5 by default). An entity whose
        value changes between two pages may be missed or repeated.

        Raises:
            IndexBuilding: The index does not cover all states yet, or its function has changed.
            ReadError: The query has failed. For a state that cannot be decoded, the error follows
                all other states.
            AskError: No host has answered in time.
        """
        page = await self.find_page(kind, state, strict=False, **query)
        undecodable = page.undecodable
        while True:
            for entry in page.entries:
                yield entry
            if page.next is None:
                break
            page = await self.find_page(kind, state, after=page.next, strict=False, **query)
            undecodable = undecodable or page.undecodable
        _report(undecodable)

    def find_blocking(
        self, kind: str | EntityType[S, Any, Any], state: type[S], **query: Unpack[Query]
    ) -> Generator[tuple[str, S], None, None]:
        """Yield keys and states like `find`, but block the calling thread."""
        page = self.find_page_blocking(kind, state, strict=False, **query)
        undecodable = page.undecodable
        yield from page.entries
        while page.next is not None:
            page = self.find_page_blocking(kind, state, after=page.next, strict=False, **query)
            undecodable = undecodable or page.undecodable
            yield from page.entries
        _report(undecodable)

    async def find_page(
        self,
        kind: str | EntityType[S, Any, Any],
        state: type[S],
        *,
        limit: int = 100,
        after: str | None = None,
        strict: bool = True,
        **query: Unpack[Query],
    ) -> Page[S]:
        """Return one page of what `find` yields, with at most `limit` (0 to 1,000) states or 4 MiB.

        `after` is the `next` of the previous page. An invalid cursor raises `ValueError`. A limit
        of 0 or less gives an empty page without `next`. A state that cannot be decoded raises
        `ReadError`; with `strict=False`, it is in `undecodable` instead of `entries`.
        """
        arguments = _arguments(state, limit, after, query)
        found = await wait(self._running.find, entity_types(kind).kind, *arguments)
        return _page(state, *found, strict=strict)

    def find_page_blocking(
        self,
        kind: str | EntityType[S, Any, Any],
        state: type[S],
        *,
        limit: int = 100,
        after: str | None = None,
        strict: bool = True,
        **query: Unpack[Query],
    ) -> Page[S]:
        """Return a page like `find_page`, but block the calling thread."""
        self._check_may_block()
        arguments = _arguments(state, limit, after, query)
        found = wait_blocking(self._running.find, entity_types(kind).kind, *arguments)
        return _page(state, *found, strict=strict)


def _arguments(state: type, limit: int, after: str | None, query: Query) -> tuple[object, ...]:
    defaults = {**dict.fromkeys(Query.__annotations__), "reverse": False}
    for name in query.keys() - defaults.keys():
        raise TypeError(f"unexpected argument `{name}`; expected one of {', '.join(defaults)}")
    options = {**defaults, **query, "limit": max(limit, 0), "after": after or None}
    return options, accepted_names(state), time_limit(query.get("timeout", 5.0))


def _page(
    state: type[S], rows: list[Any], errors: list[Any], cursor: str | None, *, strict: bool
) -> Page[S]:
    page: Page[S] = Page([], dict(errors), cursor)
    for key, stored in rows:
        try:
            page.entries.append((key, read_state(stored, state)))
        except ReadError as error:
            page.undecodable[key] = str(error)
    if strict and page.undecodable:
        key, cause = next(iter(page.undecodable.items()))
        text = f"cannot read the state of {key!r}: {cause}; "
        raise ReadError(text + "to skip such states in a page, pass `strict=False`")
    return page


def _report(undecodable: dict[str, str]) -> None:
    for key, error in undecodable.items():
        raise ReadError(f"some states were skipped, first that of {key!r}: {error}")
