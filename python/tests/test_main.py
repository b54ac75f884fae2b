"""The command line, node startup and exception classes."""

import pickle
import signal
from datetime import timedelta
from pathlib import Path

import pytest
from conftest import HERE, Program, Programs, reserve_ports

import tellwire
from tellwire import _errors


def three_processes(programs: Programs) -> Program:
    """Start `first.py` in three processes, and wait until all three have joined the group."""
    port = reserve_ports(3)
    parent = programs.tellwire(
        "run", "first:node", "--processes", "3", PYTHONPATH=str(HERE / "programs"),
        FIRST_LISTEN=f"tcp://127.0.0.1:{port}", FIRST_SEEDS=f"127.0.0.1:{port}",
    )  # fmt: skip
    load = programs.rust("load", "embedders", "30", "1", f"tcp://127.0.0.1:{port}", MEMBERS="3")
    load.line("failed: []")
    return parent


def test_run_command_starts_and_stops_several_processes(programs: Programs) -> None:
    parent = three_processes(programs)
    parent.process.send_signal(signal.SIGTERM)
    assert (parent.wait(), parent.seen) == (0, [])


def test_messages_command_lists_manifests_and_formats(programs: Programs) -> None:
    program = programs.tellwire("messages", "first", PYTHONPATH=str(HERE / "programs"))
    assert program.wait() == 0
    assert "embed.v1.Raw messagepack -" in program.seen
    assert "embed.v1.Text messagepack,json -" in program.seen


def test_command_line_accepts_a_file_path_and_reports_a_missing_module(programs: Programs) -> None:
    program = programs.tellwire("messages", "programs/first.py", PYTHONPATH=str(HERE / "programs"))
    assert program.wait() == 0, program.seen
    program = programs.tellwire("run", "nowhere:node")
    assert program.wait() == 1
    assert program.seen == [f"module `nowhere` not found in {HERE} or in the installed packages"]


@pytest.mark.parametrize("secret", ["", "${THE_SECRET_OF_THE_SHOP}", "$THE_SECRET_OF_THE_SHOP"])
def test_empty_or_unexpanded_secret_is_refused(
    secret: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    with pytest.raises(tellwire.StartError, match="invalid shared secret"):
        tellwire.Node("Search", secret=secret).start_blocking()
    monkeypatch.setenv("UNFILLED_SECRET", secret)
    with pytest.raises(tellwire.StartError, match="UNFILLED_SECRET"):
        tellwire.Node("Search", env="UNFILLED").start_blocking()


def test_configuration_errors_name_the_remedy(tmp_path: Path) -> None:
    def start_error(**options: object) -> str:
        with pytest.raises(tellwire.StartError) as raised:
            tellwire.Node("Search", **options).start_blocking()  # type: ignore[arg-type]
        return str(raised.value)

    assert "set `listen`" in start_error(seeds=["tcp://10.0.0.1:2551"])
    assert "the closest match is `outbox.max_bytes`" in start_error(settings={"outbox.max_byte": 1})
    assert "pass `allow_plaintext=True`" in start_error(
        listen="tcp://0.0.0.0:0", advertise="tcp://a:1"
    )
    assert "`local`, `lan` or `wan`" in start_error(preset="moon")
    assert "nowhere.pem" in start_error(tls=tellwire.Tls("nowhere.pem", "b", "c"))
    with pytest.raises(tellwire.Error, match="a client cannot use groups"):
        tellwire.Node("Search", client=True).group("x")
    node = tellwire.Node("Search", settings={"outbox.max_bytes": "32MiB", "cluster.lame": 1})
    with pytest.raises(tellwire.StartError, match=r"the setting `cluster.lame`"):
        node.start_blocking()
    with tellwire.Node("Search", client=True) as client, pytest.raises(ValueError, match="path"):
        client.resolve("no path")


def test_settings_accept_a_timedelta_and_a_bool() -> None:
    settings = {
        "association.give_up_after": timedelta(days=1, milliseconds=1500),
        "downing.stable_after": timedelta(seconds=20),
        "failover.enabled": False,
    }
    with tellwire.Node("Search", settings=settings):
        pass
    node = tellwire.Node("Search", settings={"association.give_up_after": timedelta(seconds=-1)})
    with pytest.raises(tellwire.StartError, match="expected a duration"):
        node.start_blocking()


def test_errors_can_be_pickled() -> None:
    for name in _errors._CLASSES:
        error = _errors.make(name, "message", "link_lost", True, ["json"])
        copy = pickle.loads(pickle.dumps(error))
        assert (type(copy), str(copy), vars(copy)) == (type(error), "message", vars(error))
