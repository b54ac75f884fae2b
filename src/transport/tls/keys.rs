//! TLS key material: a node's certificate chain and trusted CAs, and the rustls configurations
//! built from them.

use std::io;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};

use rustls::client::Resumption;
use rustls::client::danger::ServerCertVerifier;
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::NoServerSessionStorage;
use rustls::server::danger::ClientCertVerifier;
use rustls::sign::SingleCertAndKey;
use rustls::{
    CertificateError, ClientConfig, Error, RootCertStore, ServerConfig, SupportedProtocolVersion,
};

use super::certificate::{self as certificates, EXPIRES_SOON, Facts};
use super::chain::{Chain, Stock, compare};
use super::error_text::{self, BY_INTERMEDIATE};
use super::pem::{AUTHORITY, Blocks, Contents, IdentityError, PRIVATE_KEY, Sources};
use super::verifier::Authorities;

/// A node's certificate and private key, and the CAs trusted to sign peer certificates.
#[derive(Debug)]
pub(crate) struct Keys {
    /// `None` for a node without a certificate, which can only dial.
    own: Option<Chain>,
    authorities: Authorities,
    provider: Arc<CryptoProvider>,
    /// Whether the node's certificate is client-only. Computed on first use.
    is_of_client: OnceLock<bool>,
}

/// The description of leaf certificates found in the CA file, where they do not belong.
const LEAVES: &str = "certificates of nodes or clients";

/// The reasons why peers would reject a certificate, by role.
#[derive(Debug, Default)]
pub(super) struct Faults {
    /// The reason for rejection as a client certificate, by peers that this node dials.
    pub(super) dialling: Option<String>,
    /// The reason for rejection as a server certificate, by peers that dial this node.
    pub(super) dialled: Option<String>,
}

/// Whether dialing peers must present a certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Clients {
    ShowCertificates,
    MayBeAnonymous,
}

