"""Tests idempotent asks and requests during an upgrade."""

import json
from collections import Counter
from contextlib import ExitStack
from functools import partial

from processes import CheckError, Node, Version, eventually, start
from storage import KEYS, ask, request, require_equal, shut_down


class RolloutScenario:
    """An old host, a new host and a new client. A second new host then replaces the old host.

    Each check continues with the cluster that the previous check left.
    """

    def __init__(self, old: Version, new: Version, url: str, cleanup: ExitStack) -> None:
        self.old = start(old, cleanup, "--host", url)
        ask(self.old, KEYS[0], "get")
        self.start_new = partial(start, new, cleanup, "--host", url)
        self.new = self.start_new(self.old.address)
        self.client = start(new, cleanup, "--client")
        wait_for_balance(self.old, self.new)
        self.old_key = key_of(self.old, self.new)
        self.new_key = key_of(self.new, self.new)

    def run(self) -> None:
        """Runs all checks."""
        for check in (
            self.either_owner_applies_once_through_either_gateway,
            self.requests_between_versions_have_one_outcome,
            self.receipts_of_old_owner_apply_after_upgrade,
        ):
            print(f"rollout: {check.__name__}", flush=True)
            check()

    def either_owner_applies_once_through_either_gateway(self) -> None:
        for host in (self.old, self.new):
            require_equal(self.ask_once(self.old_key, "once", host), {"old once"})
            require_equal(self.ask_once(self.new_key, "once", host), {"new once"})
        self.require_received(self.old_key, "once")
        self.require_received(self.new_key, "once")

    def requests_between_versions_have_one_outcome(self) -> None:
        ask(self.new, self.new_key, f"request:{self.old_key}")
        ask(self.new, self.old_key, f"request:{self.new_key}")
        eventually(self.require_requests_finished)
        require_equal(request(self.old, "unknown"), "0")

    def receipts_of_old_owner_apply_after_upgrade(self) -> None:
        shut_down(self.old)
        hosts = (self.new, self.start_new(self.new.address))
        wait_for_balance(*hosts)
        for host in hosts:
            require_equal(self.ask_once(self.old_key, "once", host), {"old once"})
            require_equal(self.ask_once(self.new_key, "once", host), {"new once"})
        self.require_requests_finished()
        for host in hosts:
            shut_down(host)

    def ask_once(self, key: str, message: str, host: Node) -> set[str]:
        """Asks from the client through `host`, and then from `host`. The message is also the ID."""
        command = f"once {key} {message}"
        return {request(self.client, f"{command} {host.address}"), request(host, command)}

    def attempts(self, key: str) -> list[int]:
        """Returns the number of failed attempts of each stored message of an entity."""
        attempts: list[int] = json.loads(request(self.new, f"attempts {key}"))
        return attempts

    def require_requests_finished(self) -> None:
        for key in (self.old_key, self.new_key):
            require_equal(self.attempts(key), [])
            self.require_received(key, "once", "requested", "replied")

    def require_received(self, key: str, *messages: str) -> None:
        require_equal(ask(self.new, key, "get").received, Counter(messages))


def wait_for_balance(*hosts: Node) -> None:
    eventually(lambda: require_equal([request(host, "shards") for host in hosts], ["8", "8"]))


def key_of(host: Node, observer: Node) -> str:
    """Returns the key of an entity that `host` owns, according to `observer`."""
    for key in KEYS:
        # After a reply, the observer knows the owner.
        ask(observer, key, "get")
        if request(observer, f"owner {key}") == host.address:
            return key
    raise CheckError(f"{host.address} owns none of the keys")
