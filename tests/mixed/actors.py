"""Tests protocols, watches and groups between actors of two versions."""

from contextlib import ExitStack

from processes import Node, Version, eventually, start
from storage import request, require_equal


class ActorsScenario:
    """Each version asks and watches the sessions of the other version."""

    def __init__(self, old: Version, new: Version, cleanup: ExitStack) -> None:
        print("actors: an added refusal, watches and groups", flush=True)
        self.old = start(old, cleanup, "--actors")
        self.new = start(new, cleanup, "--actors", self.old.address)

    def run(self) -> None:
        on_old = request(self.old, "start /user/shop")
        on_new = request(self.new, "start /user/shop")
        wait_for(self.old, "members", "2")
        wait_for(self.new, "members", "2")

        require_equal(request(self.new, f"buy {on_old} 3"), "Ok(3)")
        require_equal(request(self.new, f"buy {on_new} 0"), "Err(SoldOut)")
        require_equal(request(self.old, f"buy {on_old} 3"), "3")
        # The release expects the type that it has declared, and misreads neither outcome.
        require_equal(request(self.old, f"buy {on_new} 3"), "failed")
        require_equal(request(self.old, f"buy {on_new} 0"), "failed")

        check_watches(watcher=self.new, owner=self.old)
        check_watches(watcher=self.old, owner=self.new)


def check_watches(*, watcher: Node, owner: Node) -> None:
    """Watches two successive actors at one path, each of them twice, and expects two notices."""
    ended: list[str] = []
    for _ in range(2):
        path = request(owner, "start /user/session")
        for _ in range(2):
            require_equal(request(watcher, f"watch {path}"), f"[{','.join(ended)}]")
        request(owner, "stop /user/session")
        ended.append("/user/session")
        wait_for(watcher, "ended", f"[{','.join(ended)}]")


def wait_for(node: Node, command: str, expected: str) -> None:
    eventually(lambda: require_equal(request(node, command), expected))
