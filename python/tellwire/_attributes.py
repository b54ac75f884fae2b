"""Refuses the changes of a turn to attributes that are not fields, and are therefore not stored."""

from __future__ import annotations

import dataclasses
import functools
import inspect
import threading
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from typing import Any, NamedTuple
from weakref import WeakSet

from tellwire._errors import MessageError
from tellwire._formats import first_difference
from tellwire._lost_changes import load_without
from tellwire._parts import Group, attribute_names, groups_of, is_flat
from tellwire._snapshots import ClassAttributes, Snapshot, is_equal


class SharedAttributes:
    """The class attributes and the default values of one class, which all entities share.

    The program may change them while no handler is executing. A change during several handlers
    fails them all, because it is unknown which thread has made the change. For the same reason,
    the change to a `ClassVar` is not undone: the program has declared that attribute as shared.
    """

    def __init__(self, cls: type) -> None:
        self._cls, self._lock = cls, threading.Lock()
        self._snapshot = self._take_snapshot()
        self._watches: WeakSet[ClassWatch] = WeakSet()

    def begin(self, watch: ClassWatch) -> None:
        """Begin to watch for a turn."""
        with self._lock:
            if not self._watches and self._snapshot.has_changed():
                self._snapshot = self._take_snapshot()
            self._watches.add(watch)

    def end(self, watch: ClassWatch) -> None:
        """Undo any change, and report it to all turns whose handlers are executing."""
        with self._lock:
            if self._snapshot.has_changed():
                name = self._snapshot.restore(self._class_variables())
                self._snapshot = self._take_snapshot()
                for each in self._watches:
                    each.changed = each.changed or name
            self._watches.discard(watch)

    def _class_variables(self) -> set[str]:
        names: set[str] = set()
        for base in self._cls.__mro__:
            with suppress(NameError):
                hints = inspect.get_annotations(base)
                names.update(name for name, hint in hints.items() if "ClassVar" in str(hint))
        return {f"{self._cls.__name__}.{name}" for name in names}

    def _take_snapshot(self) -> Snapshot:
        cls: Any = self._cls
        fields = dataclasses.fields(cls) if dataclasses.is_dataclass(cls) else ()
        defaults = [
            (f"{cls.__name__}.{each.name}", each.default)
            for each in fields or getattr(cls, "__attrs_attrs__", ())
        ]
        return Snapshot([(cls.__name__, ClassAttributes(cls)), *defaults])


class ClassWatch:
    """Watches the shared attributes of a kind's classes during one turn."""

    def __init__(self, classes: list[SharedAttributes]) -> None:
        self.changed: str | None = None
        self._classes = classes

    def run(self, function: Callable[..., Any], *arguments: object) -> Any:
        """Call a handler, or one step of a coroutine, and undo its changes to the classes."""
        for each in self._classes:
            each.begin(self)
        try:
            return function(*arguments)
        finally:
            for each in self._classes:
                each.end(self)

    def check(self) -> None:
        """Raise `MessageError` if there was a change."""
        if self.changed:
            raise MessageError(
                f"{self.changed} has changed during the turn, but belongs to the class, so all "
                "entities would share it; declare a field with an annotation and a "
                "`default_factory`, or use a variable outside the class"
            )


def shared_attributes(classes: Iterable[type]) -> list[SharedAttributes]:
    """Return the shared attributes of some classes and of their bases in the application."""
    bases = {base: 0 for cls in classes for base in cls.__mro__}
    return [_shared(base) for base in bases if base.__module__.split(".")[0] not in _LIBRARIES]


class _Loaded(NamedTuple):
    record: object
    """The reference keeps the record's `id` from being reused."""
    value: object
    snapshot: Snapshot | None


