"""Starts each system in turn, runs the workloads, and prints the results.

Use `run`, which calls this script in a private network namespace: the ports are fixed, and Restate
would otherwise contact the internet.
"""

import argparse
import json
import os
import shutil
import signal
import statistics
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple

NAMES = {
    "file": "tellwire, file",
    "postgres": "tellwire, PostgreSQL",
    "restate": "Restate, defaults",
    "tuned": "Restate, tuned",
}
ROUNDS = int(os.environ.get("ROUNDS", "3"))
ROUND_SECONDS = int(os.environ.get("ROUND_SECONDS", "2"))
TIMERS = int(os.environ.get("TIMERS", "20000"))

HTTP = "127.0.0.1:8080"
PROGRESS = "127.0.0.1:8081"
SDK = "127.0.0.1:9080"
ADMIN = "127.0.0.1:9070"

# No server inherits proxy or other settings.
ENV = {"PATH": os.environ["PATH"], "LANG": "C.UTF-8"}
RESTATE_ENV = ENV | {
    "RESTATE_DISABLE_TELEMETRY": "true",
    "DO_NOT_TRACK": "1",
    "RESTATE_LOG_FILTER": "warn",
}
TUNED_ENV = RESTATE_ENV | {
    # With few cores, fewer partitions mean larger batches.
    "RESTATE_DEFAULT_NUM_PARTITIONS": os.environ.get("PARTITIONS", "1"),
    # Like tellwire, the server keeps no history of completed calls.
    "RESTATE_DEFAULT_JOURNAL_RETENTION": "0s",
    "RESTATE_ROCKSDB_DISABLE_STATISTICS": "true",
    "RESTATE_DISABLE_PROMETHEUS": "true",
}


class Row(NamedTuple):
    """A row of the table. A row with a `ratio` label also appears in the last line."""

    figure: str
    title: str
    decimals: int = 0
    ratio: str | None = None


ROWS = [
    Row("one rate", "One caller, /s", ratio="one caller"),
    Row("one p50", "  p50, ms", decimals=2),
    Row("one p99", "  p99, ms", decimals=2),
    Row("one cpu", "  CPU per request, µs"),
    Row("many rate", "256 callers, 256 keys, /s", ratio="256 keys"),
    Row("many p99", "  p99, ms", decimals=1),
    Row("many cpu", "  CPU per request, µs"),
    Row("hot rate", "256 callers, one key, /s", ratio="hot key"),
    Row("hot cpu", "  CPU per request, µs"),
    Row("transfer rate", "Transfers until applied, /s", ratio="transfer"),
    Row("transfer cpu", "  CPU per transfer, µs"),
    Row("timers set", "Timers set on new keys, /s", ratio="timers set"),
    Row("timers rate", f"{TIMERS} timers due at once, /s", ratio="timers fired"),
    Row("timers cpu", "  CPU to set and fire one, µs"),
    Row("idle", "Memory after the start, MiB", ratio="memory"),
    Row("after", "Memory after the load, MiB"),
]


@dataclass
class Result:
    """The figures of one system, and the workloads that failed."""

    figures: dict[str, float] = field(default_factory=dict)
    failed: list[str] = field(default_factory=list)


