//! Server certificate verification by libpq's rules.
//!
//! libpq accepts three kinds of certificate that webpki rejects, all of which the recipes in
//! PostgreSQL's manual produce: X.509 version 1, a CA certificate used as the server's certificate,
//! and a certificate whose host appears only in the common name. Such a certificate is rewritten
//! into a form that webpki accepts. webpki still builds and checks the whole path, and the issuer's
//! signature is checked on the original bytes.

use std::net::IpAddr;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{
    AlgorithmIdentifier, CertificateDer, InvalidSignature, ServerName,
    SignatureVerificationAlgorithm, UnixTime,
};
use rustls::{CertificateError, DigitallySignedStruct, OtherError, RootCertStore, SignatureScheme};
use webpki::{
    CertRevocationList, EndEntityCert, ExpirationPolicy, KeyUsage, RevocationOptionsBuilder,
};
use x509_cert::der::asn1::{AnyRef, Ia5String, ObjectIdentifier, OctetString};
use x509_cert::der::oid::AssociatedOid;
use x509_cert::der::{self, Decode, Encode, Reader, SliceReader};
use x509_cert::ext::Extension;
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::ext::pkix::{BasicConstraints, SubjectAltName};
use x509_cert::{Certificate, TbsCertificate, Version};

/// The verifier for one server.
#[derive(Debug)]
pub(super) struct Verifier {
    /// The trusted roots. If `None`, any certificate is accepted, and TLS provides only encryption.
    pub(super) trust: Option<Arc<Trust>>,
    /// The host that the certificate must name, with `sslmode=verify-full`.
    pub(super) host: Option<String>,
    /// Whether the verification is a default, which the user has not asked for.
    pub(super) is_default: bool,
    pub(super) algorithms: WebPkiSupportedAlgorithms,
}

/// The contents of `sslrootcert` and `sslcrl`.
#[derive(Debug)]
pub(super) struct Trust {
    pub(super) roots: RootCertStore,
    pub(super) revocations: Vec<CertRevocationList<'static>>,
}

/// The reason why a server's certificate is rejected.
#[derive(Debug, thiserror::Error)]
pub(super) enum Rejection {
    #[error("the server's certificate is not signed by a trusted CA")]
    UnknownIssuer,
    #[error("the server's certificate is not valid for the host `{0}`")]
    WrongHost(String),
    #[error("the server's certificate or its issuer has expired or is not valid yet")]
    Expired,
    #[error("the server's certificate or its issuer is revoked by `sslcrl`")]
    Revoked,
    #[error("the server's certificate cannot be parsed: {0}")]
    Malformed(#[from] der::Error),
    #[error("the server's certificate is invalid: {0}")]
    Invalid(webpki::Error),
    #[error("{0}; {1}")]
    WithRemedy(Box<Self>, &'static str),
}

/// A certificate in a form that webpki accepts.
struct Rewritten<'a> {
    der: CertificateDer<'static>,
    /// The to-be-signed part of `der`.
    body: Vec<u8>,
    /// The original to-be-signed part, which the issuer signed.
    original_body: &'a [u8],
}

/// An algorithm that checks the signature of a rewritten certificate on its original bytes.
#[derive(Debug)]
struct OriginalBodyAlgorithm<'a> {
    algorithm: &'a dyn SignatureVerificationAlgorithm,
    body: &'a [u8],
    original_body: &'a [u8],
}

impl Verifier {
    fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Rejection> {
        let Some(trust) = &self.trust else { return Ok(()) };
        let host = self.host.as_deref();
        if host.is_none_or(|host| has_alternative_name(leaf, host))
            && trust.verify(leaf, intermediates, now, self.algorithms.all).is_ok()
        {
            return Ok(());
        }
        let Rewritten { der, body, original_body } = Rewritten::new(leaf, host)?;
        let wrap = |algorithm: &&'static dyn SignatureVerificationAlgorithm| {
            OriginalBodyAlgorithm { algorithm: *algorithm, body: &body, original_body }
        };
        let wrapped: Vec<_> = self.algorithms.all.iter().map(wrap).collect();
        let algorithms: Vec<&dyn SignatureVerificationAlgorithm> =
            wrapped.iter().map(|algorithm| algorithm as _).collect();
        Ok(trust.verify(&der, intermediates, now, &algorithms)?)
    }

    fn add_remedy(&self, rejection: Rejection) -> Rejection {
        let remedy = match rejection {
            Rejection::Revoked => return rejection,
            _ if self.is_default => {
                "set `sslrootcert` to the file of the database's CA and use a host that the \
                 certificate names, or set `sslmode=require` to connect without authenticating the \
                 server"
            }
            Rejection::UnknownIssuer => "`sslrootcert` must provide the database's CA",
            Rejection::WrongHost(_) => "`sslmode=verify-ca` skips this check",
            _ => return rejection,
        };
        Rejection::WithRemedy(Box::new(rejection), remedy)
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        self.verify(leaf, intermediates, now).map_err(|rejection| self.add_remedy(rejection))?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, &parsable_certificate(leaf)?, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, &parsable_certificate(leaf)?, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

impl Trust {
    fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
        algorithms: &[&dyn SignatureVerificationAlgorithm],
    ) -> Result<(), webpki::Error> {
        let lists: Vec<_> = self.revocations.iter().collect();
        let revocation = RevocationOptionsBuilder::new(&lists).ok();
        let revocation = revocation
            .map(|builder| builder.with_expiration_policy(ExpirationPolicy::Enforce).build());
        let leaf = EndEntityCert::try_from(leaf)?;
        let usage = KeyUsage::server_auth();
        let roots = &self.roots.roots;
        leaf.verify_for_usage(algorithms, roots, intermediates, now, usage, revocation, None)
            .map(drop)
    }
}

