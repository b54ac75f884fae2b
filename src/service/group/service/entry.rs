//! How the shared table says who has joined a group. Nodes of all versions read it.

use serde::{Deserialize, Serialize};

use crate::address::Address;
use crate::path::ActorPath;
use crate::service::state::pdu::Entry;

/// The value of an entry: who has joined.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Seated {
    /// The incarnation of its node.
    pub(super) uid: u64,
    /// The registration of the actor there; none if the node stands by to run the singleton of this
    /// name, 0 if it would, but lacks the role.
    pub(super) registration: Option<u64>,
}

impl Seated {
    /// Reads who an entry of a group is about: an actor, or a node that stands by.
    pub(super) fn read(entry: &Entry) -> Option<(Option<ActorPath>, Self)> {
        let seated: Self = entry.content.decode(SEATED)?;
        match seated.registration {
            None | Some(0) => Some((None, seated)),
            Some(_) => Some((Some(entry.key.parse().ok()?), seated)),
        }
    }
}

/// Returns whether an entry is about a node, or an actor there.
pub(super) fn is_about(node: &Address, entry: &Entry) -> bool {
    let rest = entry.key.strip_prefix(node.as_str());
    rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Returns the name of the state that a group is kept in.
pub(super) fn state_of(name: &str) -> String {
    format!("{PREFIX}{name}")
}

/// What the names of the states begin with that groups are kept in.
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
