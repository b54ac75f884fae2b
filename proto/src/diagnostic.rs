//! Diagnostics: problems that an operator should know about, identified by stable codes.
//!
//! Logs, `tellwire explain`, metrics and the dashboard all report the same [`Code`]s. Programs and
//! alerts should match on the code and the [`Subject`]; the wording of a message may change in any
//! release.
//!
//! ```
//! use tellwire::diagnostic::{Code, Diagnostic, Subject};
//!
//! let problem = Diagnostic::new(Code::SingletonNoHost, Subject::singleton("billing"), "no host");
//! assert_eq!(problem.code.as_str(), "singleton.no_host");
//! assert_eq!(problem.to_string(), "singleton `billing`: no host");
//! ```

mod code;
mod dedup;
mod group;

use std::fmt;

use serde::{Deserialize, Serialize};

pub use self::code::Code;
pub use self::dedup::deduplicate;
pub use self::group::{Group, group, lines};
use crate::address::Address;
use crate::event::brief;
use crate::link_error::LinkError;

/// A problem that affects a single subject.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Diagnostic {
    /// The kind of problem.
    pub code: Code,
    /// The affected component.
    pub subject: Subject,
    /// The address of the node that hosts the subject, if the subject is not a node itself.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// The underlying problem, if known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cause: Option<Code>,
    /// A human-readable description, without the subject. The message does not change while the
    /// problem lasts.
    pub message: String,
    /// Information that changes over time or depends on the reporting node, such as a count.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub detail: Option<String>,
}

/// The component that a [`Diagnostic`] concerns.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Subject {
    /// The kind of subject.
    pub kind: SubjectKind,
    /// The subject's address, path or name; empty for the cluster.
    pub name: String,
}

/// The kind of a [`Subject`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum SubjectKind {
    /// The cluster as a whole.
    #[default]
    Cluster,
    /// A data centre.
    DataCentre,
    /// A node, named by its address.
    Node,
    /// A host whose nodes are not known by address.
    Host,
    /// A client, named by its host.
    Client,
    /// An actor, named by its full path.
    Actor,
    /// A singleton.
    Singleton,
    /// A kind of entities.
    Entities,
    /// A journal.
    Journal,
    /// A message type.
    Message,
    /// A kind that only a newer version knows.
    #[serde(other)]
    Unknown,
}

impl Diagnostic {
    /// Creates a diagnostic. Control characters in the message are escaped.
    pub fn new(code: Code, subject: impl Into<Subject>, message: impl fmt::Display) -> Self {
        let message = brief(message, MAX_LINE_BYTES);
        Self { code, subject: subject.into(), message, ..Self::default() }
    }

    /// Sets the underlying problem.
    #[must_use]
    pub fn caused_by(self, cause: impl Into<Option<Code>>) -> Self {
        Self { cause: cause.into(), ..self }
    }

    /// Sets the node that hosts the subject.
    #[must_use]
    pub fn on_node(self, node: &Address) -> Self {
        Self { node: Some(node.to_string()), ..self }
    }

    /// Appends to the [detail](Self::detail).
    #[must_use]
    pub fn with_detail(self, detail: impl fmt::Display) -> Self {
        let detail = match &self.detail {
            Some(earlier) => brief(format_args!("{earlier}; {detail}"), MAX_LINE_BYTES),
            None => brief(detail, MAX_LINE_BYTES),
        };
        Self { detail: Some(detail), ..self }
    }

    /// Makes a link error the cause, and appends its reason to the detail.
    #[must_use]
    pub fn with_link_error(self, error: Option<&LinkError>) -> Self {
        match error {
            Some(error) => self.caused_by(error.code()).with_detail(error.reason()),
            None => self,
        }
    }

    /// Returns whether the subject is the node with this address, or is hosted by that node.
    #[must_use]
    pub fn is_about(&self, address: &str) -> bool {
        self.address() == Some(address)
    }

    /// Returns the address of the subject, or of the subject's host node.
    fn address(&self) -> Option<&str> {
        if self.subject.kind == SubjectKind::Node {
            return Some(&self.subject.name);
        }
        self.node.as_deref()
    }
}

impl AsRef<Self> for Diagnostic {
    fn as_ref(&self) -> &Self {
        self
    }
}

/// Formats the diagnostic as a single line: the subject, the message, and the detail in
/// parentheses.
impl fmt::Display for Diagnostic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&group::line(&[self]))
    }
}

impl Subject {
    /// Creates a subject. Control characters in the name are escaped.
    pub fn new(kind: SubjectKind, name: impl fmt::Display) -> Self {
        Self { kind, name: brief(name, MAX_LINE_BYTES) }
    }

    /// Returns the subject of a problem with the whole cluster.
    #[must_use]
    pub fn cluster() -> Self {
        Self::default()
    }

    /// Returns the subject for a singleton.
    #[must_use]
    pub fn singleton(name: &str) -> Self {
        Self::new(SubjectKind::Singleton, name)
    }

    /// Returns the subject for a kind of entities.
    #[must_use]
    pub fn entities(kind: &str) -> Self {
        Self::new(SubjectKind::Entities, kind)
    }

    /// Returns the subject for a journal.
    #[must_use]
    pub fn journal(name: &str) -> Self {
        Self::new(SubjectKind::Journal, name)
    }
}

impl From<&Address> for Subject {
    fn from(node: &Address) -> Self {
        Self::new(SubjectKind::Node, node)
    }
}

/// The maximum length of a line in bytes. A line can list several long addresses before its remedy.
pub(crate) const MAX_LINE_BYTES: usize = 4 * 1_024;
