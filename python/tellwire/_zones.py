"""Refuses the times whose zone a state or a row would lose. Only the offset is stored."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from datetime import datetime, time, timedelta, timezone, tzinfo

from tellwire._errors import MessageError
from tellwire._parts import Group


def check_zones(groups: list[Group], reload: Callable[[], list[Group]] | None) -> None:
    """Raise `MessageError` if a value has a time in a zone whose offset varies.

    `reload` returns the groups of the value after a load, if a hook could set the zone again.
    """
    if not (zoned := list(_zoned_times(groups))):
        return
    if reload is not None:
        restored = {id(value) for _, value in _zoned_times(reload())}
        fixed = {
            (location, _as_stored(value))
            for location, value in _times(reload())
            if id(value) not in restored
        }
        zoned = [each for each in zoned if (each[0], _as_stored(each[1])) in fixed]
    for location, value in zoned:
        raise MessageError(
            f"{location} is in the zone {value.tzinfo}, whose offset varies, but only the offset "
            "would be stored; use `astimezone(timezone.utc)` for an instant, or store the name of "
            "the zone in a field of its own"
        )


def _times(groups: list[Group]) -> Iterator[tuple[str, datetime | time]]:
    for group in groups:
        if issubclass(group.cls, (datetime, time)):
            yield from ((group.location, value) for value in group.values)


def _as_stored(value: datetime | time) -> tuple[object, ...]:
    return value.replace(tzinfo=None), value.utcoffset()


def _zoned_times(groups: list[Group]) -> Iterator[tuple[str, datetime | time]]:
    varies: dict[tuple[int, int], bool] = {}
    for location, value in _times(groups):
        zone = value.tzinfo
        if zone is None or zone.utcoffset(None) is not None:
            continue
        if isinstance(value, datetime) and (key := (id(zone), value.year)) not in varies:
            varies[key] = _varies(zone, value.year)
        # A time of day in such a zone has no offset at all.
        if isinstance(value, time) or varies[id(zone), value.year]:
            yield location, value


def _varies(zone: tzinfo, year: int) -> bool:
    """Return whether a zone has several offsets around a given year and the present.

    Nearly every zone has changed its offset at some time in the past.
    """
    years = {min(max(year, 2), 9996), datetime.now(timezone.utc).year}
    offsets = {
        (datetime(first, 1, 1, tzinfo=timezone.utc) + timedelta(days)).astimezone(zone).utcoffset()
        for first in years
        for days in range(0, 2 * 365, 14)
    }
    return len(offsets) > 1
