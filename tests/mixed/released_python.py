#!/usr/bin/env python3
"""Runs the released version's Python examples, and its guide's programs, with the current package.

The release's own tests run these programs. They use the wheel and the Rust programs that
`python/check --build` has built.
"""

import os
import subprocess
import sys

from builds import PYTHON_TARGET, TARGET, copy_manual, current_python
from processes import CheckError

COPY = TARGET / "mixed/released-python"
TESTS = ["test_chat.py", "test_docs.py", "test_example.py"]
# The exit status of pytest if it has run all tests, and some have failed.
TESTS_FAILED = 1


def main() -> None:
    if sys.argv[1:]:
        sys.exit("usage: tests/mixed/released_python.py")
    copy_manual(COPY, "python/tests")
    status = run_tests("--numprocesses=4")
    if status == TESTS_FAILED:
        # A released test cannot be repaired if it is flaky, so it gets a second run, alone.
        status = run_tests("--last-failed")
    if status != 0:
        raise CheckError(f"pytest has exited with status {status}")
    print("released Python: ok")


def run_tests(option: str) -> int:
    return subprocess.run(
        [str(current_python()), "-m", "pytest", "-q", "--tb=short", "-rfEs", option, *TESTS],
        cwd=COPY / "python/tests",
        env={**os.environ, "CARGO_TARGET_DIR": str(PYTHON_TARGET)},
    ).returncode


if __name__ == "__main__":
    try:
        main()
    except (CheckError, subprocess.SubprocessError) as error:
        sys.exit(f"released Python: FAILED: {error}")
