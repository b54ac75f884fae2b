"""Mistakes that mypy and pyright must both reject. `check` fails if an `ignore` is unnecessary."""
# pyright: reportUnnecessaryTypeIgnoreComment=error

import tellwire
from tellwire import EntityContext, GaveUp

node = tellwire.Node("Shop", database="file:shop.db")


@tellwire.message("mistakes.v1.Order")
class Order:
    cents: int = 0


@tellwire.message("mistakes.v1.Pay")
class Pay:
    cents: int


@tellwire.message("mistakes.v1.Charged")
class Charged:
    pass


ORDER = tellwire.EntityType[Order, Pay, int]("order")
SHIP = tellwire.TaskType[Order, str]("ship")


@node.task("charge")
async def charge(pay: Pay) -> bool:
    return pay.cents > 0


@node.entities("order")
def order(state: Order, message: Pay | Charged, cx: EntityContext) -> int:
    cx.start_task(charge, Pay(1), then=Charged())
    cx.start_task("charge", message, then=Charged())
    cx.post(node.entity(ORDER, "other"), Pay(1))
    outcome = cx.outcome(charge)
    is_paid: bool | GaveUp = outcome

    cx.start_task(chrage, Pay(1), then=Charged())  # type: ignore  # noqa: F821
    cx.start_task(ORDER, Pay(1), then=Charged())  # type: ignore
    cx.start_task(charge, message, then=Charged())  # type: ignore
    cx.start_task(SHIP, Pay(1), then=Charged())  # type: ignore
    cx.post(node.entity(ORDER, "other"), Charged())  # type: ignore
    cx.request(node.entity(ORDER, "other"), state, then=Charged())  # type: ignore
    text: str | GaveUp = outcome  # type: ignore
    return state.cents if is_paid and text else 0


class Refunds:
    def __call__(self, pay: Pay) -> None: ...

    def total(self) -> int:
        return 0


refunds = node.task("refund")(Refunds())


async def call(cx: EntityContext) -> None:
    entity = node.entity(order, "1")
    cents: int = await entity.ask(Pay(1)) + await entity.ask_once("id", Charged())
    cents += order(Order(), Pay(1), cx) + await charge(Pay(1))
    cents += order(state=Order(), message=Pay(1), cx=cx) + await charge(pay=Pay(1))
    cents += refunds.total()
    state: Order | None = await entity.read()
    await node.entity("order", "1").ask(state)

    node.entity(charge, "1")  # type: ignore
    entity.tell(Order())  # type: ignore
    await entity.ask(Order())  # type: ignore
    await entity.repeat_lost_asks().ask_once("id", Order())  # type: ignore
    (await entity.ask(Pay(1))).upper()  # type: ignore
    (await entity.read() or Order()).total  # type: ignore  # noqa: B018
    await entity.update(lambda state: state.cancel())  # type: ignore
    await node.find_page(ORDER, Pay)  # type: ignore
    order(Order(), Order(), cx)  # type: ignore
    await charge(payment=Pay(1))  # type: ignore
