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

use super::certificate::{self as certificates, CertificateInfo, EXPIRES_SOON};
use super::chain::{CertificatePool, Chain, check_key_match};
use super::error_text::{self, BY_INTERMEDIATE};
use super::pem::{AUTHORITY, Blocks, Contents, IdentityError, PRIVATE_KEY, Sources};
use super::verifier::Authorities;

/// A node's certificate and private key, and the CAs trusted to sign peer certificates.
#[derive(Debug)]
pub(crate) struct Keys {
    /// `None` for a node without a certificate, which can only dial.
    chain: Option<Chain>,
    authorities: Authorities,
    provider: Arc<CryptoProvider>,
    /// Whether the node's certificate is client-only. Computed on first use.
    is_client_only: OnceLock<bool>,
}

/// The description of leaf certificates found in the CA file, where they do not belong.
const LEAVES: &str = "node or client certificates";

/// The reasons why peers would reject a certificate, by role.
#[derive(Debug, Default)]
pub(super) struct Rejections {
    /// The reason for rejection as a client certificate, by peers that this node dials.
    pub(super) as_client: Option<String>,
    /// The reason for rejection as a server certificate, by peers that dial this node.
    pub(super) as_server: Option<String>,
}

/// Whether dialing peers must present a certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ClientAuth {
    Required,
    Disabled,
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
            added.map_err(|_| sources.authorities.malformed(&"a certificate cannot be parsed"))?;
        }
        if roots.is_empty() && !leaves.is_empty() {
            let file = sources.authorities.name.clone();
            let found = LEAVES.to_owned();
            return Err(IdentityError::Missing { file, wanted: AUTHORITY, found });
        }
        if roots.is_empty() {
            return Err(trusted.missing(&sources.authorities, AUTHORITY));
        }
        warn_about_weak_authorities(&sources.authorities.name, &signers, &provider);
        let authorities = Authorities::new(roots, &signers, Arc::clone(&provider));
        let chain = match &sources.key_pair {
            Some(files) => Some(load_own_chain(files, trusted.certificates, &signers, &provider)?),
            None => None,
        };
        // A single file may contain the CAs and the node's own certificate, which needs no warning.
        let is_own = |der: &CertificateDer<'_>| {
            chain.as_ref().is_some_and(|chain| chain.key.cert.first() == Some(der))
        };
        if let Some(leaf) = leaves.iter().find(|der| !is_own(der)) {
            let file = &sources.authorities.name;
            let subject = certificates::parse(leaf).map(|info| info.subject_name());
            tracing::warn!(
                file,
                subject,
                "ignoring node or client certificates in the CA file, because they are not CA \
                 certificates"
            );
        }
        Ok(Self { chain, authorities, provider, is_client_only: OnceLock::new() })
    }

    /// Returns keys with a newly selected chain if any certificate's validity rank has changed.
    /// Otherwise returns `None`.
    pub(super) fn reselect(&self) -> Option<Self> {
        Some(Self {
            chain: Some(self.chain.as_ref()?.reselect()?),
            authorities: self.authorities.clone(),
            provider: Arc::clone(&self.provider),
            is_client_only: OnceLock::new(),
        })
    }

    /// Returns the certificates that the node presents, starting with its own.
    pub(super) fn presented(&self) -> &[CertificateDer<'static>] {
        self.chain.as_ref().map_or(&[], |chain| &chain.key.cert)
    }

    /// Returns the parsed fields of the node's own certificate.
    pub(super) fn leaf_info(&self) -> Option<&CertificateInfo> {
        Some(&self.chain.as_ref()?.presented.first()?.info)
    }

    /// Describes an intermediate certificate that expires soon, unless an equally usable renewed
    /// copy is available.
    pub(super) fn expiring_intermediate(&self) -> Option<String> {
        let chain = self.chain.as_ref()?;
        let now = SystemTime::now();
        let intermediates = chain.presented.iter().skip(1);
        intermediates
            .filter(|entry| entry.info.validity_problem(now) == Some(EXPIRES_SOON))
            .find_map(|old| {
                let subject = old.info.subject_name();
                let dates = old.info.describe_validity();
                let warning = format!("{BY_INTERMEDIATE} {EXPIRES_SOON}: {subject} is {dates}");
                let Some(remaining) = chain.after_expiry(old) else { return Some(warning) };
                let reason = self
                    .verify_chain(&remaining, self.valid_time())
                    .new_since(&self.rejections_ignoring_dates())?;
                Some(format!(
                    "{warning}; with only its renewed copy, the certificate of this node {reason}"
                ))
            })
    }

    /// Returns the CAs that are unusable because of their RSA key size.
    pub(super) fn weak_authorities(&self) -> &[CertificateInfo] {
        self.authorities.weak()
    }

    /// Returns the reasons why peers with the same CAs would currently reject the node's
    /// certificate.
    pub(super) fn rejections(&self) -> Rejections {
        self.own_rejections_at(UnixTime::now())
    }

    /// Returns the reasons why peers with the same CAs would reject the node's certificate,
    /// ignoring validity periods.
    pub(super) fn rejections_ignoring_dates(&self) -> Rejections {
        self.own_rejections_at(self.valid_time())
    }

    /// Returns whether the node's certificate is client-only, ignoring validity periods.
    pub(super) fn is_own_client_only(&self) -> bool {
        let has_wrong_usage =
            |chain: &Chain| self.lacks_server_usage(&chain.key.cert, self.valid_time());
        *self.is_client_only.get_or_init(|| self.chain.as_ref().is_some_and(has_wrong_usage))
    }

    /// Returns whether the trusted CAs of `self` accept the certificate of `other`, ignoring
    /// validity periods.
    pub(super) fn trusts_issuer_of(&self, other: &Self) -> bool {
        let verify = |chain: &Chain| self.verify_chain(&chain.key.cert, other.valid_time());
        other.chain.as_ref().map(verify).is_some_and(|rejections| rejections.as_client.is_none())
    }

    /// Returns the time closest to now at which the node's certificate chain is valid.
    fn valid_time(&self) -> UnixTime {
        let presented = self.chain.iter().flat_map(|chain| &chain.presented);
        // Certificates on a path to a trusted CA are applied last, so that their validity periods
        // take precedence.
        let infos = presented
            .clone()
            .chain(presented.filter(|entry| entry.is_rooted))
            .map(|entry| &entry.info);
        let now = Duration::from_secs(UnixTime::now().as_secs());
        let valid = infos.fold(now, |time, info| info.nearest_valid(time));
        UnixTime::since_unix_epoch(valid)
    }

    fn own_rejections_at(&self, time: UnixTime) -> Rejections {
        let chain = self.chain.as_ref();
        chain.map_or_else(Rejections::default, |chain| self.verify_chain(&chain.key.cert, time))
    }

    /// Revalidates a previously accepted peer chain, which starts with the leaf. Returns the reason
    /// if this node would now reject the chain.
    pub(super) fn revalidate_peer(&self, chain: &[CertificateDer<'_>]) -> Option<String> {
        // The chain was accepted for at least one role, so report a problem only if both roles now
        // fail.
        let Rejections { as_client, as_server } = self.verify_chain(chain, UnixTime::now());
        as_server.and(as_client)
    }

    /// Returns the reasons why peers with these CAs would reject the chain `chain` at the time
    /// `time`.
    fn verify_chain(&self, chain: &[CertificateDer<'_>], time: UnixTime) -> Rejections {
        let Some((leaf, intermediates)) = chain.split_first() else { return Rejections::default() };
        let as_client = self.authorities.client_verifier().ok().and_then(|verifier| {
            error_text::certificate_problem(
                &verifier.verify_client_cert(leaf, intermediates, time).err()?,
            )
        });
        let as_server = self.verify_as_server(leaf, intermediates, time);
        let as_server = as_server.and_then(|error| error_text::certificate_problem(&error));
        Rejections { as_client, as_server }
    }

    /// Returns whether an accepted peer chain, which starts with the leaf, is client-only.
    ///
    /// Any failure to verify as a server certificate counts, not only a wrong usage, because the
    /// peer controls which other errors its chain has.
    pub(super) fn is_client_only(&self, chain: &[CertificateDer<'_>]) -> bool {
        let Some((leaf, intermediates)) = chain.split_first() else { return false };
        self.verify_as_server(leaf, intermediates, UnixTime::now()).is_some()
    }

    fn lacks_server_usage(&self, chain: &[CertificateDer<'_>], time: UnixTime) -> bool {
        let Some((leaf, intermediates)) = chain.split_first() else { return false };
        matches!(
            self.verify_as_server(leaf, intermediates, time),
            Some(Error::InvalidCertificate(
                CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. }
            ))
        )
    }

    /// Verifies a chain as a server certificate, and returns the error, if any.
    fn verify_as_server(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Option<Error> {
        let verifier = self.authorities.server_verifier().ok()?;
        // The name is arbitrary, because the node checks names separately.
        let name = ServerName::try_from("any.name").ok()?;
        verifier.verify_server_cert(leaf, intermediates, &name, &[], now).err()
    }

    /// Returns the configuration for outgoing links.
    ///
    /// Session resumption is disabled here and in `server_config`, because resumption would skip
    /// the verification of certificates that have since expired or changed.
    pub(crate) fn client_config(
        &self,
        versions: &[&'static SupportedProtocolVersion],
    ) -> io::Result<Arc<ClientConfig>> {
        let verifier = self.authorities.server_verifier().map_err(io::Error::other)?;
        let builder = ClientConfig::builder_with_provider(Arc::clone(&self.provider))
            .with_protocol_versions(versions)
            .map_err(io::Error::other)?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier));
        let mut config = match &self.chain {
            Some(chain) => builder.with_client_cert_resolver(resolver(chain)),
            None => builder.with_no_client_auth(),
        };
        config.resumption = Resumption::disabled();
        Ok(Arc::new(config))
    }

    /// Returns the configuration for incoming links.
    pub(crate) fn server_config(
        &self,
        versions: &[&'static SupportedProtocolVersion],
        client_auth: ClientAuth,
    ) -> io::Result<Arc<ServerConfig>> {
        let Some(chain) = &self.chain else {
            return Err(io::Error::other("an identity without a certificate can only dial"));
        };
        let builder = ServerConfig::builder_with_provider(Arc::clone(&self.provider))
            .with_protocol_versions(versions)
            .map_err(io::Error::other)?;
        let builder = match client_auth {
            ClientAuth::Disabled => builder.with_no_client_auth(),
            ClientAuth::Required => {
                let verifier = self.authorities.client_verifier().map_err(io::Error::other)?;
                builder.with_client_cert_verifier(Arc::new(verifier))
            }
        };
        let mut config = builder.with_cert_resolver(resolver(chain));
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(Arc::new(config))
    }
}

impl Rejections {
    /// Returns a problem that the `previous` certificate did not have, if any.
    pub(super) fn new_since(self, previous: &Self) -> Option<String> {
        let as_client = self.as_client.filter(|reason| previous.as_client.as_ref() != Some(reason));
        as_client.or(self.as_server.filter(|_| previous.as_server.is_none()))
    }

    /// Removes unknown-issuer errors. Peers may trust a CA that this node does not, because clients
    /// often have their own CA.
    pub(super) fn ignoring_unknown_issuer(self) -> Self {
        let filter =
            |reason: Option<String>| reason.filter(|reason| reason != error_text::UNKNOWN_ISSUER);
        Self { as_client: filter(self.as_client), as_server: filter(self.as_server) }
    }
}

/// Warns about CAs whose certificates are likely to fail in a handshake. A bundle can hold many, so
/// each warning gives a count and one example.
fn warn_about_weak_authorities(
    file: &str,
    signers: &[CertificateDer<'_>],
    provider: &CryptoProvider,
) {
    let subjects = |is_weak: &dyn Fn(&[u8]) -> bool| -> Vec<String> {
        let weak = signers.iter().filter(|der| is_weak(der));
        weak.filter_map(|der| Some(certificates::parse(der)?.subject_name())).collect()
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
fn load_own_chain(
    [certificate, key]: &[Contents; 2],
    trusted: Vec<CertificateDer<'static>>,
    authorities: &[CertificateDer<'static>],
    provider: &Arc<CryptoProvider>,
) -> Result<Chain, IdentityError> {
    let first = Blocks::read(certificate)?;
    let second = Blocks::read(key)?;
    let private_key = second.keys.first().or(first.keys.first());
    let private_key = private_key.ok_or_else(|| second.missing(key, PRIVATE_KEY))?.clone_key();
    let signing = provider.key_provider.load_private_key(private_key);
    let signing = signing.map_err(|_| IdentityError::UselessKey { file: key.name.clone() })?;
    if first.certificates.is_empty() && second.certificates.is_empty() {
        return Err(first.missing(certificate, "certificate"));
    }
    let certificates: Vec<_> =
        [first.certificates, second.certificates, trusted].into_iter().flatten().collect();
    let pool = CertificatePool::new(
        &certificates,
        authorities,
        Arc::clone(&signing),
        Arc::clone(provider),
    );
    Arc::new(pool).select_chain().ok_or_else(|| {
        let mut errors = certificates.iter().map(|der| check_key_match(der, &signing).err());
        if errors.clone().any(|error| error.is_none()) {
            return certificate.malformed(&"the certificate cannot be parsed");
        }
        let file = certificate.name.clone();
        match errors.find_map(|error| error_text::certificate_problem(&error?)) {
            Some(reason) => IdentityError::UselessCertificate { file, why: reason },
            None => IdentityError::Unfitting { certificate: file, key: key.name.clone() },
        }
    })
}

fn resolver(chain: &Chain) -> Arc<SingleCertAndKey> {
    Arc::new(SingleCertAndKey::from(Arc::clone(&chain.key)))
}
