"""Runs the programs in the Python guide."""

import re
import signal
import sys
from pathlib import Path

import httpx
from conftest import HERE, TIMEOUT, Programs, reserve_ports

GUIDE = HERE.parent.parent / "docs" / "guides" / "python.md"


def listings() -> list[str]:
    """Return the guide's Python programs, in the order of the page."""
    return re.findall(r"```python\n(.*?)```", GUIDE.read_text(), re.DOTALL)


def guide_programs(port: str) -> tuple[str, str]:
    """Return the worker and the client, changed to use the given port."""
    worker, client = listings()[:2]
    return worker.replace("2551", port), client.replace("2551", port)


def test_guide_worker_answers_guide_client_and_rust(programs: Programs, tmp_path: Path) -> None:
    port = str(reserve_ports(1))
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


def write_services(directory: Path, port: int) -> None:
    """Write the guide's remaining programs, changed to use the given port."""
    sources = listings()[2:]
    for name, source in zip(("worker", "web", "shop", "orders", "payment"), sources, strict=True):
        source = source.replace("2551", str(port)).replace("shop.db", str(directory / "shop.db"))
        (directory / f"{name}.py").write_text(source)


def test_guide_web_app_streams_from_guide_worker(programs: Programs, tmp_path: Path) -> None:
    port = reserve_ports(2)
    write_services(tmp_path, port)
    programs.tellwire("run", "worker:node", PYTHONPATH=str(tmp_path))
    command = (sys.executable, "-m", "uvicorn", "web:app", "--port", str(port + 1))
    programs.run(*command, PYTHONPATH=str(tmp_path)).line("Uvicorn running")
    url = f"http://127.0.0.1:{port + 1}/chat?text=green+tea"
    assert (
        httpx.get(url, timeout=TIMEOUT, trust_env=False).text == 'data: "green"\n\ndata: "tea"\n\n'
    )


def test_guide_entity_keeps_its_state_between_runs(programs: Programs, tmp_path: Path) -> None:
    write_services(tmp_path, reserve_ports(1))
    for expected in ("['tea']", "['tea', 'tea']"):
        shop = programs.file(tmp_path / "shop.py")
        assert shop.wait() == 0, shop.seen
        assert shop.seen == [expected]


def test_guide_order_passes_its_test(programs: Programs, tmp_path: Path) -> None:
    write_services(tmp_path, reserve_ports(1))
    test = programs.file(tmp_path / "payment.py")
    assert test.wait() == 0, test.seen
    assert not (tmp_path / "shop.db").exists()
