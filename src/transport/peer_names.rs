//! Peer authentication: the identity that a transport has verified for the other end of a link.

use std::fmt;
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};

use crate::address::Address;

/// The names in the certificate of a link's peer.
///
/// A name is a host name such as `web-1.shop`, a wildcard such as `*.shop` for all hosts directly
/// below `shop`, an IP address, or a URI such as `spiffe://shop/web`. The names are available once
/// the first byte has been read from the link. All clones share the same state.
#[derive(Clone, Default)]
pub struct PeerNames(Arc<OnceLock<PeerCertificate>>);

/// The verified contents of a peer's certificate.
pub(crate) struct PeerCertificate {
    pub(crate) names: Vec<String>,
    pub(crate) may_be: MayBe,
    /// Whether the certificate is valid only for a client, and not for a node that accepts links.
    pub(crate) is_client_only: bool,
    /// Whether this is a key whose revocation drops its links without a grace period.
    pub(crate) is_revocable: bool,
    /// The certificate's subject. The subject never grants access.
    pub(crate) subject: String,
    pub(crate) revalidate: Revalidate,
    /// Returns whether this node has replaced the certificate that it presented to the peer.
    pub(crate) is_own_renewed: Box<dyn Fn() -> bool + Send + Sync>,
}

/// A callback that revalidates the certificate and returns the reason for a rejection, if any. A
/// certificate can expire, and its CA can be removed from the trusted set.
pub(crate) type Revalidate = Box<dyn Fn() -> Option<String> + Send + Sync>;

/// The addresses that a peer is allowed to claim.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MayBe {
    /// Only the addresses named in the peer's certificate.
    Named,
    /// Any address, because the operator has listed the peer as trusted.
    Anybody,
}

impl PeerNames {
    /// Records the peer's authenticated names. Only the first call has an effect.
    pub fn prove(&self, names: Vec<String>, may_be: MayBe) {
        let is_client_only = false;
        let subject = String::new();
        self.record(PeerCertificate {
            names,
            may_be,
            is_client_only,
            is_revocable: false,
            subject,
            revalidate: Box::new(|| None),
            is_own_renewed: Box::new(|| false),
        });
    }

    /// Records all verified details of the peer's certificate. Only the first call has an effect.
    pub(crate) fn record(&self, certificate: PeerCertificate) {
        self.0.get_or_init(|| certificate);
    }

    /// Describes the certificate's owner for logs, by its names or, if there are no names, by its
    /// subject.
    pub(crate) fn describe_owner(&self) -> String {
        match self.0.get() {
            Some(PeerCertificate { names, subject, .. })
                if names.is_empty() && !subject.is_empty() =>
            {
                format!(
                    "the certificate of {subject}, which has no usable subject alternative name"
                )
            }
            _ => self.to_string(),
        }
    }

    /// Returns whether the peer has presented a client-only certificate.
    pub(crate) fn is_client_only(&self) -> bool {
        self.0.get().is_some_and(|certificate| certificate.is_client_only)
    }

    /// Returns whether the peer has presented a key that can be revoked at any time.
    pub(crate) fn is_revocable(&self) -> bool {
        self.0.get().is_some_and(|certificate| certificate.is_revocable)
    }

    /// Returns the reason why the peer's certificate would now be rejected, or `None` if the
    /// certificate is still acceptable.
    pub(crate) fn revalidate(&self) -> Option<String> {
        (self.0.get()?.revalidate)()
    }

    /// Returns whether this node has replaced the certificate that it presented to the peer.
    pub(crate) fn is_own_renewed(&self) -> bool {
        self.0.get().is_some_and(|certificate| (certificate.is_own_renewed)())
    }

    /// Returns whether the peer has presented a certificate, with or without names.
    pub(crate) fn is_authenticated(&self) -> bool {
        self.0.get().is_some()
    }

    /// Returns the names, or an empty slice if the peer has not been authenticated yet.
    #[must_use]
    pub fn list(&self) -> &[String] {
        self.0.get().map_or(&[], |certificate| &certificate.names)
    }

    /// Returns whether any name matches an entry of `allowed`. An entry is either an exact name or
    /// a prefix followed by `*`.
    pub(crate) fn matches_any(&self, allowed: &[String]) -> bool {
        self.list().iter().any(|name| is_allowed(name, allowed))
    }

    /// Returns whether this certificate contains all names of the `earlier` certificate. If the
    /// earlier certificate has no names, compares the subjects instead.
    pub(crate) fn supersedes(&self, earlier: &Self) -> bool {
        match earlier.list() {
            [] => {
                self.0.get().map(|certificate| &certificate.subject)
                    == earlier.0.get().map(|certificate| &certificate.subject)
            }
            names => names.iter().all(|name| self.list().contains(name)),
        }
    }

