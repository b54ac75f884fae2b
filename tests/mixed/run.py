#!/usr/bin/env python3
"""Tests the command line and nodes of the released version against the current version.

The old version is the release, which is built from the git history. The new version is built from
the working tree. Each command line operates a cluster with nodes of both versions. The checks rely
on exit codes, JSON keys and addresses, not on wording. Then entity hosts of both versions share a
database, through deploys and rollbacks. A singleton also goes through them with Kubernetes leases,
if `TELLWIRE_KUBERNETES` names a directory with `etcd` and `kube-apiserver`.

With `--build`, the script only builds the release.
"""

import argparse
import json
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, Protocol

from actors import ActorsScenario
from builds import build_new, build_release
from control_plane import start_control_plane
from layouts import LayoutsScenario
from ledger import LedgerScenario
from load import LoadScenario
from members_files import MembersFilesScenario
from processes import ENVIRONMENT, TIMEOUT, CheckError, Node, Version, eventually, start, stop
from rollout import RolloutScenario
from singleton import SingletonScenario
from states import StatesScenario
from storage import CollectionsScenario, RollbackScenario, StorageScenario, request, require_equal


class Runnable(Protocol):
    def run(self) -> None: ...


# The scenarios that get a database of their own. Their arguments are the old version, the new
# version, the URL and the cleanup.
DATABASE_SCENARIOS: list[Callable[[Version, Version, str, ExitStack], Runnable]] = [
    StorageScenario,
    RollbackScenario,
    CollectionsScenario,
    LayoutsScenario,
    RolloutScenario,
    StatesScenario,
    LoadScenario,
    LedgerScenario,
    partial(SingletonScenario, "false"),
    partial(SingletonScenario, "true"),
    partial(SingletonScenario, "url"),
]

# Exit codes of the command line.
OK = 0
PROBLEM_FOUND = 1
REFUSED = 4


@dataclass(frozen=True)
class Output:
    """The result of one run of the command line."""

    result: subprocess.CompletedProcess[str]

    def require(self, condition: object, expected: str) -> None:
        """Fails with the command and its whole output unless `condition` is true."""
        if not condition:
            raise CheckError(
                f"expected {expected}\n"
                f"command: {' '.join(self.result.args)}\n"
                f"exit code: {self.result.returncode}\n"
                f"stdout: {self.result.stdout}\n"
                f"stderr: {self.result.stderr}"
            )

    def json(self) -> Any:
        """Returns the first JSON document of the output."""
        try:
            return json.loads(self.result.stdout.partition("\n")[0])
        except ValueError:
            self.require(False, "a JSON document")

    def rows(self, *keys: str) -> list[dict[str, Any]]:
        """Returns the output, which must be an array of objects with these keys."""
        rows: list[dict[str, Any]] = self.json()
        is_valid = isinstance(rows, list) and all(has_keys(row, *keys) for row in rows)
        self.require(is_valid, f"an array of objects with the keys {keys}")
        return rows

    def fields(self, *keys: str) -> dict[str, Any]:
        """Returns the output, which must be an object with these keys."""
        fields: dict[str, Any] = self.json()
        self.require(has_keys(fields, *keys), f"an object with the keys {keys}")
        return fields


