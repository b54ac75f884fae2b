//! Wire messages of the catalog. All messages are sent to `/system/catalog`.

use serde::{Deserialize, Serialize};

use crate::codec::{Bincode, RemoteMessage};
use crate::membership::profile::Profile;
use crate::service::state::pdu::Entry;

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum CatalogPdu {
    /// A client's ask for the changes after a cursor. The reply is a [`CatalogReply`].
    Fetch(Cursor),
    /// A member's hint that the catalog has changed since the client's last request.
    Changed,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum CatalogReply {
    Page(Page),
    /// The member is still collecting its catalog. The client retries shortly.
    Starting,
    /// The node is joining a cluster, or is no longer a member.
    Unavailable,
}

/// A position in the change log of a member.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Cursor {
    /// The random id of the log.
    pub(super) log: u64,
    pub(super) version: u64,
}

/// The changes after a cursor. If the cursor belongs to another log, the page starts from the
/// beginning, and the client must discard its entries.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Page {
    pub(super) entries: Vec<Entry>,
    /// The cursor for the next request.
    pub(super) next: Cursor,
    pub(super) is_last: bool,
}

/// The catalog's value for a cluster member, whose address is the key.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct NodeEntry {
    pub(super) uid: u64,
    pub(super) profile: Profile,
    /// Whether the member is reachable, and is not leaving.
    pub(super) is_available: bool,
}

/// The wire name of [`NodeEntry`].
pub(super) const NODE_ENTRY: &str = "bincode:tellwire.v1.CatalogNode";

impl RemoteMessage for CatalogPdu {
    const MANIFEST: &'static str = "tellwire.v1.Catalog";
    type Codec = Bincode;
}

impl RemoteMessage for CatalogReply {
    const MANIFEST: &'static str = "tellwire.v1.CatalogPage";
    type Codec = Bincode;
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::encode;
    use crate::service::state::pdu::Content;

    #[test]
    fn wire_format_is_stable() {
        let next = Cursor { log: 7, version: 2 };
        let mut bytes = Vec::new();
        encode(&CatalogPdu::Fetch(next), &mut bytes).unwrap();
        encode(&CatalogPdu::Changed, &mut bytes).unwrap();
        assert_eq!(bytes, [0, 7, 2, 1]);
        let entry = Entry {
            state: "s".into(),
            key: "k".into(),
            version: 2,
            content: Content::TOMBSTONE,
            format: None,
        };
        bytes.clear();
        let page = Page { entries: vec![entry], next, is_last: true };
        encode(&CatalogReply::Page(page), &mut bytes).unwrap();
        assert_eq!(bytes, b"\0\x01\x01s\x01k\x02\x01\0\x07\x02\x01");
    }
}
