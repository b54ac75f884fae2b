"""The limits of tasks, and the retries that an attempt can choose."""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import KW_ONLY, dataclass
from datetime import timedelta
from typing import Any

from tellwire._times import duration


@dataclass(frozen=True)
class Limit:
    """A limit on the tasks of one kind that have the same key. It holds across the cluster.

        tellwire.Limit(job.tenant, concurrency=8, rate=(100, 60))

    The tasks of a key wait in the store, in order, and do not delay the tasks of other keys.

    Raises:
        TypeError: The key is not a `str`, or `rate` is not a pair.
        ValueError: A count is not a positive integer, or the period is not positive.
    """

    key: str
    """Any text, such as a tenant. A constant limits all tasks of the kind."""
    _: KW_ONLY
    concurrency: int | None = None
    """The number of attempts that may run at once. A task that waits for a retry does not count."""
    rate: tuple[int, float | timedelta] | None = None
    """The number of attempts that may start in a period, and the period in seconds.

    The starts are spaced evenly. After a pause, up to `concurrency` attempts start at once.
    """

    def __post_init__(self) -> None:
        if not isinstance(self.key, str):
            raise TypeError(f"the key of a limit is a `str`, not {type(self.key).__name__}")
        if self.concurrency is not None:
            _check_count("concurrency", self.concurrency)
        if self.rate is None:
            return
        if not isinstance(self.rate, (tuple, list)) or len(self.rate) != 2:
            raise TypeError("`rate` is the starts and their period in seconds, such as `(100, 60)`")
        _check_count("rate", self.rate[0])
        if duration(self.rate[1]) <= timedelta(0):
            raise ValueError("the period of `rate` must be positive")

    def _for_extension(self) -> tuple[str, int | None, tuple[int, timedelta] | None]:
        rate = None if self.rate is None else (self.rate[0], duration(self.rate[1]))
        return self.key, self.concurrency, rate


LimitFunction = Callable[[Any], Limit]


class RetryAfter(Exception):
    """Raised by a task to fail its attempt, and to be retried after `delay` seconds.

    The delay replaces the backoff, as the HTTP header `Retry-After` does, and is at most a year.
    The failure counts towards `max_attempts`.
    """

    def __init__(self, delay: float | timedelta, error: object = "the task has to wait") -> None:
        super().__init__(error)
        seconds = delay.total_seconds() if isinstance(delay, timedelta) else float(delay)
        self.delay = duration(0.0 if math.isnan(seconds) else min(max(seconds, 0.0), _YEAR))


class GiveUp(Exception):
    """Raised by a task to end without a retry. The outcome is `GaveUp`, with this error."""


def _check_count(name: str, count: object) -> None:
    if not isinstance(count, int) or not 0 < count < 2**32:
        raise ValueError(f"invalid `{name}` {count!r}; expected a positive integer")


_YEAR = 365 * 86_400.0
