//! Markers in the handshake, by which nodes recognize each other's release.
//!
//! A node of release `06f4296f` silently does without a capability unless its peer announces the
//! marker below. This node takes these capabilities for granted, but must keep announcing them.
//!
//! | Marker | Without it, a node of `06f4296f` | Source |
//! |---|---|---|
//! | Fingerprint prefix `0x4c59` | sends no `DESCRIBE` frames | [`mark_fingerprint`] |
//! | `tellwire.v1.Layouts` | lets no type evolve | [`MARKERS`] |
//! | `tellwire.v1.Parts` | sends and stores composites in bincode | [`MARKERS`] |
//! | `tellwire.v1.TaskLimit` | starts tasks without their limit | [`MARKERS`] |
//! | `tellwire.v1.Stream` | sends no `CANCEL` frames | The message of streams |
//! | `tellwire.v1.State` | replicates no state | The message of replicated state |
//! | `tellwire.v1.u64` | does not rely on its `LAST` frame | The built-in messages |
//!
//! The membership protocol has markers too: the roles `tellwire.2` and `tellwire.3` in a member's
//! profile, and the key `version` in the shared settings.

use super::framed::FRAMED;
use super::wildcard::wildcard_entry;
use super::{Accepted, CodecEntry};

/// The registry entries that every node lists although no message has their names.
pub static MARKERS: &[CodecEntry] =
    &[wildcard_entry::<7>(), wildcard_entry::<8>(), wildcard_entry::<9>()];

/// Returns whether a registry fingerprint shows that its node is older than release `06f4296f`.
///
/// Some older nodes have the prefix too, and only [their list](is_outdated_list) reveals them. The
/// fingerprint 0 says nothing about a node.
#[must_use]
pub fn is_outdated_fingerprint(fingerprint: u64) -> bool {
    fingerprint != 0 && fingerprint >> PREFIX_SHIFT != PREFIX
}

/// Returns whether a list of accepted names shows that its node is older than release `06f4296f`.
#[must_use]
pub fn is_outdated_list(accepted: &Accepted, accepts_unlisted: bool) -> bool {
    let lists = |(codec, manifest)| accepted.find(codec, manifest).is_some();
    // A node accepts unlisted names if it has a sink, or if its list is truncated. The list is
    // sorted, so a list that reaches `LAYOUTS` was not truncated before `PUBLISH`.
    !lists(PUBLISH) && (!accepts_unlisted || lists(LAYOUTS))
}

/// Turns the hash of a node's registry into its fingerprint.
pub(super) fn mark_fingerprint(hash: u64) -> u64 {
    PREFIX << PREFIX_SHIFT | crate::hash::spread(hash) >> (u64::BITS - PREFIX_SHIFT)
}

pub(super) const LAYOUTS: (&str, &str) = ("layout", "tellwire.v1.Layouts");
pub(super) const PARTS: (&str, &str) = (FRAMED, "tellwire.v1.Parts");
pub(super) const TASK_LIMIT: (&str, &str) = ("bincode", "tellwire.v1.TaskLimit");
/// A name that every node since release `06f4296f` lists, whatever its features.
const PUBLISH: (&str, &str) = ("bincode", "tellwire.v1.Publish");
/// The upper 16 bits of a node's fingerprint.
const PREFIX: u64 = 0x4c59;
const PREFIX_SHIFT: u32 = 48;
