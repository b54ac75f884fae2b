"""A host of persistent carts. The arguments are the store and the seeds."""

import sys
from collections.abc import Iterator
from dataclasses import field

import tellwire


@tellwire.message("cart.v1.Cart")
class Cart:
    items: list[str] = field(default_factory=list)


@tellwire.message("cart.v1.Command")
class Command:
    action: str
    item: str = ""


def cart(state: Cart, command: Command, cx: tellwire.EntityContext) -> list[str] | Iterator[str]:
    if command.action in ("add", "fail"):
        state.items.append(f"{cx.reminder.name} of {cx.key}" if cx.reminder else command.item)
    if command.action in ("remind", "fail"):
        cx.set_reminder(command.item, Command("add"), after=1.0)
    if command.action == "cancel":
        cx.set_reminder(command.item, Command("add"), after=0)
        cx.cancel_reminder(command.item)
    if command.action == "forget":
        cx.forget()
    if command.action == "fail":
        raise ValueError("out of stock")
    if command.action == "stream":
        return (item for item in state.items)
    if command.action == "change in stream":
        return (state.items.pop() for _ in range(1))
    return state.items


if __name__ == "__main__":
    node = tellwire.Node("Shop", seeds=sys.argv[2:], env="SHOP")
    node.entities("cart", store=sys.argv[1])(cart)
    node.on_start(lambda: print(node.address))
    node.run()
