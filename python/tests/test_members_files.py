"""The members file that a host of entities needs beyond loopback."""

import pytest

import tellwire


@tellwire.message("members_files.v1.Sum")
class Sum:
    value: int = 0


async def add(state: Sum, amount: Sum) -> None:
    state.value += amount.value


async def test_host_beyond_loopback_is_refused_without_members_file() -> None:
    node = tellwire.Node("Bank", listen="tcp://127.0.0.1:0", advertise="tcp://bank.localhost:0")
    node.entities("account", store=False)(add)
    with pytest.raises(tellwire.Error, match=r"pass `members_file`.*`kubernetes`.*`file:`"):
        async with node:
            pass
