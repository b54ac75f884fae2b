"""A Python actor follows a Rust node's journal."""

from pathlib import Path

from conftest import Programs, reserve_ports


def test_follower_receives_all_records_in_order_despite_failures_and_a_crash(
    programs: Programs, tmp_path: Path
) -> None:
    port, file = reserve_ports(1), tmp_path / "texts"
    follower = programs.python("follower.py", str(port), str(file))
    path = f"tcp://Search@127.0.0.1:{port}/user/follower"
    journal = programs.rust("journal", path, "20")
    assert follower.wait() == -9
    programs.python("follower.py", str(port), str(file))
    journal.line("confirmed")
    texts = file.read_text().split()
    assert list(dict.fromkeys(texts)) == [str(number) for number in range(20)]
