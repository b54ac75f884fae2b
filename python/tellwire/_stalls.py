"""Detection of a stalled event loop and of stuck handlers, for the log and the health probes.

Python cannot stop a thread, and a replacement would exceed `concurrency`, which may protect a
resource. Only a restart of the process helps, which a failing liveness probe requests. A
stuck coroutine occupies no thread, and may be caused by a single input, so it only loses its slot.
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
from types import FrameType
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


class WatchedCoroutines:
    """The `async def` handlers of a kind that keep running after their cancellation."""

    def __init__(
        self, name: str, stall_timeout: float, free_slot: Callable[[asyncio.Task[Any]], None]
    ) -> None:
        self._name, self._stall_timeout, self._free_slot = name, stall_timeout, free_slot
        self._timers: dict[object, asyncio.TimerHandle] = {}
        self._without_slot: set[object] = set()
        self._with_slot: set[object] = set()
        """The stuck handlers beyond the limit."""

    def watch(self, task: asyncio.Task[Any], coroutine: object) -> None:
        """Start the countdown for a handler that has been cancelled."""
        loop = task.get_loop()
        self._timers[task] = loop.call_later(self._stall_timeout, self._give_up, task, coroutine)

    def forget(self, task: asyncio.Task[Any]) -> None:
        """Note that a handler has ended."""
        if timer := self._timers.pop(task, None):
            timer.cancel()
            self._without_slot.discard(task)
            self._with_slot.discard(task)

    def check(self, stall_timeout: float) -> str | None:
        """Return the problem if too many handlers are stuck to free another slot."""
        if not self._with_slot:
            return None
        count = len(self._without_slot) + len(self._with_slot)
        return f"{count} calls of {self._name} are ignoring their cancellation"

    def _give_up(self, task: asyncio.Task[Any], coroutine: object) -> None:
        if len(self._without_slot) < _MAX_STUCK_COROUTINES:
            self._without_slot.add(task)
            self._free_slot(task)
            effect = "no longer counts towards `concurrency`"
        else:
            self._with_slot.add(task)
            effect = "fails the probes, because too many others do"
        stack = "".join(traceback.StackSummary.extract(_frames_of(coroutine)).format()).rstrip()
        text = "%s still runs %g s after its cancellation, and %s; it is at:\n%s"
        _logger.warning(text, self._name, self._stall_timeout, effect, stack)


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
        threads: Callable[[], Iterable[WatchedThreads | WatchedCoroutines]],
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


def _frames_of(coroutine: Any) -> Iterator[tuple[FrameType, int]]:
    """Yield the frames and lines of a suspended coroutine, and of the coroutines that it awaits."""
    while frame := getattr(coroutine, "cr_frame", None):
        yield frame, frame.f_lineno
        coroutine = coroutine.cr_await


def _working_time(thread: int) -> float:
    """Return a monotonic time that stands still while the thread is suspended."""
    return _suspended_since.get(thread, time.monotonic()) - _suspended_for.get(thread, 0.0)


_MAX_STUCK_COROUTINES = 1024
"""How many handlers of a kind may run without a slot. Each keeps its message and its connections."""
_suspended_since: dict[int, float] = {}
_suspended_for: dict[int, float] = {}
