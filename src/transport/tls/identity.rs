//! TLS identity of a node, with automatic reloading of changed certificate files.

use std::collections::hash_map::RandomState;
use std::fmt;
use std::hash::BuildHasher;
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant, SystemTime};

use parking_lot::Mutex;
use rustls::pki_types::CertificateDer;

use super::certificate::{self, CertificateInfo, INVALID_RANK};
use super::keys::{Keys, Rejections};
use super::pem::{Contents, IdentityError, Sources};
use super::reload::BackgroundRead;
use crate::address::Address;
use crate::diagnostic::{Code, Diagnostic};
use crate::transport::peer_names::is_allowed;
use crate::transport::{MayBe, PeerCertificate, PeerNames};

/// A node's certificate and private key, and the certificate authorities (CAs) that the node
/// trusts.
///
/// Use a dedicated CA for the cluster, because any holder of a certificate from a trusted CA can
/// connect to the nodes. All clones share the same identity.
///
/// # Files
///
/// Files may be PEM or DER. In PEM, each `-----BEGIN …-----` must be on a line of its own.
/// Intermediate certificates may be in any of the three files, in any order. The node presents all
/// valid copies of an intermediate, such as both copies of a cross-signed intermediate, because
/// peers may trust any root. The node warns about the expiry of each copy.
///
/// # Trust anchors
///
/// - Certificates in the CA file are trusted regardless of their validity dates, extended key usage
///   and `pathlen`. Loading logs a warning if a CA has a weak or unsupported key, or is signed with
///   SHA-1 or MD5.
/// - `keyUsage` is not enforced. An intermediate with `CA:TRUE` can sign without `keyCertSign`.
/// - A node or client certificate in the CA file is ignored with a warning. This applies to any
///   certificate that has another issuer and lacks `CA:TRUE`, unless its only stated usage is
///   `keyCertSign`.
/// - A self-signed certificate counts as a CA. If the signature cannot be checked, as with SHA-1, a
///   certificate counts as self-signed when its subject equals its issuer and it states no usage.
/// - Put an intermediate into the CA file on all nodes or on none. If only a node's own CA file has
///   the intermediate that restricts the node to `clientAuth`, only the members report why the node
///   cannot join, and the node must be restarted with its new certificate.
/// - Name constraints must cover both DNS names and IP addresses, because `DNS:10.0.0.7` counts as
///   the IP address. Such constraints leave URIs unrestricted. With any URI constraint, all
///   certificates that contain a URI are refused.
///
/// # Client certificates
///
/// A node whose certificate has only the usage `clientAuth` cannot be a member. As a first seed,
/// such a node does not form a cluster. It forms a cluster of its own only if it has no other
/// seeds, or is told to `join` its own address.
///
/// When a client certificate is replaced with a node certificate, the node reconnects within
/// seconds, without losing tells, and can then join. A restart is needed if the restriction to
/// `clientAuth` came from the peers' CA files, and the node's own files did not show it.
///
/// # Several certificates for one key
///
/// A renewed certificate for the same key can be placed next to the old certificate, even before it
/// is valid. The node chooses among its certificates only by dates and issuers: a valid
/// certificate, preferably from a trusted CA, and then preferably not close to expiry. The expiry
/// warning continues until the renewed certificate is valid, or for as long as a renewed
/// intermediate is unusable.
///
/// Keep no other certificates for the key in the files. A running node refuses to switch to a
/// certificate with wrong names or usages, but a starting node may select it.
#[derive(Clone)]
pub struct Identity(Arc<Shared>);

struct Shared {
    /// The file paths, or `None` for an identity created from bytes.
    files: Option<Sources<PathBuf>>,
    allowed: Vec<String>,
    state: Mutex<State>,
    /// Locked only while `state` is locked.
    background_read: Mutex<BackgroundRead>,
    /// The hasher for detecting changes in the files' contents.
    hasher: RandomState,
}

