#!/usr/bin/env python3
"""Tests the Python package of the released version in one cluster with the current package.

The old wheel is built from the git history. The new wheel is the one that `python/check --build`
has installed. With `--build`, the script only builds the old wheel.
"""

import json
import signal
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from builds import (
    RELEASE_ENVIRONMENT,
    RELEASED,
    ROOT,
    TARGET,
    build_new,
    current_python,
    extract_release,
)
from processes import CheckError, Node, Version, eventually, start
from storage import KEYS, request, require_equal, shut_down

PROGRAM = str(ROOT / "tests/mixed/python_node.py")


class WheelScenario:
    """A deploy and a rollback of Python hosts that share a PostgreSQL database."""

    def __init__(self, old: Version, new: Version, url: str, cleanup: ExitStack) -> None:
        self.old, self.new, self.url, self.cleanup = old, new, url, cleanup
        self.labels: list[str] = []

    def run(self) -> None:
        host = self.start(self.old, self.url)
        self.pay(host)
        for before, after in ((self.old, self.new), (self.new, self.old)):
            print(f"wheels: from the {before.name} to the {after.name} version", flush=True)
            successor = self.start(after, self.url, host.address)
            self.check_mixed_cluster({before.name: host, after.name: successor})
            # The tasks and posts of these payments may still be pending at the shutdown.
            self.pay(successor)
            shut_down(host)
            host = successor
            require_equal(set(self.pay(host)), {after.name})
            self.wait_for_effects(host)
        shut_down(host)

    def check_mixed_cluster(self, hosts: dict[str, Node]) -> None:
        """Calls the entities and actors of both hosts, from each host and from both clients."""
        entry = hosts["old"]
        eventually(lambda: require_equal(set(self.pay(entry)), {"old", "new"}))
        clients = {it.name: self.start(it, "client", entry.address) for it in (self.old, self.new)}
        callers = [*hosts.items(), *clients.items()]
        for caller_version, caller in callers:
            replies = self.pay(caller)
            for _, other in callers:
                # A repeated ask returns the stored replies, whichever version repeats it.
                require_equal(call(other, f"pay {self.labels[-1]}"), replies)
            require_equal(sorted(call(caller, f"find {self.labels[-1]}")), sorted(KEYS))
            for version, host in hosts.items():
                require_equal(call(caller, f"echo {host.address}"), f"{version} {caller_version}")
            self.wait_for_effects(caller)
        for client in clients.values():
            shut_down(client)

    def pay(self, caller: Node) -> list[str]:
        """Pays into each account with a new label, and returns the versions of the owners."""
        self.labels.append(f"payment{len(self.labels)}")
        versions: list[str] = call(caller, f"pay {self.labels[-1]}")
        return versions

    def wait_for_effects(self, reader: Node) -> None:
        """Waits until each payment has had each of its effects exactly once."""

        def check() -> None:
            for account in call(reader, "read"):
                for labels in account.values():
                    require_equal(sorted(labels), sorted(self.labels))

        eventually(check)

    def start(self, version: Version, *arguments: str) -> Node:
        return start(version, self.cleanup, PROGRAM, version.name, *arguments)


def call(node: Node, command: str) -> Any:
    return json.loads(request(node, command))


def build_old_wheel() -> Path:
    """Installs the old wheel into its own environment once, and returns the interpreter."""
    environment = TARGET / "mixed" / f"{RELEASED}-environment"
    python = environment / "bin/python"
    stamp = environment / "installed"
    if stamp.exists() and python.exists():
        return python
    source = extract_release()
    subprocess.run([sys.executable, "-m", "venv", "--clear", environment], check=True)
    options = ["--quiet", "--disable-pip-version-check"]
    profile = "--config-settings=build-args=--locked --profile=dev"
    subprocess.run(
        [str(python), "-m", "pip", "install", *options, profile, str(source / "python")],
        env=RELEASE_ENVIRONMENT,
        check=True,
    )
    stamp.touch()
    return python


def main() -> None:
    if sys.argv[1:] not in ([], ["--build"]):
        sys.exit("usage: tests/mixed/wheels.py [--build]")
    # Unwinding stops the nodes.
    signal.signal(signal.SIGTERM, lambda number, _frame: sys.exit(128 + number))
    old_python = build_old_wheel()
    if sys.argv[1:]:
        return
    new_python = current_python()
    rust = build_new()
    old, new = Version("old", rust.cli, old_python), Version("new", rust.cli, new_python)
    with ExitStack() as cleanup:
        url = start(rust, cleanup, "--database").address
        if url == "none":
            print("SKIPPED mixed wheels: PostgreSQL is not installed")
        else:
            WheelScenario(old, new, url, cleanup).run()
            print("mixed wheels: ok")


if __name__ == "__main__":
    try:
        main()
    except (CheckError, subprocess.SubprocessError) as error:
        sys.exit(f"mixed wheels: FAILED: {error}")
