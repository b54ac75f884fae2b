"""Exception classes. Errors raised by the Rust library keep their original messages."""

from __future__ import annotations

import asyncio
import re
import sys
from typing import Final


class Error(Exception):
    """The base class of all tellwire exceptions."""


class StartError(Error):
    """The node could not start, for example because of an invalid setting or endpoint."""


class ResolveError(Error, ValueError):
    """An actor path, a node address or an entity key is invalid or cannot be resolved."""


class MessageError(Error, TypeError):
    """A message class or handler is declared incorrectly, or a value is not a declared message."""


class TellError(Error):
    """A message could not be queued, and was not sent."""

    formats: tuple[str, ...] = ()
    """The formats that the peer accepts, if the peer rejected the format of the message."""


class Full(TellError):
    """The outgoing queue is full. Retry later, or use `send` to wait for capacity."""


class PublishError(TellError):
    """A message could not be published, and was not sent."""

    reason: str = ""
    """One of `invalid_name`, `not_allowed` and `stopped`."""


class SubscribeError(Error):
    """A subscription could not begin, or the labels of a group could not be read."""

    reason: str = ""
    """A reason of `PublishError`, or one of `invalid_label`, `too_many` and `unreached`."""


class AskError(Error):
    """An ask ended without a usable reply.

    Check `may_have_run` before retrying a message that is not idempotent.
    """

    reason: str = ""
    """The reason code in snake case, such as `link_lost`."""
    may_have_run: bool = False
    """Whether the actor may have handled the ask, or may still do so."""
    formats: tuple[str, ...] = ()
    """The formats that the peer accepts, if the peer rejected the format of the message."""


if sys.version_info >= (3, 11):
    _Timeout = TimeoutError
else:

    class _Timeout(asyncio.TimeoutError, TimeoutError):
        """Before Python 3.11, `asyncio.TimeoutError` is distinct from `TimeoutError`."""


class AskTimeout(AskError, _Timeout):
    """No reply arrived within the timeout. This exception is also a `TimeoutError`."""


class ActorFailed(AskError):
    """The actor reported a failure, for example because the handler raised an exception.

    The exception's message is the actor's description of the failure. A Python actor describes an
    exception as `Type: message`.
    """

    @property
    def exception_type(self) -> str | None:
        """The class name of the exception, such as `ValueError`, if the message starts with one."""
        match = re.match(r"(_*[A-Z]\w*)(: |$)", str(self))
        return match[1] if match else None


class StreamLost(AskError):
    """A stream ended early, because the producer stopped or its node was lost."""


class Unreached(AskError):
    """The actor's node could not be reached in time."""


class UnexpectedReply(AskError):
    """The actor replied, but the reply has an unexpected type or cannot be decoded."""

    reason = "reply"
    may_have_run = True


class OutcomeUnknown(AskError):
    """The turn of `ask_once` may have been committed. Repeat the call with the same ID."""

    reason = "unknown"
    may_have_run = True


class FingerprintMismatch(AskError):
    """The ID of `ask_once` was already used with another fingerprint, and nothing has run."""

    reason = "fingerprint_mismatch"


class ReadError(AskError):
    """A host has refused or failed to read states, or a state cannot be decoded; see `reason`."""

    reason = "decode"


class IndexBuilding(ReadError):
    """The index does not cover all states yet. Try again later."""


class EmptyGroup(TellError, AskError):
    """The group has no members, so the message was not sent."""

    reason = "empty_group"


class NoHost(TellError, AskError):
    """No known member hosts the entity kind, so the message was not sent."""

    reason = "no_host"


class NoContact(EmptyGroup, NoHost):
    """The node has not reached its cluster since it started, so the message was not sent."""

    reason = "no_contact"


def make(name: str, text: str, reason: str, may_have_run: bool, formats: list[str]) -> Error:
    """Create the exception for a Rust error. The extension calls this function by name."""
    if name in ("StartError", "ReadError", "PublishError", "SubscribeError", "Error"):
        for rust_hint, python_hint in _HINTS.items():
            text = text.replace(rust_hint, python_hint)
    error = _CLASSES[name](text)
    if isinstance(error, AskError) and reason:
        error.reason, error.may_have_run = reason, may_have_run
    if isinstance(error, (PublishError, SubscribeError)):
        error.reason = reason
    if isinstance(error, (TellError, AskError)) and formats:
        error.formats = tuple(formats)
    return error


def describe(error: BaseException) -> str:
    """Format an exception as `Type: message`, for transmission to the caller."""
    text = safe_str(error)
    if type(error).__name__.endswith("ExceptionGroup"):
        text = "; ".join([text, *map(describe, getattr(error, "exceptions", ())[:3])])
    return f"{type(error).__name__}: {text}" if text else type(error).__name__


def leaf_errors(error: BaseException) -> list[BaseException]:
    """Return the exceptions in an exception group, at any depth, or else the exception itself."""
    # Python 3.10 has exception groups only as a backport.
    if not any(cls.__name__ == "BaseExceptionGroup" for cls in type(error).__mro__):
        return [error]
    return [leaf for each in getattr(error, "exceptions", ()) for leaf in leaf_errors(each)]


def safe_str(value: object) -> str:
    """Return `str(value)` as valid UTF-8, or a placeholder if `__str__` raises."""
    try:
        return str(value).encode(errors="backslashreplace").decode()
    except Exception:
        return "<str() failed>"


_HINTS: Final[dict[str, str]] = {
    "call `transport(Tls::new(identity))`, which requires the `tls` feature": (
        "pass `tls=Tls(certificate, key, authorities)`"
    ),
    "call `persist_in` and `readable`": "pass `store` and `readable=True`",
    "call `persist_in` and `editable`": "pass `store` and `editable=True`",
    "call `only_host`": "pass `only_host=True`",
    "call `members_file` on every node": "pass `members_file` to every node",
    "use a lease backend (`database` or `lease`), or call `single_node`": (
        "use a lease backend (a PostgreSQL `database`, or `kubernetes`), or run alone with "
        "a `file:` URL as `database`"
    ),
    "declare it with `index`": "declare it in `indexes`",
    "call `allow_plaintext`": "pass `allow_plaintext=True`",
    "with `allow_subscribers`": "with `allow_subscribers=True`",
    "call `advertise` with a reachable address": (
        "set `advertise` to an endpoint that peers can reach"
    ),
}
"""The hints about the Rust API in errors, and their Python equivalents."""
_CLASSES: Final[dict[str, type[Error]]] = {
    cls.__name__: cls
    for cls in (
        Error,
        StartError,
        ResolveError,
        MessageError,
        TellError,
        Full,
        PublishError,
        SubscribeError,
        AskError,
        AskTimeout,
        ActorFailed,
        StreamLost,
        Unreached,
        UnexpectedReply,
        EmptyGroup,
        OutcomeUnknown,
        FingerprintMismatch,
        ReadError,
        IndexBuilding,
        NoContact,
        NoHost,
    )
}