class System:
    """The processes, data directory and log of one measured system."""

    def __init__(self, name: str, binaries: Path, server: Path) -> None:
        self.name = name
        self.binaries = binaries
        self.server = server
        self.processes: list[subprocess.Popen[bytes]] = []
        self.log = (binaries / f"{name}.log").open("w")
        self.folder = Path(tempfile.mkdtemp(prefix="tellwire-restate-"))
        # PostgreSQL runs as another user.
        self.folder.chmod(0o755)

    def start(self) -> None:
        """Starts the processes, and waits until a counter answers."""
        counter = self.binaries / "counter"
        if self.name == "file":
            self._spawn(counter, HTTP, PROGRESS, "store")
        elif self.name == "postgres":
            self._start_postgres()
            self._spawn(counter, HTTP, PROGRESS, "postgres://postgres@127.0.0.1/postgres")
        else:
            self._start_restate(TUNED_ENV if self.name == "tuned" else RESTATE_ENV)
        retry(lambda: post(f"{HTTP}/Counter/ready/add", 1))

    def load(self, workload: str, prefix: str, size: int) -> dict[str, float]:
        """Runs one round, and returns its figures with the CPU microseconds per operation."""
        before = sum(self._cpu_seconds().values())
        command = [str(self.binaries / "load"), HTTP, PROGRESS, workload, prefix, str(size)]
        output = subprocess.check_output(command, text=True)
        figures = {name: float(value) for name, value in map(str.split, output.splitlines())}
        used = sum(self._cpu_seconds().values()) - before
        return figures | {"cpu": used / figures["count"] * 1e6}

    def memory(self) -> float:
        """Returns the proportional set size in MiB, after 3 s without requests."""
        time.sleep(3)
        rollups = "".join(read_proc(pid, "smaps_rollup") for pid in self._cpu_seconds())
        lines = rollups.splitlines()
        return sum(int(line.split()[1]) for line in lines if line.startswith("Pss:")) / 1024

    def stop(self) -> None:
        """Kills the processes, and deletes the data."""
        for pid in self._cpu_seconds():
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        for process in self.processes:
            process.wait()
        self.log.close()
        shutil.rmtree(self.folder, ignore_errors=True)

    def _start_postgres(self) -> None:
        tools = Path(os.environ.get("PG_BIN") or max(Path("/usr/lib/postgresql").glob("*/bin")))
        data = self.folder / "data"
        data.mkdir()
        shutil.chown(data, "postgres")
        self._run_as_postgres(tools / "initdb", "-A", "trust", "-E", "UTF8", data)
        options = ["-k", "", "-h", "127.0.0.1", "-c", "fsync=on"]
        self._spawn(tools / "postgres", "-D", data, *options, user="postgres")
        retry(lambda: self._run_as_postgres(tools / "pg_isready", "-h", "127.0.0.1"))

    def _start_restate(self, env: dict[str, str]) -> None:
        config = subprocess.check_output(
            [self.server, "--dump-config"], env=env, cwd=self.folder, text=True
        )
        if "disable-telemetry = true" not in config:
            raise RuntimeError("Restate's telemetry is enabled")
        if "disable-wal-fsync = true" in config or "disable-wal = true" in config:
            raise RuntimeError("Restate's write-ahead log or its fsync is disabled")
        self._spawn(self.binaries / "restate-counter", SDK, PROGRESS)
        options = ["--listen-mode=tcp", "--bind-ip=127.0.0.1", "--advertised-host=127.0.0.1"]
        self._spawn(self.server, "--no-logo", *options, env=env)
        retry(lambda: post(f"{ADMIN}/deployments", {"uri": f"http://{SDK}"}))

    def _spawn(
        self, *command: str | Path, env: dict[str, str] = ENV, user: str | None = None
    ) -> None:
        process = subprocess.Popen(
            command, env=env, user=user, cwd=self.folder, stdout=self.log, stderr=self.log
        )
        self.processes.append(process)

    def _run_as_postgres(self, *command: str | Path) -> None:
        subprocess.run(
            command, env=ENV, user="postgres", cwd=self.folder, stdout=self.log, check=True
        )

    def _cpu_seconds(self) -> dict[int, float]:
        """Returns the CPU time by process ID, for the started processes and their children."""
        roots = {process.pid for process in self.processes}
        seconds = {}
        for entry in Path("/proc").glob("[0-9]*"):
            pid = int(entry.name)
            # After the command name, field 1 is the parent, and fields 11 to 14 are CPU ticks.
            fields = read_proc(pid, "stat").rpartition(")")[2].split()
            if fields and (pid in roots or int(fields[1]) in roots):
                seconds[pid] = sum(map(int, fields[11:15])) / os.sysconf("SC_CLK_TCK")
        return seconds


def read_proc(pid: int, name: str) -> str:
    """Returns a file from `/proc`, or an empty string if the process has exited."""
    try:
        return Path(f"/proc/{pid}/{name}").read_text()
    except OSError:
        return ""


def post(url: str, body: object) -> None:
    """Posts `body` as JSON, without a proxy."""
    headers = {"content-type": "application/json"}
    request = urllib.request.Request(f"http://{url}", json.dumps(body).encode(), headers)
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(request, timeout=20) as response:
        response.read()


