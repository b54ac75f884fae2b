"""Preserves which fields of a pydantic model are unset.

An unset field cannot be left out, because its default may be random or changed in place, and a Rust
receiver may have none. An extra key breaks receivers that forbid unknown fields. The name of an
unset field is therefore written in MessagePack's longest string form, which every decoder accepts,
and no encoder chooses for a short text.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from msgspec import Raw, ValidationError, msgpack

from tellwire._parts import field_names, is_flat, parts_of, without_root


def mark_unset(value: Any, dumped: Any) -> Any:
    """Return the dump of a value for the encoder, with the unset fields marked at any depth."""
    if not isinstance(dumped, (dict, list)):
        return dumped
    value = without_root(value)
    if not is_flat(dumped):
        for place, part in parts_of(value, dumped):
            dumped[place] = mark_unset(part, dumped[place])
    names = _model_fields(value)
    if not names or not isinstance(dumped, dict):
        return dumped
    if (assigned := value.model_fields_set).issuperset(names.values()):
        return dumped
    unset = {key for key, name in names.items() if name not in assigned}
    chunks = [_MAP_32, len(dumped).to_bytes(4, "big")]
    for key, part in dumped.items():
        chunks += [_marked(key) if key in unset else msgpack.encode(key), msgpack.encode(part)]
    return Raw(b"".join(chunks))


def restore_unset(value: Any, encoded: Any) -> None:
    """Unset the marked fields of a value that has been decoded from `encoded`."""
    value = without_root(value)
    if is_flat(value) or _MARK not in (payload := bytes(encoded)):
        return
    try:
        parts = _decode_shallow(payload)
    except ValidationError:
        return  # A custom serializer has made the value a primitive.
    for place, part in parts_of(value, parts):
        restore_unset(part, parts[place])
    if isinstance(parts, dict) and payload.startswith(_MAP_32):
        offset, names = len(_MAP_32) + 4, _model_fields(value)
        for key, part in parts.items():
            is_marked = payload.startswith(_MARK, offset)
            offset += len(_marked(key) if is_marked else msgpack.encode(key)) + len(part)
            if is_marked and key in names:
                value.model_fields_set.discard(names[key])


def _marked(key: str) -> bytes:
    return _MARK + len(text := key.encode()).to_bytes(2, "big") + text


def _model_fields(value: Any) -> Mapping[str, str]:
    return field_names(value) if hasattr(type(value), "model_fields_set") else {}


_MARK = b"\xdb\x00\x00"
_MAP_32 = b"\xdf"
_decode_shallow = msgpack.Decoder(dict[Any, Raw] | list[Raw]).decode
