//! Seed parsing and validation. Seeds are the addresses through which a node joins its cluster.

use std::path::PathBuf;

use crate::address::{Address, AddressError, Endpoint, tidy, with_scheme};
use crate::files::display_path;
use crate::membership::machine::MAX_SEEDS;
use crate::transport::missing_transport_hint;

/// The error returned for an invalid seed or an unusable source of seeds.
///
/// Nothing was sent. Retrying with the same text fails again.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SeedError {
    /// The text is neither an address nor an endpoint.
    #[error("invalid seed address: {0}")]
    Address(#[from] AddressError),
    /// The seed belongs to another actor system, and therefore to another cluster.
    #[error("the seed {seed} does not belong to the system `{ours}`")]
    OtherSystem {
        /// The rejected seed.
        seed: Address,
        /// The name of this node's system.
        ours: String,
    },
    /// This node has no transport for the seed's scheme.
    #[error(
        "no transport for the scheme of the seed {seed}: {}",
        missing_transport_hint(seed.scheme())
    )]
    UnknownScheme {
        /// The rejected seed.
        seed: Address,
    },
    /// The number of seeds exceeds the limit.
    #[error("more than {limit} seeds")]
    TooMany {
        /// The maximum number of seeds.
        limit: usize,
    },
    /// The seeds file cannot be read, or has a line with an invalid seed.
    #[error("cannot use the file `{}`: {why}", display_path(path))]
    File {
        /// The path of the file.
        path: PathBuf,
        /// A description of the problem, with the line number if applicable.
        why: String,
    },
    /// The [seed source](crate::seeds::Seeds) returned an error or timed out.
    #[error("seed lookup failed: {why}")]
    Source {
        /// A description of the failure.
        why: String,
    },
}

debug_in_words!(SeedError);

/// The context for validating a node's seeds: the node's address and the schemes of its transports.
#[derive(Debug, Clone)]
pub(crate) struct SeedRules {
    pub(crate) own_address: Address,
    pub(crate) schemes: Vec<&'static str>,
}

impl SeedRules {
    /// Parses seeds, preserving their order and dropping duplicates.
    ///
    /// Each seed is an address, or an endpoint of this node's own system. A text may be empty, or
    /// may contain several seeds separated by white space, commas or semicolons.
    pub(crate) fn parse(
        &self,
        texts: impl IntoIterator<Item = impl ToString>,
    ) -> Result<Vec<Address>, SeedError> {
        let mut seeds = Vec::new();
        for text in texts {
            for item in split_seeds(&text.to_string()) {
                add_seed(&mut seeds, self.parse_one(&item)?)?;
            }
        }
        Ok(seeds)
    }

    fn parse_one(&self, text: &str) -> Result<Address, SeedError> {
        let text = &with_scheme(text, self.own_address.scheme());
        let seed = if text.contains('@') {
            text.parse::<Address>()?
        } else {
            text.parse::<Endpoint>()?.with_system(self.own_address.system())?
        };
        if seed.system() != self.own_address.system() {
            return Err(SeedError::OtherSystem {
                seed,
                ours: self.own_address.system().to_owned(),
            });
        }
        if !self.schemes.contains(&seed.scheme()) {
            return Err(SeedError::UnknownScheme { seed });
        }
        // While a cluster migrates to another transport, the seeds are listed under both schemes.
        let is_own =
            (seed.host(), seed.port()) == (self.own_address.host(), self.own_address.port());
        Ok(if is_own { self.own_address.clone() } else { seed })
    }
}

/// Splits a text into seeds, and normalizes each seed for the address parser.
pub(crate) fn split_seeds(text: &str) -> impl Iterator<Item = String> {
    let is_separator = |c: char| c.is_whitespace() || matches!(c, ',' | ';');
    text.split(is_separator).map(tidy).filter(|item| !item.is_empty())
}

/// Appends a seed to a list, unless the list already contains the seed. Returns an error if the
/// list then exceeds `MAX_SEEDS`.
pub(crate) fn add_seed(seeds: &mut Vec<Address>, seed: Address) -> Result<(), SeedError> {
    if !seeds.contains(&seed) {
        seeds.push(seed);
    }
    if seeds.len() > MAX_SEEDS { Err(SeedError::TooMany { limit: MAX_SEEDS }) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(texts: &[&str]) -> Result<Vec<String>, SeedError> {
        let own_address = "tls://Shop@own:1".parse().unwrap();
        let rules = SeedRules { own_address, schemes: vec!["tcp", "tls"] };
        Ok(rules.parse(texts)?.iter().map(ToString::to_string).collect())
    }

    #[test]
    fn endpoints_get_local_system_name_and_keep_their_order() {
        let seeds = ["tcp://b:2", "tcp://Shop@a:1", "tcp://B:2"];
        assert_eq!(parse(&seeds), Ok(vec!["tcp://Shop@b:2".into(), "tcp://Shop@a:1".into()]));
    }

    #[test]
    fn own_address_is_recognized_under_another_scheme() {
        let seeds = ["tcp://own:1", "tls://own:1", "tcp://own:2"];
        assert_eq!(parse(&seeds), Ok(vec!["tls://Shop@own:1".into(), "tcp://Shop@own:2".into()]));
    }

    #[test]
    fn seed_list_is_split_and_normalized() {
        let seeds = ["TCP://A:1/, tcp://b.:2 ;", "c:4", " \"tcp://[0:0::1]:3,tcp://a:1\"\r\n"];
        let normalized =
            ["tcp://Shop@a:1", "tcp://Shop@b:2", "tls://Shop@c:4", "tcp://Shop@[::1]:3"];
        assert_eq!(parse(&seeds), Ok(normalized.map(String::from).to_vec()));
        assert_eq!(parse(&["", " , "]), Ok(vec![]));
    }

    #[test]
    fn error_names_input_and_cause() {
        let error = parse(&["tcp://a:1, web-1"]).unwrap_err().to_string();
        assert_eq!(error, "invalid seed address: \"web-1\" has no `scheme://`");
    }

    #[test]
    fn unusable_seeds_are_rejected() {
        assert!(matches!(parse(&["nonsense"]), Err(SeedError::Address(_))));
        assert!(matches!(parse(&["tcp://a:0"]), Err(SeedError::Address(_))));
        assert!(matches!(parse(&["tcp://Other@a:1"]), Err(SeedError::OtherSystem { .. })));
        assert!(matches!(parse(&["quic://Shop@a:1"]), Err(SeedError::UnknownScheme { .. })));
        let many: Vec<String> = (1..=65).map(|port| format!("tcp://a:{port}")).collect();
        let many: Vec<&str> = many.iter().map(String::as_str).collect();
        assert_eq!(parse(&many), Err(SeedError::TooMany { limit: MAX_SEEDS }));
        assert_eq!(parse(&many[..64]).map(|seeds| seeds.len()), Ok(64));
    }
}
