"""Starts and stops the node programs of the mixed-version tests."""

import os
import select
import socket
import subprocess
import time
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

# In seconds. Far longer than any step takes, so that only a hang causes a timeout.
TIMEOUT = 90.0
POLL_INTERVAL = 0.5

# The command line reads its defaults from these variables.
ENVIRONMENT = {key: value for key, value in os.environ.items() if not key.startswith("TELLWIRE_")}


class CheckError(Exception):
    """A command did not have the expected result."""


@dataclass(frozen=True)
class Version:
    """The programs of one version. The name is `old` or `new`."""

    name: str
    cli: Path
    node: Path


@dataclass(frozen=True)
class Node:
    """A running node."""

    address: str
    endpoint: str
    process: subprocess.Popen[str]


def start(version: Version, cleanup: ExitStack, *arguments: str, endpoint: str = "") -> Node:
    """Starts a node, at a new endpoint or at the `endpoint` of a node that has stopped.

    If this script is killed, the node exits because its input closes.
    """
    endpoint = endpoint or reserve_endpoint(cleanup)
    process = subprocess.Popen(
        [str(version.node), *arguments],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
        env={**ENVIRONMENT, "MIXED_ENDPOINT": endpoint, "MIXED_VERSION": version.name},
    )
    cleanup.callback(stop, process)
    address = read_line(process, "its address")
    print(f"    started {version.name} node {address} {' '.join(arguments)}", flush=True)
    return Node(address, endpoint, process)


def reserve_endpoint(cleanup: ExitStack) -> str:
    """Returns an endpoint whose port the kernel assigns to no other socket until the cleanup.

    The reserving socket does not listen, so connections are refused while no node runs there. Linux
    lets a node bind the same port, because both sockets set `SO_REUSEADDR`.
    """
    reservation = cleanup.enter_context(socket.socket())
    reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    reservation.bind(("127.0.0.1", 0))
    return f"tcp://127.0.0.1:{reservation.getsockname()[1]}"


def read_line(process: subprocess.Popen[str], expected: str) -> str:
    assert process.stdout is not None
    is_readable = select.select([process.stdout], [], [], TIMEOUT)[0]
    line: str = process.stdout.readline().strip() if is_readable else ""
    if not line:
        raise CheckError(f"{process.args!r} did not print {expected}")
    return line


def stop(process: subprocess.Popen[str]) -> None:
    process.kill()
    process.wait()


def eventually(check: Callable[[], None]) -> None:
    """Retries a check until the check passes, and raises the last failure on timeout."""
    deadline = time.monotonic() + TIMEOUT
    while True:
        try:
            check()
            return
        except CheckError:
            if time.monotonic() > deadline:
                raise
        time.sleep(POLL_INTERVAL)
