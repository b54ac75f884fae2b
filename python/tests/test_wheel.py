"""The wheel works in a clean environment, on the oldest and newest available Python."""

import os
import signal
import subprocess
from pathlib import Path

import pytest
from conftest import TARGET, Programs, reserve_ports
from test_docs import guide_programs

VERSION_PROBE = "import ensurepip, sys, venv; print(sys.implementation.name, *sys.version_info[:2])"


def pythons() -> list[Path]:
    """Return the CPython 3.10+ interpreters that can create a virtual environment, oldest first."""
    found = {}
    for folder in os.environ["PATH"].split(os.pathsep):
        for python in Path(folder).glob("python3.[0-9][0-9]"):
            ran = subprocess.run(
                [python, "-c", VERSION_PROBE], capture_output=True, text=True, check=False
            )
            name, *version = ran.stdout.split() or [""]
            if name == "cpython":
                found[tuple(map(int, version))] = python
    return [found[version] for version in sorted(found) if version >= (3, 10)]


def clean_python(folder: Path, which: int) -> Path:
    """Install the wheel into a new environment of one of the `pythons`, and return its Python."""
    wheels = sorted((TARGET / "wheels").glob("*.whl"), key=lambda wheel: wheel.stat().st_mtime)
    assert wheels, "build the wheel first, as `python/check` does"
    python = folder / "environment" / "bin" / "python"
    subprocess.run([pythons()[which], "-m", "venv", folder / "environment"], check=True)
    subprocess.run([python, "-m", "pip", "install", "-q", wheels[-1]], check=True)
    return python


@pytest.mark.parametrize("which", [0, -1], ids=["oldest", "newest"])
def test_guide_worker_runs_in_a_clean_environment(
    programs: Programs, tmp_path: Path, which: int
) -> None:
    python, port = clean_python(tmp_path, which), str(reserve_ports(1))
    program = tmp_path / "embed.py"
    program.write_text(guide_programs(port)[0])
    running = programs.run(python, program)
    asker = programs.rust("ask", "embedders", "four", f"tcp://127.0.0.1:{port}")
    assert asker.line() == "Ok(Vector { values: [4.0] })"
    running.process.send_signal(signal.SIGTERM)
    assert running.wait() == 0, running.seen
