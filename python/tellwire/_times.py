"""Conversions between the times of the Python API and those of the extension."""

from __future__ import annotations

from datetime import datetime, timedelta, timezone

EPOCH = datetime.fromtimestamp(0, timezone.utc)


def duration(time: float | timedelta) -> timedelta:
    """Return a time span that may be given in seconds."""
    return time if isinstance(time, timedelta) else timedelta(0, time)


def time_limit(timeout: float | None) -> timedelta:
    """Return the time span for a timeout in seconds, where `None` means no limit."""
    if timeout is None or timeout > _NO_TIMEOUT_SECONDS:
        return timedelta(0, _NO_TIMEOUT_SECONDS)
    return timedelta(0, timeout)


def since_epoch(time: datetime) -> timedelta:
    """Return the time since the Unix epoch. A naive `datetime` is in the local time zone."""
    return timedelta(0, max(0.0, time.timestamp()))


_NO_TIMEOUT_SECONDS = 365 * 86_400
