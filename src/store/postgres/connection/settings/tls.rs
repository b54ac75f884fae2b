//! TLS configuration: libpq's TLS options, and their translation into a rustls configuration.

use std::fmt::Display;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, RootCertStore, SupportedProtocolVersion};
use tokio_postgres::config::SslNegotiation;
use webpki::{CertRevocationList, OwnedCertRevocationList};
use x509_cert::Certificate;
use x509_cert::der::{Decode, Encode};

use super::options::{Options, UserFile};
use super::server::Server;
use super::verifier::{Trust, Verifier};
use crate::config::decode_text_lossy;
use crate::files::display_path;

/// The values of `sslmode`, from the weakest to the strictest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Mode {
    Disable,
    Allow,
    Prefer,
    Require,
    VerifyCa,
    VerifyFull,
}

/// The TLS options of a connection string.
pub(super) struct TlsOptions {
    /// The mode, except for the servers that `verifies_remote` applies to.
    mode: Mode,
    /// Whether remote servers get [`Mode::VerifyFull`], because no option sets a mode.
    verifies_remote: bool,
    pub(super) negotiation: SslNegotiation,
    sends_sni: bool,
    versions: Vec<&'static SupportedProtocolVersion>,
    roots: Roots,
    revocations: Option<PathBuf>,
    certificate: Option<PathBuf>,
    key: Option<PathBuf>,
    provider: Arc<CryptoProvider>,
}

/// The source of the trusted CA certificates.
enum Roots {
    System,
    /// A file that must exist.
    Required(PathBuf),
    /// A file that need not exist. Without the file, `verifies_remote` uses the system's roots, and
    /// no other certificate is verified.
    Optional(Option<PathBuf>),
}

/// The contents of the files that the TLS options name.
#[derive(Clone, Default)]
pub(super) struct TlsFiles {
    trust: Option<Arc<Trust>>,
    /// The system's roots, if remote servers must be verified and `trust` is `None`.
    fallback: Option<Arc<Trust>>,
    identity: Option<Arc<CertifiedKey>>,
}

impl TlsOptions {
    pub(super) fn read(options: &Options, servers: &[Server]) -> Result<Self, String> {
        let is_system = options.text("sslrootcert") == Some("system");
        let chosen = chosen_mode(options, servers, is_system)?;
        let verifies_remote = chosen.is_none() && !servers.iter().all(Server::is_local);
        // libpq's default is `prefer`, which sends the password to any server that answers.
        let mode = chosen.unwrap_or(if verifies_remote { Mode::Require } else { Mode::Prefer });
        let negotiations =
            [("postgres", SslNegotiation::Postgres), ("direct", SslNegotiation::Direct)];
        let negotiation = options.choice("sslnegotiation", &negotiations)?;
        let negotiation = negotiation.unwrap_or(SslNegotiation::Postgres);
        if negotiation == SslNegotiation::Direct && matches!(mode, Mode::Allow | Mode::Prefer) {
            return Err(
                options.invalid("sslmode", "at least `require` with `sslnegotiation=direct`")
            );
        }
        // libpq skips verification if the file is missing. A mistyped path must not disable
        // verification here.
        let needs_roots = mode >= Mode::VerifyCa
            || options.is_explicit("sslrootcert")
            || verifies_remote && options.text("sslrootcert").is_some();
        let roots = match options.path("sslrootcert", UserFile::Tls("root.crt")) {
            _ if is_system => Roots::System,
            Some(file) if needs_roots => Roots::Required(file),
            None if needs_roots => return Err(options.invalid("sslrootcert", "a file or `system`")),
            file => Roots::Optional(file),
        };
        let certificate = options.path("sslcert", UserFile::Tls("postgresql.crt"));
        let sends_certificate =
            options.choice("sslcertmode", &[("allow", true), ("disable", false)])?;
        Ok(Self {
            mode,
            verifies_remote,
            negotiation,
            sends_sni: options.number::<i64>("sslsni")? != Some(0),
            versions: versions(options)?,
            roots,
            revocations: options.path("sslcrl", UserFile::Tls("root.crl")),
            certificate: certificate.filter(|_| sends_certificate != Some(false)),
            key: options.path("sslkey", UserFile::Tls("postgresql.key")),
            provider: Arc::new(aws_lc_rs::default_provider()),
        })
    }

