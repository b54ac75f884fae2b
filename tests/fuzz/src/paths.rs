//! Fuzz target for the parsers of actor paths and addresses.

use std::fmt::{Debug, Display};
use std::str::FromStr;

use tellwire::address::Endpoint;
use tellwire::{ActorPath, Address, UniqueAddress};

use super::{Verdict, check_display, verdict};

/// Parses the input as an actor path, an address, an endpoint and a unique address.
pub fn paths(bytes: &[u8]) -> Verdict {
    let Ok(text) = std::str::from_utf8(bytes) else { return Verdict::Refused };
    let path = check_round_trip::<ActorPath>(text);
    let is_local = path.as_ref().is_some_and(ActorPath::is_local);
    assert_eq!(ActorPath::check_local(text).is_ok(), is_local, "{text:?}");
    let address = check_round_trip::<Address>(text);
    let endpoint = check_round_trip::<Endpoint>(text);
    assert!(
        address.is_none() || endpoint.is_none(),
        "{text:?} parses as both an address and an endpoint"
    );
    let unique = check_round_trip::<UniqueAddress>(text);
    if let Some(path) = &path {
        check_segments(path);
    }
    let is_known = path.is_some() || address.is_some() || endpoint.is_some() || unique.is_some();
    verdict(if is_known { Ok(()) } else { Err(()) })
}

/// Asserts that a path has no segment that could be used for path traversal, and that changing the
/// address preserves the local part.
fn check_segments(path: &ActorPath) {
    for segment in path.segments() {
        assert!(!matches!(segment, "" | "." | ".."), "{path}");
        assert!(!segment.contains(['/', '\\', '%', '\0', ' ']), "{path}");
    }
    let address = Address::new("mem", "Test", "node", 1).expect("an address");
    let local = path.without_address();
    assert!(local.is_local());
    if let Ok(placed) = local.at(&address) {
        assert_eq!(placed.address(), Some(&address));
        assert_eq!(placed.local(), path.local());
    }
}

/// Parses `text`, and asserts that an accepted value survives a round trip of formatting and
/// parsing.
fn check_round_trip<T: FromStr<Err: Display> + Display + PartialEq + Debug>(
    text: &str,
) -> Option<T> {
    match text.parse::<T>() {
        Ok(value) => {
            let formatted = value.to_string();
            let reparsed = formatted.parse::<T>();
            assert!(
                reparsed.as_ref().is_ok_and(|reparsed| *reparsed == value),
                "{text:?} became {formatted:?}"
            );
            Some(value)
        }
        Err(error) => {
            check_display(&error);
            None
        }
    }
}
