"""Compares what the ledger has stored with what its callers and subscribers were told."""

from collections import Counter
from dataclasses import dataclass, field
from typing import Any

from processes import CheckError


@dataclass(frozen=True)
class Call:
    """A deposit, and its result at the caller. An acknowledgement has a position and a host."""

    key: str
    amount: int
    result: str
    position: int | None = None
    host: str | None = None
    error: str | None = None


@dataclass(frozen=True)
class Row:
    """A row of an account, as stored or as published. `host` is the release that wrote the row."""

    key: str
    position: int
    amount: int
    host: str
    # `Deposited`, `Settled` or `GaveUp`.
    event: str
    detail: dict[str, Any]

    @staticmethod
    def parse(row: dict[str, Any]) -> "Row":
        entry = row["entry"]
        [(event, detail)] = entry["event"].items()
        return Row(row["key"], row["position"], entry["amount"], entry["host"], event, detail)


@dataclass(frozen=True)
class Account:
    """A state and its rows. The rows were read afterwards, and may include later commits."""

    key: str
    state: dict[str, int]
    rows: list[Row]

    def find(self, event: str, amount: int) -> Row:
        for row in self.rows:
            if (row.event, row.amount) == (event, amount):
                return row
        raise CheckError(f"{self.key} has no row `{event}` for the deposit {amount}")


@dataclass
class Feed:
    """All that one subscriber has received. `None` is a gap."""

    name: str
    items: list[Row | None] = field(default_factory=list)


def check_state(account: Account) -> None:
    """Requires a state that sums up its rows, including the field that only one release knows."""
    length = account.state["length"]
    rows = account.rows[:length]
    if [row.position for row in rows] != list(range(length)):
        raise CheckError(f"{account.key} has the length {length}, but the rows {account.rows}")
    expected = {
        "length": length,
        "new_rows": sum(row.host == "new" for row in rows),
        "deposited": sum(row.amount for row in rows if row.event == "Deposited"),
        "settled": sum(row.amount for row in rows if row.event != "Deposited"),
    }
    if account.state != expected:
        raise CheckError(f"{account.key} has the state {account.state}, but its rows {expected}")


def check_deposits(rows: list[Row], calls: list[Call]) -> None:
    """Requires each acknowledged deposit once, each unknown one at most once, and no other."""
    by_amount = {call.amount: call for call in calls}
    stored: dict[int, Row] = {}
    for row in rows:
        if row.event != "Deposited":
            continue
        call = by_amount.get(row.amount)
        if not call or call.key != row.key or call.result not in ("acknowledged", "unknown"):
            raise CheckError(f"{row} is stored, but its call is {call}")
        if stored.setdefault(row.amount, row) != row:
            raise CheckError(f"{row} repeats {stored[row.amount]}")
    for call in calls:
        found = stored.get(call.amount)
        is_stored = found and (found.position, found.host) == (call.position, call.host)
        if call.result == "acknowledged" and not is_stored:
            raise CheckError(f"{call} was acknowledged, but its row is {found}")


def check_limits(rows: list[Row]) -> None:
    """Requires that each task was started with its limit."""
    for row in rows:
        if row.event == "Deposited" and "/limit/" not in row.detail["task"]:
            raise CheckError(f"the task of {row} has no limit")


def check_outcomes(rows: list[Row]) -> None:
    """Requires exactly one outcome for each stored deposit, which is the output of its own task."""
    deposits = Counter((row.key, row.amount) for row in rows if row.event == "Deposited")
    outcomes = Counter((row.key, row.amount) for row in rows if row.event != "Deposited")
    if outcomes != deposits:
        lost, surplus = list(deposits - outcomes), list(outcomes - deposits)
        raise CheckError(f"lost outcomes: {lost}; repeated or never started: {surplus}")
    for row in rows:
        if row.event != "Deposited" and row.detail.get("amount") != row.amount:
            raise CheckError(f"{row} lacks the output of its task")


def check_feed(feed: Feed, rows: list[Row]) -> None:
    """Requires only committed changes, each at most once, and a gap for each missed change."""
    published = {(row.key, row.position): row for row in rows}
    received: set[tuple[str, int]] = set()
    # The positions that have arrived since the last gap.
    unbroken: dict[str, list[int]] = {}
    for change in feed.items:
        if change is None:
            unbroken.clear()
            continue
        place = (change.key, change.position)
        if published.get(place) != change:
            raise CheckError(f"{feed.name} received {change}, but {published.get(place)} is stored")
        if place in received:
            raise CheckError(f"{feed.name} received {change} twice")
        received.add(place)
        unbroken.setdefault(change.key, []).append(change.position)
    # A gap may follow later messages, so only the holes after the last gap are certain losses.
    for key, positions in unbroken.items():
        for position in range(min(positions), max(positions)):
            if (key, position) in published and (key, position) not in received:
                raise CheckError(f"{feed.name} missed {published[key, position]} without a gap")
