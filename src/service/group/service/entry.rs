//! Group membership entries: their format in the shared state table. Nodes of all releases read
//! this format.

use serde::{Deserialize, Serialize};

use crate::address::Address;
use crate::path::ActorPath;
use crate::service::state::pdu::Entry;

/// The value of a group membership entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Seated {
    /// The incarnation of the member's node.
    pub(super) uid: u64,
    /// The registration number of the actor on its node.
    ///
    /// `None` means that the node is on standby to run the singleton with this name. 0 means that
    /// the node has started the singleton, but lacks the required role.
    pub(super) registration: Option<u64>,
}

impl Seated {
    /// Decodes a group entry. The returned path is `None` if the entry describes a standby node
    /// instead of an actor.
    pub(super) fn read(entry: &Entry) -> Option<(Option<ActorPath>, Self)> {
        let seated: Self = entry.content.decode(SEATED)?;
        match seated.registration {
            None | Some(0) => Some((None, seated)),
            Some(_) => Some((Some(entry.key.parse().ok()?), seated)),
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
/// The wire name of [`Seated`].
pub(super) const SEATED: &str = "bincode:tellwire.v1.Seated";

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::state::pdu::Content;

    #[test]
    fn what_nodes_of_other_versions_say_about_groups_stays_the_same() {
        let entry = |key: &str, bytes: &[u8]| {
            let content = Content::Value { by: SEATED.to_owned(), bytes: bytes.to_vec() };
            Entry { state: "\0group/a".to_owned(), key: key.to_owned(), version: 1, content }
        };
        let path = "tcp://Test@127.0.0.1:1/user/a";
        for (key, registration, bytes) in
            [(path, Some(3), &[7, 1, 3][..]), ("tcp://Test@127.0.0.1:1", None, &[7, 0])]
        {
            let seated = Seated { uid: 7, registration };
            assert_eq!(Content::encode(SEATED, &seated), entry(key, bytes).content);
            let (actor, read) = Seated::read(&entry(key, bytes)).unwrap();
            assert_eq!((actor.is_some(), read), (registration.is_some(), seated));
        }
        assert_eq!(state_of("a"), "\0group/a");
        assert!(Seated::read(&entry("no path", &[7, 1, 3])).is_none());
        assert!(Seated::read(&entry(path, &[7])).is_none());
    }
}
