//! Receipts: the replies to idempotent asks, which are stored in the commits of their turns.
//!
//! A receipt is identified by its entity and by the ID that the caller has chosen. A receipt counts
//! until a host deletes it, even after its expiry, so neither a read nor a write consults a clock.

use std::sync::Arc;

use super::EncodedState;

/// A receipt, without the kind and key of its entity.
#[derive(Debug, Clone)]
pub(crate) struct Receipt {
    pub(crate) id: Arc<str>,
    /// The time from which the receipt may be deleted, in milliseconds since the Unix epoch.
    pub(crate) expires: u64,
    /// The [format](crate::format) of the reply, and [the fingerprint](join_fingerprint), if any.
    pub(crate) format: String,
    pub(crate) reply: Vec<u8>,
}

/// A query for some receipts of one entity.
#[derive(Debug, Clone)]
pub(crate) struct ReceiptQuery {
    pub(crate) kind: Arc<str>,
    pub(crate) key: Arc<str>,
    pub(crate) ids: Vec<Arc<str>>,
}

/// The format and the bytes of the stored reply for each ID of a query, in order. The list ends
/// early once it holds [`MAX_REPLY_BYTES`].
pub(crate) type StoredReplies = Vec<Option<EncodedState>>;

/// Appends a fingerprint to the format of a reply, in the manner of an
/// [attribute](super::attributes).
pub(crate) fn join_fingerprint(format: String, fingerprint: Option<u128>) -> String {
    match fingerprint {
        Some(fingerprint) => format!("{format}{FINGERPRINT}{fingerprint:032x}"),
        None => format,
    }
}

/// Reverses [`join_fingerprint`].
pub(crate) fn split_fingerprint(text: &str) -> (&str, Option<u128>) {
    let Some((format, digits)) = text.rsplit_once(FINGERPRINT) else { return (text, None) };
    (format, u128::from_str_radix(digits, 16).ok())
}

const FINGERPRINT: &str = " @fingerprint=";
/// The total size of replies, in bytes, after which a read answers no further IDs.
pub(super) const MAX_REPLY_BYTES: usize = 1 << 20;
/// The maximum number of receipts that one deletion removes, so that commits do not wait long.
pub(crate) const MAX_EXPIRED: usize = 1_000;
