"""Prints the summary of `.ci/run`, and exits with status 1 if the run has failed.

The arguments are the directory of the results and the duration of the run in seconds.
"""

import re
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from xml.etree import ElementTree

SLOWEST_TESTS = 10
# The number of lines of a failed step that are repeated at the end, where readers look first.
REPEATED_LINES = 60


@dataclass(frozen=True)
class Step:
    """A step of the run. The times are in seconds."""

    name: str
    has_failed: bool
    elapsed: int
    processor_time: int
    output: str


@dataclass(frozen=True)
class Test:
    """A test from a JUnit report."""

    name: str
    seconds: float
    has_failed: bool
    output: str


def main() -> None:
    """Prints the summary."""
    results, seconds = Path(sys.argv[1]), int(sys.argv[2])
    steps, tests = list(read_steps(results)), list(read_tests(results))
    problems = [f"the step {step.name} has failed" for step in steps if step.has_failed]
    for step in steps:
        if step.has_failed:
            print(f"\n== the end of {step.name}")
            print(*step.output.splitlines()[-REPEATED_LINES:], sep="\n")

    outputs = "\n".join([*(step.output for step in steps), *(test.output for test in tests)])
    skipped = sorted(set(re.findall(r"SKIPPED .*", outputs)))
    print("\n== summary", *skipped, sep="\n")
    if any("PostgreSQL is not installed" in line for line in skipped):
        problems.append("the tests need PostgreSQL, which could not be installed")

    print(f"\n{'step':24} {'elapsed':>8} {'processor':>10}")
    for step in steps:
        print(f"{step.name:24} {clock(step.elapsed):>8} {clock(step.processor_time):>10}")
    processor_time = sum(step.processor_time for step in steps)
    print(f"{'whole run':24} {clock(seconds):>8} {clock(processor_time):>10}")

    print("\nslowest tests")
    for test in sorted(tests, key=lambda test: -test.seconds)[:SLOWEST_TESTS]:
        print(f"{test.seconds:6.0f} s  {test.name}")

    passed, failed = count(steps, tests)
    print("", *problems, f"{passed} passed, {failed} failed", sep="\n")
    sys.exit(1 if problems else 0)


def read_steps(results: Path) -> Iterator[Step]:
    """Returns the steps in the order in which they ended."""
    for line in (results / "steps").read_text().splitlines():
        name, status, elapsed, user, system = line.split()
        output = (results / f"{name}.log").read_text(errors="replace")
        yield Step(name, status != "0", int(elapsed), int(user) + int(system), output)


def read_tests(results: Path) -> Iterator[Test]:
    """Returns the tests that nextest and pytest have run."""
    for report in results.glob("*.xml"):
        for case in ElementTree.parse(report).iter("testcase"):
            if case.find("skipped") is None:
                yield Test(
                    name=f"{case.get('classname')} {case.get('name')}",
                    seconds=float(case.get("time", "0")),
                    has_failed=any(child.tag in ("failure", "error") for child in case),
                    output="".join(case.itertext()),
                )


def count(steps: list[Step], tests: list[Test]) -> tuple[int, int]:
    """Counts the passed and the failed tests, including those that Cargo has run."""
    failed = sum(test.has_failed for test in tests)
    passed = len(tests) - failed
    for step in steps:
        for match in re.finditer(r"^test result: .* (\d+) passed; (\d+) failed", step.output, re.M):
            passed += int(match[1])
            failed += int(match[2])
    return passed, failed


def clock(seconds: int) -> str:
    """Formats a duration as minutes and seconds."""
    return f"{seconds // 60}:{seconds % 60:02}"


if __name__ == "__main__":
    main()
