"""Tests reads, observers, indexes and edits in a cluster with hosts of both versions."""

import json
import time
from contextlib import ExitStack
from functools import partial

from processes import POLL_INTERVAL, TIMEOUT, CheckError, Node, Version, start
from rollout import key_of, wait_for_balance
from storage import KEYS, ask, request, require_equal, shut_down


class StatesScenario:
    """A deploy, a rollback and a second deploy. The hosts index each state by its last message.

    Each check continues with the cluster that the previous check left.
    """

    def __init__(self, old: Version, new: Version, url: str, cleanup: ExitStack) -> None:
        self.start_new = partial(start, new, cleanup, "--readable-host", url)
        self.start_client = partial(start, new, cleanup, "--client")
        # The expected state of each entity.
        self.states: dict[str, str] = {}
        self.old = start(old, cleanup, "--readable-host", url)
        self.write(self.old, "first", *KEYS, "untouched", "forgotten")
        self.client = self.start_client()

    def run(self) -> None:
        """Runs all checks."""
        for check in (
            self.old_gateway_reads,
            self.deploy_keeps_index,
            self.old_gateway_reads,
            self.find_includes_writes_of_both_versions,
            self.client_finds_through_either_seed,
            self.read_includes_writes_of_both_versions,
            self.observers_follow_owners_of_both_versions,
            self.old_owner_applies_edits,
            self.new_owner_purges_beside_old_host,
            self.old_host_writes_alone_after_rollback,
            self.find_at_old_gateway_is_exact,
            self.deploy_keeps_index,
            self.observer_outlasts_old_owner,
            self.index_is_exact_after_upgrade,
        ):
            print(f"states: {check.__name__}", flush=True)
            check()

    def old_gateway_reads(self) -> None:
        for key in KEYS:
            for call in ("read", "observe"):
                answer = request(self.client, f"{call} {key} {self.old.address}")
                require_equal(answer, json.dumps(self.states[key]))

    def deploy_keeps_index(self) -> None:
        self.new = self.start_new(self.old.address)
        # Until the new host owns a shard, its queries go to the old host.
        self.wait_for_index(self.new)
        wait_for_balance(self.old, self.new)
        self.old_key = key_of(self.old, self.new)
        self.new_key = key_of(self.new, self.new)
        self.wait_for_index(self.new)

    def find_includes_writes_of_both_versions(self) -> None:
        for number, key in enumerate(KEYS):
            self.write(self.old, f"mixed{number % 3}", key, f"mixed-{key}")
            self.check_index(self.new)

    def client_finds_through_either_seed(self) -> None:
        for number, seed in enumerate((self.old, self.new)):
            client = self.start_client(seed.address)
            self.write(self.old, f"seed{number}", self.old_key, self.new_key)
            self.check_index(client)
            shut_down(client)

    def read_includes_writes_of_both_versions(self) -> None:
        for key in (self.old_key, self.new_key):
            self.write(self.old, "read", key)
            self.require_state("read", key)
        self.require_state("read", "missing")

    def observers_follow_owners_of_both_versions(self) -> None:
        for key in (self.old_key, self.new_key):
            self.require_state("observe", key)
            for message in ("observed", "again"):
                self.write(self.old, message, key)
                self.require_next_state(key)

    def old_owner_applies_edits(self) -> None:
        require_equal(request(self.new, f"update {self.old_key}"), "done")
        self.states[self.old_key] += " updated"
        self.require_state("read", self.old_key)
        self.wait_for_index(self.new)
        self.purge(self.old_key)

    def new_owner_purges_beside_old_host(self) -> None:
        self.purge(self.new_key)
        self.wait_for_index(self.new)

    def old_host_writes_alone_after_rollback(self) -> None:
        """Changes, creates and deletes states while the store has a complete index."""
        shut_down(self.client)
        shut_down(self.new)
        ask(self.old, "forgotten", "forget")
        del self.states["forgotten"]
        self.write(self.old, "alone", *KEYS, "created")
        self.client = self.start_client()

    def find_at_old_gateway_is_exact(self) -> None:
        client = self.start_client(self.old.address)
        self.wait_for_index(client)
        shut_down(client)

    def observer_outlasts_old_owner(self) -> None:
        self.write(self.old, "last", *KEYS)
        self.require_state("observe", self.old_key)
        require_equal(request(self.old, "unknown"), "0")
        shut_down(self.old)
        self.write(self.new, "moved", self.old_key)
        self.require_next_state(self.old_key)

    def index_is_exact_after_upgrade(self) -> None:
        self.wait_for_index(self.new)
        self.write(self.new, "upgraded", *KEYS[::2])
        self.check_index(self.new)
        require_equal(request(self.new, f"update {self.old_key}"), "done")
        self.states[self.old_key] += " updated"
        self.check_index(self.new)
        self.purge(self.old_key)
        self.check_index(self.start_client(self.new.address))
        shut_down(self.new)

    def write(self, host: Node, message: str, *keys: str) -> None:
        for key in keys:
            ask(host, key, message)
            self.states[key] = f"{self.states.get(key, '')} {message}"

    def purge(self, key: str) -> None:
        require_equal(request(self.new, f"purge {key}"), "done")
        del self.states[key]
        self.require_state("read", key)

    def require_state(self, call: str, key: str) -> None:
        """Reads or observes a state on the new host, and on the client through that host."""
        expected = json.dumps(self.states.get(key))
        require_equal(request(self.new, f"{call} {key}"), expected)
        require_equal(request(self.client, f"{call} {key} {self.new.address}"), expected)

    def require_next_state(self, key: str) -> None:
        for node in (self.new, self.client):
            require_equal(request(node, "next"), json.dumps(self.states[key]))

    def check_index(self, node: Node, *errors: str) -> bool:
        """Requires exact results or one of `errors`, and returns whether there was no error."""
        entries = sorted((state.split()[-1], key, state) for key, state in self.states.items())
        # The order of the whole index may hide a stale value, so each value is also queried.
        for prefix in ("", *sorted({value for value, _, _ in entries})):
            answer = request(node, f"find {prefix}".strip())
            if answer in errors:
                return False
            expected = [[key, state] for value, key, state in entries if value.startswith(prefix)]
            require_equal(answer, json.dumps(expected))
        return True

    def wait_for_index(self, node: Node) -> None:
        """Waits for a complete index. Unlike `eventually`, fails on the first wrong result."""
        deadline = time.monotonic() + TIMEOUT
        while not self.check_index(node, "building"):
            if time.monotonic() > deadline:
                raise CheckError(f"the index is not complete: {request(node, 'find')}")
            time.sleep(POLL_INTERVAL)
