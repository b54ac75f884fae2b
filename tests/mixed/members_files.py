"""Tests a rollout and a rollback of a cluster that has seeds, but no lease backend."""

from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory

from processes import CheckError, Node, Version, eventually, reserve_endpoint, start, stop
from storage import request, require_equal, shut_down


class MembersFilesScenario:
    """Three hosts of a singleton, which start as old nodes without members files.

    Each check continues with the cluster that the previous check left.
    """

    def __init__(self, old: Version, new: Version, cleanup: ExitStack) -> None:
        self.old = old
        self.new = new
        self.cleanup = cleanup
        self.folder = Path(cleanup.enter_context(TemporaryDirectory()))
        self.log = self.folder / "steps"
        self.endpoints = [reserve_endpoint(cleanup) for _ in range(3)]
        self.hosts = [self.start(old, index, has_file=False) for index in range(3)]
        self.wait_for_work(self.hosts)

    def run(self) -> None:
        """Runs all checks."""
        for check in (
            self.old_nodes_get_members_files,
            self.rollout_keeps_a_single_instance,
            self.rollback_keeps_a_single_instance,
            self.files_restore_the_cluster_without_its_first_seed,
        ):
            print(f"members files: {check.__name__}", flush=True)
            check()

    def old_nodes_get_members_files(self) -> None:
        self.restart_each(self.old)

    def rollout_keeps_a_single_instance(self) -> None:
        self.restart_each(self.new)

    def rollback_keeps_a_single_instance(self) -> None:
        self.restart_each(self.old)

    def files_restore_the_cluster_without_its_first_seed(self) -> None:
        for host in self.hosts:
            stop(host.process)
        self.wait_for_work([self.start(self.new, 1), self.start(self.old, 2)])

    def start(self, version: Version, index: int, *, has_file: bool = True) -> Node:
        file = str(self.folder / f"members-{index}") if has_file else ""
        arguments = ("--members-file", str(self.log), file, *self.endpoints[:2])
        return start(version, self.cleanup, *arguments, endpoint=self.endpoints[index])

    def restart_each(self, version: Version) -> None:
        for index, host in enumerate(self.hosts):
            shut_down(host)
            self.hosts[index] = self.start(version, index)
            self.wait_for_work(self.hosts)

    def wait_for_work(self, hosts: list[Node]) -> None:
        """Waits until the hosts are up and the singleton works, and checks all steps so far."""
        expected = [str(len(hosts))] * len(hosts)
        eventually(lambda: require_equal([request(host, "up") for host in hosts], expected))
        count = len(self.steps())
        eventually(lambda: self.require_more_steps(count))
        steps = self.steps()
        if steps != sorted(steps):
            raise CheckError("a run of the singleton has continued beside a later run")

    def require_more_steps(self, count: int) -> None:
        if len(self.steps()) == count:
            raise CheckError("the singleton does not run")

    def steps(self) -> list[int]:
        """Returns the number of the run that took each step."""
        return [int(line) for line in self.log.read_text().split("\n")[:-1]]
