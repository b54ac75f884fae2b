"""The end of a program that runs a node: signals, and a deadline that holds whatever actors do."""

from __future__ import annotations

import logging
import os
import queue
import signal
import threading
import time
from collections.abc import Callable
from types import FrameType, TracebackType
from typing import Any

_logger = logging.getLogger("tellwire")


class Signals:
    """SIGTERM and ctrl-c, while a node runs on the main thread.

    By `signal.signal`, since the event loop would not hear them while a coroutine computes.
    """

    def __init__(self, end: Callable[[], None]) -> None:
        self._end, self._former = end, dict[int, Any]()
        self._first: float | None = None
        self.are_urgent = False
        self._process = os.getpid()

    def __enter__(self) -> Signals:
        if threading.current_thread() is threading.main_thread():
            for number in (signal.SIGTERM, signal.SIGINT):
                self._former[number] = signal.signal(number, self._take)
        return self

    def __exit__(
        self, kind: type[BaseException] | None, why: BaseException | None, at: TracebackType | None
    ) -> None:
        for number, former in self._former.items():
            signal.signal(number, former)

    def _take(self, number: int, frame: FrameType | None) -> None:
        if os.getpid() != self._process:
            # A child has no node to end, and ends as any program does.
            if number == signal.SIGINT:
                raise KeyboardInterrupt
            signal.signal(number, signal.SIG_DFL)
            os.kill(os.getpid(), number)
        if self._first is None:
            self._first = time.monotonic()
            self._end()
        elif time.monotonic() - self._first > AT_ONCE:
            self.are_urgent = True
            raise KeyboardInterrupt


class Watchdog:
    """Ends the process if it has been told to end, and a handler keeps it from that."""

    def __init__(self, deadline: float, leave: Callable[[], None]) -> None:
        self._deadline, self._leave = deadline, leave
        # Of all that wakes a thread, only this may be used by the handler of a signal.
        self._told: queue.SimpleQueue[None] = queue.SimpleQueue()
        self._is_over = threading.Event()

    def __enter__(self) -> Watchdog:
        threading.Thread(target=self._watch, name="tellwire deadline", daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self._is_over.set()
        self.begin()

    def begin(self) -> None:
        """Have the deadline count from now."""
        self._told.put(None)

    def _watch(self) -> None:
        self._told.get()
        if self._is_over.wait(min(_GRACE, self._deadline)):
            return
        threading.Thread(target=self._leave, daemon=True).start()
        if self._is_over.wait(self._deadline + _GRACE):
            return
        # Nobody may read the log any more.
        text = "the deadline is over, and a handler does not end: so the process does"
        saying = threading.Thread(target=_logger.error, args=(text,), daemon=True)
        saying.start()
        saying.join(_GRACE)
        os._exit(1)


AT_ONCE = 0.1
"""Seconds within which two signals are one: the command `timeout` tells a program and its group."""
_GRACE = 1.0
"""Seconds that the event loop has to begin with the end, and the program behind the deadline."""
