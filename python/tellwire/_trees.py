"""Trees: encoded values as dicts, lists and primitives, without their classes."""

from __future__ import annotations

from typing import Any

from msgspec import DecodeError, Raw, msgpack

from tellwire._formats import MODULES

Encoded = tuple[str, bytes]
"""A wire name and a payload."""


def decode_tree(encoded: Encoded) -> Any:
    """Return the tree of an encoded value."""
    try:
        return _codec(encoded[0]).decode(encoded[1])
    except (DecodeError, TypeError):
        if _codec(encoded[0]) is not msgpack:
            raise
        # A record that is the key of a dict cannot be hashed.
        return _decode_with_record_keys(encoded[1])


def encode_tree(wire_name: str, tree: Any) -> Encoded:
    """Encode a tree with the codec of a wire name."""
    return wire_name, _codec(wire_name).encode(tree)


class _RecordKey(dict[Any, Any]):
    def __hash__(self) -> int:  # type: ignore[override]
        return hash(tuple(self.items()))


def _decode_with_record_keys(payload: bytes) -> Any:
    tag = payload[0]
    if tag in _ARRAY_TAGS:
        return [_decode_with_record_keys(bytes(item)) for item in _split_array(payload)]
    if tag not in _MAP_HEADER_BYTES:
        return msgpack.decode(payload)
    # The content of a map is that of an array with twice as many items.
    start = _MAP_HEADER_BYTES[tag]
    count = int.from_bytes(payload[1:start], "big") if start > 1 else tag & 0xF
    items = _decode_with_record_keys(b"\xdd" + (2 * count).to_bytes(4, "big") + payload[start:])
    return dict(zip(map(_hashable, items[::2]), items[1::2], strict=True))


def _hashable(tree: Any) -> Any:
    if isinstance(tree, dict):
        return _RecordKey({key: _hashable(part) for key, part in tree.items()})
    return tuple(map(_hashable, tree)) if isinstance(tree, list) else tree


def _codec(wire_name: str) -> Any:
    return MODULES[wire_name.partition(":")[0]]


_ARRAY_TAGS = frozenset([*range(0x90, 0xA0), 0xDC, 0xDD])
_MAP_HEADER_BYTES = {**dict.fromkeys(range(0x80, 0x90), 1), 0xDE: 3, 0xDF: 5}
_split_array = msgpack.Decoder(list[Raw]).decode
