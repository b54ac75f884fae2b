"""Tests entity hosts of two versions that share a PostgreSQL database."""

from collections import Counter
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from functools import partial

from processes import TIMEOUT, CheckError, Node, Version, eventually, read_line, start, stop

# The entities of the scenario, which are spread over the 16 shards.
KEYS = [f"key{number}" for number in range(16)]


@dataclass(frozen=True)
class Entity:
    """The version that runs an entity, and how often the entity has received each message."""

    version: str
    received: Counter[str]


class StorageScenario:
    """Entity hosts of both versions on one PostgreSQL database.

    Each check continues with the cluster that the previous check left.
    """

    def __init__(self, old: Version, new: Version, url: str, cleanup: ExitStack) -> None:
        self.start_old = partial(start, old, cleanup, "--host", url)
        # The old version creates the tables, and keeps running while the new version migrates them.
        self.old = self.start_old()
        self.ask_all(self.old, "first")
        self.start_new = partial(start, new, cleanup, "--host", url)
        self.new = self.start_new(self.old.address)
        # The entities that the old host runs after its restart, as they were on arrival.
        self.moved: dict[str, Entity] = {}

    def run(self) -> None:
        """Runs all checks."""
        for check in (
            self.both_hosts_write_after_migration,
            self.timers_move_to_restarted_old_host,
            self.both_hosts_deliver_rows,
            self.rows_are_delivered_once_their_shard_moves,
            self.either_version_takes_over_after_a_crash,
        ):
            print(f"shared database: {check.__name__}", flush=True)
            check()

    def both_hosts_write_after_migration(self) -> None:
        self.wait_for_balance()
        self.ask_all(self.old, "second")
        entities = self.ask_all(self.new, "third")
        require_equal({entity.version for entity in entities.values()}, {"old", "new"})
        require_once(entities, "first", "second", "third")

    def timers_move_to_restarted_old_host(self) -> None:
        shut_down(self.old)
        self.ask_all(self.new, "schedule")
        require_equal(request(self.new, "lost"), "0")
        eventually(lambda: require_equal(request(self.new, "roster"), "true"))

        self.old = self.start_old(self.new.address)
        self.wait_for_balance()
        entities = self.ask_all(self.new, "fourth")
        require_equal({entity.version for entity in entities.values()}, {"old", "new"})
        require_once(entities, "first", "second", "third", "fourth")
        self.moved = {key: entity for key, entity in entities.items() if entity.version == "old"}
        for host in (self.old, self.new):
            require_equal(request(host, "lost"), "0")
        eventually(lambda: require_equal(request(self.new, "roster"), "true"))
        require_equal(request(self.old, "unknown"), "0")

    def both_hosts_deliver_rows(self) -> None:
        before = self.ask_all(self.new, "get")
        sender = next(key for key in KEYS if key not in self.moved)
        for key in KEYS:
            ask(self.new, sender, f"post:{key}")
        eventually(lambda: self.require_deliveries(before, reminders=2))

    def rows_are_delivered_once_their_shard_moves(self) -> None:
        shut_down(self.old)
        eventually(lambda: self.require_deliveries(self.moved, reminders=2))
        require_once(self.ask_all(self.new, "get"), "first", "second", "third", "fourth", "posted")

    def either_version_takes_over_after_a_crash(self) -> None:
        self.old = self.start_old(self.new.address)
        for start_third in (self.start_old, self.start_new):
            third = start_third(self.new.address)
            eventually(partial(require_shards, third))
            stop(third.process)
            self.wait_for_balance()
            require_once(self.ask_all(self.old, "get"), "first", "second", "third", "fourth")
        require_equal(request(self.old, "unknown"), "0")
        shut_down(self.old)
        shut_down(self.new)

    def require_deliveries(self, before: dict[str, Entity], reminders: int) -> None:
        """Checks that each entity has since received the post, and this many reminders."""
        for key, earlier in before.items():
            received = ask(self.new, key, "get").received - earlier.received
            if received["posted"] != 1 or received["reminder"] < reminders:
                raise CheckError(f"{key} has received {received}")

    def wait_for_balance(self) -> None:
        hosts = (self.old, self.new)
        eventually(lambda: require_equal([request(host, "shards") for host in hosts], ["8", "8"]))

    def ask_all(self, host: Node, message: str) -> dict[str, Entity]:
        return {key: ask(host, key, message) for key in KEYS}


