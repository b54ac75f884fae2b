//! Compatibility with released versions, which exchange diagnostics as text.

/// Phrases that released command-line tools search for in a node's replies, to choose their exit
/// code or their next step. The phrases must not change or be removed from the replies.
pub mod phrase {
    /// In an error: the queried node does not accept queries from the caller.
    pub const TAKES_NO_QUESTIONS: &str = "takes no questions";
    /// In an error, between the node and the reason: a command may or may not have run.
    pub const MAY_BE_TAKEN: &str = ": the order may have been taken; look at `tellwire members`: ";
    /// In an error, after the node: a forwarded query did not reach its target.
    pub const NOT_REACHED: &str = "the peer was not reached: ";
    /// At the end of an error: the queried node is shutting down.
    pub const NODE_STOPPED: &str = "node stopped";
    /// In an error: the node cannot parse the query.
    pub const UNKNOWN_QUERY: &str = "does not know this question";
    /// At the end of an error: a `join` command repeats the previous command.
    pub const REPEATED_JOIN: &str = "through these seeds already";
    /// At the end of an error: a message to an entity kind has no key.
    pub const NO_ENTITY_KEY: &str = "does not say for which key it is";
    /// In a problem: the node will not join a cluster again.
    pub const STAYS_OUT: &str = "it stays out until it is started again";
    /// In a problem: the node's process was paused.
    pub const MAY_BE_REMOVED: &str = "may have been removed meanwhile";
    /// In a problem: the first seed cannot form a cluster.
    pub const FORMS_NO_CLUSTER: &str = "forms no cluster";
    /// In a problem or an explanation, after a node: the node is in another cluster.
    pub const OTHER_CLUSTER: &str = "belongs to another cluster";
    /// At the end of such a line: the clusters are about to merge.
    pub const ABOUT_TO_MERGE: &str = "the two are about to become one";
    /// At the end of such a line: the clusters are configured not to merge.
    pub const KEPT_APART: &str = "`Islands::KeepApart`";
    /// In the refusal of a sync: the server cannot decompress records.
    pub const RECORDS_ARE_COMPRESSED: &str = "are compressed";
    /// The same, from a server of the first releases.
    pub const CANNOT_UNPACK: &str = "cannot unpack";
    /// In the error of an entity: the commit of the turn has an unknown outcome.
    pub const MAY_BE_STORED: &str = "; the change may be stored";
    /// In the error of a store: the write has an unknown outcome.
    pub const MAY_BE_COMMITTED: &str = "; the write may still have been committed";

    /// Returns whether an error contains [`MAY_BE_STORED`] or [`MAY_BE_COMMITTED`].
    #[must_use]
    pub fn says_outcome_is_unknown(error: &str) -> bool {
        error.contains(MAY_BE_STORED) || error.contains(MAY_BE_COMMITTED)
    }
}

/// Returns an error message without the suffixes that change between occurrences.
#[deprecated(note = "use `LinkError::summary`")]
#[expect(deprecated, reason = "the constants are deprecated with this function")]
pub fn cause(why: &str) -> &str {
    let suffixes = [CHECKED_AT, ", and now it is ", CALLED_FROM];
    suffixes.iter().fold(why, |why, suffix| why.split(suffix).next().unwrap_or(why))
}

/// Precedes the host of a refused peer in an event.
#[deprecated(note = "the wording of events is not API")]
pub const CALLED_FROM: &str = "; it has called from ";
/// Precedes the time at which a certificate was rejected in an event.
#[deprecated(note = "the wording of events is not API")]
pub const CHECKED_AT: &str = ", and was checked at ";
