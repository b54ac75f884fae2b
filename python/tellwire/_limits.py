"""The limits of tasks, and the retries that an attempt can choose."""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import KW_ONLY, dataclass
from datetime import timedelta
from typing import Any

from tellwire._errors import Error, leaf_errors, safe_str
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


LimitFunction = Callable[[Any], Limit | None]


class _Choice(Exception):
    """An exception with which an attempt chooses its retry."""

    def __reduce__(self) -> tuple[Any, ...]:
        # Only the text of the error is used, and many errors of HTTP clients cannot be unpickled.
        return _rebuild, (type(self), *map(safe_str, self.args)), vars(self)


class RetryAfter(_Choice):
    """Raised by a task to fail its attempt, and to be retried after `delay` seconds.

    The delay replaces the backoff, as the HTTP header `Retry-After` does, and lasts from 0.1 s to a
    year. The failure does not count towards `max_attempts`, unless the task's delays add up to more
    than a day. If the task has a `Limit`, no task with the same key starts during the delay.
    """

    def __init__(self, delay: float | timedelta, error: object = "the task has to wait") -> None:
        super().__init__(error)
        seconds = delay.total_seconds() if isinstance(delay, timedelta) else float(delay)
        self.delay = duration(0.0 if math.isnan(seconds) else min(max(seconds, 0.0), _YEAR))


class GiveUp(_Choice):
    """Raised by a task to end without a retry. The outcome is `GaveUp`, with this error."""


def chosen_retry(error: BaseException) -> GiveUp | RetryAfter | None:
    """Return what an exception, or a group of them, chooses: `GiveUp`, or the longest delay."""
    errors = leaf_errors(error)
    delays = [each for each in errors if isinstance(each, RetryAfter)]
    longest = max(delays, key=lambda each: each.delay, default=None)
    return next((each for each in errors if isinstance(each, GiveUp)), longest)


def only_limit(
    kind: str, of_handle: LimitFunction | None, of_host: LimitFunction | None
) -> LimitFunction | None:
    """Return the function that declares the limit of a kind, or raise `Error` if there are two."""
    if of_handle is not None and of_host is not None and of_handle != of_host:
        text = f"the task `{kind}` has two limits; "
        raise Error(text + "pass `limit` either to its `TaskType` or to `Node.task`")
    return of_host if of_handle is None else of_handle


def limit_of(kind: str, function: LimitFunction | None, message: object) -> Limit | None:
    """Return the limit for the input of a task."""
    limit = None if function is None else function(message)
    if limit is not None and not isinstance(limit, Limit):
        raise TypeError(f"the `limit` of `{kind}` must return a `tellwire.Limit` or `None`")
    return limit


def _rebuild(cls: type[_Choice], *arguments: str) -> _Choice:
    """Create an exception without its constructor, whose parameters differ from its `args`."""
    return cls.__new__(cls, *arguments)


def _check_count(name: str, count: object) -> None:
    if not isinstance(count, int) or not 0 < count < 2**32:
        raise ValueError(f"invalid `{name}` {count!r}; expected a positive integer")


_YEAR = 365 * 86_400.0
