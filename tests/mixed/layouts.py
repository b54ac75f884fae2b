"""Tests hosts of two versions whose bincode types have different layouts."""

from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial

from processes import CheckError, Node, Version, eventually, start
from storage import KEYS, request, require_equal, require_shards, shut_down


@dataclass(frozen=True)
class Game:
    """An owner's view of a game. Only the old version counts its moves in `streak`."""

    streak: str
    moves: str
    reminders: int


class LayoutsScenario:
    """A deploy and a rollback. The new version lacks a nested field, and has moved two fields."""

    def __init__(self, old: Version, new: Version, url: str, cleanup: ExitStack) -> None:
        self.start_old = partial(start, old, cleanup, "--evolving", url)
        self.start_new = partial(start, new, cleanup, "--evolving", url)

    def run(self) -> None:
        """Moves in each game under either version, and through either version as the gateway."""
        print("shared database: layouts through a deploy and a rollback", flush=True)
        old = self.start_old()
        require_all(old, "1 2", streak="1", moves="12")
        require_hours(old, add=1, total=1)

        new = self.start_new(old.address)
        eventually(partial(require_shards, new))
        for gateway in (old, new):
            for key in KEYS:
                require_equal(play(gateway, key, "0 0").moves, "12")
        require_hours(old, add=2, total=3)
        require_hours(new, add=3, total=6)
        shut_down(old)
        require_all(new, "3 4", streak="unknown", moves="12,34")
        require_hours(new, add=4, total=10)
        wait_for_reminders(new)

        old = self.start_old(new.address)
        eventually(partial(require_shards, old))
        shut_down(new)
        wait_for_reminders(old)
        require_all(old, "5 6", streak="2", moves="12,34,56")
        require_hours(old, add=5, total=15)
        shut_down(old)


def play(host: Node, key: str, move: str) -> Game:
    answer = request(host, f"move {key} {move}")
    if answer.startswith("failed"):
        raise CheckError(f"the move {move} in {key} {answer}")
    streak, moves, reminders = answer.split()
    return Game(streak, moves, int(reminders))


def require_all(host: Node, move: str, *, streak: str, moves: str) -> None:
    for key in KEYS:
        game = play(host, key, move)
        require_equal((game.streak, game.moves), (streak, moves))


def require_hours(host: Node, *, add: int, total: int) -> None:
    """Uses an unchanged type, of which the new version traces more than the old version."""
    for key in KEYS:
        require_equal(request(host, f"work {key} {add}"), str(total))


def wait_for_reminders(host: Node) -> None:
    """Waits until each game has read its reminder. A misread reminder would count as a move."""
    before = {key: play(host, key, "0 0").reminders for key in KEYS}

    def check() -> None:
        for key in KEYS:
            if play(host, key, "0 0").reminders == before[key]:
                raise CheckError(f"{key} has not received its reminder")

    eventually(check)
