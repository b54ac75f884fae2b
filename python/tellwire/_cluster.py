"""Cluster membership, cluster events and dead letters."""

from __future__ import annotations

from collections.abc import AsyncIterator
from dataclasses import dataclass
from typing import NamedTuple

from tellwire import _native
from tellwire._port import wait


class Member(NamedTuple):
    """A snapshot of a cluster member, as seen by the local node."""

    address: str
    status: str
    """`joining`, `weakly_up`, `up`, `leaving`, `exiting` or `down`."""
    roles: list[str]
    data_centre: str
    app_version: str


class ClusterEvent(NamedTuple):
    """A change in the cluster, with the affected member, if any, and a description."""

    kind: str
    """The name of the Rust event variant in snake case, such as `weakly_up`."""
    member: Member | None
    text: str


@dataclass(frozen=True)
class DeadLetter:
    """A record of `count` messages that could not be delivered."""

    reason: str
    """The name of the Rust `Reason` variant in snake case, such as `unknown_path`."""
    target: str | None
    manifest: str | None
    peer: str | None
    count: int
    detail: str | None


class Cluster:
    """A node's view of the cluster, available as `Node.cluster`."""

    def __init__(self, native: _native.Node) -> None:
        self._native = native

    def members(self) -> list[Member]:
        """Return the members currently known to this node."""
        return [Member(*fields) for fields in self._native.members()]

    async def when_up(self) -> Member:
        """Wait until this node has the status `up`, and return the node's member entry.

        The method has no timeout.

        Raises:
            Error: The cluster refused the node, or the node can no longer become `up`.
        """
        return Member(*await wait(self._native.when_up))

    async def explain(self) -> str:
        """Return a description of the cluster's state and of any problems that block progress.

        Raises:
            Error: The node has stopped.
        """
        text: str = await wait(self._native.explain)
        return text

    async def events(self) -> AsyncIterator[ClusterEvent]:
        """Yield cluster events from the start of the iteration until the node stops."""
        events = self._native.cluster_events()
        while (event := await wait(events.next)) is not None:
            kind, member, text = event
            yield ClusterEvent(kind, member and Member(*member), text)
