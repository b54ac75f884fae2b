//! TLS identity of a node, with automatic reloading of changed certificate files.

use std::collections::hash_map::RandomState;
use std::fmt;
use std::hash::BuildHasher;
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant, SystemTime};

use parking_lot::Mutex;
use rustls::pki_types::CertificateDer;

use super::certificate::{self, Facts, INVALID};
use super::keys::{Faults, Keys};
use super::pem::{Contents, IdentityError, Sources};
use super::reload::Reading;
use crate::address::Address;
use crate::diagnostic::{Code, Diagnostic};
use crate::transport::peer_names::is_allowed;
use crate::transport::{MayBe, PeerNames, Proven};

/// A node's certificate and private key, and the certificate authorities (CAs) that the node
/// trusts.
///
/// Use a dedicated CA for the cluster, because any holder of a certificate from a trusted CA can
/// connect to the nodes. All clones share the same identity.
#[derive(Clone)]
pub struct Identity(Arc<Shared>);

struct Shared {
    /// The file paths, or `None` for an identity created from bytes.
    files: Option<Sources<PathBuf>>,
    allowed: Vec<String>,
    state: Mutex<State>,
    /// Locked only while `state` is locked.
    reading: Mutex<Reading>,
    /// The hasher for detecting changes in the files' contents.
    hasher: RandomState,
}

#[derive(Clone)]
struct State {
    keys: Arc<Keys>,
    /// The hash of the file contents from which `later`, if set, or else `keys` was loaded.
    seen: u64,
    looked_at: Instant,
    /// Loaded keys that peers would currently reject. The keys are retained because they may become
    /// valid later.
    later: Option<Arc<Keys>>,
    /// The reason why the current file contents are not in use, if any.
    refused: Option<String>,
    /// The reason why a renewed certificate in `keys` is not presented although its validity period
    /// has started, if any.
    passed_over: Option<String>,
    /// The addresses of the nodes that use this identity, with an entry per host.
    nodes: Vec<Address>,
    /// Whether a client node uses this identity.
    has_client: bool,
}

impl Identity {
    /// Loads the certificate, private key and trusted CAs from files.
    ///
    /// The certificate file may also contain intermediate certificates. The key may be in PKCS#8,
    /// SEC1 or PKCS#1 format. When the files change, new links use the new contents, and existing
    /// links stay open.
    ///
    /// # Errors
    /// Returns an [`IdentityError`] that names the file and the problem if a file is unreadable or
    /// invalid.
    pub fn from_pem_files(
        certificate: impl Into<PathBuf>,
        key: impl Into<PathBuf>,
        authorities: impl Into<PathBuf>,
    ) -> Result<Self, IdentityError> {
        let own = Some([certificate.into(), key.into()]);
        Self::from_files(Sources { own, authorities: authorities.into() })
    }

    /// Creates an identity from the PEM contents of the certificate, private key and trusted CAs.
    ///
    /// # Errors
    /// Returns an [`IdentityError`] if any input is invalid.
    pub fn from_pem(
        certificate: impl AsRef<[u8]>,
        key: impl AsRef<[u8]>,
        authorities: impl AsRef<[u8]>,
    ) -> Result<Self, IdentityError> {
        let contents =
            |name: &str, bytes: &[u8]| Contents { name: name.to_owned(), bytes: bytes.to_vec() };
        let certificate = contents("the certificate", certificate.as_ref());
        let own = Some([certificate, contents("the key", key.as_ref())]);
        let authorities = contents("the authorities", authorities.as_ref());
        Ok(Self::new(None, Keys::new(&Sources { own, authorities })?, RandomState::new(), 0))
    }

    /// Loads only the trusted CAs, for a node without a certificate.
    ///
    /// Such a node cannot listen, and can dial only nodes that allow [anonymous
    /// clients](super::Tls::allow_anonymous_clients).
    ///
    /// # Errors
    /// Returns an [`IdentityError`] if the file is unreadable or invalid.
    pub fn anonymous(authorities: impl Into<PathBuf>) -> Result<Self, IdentityError> {
        Self::from_files(Sources { own: None, authorities: authorities.into() })
    }

