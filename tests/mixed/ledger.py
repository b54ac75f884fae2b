"""Tests many features together, through a deploy, a rollback and a second deploy.

The application is in `node/ledger`. It publishes its changes, limits its tasks and sheds load, and
its new release adds a protocol and a field.
"""

import json
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import Any

from ledger_checks import (
    Account,
    Call,
    Feed,
    Row,
    check_deposits,
    check_feed,
    check_limits,
    check_outcomes,
    check_state,
)
from processes import CheckError, Node, Version, eventually, start
from storage import request, require_equal, shut_down

SHARDS = 16
# The accounts, and the keys of their limits, fall into more than half of the shards, so that each
# of two hosts has some.
KEYS = [f"key{number}" for number in range(16)]
# The account that gets the bursts.
HOT_KEY = "hot"
# The account whose tasks fill its limit from the first check until after the last replacement.
BACKLOG_KEY = "backlog"
ALL_KEYS = [*KEYS, HOT_KEY, BACKLOG_KEY]
# The number of attempts that each limit admits at once.
CONCURRENCY = 2
# Two further accounts, which share a limit. Only the check of the erasure looks at them.
TENANT = ERASED_KEY, NEIGHBOR_KEY = "tenant+erased", "tenant+neighbor"
# A task waits until its gate, or a later gate, is opened on its host. Old hosts open `OLD_GATE` at
# their start, and new hosts never do.
NO_GATE, FIRST_GATE, OLD_GATE, ERASURE_GATE, BACKLOG_GATE = range(5)


