//! The differences between two schema tables.

use std::fmt;

/// A change to a manifest since a table was committed.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Change {
    /// The manifest was added. This change is compatible.
    Added {
        /// The manifest.
        manifest: String,
    },
    /// The manifest was removed. Messages from peers that still send the manifest are refused.
    Gone {
        /// The manifest.
        manifest: String,
    },
    /// The schema hash has changed or was removed. Messages from peers with a different hash are
    /// refused, so a changed type needs `evolve` or a new manifest.
    Schema {
        /// The manifest.
        manifest: String,
        /// The committed hash.
        before: u64,
        /// The current hash, or `None` if the schema is no longer compared.
        after: Option<u64>,
    },
    /// The manifest now has a schema hash. This change is compatible.
    SchemaAdded {
        /// The manifest.
        manifest: String,
    },
    /// The preferred codec has changed. A peer that supports only the old codec cannot decode the
    /// messages unless the codec is negotiated with the peer.
    FirstCodec {
        /// The manifest.
        manifest: String,
        /// The previous preferred codec.
        before: String,
        /// The current preferred codec.
        after: String,
    },
    /// An additional codec is accepted. This change is compatible.
    CodecAdded {
        /// The manifest.
        manifest: String,
        /// The added codec.
        codec: String,
    },
    /// A codec is no longer accepted. Messages from peers that still send the codec are refused.
    CodecGone {
        /// The manifest.
        manifest: String,
        /// The removed codec.
        codec: String,
    },
    /// The schema hash of a type that declares `evolve` has changed. This change counts as
    /// compatible, because builds match the type's fields by name. If both tables have the type's
    /// layout, [`Refused`](Self::Refused) reports the differences that cannot be converted.
    Evolved {
        /// The manifest.
        manifest: String,
    },
    /// One of the builds refuses values that the other build writes. This change is incompatible
    /// if `scope` is [`Scope::Always`].
    #[non_exhaustive]
    Refused {
        /// The manifest.
        manifest: String,
        /// The build that refuses the values.
        reader: Build,
        /// The fields and variants that lead to the difference, separated by dots. The path is
        /// empty if the value differs as a whole.
        path: String,
        /// The values that are refused.
        scope: Scope,
        /// A description of the difference, for people.
        reason: String,
    },
    /// A row of a [protocol](super::SchemaTable::protocol) has changed.
    #[non_exhaustive]
    Row {
        /// The name of the protocol in the table.
        protocol: String,
        /// The manifest of the row's message.
        manifest: String,
        /// The change.
        change: RowChange,
    },
}

/// A change to the row of a protocol.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum RowChange {
    /// The row was added. This change is compatible, but actors of the earlier build refuse the
    /// row's message.
    Added,
    /// The row was removed, or has become local. Its message is refused if a peer still sends it.
    Removed,
    /// The reply has another type, or the row has become a stream or has ceased to be one. Asks
    /// between the two builds fail after the handler has run.
    Reply {
        /// The committed reply.
        before: String,
        /// The current reply.
        after: String,
    },
    /// The refusal was added, removed or replaced. This change is compatible: successes arrive, and
    /// a caller gets an error for a refusal that it does not expect.
    Refusal {
        /// The manifest of the committed refusal.
        before: Option<String>,
        /// The manifest of the current refusal.
        after: Option<String>,
    },
}

/// One of the two builds that [`changes_to`](super::SchemaTable::changes_to) compares.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Build {
    /// The build of the committed table, which runs during a rollout and after a rollback.
    Earlier,
    /// The build of the table that it is compared with.
    Later,
}

/// The values that a build [refuses](Change::Refused).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Scope {
    /// Every value that contains the path.
    Always,
    /// Only the values that the reader cannot represent: a variant that it lacks, a `None`, or a
    /// number that does not fit. Only
    /// [`refusals_between`](super::SchemaTable::refusals_between) reports these.
    SomeValues,
    /// Only the states and rows of entities, whose next commit would lose or misread the path.
    States,
}

impl Change {
    /// Returns whether the change is incompatible, meaning that nodes of the committed build and
    /// the current build may refuse each other's messages. Removing a schema hash also counts as
    /// incompatible.
    #[must_use]
    pub fn is_incompatible(&self) -> bool {
        match self {
            Self::Gone { .. }
            | Self::Schema { .. }
            | Self::FirstCodec { .. }
            | Self::CodecGone { .. } => true,
            Self::Added { .. }
            | Self::SchemaAdded { .. }
            | Self::CodecAdded { .. }
            | Self::Evolved { .. } => false,
            Self::Refused { scope, .. } => *scope == Scope::Always,
            Self::Row { change, .. } => {
                matches!(change, RowChange::Removed | RowChange::Reply { .. })
            }
        }
    }

    /// Returns the manifest that has changed.
    #[must_use]
    pub fn manifest(&self) -> &str {
        match self {
            Self::Added { manifest }
            | Self::Gone { manifest }
            | Self::Evolved { manifest }
            | Self::Refused { manifest, .. }
            | Self::Row { manifest, .. }
            | Self::Schema { manifest, .. }
            | Self::SchemaAdded { manifest }
            | Self::FirstCodec { manifest, .. }
            | Self::CodecAdded { manifest, .. }
            | Self::CodecGone { manifest, .. } => manifest,
        }
    }
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "`{}` ", self.manifest())?;
        match self {
            Self::Added { .. } => f.write_str("is new"),
            Self::Gone { .. } => f.write_str("was removed"),
            Self::Schema { before, after: Some(after), .. } => {
                write!(f, "has changed its schema from {before:016x} to {after:016x}")
            }
            Self::Schema { before, after: None, .. } => {
                write!(f, "has lost its schema {before:016x}")
            }
            Self::Evolved { .. } => f.write_str("has evolved"),
            Self::Refused { reader, path, scope, reason, .. } => {
                let build = if *reader == Build::Earlier { "earlier" } else { "later" };
                let place = if *scope == Scope::States { " in states and rows" } else { "" };
                let subject =
                    if path.is_empty() { "the value".into() } else { format!("`{path}`") };
                write!(f, "is refused by the {build} build{place} if {subject} {reason}")
            }
            Self::SchemaAdded { .. } => f.write_str("has gained a schema"),
            Self::FirstCodec { before, after, .. } => {
                write!(f, "is sent as {after}, no longer as {before}")
            }
            Self::CodecAdded { codec, .. } => write!(f, "is accepted as {codec} too"),
            Self::CodecGone { codec, .. } => write!(f, "is no longer accepted as {codec}"),
            Self::Row { protocol, change, .. } => {
                write!(f, "in the protocol `{protocol}` {change}")
            }
        }
    }
}

impl fmt::Display for RowChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Added => f.write_str("is a new row"),
            Self::Removed => f.write_str("is no longer a row"),
            Self::Reply { before, after } => {
                write!(f, "is answered with `{after}`, no longer with `{before}`")
            }
            Self::Refusal { before, after } => {
                let [before, after] = [before, after].map(|it| it.as_deref().unwrap_or("none"));
                write!(f, "has changed its refusal from {before} to {after}")
            }
        }
    }
}
