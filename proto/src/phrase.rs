//! The phrases that identify an error which travels between nodes as text.
//!
//! The failure of an ask carries only a message, so nodes and the command-line tool classify the
//! failure by these phrases. Every released version both writes and matches them, which makes them
//! part of the protocol: a phrase must not change or disappear from its error.

/// The queried node does not accept queries from the caller.
pub const TAKES_NO_QUESTIONS: &str = "takes no questions";
/// Between the node and the reason: a command may or may not have run.
pub const MAY_BE_TAKEN: &str = ": the order may have been taken; look at `tellwire members`: ";
/// After the node: a forwarded query did not reach its target.
pub const NOT_REACHED: &str = "the peer was not reached: ";
/// After [`NOT_REACHED`]: the queried node is shutting down.
pub const NODE_STOPPED: &str = "node stopped";
/// The node cannot parse the query.
pub const UNKNOWN_QUERY: &str = "does not know this question";
/// At the end of an error: a `join` command repeats the previous command.
pub const REPEATED_JOIN: &str = "through these seeds already";
/// At the end of an error: a message to an entity kind has no key.
pub const NO_ENTITY_KEY: &str = "does not say for which key it is";
/// In the refusal of a sync: the server cannot decompress records.
pub const RECORDS_ARE_COMPRESSED: &str = "are compressed";
/// In the error of an entity: the commit of the turn has an unknown outcome.
pub const MAY_BE_STORED: &str = "; the change may be stored";
/// In the error of a store: the write has an unknown outcome.
pub const MAY_BE_COMMITTED: &str = "; the write may still have been committed";

/// Returns whether an error contains [`MAY_BE_STORED`] or [`MAY_BE_COMMITTED`].
#[must_use]
pub fn says_outcome_is_unknown(error: &str) -> bool {
    error.contains(MAY_BE_STORED) || error.contains(MAY_BE_COMMITTED)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn phrases_are_those_that_released_nodes_match() {
        let pinned = [
            (TAKES_NO_QUESTIONS, "takes no questions"),
            (MAY_BE_TAKEN, ": the order may have been taken; look at `tellwire members`: "),
            (NOT_REACHED, "the peer was not reached: "),
            (NODE_STOPPED, "node stopped"),
            (UNKNOWN_QUERY, "does not know this question"),
            (REPEATED_JOIN, "through these seeds already"),
            (NO_ENTITY_KEY, "does not say for which key it is"),
            (RECORDS_ARE_COMPRESSED, "are compressed"),
            (MAY_BE_STORED, "; the change may be stored"),
            (MAY_BE_COMMITTED, "; the write may still have been committed"),
        ];
        for (phrase, released) in pinned {
            assert_eq!(phrase, released);
        }
    }
}