class LedgerScenario:
    """Two hosts on a database URL, which are replaced in turn, and a client of each version.

    Both clients deposit all the time, and overload one account during most replacements. Each check
    continues with the cluster that the previous check left.
    """

    def __init__(self, old: Version, new: Version, url: str, cleanup: ExitStack) -> None:
        self.old = old
        self.new = new
        self.url = url
        self.cleanup = cleanup
        # The version of each running host, from the oldest host to the youngest.
        self.hosts: dict[Node, Version] = {}
        self.feeds: dict[Node, Feed] = {}
        # The deposits whose tasks wait at each gate.
        self.held: dict[int, list[Call]] = {}
        for _ in range(2):
            self.start_host(old)
        self.old_client = start(old, cleanup, "--ledger-client", url, "1")
        self.new_client = start(new, cleanup, "--ledger-client", url, "2")
        self.clients = [self.old_client, self.new_client]
        self.calls: dict[Node, list[Call]] = {client: [] for client in self.clients}

    def run(self) -> None:
        """Runs all checks."""
        for check in (
            self.old_hosts_serve_both_clients,
            self.hosts_of_both_versions_serve_both_clients,
            self.new_hosts_shed_load,
            self.limited_tasks_finish_after_their_senders_roll_back,
            self.old_hosts_finish_pending_limited_tasks,
            self.erasure_by_old_host_spares_other_tasks_of_the_limit,
            self.second_deploy_keeps_serving,
            self.backlog_finishes,
            self.store_agrees_with_callers_and_subscribers,
        ):
            print(f"ledger: {check.__name__}", flush=True)
            check()

    def old_hosts_serve_both_clients(self) -> None:
        for client in self.clients:
            query(client, "follow")
            self.feeds[client] = Feed(f"the client {client.address}")
            query(client, f"steady {' '.join(KEYS)}")
            backlog = self.deposit(client, BACKLOG_GATE, [BACKLOG_KEY] * (CONCURRENCY + 1))
            self.held.setdefault(BACKLOG_GATE, []).extend(backlog)
        self.require_limits()
        self.require_service()

    def hosts_of_both_versions_serve_both_clients(self) -> None:
        with self.burst():
            self.replace_oldest_host(self.new)
        self.require_service()

    def new_hosts_shed_load(self) -> None:
        with self.burst():
            self.replace_oldest_host(self.new)
            for client in self.clients:
                eventually(partial(self.require_result, client, "shed", since=0))
        self.require_service()

    def limited_tasks_finish_after_their_senders_roll_back(self) -> None:
        # Each account's limit admits two tasks, and the further tasks wait in the store.
        for gate in (FIRST_GATE, OLD_GATE, OLD_GATE):
            self.held.setdefault(gate, []).extend(self.deposit(self.new_client, gate))
        calls = query(self.new_client, f"deposit {ERASURE_GATE} {' '.join(TENANT)}")
        self.held[ERASURE_GATE] = [Call(**call) for call in calls if call["key"] == NEIGHBOR_KEY]
        check_limits(self.find_rows("Deposited", self.held[ERASURE_GATE]))

        self.replace_oldest_host(self.old)
        new_host, old_host = self.hosts
        # The new host keeps its tasks, so that their senders are certain to be on the other host.
        query(new_host, "stop-accounts")
        eventually(lambda: require_equal(query(old_host, "shards"), SHARDS))
        query(new_host, f"open {FIRST_GATE}")
        routes = {(row.detail["worker"], row.host) for row in self.wait_for_outcomes(FIRST_GATE)}
        if ("new", "old") not in routes:
            raise CheckError(f"no outcome went from a new worker to an old sender: {routes}")

    def old_hosts_finish_pending_limited_tasks(self) -> None:
        _, old_host = self.hosts
        if not any(query(old_host, f"pending {key}") >= 2 for key in KEYS):
            raise CheckError("no limited tasks are pending at the rollback")
        with self.burst():
            self.replace_oldest_host(self.old)
        workers = {row.detail["worker"] for row in self.wait_for_outcomes(OLD_GATE)}
        require_equal(workers, {"old"})
        self.require_service()

    def erasure_by_old_host_spares_other_tasks_of_the_limit(self) -> None:
        first_host, _ = self.hosts
        query(first_host, f"erase {ERASED_KEY}")
        for host in self.hosts:
            query(host, f"open {ERASURE_GATE}")
        eventually(lambda: require_equal(query(first_host, "pending tenant"), 0))
        self.wait_for_outcomes(ERASURE_GATE)
        require_equal(self.read(ERASED_KEY).rows, [])

    def second_deploy_keeps_serving(self) -> None:
        with self.burst():
            self.replace_oldest_host(self.new)
        self.require_service()
        with self.burst():
            self.replace_oldest_host(self.new)
        self.require_service()

    def backlog_finishes(self) -> None:
        for host in self.hosts:
            query(host, f"open {BACKLOG_GATE}")
        self.wait_for_outcomes(BACKLOG_GATE)

    def store_agrees_with_callers_and_subscribers(self) -> None:
        for client in self.clients:
            query(client, "stop")
            self.collect_feed(client)
        calls = [call for client in self.clients for call in self.collect_calls(client)]
        # Afterwards, no deposit whose caller has timed out can still be running.
        for host in list(self.hosts):
            self.stop_host(host)
        host = self.start_host(self.new)
        eventually(partial(self.require_settled, host))

        rows = [row for account in self.read_accounts().values() for row in account.rows]
        check_deposits(rows, calls)
        check_outcomes(rows)
        for feed in self.feeds.values():
            check_feed(feed, rows)
        results = Counter(call.result for call in calls)
        print(f"    {len(rows)} rows, and these results of calls: {dict(results)}")
        self.stop_host(host)

    def require_service(self) -> None:
        """Checks the cluster between two replacements."""
        eventually(self.require_balance)
        eventually(self.require_members)
        eventually(self.require_deposits_at_each_version)
        eventually(self.require_changes_in_each_feed)
        counts = {client: len(self.collect_calls(client)) for client in self.clients}
        self.read_accounts()
        # Only the steady load makes calls now.
        for client, count in counts.items():
            eventually(partial(self.require_result, client, "acknowledged", since=count))

    def require_balance(self) -> None:
        require_equal([query(host, "shards") for host in self.hosts], [SHARDS // 2] * 2)

    def require_members(self) -> None:
        """The address of a host includes its UID, so a host that has had to rejoin fails."""
        for host in self.hosts:
            require_equal(query(host, "members"), {peer.address: "Up" for peer in self.hosts})

    def require_deposits_at_each_version(self) -> None:
        versions = {version.name for version in self.hosts.values()}
        calls = [call for client in self.clients for call in self.deposit(client)]
        require_equal({call.host for call in calls}, versions)

    def require_limits(self) -> None:
        """Waits until the backlog runs exactly as many attempts as its limit admits."""

        def check() -> None:
            running = [query(host, f"attempts {BACKLOG_KEY}")["running"] for host in self.hosts]
            require_equal(sorted(running), [0, CONCURRENCY])

        eventually(check)

    def require_changes_in_each_feed(self) -> None:
        """Fails for a gap, so that the caller repeats the deposits until no change is lost."""
        readers = [*self.hosts, *self.clients]
        starts = [len(self.collect_feed(reader).items) for reader in readers]
        amounts = {call.amount for call in self.deposit(self.old_client)}

        def missing(reader: Node, start: int) -> set[int]:
            items = self.collect_feed(reader).items[start:]
            return amounts - {row.amount for row in items if row and row.event == "Deposited"}

        def require_change_or_gap(reader: Node, start: int) -> None:
            feed = self.feeds[reader]
            if (lost := missing(reader, start)) and None not in feed.items[start:]:
                raise CheckError(f"{feed.name} got neither the deposits {lost} nor a gap")

        for reader, first in zip(readers, starts, strict=True):
            eventually(partial(require_change_or_gap, reader, first))
            require_equal(missing(reader, first), set())

    def require_result(self, client: Node, result: str, *, since: int) -> None:
        results = Counter(call.result for call in self.collect_calls(client)[since:])
        if result not in results:
            raise CheckError(f"no call of {client.address} is `{result}`: {dict(results)}")

    def require_settled(self, host: Node) -> None:
        for key in ALL_KEYS:
            state = self.read(key).state
            if state["settled"] != state["deposited"] or query(host, f"pending {key}"):
                check_outcomes(self.read(key).rows)
                raise CheckError(f"{key} has the state {state}, or has pending messages")

    @contextmanager
    def burst(self) -> Iterator[None]:
        for client in self.clients:
            query(client, f"burst {HOT_KEY}")
        yield
        for client in self.clients:
            query(client, "stop")

    def replace_oldest_host(self, version: Version) -> None:
        self.start_host(version)
        self.stop_host(next(iter(self.hosts)))
        eventually(self.require_balance)
        self.require_limits()

    def start_host(self, version: Version) -> Node:
        """Returns once the host is up, and follows the changes."""
        host = start(version, self.cleanup, "--ledger-host", self.url)
        self.hosts[host] = version
        if version == self.old:
            query(host, f"open {OLD_GATE}")
        self.feeds[host] = Feed(f"the {version.name} host {host.address}")
        return host

    def stop_host(self, host: Node) -> None:
        require_equal(query(host, "unknown"), {"frames": 0, "messages": 0})
        if (peak := query(host, f"attempts {BACKLOG_KEY}")["peak"]) > CONCURRENCY:
            raise CheckError(f"{host.address} has run {peak} attempts of one limit at once")
        self.collect_feed(host)
        shut_down(host)
        del self.hosts[host]

    def deposit(self, client: Node, gate: int = NO_GATE, keys: list[str] = KEYS) -> list[Call]:
        """Deposits in each account with `ask_once`, which must succeed."""
        calls = [Call(**call) for call in query(client, f"deposit {gate} {' '.join(keys)}")]
        self.calls[client] += calls
        require_equal([call for call in calls if call.result != "acknowledged"], [])
        return calls

    def wait_for_outcomes(self, gate: int) -> list[Row]:
        rows: list[Row] = []
        eventually(lambda: rows.extend(self.find_rows("Settled", self.held[gate])))
        return rows

    def find_rows(self, event: str, calls: list[Call]) -> list[Row]:
        accounts = {key: self.read(key) for key in {call.key for call in calls}}
        return [accounts[call.key].find(event, call.amount) for call in calls]

    def read_accounts(self) -> dict[str, Account]:
        accounts = {key: self.read(key) for key in ALL_KEYS}
        for account in accounts.values():
            check_state(account)
            check_limits(account.rows)
        return accounts

    def read(self, key: str) -> Account:
        """Reads through the new client, which knows the new field even if the hosts do not."""
        account = query(self.new_client, f"read {key}")
        return Account(key, account["state"], [Row.parse(row) for row in account["rows"]])

    def collect_calls(self, client: Node) -> list[Call]:
        self.calls[client] += [Call(**call) for call in query(client, "calls")]
        return self.calls[client]

    def collect_feed(self, node: Node) -> Feed:
        feed = self.feeds[node]
        items = [Row.parse(change) if change else None for change in query(node, "feed")]
        feed.items += [row for row in items if not row or row.key not in TENANT]
        return feed


def query(node: Node, command: str) -> Any:
    return json.loads(request(node, command))
