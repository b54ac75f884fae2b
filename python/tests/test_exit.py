"""Programs that end while much is under way end well."""

import os
from concurrent.futures import ThreadPoolExecutor

import pytest
from conftest import Program, Programs

COUNT = int(os.environ.get("TELLWIRE_ROUNDS", "6"))


@pytest.mark.parametrize("mode", ["asks", "flood", "threads"])
def test_a_program_ends_with_zero_whatever_is_under_way(
    programs: Programs, rust: str, mode: str
) -> None:
    def run_program(_: int) -> tuple[int, list[str]]:
        program: Program = programs.python("exiting.py", mode, f"{rust}/user/echo")
        code = program.wait()
        # Asks may be lost with their program, and the log may say so.
        return code, [line for line in program.seen if not line.startswith("dead letter")]

    with ThreadPoolExecutor(3) as pool:
        results = list(pool.map(run_program, range(COUNT)))
    assert results == [(0, [])] * COUNT
