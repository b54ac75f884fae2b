"""Snapshots, which detect and undo the changes to objects that are not stored."""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Container, Iterable
from types import SimpleNamespace
from typing import Any

from tellwire._parts import attribute_names, is_flat


class Snapshot:
    """Shallow copies of the containers and records inside some values.

    Any other object, such as a lock, a logger or a client, is opaque.
    """

    def __init__(self, values: Iterable[tuple[str, object]], skipped: Container[int] = ()) -> None:
        """Copy the values, which come with their names, except for the objects in `skipped`."""
        self._names: list[str] = []
        self._views: list[Any] = []
        pending, seen = list(values), set()
        for name, value in pending:
            if id(value) in seen or id(value) in skipped:
                continue
            seen.add(id(value))
            if (view := _view_of(value)) is not None:
                self._names.append(name)
                self._views.append(view)
            if isinstance(view, Attributes):
                pending += [(view.name_of(key, name), part) for key, part in view.copy().items()]
            elif isinstance(value := view if isinstance(view, dict) else value, _CONTAINERS):
                parts = value.values() if isinstance(value, dict) else value
                pending += [] if is_flat(value) else [(name, part) for part in parts]
        self._copies = [view.copy() for view in self._views]

    def has_changed(self) -> bool:
        """Return whether any object differs from its copy."""
        return not is_equal(self._views, self._copies)

    def restore(self, kept: Container[str]) -> str | None:
        """Undo the changes in place, except to the values in `kept`, and name a changed value."""
        changed = None
        for name, view, copy in zip(self._names, self._views, self._copies, strict=True):
            if is_equal(view, copy):
                continue
            if isinstance(view, Attributes):
                for attribute in view.changes_since(copy):
                    if (changed := view.name_of(attribute, name)) not in kept:
                        view.restore(attribute, copy)
            elif (changed := name) not in kept:
                target = view.table if isinstance(view, _Defaults) else view
                target.clear()
                (target.update if isinstance(target, (dict, set)) else target.extend)(copy)
        return changed


class Attributes:
    """A live view of the fields of a record, which can be compared with a `dict`."""

    def __init__(self, owner: Any) -> None:
        self._owner = owner

    def copy(self) -> dict[str, Any]:
        """Return the current values."""
        names = attribute_names(type(self._owner)) or ()
        return {name: getattr(self._owner, name, None) for name in names}

    def name_of(self, attribute: str, name: str) -> str:
        """Return the name to report for an attribute, if the owner's name is `name`."""
        return name

    def changes_since(self, copy: dict[str, Any]) -> list[str]:
        """Return the attributes that differ from an earlier copy."""
        current = self.copy()
        changed = [name for name in current if not is_equal(current[name], copy.get(name))]
        return sorted(set(changed) | (current.keys() ^ copy.keys()))

    def restore(self, attribute: str, copy: dict[str, Any]) -> None:
        """Give an attribute the value that it has in an earlier copy."""
        if attribute in copy:
            setattr(self._owner, attribute, copy[attribute])
        else:
            delattr(self._owner, attribute)

    def __eq__(self, other: object) -> bool:
        return self.copy() == other


class ClassAttributes(Attributes):
    """A view of the attributes of a class, without those that Python and libraries maintain."""

    def __init__(self, cls: type) -> None:
        super().__init__(cls)
        self._namespace = vars(cls)
        self._seen: dict[str, Any] = {}
        self._attributes: dict[str, Any] = {}

    def copy(self) -> dict[str, Any]:
        if not is_equal(self._namespace, self._seen):
            self._seen = self._namespace.copy()
            self._attributes = {key: it for key, it in self._seen.items() if key[:2] != "__"}
        return self._attributes

    def name_of(self, attribute: str, name: str) -> str:
        return f"{name}.{attribute}"


def is_equal(one: object, other: object) -> bool:
    """Compare two values. Values without a truth value, such as arrays, must be identical."""
    try:
        return one is other or bool(one == other)
    except Exception:
        return False


class _Defaults:
    """A view of a `defaultdict`, without the entries that a mere lookup has added."""

    def __init__(self, table: defaultdict[Any, Any]) -> None:
        self.table = table

    def copy(self) -> dict[Any, Any]:
        return dict(self.table)

    def __eq__(self, other: Any) -> bool:
        if self.table == other:
            return True
        default = self.table.default_factory and self.table.default_factory()
        return bool(self.table == {**dict.fromkeys(self.table, default), **other})


def _view_of(value: Any) -> Any:
    """Return an object with `copy` that equals its copy until `value` changes, or `None`."""
    if isinstance(value, defaultdict):
        return _Defaults(value)
    if isinstance(value, (Attributes, dict, list, set, deque, bytearray)):
        return value
    if isinstance(value, SimpleNamespace):
        return vars(value)
    return Attributes(value) if attribute_names(type(value)) else None


_CONTAINERS = (dict, list, tuple, set, frozenset, deque)