class UndeclaredAttributes:
    """The attributes that loading has given to the records of a value, besides their fields."""

    def __init__(self, value: object = None) -> None:
        self._loaded: dict[tuple[int, str], _Loaded] = {}
        groups = list(groups_of(value))
        if found := [each for group in groups for each in _undeclared(group)]:
            # An attribute may refer to stored objects, as an index does.
            stored = {id(each) for group in groups for each in group.values}
            for record, name, part in found:
                is_plain = part is None or isinstance(part, (str, int, float))
                snapshot = None if is_plain else Snapshot([(name, part)], stored)
                self._loaded[id(record), name] = _Loaded(record, part, snapshot)

    def __len__(self) -> int:
        return len(self._loaded)

    def check(self, groups: list[Group], reload: Callable[[], list[Group]]) -> None:
        """Raise `MessageError` if the next load would lose the change to such an attribute.

        `groups` are those of the value, and `reload` returns those of the value after a load.
        """
        columns: dict[tuple[type, str], list[object]] = {}
        for group in groups:
            for record, name, value in _undeclared(group):
                before = self._loaded.get((id(record), name))
                if before and _is_unchanged(before, value):
                    continue
                if (key := (group.cls, name)) not in columns:
                    records = [it for each in reload() if each.cls is key[0] for it in each.values]
                    columns[key] = [getattr(each, name, _ABSENT) for each in records]
                is_new = before is None and name not in dir(group.cls)
                if is_new and _may_be_derived(record, name, value, columns[key]):
                    continue
                if _is_lost(value, columns[key]):
                    raise MessageError(
                        f"{group.cls.__name__}.{name} is not a field, so its change would be lost; "
                        "declare a field with an annotation, or use `functools.cached_property`"
                    )


def _undeclared(group: Group) -> Iterator[tuple[object, str, object]]:
    """Yield each undeclared attribute of a group's records, with its record and its value."""
    fields = attribute_names(group.cls)
    if fields is None or not hasattr(group.values[0], "__dict__"):
        return
    names: set[str] = set().union(*map(vars, group.values)).difference(fields)
    for name in names.union(getattr(group.cls, "__private_attributes__", ())):
        if not _is_managed(group.cls, name):
            values = ((record, name, getattr(record, name, _ABSENT)) for record in group.values)
            yield from (each for each in values if each[2] is not _ABSENT)


def _is_managed(cls: type, name: str) -> bool:
    """Return whether Python, or a descriptor such as `cached_property`, sets an attribute."""
    attribute = inspect.getattr_static(cls, name, None)
    is_descriptor = hasattr(type(attribute), "__get__") and not inspect.isfunction(attribute)
    return is_descriptor or name.startswith("__")


def _is_unchanged(before: _Loaded, value: object) -> bool:
    if before.snapshot is not None and before.snapshot.has_changed():
        return False
    return is_equal(before.value, value)


def _may_be_derived(record: Any, name: str, value: object, loaded: list[object]) -> bool:
    """Return whether a hook may have computed this attribute of a record that is new.

    The turn may then have changed only the fields. `loaded` has the values after a load.
    """
    if all(each is _ABSENT for each in loaded):
        return False
    if isinstance(value, (dict, list, set, deque)):
        return not all(map(_is_empty, loaded))
    if name in getattr(type(record), "__private_attributes__", ()):
        has_hook = hasattr(type(record).model_post_init, "__wrapped__")
        if has_hook or type(record).__pydantic_decorators__.model_validators:
            return True
        constant = type(record).__private_attributes__[name].default
    else:
        probe = load_without(record, attribute_names(type(record)) or (), removed=name)
        constant = getattr(probe, name, _ABSENT)
    return not all(is_equal(constant, each) for each in loaded)


def _is_lost(value: object, loaded: list[object]) -> bool:
    """Return whether no record of the class has this value after a load."""
    if any(is_equal(value, each) for each in loaded) or not loaded:
        return False
    return is_flat(value) or all(first_difference(value, each, "value") for each in loaded)


def _is_empty(value: object) -> bool:
    try:
        return value is _ABSENT or not value
    except Exception:
        return False


_shared = functools.cache(SharedAttributes)
_ABSENT = object()
_LIBRARIES = frozenset(["abc", "builtins", "msgspec", "pydantic", "typing", "typing_extensions"])