class RollbackScenario:
    """A deploy and a rollback while reminders and posts are pending."""

    def __init__(self, old: Version, new: Version, url: str, cleanup: ExitStack) -> None:
        self.starts = [partial(start, version, cleanup, "--host", url) for version in (old, new)]
        self.posts = 0

    def run(self) -> None:
        """Replaces the only host twice, and uses posts and journals while both versions run."""
        print("shared database: stored messages through a deploy and a rollback", flush=True)
        host = self.starts[0]()
        for key in KEYS:
            ask(host, key, "schedule")
        for start_next in reversed(self.starts):
            successor = start_next(host.address)
            eventually(partial(require_shards, successor))
            self.post_and_check(successor)
            require_equal([request(node, "unknown") for node in (host, successor)], ["0", "0"])
            # Only the new version is built with compression.
            require_equal(request(successor, f"sync {host.address}"), "1")
            require_equal(request(successor, f"follow {host.address}"), "true")
            shut_down(host)
            host = successor
            self.post_and_check(host)
        shut_down(host)

    def post_and_check(self, host: Node) -> None:
        """Makes each entity post to the next and to itself, and waits for posts and reminders."""
        reminders = {key: ask(host, key, "get").received["reminder"] for key in KEYS}
        for key, following in zip(KEYS, KEYS[1:] + KEYS[:1], strict=True):
            ask(host, key, f"post:{following}")
            ask(host, key, f"post:{key}")
        self.posts += 2

        def check() -> None:
            for key in KEYS:
                received = ask(host, key, "get").received
                if received["posted"] != self.posts or received["reminder"] <= reminders[key]:
                    raise CheckError(f"{key} has received {received}")

        eventually(check)


class CollectionsScenario:
    """A deploy, a rollback and a second deploy, in which each version changes the rows."""

    def __init__(self, old: Version, new: Version, url: str, cleanup: ExitStack) -> None:
        self.old = old
        self.new = new
        self.cleanup = cleanup
        # A client can read the rows only if the states are readable.
        self.arguments = ("--readable-host", url)

    def run(self) -> None:
        """Replaces the only host three times."""
        print("shared database: collections through a deploy, a rollback and a deploy", flush=True)
        host = start(self.old, self.cleanup, *self.arguments)
        ask(host, "kept", "first")
        host = self.replace(host, self.new)
        for key in ("kept", "forgotten"):
            ask(host, key, "put:1")
        host = self.replace(host, self.old)
        ask(host, "kept", "second")
        ask(host, "kept", "put:2")
        ask(host, "forgotten", "forget")
        ask(host, "forgotten", "again")
        client = start(self.new, self.cleanup, "--client")
        require_equal(request(client, f"rows kept {host.address}"), "2")
        host = self.replace(host, self.new)
        for key, ids in (("kept", ["1", "2", "3"]), ("forgotten", ["3"])):
            ask(host, key, "put:3")
            require_equal(list(ask(host, key, "list").received), ids)
        require_once({"kept": ask(host, "kept", "get")}, "first", "second")
        shut_down(host)

    def replace(self, host: Node, version: Version) -> Node:
        successor = start(version, self.cleanup, *self.arguments, host.address)
        eventually(partial(require_shards, successor))
        shut_down(host)
        return successor


def request(host: Node, command: str) -> str:
    """Sends a command to an entity host, and returns the answer."""
    # If the host has exited, the missing answer is reported.
    with suppress(BrokenPipeError):
        print(command, file=host.process.stdin, flush=True)
    return read_line(host.process, f"an answer to `{command}`")


def ask(host: Node, key: str, message: str) -> Entity:
    answer = request(host, f"ask {key} {message}")
    version, *received = answer.split()
    if version == "failed":
        raise CheckError(f"the message `{message}` to {key} {answer}")
    return Entity(version, Counter(received))


def shut_down(host: Node) -> None:
    """Stops an entity host, which must hand off all of its shards."""
    host.process.communicate(timeout=TIMEOUT)
    require_equal(host.process.returncode, 0)


def require_shards(host: Node) -> None:
    if request(host, "shards") == "0":
        raise CheckError(f"{host.address} has no shards")


def require_once(entities: dict[str, Entity], *messages: str) -> None:
    for key, entity in entities.items():
        if any(entity.received[message] != 1 for message in messages):
            raise CheckError(f"expected each of {messages} once, but {key} has {entity.received}")


def require_equal(found: object, expected: object) -> None:
    if found != expected:
        raise CheckError(f"expected {expected!r}, but found {found!r}")
