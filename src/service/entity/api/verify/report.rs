//! The result of verifying a kind.

use std::collections::BTreeSet;
use std::fmt;

use crate::codec::describe_parts;
use crate::event::OneLine;

/// The result of [`Store::verify`](crate::Store::verify). It names keys and types, but never the
/// contents of a state or a message.
///
/// The report is displayed as follows:
///
/// ```text
/// kind `order`: FAILED (1203 decoded, 1 failed)
///   state json:shop.v1.Order: 1200 decoded
///   message json:shop.v1.Command: 3 decoded, 1 failed
/// first failures:
///   key `o-17`, message json:shop.v1.Command (ID 42): the value does not fit this build's type: …
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
#[must_use = "undecodable data is not an error; check `is_ok`"]
pub struct VerifyReport {
    /// The name of the kind.
    pub kind: String,
    /// The counts for each stored type, ordered by role and wire name.
    pub types: Vec<TypeCount>,
    /// The first 10 failures for each entry of `types`.
    pub failures: Vec<VerifyFailure>,
    /// If nothing is stored for the kind, the names of up to 100 kinds that do have states or
    /// messages. They reveal a wrong store or a renamed kind, which [`is_ok`](Self::is_ok) accepts.
    pub other_kinds: Option<Vec<String>>,
}

/// The number of stored values with the same role and type.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct TypeCount {
    /// What the values are used for.
    pub role: StoredRole,
    /// The stored type, as `codec:manifest`.
    pub wire_name: String,
    /// The values that this build can decode.
    pub decoded: u64,
    /// The values that this build cannot decode or index.
    pub failed: u64,
    /// The replies skipped for lack of an [`outcome`](super::VerifyBuilder::outcome) type, or the
    /// rows skipped for lack of their [`collection`](super::VerifyBuilder::collection).
    pub unchecked: u64,
    /// The decoded values that were stored without a layout, and that no `earlier` describes. They
    /// are read by position, so a change of their type may have gone unnoticed.
    pub without_layout: u64,
    /// This build's formats of the types of those values. Before changing such a type, add its
    /// format to its registration as `earlier`. A format is right only if the type has not changed
    /// since the values were written.
    pub earlier: BTreeSet<String>,
}

/// A stored value that this build cannot decode or index.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct VerifyFailure {
    /// The key of the entity that would fail.
    pub key: String,
    /// The ID of the stored message that holds the value, or `None` for a state or a row.
    pub message_id: Option<u64>,
    /// The collection and the ID of the row that holds the value.
    pub row: Option<(String, String)>,
    /// What the value is used for.
    pub role: StoredRole,
    /// The stored type, as `codec:manifest`.
    pub wire_name: String,
    /// The class of the failure.
    pub fault: VerifyFault,
    /// The error of the codec or the index, which never quotes the value.
    pub cause: Option<String>,
}

/// What an entity uses a stored value for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum StoredRole {
    /// The state of an entity.
    State,
    /// A reminder, a post, a request, or the input of a task.
    Message,
    /// The message that an entity receives when its request or task ends.
    Continuation,
    /// The reply to a request, or the output of a task.
    Outcome,
    /// A row of a collection.
    Row,
}

/// The reason why a stored value cannot be decoded or indexed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum VerifyFault {
    /// The stored type is not a version of any type that was named for the kind.
    #[error("the kind does not accept this type or version")]
    UnknownType,
    /// The value was written with another schema hash.
    #[error("the type has changed without a new version")]
    SchemaMismatch,
    /// The codec rejects the value, for example after a variant or a field was renamed.
    #[error("the value does not fit this build's type")]
    Undecodable,
    /// The schedule of a recurring reminder cannot be parsed.
    #[error("the schedule is invalid, or needs the `cron` feature")]
    Schedule,
    /// An [index](super::VerifyBuilder::index) function fails on the state, or returns values that
    /// no index can hold.
    #[error("the state cannot be indexed")]
    Unindexable,
}

impl VerifyReport {
    /// Returns whether no value has failed.
    #[must_use]
    pub fn is_ok(&self) -> bool {
        self.failed() == 0
    }

    /// Returns the number of values that were decoded.
    #[must_use]
    pub fn decoded(&self) -> u64 {
        self.types.iter().map(|count| count.decoded).sum()
    }

    /// Returns the number of values that have failed.
    #[must_use]
    pub fn failed(&self) -> u64 {
        self.types.iter().map(|count| count.failed).sum()
    }

    /// Returns the number of values that this build may misread, although they have not failed:
    /// those that were [skipped](TypeCount::unchecked), and those that were decoded
    /// [without a layout](TypeCount::without_layout).
    #[must_use]
    pub fn unchecked(&self) -> u64 {
        self.types.iter().map(|count| count.unchecked + count.without_layout).sum()
    }
}

impl fmt::Display for VerifyReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = OneLine(&self.kind);
        let verdict = if self.is_ok() { "ok" } else { "FAILED" };
        write!(
            f,
            "kind `{kind}`: {verdict} ({} decoded, {} failed)",
            self.decoded(),
            self.failed()
        )?;
        if self.unchecked() > 0 {
            write!(f, ", {} unchecked", self.unchecked())?;
        }
        if let Some(others) = &self.other_kinds {
            f.write_str("\n  nothing is stored for this kind; the store has ")?;
            f.write_str(if others.is_empty() { "no entities" } else { "the kinds" })?;
            for (place, other) in others.iter().enumerate() {
                write!(f, "{} `{}`", if place == 0 { "" } else { "," }, OneLine(other))?;
            }
        }
        self.types.iter().try_for_each(|count| write!(f, "\n  {count}"))?;
        if !self.failures.is_empty() {
            f.write_str("\nfirst failures:")?;
        }
        self.failures.iter().try_for_each(|failure| write!(f, "\n  {failure}"))
    }
}

impl fmt::Display for TypeCount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}: {} decoded", self.role, type_name(&self.wire_name), self.decoded)?;
        if self.failed > 0 {
            write!(f, ", {} failed", self.failed)?;
        }
        if self.unchecked > 0 {
            let method = if self.role == StoredRole::Row { "collection" } else { "outcome" };
            write!(f, ", {} unchecked (name the type with `{method}`)", self.unchecked)?;
        }
        if self.without_layout > 0 {
            let count = self.without_layout;
            write!(
                f,
                "\n    {count} unchecked, because they have no layout; before changing the type, \
                 register it with the following, which is right only if the type is \
                 unchanged since they were written:"
            )?;
            self.earlier.iter().try_for_each(|it| write!(f, "\n      earlier = \"{it}\""))?;
        }
        Ok(())
    }
}

impl fmt::Display for VerifyFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "key `{}`, {} {}", OneLine(&self.key), self.role, type_name(&self.wire_name))?;
        if let Some(id) = self.message_id {
            write!(f, " (ID {id})")?;
        }
        if let Some((collection, id)) = &self.row {
            write!(f, " (`{}`, ID `{}`)", OneLine(collection), OneLine(id))?;
        }
        write!(f, ": {}", self.fault)?;
        self.cause.iter().try_for_each(|cause| write!(f, ": {}", OneLine(cause)))
    }
}

impl fmt::Display for StoredRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::State => "state",
            Self::Message => "message",
            Self::Continuation => "continuation",
            Self::Outcome => "outcome",
            Self::Row => "row",
        })
    }
}

/// Returns a wire name, followed by the parts of a composite, whose manifest is only a hash.
fn type_name(wire_name: &str) -> String {
    let (_, manifest) = wire_name.split_once(':').unwrap_or_default();
    format!("{}{}", OneLine(wire_name), describe_parts(manifest))
}
