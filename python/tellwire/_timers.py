"""Timers: named tasks that run an action later or repeatedly on the node's event loop."""

from __future__ import annotations

import asyncio
import logging
import threading
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from contextlib import suppress
from functools import partial

_logger = logging.getLogger("tellwire")


class Timers:
    """The running timers of an actor or a node. All methods may be called from any thread."""

    def __init__(self) -> None:
        self._running: dict[object, Future[None]] = {}
        self._lock = threading.RLock()

    def start(
        self,
        loop: asyncio.AbstractEventLoop,
        name: object,
        action: Callable[[], Awaitable[object]],
        after: float | None,
        every: float | None,
    ) -> None:
        """Start or replace a timer. An action never overlaps with its previous run."""
        delay = check_times(after, every)
        with self._lock:
            self.cancel(name)
            if len(self._running) >= _MAX_TIMERS:
                raise ValueError(f"too many timers (limit {_MAX_TIMERS})")
            future = asyncio.run_coroutine_threadsafe(_run(action, delay, every), loop)
            self._running[name] = future
            future.add_done_callback(partial(self._forget, name))

    def cancel(self, name: object) -> None:
        """Cancel a timer, if it is running."""
        with self._lock, suppress(KeyError):
            self._running.pop(name).cancel()

    def cancel_all(self) -> None:
        """Cancel all timers."""
        with self._lock:
            for name in list(self._running):
                self.cancel(name)

    def _forget(self, name: object, future: Future[None]) -> None:
        with self._lock:
            if self._running.get(name) is future:
                del self._running[name]


def check_times(after: float | None, every: float | None) -> float:
    """Return the delay before the first occurrence, or raise `ValueError` for invalid times."""
    delay = every if after is None else after
    if delay is None or not delay >= 0 or not (every is None or every > 0):
        raise ValueError("a timer requires `after` of at least 0 or `every` above 0, in seconds")
    return delay


async def _run(action: Callable[[], Awaitable[object]], delay: float, every: float | None) -> None:
    loop = asyncio.get_running_loop()
    due = loop.time() + delay
    while True:
        await asyncio.sleep(due - loop.time())
        try:
            await action()
        except Exception:
            _logger.exception("timer failed")
        if every is None:
            return
        due += every * (1 + max(0.0, loop.time() - due) // every)


_MAX_TIMERS = 1024
