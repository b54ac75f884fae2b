"""Actor paths in messages and replies, which correspond to Rust's `ActorPath` and `TypedPath`."""

from __future__ import annotations

import re
from typing import Any, NewType

from tellwire import _native
from tellwire._messages import members_of, without_alias

ActorPath = NewType("ActorPath", str)
"""The path of an actor, as a field or a reply. `Node.resolve` turns it into a reference."""

TypedPath = NewType("TypedPath", str)
"""The full path of a Rust actor, followed by `#` and the number of its incarnation.

`Node.resolve` turns a typed path into a reference. To pass a typed path back to Rust, put it in a
field of a message, or return it from a handler whose return annotation is `TypedPath`.
"""

MANIFESTS: dict[Any, str] = {ActorPath: "tellwire.v1.ActorPath", TypedPath: "tellwire.v1.TypedPath"}


def without_incarnation(path: str) -> str:
    """Return the path in a typed path, or any other text as it is."""
    return _INCARNATION.sub("", path)


def decode_path(wire_name: str, payload: bytes) -> str | None:
    """Return the text of a path, or `None` if the wire name denotes any other type."""
    if wire_name not in _WIRE_NAMES.values():
        return None
    plain = _native.decode_plain(_STRING, payload)
    return str(plain[0]) if plain else None


def encode_path(value: str, hint: Any) -> tuple[str, bytes] | None:
    """Return the wire name and the payload of a string that `hint` declares as a path."""
    members = members_of(hint) or (without_alias(hint),)
    names = [name for path_type, name in _WIRE_NAMES.items() if path_type in members]
    if len(names) != 1 or str in members:
        return None
    plain = _native.encode_plain(value)
    return (names[0], plain[1]) if plain else None


_WIRE_NAMES = {path_type: f"bincode:{manifest}" for path_type, manifest in MANIFESTS.items()}
_STRING = "bincode:tellwire.v1.String"
"""The wire name of a string, whose payload is the same as that of a path."""
_INCARNATION = re.compile(r"#[0-9]+\Z")