    /// Allows peers whose certificate contains any of `names` to claim any address, instead of only
    /// the addresses in their certificate.
    ///
    /// An example name is `spiffe://shop/web`. A trailing `*` matches any suffix.
    #[must_use]
    pub fn allow<N: Into<String>>(self, names: impl IntoIterator<Item = N>) -> Self {
        let allowed = self.0.allowed.iter().cloned().chain(names.into_iter().map(Into::into));
        Self(Arc::new(Shared {
            files: self.0.files.clone(),
            allowed: allowed.collect(),
            state: Mutex::new(self.0.state.lock().clone()),
            reading: Mutex::default(),
            hasher: self.0.hasher.clone(),
        }))
    }

    /// Reloads the files immediately.
    ///
    /// The files are also reloaded automatically when a link is established, at most once per
    /// second.
    ///
    /// # Errors
    /// Returns an [`IdentityError`] if the files are unreadable or unusable. The previous
    /// certificate then stays in use.
    pub fn reload(&self) -> Result<(), IdentityError> {
        let Some(contents) = self.0.files.as_ref().map(Sources::read) else { return Ok(()) };
        let mut state = self.0.state.lock();
        // Discard any background read in progress, because its result would be older.
        *self.0.reading.lock() = Reading::default();
        self.0.follow_dates(&mut state);
        self.0.reload(&mut state, contents)
    }

    fn from_files(files: Sources<PathBuf>) -> Result<Self, IdentityError> {
        let (contents, hasher) = (files.read()?, RandomState::new());
        let seen = hasher.hash_one(&contents);
        Ok(Self::new(Some(files), Keys::new(&contents)?, hasher, seen))
    }

    fn new(files: Option<Sources<PathBuf>>, keys: Keys, hasher: RandomState, seen: u64) -> Self {
        let state = State {
            keys: Arc::new(keys),
            seen,
            looked_at: Instant::now(),
            later: None,
            refused: None,
            passed_over: None,
            nodes: Vec::new(),
            has_client: false,
        };
        Self(Arc::new(Shared {
            files,
            allowed: Vec::new(),
            state: Mutex::new(state),
            reading: Mutex::default(),
            hasher,
        }))
    }

    /// Returns the keys for new links. Checks the files for changes at most once per second.
    pub(crate) fn keys(&self) -> Arc<Keys> {
        let mut state = self.0.state.lock();
        if state.looked_at.elapsed() >= BETWEEN_LOOKS {
            self.0.follow_dates(&mut state);
            let contents = self.0.files.as_ref().and_then(|it| self.0.reading.lock().poll(it));
            // A failure is reported through `diagnostics`.
            drop(contents.map(|contents| self.0.reload(&mut state, contents)));
        }
        Arc::clone(&state.keys)
    }

