#!/usr/bin/env python3
"""Runs the unchanged Python tests of earlier releases against the current package.

The tests also run the examples and the guide's programs of their release. They use the wheel and
the Rust programs that `python/check --build` has built.
"""

import argparse
import os
import subprocess
import sys
import tempfile
from dataclasses import dataclass
from pathlib import Path
from xml.etree import ElementTree

from builds import PYTHON_TARGET, current_python, extract
from processes import CheckError

PRIVATE = "the test uses a private name"
TIMEOUT = "a timed-out turn raises `ActorFailed`, as e091f3e requires, without the word `panicked`"

# For each release, the tests that may fail, with the reasons. A name without parameters stands for
# all parameters. A test belongs here only if it concerns private names, wording, documentation,
# packaging or a refusal that was removed, or if a later release requires the opposite. Any other
# working program that now fails is a bug in the package.
EXCEPTIONS: dict[str, dict[str, str]] = {
    "fb821a0": {
        "test_effects.py::test_each_task_keeps_its_own_token_across_attempts": (
            "a task with an invalid output gives up, as e091f3e requires, instead of running again"
        ),
        "test_messages.py::test_rust_caller_gets_errors_for_messages_python_rejects": (
            "the text of the Rust error ends with a remedy"
        ),
        "test_scheduling.py::test_probes_fail_while_a_turn_is_stuck_outside_its_handler": TIMEOUT,
        "test_scheduling.py::test_probes_fail_while_all_threads_of_a_kind_are_stuck": TIMEOUT,
        "test_scheduling.py::test_restarted_node_ignores_the_stuck_threads_of_its_previous_run": (
            TIMEOUT
        ),
        "test_scheduling.py::test_timeout_ends_running_and_queued_turns_of_a_blocked_thread": (
            TIMEOUT
        ),
        "test_states.py::test_changed_copy_inherits_unknown_fields_but_another_record_does_not": (
            PRIVATE
        ),
        "test_states.py::test_operators_see_unknown_fields_and_cannot_erase_them_by_accident": (
            PRIVATE
        ),
    },
    "e091f3e": {
        "test_attempts.py::test_task_with_an_unstorable_output_type_is_refused": (
            "a union with a storable member only causes a warning"
        ),
        "test_collections.py::test_put_refuses_a_change_that_the_next_load_would_undo": (
            "a `__post_init__` may normalize a row"
        ),
        "test_handles.py::test_partial_is_a_handler_and_duplicate_handlers_are_refused": (
            "a specific handler may stand beside a general one"
        ),
        "test_round_trips.py::test_change_that_the_next_load_would_undo_fails_its_turn[Capping]": (
            "a `__post_init__` may normalize a state"
        ),
    },
}


@dataclass(frozen=True)
class Report:
    """The tests of a run that have not passed, as `FILE::NAME[PARAMETERS]`."""

    failed: list[str]
    skipped: list[str]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--release", choices=EXCEPTIONS, help="the only release to test")
    parser.add_argument("--workers", type=int, default=4, help="the number of test processes")
    parser.add_argument("tests", nargs="*", help="files or tests, such as `test_states.py`")
    options = parser.parse_args()
    problems = []
    for commit in [options.release] if options.release else EXCEPTIONS:
        print(f"released Python: the tests of {commit}", flush=True)
        problems += [f"{commit}: {it}" for it in check(commit, options.tests, options.workers)]
    if problems:
        raise CheckError("\n".join(["", *problems]))
    print("released Python: ok")


def check(commit: str, tests: list[str], workers: int) -> list[str]:
    """Runs some or all tests of a release, and returns the problems."""
    report, exceptions = run_tests(commit, tests, workers), EXCEPTIONS[commit]
    failed = [test for test in report.failed if not any(covers(it, test) for it in exceptions)]
    if failed:
        # A released test cannot be repaired if it is flaky, so it gets a second run, alone.
        failed = run_tests(commit, failed, workers=0).failed
    problems = [f"{test} has failed" for test in failed]
    for exception in [] if tests else exceptions:
        if not any(covers(exception, test) for test in report.failed + report.skipped):
            problems.append(f"the exception {exception} matches no failed test")
    return problems


def covers(exception: str, test: str) -> bool:
    return exception in (test, test.partition("[")[0])


def run_tests(commit: str, tests: list[str], workers: int) -> Report:
    interpreters = [str(PYTHON_TARGET / "pythons" / name / "bin") for name in ("oldest", "newest")]
    path = os.pathsep.join([os.environ["PATH"], *interpreters])
    with tempfile.TemporaryDirectory() as folder:
        results = Path(folder, "results.xml")
        options = [f"--numprocesses={workers}", f"--junitxml={results}", "--tb=short", "-rfEs"]
        status = subprocess.run(
            [str(current_python()), "-m", "pytest", *options, *tests],
            # In the parent directory, the release's own package would hide the installed one.
            cwd=extract(commit) / "python/tests",
            env={**os.environ, "CARGO_TARGET_DIR": str(PYTHON_TARGET), "PATH": path},
        ).returncode
        # Status 1 means that tests have failed.
        if status not in (0, 1) or not results.exists():
            raise CheckError(f"pytest could not run the tests of {commit} (status {status})")
        return read_report(results)


def read_report(results: Path) -> Report:
    report = Report([], [])
    for case in ElementTree.parse(results).iter("testcase"):
        module, name = case.attrib["classname"], case.attrib["name"]
        # A module that cannot be imported appears as a test without a module.
        file = (module or name).removeprefix("tests.") + ".py"
        test = f"{file}::{name}" if module else file
        outcomes = {child.tag for child in case}
        if outcomes & {"failure", "error"}:
            report.failed.append(test)
        elif "skipped" in outcomes:
            report.skipped.append(test)
    return report


if __name__ == "__main__":
    try:
        main()
    except (CheckError, subprocess.SubprocessError) as error:
        sys.exit(f"released Python: FAILED: {error}")