#[derive(Clone)]
struct State {
    keys: Arc<Keys>,
    /// The hash of the file contents from which `pending_keys`, if set, or else `keys` was loaded.
    content_hash: u64,
    checked_at: Instant,
    /// The time at which the presented certificate chain last changed, if ever.
    renewed_at: Option<Instant>,
    /// Loaded keys that peers would currently reject. The keys are retained because they may become
    /// valid later.
    pending_keys: Option<Arc<Keys>>,
    /// The reason why the current file contents are not in use, if any.
    reload_error: Option<String>,
    /// The reason why a renewed certificate in `keys` is not presented although its validity period
    /// has started, if any.
    skipped_renewal: Option<String>,
    /// The addresses of the nodes that use this identity, with an entry per host.
    nodes: Vec<Address>,
    /// Whether a client node uses this identity.
    has_client: bool,
}

impl Identity {
    /// Loads the certificate, private key and trusted CAs from files.
    ///
    /// The certificate file may also contain intermediate certificates. The key may be in PKCS#8,
    /// SEC1 or PKCS#1 format. When the files change, new links use the new contents. After a
    /// renewal, the node reconnects its existing links one at a time.
    ///
    /// # Errors
    /// Returns an [`IdentityError`] that names the file and the problem if a file is unreadable or
    /// invalid.
    pub fn from_pem_files(
        certificate: impl Into<PathBuf>,
        key: impl Into<PathBuf>,
        authorities: impl Into<PathBuf>,
    ) -> Result<Self, IdentityError> {
        let key_pair = Some([certificate.into(), key.into()]);
        Self::from_files(Sources { key_pair, authorities: authorities.into() })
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
        let key_pair = Some([certificate, contents("the key", key.as_ref())]);
        let authorities = contents("the CA bundle", authorities.as_ref());
        Ok(Self::new(None, Keys::new(&Sources { key_pair, authorities })?, RandomState::new(), 0))
    }

