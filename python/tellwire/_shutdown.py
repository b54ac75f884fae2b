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

    def __init__(self, on_signal: Callable[[], None]) -> None:
        self._on_signal, self._previous_handlers = on_signal, dict[int, Any]()
        self._first_signal_at: float | None = None
        self.is_forced = False
        self._pid = os.getpid()

    def __enter__(self) -> Signals:
        if threading.current_thread() is threading.main_thread():
            for signum in (signal.SIGTERM, signal.SIGINT):
                self._previous_handlers[signum] = signal.signal(signum, self._handle)
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        for signum, handler in self._previous_handlers.items():
            signal.signal(signum, handler)

    def _handle(self, signum: int, frame: FrameType | None) -> None:
        if os.getpid() != self._pid:
            # A child has no node to end, and ends as any program does.
            if signum == signal.SIGINT:
                raise KeyboardInterrupt
            signal.signal(signum, signal.SIG_DFL)
            os.kill(os.getpid(), signum)
        if self._first_signal_at is None:
            self._first_signal_at = time.monotonic()
            self._on_signal()
        elif time.monotonic() - self._first_signal_at > DUPLICATE_SIGNAL_WINDOW:
            self.is_forced = True
            raise KeyboardInterrupt


class Watchdog:
    """Ends the process if it has been told to end, and a handler keeps it from that."""

    def __init__(self, deadline: float, leave: Callable[[], None]) -> None:
        self._deadline, self._leave = deadline, leave
        # Of all that wakes a thread, only this may be used by the handler of a signal.
        self._armed: queue.SimpleQueue[None] = queue.SimpleQueue()
        self._finished = threading.Event()

    def __enter__(self) -> Watchdog:
        threading.Thread(target=self._watch, name="tellwire deadline", daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self._finished.set()
        self.arm()

    def arm(self) -> None:
        """Have the deadline count from now."""
        self._armed.put(None)

    def _watch(self) -> None:
        self._armed.get()
        if self._finished.wait(min(_GRACE_PERIOD, self._deadline)):
            return
        threading.Thread(target=self._leave, daemon=True).start()
        if self._finished.wait(self._deadline + _GRACE_PERIOD):
            return
        # Nobody may read the log any more.
        text = "the deadline is over, and a handler does not end: so the process does"
        logging_thread = threading.Thread(target=_logger.error, args=(text,), daemon=True)
        logging_thread.start()
        logging_thread.join(_GRACE_PERIOD)
        os._exit(1)


DUPLICATE_SIGNAL_WINDOW = 0.1
"""Seconds within which two signals are one: the command `timeout` tells a program and its group."""
_GRACE_PERIOD = 1.0
"""Seconds that the event loop has to begin with the end, and the program behind the deadline."""
