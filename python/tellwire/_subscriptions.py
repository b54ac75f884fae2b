"""Subscriptions to the messages and the labels of a group."""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable, Generator
from dataclasses import dataclass
from typing import Any, Generic, TypeVar

from tellwire import _native
from tellwire._decode_errors import without_values
from tellwire._formats import type_name
from tellwire._messages import kinds_of, members_of, without_alias
from tellwire._port import wait
from tellwire._values import read_reply

T_co = TypeVar("T_co", covariant=True)
_logger = logging.getLogger("tellwire")
_PRIMITIVES = (str, int, float, bool, type(None))


@dataclass(frozen=True)
class Gap:
    """The notification that a subscription may have lost messages.

    A subscriber that keeps a view reads its source again.
    """


class Subscription(Generic[T_co]):
    """An async iterator that `Group.subscribe` or `Group.presence_changes` has returned.

    The subscription begins with `async with`, with `await`, or else with the iteration. Beginning
    may raise `SubscribeError`. The iteration ends when the subscription is closed or the node
    stops. Cancelling a wait for an item, as `asyncio.wait_for` does, loses no item.
    """

    def __init__(self, begin: Callable[..., Any], read: Callable[[Any], T_co]) -> None:
        self._begin, self._read = begin, read
        self._feed: _native.Feed | None = None
        self._items: deque[Any] = deque()
        self._is_closed = False

    def close(self) -> None:
        """End the subscription and its label, and discard the unread items."""
        self._is_closed = True
        self._items.clear()
        if self._feed is not None:
            self._feed.close()

    def __await__(self) -> Generator[Any, None, Subscription[T_co]]:
        return self.__aenter__().__await__()

    async def __aenter__(self) -> Subscription[T_co]:
        if self._feed is None and not self._is_closed:
            feed = await wait(self._begin)
            # Another task may have begun or closed the subscription in the meantime.
            if self._feed is None and not self._is_closed:
                self._feed = feed
            else:
                feed.close()
        return self

    async def __aexit__(self, *exception: object) -> None:
        self.close()

    def __aiter__(self) -> Subscription[T_co]:
        return self

    async def __anext__(self) -> T_co:
        if self._feed is None:
            await self
        while not self._items:
            if self._feed is None or not await wait(self._feed.wait):
                raise StopAsyncIteration
            self._items.extend(self._feed.take())
        return self._read(self._items.popleft())


class Decoder:
    """Decodes the messages of a subscription. A message that cannot be decoded becomes a gap."""

    def __init__(self, group: str, expected: Any) -> None:
        self._group, self._expected = group, type(None) if expected is None else expected
        members = members_of(expected) or (without_alias(self._expected),)
        self._takes_primitives = any(each in _PRIMITIVES for each in members)
        kinds = [kind for each in members if each not in _PRIMITIVES for kind in kinds_of(each)]
        self._decoders = {fmt.wire_name: fmt.decode for kind in kinds for fmt in kind.formats}
        self.codec = "messagepack"
        """The format to try first. A Rust node's JSON has the text of an address or a `u128`."""
        self._has_warned = False

    def read(self, forms: list[tuple[str, bytes]] | None) -> Any:
        """Return the first readable form of a message, or a `Gap`."""
        if forms is None:
            return Gap()
        failures = []
        for wire_name, payload in forms:
            try:
                if decode := self._decoders.get(wire_name):
                    return decode(payload)
                if self._takes_primitives and (plain := _native.decode_plain(wire_name, payload)):
                    return read_reply(plain[0], self._expected)
            except Exception as error:
                failures.append((wire_name, without_values(error)))
        failures.append((forms[0][0], "the message has another type or format"))
        return self._gap(*failures[0])

    def _gap(self, wire_name: str, problem: str) -> Gap:
        # A publisher could otherwise flood the log.
        if not self._has_warned:
            self._has_warned = True
            text = "a subscription to %r yields a gap, because it cannot read %r as %s: %s"
            _logger.warning(text, self._group, wire_name, type_name(self._expected), problem)
        return Gap()
