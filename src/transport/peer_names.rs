//! Who is at the other end of a link, where the network can prove that.

use std::fmt;
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};

use crate::address::Address;

/// The names in the certificate of a link's peer.
///
/// A name is a host (`web-1.shop`, or `*.shop` for all hosts below `shop`), an IP address, or a URI
/// such as `spiffe://shop/web`. They are known once the first byte of the link was read. Clones
/// share what they know.
#[derive(Clone, Default)]
pub struct PeerNames(Arc<OnceLock<Proven>>);

/// What a certificate says of its owner.
pub(crate) struct Proven {
    pub(crate) names: Vec<String>,
    pub(crate) may_be: MayBe,
    /// Whether the certificate is good for a client, and not for a node that is dialled.
    pub(crate) is_of_client: bool,
    /// Its subject, by which nobody gets access.
    pub(crate) subject: String,
    pub(crate) fault: FindFault,
}

/// Says why the certificate would not be taken any more, if so: it ends, and its authority may go.
pub(crate) type FindFault = Box<dyn Fn() -> Option<String> + Send + Sync>;

/// Which addresses a peer may call its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MayBe {
    /// Those that its certificate names.
    Named,
    /// Any: the operator has listed it as trusted.
    Anybody,
}

impl PeerNames {
    /// Takes note of what the peer has proved. The first call counts.
    pub fn prove(&self, names: Vec<String>, may_be: MayBe) {
        let (is_of_client, subject) = (false, String::new());
        self.note(Proven { names, may_be, is_of_client, subject, fault: Box::new(|| None) });
    }

    /// The same, with all that the certificate says.
    pub(crate) fn note(&self, proven: Proven) {
        self.0.get_or_init(|| proven);
    }

    /// Says whose certificate it is, for the log: by its names, or else by its subject.
    pub(crate) fn owner(&self) -> String {
        match self.0.get() {
            Some(Proven { names, subject, .. }) if names.is_empty() && !subject.is_empty() => {
                format!("the certificate of {subject}, without an alternative name that counts")
            }
            _ => self.to_string(),
        }
    }

    /// Returns whether the peer has shown a certificate that is good for a client alone.
    pub(crate) fn are_of_client(&self) -> bool {
        self.0.get().is_some_and(|proven| proven.is_of_client)
    }

    /// Says why the peer would not be let in any more with the certificate that it has shown, if
    /// so.
    pub(crate) fn fault(&self) -> Option<String> {
        (self.0.get()?.fault)()
    }

    /// Returns whether the peer has shown a certificate, which may name nobody.
    pub(crate) fn are_proved(&self) -> bool {
        self.0.get().is_some()
    }

    /// Returns the names, none while they are unknown.
    #[must_use]
    pub fn list(&self) -> &[String] {
        self.0.get().map_or(&[], |proven| &proven.names)
    }

    /// Returns whether one of the names is among the allowed ones, each a name or the begin of one
    /// up to a `*`.
    pub(crate) fn has(&self, allowed: &[String]) -> bool {
        self.list().iter().any(|name| is_allowed(name, allowed))
    }

    /// Returns whether the certificate has all names of an earlier one, or its subject if that had
    /// none.
    pub(crate) fn succeed(&self, earlier: &Self) -> bool {
        match earlier.list() {
            [] => self.0.get().map(|it| &it.subject) == earlier.0.get().map(|it| &it.subject),
            names => names.iter().all(|name| self.list().contains(name)),
        }
    }

    /// Returns whether the peer may call itself so. Whoever is let in at all may be a
    /// [client](crate::node::NodeBuilder::client), whose address nobody dials.
    #[must_use]
    pub fn cover(&self, address: &Address) -> bool {
        let Some(proven) = self.0.get() else { return false };
        proven.may_be == MayBe::Anybody
            || address.is_nowhere()
            || proven.names.iter().any(|name| names_host(name, address.host()))
    }
}

debug_by!(PeerNames, |it| it.list());

impl fmt::Display for PeerNames {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.list() {
            [] => f.write_str("nobody"),
            names => f.write_str(&names.join(", ")),
        }
    }
}

/// Returns whether a name is one of the allowed ones, or begins like one up to its `*`.
pub(crate) fn is_allowed(name: &str, allowed: &[String]) -> bool {
    allowed.iter().any(|allowed| {
        allowed == name || allowed.strip_suffix('*').is_some_and(|begin| name.starts_with(begin))
    })
}

/// Returns whether a name of a certificate stands for a host. A `*` is one whole label, the first.
fn names_host(name: &str, host: &str) -> bool {
    if let Ok(ip) = host.parse::<IpAddr>() {
        return name.parse() == Ok(ip);
    }
    let below = |parent| host.split_once('.').is_some_and(|(_, rest)| same(rest, parent));
    same(name, host) || name.strip_prefix("*.").is_some_and(below)
}

fn same(one: &str, other: &str) -> bool {
    one.eq_ignore_ascii_case(other)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn covers(names: &[&str], address: &str) -> bool {
        let known = PeerNames::default();
        known.prove(names.iter().map(ToString::to_string).collect(), MayBe::Named);
        known.cover(&address.parse().unwrap())
    }

    #[test]
    fn a_peer_may_be_whom_its_certificate_names() {
        for (name, address, may_be) in [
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
            assert_eq!(covers(&[name], address), may_be, "{name} as {address}");
        }
        assert!(!covers(&[], "tls://Shop@web:1"));
    }

    #[test]
    fn nothing_is_covered_before_it_is_proved_and_the_first_proof_counts() {
        let (known, address) = (PeerNames::default(), "tls://Shop@web:1".parse().unwrap());
        assert!(!known.cover(&address));
        known.clone().prove(vec!["db".to_owned()], MayBe::Anybody);
        known.prove(Vec::new(), MayBe::Named);
        assert!(known.cover(&address));
        assert_eq!(known.to_string(), "db");
    }

    #[cfg(feature = "admin")]
    #[test]
    fn who_has_no_name_is_shown_by_the_subject_of_the_certificate() {
        for (names, owner) in [
            (vec![], "the certificate of CN=alice, without an alternative name that counts"),
            (vec!["alice.shop".to_owned()], "alice.shop"),
        ] {
            let (known, subject) = (PeerNames::default(), "CN=alice".to_owned());
            let (may_be, is_of_client) = (MayBe::Named, false);
            known.note(Proven { names, may_be, is_of_client, subject, fault: Box::new(|| None) });
            assert_eq!(known.owner(), owner);
        }
    }
}
