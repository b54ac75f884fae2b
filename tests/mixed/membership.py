"""Tests remoting and membership, which are all that the oldest release has."""

import json
from contextlib import ExitStack

from processes import Node, Version, eventually, start, stop
from storage import request, require_equal, shut_down


class MembershipScenario:
    """A deploy and a rollback of three members, each of which restarts at its address."""

    def __init__(self, old: Version, new: Version, cleanup: ExitStack) -> None:
        self.old = old
        self.new = new
        self.cleanup = cleanup
        first = start(old, cleanup, "--member")
        self.members = [first, *(start(old, cleanup, "--member", first.address) for _ in range(2))]

    def run(self) -> None:
        wait_for_cluster(self.members)
        for version in (self.new, self.old):
            print(f"membership: rolling restart to the {version.name} version", flush=True)
            self.replace(0, version, has_crashed=False)
            # The survivors of this crash have different versions.
            self.replace(1, version, has_crashed=True)
            self.replace(2, version, has_crashed=False)

    def replace(self, place: int, version: Version, *, has_crashed: bool) -> None:
        """Stops a member, waits for its removal, and starts `version` at the same address."""
        member = self.members.pop(place)
        if has_crashed:
            stop(member.process)
        else:
            shut_down(member)
        wait_for_cluster(self.members)
        seed = self.members[0].address
        successor = start(version, self.cleanup, "--member", seed, endpoint=member.endpoint)
        self.members.insert(place, successor)
        wait_for_cluster(self.members)


def wait_for_cluster(members: list[Node]) -> None:
    """Waits until each member sees exactly these members as up, and gets a reply from each."""
    expected = sorted([member.address, "Up"] for member in members)

    def check() -> None:
        for member in members:
            require_equal(sorted(json.loads(request(member, "members"))), expected)
        for member in members:
            for peer in members:
                require_equal(request(member, f"double {peer.address} 21"), "42")

    eventually(check)
