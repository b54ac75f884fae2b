"""Tests that a deploy and a rollback under load neither lose nor repeat a write."""

import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from threading import Event

from processes import TIMEOUT, CheckError, Node, Version, eventually, start, stop
from storage import request, require_equal, shut_down

SHARDS = 16
# Enough entities for each host to own some. The count is coprime to the three kinds of writes, so
# that each entity gets each kind.
KEYS = [f"key{number}" for number in range(64)]
# In seconds. Limits the load, and thereby the size of the states.
WRITE_INTERVAL = 0.02


@dataclass
class Write:
    """A message that appends its label to the state of an entity."""

    key: str
    label: str
    # An idempotent write uses `ask_once`, and is retried. Any other write is a single plain ask.
    is_idempotent: bool
    # The entity to which the same turn posts a second label.
    post_to: str | None
    # The version of the owner and the labels in the state, if the write was acknowledged.
    reply: list[str] | None = None

    def send(self, client: Node) -> list[str] | None:
        """Returns the reply, or `None` if the call has failed."""
        message = f"relay:{self.post_to}:{self.label}" if self.post_to else self.label
        suffix = f" {self.label}" if self.is_idempotent else ""
        deadline = time.monotonic() + TIMEOUT
        while True:
            answer = request(client, f"write {self.key} {message}{suffix}")
            if not answer.startswith("failed"):
                return answer.split()
            if not self.is_idempotent:
                return None
            if time.monotonic() > deadline:
                raise CheckError(f"the write {self.label} to {self.key} {answer}")
            time.sleep(WRITE_INTERVAL)


class Writer:
    """Writes to each entity in turn through one client, and records the results."""

    def __init__(self, name: str, client: Node) -> None:
        self.name = name
        self.client = client
        self.writes: list[Write] = []

    def run(self, stopping: Event) -> None:
        while not stopping.wait(WRITE_INTERVAL):
            number = len(self.writes)
            write = Write(
                key=KEYS[number % len(KEYS)],
                label=f"{self.name}-{number}",
                is_idempotent=number % 3 != 0,
                post_to=KEYS[(number + 1) % len(KEYS)] if number % 3 == 1 else None,
            )
            write.reply = write.send(self.client)
            self.writes.append(write)
            # The receipt of a much earlier write often comes from an owner of the other version.
            earlier = self.writes[number // 2]
            if number % 4 == 0 and earlier.is_idempotent:
                require_equal(earlier.send(self.client), earlier.reply)


class LoadScenario:
    """A deploy and a rollback of three hosts, while clients of both versions write.

    Each host restarts at its address. In each mixed cluster, the oldest host also crashes once.
    """

    def __init__(self, old: Version, new: Version, url: str, cleanup: ExitStack) -> None:
        self.old = old
        self.new = new
        self.url = url
        self.cleanup = cleanup
        first = self.start_host(old)
        self.hosts = [first, *(self.start_host(old, first.address) for _ in range(2))]
        self.versions = [old for _ in self.hosts]
        eventually(self.require_shards_on_each_host)

        # The cleanup stops the clients before it waits for the threads, which may be in a call.
        threads = cleanup.enter_context(ThreadPoolExecutor())
        seeds = [host.address for host in self.hosts]
        self.writers = [
            Writer(f"{version.name}{number}", start(version, cleanup, "--client", *seeds))
            for version in (old, new)
            for number in range(2)
        ]
        self.stopping = Event()
        cleanup.callback(self.stopping.set)
        self.runs = [threads.submit(writer.run, self.stopping) for writer in self.writers]

    def run(self) -> None:
        self.wait_for_writes()
        for name, version in (("deploy", self.new), ("rollback", self.old)):
            print(f"load: {name}", flush=True)
            self.replace(0, version)
            stop(self.hosts[1].process)
            self.restart(1, self.versions[1])
            self.replace(1, version)
            self.replace(2, version)
        self.stopping.set()
        for run in self.runs:
            run.result()
        self.check_stored_states()

    def replace(self, place: int, version: Version) -> None:
        shut_down(self.hosts[place])
        self.restart(place, version)

    def restart(self, place: int, version: Version) -> None:
        """Starts `version` at the address of a stopped host, and waits until the cluster serves."""
        seed = self.hosts[place - 1].address
        self.hosts[place] = self.start_host(version, seed, endpoint=self.hosts[place].endpoint)
        self.versions[place] = version
        eventually(self.require_shards_on_each_host)
        self.wait_for_writes()

    def wait_for_writes(self) -> None:
        """Waits until each writer has new acknowledgements from each entity and running version."""
        counts = [len(writer.writes) for writer in self.writers]
        running = {version.name for version in self.versions}

        def has_progressed(writer: Writer, count: int) -> bool:
            # The write that was in flight may have a reply from a host that has stopped.
            replies = {write.key: write.reply for write in writer.writes[count + 1 :]}
            owners = {reply[0] for reply in replies.values() if reply}
            return all(replies.get(key) for key in KEYS) and owners == running

        deadline = time.monotonic() + TIMEOUT
        while not all(map(has_progressed, self.writers, counts)):
            for run in self.runs:
                if run.done():
                    # Raises the writer's failure.
                    run.result()
            if time.monotonic() > deadline:
                raise CheckError(f"the writers lack replies from some entity or from {running}")
            time.sleep(WRITE_INTERVAL)

    def check_stored_states(self) -> None:
        """Checks the states at a host that can know them only from the database."""
        print("load: each acknowledged write is stored once", flush=True)
        for host in self.hosts:
            shut_down(host)
        host = self.start_host(self.old)
        writes = [write for writer in self.writers for write in writer.writes]
        # Afterwards, no pending post can repeat a write that the check has counted.
        for key in KEYS:
            eventually(partial(require_no_pending_messages, host, key))
        check_states({key: read_state(host, key) for key in KEYS}, writes)
        failed = sum(write.reply is None for write in writes)
        print(f"    {len(writes) - failed} writes were acknowledged, and {failed} failed")
        shut_down(host)

    def require_shards_on_each_host(self) -> None:
        counts = [int(request(host, "shards")) for host in self.hosts]
        if sum(counts) != SHARDS or 0 in counts:
            raise CheckError(f"the hosts own {counts} shards")

    def start_host(self, version: Version, *seeds: str, endpoint: str = "") -> Node:
        return start(version, self.cleanup, "--host", self.url, *seeds, endpoint=endpoint)


def check_states(states: dict[str, list[str]], writes: list[Write]) -> None:
    """Requires each acknowledged write once, each failed write at most once, and nothing else."""
    expected: Counter[tuple[str, str]] = Counter()
    for write in writes:
        state = states[write.key]
        if write.reply is not None:
            seen = write.reply[1:]
            if seen[-1:] != [write.label] or state[: len(seen)] != seen:
                raise CheckError(f"{write} was acknowledged, but the stored state is {state}")
        if write.label in state:
            expected[write.key, write.label] = 1
            if write.post_to:
                expected[write.post_to, f"{write.label}-posted"] = 1
    stored = Counter((key, label) for key, state in states.items() for label in state)
    if stored != expected:
        lost, surplus = list(expected - stored), list(stored - expected)
        raise CheckError(f"lost: {lost}; repeated or never written: {surplus}")


def read_state(host: Node, key: str) -> list[str]:
    version, *labels = request(host, f"ask {key} get").split()
    if version == "failed":
        raise CheckError(f"reading {key} failed: {' '.join(labels)}")
    return labels


def require_no_pending_messages(host: Node, key: str) -> None:
    require_equal(request(host, f"attempts {key}"), "[]")
