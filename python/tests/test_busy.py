"""A node keeps responding to peers while Python holds the GIL."""

from conftest import Programs


def test_worker_holding_the_gil_stays_reachable(programs: Programs) -> None:
    worker = programs.python("worker.py")
    address = worker.line("tcp://")
    watcher = programs.rust("watch", address)
    watcher.line("tcp://")
    asker = programs.rust("ask", f"{address}/user/embed", "busy")
    teller = programs.rust("tell", f"{address}/user/embed", "500", "100")
    assert asker.line() == "Ok(Vector { values: [4.0] })"
    teller.line("tells/s")
    watcher.process.kill()
    watcher.wait()
    for symptom in ("reach", "down", "declared dead"):
        assert not [line for line in watcher.seen if symptom in line], watcher.seen
