"""Python bindings for tellwire, a library for remote actors and clustering.

A `Node` joins a cluster or connects as a client. Declare message classes with `message`, register
handlers with `Node.actor`, `Node.spawn` or `Node.entities`, and send messages through a `Ref`, a
`Group` or an `Entity`. The exception classes derive from `Error`, and the logger is named `tellwire`.
"""

import atexit
import os

from tellwire import _native
from tellwire._cluster import Cluster, ClusterEvent, DeadLetter, Member
from tellwire._collections import Collection, RowPage
from tellwire._context import Context
from tellwire._entity_ref import Entity, PendingMessage
from tellwire._errors import (
    ActorFailed,
    AskError,
    AskTimeout,
    EmptyGroup,
    Error,
    FingerprintMismatch,
    Full,
    IndexBuilding,
    MessageError,
    NoContact,
    NoHost,
    OutcomeUnknown,
    PublishError,
    ReadError,
    ResolveError,
    StartError,
    StreamLost,
    SubscribeError,
    TellError,
    UnexpectedReply,
    Unreached,
)
from tellwire._handlers import on
from tellwire._handles import EntityType, TaskType
from tellwire._kubernetes import Kubernetes
from tellwire._limits import GiveUp, Limit, RetryAfter
from tellwire._messages import message, model
from tellwire._node import Node, Tls, before_fork, forked
from tellwire._paths import ActorPath, TypedPath
from tellwire._queries import Page
from tellwire._refs import Group, GroupChange, Ref, Terminated
from tellwire._replies import Reply
from tellwire._rows import Rows
from tellwire._subscriptions import Gap, Subscription
from tellwire._turn_context import EntityContext, GaveUp, Refuse, Reminder, TaskContext
from tellwire._values import Err, Ok, Result
from tellwire._verify import VerifyReport

__all__ = [
    "ActorFailed",
    "ActorPath",
    "AskError",
    "AskTimeout",
    "Cluster",
    "ClusterEvent",
    "Collection",
    "Context",
    "DeadLetter",
    "EmptyGroup",
    "Entity",
    "EntityContext",
    "EntityType",
    "Err",
    "Error",
    "FingerprintMismatch",
    "Full",
    "Gap",
    "GaveUp",
    "GiveUp",
    "Group",
    "GroupChange",
    "IndexBuilding",
    "Kubernetes",
    "Limit",
    "Member",
    "MessageError",
    "NoContact",
    "NoHost",
    "Node",
    "Ok",
    "OutcomeUnknown",
    "Page",
    "PendingMessage",
    "PublishError",
    "ReadError",
    "Ref",
    "Refuse",
    "Reminder",
    "Reply",
    "ResolveError",
    "Result",
    "RetryAfter",
    "RowPage",
    "Rows",
    "StartError",
    "StreamLost",
    "SubscribeError",
    "Subscription",
    "TaskContext",
    "TaskType",
    "TellError",
    "Terminated",
    "Tls",
    "TypedPath",
    "UnexpectedReply",
    "Unreached",
    "VerifyReport",
    "message",
    "model",
    "on",
]

atexit.register(_native.shutdown_all)
os.register_at_fork(before=before_fork, after_in_child=forked)
