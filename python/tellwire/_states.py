"""The classes of states and rows: their encoding, their older versions and their indexes."""

from __future__ import annotations

import enum
import inspect
import logging
import typing
from collections.abc import Callable, Iterable, Mapping
from functools import cached_property, partial
from typing import Any, NamedTuple

from tellwire import _native
from tellwire._attributes import (
    ClassWatch,
    SharedAttributes,
    UndeclaredAttributes,
    shared_attributes,
)
from tellwire._decode_errors import without_values
from tellwire._errors import MessageError, safe_str
from tellwire._formats import (
    Format,
    decode_again,
    first_difference,
    has_excluded_field,
    has_load_hook,
    is_pydantic,
    type_name,
)
from tellwire._lost_changes import find_lost_change
from tellwire._messages import kind_of, kinds_of, members_of
from tellwire._parts import Group, groups_of
from tellwire._stalls import WatchedThreads
from tellwire._trees import Encoded
from tellwire._unknown_fields import TurnObjects, UnknownFields
from tellwire._zones import check_zones

IndexFunction = Callable[[Any], str | Iterable[str] | None]
_logger = logging.getLogger("tellwire")
_NO_ATTRIBUTES = UndeclaredAttributes()


class _Upgrade(NamedTuple):
    source: type
    target: type
    function: Callable[[Any], Any]