    /// Returns whether the peer is allowed to claim `address`.
    ///
    /// Any authenticated peer may claim the address of a
    /// [client](crate::node::NodeBuilder::client), because such an address is never dialed.
    #[must_use]
    pub fn cover(&self, address: &Address) -> bool {
        let Some(certificate) = self.0.get() else { return false };
        certificate.may_be == MayBe::Anybody
            || address.is_nowhere()
            || certificate.names.iter().any(|name| matches_host(name, address.host()))
    }
}

debug_by!(PeerNames, |names| names.list());

impl fmt::Display for PeerNames {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.list() {
            [] => f.write_str("no name"),
            names => f.write_str(&names.join(", ")),
        }
    }
}

/// Returns whether `name` equals an entry of `allowed`, or starts with the prefix of an entry that
/// ends in `*`.
pub(crate) fn is_allowed(name: &str, allowed: &[String]) -> bool {
    allowed.iter().any(|allowed| {
        allowed == name || allowed.strip_suffix('*').is_some_and(|prefix| name.starts_with(prefix))
    })
}

/// Returns whether a certificate name matches `host`. A wildcard must be the entire first label,
/// and matches exactly one label.
fn matches_host(name: &str, host: &str) -> bool {
    if let Ok(ip) = host.parse::<IpAddr>() {
        return name.parse() == Ok(ip);
    }
    let is_child_of =
        |parent| host.split_once('.').is_some_and(|(_, rest)| eq_ignore_case(rest, parent));
    eq_ignore_case(name, host) || name.strip_prefix("*.").is_some_and(is_child_of)
}

fn eq_ignore_case(one: &str, other: &str) -> bool {
    one.eq_ignore_ascii_case(other)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn covers(names: &[&str], address: &str) -> bool {
        let peer = PeerNames::default();
        peer.prove(names.iter().map(ToString::to_string).collect(), MayBe::Named);
        peer.cover(&address.parse().unwrap())
    }

    #[test]
    fn peer_may_claim_only_addresses_in_its_certificate() {
        for (name, address, expected) in [
            ("web-1.shop", "tls://Shop@web-1.shop:1", true),
            ("WEB-1.Shop", "tls://Shop@web-1.shop:1", true),
            ("web-1.shop", "tls://Shop@web-2.shop:1", false),
            ("*.shop", "tls://Shop@web-1.shop:1", true),
            ("*.shop", "tls://Shop@a.web-1.shop:1", false),
            ("*.shop", "tls://Shop@shop:1", false),
            ("10.0.0.7", "tls://Shop@10.0.0.7:1", true),
            ("10.0.0.7", "tls://Shop@10.0.0.8:1", false),
            ("*.0.0.7", "tls://Shop@10.0.0.7:1", false),
            ("2001:db8::7", "tls://Shop@[2001:db8::7]:1", true),
            ("spiffe://shop/web", "tls://Shop@web:1", false),
            ("shop", "tls://Shop@client-1.invalid:1", true),
        ] {
            assert_eq!(covers(&[name], address), expected, "{name} as {address}");
        }
        assert!(!covers(&[], "tls://Shop@web:1"));
    }

    #[test]
    fn no_address_is_covered_before_proof_and_first_proof_wins() {
        let peer = PeerNames::default();
        let address = "tls://Shop@web:1".parse().unwrap();
        assert!(!peer.cover(&address));
        peer.clone().prove(vec!["db".to_owned()], MayBe::Anybody);
        peer.prove(Vec::new(), MayBe::Named);
        assert!(peer.cover(&address));
        assert_eq!(peer.to_string(), "db");
    }

    #[cfg(feature = "admin")]
    #[test]
    fn peer_without_names_is_described_by_subject() {
        for (names, owner) in [
            (vec![], "the certificate of CN=alice, which has no usable subject alternative name"),
            (vec!["alice.shop".to_owned()], "alice.shop"),
        ] {
            let peer = PeerNames::default();
            let subject = "CN=alice".to_owned();
            let may_be = MayBe::Named;
            let is_client_only = false;
            peer.record(PeerCertificate {
                names,
                may_be,
                is_client_only,
                is_revocable: false,
                subject,
                revalidate: Box::new(|| None),
                is_own_renewed: Box::new(|| false),
            });
            assert_eq!(peer.describe_owner(), owner);
        }
    }
}