def retry(action: Callable[[], None]) -> None:
    """Repeats `action` until it succeeds, for at most two minutes."""
    deadline = time.monotonic() + 120
    while True:
        try:
            return action()
        except (OSError, subprocess.CalledProcessError):
            if time.monotonic() > deadline:
                raise
            time.sleep(0.2)


def plan(*, is_full: bool) -> dict[str, list[int]]:
    """Returns the size of each round, by workload."""
    sizes = [ROUND_SECONDS] * (ROUNDS if is_full else 1)
    workloads = dict.fromkeys(["one", "many", "hot", "transfer"], sizes)
    if is_full:
        workloads["timers"] = [TIMERS]
    return workloads


def measure(system: System, workloads: dict[str, list[int]]) -> Result:
    """Starts the system, runs the workloads, and stops the system."""
    result = Result()
    try:
        system.start()
        result.figures["idle"] = system.memory()
        system.load("many", "warm", 1)
        for workload, sizes in workloads.items():
            try:
                result.figures |= run_rounds(system, workload, sizes)
            except subprocess.CalledProcessError:
                print(f"{NAMES[system.name]}: {workload} FAILED", flush=True)
                result.failed.append(workload)
        result.figures["after"] = system.memory()
    finally:
        system.stop()
    return result


def run_rounds(system: System, workload: str, sizes: list[int]) -> dict[str, float]:
    """Runs each round on new keys, and returns the median of each figure."""
    rounds = [system.load(workload, f"{workload}{index}", size) for index, size in enumerate(sizes)]
    rates = " ".join(f"{figures['rate']:.0f}/s" for figures in rounds)
    print(f"{NAMES[system.name]}: {workload} {rates}", flush=True)
    return {
        f"{workload} {name}": statistics.median(figures[name] for figures in rounds)
        for name in rounds[0]
    }


def print_table(results: dict[str, Result]) -> None:
    """Prints one column per system."""
    print(f"\n{'':<32}" + "".join(f"{NAMES[name]:>22}" for name in results))
    for row in ROWS:
        values = (result.figures.get(row.figure) for result in results.values())
        cells = ("-" if value is None else f"{value:.{row.decimals}f}" for value in values)
        print(f"{row.title:<32}" + "".join(f"{cell:>22}" for cell in cells))


def print_ratios(results: dict[str, Result]) -> None:
    """Prints tellwire's figures relative to the better Restate setup, and the failures."""
    ratios = []
    for row in ROWS:
        values = {name: result.figures.get(row.figure) for name, result in results.items()}
        peers = [value for name in ("restate", "tuned") if (value := values.get(name))]
        if row.ratio and peers:
            best = min(peers) if row.figure == "idle" else max(peers)
            ours = (values.get(name) for name in ("file", "postgres"))
            cells = (f"{value / best:.2f}" if value else "-" for value in ours)
            ratios.append(f"{row.ratio} " + " | ".join(cells))
    failures = "".join(f"; {name} FAILED" for result in results.values() for name in result.failed)
    print("tellwire (file | PostgreSQL) / the better Restate: " + ", ".join(ratios) + failures)


def parse_arguments() -> argparse.Namespace:
    """Parses the command line, and exits if a system is unknown."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binaries", type=Path, help="folder of counter, restate-counter and load")
    parser.add_argument("server", type=Path, help="path of restate-server")
    parser.add_argument("systems", nargs="*", default=[], help=f"default: {' '.join(NAMES)}")
    arguments = parser.parse_args()
    for name in arguments.systems:
        if name not in NAMES:
            parser.error(f"unknown system {name}; the systems are {', '.join(NAMES)}")
    return arguments


def main() -> int:
    """Runs the comparison, and returns 1 if a workload failed."""
    arguments = parse_arguments()
    began = time.monotonic()
    load = os.getloadavg()[0]
    results = {}
    for name in arguments.systems or NAMES:
        # To save time, Restate with its defaults gets a full run only if it is named.
        workloads = plan(is_full=name != "restate" or name in arguments.systems)
        system = System(name, arguments.binaries.resolve(), arguments.server.resolve())
        results[name] = measure(system, workloads)
    print_table(results)
    warning = "; THE MACHINE WAS BUSY" if load > 1.5 else ""
    print(f"{time.monotonic() - began:.0f} s; load average before the run {load:.1f}{warning}")
    print_ratios(results)
    return int(any(result.failed for result in results.values()))


if __name__ == "__main__":
    sys.exit(main())
