"""An entity, its task and its callers work together in any combination of Python and Rust."""

import pytest
from conftest import Postgres, Programs
from programs.orders import Order, Pay

import tellwire
from tellwire import Err, Ok, Result


@pytest.mark.parametrize("rust_role", ["order", "charge"])
def test_order_is_paid_across_languages(
    postgres: Postgres, programs: Programs, rust_role: str
) -> None:
    with (
        tellwire.Node("Orders") as seed,
        tellwire.Node("Orders", client=True, seeds=[seed.address]) as node,
    ):
        programs.rust("orders", rust_role, postgres.url, seed.address)
        python_role = "charge" if rust_role == "order" else "order"
        programs.python("orders.py", python_role, postgres.url, seed.address)
        for cents, expected in {250: "paid 250", 5000: "declined", 0: "review 2"}.items():
            order = node.entity("order", str(cents))
            replies = [
                order.ask_once_blocking(key, Pay(cents), Result[None, str], timeout=60)
                for key in "aab"
            ]
            assert replies == [Ok(None), Ok(None), Err("already paid")]
            final = next(
                state for state in order.observe_blocking(Order) if state.status != "charging"
            )
            assert final == order.read_blocking(Order, timeout=60) == Order(expected)
        assert [
            key for key, _ in node.find_blocking("order", Order, index="status", timeout=60)
        ] == ["5000", "250", "0"]

        client = programs.rust("orders", "client", "", seed.address)
        assert client.wait() == 0, client.seen
        assert client.seen == [
            "Ok(())",
            "Ok(())",
            'Err("already paid")',
            "paid 7",
            "250 paid 250",
            "rust paid 7",
        ]