    /// Records the names and permitted usage of a peer's certificate in `peer`. `shown` is the
    /// peer's chain, starting with the leaf.
    pub(crate) fn introduce(&self, shown: &[CertificateDer<'_>], peer: &PeerNames) {
        let facts = shown.first().and_then(|certificate| certificate::read(certificate));
        let subject = facts.as_ref().map(Facts::title).unwrap_or_default();
        let names = facts.map(|facts| facts.names).unwrap_or_default();
        let keys = Arc::clone(&self.0.state.lock().keys);
        let (may_be, is_of_client) = (self.0.may_be(&names), keys.is_of_client(shown));
        let shown: Vec<_> = shown.iter().cloned().map(CertificateDer::into_owned).collect();
        let ends = shown.iter().filter_map(|der| certificate::read(der));
        let end = ends.map(|facts| facts.until.to_system_time()).min();
        // Links may revalidate every second, so verify signatures only if the keys have changed or
        // a certificate has expired.
        let (identity, taken_by) = (self.clone(), Mutex::new(Weak::new()));
        let fault = Box::new(move || {
            let (keys, mut taken_by) = (identity.keys(), taken_by.lock());
            let present = Arc::downgrade(&keys);
            if taken_by.ptr_eq(&present) && Some(SystemTime::now()) < end {
                return None;
            }
            let fault = keys.fault_of_peer(&shown);
            *taken_by = if fault.is_none() { present } else { Weak::new() };
            fault
        });
        peer.note(Proven { names, may_be, is_of_client, subject, fault });
    }

    /// Returns the reason why peers that trust the issuer would reject this node's certificate, if
    /// any.
    pub(super) fn fault(&self) -> Option<String> {
        let keys = Arc::clone(&self.0.state.lock().keys);
        let Faults { dialling, dialled } = keys.faults().whoever_has_signed();
        dialling.or(dialled)
    }

    /// Formats the validity period of this node's certificate.
    pub(super) fn dates(&self) -> String {
        let keys = Arc::clone(&self.0.state.lock().keys);
        keys.facts().map_or_else(|| "none".to_owned(), Facts::dates)
    }

    /// Returns the reason why peers treat this identity as a client that cannot join a cluster, if
    /// any.
    pub(crate) fn why_no_member(&self) -> Option<String> {
        let keys = self.keys();
        let fault = || keys.lasting_faults().dialled.unwrap_or_default();
        keys.is_own_of_client().then(|| format!("the certificate of this node {}", fault()))
    }

    /// Returns the messages of the [diagnostics](Self::diagnostics).
    pub(crate) fn concerns(&self, own: &Address) -> Vec<String> {
        self.diagnostics(own).into_iter().map(|problem| problem.message).collect()
    }

    /// Returns the current and imminent problems with the certificate.
    ///
    /// After this call, a reloaded certificate must name the host of `own` if the previous
    /// certificate did.
    pub(crate) fn diagnostics(&self, own: &Address) -> Vec<Diagnostic> {
        let problem = |message: String| Diagnostic::new(Code::NodeCertificate, own, message);
        self.0.state.lock().note(own);
        let keys = self.keys();
        let State { refused, passed_over, .. } = self.0.state.lock().clone();
        let weak = keys.weak_authorities().iter().map(|authority| {
            format!(
                "this node takes no certificate of the authority {}: its RSA key has fewer than 2048 \
                 bits, or more than 8192",
                authority.title()
            )
        });
        let first = refused.into_iter().chain(passed_over).chain(weak).map(problem);
        let Some(facts) = keys.facts() else { return first.collect() };
        let Faults { dialling, dialled } = match own.is_nowhere() {
            true => keys.faults().whoever_has_signed(),
            false => keys.faults(),
        };
        // A client is never dialed, so problems with the server usage matter only for other nodes.
        let of_client = dialled.as_ref().filter(|_| dialling.is_none() && keys.is_own_of_client());
        let of_client = of_client.map(|why| format!("{why}, so this node may not become a member"));
        let dialled = of_client.or(dialled).filter(|_| !own.is_nowhere());
        let fault = dialling.or(dialled);
        let is_invalid = facts.rank(SystemTime::now()) == INVALID;
        let cause = if is_invalid { Code::TlsCertificateExpired } else { Code::TlsOwnCertificate };
        // Validation reports wrong dates before any other fault.
        let age = facts.age(SystemTime::now()).filter(|_| !is_invalid || fault.is_none());
        let age = age.map(|age| format!("{age}: it is {}", facts.dates()));
        // An expired intermediate matters only for some sets of trusted CAs, and then appears in
        // `fault`.
        let all = [
            (fault, Some(cause)),
            (age, is_invalid.then_some(cause)),
            (keys.ending_intermediate(), None),
            (self.0.misnamed(facts, own), Some(Code::TlsNameMismatch)),
        ];
        let all = all.into_iter().filter_map(|(text, cause)| {
            Some(problem(format!("the certificate of this node {}", text?)).caused_by(cause))
        });
        first.chain(all).collect()
    }
}

impl State {
    /// Records that `node` uses this identity. A client's host is irrelevant, because a client is
    /// never dialed.
    fn note(&mut self, node: &Address) {
        self.has_client |= node.is_nowhere();
        if !node.is_nowhere() && self.nodes.iter().all(|it| it.host() != node.host()) {
            self.nodes.push(node.clone());
        }
    }
}

impl Shared {
    /// Returns the addresses that a peer with these certificate names is allowed to claim.
    fn may_be(&self, names: &[String]) -> MayBe {
        if names.iter().any(|name| is_allowed(name, &self.allowed)) {
            MayBe::Anybody
        } else {
            MayBe::Named
        }
    }

