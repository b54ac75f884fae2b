"""Checking, before a deploy, that this program can load the stored data of a kind."""

from __future__ import annotations

from dataclasses import dataclass
from functools import partial

from tellwire import _native
from tellwire._entities import HostedKind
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

    def __str__(self) -> str:
        return self.text


def verify(kind: HostedKind, store: _native.Store) -> VerifyReport:
    """Decode all stored states and messages of a kind."""
    names = [(fmt.wire_name, each.schema) for each in declared() for fmt in each.formats]
    return VerifyReport(**store.verify(kind.kind.name, names, partial(_check, kind)))


def _check(kind: HostedKind, role: str, value: Encoded) -> str:
    try:
        return _check_state(kind, value) if role == "state" else _check_message(kind, role, value)
    except Exception:
        return "undecodable"


def _check_state(kind: HostedKind, value: Encoded) -> str:
    if kind.states is None or value[0] not in kind.states.formats:
        return "unknown_type"
    kind.states.verify(value)
    return "ok"


def _check_message(kind: HostedKind, role: str, value: Encoded) -> str:
    wire_name, payload = value
    # Only the handler knows the type of a primitive or composite outcome.
    if role == "outcome" and wire_name.partition(":")[2].startswith("tellwire."):
        return "unchecked"
    known = format_named(wire_name)
    if known is None or (role != "outcome" and known[0].name not in kind.names):
        return "unknown_type"
    known[1].decode(payload)
    return "ok"
