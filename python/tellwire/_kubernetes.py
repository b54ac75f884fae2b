"""The options with which a node uses the Kubernetes API."""

from __future__ import annotations

import os
from dataclasses import KW_ONLY, dataclass
from typing import Any


@dataclass(frozen=True)
class Kubernetes:
    """Makes a node find its seeds and hold its leases through the Kubernetes API.

    In a pod, the node uses the pod's service account and namespace. Elsewhere, pass `url`,
    `ca_file`, `token_file` and `namespace`. A client only finds its seeds.

    Args:
        selector: The label selector of the cluster's pods, such as `app=shop`, or `None` to use
            other seeds.
        port: The name or the number of the container port on which the members listen.
        leases: Whether leases break ties and prevent a second cluster. An outage of the API server
            then suspends singletons and entities. Use the same value on all members.
        protect_oldest: The name of this node's pod. If set, a Deployment deletes the pods of the
            oldest members last.
        url: The URL of the API server.
        ca_file: The certificates against which the API server is verified.
        token_file: A file with a bearer token.
        namespace: The namespace of the pods and the leases.

    Raises:
        ValueError: Only some of the last four arguments are given.
    """

    selector: str | None
    port: str | int = "cluster"
    _: KW_ONLY
    leases: bool = True
    protect_oldest: str | None = None
    url: str | None = None
    ca_file: str | os.PathLike[str] | None = None
    token_file: str | os.PathLike[str] | None = None
    namespace: str | None = None

    def __post_init__(self) -> None:
        if self._server().count(None) not in (0, 4):
            raise ValueError("pass all of `url`, `ca_file`, `token_file` and `namespace`, or none")

    def _server(self) -> tuple[object, ...]:
        return self.url, self.ca_file, self.token_file, self.namespace

    def _options(self, is_client: bool) -> dict[str, Any]:
        """Return the options for `_native.start`."""
        return {
            "selector": self.selector,
            "port": str(self.port),
            "leases": self.leases and not is_client,
            "protect_oldest": None if is_client else self.protect_oldest,
            "server": None if self.url is None else self._server(),
        }
