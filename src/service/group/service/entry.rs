//! Group membership entries: their format in the shared state table. Nodes of all releases read
//! this format.

use serde::{Deserialize, Serialize};

use crate::address::Address;
use crate::path::ActorPath;
use crate::service::state::pdu::Entry;

/// The value of a group membership entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct GroupEntry {
    /// The incarnation of the member's node.
    pub(super) uid: u64,
    /// The registration number of the actor on its node.
    ///
    /// `None` means that the node is on standby to run the singleton with this name. 0 means that
    /// the node has started the singleton, but lacks the required role.
    pub(super) registration: Option<u64>,
}

/// The position of a group membership entry in the shared state table.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct EntryId {
    /// The name of the shared state that stores the group.
    pub(super) state: String,
    /// The full path of the actor, or the address of a standby node.
    pub(super) key: String,
}

impl EntryId {
    pub(super) fn in_group(name: &str, key: String) -> Self {
        Self { state: state_of(name), key }
    }

    pub(super) fn of(entry: &Entry) -> Self {
        Self { state: entry.state.clone(), key: entry.key.clone() }
    }
}

impl GroupEntry {
    /// Decodes a group entry. The returned path is `None` if the entry describes a standby node
    /// instead of an actor.
    pub(super) fn read(entry: &Entry) -> Option<(Option<ActorPath>, Self)> {
        let value: Self = entry.content.decode(GROUP_ENTRY)?;
        match value.registration {
            None | Some(0) => Some((None, value)),
            Some(_) => Some((Some(entry.key.parse().ok()?), value)),
        }
    }
}

/// Returns whether an entry describes `node` or an actor on `node`.
pub(super) fn is_about(node: &Address, entry: &Entry) -> bool {
    let rest = entry.key.strip_prefix(node.as_str());
    rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Returns the name of the shared state that stores a group.
pub(super) fn state_of(name: &str) -> String {
    format!("{PREFIX}{name}")
}

/// The name prefix of the shared states that store groups.
pub(super) const PREFIX: &str = "\0group/";
/// The wire name of [`GroupEntry`].
pub(super) const GROUP_ENTRY: &str = "bincode:tellwire.v1.Seated";

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::state::pdu::Content;

    #[test]
    fn group_entry_wire_format_is_stable() {
        let entry = |key: &str, bytes: &[u8]| {
            let content =
                Content::Value { wire_name: GROUP_ENTRY.to_owned(), bytes: bytes.to_vec() };
            Entry {
                state: "\0group/a".to_owned(),
                key: key.to_owned(),
                version: 1,
                content,
                format: None,
            }
        };
        let path = "tcp://Test@127.0.0.1:1/user/a";
        for (key, registration, bytes) in
            [(path, Some(3), &[7, 1, 3][..]), ("tcp://Test@127.0.0.1:1", None, &[7, 0])]
        {
            let value = GroupEntry { uid: 7, registration };
            assert_eq!(Content::encode(GROUP_ENTRY, &value), entry(key, bytes).content);
            let (actor, read) = GroupEntry::read(&entry(key, bytes)).unwrap();
            assert_eq!((actor.is_some(), read), (registration.is_some(), value));
        }
        assert_eq!(state_of("a"), "\0group/a");
        assert!(GroupEntry::read(&entry("no path", &[7, 1, 3])).is_none());
        assert!(GroupEntry::read(&entry(path, &[7])).is_none());
    }
}
