"""Tests a singleton in a cluster with a lease backend, through a rollout and a rollback."""

import json
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack
from itertools import pairwise
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Literal

from processes import CheckError, Node, Version, eventually, reserve_endpoint, start, stop
from storage import request, require_equal, shut_down

# The value of `failover.exclusive` on the old nodes of a cluster with seeds, or a database URL.
Backend = Literal["false", "true", "url"]

# In seconds. Longer than a node needs to form a cluster if the lease is free.
FORMATION_TIME = 10.0


class SingletonScenario:
    """Three hosts, of which the oldest runs the singleton and is always replaced next.

    `url` names the PostgreSQL database or the Kubernetes control plane that stores the leases.
    Each check continues with the cluster that the previous check left.
    """

    def __init__(
        self, backend: Backend, old: Version, new: Version, url: str, cleanup: ExitStack
    ) -> None:
        self.backend = backend
        self.name = f"singleton ({url.partition(':')[0]}, {backend})"
        self.old = old
        self.new = new
        self.cleanup = cleanup
        self.log = Path(cleanup.enter_context(TemporaryDirectory()), "runs")
        self.log.touch()
        self.seeds = [reserve_endpoint(cleanup) for _ in range(3)]
        self.arguments = ["--singleton", backend, url, str(self.log)]
        # The version of each running host, from the oldest host to the youngest.
        self.hosts: dict[Node, Version] = {}
        for seed in self.seeds:
            self.start_host(old, seed)

    def run(self) -> None:
        """Runs all checks."""
        for check in (
            self.rollout_keeps_the_cluster,
            self.rollback_keeps_the_cluster,
            self.new_host_takes_over_after_crashes,
            self.old_host_takes_over_after_crashes,
            self.separate_cluster_waits_for_the_lease,
            self.runs_never_overlap,
        ):
            print(f"{self.name}: {check.__name__}", flush=True)
            check()

    def rollout_keeps_the_cluster(self) -> None:
        self.replace_all(self.new, crashes=False)

    def rollback_keeps_the_cluster(self) -> None:
        self.replace_all(self.old, crashes=False)

    def new_host_takes_over_after_crashes(self) -> None:
        self.replace_all(self.new, crashes=True)

    def old_host_takes_over_after_crashes(self) -> None:
        self.replace_all(self.old, crashes=True)

    def separate_cluster_waits_for_the_lease(self) -> None:
        # With a database URL, every node finds the existing cluster.
        if self.backend != "url":
            self.replace_cluster(self.new)
            self.replace_cluster(self.old)

    def runs_never_overlap(self) -> None:
        for host in self.hosts:
            shut_down(host)
        for earlier, later in pairwise(self.writes()):
            if earlier != later and earlier[0] >= later[0]:
                raise CheckError(f"the run {later} has written after the run {earlier}")

    def replace_all(self, version: Version, *, crashes: bool) -> None:
        for host in list(self.hosts):
            if crashes:
                stop(host.process)
            else:
                shut_down(host)
            del self.hosts[host]
            self.require_service()
            self.start_host(version, host.endpoint)

    def replace_cluster(self, version: Version) -> None:
        """Starts a host that is its own seed, and that must wait until the other hosts stop."""
        seed = reserve_endpoint(self.cleanup)
        with ThreadPoolExecutor() as pool:
            joined = pool.submit(start, version, self.cleanup, *self.arguments, seed, endpoint=seed)
            if wait([joined], FORMATION_TIME).done:
                raise CheckError(f"{joined.result().address} has formed a second cluster")
            for host in self.hosts:
                shut_down(host)
            self.hosts = {joined.result(): version}
        self.require_service()

    def start_host(self, version: Version, endpoint: str) -> None:
        host = start(version, self.cleanup, *self.arguments, *self.seeds, endpoint=endpoint)
        self.hosts[host] = version
        self.require_service()

    def require_service(self) -> None:
        """The address of a host includes its UID, so a host that has had to rejoin fails."""
        addresses = sorted(host.address for host in self.hosts)
        oldest = next(iter(self.hosts.values()))
        count = len(self.writes())

        def check() -> None:
            for host in self.hosts:
                require_equal(sorted(json.loads(request(host, "members"))), addresses)
                require_equal(request(host, "roster"), "true")
            require_equal([name for _, name in self.writes()[count:][-1:]], [oldest.name])

        eventually(check)

    def writes(self) -> list[tuple[int, str]]:
        """Returns the run number and the version of each complete line."""
        lines = (line.split() for line in self.log.read_text().split("\n")[:-1])
        return [(int(number), name) for number, name in lines]