class StoredClass:
    """Loads and stores the states of a kind, or the rows of a collection."""

    def __init__(
        self,
        annotation: Any,
        upgrades: Iterable[Callable[[Any], Any]],
        local_names: dict[str, Any],
        *,
        noun: str,
    ) -> None:
        self.noun = noun
        self.classes = members_of(annotation) or (annotation,)
        self._upgrades = [_inspect_upgrade(each, local_names) for each in upgrades]
        self.formats: dict[str, Format] = {}
        self._class_of: dict[str, type] = {}
        for cls in (*self.classes, *(each.source for each in self._upgrades)):
            for fmt in kinds_of(cls)[0].formats:
                self.formats[fmt.wire_name], self._class_of[fmt.wire_name] = fmt, cls
        for cls in filter(has_excluded_field, self.classes):
            text = f"has a field with `exclude=True`, which an entity's {self.noun} would lose"
            raise MessageError(f"{type_name(cls)} {text}")
        self.wire_names = list(self.formats)
        self._hooked = {cls for cls in self.classes if is_pydantic(cls) or has_load_hook(cls)}
        """The classes whose decoding may run the application's code."""
        self._evolutions = {
            name: kinds_of(cls)[0].evolution for name, cls in self._class_of.items()
        }

    @cached_property
    def shared_attributes(self) -> list[SharedAttributes]:
        """The class attributes of the classes, and of the classes inside them."""
        layouts = [kinds_of(cls)[0].evolution.layout for cls in self.classes]
        return shared_attributes(cls for layout in layouts for cls in layout.classes)

    def migrate(self, stored: Encoded) -> Encoded:
        """Apply the `ignore` and the `aliases` of its class to a value that can be decoded."""
        return self._evolutions[stored[0]].migrate(stored)

    def attributes_of(self, value: object) -> UndeclaredAttributes:
        """Return the attributes that a value has just been decoded with, besides its fields."""
        return UndeclaredAttributes(value if type(value) in self._hooked else None)

    def check_unstored(
        self, value: object, attributes: UndeclaredAttributes | None, encoded: Encoded
    ) -> None:
        """Raise if a value has a changed attribute or a time zone that `encoded` would lose."""
        loaded: list[Group] = []

        def reload() -> list[Group]:
            if not loaded:
                loaded.extend(groups_of(self._decode_again(value, encoded)))
            return loaded

        groups = list(groups_of(value))
        (attributes or _NO_ATTRIBUTES).check(groups, reload)
        check_zones(groups, reload if type(value) in self._hooked else None)

    def decode(self, encoded: Encoded) -> Any:
        """Decode a state, and upgrade it until it has a class that the handler takes."""
        wire_name, payload = encoded
        if wire_name not in self.formats:
            text = f"the {self.noun} is stored as `{wire_name}`, not as `{self.wire_names[0]}`; "
            raise MessageError(text + "pass a function that converts it in `upgrades`")
        try:
            state = self.formats[wire_name].decode(payload)
        except Exception as error:
            raise MessageError(
                f"failed to decode the {self.noun}: {without_values(error)}"
            ) from None
        state = self._upgrade(state, self.classes)
        if type(state) not in self.classes:
            wanted = type_name(self.classes[0])
            raise MessageError(f"no upgrade leads from `{wire_name}` to {wanted}")
        return state

    def _upgrade(self, state: object, wanted: tuple[type, ...]) -> Any:
        """Apply the shortest chain of upgrades that leads to a wanted class, if there is one."""
        classes: list[type] = [type(state)]
        chains: dict[type, list[_Upgrade]] = {type(state): []}
        for cls in classes:
            if cls in wanted:
                for upgrade in chains[cls]:
                    state = upgrade.function(state)
                break
            for upgrade in self._upgrades:
                if upgrade.source is cls and upgrade.target not in chains:
                    chains[upgrade.target] = [*chains[cls], upgrade]
                    classes.append(upgrade.target)
        return state

    def reload(self, state: object, before: Encoded | None, after: Encoded) -> Any:
        """Decode the encoding `after` of a state, or raise if that would lose a change."""
        loaded = self._decode_again(state, after)
        # For the other classes, the field types or the encoder guarantee an equal state.
        if has_load_hook(type(state)):
            self._check_hook(state, before, after, encode(loaded))
        return loaded

    def _decode_again(self, state: object, encoded: Encoded) -> Any:
        return decode_again(self.formats[encoded[0]], encoded[1], state)

    def _check_hook(
        self, state: object, before: Encoded | None, after: Encoded, loaded: Encoded
    ) -> None:
        """Raise if a load hook loses a change, instead of only normalizing it."""

        def load(encoded: Encoded) -> Encoded:
            return encode(self._decode_again(state, encoded))

        if lost := find_lost_change(state, before, after, loaded, load):
            text = "would not load as the handler has left it, because a `__post_init__` "
            raise MessageError(f"{lost} {text}changes it at each load; set it with a default")

    def rewrite(self, stored: Encoded, change: Callable[[Any], object]) -> Encoded:
        """Return a stored value after `change`, with the fields that this program does not know."""
        value, stored = self.decode(stored), self.migrate(stored)
        attributes, objects = self.attributes_of(value), TurnObjects()
        is_upgraded = type(value) is not self._class_of[stored[0]]
        fmt = kind_of(value).formats[0] if is_upgraded else self.formats[stored[0]]
        before = fmt.wire_name, fmt.encode(value)
        unknown = UnknownFields(value, before if is_upgraded else stored, before)
        objects.add(unknown)
        watch = ClassWatch(self.shared_attributes)
        result = watch.run(change, value)
        watch.check()
        if inspect.iscoroutine(result):
            result.close()
            raise TypeError("`change` must be a plain function, not `async def`")
        if result is not value and type(result) in self.classes:
            raise TypeError("`change` must change the state in place, instead of returning a copy")
        after = fmt.wire_name, fmt.encode(value)
        self.check_unstored(value, attributes, after)
        self.reload(value, before, after)
        restored = self.restore(unknown, value, after, objects)
        objects.check()
        return restored

    def verify(self, stored: Encoded) -> Any:
        """Return a stored state, or raise if it cannot be loaded or would be misread."""
        fmt, state = self.formats[stored[0]], self.decode(stored)
        self.reload(state, encoded := encode(state), encoded)
        if type(state) is not self._class_of[stored[0]]:
            return state
        unknown = UnknownFields(state, self.migrate(stored), (stored[0], fmt.encode(state)))
        if (trimmed := unknown.without_overriding_keys()) and not self._decodes_to(state, trimmed):
            text = "stores a value under two names or spellings, and the outdated one is read"
            raise MessageError(f"this {type(state).__name__} {text}")
        return state

    def restore(
        self,
        unknown: UnknownFields | None,
        state: object,
        encoded: Encoded,
        turn: TurnObjects | None = None,
    ) -> Encoded:
        """Add the unknown fields to the encoding of a state, unless they would change the state."""
        unknown = unknown or UnknownFields(state, encoded, encoded)
        return unknown.restore(state, encoded, partial(self._ignores_additions, state), turn)

    def _ignores_additions(self, state: object, encoded: Encoded) -> bool:
        # msgspec reads each field under a single name.
        return not is_pydantic(type(state)) or self._decodes_to(state, encoded)

    def _decodes_to(self, state: object, encoded: Encoded) -> bool:
        try:
            loaded = self.formats[encoded[0]].decode(encoded[1])
        except Exception:
            return False
        return first_difference(state, loaded, type(state).__name__) is None

    def convert(self, stored: Encoded, accepted: list[str]) -> object:
        """Return a value in an accepted format with its index values, or the text of an error."""
        names = (name for name in self.wire_names if {name, f"{name.split(':')[0]}:"} & {*accepted})
        if (wire_name := next(names, None)) is None:
            return f"the {self.noun} has none of the accepted formats"
        try:
            state = self.decode(stored)
            converted = self._upgrade(state, (self._class_of[wire_name],))
            codec, formats = self.formats[wire_name].codec, kind_of(converted).formats
            fmt = next((each for each in formats if each.codec == codec), formats[0])
            encoded = fmt.wire_name, fmt.encode(converted)
            if (
                converted is state
                and type(state) is self._class_of[stored[0]]
                and encoded != stored
            ):
                encoded = self._with_unknown_fields(state, stored, encoded)
        except Exception as error:
            return safe_str(without_values(error))
        return encoded, self._index_results(state)

    def _index_results(self, state: object) -> list[list[str] | None]:
        return []

    def _with_unknown_fields(self, state: object, stored: Encoded, encoded: Encoded) -> Encoded:
        source = self.formats[stored[0]]
        unknown = UnknownFields(state, self.migrate(stored), (stored[0], source.encode(state)))
        # Such a field in an operator's replacement may be a typo, and JSON does not tell its type.
        if source.codec == "json" and (names := unknown.names()):
            raise MessageError(f"{type(state).__name__} has no field {names[0]!r} on this host")
        return self.restore(unknown, state, encoded)