    /// Reads the certificates and the key. Blocks on file I/O.
    pub(super) fn load(&self) -> Result<TlsFiles, String> {
        if self.mode == Mode::Disable {
            return Ok(TlsFiles::default());
        }
        let trust = self.load_trust()?;
        // A machine without roots rejects every certificate, with an error that has the remedies.
        let fallback = (self.verifies_remote && trust.is_none())
            .then(|| self.trust_in(rustls_native_certs::load_native_certs().certs))
            .transpose()?;
        Ok(TlsFiles { trust, fallback, identity: self.load_identity()? })
    }

    pub(super) fn mode_for(&self, server: &Server) -> Mode {
        if server.is_socket() {
            Mode::Disable
        } else if self.is_verified_by_default(server) {
            Mode::VerifyFull
        } else {
            self.mode
        }
    }

    pub(super) fn client_config(
        &self,
        files: &TlsFiles,
        server: &Server,
    ) -> Result<ClientConfig, rustls::Error> {
        let is_default = self.is_verified_by_default(server);
        let verifier = Verifier {
            trust: files.trust.clone().or_else(|| files.fallback.clone().filter(|_| is_default)),
            host: (self.mode_for(server) == Mode::VerifyFull).then(|| server.host.clone()),
            is_default,
            algorithms: self.provider.signature_verification_algorithms,
        };
        let builder = ClientConfig::builder_with_provider(Arc::clone(&self.provider))
            .with_protocol_versions(&self.versions)?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier));
        let mut config = match files.identity.clone() {
            Some(key) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(key))),
            None => builder.with_no_client_auth(),
        };
        config.enable_sni = self.sends_sni;
        if self.negotiation == SslNegotiation::Direct {
            config.alpn_protocols = vec![b"postgresql".to_vec()];
        }
        Ok(config)
    }

    fn is_verified_by_default(&self, server: &Server) -> bool {
        self.verifies_remote && !server.is_local()
    }

    fn load_trust(&self) -> Result<Option<Arc<Trust>>, String> {
        let certificates = match &self.roots {
            Roots::System => rustls_native_certs::load_native_certs().certs,
            Roots::Required(file) => read_pem("sslrootcert", file)?,
            Roots::Optional(Some(file)) if file.exists() => read_pem("sslrootcert", file)?,
            Roots::Optional(_) => return Ok(None),
        };
        let trust = self.trust_in(certificates)?;
        if trust.roots.is_empty() {
            return Err("`sslrootcert` provides no usable certificate".to_owned());
        }
        Ok(Some(trust))
    }

    /// Combines CA certificates with the revocation lists.
    fn trust_in(&self, certificates: Vec<CertificateDer<'_>>) -> Result<Arc<Trust>, String> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(certificates);
        let mut revocations = Vec::new();
        if let Some(file) = self.revocations.as_ref().filter(|file| file.exists()) {
            for der in read_pem::<CertificateRevocationListDer<'_>>("sslcrl", file)? {
                let list = OwnedCertRevocationList::from_der(&der);
                let list = list.map_err(|error| file_error("sslcrl", file, error))?;
                revocations.push(CertRevocationList::from(list));
            }
        }
        Ok(Arc::new(Trust { roots, revocations }))
    }

    fn load_identity(&self) -> Result<Option<Arc<CertifiedKey>>, String> {
        let Some(file) = self.certificate.as_ref().filter(|file| file.exists()) else {
            return Ok(None);
        };
        let chain: Vec<CertificateDer<'static>> = read_pem("sslcert", file)?;
        let file = self.key.as_ref().ok_or("`sslcert` needs `sslkey`")?;
        let bytes = fs::read(file).map_err(|error| file_error("sslkey", file, error))?;
        let key = PrivateKeyDer::from_pem_slice(decode_text_lossy(&bytes).as_bytes()).ok();
        let key = key.or_else(|| PrivateKeyDer::try_from(bytes).ok());
        let key = key.and_then(|key| self.provider.key_provider.load_private_key(key).ok());
        let key = key.ok_or_else(|| file_error("sslkey", file, UNUSABLE_KEY))?;
        // rustls also has this check, but its check rejects X.509 version 1 certificates.
        let certified = chain.first().and_then(|der| {
            Certificate::from_der(der).ok()?.tbs_certificate.subject_public_key_info.to_der().ok()
        });
        if certified
            .zip(key.public_key())
            .is_some_and(|(certified, public_key)| certified != *public_key)
        {
            return Err(file_error("sslkey", file, "the key does not belong to `sslcert`"));
        }
        Ok(Some(Arc::new(CertifiedKey::new(chain, key))))
    }
}

