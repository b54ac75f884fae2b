"""Who is in the cluster."""

from __future__ import annotations

from collections.abc import AsyncIterator
from dataclasses import dataclass
from typing import NamedTuple

from tellwire import _native
from tellwire._port import wait


class Member(NamedTuple):
    """A node of the cluster, as this one knows it."""

    address: str
    status: str
    """`joining`, `weakly_up`, `up`, `leaving`, `exiting` or `down`."""
    roles: list[str]
    data_centre: str
    app_version: str


class ClusterEvent(NamedTuple):
    """What has happened in the cluster."""

    kind: str
    """Its name in Rust, as `weakly_up`."""
    member: Member | None
    text: str


@dataclass(frozen=True)
class DeadLetter:
    """Messages that were not delivered."""

    reason: str
    """Its name in Rust, as `unknown_path`."""
    target: str | None
    manifest: str | None
    peer: str | None
    count: int
    detail: str | None


class Cluster:
    """The cluster that a node is in."""

    def __init__(self, native: _native.Node) -> None:
        self._native = native

    def members(self) -> list[Member]:
        """Return who is there, as far as this node knows."""
        return [Member(*fields) for fields in self._native.members()]

    async def when_up(self) -> Member:
        """Wait until this node is a full member, and return it."""
        return Member(*await wait(self._native.when_up))

    async def explain(self) -> str:
        """Say in words how the cluster is, and what keeps it from getting on."""
        text: str = await wait(self._native.explain)
        return text

    async def events(self) -> AsyncIterator[ClusterEvent]:
        """Yield what happens from now on."""
        events = self._native.cluster_events()
        while (event := await wait(events.next)) is not None:
            kind, member, text = event
            yield ClusterEvent(kind, member and Member(*member), text)
