"""Timers: named tasks that run an action later or repeatedly on the node's event loop."""

from __future__ import annotations

import asyncio
import logging
import threading
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from typing import NamedTuple

_logger = logging.getLogger("tellwire")


class Tick:
    """The message of a timer that is due, and waits in its actor's mailbox."""

    def __init__(self, route: int, payload: bytes, is_wanted: Callable[[], bool]) -> None:
        self.route, self.payload, self.is_wanted = route, payload, is_wanted
        self.handled: Future[None] = Future()

    def finish(self) -> None:
        """Let the timer continue, unless it has been cancelled."""
        if self.handled.set_running_or_notify_cancel():
            self.handled.set_result(None)


class _Timer(NamedTuple):
    action: object
    future: Future[None]


class Timers:
    """The running timers of an actor or a node. All methods may be called from any thread."""

    def __init__(self) -> None:
        self._running: dict[object, _Timer] = {}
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
            self._running[name] = _Timer(action, future)
            future.add_done_callback(partial(self._forget, name, self._running[name]))

    def is_running(self, name: object, action: object) -> bool:
        """Return whether the timer with this action has been neither cancelled nor replaced."""
        with self._lock:
            return name in self._running and self._running[name].action is action

    def cancel(self, name: object) -> None:
        """Cancel a timer, if it is running."""
        with self._lock, suppress(KeyError):
            self._running.pop(name).future.cancel()

    def cancel_all(self) -> None:
        """Cancel all timers."""
        with self._lock:
            for name in list(self._running):
                self.cancel(name)

    def _forget(self, name: object, timer: _Timer, _: object) -> None:
        with self._lock:
            if self._running.get(name) is timer:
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