    /// Loads only the trusted CAs, for a node without a certificate.
    ///
    /// Such a node cannot listen, and can dial only nodes that allow [anonymous
    /// clients](super::Tls::allow_anonymous_clients).
    ///
    /// # Errors
    /// Returns an [`IdentityError`] if the file is unreadable or invalid.
    pub fn anonymous(authorities: impl Into<PathBuf>) -> Result<Self, IdentityError> {
        Self::from_files(Sources { key_pair: None, authorities: authorities.into() })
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
            background_read: Mutex::default(),
            hasher: self.0.hasher.clone(),
        }))
    }

    /// Reloads the files immediately.
    ///
    /// The files are also reloaded automatically, at most once per second. Only startup and this
    /// method wait for a hung disk. An automatic reload delays the node by at most 250 ms, and
    /// `explain()` names the files until the read completes. A named pipe without a writer never
    /// completes; changed files are then picked up only after a call of this method or a restart.
    ///
    /// # Errors
    /// Returns an [`IdentityError`] if the files are unreadable or unusable. The previous
    /// certificate then stays in use.
    pub fn reload(&self) -> Result<(), IdentityError> {
        let Some(contents) = self.0.files.as_ref().map(Sources::read) else { return Ok(()) };
        let mut state = self.0.state.lock();
        // Discard any background read in progress, because its result would be older.
        *self.0.background_read.lock() = BackgroundRead::default();
        self.0.reselect_by_date(&mut state);
        self.0.reload(&mut state, contents)
    }

    fn from_files(files: Sources<PathBuf>) -> Result<Self, IdentityError> {
        let contents = files.read()?;
        let hasher = RandomState::new();
        let content_hash = hasher.hash_one(&contents);
        Ok(Self::new(Some(files), Keys::new(&contents)?, hasher, content_hash))
    }

    fn new(
        files: Option<Sources<PathBuf>>,
        keys: Keys,
        hasher: RandomState,
        content_hash: u64,
    ) -> Self {
        let state = State {
            keys: Arc::new(keys),
            content_hash,
            checked_at: Instant::now(),
            renewed_at: None,
            pending_keys: None,
            reload_error: None,
            skipped_renewal: None,
            nodes: Vec::new(),
            has_client: false,
        };
        Self(Arc::new(Shared {
            files,
            allowed: Vec::new(),
            state: Mutex::new(state),
            background_read: Mutex::default(),
            hasher,
        }))
    }

    /// Returns the keys for new links. Checks the files for changes at most once per second.
    pub(crate) fn keys(&self) -> Arc<Keys> {
        let mut state = self.0.state.lock();
        if state.checked_at.elapsed() >= RELOAD_INTERVAL {
            self.0.reselect_by_date(&mut state);
            let contents =
                self.0.files.as_ref().and_then(|files| self.0.background_read.lock().poll(files));
            if let Some(contents) = contents {
                // A failure is reported through `diagnostics`.
                drop(self.0.reload(&mut state, contents));
            }
        }
        Arc::clone(&state.keys)
    }

    /// Records the names and permitted usage of a peer's certificate in `peer`. `chain` is the
    /// peer's chain, starting with the leaf. `started_at` is the start of the handshake.
    pub(crate) fn record_peer(
        &self,
        chain: &[CertificateDer<'_>],
        started_at: Instant,
        peer: &PeerNames,
    ) {
        let info = chain.first().and_then(|certificate| certificate::parse(certificate));
        let subject = info.as_ref().map(CertificateInfo::subject_name).unwrap_or_default();
        let names = info.map(|info| info.names).unwrap_or_default();
        let keys = Arc::clone(&self.0.state.lock().keys);
        let may_be = self.0.allowed_addresses(&names);
        let is_client_only = keys.is_client_only(chain);
        let chain: Vec<_> = chain.iter().cloned().map(CertificateDer::into_owned).collect();
        let infos = chain.iter().filter_map(|der| certificate::parse(der));
        let expires_at = infos.map(|info| info.not_after.to_system_time()).min();
        // Links may revalidate every second, so verify signatures only if the keys have changed or
        // a certificate has expired.
        let identity = self.clone();
        let verified_with = Mutex::new(Weak::new());
        let revalidate = Box::new(move || {
            let keys = identity.keys();
            let mut verified_with = verified_with.lock();
            let current = Arc::downgrade(&keys);
            if verified_with.ptr_eq(&current) && Some(SystemTime::now()) < expires_at {
                return None;
            }
            let problem = keys.revalidate_peer(&chain);
            *verified_with = if problem.is_none() { current } else { Weak::new() };
            problem
        });
        // Revalidation keeps the keys up to date.
        let identity = self.clone();
        let is_own_renewed =
            Box::new(move || identity.0.state.lock().renewed_at > Some(started_at));
        peer.record(PeerCertificate {
            names,
            may_be,
            is_client_only,
            is_revocable: false,
            subject,
            revalidate,
            is_own_renewed,
        });
    }

    /// Returns the reason why peers that trust the issuer would reject this node's certificate, if
    /// any.
    pub(super) fn certificate_problem(&self) -> Option<String> {
        let keys = Arc::clone(&self.0.state.lock().keys);
        let Rejections { as_client, as_server } = keys.rejections().ignoring_unknown_issuer();
        as_client.or(as_server)
    }

    /// Formats the validity period of this node's certificate.
    pub(super) fn describe_validity(&self) -> String {
        let keys = Arc::clone(&self.0.state.lock().keys);
        keys.leaf_info().map_or_else(|| "none".to_owned(), CertificateInfo::describe_validity)
    }

    /// Returns the reason why peers treat this identity as a client that cannot join a cluster, if
    /// any.
    pub(crate) fn client_only_reason(&self) -> Option<String> {
        let keys = self.keys();
        let problem = || keys.rejections_ignoring_dates().as_server.unwrap_or_default();
        keys.is_own_client_only().then(|| format!("the certificate of this node {}", problem()))
    }

    /// Returns the messages of the [diagnostics](Self::diagnostics).
    pub(crate) fn warnings(&self, address: &Address) -> Vec<String> {
        self.diagnostics(address).into_iter().map(|diagnostic| diagnostic.message).collect()
    }

    /// Returns the current and imminent problems with the certificate.
    ///
    /// After this call, a reloaded certificate must name the host of `address` if the previous
    /// certificate did.
    pub(crate) fn diagnostics(&self, address: &Address) -> Vec<Diagnostic> {
        let diagnostic = |message: String| Diagnostic::new(Code::NodeCertificate, address, message);
        self.0.state.lock().register_node(address);
        let keys = self.keys();
        let State { reload_error, skipped_renewal, .. } = self.0.state.lock().clone();
        let weak = keys.weak_authorities().iter().map(|authority| {
            format!(
                "this node rejects all certificates from the CA {}: its RSA key is shorter than \
                 2048 bits or longer than 8192 bits",
                authority.subject_name()
            )
        });
        let general = reload_error.into_iter().chain(skipped_renewal).chain(weak).map(diagnostic);
        let Some(info) = keys.leaf_info() else { return general.collect() };
        let Rejections { as_client, as_server } = if address.is_nowhere() {
            keys.rejections().ignoring_unknown_issuer()
        } else {
            keys.rejections()
        };
        // A client is never dialed, so problems with the server usage matter only for other nodes.
        let client_only =
            as_server.as_ref().filter(|_| as_client.is_none() && keys.is_own_client_only());
        let client_only =
            client_only.map(|reason| format!("{reason}, so this node cannot become a member"));
        let as_server = client_only.or(as_server).filter(|_| !address.is_nowhere());
        let problem = as_client.or(as_server);
        let is_invalid = info.rank(SystemTime::now()) == INVALID_RANK;
        let cause = if is_invalid { Code::TlsCertificateExpired } else { Code::TlsOwnCertificate };
        // Validation reports wrong dates before any other fault.
        let validity =
            info.validity_problem(SystemTime::now()).filter(|_| !is_invalid || problem.is_none());
        let validity =
            validity.map(|status| format!("{status}: it is {}", info.describe_validity()));
        // An expired intermediate matters only for some sets of trusted CAs, and then appears in
        // `problem`.
        let problems = [
            (problem, Some(cause)),
            (validity, is_invalid.then_some(cause)),
            (keys.expiring_intermediate(), None),
            (self.0.name_mismatch(info, address), Some(Code::TlsNameMismatch)),
        ];
        let problems = problems.into_iter().filter_map(|(text, cause)| {
            Some(diagnostic(format!("the certificate of this node {}", text?)).caused_by(cause))
        });
        general.chain(problems).collect()
    }
}

