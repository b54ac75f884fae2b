"""Hosts orders or their payments. The arguments are the role, the store and the seed.

`peer/src/orders.rs` is the same program in Rust. The type checkers also check this file.
"""

import sys

import msgspec

import tellwire
from tellwire import Err, GaveUp, Ok, Result


@tellwire.message("orders.v1.Order")
class Order:
    status: str = ""


@tellwire.message("orders.v1.Payment")
class Payment:
    cents: int


class Pay(msgspec.Struct, tag=True):
    cents: int


class Charged(msgspec.Struct, tag=True):
    pass


tellwire.message("orders.v1.Command")(Pay | Charged)


async def charge(payment: Payment) -> Result[Payment, str]:
    if payment.cents == 0:
        raise OSError("the provider is down")
    return Ok(payment) if payment.cents < 1000 else Err("declined")


def order(state: Order, command: Pay | Charged, cx: tellwire.EntityContext) -> Result[None, str]:
    if isinstance(command, Charged):
        match cx.outcome(Result[Payment, str]):
            case Ok(payment):
                state.status = f"paid {payment.cents}"
            case Err(reason):
                state.status = reason
            case GaveUp(attempts):
                state.status = f"review {attempts}"
    elif state.status:
        raise tellwire.Refuse(Err("already paid"))
    else:
        cx.start_task("charge", Payment(command.cents), then=Charged())
        state.status = "charging"
    return Ok(None)


if __name__ == "__main__":
    role, store, seed = sys.argv[1:]
    node = tellwire.Node("Orders", seeds=[seed])
    if role == "charge":
        node.task("charge", store=store, max_attempts=2)(charge)
    else:
        node.entities(
            "order", store=store, readable=True, indexes={"status": lambda state: state.status}
        )(order)
    node.run()
