"""Measures the everyday calls of the package, each with a small and a large input.

    maturin develop --release && cargo build --release -p peer
    python tests/benchmark.py [--rounds N] [--list] [PATTERN...]

A pattern selects cases by name, such as `ask/text_100`, `ask` or `*/pydantic*`. Each round runs
every case and its baseline in turn, so that background load affects all of them equally. The script
prints the medians, and the ratio of each rate to that of its baseline. On a busy machine, only the
ratios are meaningful. The cases of nats-py need that package and `nats-server`.
"""

from __future__ import annotations

import argparse
import asyncio
from collections import defaultdict
from contextlib import AsyncExitStack
from fnmatch import fnmatch
from statistics import median

from benchmarks import entities, messaging, peers  # noqa: F401
from benchmarks.harness import CASES, Setup


async def run(names: list[str], rounds: int) -> None:
    rates: dict[str, list[float]] = defaultdict(list)
    baselines: dict[str, list[float]] = defaultdict(list)
    async with AsyncExitStack() as stack:
        setup = Setup(stack)
        for name in names * rounds:
            case = CASES[name]
            rates[name].append(await case.measure(setup, case.input))
            if case.baseline:
                baselines[name].append(await case.baseline(setup, case.input))
    print(f"{'case':36}{'per second':>12}{'µs':>10}{'baseline':>12}{'ratio':>7}")
    for name in names:
        rate = median(rates[name])
        line = f"{name:36}{rate:12,.0f}{1e6 / rate:10.1f}"
        if baselines[name]:
            baseline = median(baselines[name])
            line += f"{baseline:12,.0f}{rate / baseline:7.2f}"
        print(line)


def main() -> None:
    parser = argparse.ArgumentParser(usage=__doc__)
    parser.add_argument("patterns", nargs="*", default=["*"])
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--list", action="store_true", help="print the names of the cases")
    options = parser.parse_args()
    names: list[str] = []
    for pattern in options.patterns:
        found = [name for name in CASES if fnmatch(name, pattern) or fnmatch(name, f"{pattern}/*")]
        if not found:
            parser.error(f"no case matches {pattern!r}; see --list")
        names += [name for name in found if name not in names]
    if options.list:
        print("\n".join(names))
    else:
        asyncio.run(run(names, options.rounds))


if __name__ == "__main__":
    main()
