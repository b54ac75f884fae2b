"""The access of an entity's handler to its collections."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Generic, NamedTuple

from tellwire import _native
from tellwire._attributes import UndeclaredAttributes
from tellwire._collections import (
    MAX_ID,
    Collection,
    Id,
    RowPage,
    Span,
    V,
    check_id,
    declaration_of,
    decode_page,
    span_options,
)
from tellwire._errors import Error, MessageError
from tellwire._formats import has_load_hook, type_name
from tellwire._port import wait
from tellwire._states import StoredClass, encode
from tellwire._trees import Encoded
from tellwire._unknown_fields import TurnObjects, UnknownFields

if TYPE_CHECKING:
    from typing_extensions import Unpack


class _Read(NamedTuple):
    """What `put` needs to know about a value that the turn has read."""

    value: object
    encoded: Encoded
    unknown: UnknownFields | None
    """The fields that only another version of the program knows."""
    attributes: UndeclaredAttributes


class Rows(Generic[Id, V]):
    """A collection of the entity that handles the current message. See `EntityContext.rows`.

    Changes are committed together with the state. Reads include the changes of this and all earlier
    turns, and need an `async def` handler. Changing a value that was read has no effect until it is
    passed to `put`.

    If the store fails during a read, the turn ends like a failed commit, even if the handler
    catches the `ReadError`: nothing is stored, an ask fails, and a stored message is delivered
    again without using an attempt.
    """

    def __init__(
        self,
        collection: Collection[Id, V],
        values: StoredClass,
        open_turn: Callable[[], _native.Turn],
        objects: TurnObjects,
        check_kept: Callable[[], None],
    ) -> None:
        self._check_kept = check_kept
        self._collection: Collection[Id, V] = collection
        self._values, self._open_turn, self._objects = values, open_turn, objects
        self._has_put = False
        self._reads: dict[Id, list[_Read]] = {}
        self._read_bytes = 0
        self._has_lost_fields = False

    def put(self, id: Id, value: V) -> None:
        """Add or replace a row. The first row of an entity also stores its state.

        The fields that only another version of the program knows stay with their objects, if the
        turn has taken those from its state or from any row.

        Raises:
            MessageError: The value is of another class, or could not be loaded again.
            Error: The ID, the value or the turn exceeds a limit, or the turn has ended.
        """
        self._check_kept()
        check_id(self._collection, id)
        if type(value) not in self._values.classes:
            expected, found = type_name(self._values.classes[0]), type_name(type(value))
            raise MessageError(f"`{self._collection.name}` holds {expected}, not {found}")
        encoded = encode(value)
        reads = self._reads.get(id, [])
        # A new object counts as a copy of the value that was read last.
        read = next((each for each in reads if each.value is value), reads[-1] if reads else None)
        self._values.check_unstored(value, read.attributes if read else None, encoded)
        self._values.reload(value, read.encoded if read else None, encoded)
        if self._has_lost_fields and not (read and read.value is value):
            raise Error("the turn has read too many rows with fields of another version to write")
        name, restored = self._collection.name, encoded
        if self._objects.has_unknown_fields:
            unknown = read and read.unknown
            unknown = unknown or UnknownFields(value, encoded, encoded, (name, id))
            restored = self._values.restore(unknown, value, encoded, self._objects)
        self._open_turn().set_row(name, id, restored)
        self._has_put = True

    def remove(self, id: Id) -> None:
        """Remove a row. An unknown ID is ignored."""
        check_id(self._collection, id)
        self._open_turn().set_row(self._collection.name, id, None)
        self._objects.remove((self._collection.name, id))
        self._reads.pop(id, None)

    async def clear(self) -> None:
        """Remove all rows of this collection, and keep the state and the other collections.

        The call reads the rows, and counts as one effect. Rows that are put afterwards are kept.

        Raises:
            ReadError: The store has failed.
            Error: The collection has more than 10,000 rows, the turn exceeds a limit, or the turn
                has ended. No row is removed.
        """
        await wait(self._open_turn().clear_rows, declaration_of(self._collection))
        self._objects.clear(self._collection.name)
        self._reads.clear()

    async def get(self, id: Id) -> V | None:
        """Return the value of a row, or `None` if there is no such row.

        Raises:
            ReadError: The store has failed, or the value cannot be decoded.
        """
        check_id(self._collection, id)
        successor = id + "\0" if isinstance(id, str) else None if id == MAX_ID else id + 1
        page = await self.list(start=id, before=successor, limit=1)
        return page.entries[0][1] if page.entries else None

    async def list(self, *, strict: bool = True, **span: Unpack[Span]) -> RowPage[Id, V]:
        """Return a page of rows, sorted by ID.

        Select the rows by `prefix`, or by the range from `start` to `before`; `reverse=True` sorts
        downwards. A page has at most `limit` rows (up to 1,000, by default 100) or 4 MiB. `after` is
        the `next` of the previous page. A limit of 0 or less gives an empty page without `next`.

        With `strict=False`, a row that cannot be decoded is in `undecodable` instead of `entries`.

        Raises:
            ReadError: The store has failed, or a row cannot be decoded.
        """
        options = span_options(self._collection, span)
        page = await wait(self._open_turn().list_rows, options)
        return decode_page(page, self._decode, strict=strict)

    def _decode(self, id: Id, stored: Encoded) -> Any:
        value = self._values.decode(stored)
        stored, encoded = self._values.migrate(stored), encode(value)
        differs = stored[0] == encoded[0] and stored != encoded
        origin = self._collection.name, id
        unknown = UnknownFields(value, stored, encoded, origin) if differs else None
        unknown = unknown if unknown and unknown.names() else None
        if self._read_bytes > _MAX_READ_BYTES:
            self._has_lost_fields |= unknown is not None
            return value
        attributes = self._values.attributes_of(value)
        if unknown or attributes or has_load_hook(type(value)):
            self._read_bytes += len(stored[1])
            self._reads.setdefault(id, []).append(_Read(value, encoded, unknown, attributes))
            if unknown:
                self._objects.add(unknown)
        return value


_MAX_READ_BYTES = 16 << 20