    /// Returns a description of the mismatch if the certificate does not cover the address of
    /// `node`.
    fn misnamed(&self, facts: &Facts, node: &Address) -> Option<String> {
        let names = PeerNames::default();
        names.prove(facts.names.clone(), self.may_be(&facts.names));
        (!names.cover(node)).then(|| {
            let host = node.host();
            format!(
                "names {names}, and not {host}, so peers refuse it unless they allow one of its names"
            )
        })
    }

    fn reload(
        &self,
        state: &mut State,
        contents: Result<Sources<Contents>, IdentityError>,
    ) -> Result<(), IdentityError> {
        let outcome = contents.and_then(|contents| self.take(state, &contents));
        state.refused = outcome.as_ref().err().map(|why| {
            let what = match why {
                IdentityError::Unreadable { .. } => {
                    "nobody can tell whether the certificate has changed"
                }
                _ => "the changed certificate is of no use",
            };
            format!("{what}, and the former one stays, as do the former authorities: {why}")
        });
        outcome
    }

    /// Returns a description of the mismatch if the `next` certificate no longer covers a node that
    /// the current certificate covers.
    fn misnames(&self, next: &Keys, state: &State) -> Option<String> {
        let (next, present) = (next.facts()?, state.keys.facts()?);
        let mut named = state.nodes.iter().filter(|node| self.misnamed(present, node).is_none());
        named.find_map(|node| self.misnamed(next, node))
    }

    /// Returns a problem that the `next` certificate has and the current certificate does not, if
    /// any.
    fn worse(&self, next: &Keys, state: &State) -> Option<String> {
        let is_of_client = state.has_client && state.nodes.is_empty();
        let faults = match is_of_client {
            true => Faults { dialled: None, ..next.faults().whoever_has_signed() },
            false => next.faults(),
        };
        // Ignore the current certificate's expiry, which does not justify a faulty replacement: the
        // node keeps its existing links.
        faults.beside(&state.keys.lasting_faults()).or_else(|| self.misnames(next, state))
    }

    /// Reselects the chain among the loaded certificates when a validity period starts, nears its
    /// end or ends.
    fn follow_dates(&self, state: &mut State) {
        state.looked_at = Instant::now();
        let next = state.keys.chosen_anew();
        let why = next.as_ref().and_then(|it| self.worse(it, state));
        let is_other = next.as_ref().is_some_and(|it| it.facts() != state.keys.facts());
        state.passed_over = why.as_ref().filter(|_| is_other).map(|why| {
            format!("another certificate for the key of this node is passed over: it {why}")
        });
        if let Some(keys) = next.filter(|_| why.is_none()) {
            state.keys = Arc::new(keys);
        }
        if let Some(later) = state.later.as_deref().and_then(Keys::chosen_anew) {
            state.later = Some(Arc::new(later));
        }
    }

    fn take(&self, state: &mut State, contents: &Sources<Contents>) -> Result<(), IdentityError> {
        let seen = self.hasher.hash_one(contents);
        if seen != state.seen {
            state.later = None;
            state.later = Some(Arc::new(Keys::new(contents)?));
            state.seen = seen;
        }
        let Some(keys) = state.later.clone() else { return Ok(()) };
        if let Some(why) = self.worse(&keys, state) {
            return Err(IdentityError::Useless { why });
        }
        if state.keys.knows_signer_of(&state.keys) && !state.keys.knows_signer_of(&keys) {
            tracing::warn!(
                "the changed certificate is of an authority that this node did not know until now: \
                 peers refuse it on new links unless they have that one"
            );
        }
        (state.keys, state.later, state.passed_over) = (keys, None, None);
        let dates = state.keys.facts().map(Facts::dates);
        tracing::info!(
            dates,
            "the files have changed: new links use their certificate and authorities"
        );
        Ok(())
    }
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let keys = Arc::clone(&self.0.state.lock().keys);
        let names = keys.facts().map(|facts| facts.names.clone()).unwrap_or_default();
        f.debug_struct("Identity").field("names", &names).finish_non_exhaustive()
    }
}