impl Keys {
    /// Builds the keys from file contents.
    ///
    /// The certificate and the private key may share a file, or their files may be swapped.
    /// Intermediate certificates may be in any of the files.
    pub(super) fn new(sources: &Sources<Contents>) -> Result<Self, IdentityError> {
        let trusted = Blocks::read(&sources.authorities)?;
        let provider = Arc::new(aws_lc_rs::default_provider());
        let mut roots = RootCertStore::empty();
        // Never trust a leaf as a CA, or the holder of its key could issue further certificates.
        let is_leaf = |der: &CertificateDer<'_>| certificates::is_issued_leaf(der, &provider);
        let (leaves, signers): (Vec<_>, Vec<_>) =
            trusted.certificates.iter().cloned().partition(is_leaf);
        for authority in &signers {
            let added = roots.add(authority.clone());
            added.map_err(|_| sources.authorities.damaged(&"a certificate cannot be read"))?;
        }
        if roots.is_empty() && !leaves.is_empty() {
            let (file, found) = (sources.authorities.name.clone(), LEAVES.to_owned());
            return Err(IdentityError::Missing { file, wanted: AUTHORITY, found });
        }
        if roots.is_empty() {
            return Err(trusted.missing(&sources.authorities, AUTHORITY));
        }
        warn_of_weak_authorities(&sources.authorities.name, &signers, &provider);
        let authorities = Authorities::new(roots, &signers, Arc::clone(&provider));
        let own = match &sources.own {
            Some(own) => Some(read_own(own, (trusted.certificates, &signers), &provider)?),
            None => None,
        };
        // A single file may contain the CAs and the node's own certificate, which needs no warning.
        let is_own = |der: &CertificateDer<'_>| {
            own.as_ref().is_some_and(|own| own.key.cert.first() == Some(der))
        };
        if let Some(leaf) = leaves.iter().find(|der| !is_own(der)) {
            let file = &sources.authorities.name;
            let such_as = certificates::read(leaf).map(|it| it.title());
            tracing::warn!(file, such_as, "{LEAVES} are no authorities, and are left out");
        }
        Ok(Self { own, authorities, provider, is_of_client: OnceLock::new() })
    }

    /// Returns keys with a newly selected chain if any certificate's validity rank has changed.
    /// Otherwise returns `None`.
    pub(super) fn chosen_anew(&self) -> Option<Self> {
        Some(Self {
            own: Some(self.own.as_ref()?.chosen_anew()?),
            authorities: self.authorities.clone(),
            provider: Arc::clone(&self.provider),
            is_of_client: OnceLock::new(),
        })
    }

    /// Returns the parsed fields of the node's own certificate.
    pub(super) fn facts(&self) -> Option<&Facts> {
        Some(&self.own.as_ref()?.shown.first()?.facts)
    }

    /// Describes an intermediate certificate that expires soon, unless an equally usable renewed
    /// copy is available.
    pub(super) fn ending_intermediate(&self) -> Option<String> {
        let (own, now) = (self.own.as_ref()?, SystemTime::now());
        let above = own.shown.iter().skip(1);
        above.filter(|it| it.facts.age(now) == Some(EXPIRES_SOON)).find_map(|old| {
            let (title, dates) = (old.facts.title(), old.facts.dates());
            let ends = format!("{BY_INTERMEDIATE} {EXPIRES_SOON}: {title} is {dates}");
            let Some(left) = own.after(old) else { return Some(ends) };
            let why = self.faults_of(&left, self.valid_time()).beside(&self.lasting_faults())?;
            Some(format!("{ends}; with its renewed copy alone, that of this node {why}"))
        })
    }

    /// Returns the CAs that are unusable because of their RSA key size.
    pub(super) fn weak_authorities(&self) -> &[Facts] {
        self.authorities.weak()
    }

    /// Returns the reasons why peers with the same CAs would currently reject the node's
    /// certificate.
    pub(super) fn faults(&self) -> Faults {
        self.own_faults_at(UnixTime::now())
    }

    /// Returns the reasons why peers with the same CAs would reject the node's certificate,
    /// ignoring validity periods.
    pub(super) fn lasting_faults(&self) -> Faults {
        self.own_faults_at(self.valid_time())
    }

    /// Returns whether the node's certificate is client-only, ignoring validity periods.
    pub(super) fn is_own_of_client(&self) -> bool {
        let is_of_client = |own: &Chain| self.is_for_other_use(&own.key.cert, self.valid_time());
        *self.is_of_client.get_or_init(|| self.own.as_ref().is_some_and(is_of_client))
    }

    /// Returns whether the trusted CAs of `self` accept the certificate of `other`, ignoring
    /// validity periods.
    pub(super) fn knows_signer_of(&self, other: &Self) -> bool {
        let faults = |own: &Chain| self.faults_of(&own.key.cert, other.valid_time());
        other.own.as_ref().map(faults).is_some_and(|faults| faults.dialling.is_none())
    }

    /// Returns the time closest to now at which the node's certificate chain is valid.
    fn valid_time(&self) -> UnixTime {
        let shown = self.own.iter().flat_map(|own| &own.shown);
        // Certificates on a path to a trusted CA are applied last, so that their validity periods
        // take precedence.
        let known = shown.clone().chain(shown.filter(|it| it.is_rooted)).map(|it| &it.facts);
        let now = Duration::from_secs(UnixTime::now().as_secs());
        let valid = known.fold(now, |time, facts| facts.nearest_valid(time));
        UnixTime::since_unix_epoch(valid)
    }

    fn own_faults_at(&self, time: UnixTime) -> Faults {
        let own = self.own.as_ref();
        own.map_or_else(Faults::default, |own| self.faults_of(&own.key.cert, time))
    }

    /// Revalidates a previously accepted peer chain, which starts with the leaf. Returns the reason
    /// if this node would now reject the chain.
    pub(super) fn fault_of_peer(&self, shown: &[CertificateDer<'_>]) -> Option<String> {
        // The chain was accepted for at least one role, so report a problem only if both roles now
        // fail.
        let Faults { dialling, dialled } = self.faults_of(shown, UnixTime::now());
        dialled.and(dialling)
    }

    /// Returns the reasons why peers with these CAs would reject the chain `shown` at the time
    /// `at`.
    fn faults_of(&self, shown: &[CertificateDer<'_>], at: UnixTime) -> Faults {
        let Some((leaf, above)) = shown.split_first() else { return Faults::default() };
        let dialling = self.authorities.of_clients().ok().and_then(|check| {
            error_text::of_certificate(&check.verify_client_cert(leaf, above, at).err()?)
        });
        let dialled = self.fault_when_dialled(leaf, above, at);
        let dialled = dialled.and_then(|fault| error_text::of_certificate(&fault));
        Faults { dialling, dialled }
    }

    /// Returns whether an accepted peer chain, which starts with the leaf, is client-only.
    ///
    /// Any failure to verify as a server certificate counts, not only a wrong usage, because the
    /// peer controls which other errors its chain has.
    pub(super) fn is_of_client(&self, shown: &[CertificateDer<'_>]) -> bool {
        let Some((leaf, above)) = shown.split_first() else { return false };
        self.fault_when_dialled(leaf, above, UnixTime::now()).is_some()
    }

    fn is_for_other_use(&self, shown: &[CertificateDer<'_>], time: UnixTime) -> bool {
        let Some((leaf, above)) = shown.split_first() else { return false };
        matches!(
            self.fault_when_dialled(leaf, above, time),
            Some(Error::InvalidCertificate(
                CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. }
            ))
        )
    }

    /// Verifies a chain as a server certificate, and returns the error, if any.
    fn fault_when_dialled(
        &self,
        leaf: &CertificateDer<'_>,
        above: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Option<Error> {
        let check = self.authorities.of_servers().ok()?;
        // The name is arbitrary, because the node checks names separately.
        let name = ServerName::try_from("any.name").ok()?;
        check.verify_server_cert(leaf, above, &name, &[], now).err()
    }

    /// Returns the configuration for outgoing links.
    ///
    /// Session resumption is disabled here and in `server_config`, because resumption would skip
    /// the verification of certificates that have since expired or changed.
    pub(crate) fn client_config(
        &self,
        versions: &[&'static SupportedProtocolVersion],
    ) -> io::Result<Arc<ClientConfig>> {
        let verifier = self.authorities.of_servers().map_err(io::Error::other)?;
        let builder = ClientConfig::builder_with_provider(Arc::clone(&self.provider))
            .with_protocol_versions(versions)
            .map_err(io::Error::other)?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier));
        let mut config = match &self.own {
            Some(own) => builder.with_client_cert_resolver(resolver(own)),
            None => builder.with_no_client_auth(),
        };
        config.resumption = Resumption::disabled();
        Ok(Arc::new(config))
    }

    /// Returns the configuration for incoming links.
    pub(crate) fn server_config(
        &self,
        versions: &[&'static SupportedProtocolVersion],
        clients: Clients,
    ) -> io::Result<Arc<ServerConfig>> {
        let Some(own) = &self.own else {
            return Err(io::Error::other("an identity without a certificate can only dial"));
        };
        let builder = ServerConfig::builder_with_provider(Arc::clone(&self.provider))
            .with_protocol_versions(versions)
            .map_err(io::Error::other)?;
        let builder = match clients {
            Clients::MayBeAnonymous => builder.with_no_client_auth(),
            Clients::ShowCertificates => {
                let verifier = self.authorities.of_clients().map_err(io::Error::other)?;
                builder.with_client_cert_verifier(Arc::new(verifier))
            }
        };
        let mut config = builder.with_cert_resolver(resolver(own));
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(Arc::new(config))
    }
}

impl Faults {
    /// Returns a problem that the `former` certificate did not have, if any.
    pub(super) fn beside(self, former: &Self) -> Option<String> {
        let dialling = self.dialling.filter(|why| former.dialling.as_ref() != Some(why));
        dialling.or(self.dialled.filter(|_| former.dialled.is_none()))
    }

    /// Removes unknown-issuer errors. Peers may trust a CA that this node does not, because clients
    /// often have their own CA.
    pub(super) fn whoever_has_signed(self) -> Self {
        let kept = |why: Option<String>| why.filter(|why| why != error_text::OF_STRANGERS);
        Self { dialling: kept(self.dialling), dialled: kept(self.dialled) }
    }
}

/// Warns about CAs whose certificates are likely to fail in a handshake. A bundle can hold many, so
/// each warning gives a count and one example.
fn warn_of_weak_authorities(file: &str, signers: &[CertificateDer<'_>], provider: &CryptoProvider) {
    let subjects = |is_weak: &dyn Fn(&[u8]) -> bool| -> Vec<String> {
        let weak = signers.iter().filter(|der| is_weak(der));
        weak.filter_map(|der| Some(certificates::read(der)?.title())).collect()
    };
    let unusable = subjects(&|der| certificates::has_unusable_key(der, provider));
    if let Some(subject) = unusable.first() {
        tracing::warn!(
            file,
            subject,
            count = unusable.len(),
            "a CA has a weak or unsupported key, so its certificates are rejected; use RSA with 2048 \
             to 8192 bits, P-256, P-384, P-521 or Ed25519"
        );
    }
    // The signature on a trusted CA is never checked, but suggests how that CA signs.
    let outdated = subjects(&certificates::has_weak_digest);
    if let Some(subject) = outdated.first() {
        tracing::warn!(
            file,
            subject,
            count = outdated.len(),
            "a CA certificate is signed with SHA-1 or MD5; certificates that the CA signs this way \
             are rejected, so it must use SHA-256 or stronger"
        );
    }
}

/// Loads the node's chain and private key from the certificate file, the key file and the
/// certificates of the CA file.
fn read_own(
    [certificate, key]: &[Contents; 2],
    (trusted, authorities): (Vec<CertificateDer<'static>>, &[CertificateDer<'static>]),
    provider: &Arc<CryptoProvider>,
) -> Result<Chain, IdentityError> {
    let (first, second) = (Blocks::read(certificate)?, Blocks::read(key)?);
    let own_key = second.keys.first().or(first.keys.first());
    let own_key = own_key.ok_or_else(|| second.missing(key, PRIVATE_KEY))?.clone_key();
    let signing = provider.key_provider.load_private_key(own_key);
    let signing = signing.map_err(|_| IdentityError::UselessKey { file: key.name.clone() })?;
    if first.certificates.is_empty() && second.certificates.is_empty() {
        return Err(first.missing(certificate, "certificate"));
    }
    let known: Vec<_> =
        [first.certificates, second.certificates, trusted].into_iter().flatten().collect();
    let stock = Stock::new(&known, authorities, Arc::clone(&signing), Arc::clone(provider));
    Arc::new(stock).choose().ok_or_else(|| {
        let mut faults = known.iter().map(|der| compare(der, &signing).err());
        if faults.clone().any(|fault| fault.is_none()) {
            return certificate.damaged(&"it cannot be read as a certificate");
        }
        let file = certificate.name.clone();
        match faults.find_map(|fault| error_text::of_certificate(&fault?)) {
            Some(why) => IdentityError::UselessCertificate { file, why },
            None => IdentityError::Unfitting { certificate: file, key: key.name.clone() },
        }
    })
}

fn resolver(own: &Chain) -> Arc<SingleCertAndKey> {
    Arc::new(SingleCertAndKey::from(Arc::clone(&own.key)))
}