/// Returns the mode that the options select, if any.
fn chosen_mode(
    options: &Options,
    servers: &[Server],
    is_system: bool,
) -> Result<Option<Mode>, String> {
    let modes = [
        ("disable", Mode::Disable),
        ("allow", Mode::Allow),
        ("prefer", Mode::Prefer),
        ("require", Mode::Require),
        ("verify-ca", Mode::VerifyCa),
        ("verify-full", Mode::VerifyFull),
    ];
    let is_required = options.text("requiressl").is_some_and(|value| value.starts_with('1'));
    let overrides_variable = options.is_explicit("requiressl") && !options.is_explicit("sslmode");
    let mode = options.choice("sslmode", &modes)?.filter(|_| !(is_required && overrides_variable));
    match mode {
        // TLS does not apply to Unix sockets.
        _ if servers.iter().all(Server::is_socket) => Ok(Some(Mode::Disable)),
        Some(Mode::Disable) => Ok(mode),
        None | Some(Mode::VerifyFull) if is_system => Ok(Some(Mode::VerifyFull)),
        // Public CAs issue certificates to any applicant, so only a host name check authenticates
        // the server.
        Some(_) if is_system => {
            Err(options.invalid("sslmode", "`verify-full` with `sslrootcert=system`"))
        }
        Some(_) => Ok(mode),
        None => Ok(is_required.then_some(Mode::Require)),
    }
}

fn versions(options: &Options) -> Result<Vec<&'static SupportedProtocolVersion>, String> {
    let minors = [("TLSv1", 0), ("TLSv1.1", 1), ("TLSv1.2", 2), ("TLSv1.3", 3)];
    let min = options.choice("ssl_min_protocol_version", &minors)?.unwrap_or(2);
    let max = options.choice("ssl_max_protocol_version", &minors)?.unwrap_or(3);
    if max < min.max(2) {
        let expected = "at least TLSv1.2, and at least `ssl_min_protocol_version`";
        return Err(options.invalid("ssl_max_protocol_version", expected));
    }
    let supported = [(3, &TLS13), (2, &TLS12)].into_iter();
    Ok(supported
        .filter(|(minor, _)| (min..=max).contains(minor))
        .map(|(_, version)| version)
        .collect())
}

/// Reads all blocks of one type from the file that an option names.
fn read_pem<T: PemObject>(option: &str, file: &Path) -> Result<Vec<T>, String> {
    let bytes = fs::read(file).map_err(|error| match error.kind() {
        ErrorKind::NotFound => file_error(option, file, "the file does not exist"),
        _ => file_error(option, file, error),
    })?;
    let text = decode_text_lossy(&bytes);
    // A parse error would quote a line, and the file may also hold a key.
    let blocks: Option<Vec<T>> = T::pem_slice_iter(text.as_bytes()).map(Result::ok).collect();
    let blocks = blocks.filter(|blocks| !blocks.is_empty());
    blocks.ok_or_else(|| file_error(option, file, "expected PEM blocks of the matching type"))
}

fn file_error(option: &str, file: &Path, reason: impl Display) -> String {
    format!("cannot use `{option}` ({}): {reason}", display_path(file))
}

const UNUSABLE_KEY: &str = "expected an unencrypted RSA (2048 bits or more), ECDSA or Ed25519 key; \
    `sslpassword` is not supported, so decrypt the key with `openssl pkey`";
