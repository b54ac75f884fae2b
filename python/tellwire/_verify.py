"""Checking, before a deploy, that this program can load the stored data of a kind."""

from __future__ import annotations

import json
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Literal, NamedTuple

import msgspec

from tellwire import _native
from tellwire._collections import declaration_of
from tellwire._decode_errors import without_values
from tellwire._entities import HostedKind
from tellwire._errors import MessageError, safe_str
from tellwire._messages import declared, format_named
from tellwire._trees import Encoded


@dataclass(frozen=True)
class VerifyReport:
    """The result of verifying a kind. `str(report)` has the counts by type, and the causes."""

    kind: str
    decoded: int
    failed: int
    failed_keys: list[str]
    """The first ten keys that have failed for each stored type."""
    text: str
    other_kinds: list[str] | None = None
    """If nothing is stored for the kind, up to 100 kinds that have data, as after a renaming."""
    ignore: dict[str, list[str]] = field(default_factory=dict)
    """For each manifest that is stored with unknown fields, the `ignore` that covers them."""

    def __str__(self) -> str:
        return self.text


def verify(kind: HostedKind, store: _native.Store) -> VerifyReport:
    """Decode all stored states, rows and messages of a kind."""
    names = [(fmt.wire_name, each.schema) for each in declared() for fmt in each.formats]
    collections = list(map(declaration_of, kind.collections))
    ignore: dict[str, list[str]] = {}

    def check(role: str, collection: str | None, value: Encoded) -> _Checked:
        _add_unknown_fields(ignore, value)
        return _check(kind, role, collection, value)

    report = store.verify(kind.kind.name, names, collections, check)
    for name, paths in ignore.items():
        report["text"] += (
            f"\n`{name}` is stored with unknown fields; unless they were renamed or belong to a "
            f"newer build, declare it with `ignore={json.dumps(paths)}`"
        )
    return VerifyReport(**report, ignore=ignore)


def _add_unknown_fields(ignore: dict[str, list[str]], value: Encoded) -> None:
    if (known := format_named(value[0])) is None:
        return
    name, evolution = known[0].name, known[0].evolution
    with suppress(Exception):  # `_check` reports a value that cannot be decoded.
        if paths := evolution.unknown_paths(value):
            ignore[name] = sorted(paths.union(ignore.get(name, evolution.ignore)))[:_MAX_PATHS]


class _Checked(NamedTuple):
    verdict: Literal["ok", "unchecked", "unknown_type", "undecodable", "unindexable"]
    cause: str | None = None
    index_values: Sequence[tuple[str, list[str]]] = ()


def _check(kind: HostedKind, role: str, collection: str | None, value: Encoded) -> _Checked:
    try:
        if collection is not None:
            return _check_row(kind, collection, value)
        return _check_state(kind, value) if role == "state" else _check_message(kind, role, value)
    except Exception as error:
        return _Checked("undecodable", _cause(error))


def _check_state(kind: HostedKind, value: Encoded) -> _Checked:
    if kind.states is None or value[0] not in kind.states.formats:
        return _Checked("unknown_type")
    state, values = kind.states.verify(value), []
    for name in kind.states.indexes:
        try:
            values.append((name, kind.states.index_values(name, state)))
        except Exception as error:
            return _Checked("unindexable", f"the index `{name}` has raised {type(error).__name__}")
    return _Checked("ok", index_values=values)


def _check_row(kind: HostedKind, collection: str, value: Encoded) -> _Checked:
    values = next(values for each, values in kind.collections.items() if each.name == collection)
    if value[0] not in values.formats:
        return _Checked("unknown_type")
    values.verify(value)
    return _Checked("ok")


def _check_message(kind: HostedKind, role: str, value: Encoded) -> _Checked:
    wire_name, payload = value
    # Only the handler knows the type of a primitive or composite outcome.
    if role == "outcome" and wire_name.partition(":")[2].startswith("tellwire."):
        return _Checked("unchecked")
    known = format_named(wire_name)
    if known is None or (role != "outcome" and known[0].name not in kind.names):
        return _Checked("unknown_type")
    known[1].decode(payload)
    return _Checked("ok")


def _cause(error: Exception) -> str:
    """Describe an error. The text of an application's exception may quote the stored value."""
    is_known = isinstance(error, (MessageError, msgspec.DecodeError)) or hasattr(error, "errors")
    if not is_known or error.__cause__ is not None:
        return type(error.__cause__ or error).__name__
    return safe_str(without_values(error))


_MAX_PATHS = 200
