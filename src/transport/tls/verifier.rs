//! Verification of peer certificates.

use std::sync::Arc;
use std::time::Duration;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, VerifierBuilderError, WebPkiClientVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError, RootCertStore,
    SignatureScheme,
};

use super::certificate::{self, Facts};
use super::chain::MOST_SHOWN;
use super::error_text::{self, Intermediate};

/// The certificate authorities (CAs) that a node trusts.
#[derive(Debug, Clone)]
pub(super) struct Authorities {
    roots: Arc<RootCertStore>,
    /// The trusted CAs whose signatures are always rejected because of their RSA key size.
    weak: Arc<[Facts]>,
    provider: Arc<CryptoProvider>,
}

/// The verifier that a dialer applies to server certificates.
///
/// The certificate must be signed by a trusted CA and be currently valid. The name check is left to
/// the node, which closes the link if the peer claims an address that the certificate does not
/// cover.
#[derive(Debug)]
pub(super) struct OfServers(Arc<WebPkiServerVerifier>, Authorities);

/// The verifier that a listener applies to client certificates.
#[derive(Debug)]
pub(super) struct OfClients(Arc<dyn ClientCertVerifier>, Authorities);

impl Authorities {
    pub(super) fn new(
        roots: RootCertStore,
        certificates: &[CertificateDer<'_>],
        provider: Arc<CryptoProvider>,
    ) -> Self {
        let known = certificates.iter().filter_map(|der| certificate::read(der));
        let weak = known.filter(Facts::has_weak_key).collect();
        Self { roots: Arc::new(roots), weak, provider }
    }

    /// Returns the verifier for the certificates of dialed peers.
    pub(super) fn of_servers(&self) -> Result<OfServers, VerifierBuilderError> {
        let (roots, provider) = (Arc::clone(&self.roots), Arc::clone(&self.provider));
        let verifier = WebPkiServerVerifier::builder_with_provider(roots, provider).build()?;
        Ok(OfServers(verifier, self.clone()))
    }

    /// Returns the verifier for the certificates of dialing peers.
    pub(super) fn of_clients(&self) -> Result<OfClients, VerifierBuilderError> {
        let (roots, provider) = (Arc::clone(&self.roots), Arc::clone(&self.provider));
        let verifier = WebPkiClientVerifier::builder_with_provider(roots, provider).build()?;
        Ok(OfClients(verifier, self.clone()))
    }

    fn take_as_client(
        &self,
        leaf: &CertificateDer<'_>,
        above: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> bool {
        self.of_clients().is_ok_and(|check| check.verify_client_cert(leaf, above, now).is_ok())
    }

    /// Returns the CAs that are unusable because of their RSA key size.
    pub(super) fn weak(&self) -> &[Facts] {
        &self.weak
    }

    /// Refines a verification error.
    ///
    /// Distinguishes a signature by a weak key, which is rejected without verification, from a
    /// signature by the wrong key. Also distinguishes a problem with an intermediate certificate
    /// from a problem with the leaf.
    fn judge(
        &self,
        error: Error,
        leaf: &CertificateDer<'_>,
        above: &[CertificateDer<'_>],
    ) -> Error {
        let why = error_text::of_certificate(&error);
        if let Some(why) = why.filter(|_| self.lies_above(&error, leaf, above)) {
            return CertificateError::Other(OtherError(Arc::new(Intermediate(why)))).into();
        }
        if error != CertificateError::BadSignature.into() {
            return error;
        }
        let chain = std::iter::once(leaf).chain(above);
        let chain: Vec<_> = chain.filter_map(|der| certificate::read(der)).collect();
        let is_weak = |issuer: &[u8]| {
            let mut known = self.weak.iter().chain(&chain);
            known.any(|it| it.subject == issuer && it.has_weak_key())
        };
        match chain.iter().any(|signed| is_weak(&signed.issuer)) {
            true => CertificateError::Other(OtherError(Arc::new(WeakKey))).into(),
            false => error,
        }
    }

    /// Returns whether the error is caused by an intermediate certificate: the error can apply to
    /// any certificate in a chain, but does not apply to the leaf.
    fn lies_above(
        &self,
        error: &Error,
        leaf: &CertificateDer<'_>,
        above: &[CertificateDer<'_>],
    ) -> bool {
        if let Error::InvalidCertificate(
            CertificateError::ExpiredContext { time, .. }
            | CertificateError::NotValidYetContext { time, .. },
        ) = error
        {
            let time = Duration::from_secs(time.as_secs());
            return certificate::read(leaf).is_some_and(|it| it.nearest_valid(time) == time);
        }
        let has_signed = |it: &CertificateDer<'_>| {
            certificate::is_signed_by(leaf, it, &self.provider) == Some(true)
        };
        error_text::is_of_form(error)
            && ParsedCertificate::try_from(leaf).is_ok()
            && above.iter().take(MOST_SHOWN).any(has_signed)
    }
}

/// The error for a certificate whose issuer's RSA key is too short or too long.
#[derive(Debug, thiserror::Error)]
#[error("{self:?}")]
struct WeakKey;

/// The error for a peer that failed to prove possession of its certificate's private key.
#[derive(Debug, thiserror::Error)]
#[error("{self:?}")]
struct UnprovenKey;

/// Maps a bad handshake signature to `UnprovenKey`, to distinguish the error from a bad CA
/// signature.
fn of_own_key(error: Error) -> Error {
    match error == CertificateError::BadSignature.into() {
        true => CertificateError::Other(OtherError(Arc::new(UnprovenKey))).into(),
        false => error,
    }
}

impl ServerCertVerifier for OfServers {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        // The name is checked last, so a name error implies that all other checks passed.
        match self.0.verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now)
        {
            Err(Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            )) => Ok(ServerCertVerified::assertion()),
            // With several paths to a CA, the error may come from a dead-end path. A chain that is
            // valid for a client can only have the wrong usage.
            Err(_) if self.1.take_as_client(end_entity, intermediates, now) => {
                Err(CertificateError::InvalidPurpose.into())
            }
            verified => verified.map_err(|error| self.1.judge(error, end_entity, intermediates)),
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls12_signature(message, cert, dss).map_err(of_own_key)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls13_signature(message, cert, dss).map_err(of_own_key)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}

impl ClientCertVerifier for OfClients {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.0.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let verified = self.0.verify_client_cert(end_entity, intermediates, now);
        verified.map_err(|error| self.1.judge(error, end_entity, intermediates))
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls12_signature(message, cert, dss).map_err(of_own_key)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls13_signature(message, cert, dss).map_err(of_own_key)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}