class Scenario:
    """The command line of one version, which queries a node of the other version.

    `entry` is the node that receives the commands. `peer` has the version of the command line, so
    a query for `peer` passes through a node of the other version. Each check continues with the
    cluster that the previous check left.
    """

    def __init__(self, own: Version, other: Version, cleanup: ExitStack) -> None:
        self.own = own
        self.other = other
        self.cleanup = cleanup
        self.entry = self.start(other)
        self.peer = self.start(own)
        self.members = [self.entry, self.peer]

    def run(self) -> None:
        """Runs all checks."""
        for check in (
            self.join_forms_mixed_cluster,
            self.repeated_join_is_refused,
            self.explain_finds_no_problem,
            self.member_without_admin_is_no_problem,
            self.queries_are_answered,
            self.queries_are_forwarded,
            self.client_asks_actor,
            self.leave_removes_member,
            self.explain_names_killed_member,
            self.down_removes_member,
        ):
            print(f"{self.own.name} command line: {check.__name__}", flush=True)
            check()

    def join_forms_mixed_cluster(self) -> None:
        self.cli("join", self.entry.address)
        eventually(lambda: self.require_members(self.entry, [self.entry]))
        self.cli("join", self.entry.address, at=self.peer)
        self.wait_for_members()
        self.cli("members")

    def repeated_join_is_refused(self) -> None:
        self.cli("join", self.entry.address, code=REFUSED)
        self.cli("join", self.entry.address, at=self.peer, code=REFUSED)

        # The socket is bound but does not listen, so the node keeps trying to join.
        with socket.socket() as unreachable:
            unreachable.bind(("127.0.0.1", 0))
            seed = f"127.0.0.1:{unreachable.getsockname()[1]}"
            joining = self.start(self.other)
            self.cli("join", seed, "--json", at=joining)
            self.cli("join", seed, at=joining, code=REFUSED)
            stop(joining.process)

    def explain_finds_no_problem(self) -> None:
        eventually(lambda: self.require_healthy(closed=[]))
        self.cli("explain")
        self.cli("explain", "--full", "--expect", "2")
        self.cli("explain", self.peer.address)
        self.cli("explain", "--expect", "3", code=PROBLEM_FOUND)

    def member_without_admin_is_no_problem(self) -> None:
        versions = (self.own, self.other)
        closed = [self.start(version, "--no-admin", self.entry.address) for version in versions]
        self.members += closed
        self.wait_for_members()
        eventually(lambda: self.require_healthy(closed))
        for node in closed:
            self.cli("members", at=node, code=REFUSED)
            self.cli("ping", node.address, code=REFUSED)
            self.cli("explain", node.address, code=PROBLEM_FOUND)

    def queries_are_answered(self) -> None:
        self.cli("ping", "--json").fields("ms")
        self.cli("associations", "--json").rows("peer", "state", "sent", "received")
        self.cli("entities", "--json").rows()
        self.cli("parked", "--json").rows()
        self.cli("events", "--json").fields("entries", "missed", "last")
        self.cli("dead-letters", "--json").fields("entries", "missed", "last")
        self.cli("where", "unknown-kind", "key", code=REFUSED)
        self.cli("record", self.peer.address, "--seconds", "0.5", "--json").fields("with")
        eventually(self.require_group)

        reply = self.cli("ask", "/user/double", "u64", "21", "--json")
        reply.require(reply.json() == 42, "the reply 42")

    def queries_are_forwarded(self) -> None:
        peer = self.peer.address
        self.cli("ping", peer, "--json").fields("ms")
        self.cli("entities", peer, "--json").rows()
        self.cli("events", peer, "--json").fields("entries")
        self.cli("dead-letters", peer, "--json").fields("entries")

        # The entry node has no association with itself, so this answer is the peer's.
        links = self.cli("associations", peer, "--json")
        peers = {row["peer"] for row in links.rows("peer")}
        links.require(self.entry.address in peers, "an association with the entry node")

        top = self.cli("top", "--rounds", "1", "--json")
        answered = {row["node"] for row in top.rows("node", "trouble") if row["trouble"] is None}
        top.require(answered == {self.entry.address, peer}, "metrics of the two nodes with admin")

    def client_asks_actor(self) -> None:
        client = self.start(self.own, "--client")
        require_equal(request(client, f"double {self.entry.address} 21"), "42")
        stop(client.process)

    def leave_removes_member(self) -> None:
        for version in (self.own, self.other):
            leaver = self.start(version)
            self.cli("join", self.entry.address, "--json", at=leaver)
            self.members.append(leaver)
            self.wait_for_members(leaver)
            self.cli("leave", leaver.address)
            self.members.remove(leaver)
            self.wait_for_members()
            self.cli("leave", leaver.address, code=REFUSED)

    def explain_names_killed_member(self) -> None:
        stop(self.peer.process)
        # At first only the forwarded query fails. Later the failure detector reports the member.
        eventually(self.require_peer_named)
        eventually(self.require_peer_unreachable)
        eventually(self.require_peer_named)
        eventually(self.require_unreachable_diagnostic)
        text = self.cli("explain", code=PROBLEM_FOUND)
        text.require(self.peer.address in text.result.stdout, f"a mention of {self.peer.address}")

    def down_removes_member(self) -> None:
        self.cli("down", self.peer.address)
        self.members.remove(self.peer)
        eventually(lambda: self.require_members(self.entry, self.members))

    def wait_for_members(self, *observers: Node) -> None:
        """Waits until the entry node, the peer and `observers` see all members as up."""

        def check() -> None:
            for observer in (self.entry, self.peer, *observers):
                self.require_members(observer, self.members)

        eventually(check)

    def require_members(self, observer: Node, expected: list[Node]) -> None:
        output = self.cli("members", "--json", at=observer)
        members = output.fields("node", "leader", "members", "problems")["members"]
        found = {address_of(row): (row["status"], row["is_reachable"]) for row in members}
        wanted = {node.address: ("Up", True) for node in expected}
        output.require(found == wanted, f"exactly these members, up and reachable: {list(wanted)}")

    def require_healthy(self, closed: list[Node]) -> None:
        output = self.cli("explain", "--json")
        rows = output.rows("node", "problems")
        output.require(not any(row["problems"] for row in rows), "no problems")
        listed = {row["node"] for row in rows}
        output.require(listed == {node.address for node in self.members}, "an entry per member")
        marked = {row["node"] for row in rows if row.get("takes_no_questions")}
        wanted = {node.address for node in closed}
        output.require(marked == wanted, f"`takes_no_questions` for exactly {sorted(wanted)}")

    def require_group(self) -> None:
        output = self.cli("groups", "--json")
        sizes = {row["name"]: row["size"] for row in output.rows("name", "size", "members")}
        output.require(sizes.get("doublers") == len(self.members), "a group with an actor per node")

    def require_peer_named(self) -> None:
        output = self.cli("explain", "--json", code=PROBLEM_FOUND)
        problems = [problem for row in output.rows("problems") for problem in row["problems"]]
        is_named = any(self.peer.address in problem for problem in problems)
        output.require(is_named, f"a problem that names {self.peer.address}")

    def require_unreachable_diagnostic(self) -> None:
        output = self.cli("explain", "--json", code=PROBLEM_FOUND)
        rows = output.rows("diagnostics")
        diagnostics = [diagnostic for row in rows for diagnostic in row["diagnostics"]]
        found = [(entry["code"], entry["subject"]["name"]) for entry in diagnostics]
        wanted = ("member.unreachable", self.peer.address)
        output.require(found.count(wanted) == 1, f"exactly one diagnostic {wanted}")

    def require_peer_unreachable(self) -> None:
        output = self.cli("members", "--json")
        members = output.fields("members")["members"]
        unreachable = [address_of(row) for row in members if not row["is_reachable"]]
        output.require(unreachable == [self.peer.address], f"{self.peer.address} unreachable")

    def cli(self, *arguments: str, at: Node | None = None, code: int = OK) -> Output:
        """Runs the command line against a node, by default `entry`, and checks the exit code."""
        command = [str(self.own.cli), "--node", (at or self.entry).address, *arguments]
        result = subprocess.run(
            command,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            # The released nodes cannot prove the secret of their user.
            env={**ENVIRONMENT, "TELLWIRE_ALLOW_PLAINTEXT": "true"},
            timeout=TIMEOUT,
        )
        output = Output(result)
        output.require(result.returncode == code, f"exit code {code}")
        return output

    def start(self, version: Version, *arguments: str) -> Node:
        return start(version, self.cleanup, *arguments)