impl State {
    fn replace_keys(&mut self, keys: Arc<Keys>) {
        if keys.presented() != self.keys.presented() {
            self.renewed_at = Some(Instant::now());
        }
        self.keys = keys;
    }

    /// Records that `node` uses this identity. A client's host is irrelevant, because a client is
    /// never dialed.
    fn register_node(&mut self, node: &Address) {
        self.has_client |= node.is_nowhere();
        if !node.is_nowhere() && self.nodes.iter().all(|known| known.host() != node.host()) {
            self.nodes.push(node.clone());
        }
    }
}

impl Shared {
    /// Returns the addresses that a peer with these certificate names is allowed to claim.
    fn allowed_addresses(&self, names: &[String]) -> MayBe {
        if names.iter().any(|name| is_allowed(name, &self.allowed)) {
            MayBe::Anybody
        } else {
            MayBe::Named
        }
    }

    /// Returns a description of the mismatch if the certificate does not cover the address of
    /// `node`.
    fn name_mismatch(&self, info: &CertificateInfo, node: &Address) -> Option<String> {
        let names = PeerNames::default();
        names.prove(info.names.clone(), self.allowed_addresses(&info.names));
        (!names.cover(node)).then(|| {
            let host = node.host();
            format!(
                "is valid for {names} but not for {host}, so peers reject it unless they \
                 explicitly allow one of its names"
            )
        })
    }

