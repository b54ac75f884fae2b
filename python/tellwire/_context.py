"""Contexts: what a handler knows about its message, and how it controls its actor."""

from __future__ import annotations

import weakref
from typing import TYPE_CHECKING

from tellwire import _native
from tellwire._port import wait
from tellwire._refs import Ref, encode_published
from tellwire._replies import Reply

if TYPE_CHECKING:
    from tellwire._actor import Actor
    from tellwire._node import Node


class MessageContext:
    """The part of a context that actors and entities share."""

    def __init__(self, actor: Actor, letter: _native.Letter) -> None:
        self._actor, self._letter = actor, letter
        self._is_reply_taken = False

    @property
    def node(self) -> Node:
        """The node that hosts the actor."""
        return self._actor.node

    @property
    def sender(self) -> Ref | None:
        """A reference to the sending actor, or `None` if the message names no sender."""
        path = self._letter.sender
        return self.node.resolve(path) if path else None

    @property
    def is_ask(self) -> bool:
        """Whether a caller is waiting for a reply, or a journal for an acknowledgment."""
        return self._letter.is_ask

    @property
    def is_cancelled(self) -> bool:
        """Whether the caller has cancelled the ask or the stream, or has timed out."""
        return self._letter.is_cancelled

    async def cancelled(self) -> None:
        """Wait until `is_cancelled` is true. For a tell, the method never returns."""
        await wait(self._letter.cancelled)

    def take_reply(self) -> Reply:
        """Return a handle for replying later. The handler's return value is then ignored."""
        self._is_reply_taken = True
        reply, deferred_replies = Reply(self._letter), self._actor.deferred_replies
        deferred_replies.add(weakref.ref(reply, deferred_replies.discard))
        return reply


class Context(MessageContext):
    """The metadata of the current message, and control over the actor.

    A handler receives a context if the handler's second parameter is annotated with `Context`.
    Batch handlers cannot receive a context.
    """

    @property
    def path(self) -> str:
        """The actor's full path, including the node's address."""
        return self.node.address + self._actor.path

    def publish(self, group: str, message: object) -> None:
        """Publish a message to a group at once, with this actor as the sender.

        The errors are those of `Group.publish`.
        """
        native = self.node._running.group(group).sent_by(self._actor.path)
        native.publish(*encode_published(message))

    def start_timer(
        self, name: str, message: object, *, after: float | None = None, every: float | None = None
    ) -> None:
        """Send `message` to this actor after `after` seconds, and then every `every` seconds.

        Without `after`, the first message comes after `every` seconds. Starting a timer with the
        same name again replaces the timer. Occurrences that pass while the actor is busy are
        coalesced into one message. Timers end with the actor.

        Raises:
            ValueError: Neither time is given, a time is negative, or the actor has 1,024 timers.
            MessageError: The actor does not accept the message.
        """
        self._actor.start_timer(name, message, after, every)

    def cancel_timer(self, name: str) -> None:
        """Cancel a timer, even if its message is already due. An unknown name is ignored."""
        self._actor.timers.cancel(name)

    def stop(self) -> None:
        """Stop the actor after the current message. Queued messages become dead letters."""
        self._actor.stop()