def has_keys(value: object, *keys: str) -> bool:
    return isinstance(value, dict) and all(key in value for key in keys)


def address_of(member: dict[str, Any]) -> str:
    """Returns the address of a member without its UID."""
    return str(member["node"]).partition("#")[0]


def run_scenarios(old: Version, new: Version) -> None:
    for own, other in ((old, new), (new, old)):
        with ExitStack() as cleanup:
            Scenario(own, other, cleanup).run()
    with ExitStack() as cleanup:
        ActorsScenario(old, new, cleanup).run()
    with ExitStack() as cleanup:
        MembersFilesScenario(old, new, cleanup).run()
    run_kubernetes_scenarios(old, new)
    for scenario in DATABASE_SCENARIOS:
        with ExitStack() as cleanup:
            url = start(new, cleanup, "--database").address
            if url == "none":
                print("SKIPPED shared database: PostgreSQL is not installed")
                return
            scenario(old, new, url, cleanup).run()


def run_kubernetes_scenarios(old: Version, new: Version) -> None:
    programs = os.environ.get("TELLWIRE_KUBERNETES")
    if not programs:
        print("SKIPPED Kubernetes leases: TELLWIRE_KUBERNETES is not set")
        return
    for exclusive in ("false", "true"):
        with ExitStack() as cleanup:
            url = start_control_plane(Path(programs), cleanup)
            SingletonScenario(exclusive, old, new, url, cleanup).run()


def main() -> None:
    parser = argparse.ArgumentParser(description="Tests the release against the working tree.")
    parser.add_argument("--build", action="store_true", help="only build the release")
    arguments = parser.parse_args()
    # Unwinding stops the nodes.
    signal.signal(signal.SIGTERM, lambda number, _frame: sys.exit(128 + number))
    old = build_release()
    if arguments.build:
        return
    run_scenarios(old, build_new())
    print("mixed versions: ok")


if __name__ == "__main__":
    try:
        main()
    except (CheckError, subprocess.SubprocessError) as error:
        sys.exit(f"mixed versions: FAILED: {error}")
