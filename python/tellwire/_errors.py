"""What can go wrong. The words are those of the Rust library."""

from __future__ import annotations

import asyncio
import re
import sys
from typing import Final


class Error(Exception):
    """Any error of tellwire."""


class StartError(Error):
    """A node did not start."""


class ResolveError(Error, ValueError):
    """There is no way to that path."""


class MessageError(Error, TypeError):
    """A class that is no message, or has a field that cannot travel."""


class TellError(Error):
    """Nothing was sent."""

    formats: tuple[str, ...] = ()
    """The formats that the peer takes in place of the one at hand."""


class Full(TellError):
    """There is no room at the moment: `send` waits for some."""


class AskError(Error):
    """There is no reply."""

    reason: str = ""
    """What it is called in Rust, as `link_lost`."""
    may_have_run: bool = False
    """Whether the actor may have handled the ask, or may still do so."""
    formats: tuple[str, ...] = ()
    """The formats that the peer takes in place of the one at hand."""


if sys.version_info >= (3, 11):
    _Timeout = TimeoutError
else:

    class _Timeout(asyncio.TimeoutError, TimeoutError):
        """What `asyncio` raises had a class of its own then."""


class AskTimeout(AskError, _Timeout):
    """There was no reply in time."""


class ActorFailed(AskError):
    """The actor has failed, and says why."""


class Unreached(AskError):
    """The actor's node was not reached."""


class UnexpectedReply(AskError):
    """The reply is of another type than was asked for, or cannot be read."""

    reason = "reply"
    may_have_run = True


class EmptyGroup(TellError, AskError):
    """Nobody is in the group."""

    reason = "empty_group"


class NoHost(TellError, AskError):
    """No member runs entities of that kind."""

    reason = "no_host"


def make(name: str, text: str, reason: str, may_have_run: bool, formats: list[str]) -> Error:
    """Make the exception of an error in Rust."""
    if name == "StartError":
        text = _RUST_TLS_HINT.sub("say `tls=Tls(certificate, key, authorities)`", text)
        text = text.replace("call `allow_plaintext`", "say `allow_plaintext=True`")
        text = text.replace("call `advertise`", "say with `advertise` where to be reached")
    error = _CLASSES[name](text)
    if isinstance(error, AskError) and reason:
        error.reason, error.may_have_run = reason, may_have_run
    if isinstance(error, (TellError, AskError)) and formats:
        error.formats = tuple(formats)
    return error


_RUST_TLS_HINT = re.compile(r"call `transport\(Tls::new\(identity\)\)`, of the feature `tls`")
"""Advice for programs in Rust."""
_CLASSES: Final[dict[str, type[Error]]] = {
    cls.__name__: cls
    for cls in (
        Error,
        StartError,
        ResolveError,
        MessageError,
        TellError,
        Full,
        AskError,
        AskTimeout,
        ActorFailed,
        Unreached,
        UnexpectedReply,
        EmptyGroup,
        NoHost,
    )
}
