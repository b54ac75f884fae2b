//! Parsing of downing strategies from the value of an environment variable.

use std::num::NonZeroUsize;

use crate::membership::downing::{
    Alone, DownAll, DowningStrategy, KeepMajority, KeepOldest, StaticQuorum,
};
use crate::membership::profile::Label;

/// Parses a strategy, optionally followed by the role of the counted members, as in
/// `static-quorum=3 role=db`.
#[inline]
pub(super) fn parse_strategy(text: &str) -> Result<Box<dyn DowningStrategy>, String> {
    let (name, role) = text.split_once(char::is_whitespace).unwrap_or((text, ""));
    let role = match role.trim() {
        "" => None,
        role => Some(role.strip_prefix("role=").ok_or(HELP)?),
    };
    role.map(str::parse::<Label>).transpose().map_err(|error| error.to_string())?;
    let (name, value) =
        name.split_once('=').map_or((name, None), |(name, value)| (name, Some(value)));
    match (&*name.to_ascii_lowercase().replace('_', "-"), value) {
        ("keep-majority", None) => {
            Ok(restrict_to_role(KeepMajority::new(), role, KeepMajority::with_role))
        }
        ("static-quorum", Some(size)) => {
            let size = size.parse::<NonZeroUsize>().map_err(|_| HELP)?;
            Ok(restrict_to_role(StaticQuorum::new(size), role, StaticQuorum::with_role))
        }
        ("keep-oldest", None) => {
            Ok(restrict_to_role(KeepOldest::new(Alone::Down), role, KeepOldest::with_role))
        }
        ("keep-oldest", Some("alone")) => {
            Ok(restrict_to_role(KeepOldest::new(Alone::Keep), role, KeepOldest::with_role))
        }
        ("down-all", None) if role.is_none() => Ok(Box::new(DownAll)),
        _ => Err(HELP.to_owned()),
    }
}

/// Restricts the strategy to the members with `role`, if a role is given.
fn restrict_to_role<'a, S: DowningStrategy + 'static>(
    strategy: S,
    role: Option<&'a str>,
    with_role: impl Fn(S, &'a str) -> S,
) -> Box<dyn DowningStrategy> {
    Box::new(match role {
        Some(role) => with_role(strategy, role),
        None => strategy,
    })
}

const HELP: &str = "expected keep-majority, static-quorum=3, keep-oldest, keep-oldest=alone or \
     down-all; role=db may follow the first four";
