"""Detection of a stalled event loop and of stuck threads, for the log and the health probes.

Python cannot stop a thread, and a replacement would exceed `concurrency`, which may protect a
resource. Only a restart of the process helps, which a failing liveness probe requests.
"""

from __future__ import annotations

import asyncio
import logging
import sys
import threading
import time
import traceback
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from typing import Any

from tellwire import _native

_logger = logging.getLogger("tellwire")


class WatchedThreads:
    """A fixed number of threads that call the user's functions."""

    def __init__(self, name: str, count: int, timeout: float | None) -> None:
        """`timeout` is the time, in seconds, that a call may take, or `None` for no limit."""
        self._name, self._count, self._timeout = name, count, timeout
        self._started_at: dict[int, float] = {}
        self._is_logged = False

    def call(self, function: Callable[..., Any], *arguments: object) -> Any:
        """Call a function on the current thread, which counts as busy meanwhile."""
        thread = threading.get_ident()
        self._started_at[thread] = _working_time(thread)
        try:
            return function(*arguments)
        finally:
            del self._started_at[thread]
            _suspended_for.pop(thread, None)

    def check(self, stall_timeout: float) -> str | None:
        """Log once if all threads are stuck, and return the problem if they have a time limit."""
        limit, calls = (self._timeout or 0.0) + stall_timeout, self._started_at.copy().items()
        stuck = [thread for thread, start in calls if _working_time(thread) - start > limit]
        if len(stuck) < self._count:
            self._is_logged = False
            return None
        problem = f"all threads for {self._name} have been blocked for over {limit:g} s"
        if not self._is_logged and (frame := sys._current_frames().get(stuck[0])):
            self._is_logged = True
            stack = "".join(traceback.format_stack(frame)).rstrip()
            _logger.warning("%s; the first is at:\n%s", problem, stack)
        return None if self._timeout is None else problem


class _DefaultExecutor:
    """The event loop's threads for `asyncio.to_thread`, which all handlers share."""

    def __init__(self) -> None:
        self._probe: asyncio.Future[None] | None = None
        self._probed_at = 0.0
        self._is_logged = False

    def check(self, stall_timeout: float) -> None:
        """Log once if calls wait for long. The probes pass, because the calls may be progressing."""
        now = time.monotonic()
        if self._probe is None or self._probe.done():
            # The executor refuses work once the loop is shutting down.
            with suppress(RuntimeError):
                self._probe = asyncio.get_running_loop().run_in_executor(None, lambda: None)
            self._probed_at, self._is_logged = now, False
        if now - self._probed_at > stall_timeout and not self._is_logged:
            self._is_logged = True
            text = "all threads for `asyncio.to_thread` have been busy for over %g s, so calls wait"
            _logger.warning(text, stall_timeout)


class StallMonitor:
    """Checks threads periodically on the event loop, which also shows that the loop is running."""

    def __init__(
        self,
        heartbeat: _native.Heartbeat,
        stall_timeout: float,
        threads: Callable[[], Iterable[WatchedThreads]],
        has_async_kinds: Callable[[], bool],
    ) -> None:
        self._has_async_kinds, self._executor = has_async_kinds, _DefaultExecutor()
        self._heartbeat, self._stall_timeout, self._threads = heartbeat, stall_timeout, threads
        self._beat()

    def stop(self) -> None:
        """Stop the checks."""
        self._next_beat.cancel()

    def _beat(self) -> None:
        delay = min(1.0, self._stall_timeout / 4)
        self._next_beat = asyncio.get_running_loop().call_later(delay, self._beat)
        problems = [each.check(self._stall_timeout) for each in self._threads()]
        if self._has_async_kinds():
            self._executor.check(self._stall_timeout)
        self._heartbeat.beat(next(filter(None, problems), None))


@contextmanager
def suspended() -> Iterator[None]:
    """Keep the current thread from counting as blocked, while it waits for the node's lease."""
    thread = threading.get_ident()
    since = _suspended_since[thread] = time.monotonic()
    try:
        yield
    finally:
        _suspended_for[thread] = _suspended_for.get(thread, 0.0) + time.monotonic() - since
        del _suspended_since[thread]


def _working_time(thread: int) -> float:
    """Return a monotonic time that stands still while the thread is suspended."""
    return _suspended_since.get(thread, time.monotonic()) - _suspended_for.get(thread, 0.0)


_suspended_since: dict[int, float] = {}
_suspended_for: dict[int, float] = {}