    fn reload(
        &self,
        state: &mut State,
        contents: Result<Sources<Contents>, IdentityError>,
    ) -> Result<(), IdentityError> {
        let outcome = contents.and_then(|contents| self.apply_contents(state, &contents));
        state.reload_error = outcome.as_ref().err().map(|error| {
            let summary = match error {
                IdentityError::Unreadable { .. } => {
                    "cannot check whether the certificate has changed"
                }
                _ => "the changed certificate is unusable",
            };
            format!("{summary}, so the previous certificate and CAs stay in use: {error}")
        });
        outcome
    }

    /// Returns a description of the mismatch if the `next` certificate no longer covers a node that
    /// the current certificate covers.
    fn lost_name(&self, next: &Keys, state: &State) -> Option<String> {
        let next = next.leaf_info()?;
        let current = state.keys.leaf_info()?;
        let mut covered =
            state.nodes.iter().filter(|node| self.name_mismatch(current, node).is_none());
        covered.find_map(|node| self.name_mismatch(next, node))
    }

    /// Returns a problem that the `next` certificate has and the current certificate does not, if
    /// any.
    fn regression(&self, next: &Keys, state: &State) -> Option<String> {
        let is_client_only = state.has_client && state.nodes.is_empty();
        let rejections = if is_client_only {
            Rejections { as_server: None, ..next.rejections().ignoring_unknown_issuer() }
        } else {
            next.rejections()
        };
        // Ignore the current certificate's expiry, which does not justify a faulty replacement.
        rejections
            .new_since(&state.keys.rejections_ignoring_dates())
            .or_else(|| self.lost_name(next, state))
    }

    /// Reselects the chain among the loaded certificates when a validity period starts, nears its
    /// end or ends.
    fn reselect_by_date(&self, state: &mut State) {
        state.checked_at = Instant::now();
        let next = state.keys.reselect();
        let reason = next.as_ref().and_then(|keys| self.regression(keys, state));
        let is_different =
            next.as_ref().is_some_and(|keys| keys.leaf_info() != state.keys.leaf_info());
        state.skipped_renewal = reason.as_ref().filter(|_| is_different).map(|reason| {
            format!("another certificate for the key of this node is not used: it {reason}")
        });
        if let Some(keys) = next.filter(|_| reason.is_none()) {
            state.replace_keys(Arc::new(keys));
        }
        if let Some(pending_keys) = state.pending_keys.as_deref().and_then(Keys::reselect) {
            state.pending_keys = Some(Arc::new(pending_keys));
        }
    }

    fn apply_contents(
        &self,
        state: &mut State,
        contents: &Sources<Contents>,
    ) -> Result<(), IdentityError> {
        let content_hash = self.hasher.hash_one(contents);
        if content_hash != state.content_hash {
            state.pending_keys = None;
            state.pending_keys = Some(Arc::new(Keys::new(contents)?));
            state.content_hash = content_hash;
        }
        let Some(keys) = state.pending_keys.clone() else { return Ok(()) };
        if let Some(reason) = self.regression(&keys, state) {
            return Err(IdentityError::Useless { why: reason });
        }
        if state.keys.trusts_issuer_of(&state.keys) && !state.keys.trusts_issuer_of(&keys) {
            tracing::warn!(
                "the reloaded certificate is signed by a CA that this node did not trust before; \
                 peers that do not trust this CA will reject new links"
            );
        }
        state.replace_keys(keys);
        (state.pending_keys, state.skipped_renewal) = (None, None);
        let dates = state.keys.leaf_info().map(CertificateInfo::describe_validity);
        tracing::info!(dates, "reloaded TLS files; new links use the new certificate and CAs");
        Ok(())
    }
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let keys = Arc::clone(&self.0.state.lock().keys);
        let names = keys.leaf_info().map(|info| info.names.clone()).unwrap_or_default();
        f.debug_struct("Identity").field("names", &names).finish_non_exhaustive()
    }
}