impl<'a> Rewritten<'a> {
    /// Rewrites a certificate as a version 3 end-entity certificate.
    ///
    /// If `host` is given, checks that the certificate names the host, and makes the host the only
    /// name, so that name constraints apply to the host.
    fn new(original: &'a [u8], host: Option<&str>) -> Result<Self, Rejection> {
        let mut certificate = Certificate::from_der(original)?;
        let body = &mut certificate.tbs_certificate;
        let mut extensions = body.extensions.clone().unwrap_or_default();
        extensions.retain(|extension| extension.extn_id != BasicConstraints::OID);
        if let Some(host) = host {
            if !names_host(body, host)? {
                return Err(Rejection::WrongHost(host.to_owned()));
            }
            extensions.retain(|extension| extension.extn_id != SubjectAltName::OID);
            extensions.push(Extension {
                extn_id: SubjectAltName::OID,
                critical: false,
                extn_value: OctetString::new(SubjectAltName(vec![general_name(host)?]).to_der()?)?,
            });
        }
        body.version = Version::V3;
        body.extensions = (!extensions.is_empty()).then_some(extensions);
        Ok(Self {
            body: body.to_der()?,
            der: certificate.to_der()?.into(),
            original_body: SliceReader::new(AnyRef::from_der(original)?.value())?.tlv_bytes()?,
        })
    }
}

impl SignatureVerificationAlgorithm for OriginalBodyAlgorithm<'_> {
    fn verify_signature(
        &self,
        public_key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        // Substitute the original body only if webpki is verifying exactly the rewritten body.
        let message = if message == self.body { self.original_body } else { message };
        self.algorithm.verify_signature(public_key, message, signature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.signature_alg_id()
    }
}

impl From<webpki::Error> for Rejection {
    fn from(error: webpki::Error) -> Self {
        use webpki::Error;
        match error {
            Error::UnknownIssuer | Error::InvalidSignatureForPublicKey => Self::UnknownIssuer,
            Error::CertExpired { .. } | Error::CertNotValidYet { .. } => Self::Expired,
            Error::CertRevoked => Self::Revoked,
            other => Self::Invalid(other),
        }
    }
}

impl From<Rejection> for rustls::Error {
    fn from(rejection: Rejection) -> Self {
        CertificateError::Other(OtherError(Arc::new(rejection))).into()
    }
}

/// Returns a certificate with the public key of `leaf` that webpki can parse.
fn parsable_certificate<'a>(leaf: &'a CertificateDer<'_>) -> Result<CertificateDer<'a>, Rejection> {
    if EndEntityCert::try_from(leaf).is_ok() {
        return Ok(CertificateDer::from(leaf.as_ref()));
    }
    Ok(Rewritten::new(leaf, None)?.der)
}

fn has_alternative_name(leaf: &CertificateDer<'_>, host: &str) -> bool {
    let parsed = EndEntityCert::try_from(leaf).ok().zip(ServerName::try_from(host).ok());
    parsed.is_some_and(|(leaf, name)| leaf.verify_is_valid_for_subject_name(&name).is_ok())
}

/// Applies libpq's rule: an alternative name matches, or the common name matches and there is no
/// alternative name of the host's type (DNS name or IP address).
fn names_host(certificate: &TbsCertificate, host: &str) -> der::Result<bool> {
    let names = certificate.get::<SubjectAltName>()?.map(|(_, names)| names.0).unwrap_or_default();
    let wanted = general_name(host)?;
    let is_match = |name: &GeneralName| match name {
        GeneralName::DnsName(pattern) => matches_pattern(pattern.as_bytes(), host),
        other => *other == wanted,
    };
    if names.iter().any(|name| std::mem::discriminant(name) == std::mem::discriminant(&wanted)) {
        return Ok(names.iter().any(is_match));
    }
    let mut attributes = certificate.subject.0.iter().flat_map(|part| part.0.iter());
    let common_name = attributes.find(|attribute| attribute.oid == COMMON_NAME);
    Ok(names.iter().any(is_match)
        || common_name.is_some_and(|name| matches_pattern(name.value.value(), host)))
}

/// Matches a host against a certificate name, ignoring case. A leading `*.` matches exactly one
/// label.
fn matches_pattern(pattern: &[u8], host: &str) -> bool {
    match (pattern.strip_prefix(b"*."), host.split_once('.')) {
        (Some(parent), Some((label, rest))) => {
            !label.is_empty() && !parent.is_empty() && parent.eq_ignore_ascii_case(rest.as_bytes())
        }
        _ => pattern.eq_ignore_ascii_case(host.as_bytes()),
    }
}

fn general_name(host: &str) -> der::Result<GeneralName> {
    Ok(match host.parse() {
        Ok(IpAddr::V4(address)) => GeneralName::IpAddress(OctetString::new(address.octets())?),
        Ok(IpAddr::V6(address)) => GeneralName::IpAddress(OctetString::new(address.octets())?),
        Err(_) => GeneralName::DnsName(Ia5String::new(host)?),
    })
}

const COMMON_NAME: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.4.3");
