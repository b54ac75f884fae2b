"""Graceful shutdown: signal handling, and a watchdog that enforces the shutdown deadline."""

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
    """A context manager that handles SIGTERM and SIGINT while a node runs on the main thread.

    The first signal calls `on_signal`, and a second signal raises `KeyboardInterrupt`. The handlers
    are installed with `signal.signal`, because the event loop's own signal handlers cannot run
    while a coroutine is computing.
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
            # The signal has reached a forked child before the child has reset its handlers.
            reset_signals()
            signal.raise_signal(signum)
        elif self._first_signal_at is None:
            self._first_signal_at = time.monotonic()
            self._on_signal()
        elif time.monotonic() - self._first_signal_at > DUPLICATE_SIGNAL_WINDOW:
            self.is_forced = True
            raise KeyboardInterrupt


def reset_signals() -> None:
    """Replace the handlers of `Signals` with the defaults, in a forked child.

    The child has no node to shut down. SIGTERM must not depend on a Python handler, which Python
    3.15 may never run if a thread other than the main thread has forked the child.
    """
    for signum, default in (
        (signal.SIGTERM, signal.SIG_DFL),
        (signal.SIGINT, signal.default_int_handler),
    ):
        if isinstance(getattr(signal.getsignal(signum), "__self__", None), Signals):
            signal.signal(signum, default)


class Watchdog:
    """A context manager that exits the process if a handler blocks a requested shutdown.

    If the shutdown is still incomplete after a grace period, the watchdog calls `leave` on another
    thread. After the deadline and a second grace period, the process exits with code 1.
    """

    def __init__(self, deadline: float, leave: Callable[[], None]) -> None:
        self._deadline, self._leave = deadline, leave
        # `SimpleQueue.put` is reentrant. The other ways to wake a thread are unsafe in a signal
        # handler.
        self._armed: queue.SimpleQueue[None] = queue.SimpleQueue()
        self._finished = threading.Event()

    def __enter__(self) -> Watchdog:
        threading.Thread(target=self._watch, name="tellwire deadline", daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self._finished.set()
        self.arm()

    def arm(self) -> None:
        """Start the countdown to the deadline. Safe to call from a signal handler."""
        self._armed.put(None)

    def _watch(self) -> None:
        self._armed.get()
        if self._finished.wait(min(_GRACE_PERIOD, self._deadline)):
            return
        threading.Thread(target=self._leave, daemon=True).start()
        if self._finished.wait(self._deadline + _GRACE_PERIOD):
            return
        # Log on a separate thread, because the write blocks if the log output is no longer read.
        text = "a handler is still running after the shutdown deadline; exiting the process"
        logging_thread = threading.Thread(target=_logger.error, args=(text,), daemon=True)
        logging_thread.start()
        logging_thread.join(_GRACE_PERIOD)
        os._exit(1)


DUPLICATE_SIGNAL_WINDOW = 0.5
"""The time, in seconds, within which a repeated signal counts as a duplicate.

The `timeout` command signals both the program and the program's process group.
"""
_GRACE_PERIOD = 1.0
"""Seconds allowed for the event loop to start the shutdown, and for exiting after the deadline."""
