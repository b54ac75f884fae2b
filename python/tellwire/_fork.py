"""Forking: a child process must not keep the sockets and store files of its parent's nodes open.

Otherwise, a killed parent could not be restarted at its port, and its peers would not see their
connections close. Rust cannot close them, because its threads do not exist in the child.
"""

from __future__ import annotations

import ipaddress
import os
import socket
import stat
from collections.abc import Iterable
from contextlib import suppress
from typing import NamedTuple

_Endpoint = tuple[str, int]


class Resources(NamedTuple):
    """What identifies the file descriptors of a node."""

    bound: list[_Endpoint]
    peers: list[_Endpoint]
    files: list[str]


def release(resources: list[Resources]) -> None:
    """Release the file descriptors of the parent's nodes, in a newly forked child."""
    if not resources:
        return
    null = os.open(os.devnull, os.O_RDWR)
    for descriptor in map(int, os.listdir("/dev/fd")):  # noqa: PTH208
        with suppress(OSError):
            if any(_belongs_to(descriptor, node) for node in resources):
                # Keep the number in use, because the parent's Rust objects still refer to it.
                os.dup2(null, descriptor, inheritable=False)
    os.close(null)


def _belongs_to(descriptor: int, node: Resources) -> bool:
    status = os.fstat(descriptor)
    if not stat.S_ISSOCK(status.st_mode):
        return any(os.path.samestat(status, os.stat(file)) for file in node.files)  # noqa: PTH116
    # The constructor would make the socket non-blocking under `socket.setdefaulttimeout`.
    default_timeout = socket.getdefaulttimeout()
    socket.setdefaulttimeout(None)
    try:
        inherited = socket.socket(fileno=descriptor)
    finally:
        socket.setdefaulttimeout(default_timeout)
    try:
        if inherited.family not in (socket.AF_INET, socket.AF_INET6):
            return False
        return inherited.type == socket.SOCK_STREAM and (
            _is_among(inherited.getsockname(), node.bound)
            or _is_among(inherited.getpeername(), node.peers)
        )
    finally:
        inherited.detach()


def _is_among(address: tuple[str, int], endpoints: Iterable[_Endpoint]) -> bool:
    return any(port == address[1] and _may_be(host, address[0]) for host, port in endpoints)


def _may_be(host: str, ip: str) -> bool:
    """Return whether `host` may stand for `ip`. A name is not resolved, which could block."""
    try:
        address = ipaddress.ip_address(host.strip("[]"))
    except ValueError:
        return True
    return address.is_unspecified or address == ipaddress.ip_address(ip)
