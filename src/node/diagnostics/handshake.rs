//! Failed handshakes, as events for programs and as diagnostics for operators.

use crate::address::{Address, Uid};
use crate::diagnostic::{Code, Diagnostic, Subject, SubjectKind};
use crate::event::{NodeEvent, OneLine};
use crate::transport::LinkError;

/// A handshake that this node or its peer has refused.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct HandshakeFailure {
    /// The address that this node dialled, or that the peer claimed.
    pub(crate) peer: Option<Address>,
    /// The incarnation that this node has refused.
    pub(crate) uid: Option<Uid>,
    pub(crate) caller: Caller,
    /// The address that an anonymous peer advertises, and at which it does not answer.
    pub(crate) disputed: Option<Address>,
    pub(crate) error: LinkError,
}

/// How far the peer's address identifies the peer. The variants carry the host of the connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Caller {
    /// A node that this node has dialled, or knows already.
    Known,
    /// A node with an address that is new to this node, and that may be made up.
    Stranger(String),
    /// A client. A client has a different address each time.
    Client(String),
    /// A peer that has sent no address, or the address of another node.
    Anonymous(String),
}

impl HandshakeFailure {
    /// Creates the failure of a handshake with a node that this node knows.
    pub(crate) fn of_peer(peer: &Address, uid: Option<Uid>, error: LinkError) -> Self {
        Self { peer: Some(peer.clone()), uid, caller: Caller::Known, disputed: None, error }
    }

    /// Creates the failure of a connection from `host` whose peer has not identified itself.
    pub(crate) fn of_host(host: &str, error: LinkError) -> Self {
        let caller = Caller::Anonymous(host.to_owned());
        Self { peer: None, uid: None, caller, disputed: None, error }
    }

    /// Returns the peer's address, if it identifies the peer.
    pub(crate) fn named_peer(&self) -> Option<&Address> {
        self.peer.as_ref().filter(|_| matches!(self.caller, Caller::Known | Caller::Stranger(_)))
    }

    /// Returns the host of the connection, if the peer's address does not identify the peer.
    pub(crate) fn host(&self) -> Option<&str> {
        match &self.caller {
            Caller::Known => None,
            Caller::Stranger(host) | Caller::Client(host) | Caller::Anonymous(host) => Some(host),
        }
    }

    /// Returns the name under which a peer's failures are limited, so that one peer cannot
    /// displace the others. Failures of this node's own dials have no such limit.
    pub(crate) fn origin(&self) -> Option<&str> {
        self.host().or(self.uid.and(self.peer.as_ref()).map(Address::as_str))
    }

    pub(crate) fn event(&self) -> NodeEvent {
        let error = &self.error;
        let why = match &self.caller {
            Caller::Known => error.to_string(),
            Caller::Stranger(host) => format!("{error}; it has called from {host}"),
            Caller::Client(host) => format!("{host}: {error}; it is a client"),
            Caller::Anonymous(host) => format!("{host}: {error}"),
        };
        NodeEvent::HandshakeRefused { peer: self.peer.clone(), uid: self.uid, why }
    }

    /// Returns the event as people see it: without an address that does not identify the peer.
    pub(crate) fn describe(&self) -> NodeEvent {
        Self { peer: self.named_peer().cloned(), ..self.clone() }.event()
    }

    pub(crate) fn diagnostic(&self) -> Diagnostic {
        let subject = match (&self.caller, self.named_peer()) {
            (Caller::Client(host), _) => Subject::new(SubjectKind::Client, host),
            (_, Some(peer)) => Subject::from(peer),
            _ => Subject::new(SubjectKind::Host, self.host().unwrap_or_default()),
        };
        let message = format!("a handshake was refused: {}", OneLine(self.error.summary()));
        let mut diagnostic =
            Diagnostic::new(Code::HandshakeRefused, subject, message).caused_by(self.error.code());
        if let Some(detail) = self.error.detail() {
            diagnostic = diagnostic.with_detail(OneLine(detail));
        }
        if let Caller::Stranger(host) = &self.caller {
            diagnostic = diagnostic.with_detail(format_args!("it has called from {host}"));
        }
        diagnostic
    }
}
