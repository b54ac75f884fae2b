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
from collections.abc import Callable, Iterable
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
        self._started_at[thread] = time.monotonic()
        try:
            return function(*arguments)
        finally:
            del self._started_at[thread]

    def check(self, stall_timeout: float) -> str | None:
        """Log once if all threads are stuck, and return the problem if they have a time limit."""
        limit, now = (self._timeout or 0.0) + stall_timeout, time.monotonic()
        stuck = [thread for thread, start in self._started_at.copy().items() if now - start > limit]
        if len(stuck) < self._count:
            self._is_logged = False
            return None
        problem = f"all threads for {self._name} have been blocked for over {limit:g} s"
        if not self._is_logged and (frame := sys._current_frames().get(stuck[0])):
            self._is_logged = True
            stack = "".join(traceback.format_stack(frame)).rstrip()
            _logger.warning("%s; the first is at:\n%s", problem, stack)
        return None if self._timeout is None else problem


class StallMonitor:
    """Checks threads periodically on the event loop, which also shows that the loop is running."""

    def __init__(
        self,
        heartbeat: _native.Heartbeat,
        stall_timeout: float,
        threads: Callable[[], Iterable[WatchedThreads]],
    ) -> None:
        self._heartbeat, self._stall_timeout, self._threads = heartbeat, stall_timeout, threads
        self._beat()

    def stop(self) -> None:
        """Stop the checks."""
        self._next_beat.cancel()

    def _beat(self) -> None:
        delay = min(1.0, self._stall_timeout / 4)
        self._next_beat = asyncio.get_running_loop().call_later(delay, self._beat)
        problems = [each.check(self._stall_timeout) for each in self._threads()]
        self._heartbeat.beat(next(filter(None, problems), None))
