//! Handshake failure reporting: events for programs, and diagnostics for operators.
//!
//! A node keeps at most eight refused handshakes for each caller, and 256 for all callers. A caller
//! cannot displace the failures of the node's own dials. `tellwire events` lists each refusal once
//! per 15 minutes, with at most 32 for each cause code and eight of those for one caller.
//!
//! A caller is identified by its address if the node knows that address, and otherwise by its IP
//! address; all callers on a Unix socket count as one. Callers from another system, and callers
//! that have dialled the wrong address, are logged at INFO, once a minute.

use crate::address::{Address, Uid};
use crate::diagnostic::{Code, Diagnostic, Subject, SubjectKind};
use crate::event::{NodeEvent, OneLine};
use crate::transport::LinkError;

/// A handshake refused by this node or by its peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct HandshakeFailure {
    /// The address dialled by this node or claimed by the peer.
    pub(crate) peer: Option<Address>,
    /// The UID of the incarnation refused by this node.
    pub(crate) uid: Option<Uid>,
    pub(crate) caller: Caller,
    /// The advertised address of an anonymous peer, if the peer does not answer there.
    pub(crate) disputed: Option<Address>,
    pub(crate) error: LinkError,
}

/// How reliably the peer's address identifies the peer. Each `String` is the remote host of the
/// connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Caller {
    /// A node that this node has dialled or already knows.
    Known,
    /// A node whose address is new to this node, and may be spoofed.
    Unknown(String),
    /// A client. Clients have a different address on each start.
    Client(String),
    /// A peer that has sent no address, or the address of another node.
    Anonymous(String),
}

impl HandshakeFailure {
    /// Creates a failure for a handshake with a known node.
    pub(crate) fn of_peer(peer: &Address, uid: Option<Uid>, error: LinkError) -> Self {
        Self { peer: Some(peer.clone()), uid, caller: Caller::Known, disputed: None, error }
    }

    /// Creates a failure for a connection from `host` whose peer has not identified itself.
    pub(crate) fn of_host(host: &str, error: LinkError) -> Self {
        let caller = Caller::Anonymous(host.to_owned());
        Self { peer: None, uid: None, caller, disputed: None, error }
    }

    /// Returns the peer's address, if it identifies the peer.
    pub(crate) fn named_peer(&self) -> Option<&Address> {
        self.peer.as_ref().filter(|_| matches!(self.caller, Caller::Known | Caller::Unknown(_)))
    }

    /// Returns the host of the connection, if the peer's address does not identify the peer.
    pub(crate) fn host(&self) -> Option<&str> {
        match &self.caller {
            Caller::Known => None,
            Caller::Unknown(host) | Caller::Client(host) | Caller::Anonymous(host) => Some(host),
        }
    }

    /// Returns the key for the per-origin limit on failures, which prevents one peer from
    /// displacing the failures of other peers. Returns `None` for this node's own dials, which have
    /// no such limit.
    pub(crate) fn origin(&self) -> Option<&str> {
        self.host().or(self.uid.and(self.peer.as_ref()).map(Address::as_str))
    }

    pub(crate) fn event(&self) -> NodeEvent {
        let error = &self.error;
        let reason = match &self.caller {
            Caller::Known => error.to_string(),
            Caller::Unknown(host) => format!("{error}; it has called from {host}"),
            Caller::Client(host) => format!("{host}: {error}; the peer is a client"),
            Caller::Anonymous(host) => format!("{host}: {error}"),
        };
        NodeEvent::HandshakeRefused { peer: self.peer.clone(), uid: self.uid, why: reason }
    }

    /// Returns the event for display, omitting an address that does not identify the peer.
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
        if let Caller::Unknown(host) = &self.caller {
            diagnostic = diagnostic.with_detail(format_args!("it has called from {host}"));
        }
        diagnostic
    }
}
