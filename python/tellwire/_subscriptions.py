"""Subscriptions to the messages and the labels of a group."""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable, Generator
from dataclasses import dataclass
from typing import Any, Generic, TypeVar

from tellwire import _native
from tellwire._formats import type_name, without_values
from tellwire._messages import kinds_of
from tellwire._port import wait

T_co = TypeVar("T_co", covariant=True)
_logger = logging.getLogger("tellwire")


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
        self._group, self._expected = group, expected
        kinds = kinds_of(expected)
        self._decoders = {fmt.wire_name: fmt.decode for kind in kinds for fmt in kind.formats}
        has_json = all(any(fmt.codec == "json" for fmt in kind.formats) for kind in kinds)
        self.codec = "json" if has_json else "messagepack"
        """The format to select if a Rust node has published a message in several."""
        self._has_warned = False

    def read(self, item: tuple[str, bytes] | None) -> Any:
        """Return the message with this wire name and payload, or a `Gap`."""
        if item is None:
            return Gap()
        wire_name, payload = item
        if (decode := self._decoders.get(wire_name)) is None:
            return self._gap(wire_name, "the message has another type or format")
        try:
            return decode(payload)
        except Exception as error:
            return self._gap(wire_name, without_values(error))

    def _gap(self, wire_name: str, problem: str) -> Gap:
        # A publisher could otherwise flood the log.
        if not self._has_warned:
            self._has_warned = True
            text = "a subscription to %r yields a gap, because it cannot read %r as %s: %s"
            _logger.warning(text, self._group, wire_name, type_name(self._expected), problem)
        return Gap()
