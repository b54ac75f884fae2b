//! Link errors: why a connection to a peer could not be opened, or has ended.

use std::{fmt, io};

use crate::diagnostic::Code;

/// The reason why a link to a peer could not be opened, or has ended.
///
/// The [kind](Self::kind) determines how the node reacts, and the message is human-readable. For
/// example, the first seed does not form a new cluster while the other seeds reject its
/// credentials, because those seeds may be in a cluster already.
///
/// A custom transport classifies a failure by converting a `LinkError` into the [`io::Error`] that
/// a dial, read or write returns:
///
/// ```
/// use std::io;
/// use tellwire::transport::{LinkError, LinkErrorKind};
///
/// let error = io::Error::from(LinkError::new(LinkErrorKind::Authentication, "token expired"));
/// assert_eq!(error.kind(), io::ErrorKind::PermissionDenied);
/// assert_eq!(error.to_string(), "token expired");
/// ```
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct LinkError {
    kind: LinkErrorKind,
    code: Code,
    message: String,
    summary: String,
    detail: Option<String>,
}

/// The category of a [`LinkError`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum LinkErrorKind {
    /// The peer's host name has no address.
    Dns,
    /// No connection could be established.
    Connect,
    /// A dial, a handshake or an established link has timed out.
    Timeout,
    /// One side uses TLS, and the other side does not.
    TlsMismatch,
    /// The peer closed the connection during the TLS handshake. The peer may not use TLS, or may
    /// be shutting down.
    TlsInterrupted,
    /// This node rejects the peer's certificate.
    PeerCertificate,
    /// The peer rejects this node's certificate.
    OwnCertificate,
    /// Authentication has failed for another reason, such as a different shared secret.
    Authentication,
    /// A node has refused the handshake for a reason other than authentication.
    Refused,
    /// One side has closed the link.
    Closed,
    /// Any other failure.
    Other,
}

impl LinkError {
    /// Creates an error. The message is shown in logs and by `explain`, so it must not contain
    /// secrets.
    pub fn new(kind: LinkErrorKind, message: impl Into<String>) -> Self {
        let message = message.into();
        Self { kind, code: kind.code(), summary: message.clone(), message, detail: None }
    }

    /// Sets a code that is more specific than the code of the error's kind.
    #[must_use]
    pub fn with_code(self, code: Code) -> Self {
        Self { code, ..self }
    }

    /// Sets the [summary](Self::summary) and the remaining detail. Use this method if the message
    /// contains a time or an address, so that repeated failures can be deduplicated.
    #[must_use]
    pub fn with_summary(self, summary: impl Into<String>, detail: Option<String>) -> Self {
        Self { summary: summary.into(), detail, ..self }
    }

    /// Replaces the message, and keeps the classification and the summary.
    #[must_use]
    pub fn with_message(self, message: impl Into<String>) -> Self {
        Self { message: message.into(), ..self }
    }

    /// Returns the code that diagnostics report as their cause.
    #[must_use]
    pub fn code(&self) -> Code {
        self.code
    }

    /// Returns the part of the message that is the same for each peer and each occurrence.
    #[must_use]
    pub fn summary(&self) -> &str {
        &self.summary
    }

    /// Returns the part of the reason that the summary leaves out.
    #[must_use]
    pub fn detail(&self) -> Option<&str> {
        self.detail.as_deref()
    }

    /// Returns the summary and the detail, for a line that names the peer already.
    #[must_use]
    pub fn reason(&self) -> String {
        match &self.detail {
            Some(detail) => format!("{}; {detail}", self.summary),
            None => self.summary.clone(),
        }
    }

    /// Returns the category of the error.
    #[must_use]
    pub fn kind(&self) -> LinkErrorKind {
        self.kind
    }

    /// Returns the human-readable message. The wording may change in any release.
    #[must_use]
    pub fn message(&self) -> &str {
        &self.message
    }

    /// Returns an error of the same kind, whose message starts with `context`.
    #[must_use]
    pub fn context(self, context: impl fmt::Display) -> Self {
        Self { message: format!("{context}: {}", self.message), ..self }
    }
}

impl LinkErrorKind {
    fn code(self) -> Code {
        match self {
            Self::Dns => Code::LinkDns,
            Self::Connect => Code::LinkConnect,
            Self::Timeout => Code::LinkTimeout,
            Self::TlsMismatch | Self::TlsInterrupted => Code::TlsMismatch,
            Self::PeerCertificate => Code::TlsPeerCertificate,
            Self::OwnCertificate => Code::TlsOwnCertificate,
            Self::Authentication => Code::AuthFailed,
            Self::Refused => Code::LinkRefused,
            Self::Closed => Code::LinkClosed,
            Self::Other => Code::LinkFailed,
        }
    }

    /// Returns whether either side has rejected the other side's credentials. Such a failure shows
    /// that the peer is running, and persists until an operator intervenes.
    #[must_use]
    pub fn is_authentication(self) -> bool {
        matches!(self, Self::PeerCertificate | Self::OwnCertificate | Self::Authentication)
    }
}

impl From<LinkError> for io::Error {
    fn from(error: LinkError) -> Self {
        let kind = match error.kind {
            kind if kind.is_authentication() => io::ErrorKind::PermissionDenied,
            LinkErrorKind::TlsMismatch | LinkErrorKind::TlsInterrupted => {
                io::ErrorKind::PermissionDenied
            }
            LinkErrorKind::Connect => io::ErrorKind::ConnectionRefused,
            LinkErrorKind::Timeout => io::ErrorKind::TimedOut,
            _ => io::ErrorKind::Other,
        };
        Self::new(kind, error)
    }
}
