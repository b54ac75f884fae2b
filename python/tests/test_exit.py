"""Programs exit cleanly while messages are in flight."""

import os
from concurrent.futures import ThreadPoolExecutor

import pytest
from conftest import Program, Programs

COUNT = int(os.environ.get("TELLWIRE_ROUNDS", "6"))


@pytest.mark.parametrize("mode", ["asks", "flood", "threads"])
def test_program_exits_with_zero_while_messages_are_in_flight(
    programs: Programs, rust: str, mode: str
) -> None:
    def run_program(_: int) -> tuple[int, list[str]]:
        program: Program = programs.python("exiting.py", mode, f"{rust}/user/echo")
        code = program.wait()
        # Pending asks may be lost at exit, so ignore log lines about dead letters.
        return code, [line for line in program.seen if not line.startswith("dead letter")]

    with ThreadPoolExecutor(3) as pool:
        results = list(pool.map(run_program, range(COUNT)))
    assert results == [(0, [])] * COUNT
