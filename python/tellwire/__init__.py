"""Python bindings for tellwire, a library for remote actors and clustering.

A `Node` joins a cluster or connects as a client. Declare message classes with `message`, register
handlers with `Node.actor` or `Node.spawn`, and send messages through a `Ref`, a `Group` or an
`Entity`. The library's exception classes derive from `Error`, and the logger is named `tellwire`.
"""

import atexit
import os

from tellwire import _native
from tellwire._actor import Context, Reply, on
from tellwire._cluster import Cluster, ClusterEvent, DeadLetter, Member
from tellwire._errors import (
    ActorFailed,
    AskError,
    AskTimeout,
    EmptyGroup,
    Error,
    Full,
    MessageError,
    NoHost,
    ResolveError,
    StartError,
    TellError,
    UnexpectedReply,
    Unreached,
)
from tellwire._messages import message
from tellwire._node import Node, Tls, forked
from tellwire._refs import Entity, Group, GroupChange, Ref, Terminated

__all__ = [
    "ActorFailed",
    "AskError",
    "AskTimeout",
    "Cluster",
    "ClusterEvent",
    "Context",
    "DeadLetter",
    "EmptyGroup",
    "Entity",
    "Error",
    "Full",
    "Group",
    "GroupChange",
    "Member",
    "MessageError",
    "NoHost",
    "Node",
    "Ref",
    "Reply",
    "ResolveError",
    "StartError",
    "TellError",
    "Terminated",
    "Tls",
    "UnexpectedReply",
    "Unreached",
    "message",
    "on",
]

atexit.register(_native.shutdown_all)
os.register_at_fork(after_in_child=forked)
