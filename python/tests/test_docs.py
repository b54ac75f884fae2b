"""Runs the programs in the Python guide."""

import re
import signal
from pathlib import Path

from conftest import HERE, Programs
from test_main import free_ports

GUIDE = HERE.parent.parent / "docs" / "guides" / "python.md"


def guide_programs(port: str) -> tuple[str, str]:
    """Return the worker and the client, changed to use the given port."""
    worker, client = re.findall(r"```python\n(.*?)```", GUIDE.read_text(), re.DOTALL)
    return worker.replace("2551", port), client.replace("2551", port)


def test_guide_worker_answers_guide_client_and_rust(programs: Programs, tmp_path: Path) -> None:
    port = str(free_ports(1))
    worker, client = guide_programs(port)
    (tmp_path / "embed.py").write_text(worker)
    (tmp_path / "client.py").write_text(client)
    running = programs.tellwire("run", "embed:node", PYTHONPATH=str(tmp_path))
    asker = programs.rust("ask", "embedders", "four", f"tcp://127.0.0.1:{port}")
    assert asker.line() == "Ok(Vector { values: [4.0] })"
    asked = programs.file(tmp_path / "client.py")
    assert asked.wait() == 0, asked.seen
    assert asked.seen == ["[3.0]", "[3.0]"]
    running.process.send_signal(signal.SIGTERM)
    assert running.wait() == 0, running.seen


def test_guide_has_at_most_1500_words() -> None:
    assert len(GUIDE.read_text().split()) <= 1500