class StateClass(StoredClass):
    """Also creates and indexes the states of a kind."""

    def __init__(
        self,
        annotation: Any,
        upgrades: Iterable[Callable[[Any], Any]],
        indexes: Mapping[str, IndexFunction],
        local_names: dict[str, Any],
    ) -> None:
        super().__init__(annotation, upgrades, local_names, noun="state")
        self.indexes = dict(indexes)
        self._failed_indexes: set[str] = set()
        self.new = self.classes[0]
        try:
            self.initial = encode(initial := self.new())
        except (TypeError, ValueError) as error:
            text = f"{type_name(self.new)} needs a default for each field, to be the state "
            raise MessageError(f"{text}of a new entity: {error}") from error
        self.check_unstored(initial, UndeclaredAttributes(initial), self.initial)

    def check(self, state: object, before: Encoded, after: Encoded) -> list[list[str]]:
        """Return the index values of a new state, or raise if it would not load as it is.

        `before` and `after` are the encodings of the state around its turn.
        """
        loaded = self.reload(state, before, after)
        return [self.index_values(name, loaded) for name in self.indexes]

    def serve(
        self,
        conversions: _native.Conversions,
        collections: Mapping[str, StoredClass],
        thread: WatchedThreads,
    ) -> None:
        """Convert states and rows for index builds, readers and operators, until the kind stops."""
        while (job := conversions.next()) is not None:
            values = self if job.collection is None else collections[job.collection]
            job.finish([thread.call(values.convert, each, job.accepted) for each in job.states])

    def _index_results(self, state: object) -> list[list[str] | None]:
        return [self._try_values(name, state, self._failed_indexes) for name in self.indexes]

    def _try_values(self, name: str, state: object, failed: set[str]) -> list[str] | None:
        try:
            return self.index_values(name, state)
        except Exception:
            if name not in failed:
                failed.add(name)
                _logger.exception("function of the index %r failed on a stored state", name)
            return None

    def index_values(self, name: str, state: object) -> list[str]:
        """Return the values of a state in an index."""
        result = self.indexes[name](state)
        is_single = isinstance(result, str) or not isinstance(result, Iterable)
        items: Any = [result] if is_single else result
        values = [
            item.value if isinstance(item, enum.Enum) else item
            for item in items
            if item is not None
        ]
        for value in values:
            if not isinstance(value, str):
                text = f"the index {name!r} has a value of type {type(value).__name__}; "
                raise TypeError(text + "return `str`, and pad numbers with zeros")
        return [value.encode().decode() for value in values]  # This rejects lone surrogates.


def encode(value: object) -> Encoded:
    """Encode a state or a message in its preferred format."""
    fmt = kind_of(value).formats[0]
    return fmt.wire_name, fmt.encode(value)


def encode_checked(message: object) -> Encoded:
    """Encode a message for the store, or raise `MessageError` if it could never be delivered."""
    encoded = encode(message)
    decode_again(kind_of(message).formats[0], encoded[1], message)
    return encoded


def _inspect_upgrade(function: Callable[[Any], Any], local_names: dict[str, Any]) -> _Upgrade:
    first = next(iter(inspect.signature(function).parameters), "")
    hints = typing.get_type_hints(function, localns=local_names)
    source, target = hints.get(first), hints.get("return")
    if not isinstance(source, type) or not isinstance(target, type):
        example = "def upgrade(old: CartV1) -> Cart"
        raise MessageError(f"an upgrade must annotate both classes, as in `{example}`")
    return _Upgrade(source, target, function)