/// The minimum interval between automatic reloads, so that a burst of new links reads the files
/// only once.
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);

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
    fn client_with_separate_ca_is_warned_only_about_expiry() {
        let dir = tempfile::tempdir().unwrap();
        let [certificate, key, authorities] =
            ["node.pem", "node.key", "ca.pem"].map(|name| dir.path().join(name));
        let clients = authority("clients");
        let day = Duration::from_secs(24 * 60 * 60);
        std::fs::write(&authorities, authority("nodes").pem()).unwrap();
        let write = |until| {
            let issued = issue(&clients, until);
            std::fs::write(&certificate, issued.0.pem()).unwrap();
            std::fs::write(&key, issued.1.serialize_pem()).unwrap();
        };
        write(SystemTime::now() + 80 * day);
        let identity = Identity::from_pem_files(&certificate, &key, &authorities).unwrap();
        let warnings =
            |host: &str| identity.warnings(&format!("tls://Shop@{host}:1").parse().unwrap());
        assert_eq!((warnings("client-7.invalid"), identity.certificate_problem()), (vec![], None));
        write(SystemTime::now() + day);
        identity.reload().unwrap();
        assert!(
            matches!(&warnings("client-7.invalid")[..], [warning] if warning.contains("expires soon"))
        );
        // Cluster members must trust each other's CA.
        let has_both = |warnings: &[String]| {
            let [first, second] = warnings else { return false };
            first.contains("not signed by a CA") && second.contains("expires soon")
        };
        assert!(has_both(&warnings("127.0.0.1")), "{:?}", warnings("127.0.0.1"));
        write(SystemTime::now() - day);
        assert!(identity.reload().unwrap_err().to_string().contains("has expired"));
    }

    #[test]
    fn revalidation_fails_after_expiry_or_ca_removal() {
        let dir = tempfile::tempdir().unwrap();
        let [certificate, key, authorities] =
            ["node.pem", "node.key", "ca.pem"].map(|name| dir.path().join(name));
        let nodes = authority("nodes");
        let clients = authority("clients");
        let day = Duration::from_secs(24 * 60 * 60);
        let yesterday = SystemTime::now() - day;
        let tomorrow = SystemTime::now() + day;
        let issued = issue(&nodes, tomorrow);
        std::fs::write(&certificate, issued.0.pem()).unwrap();
        std::fs::write(&key, issued.1.serialize_pem()).unwrap();
        std::fs::write(&authorities, nodes.pem() + &clients.pem()).unwrap();
        let identity = Identity::from_pem_files(certificate, key, &authorities).unwrap();
        let connect = |authority, until| {
            let names = PeerNames::default();
            identity.record_peer(
                &[issue(authority, until).0.der().clone()],
                Instant::now(),
                &names,
            );
            names
        };
        let node = connect(&nodes, tomorrow);
        let client = connect(&clients, tomorrow);
        assert_eq!((node.revalidate(), client.revalidate()), (None, None));
        let expired = connect(&clients, yesterday).revalidate().unwrap();
        assert!(expired.contains("has expired"), "{expired}");

        std::fs::write(&authorities, nodes.pem()).unwrap();
        identity.reload().unwrap();
        assert_eq!(node.revalidate(), None);
        assert!(!node.is_own_renewed(), "a change of the CAs is not a renewal");
        let unknown = client.revalidate().unwrap();
        assert!(unknown.contains("not signed by a CA that this node trusts"), "{unknown}");
    }
}