/// The minimum interval between automatic reloads, so that a burst of new links reads the files
/// only once.
const BETWEEN_LOOKS: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};

    use super::*;

    type Authority = CertifiedIssuer<'static, KeyPair>;

    fn authority(name: &str) -> Authority {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, name);
        CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap()
    }

    fn issue(authority: &Authority, until: SystemTime) -> (rcgen::Certificate, KeyPair) {
        let mut params = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
        params.not_after = until.into();
        let key = KeyPair::generate().unwrap();
        (params.signed_by(&key, authority).unwrap(), key)
    }

    #[test]
    fn a_client_with_an_authority_of_its_own_hears_of_the_age_of_its_certificate_alone() {
        let folder = tempfile::tempdir().unwrap();
        let [certificate, key, authorities] =
            ["node.pem", "node.key", "ca.pem"].map(|name| folder.path().join(name));
        let (clients, day) = (authority("clients"), Duration::from_secs(24 * 60 * 60));
        std::fs::write(&authorities, authority("nodes").pem()).unwrap();
        let write = |until| {
            let own = issue(&clients, until);
            std::fs::write(&certificate, own.0.pem()).unwrap();
            std::fs::write(&key, own.1.serialize_pem()).unwrap();
        };
        write(SystemTime::now() + 80 * day);
        let identity = Identity::from_pem_files(&certificate, &key, &authorities).unwrap();
        let of = |at: &str| identity.concerns(&format!("tls://Shop@{at}:1").parse().unwrap());
        assert_eq!((of("client-7.invalid"), identity.fault()), (vec![], None));
        write(SystemTime::now() + day);
        identity.reload().unwrap();
        assert!(matches!(&of("client-7.invalid")[..], [it] if it.contains("expires soon")));
        // Cluster members must trust each other's CA.
        let is_both = |all: &[String]| matches!(all, [one, other] if one.contains("no authority") && other.contains("expires soon"));
        assert!(is_both(&of("127.0.0.1")), "{:?}", of("127.0.0.1"));
        write(SystemTime::now() - day);
        assert!(identity.reload().unwrap_err().to_string().contains("has expired"));
    }

    #[test]
    fn a_peer_is_at_fault_once_its_certificate_has_ended_or_its_authority_is_gone() {
        let folder = tempfile::tempdir().unwrap();
        let [certificate, key, authorities] =
            ["node.pem", "node.key", "ca.pem"].map(|name| folder.path().join(name));
        let (nodes, clients) = (authority("nodes"), authority("clients"));
        let day = Duration::from_secs(24 * 60 * 60);
        let (yesterday, tomorrow) = (SystemTime::now() - day, SystemTime::now() + day);
        let own = issue(&nodes, tomorrow);
        std::fs::write(&certificate, own.0.pem()).unwrap();
        std::fs::write(&key, own.1.serialize_pem()).unwrap();
        std::fs::write(&authorities, nodes.pem() + &clients.pem()).unwrap();
        let identity = Identity::from_pem_files(certificate, key, &authorities).unwrap();
        let met = |authority, until| {
            let names = PeerNames::default();
            identity.introduce(&[issue(authority, until).0.der().clone()], &names);
            names
        };
        let (node, client) = (met(&nodes, tomorrow), met(&clients, tomorrow));
        assert_eq!((node.fault(), client.fault()), (None, None));
        let late = met(&clients, yesterday).fault().unwrap();
        assert!(late.contains("has expired"), "{late}");

        std::fs::write(&authorities, nodes.pem()).unwrap();
        identity.reload().unwrap();
        assert_eq!(node.fault(), None);
        let unknown = client.fault().unwrap();
        assert!(unknown.contains("no authority that this node knows"), "{unknown}");
    }
}
