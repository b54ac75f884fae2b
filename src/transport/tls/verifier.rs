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

use super::certificate::{self, CertificateInfo};
use super::chain::MAX_CHAIN_LEN;
use super::error_text::{self, Intermediate};

/// The certificate authorities (CAs) that a node trusts.
#[derive(Debug, Clone)]
pub(super) struct Authorities {
    roots: Arc<RootCertStore>,
    /// The trusted CAs whose signatures are always rejected because of their RSA key size.
    weak: Arc<[CertificateInfo]>,
    provider: Arc<CryptoProvider>,
}

/// The verifier that a dialer applies to server certificates.
///
/// The certificate must be signed by a trusted CA and be currently valid. The name check is left to
/// the node, which closes the link if the peer claims an address that the certificate does not
/// cover.
#[derive(Debug)]
pub(super) struct ServerVerifier {
    inner: Arc<WebPkiServerVerifier>,
    authorities: Authorities,
}

/// The verifier that a listener applies to client certificates.
#[derive(Debug)]
pub(super) struct ClientVerifier {
    inner: Arc<dyn ClientCertVerifier>,
    authorities: Authorities,
}

impl Authorities {
    pub(super) fn new(
        roots: RootCertStore,
        certificates: &[CertificateDer<'_>],
        provider: Arc<CryptoProvider>,
    ) -> Self {
        let infos = certificates.iter().filter_map(|der| certificate::parse(der));
        let weak = infos.filter(CertificateInfo::has_weak_key).collect();
        Self { roots: Arc::new(roots), weak, provider }
    }

    /// Returns the verifier for the certificates of dialed peers.
    pub(super) fn server_verifier(&self) -> Result<ServerVerifier, VerifierBuilderError> {
        let roots = Arc::clone(&self.roots);
        let provider = Arc::clone(&self.provider);
        let verifier = WebPkiServerVerifier::builder_with_provider(roots, provider).build()?;
        Ok(ServerVerifier { inner: verifier, authorities: self.clone() })
    }

    /// Returns the verifier for the certificates of dialing peers.
    pub(super) fn client_verifier(&self) -> Result<ClientVerifier, VerifierBuilderError> {
        let roots = Arc::clone(&self.roots);
        let provider = Arc::clone(&self.provider);
        let verifier = WebPkiClientVerifier::builder_with_provider(roots, provider).build()?;
        Ok(ClientVerifier { inner: verifier, authorities: self.clone() })
    }

    fn accepts_as_client(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> bool {
        self.client_verifier()
            .is_ok_and(|verifier| verifier.verify_client_cert(leaf, intermediates, now).is_ok())
    }

    /// Returns the CAs that are unusable because of their RSA key size.
    pub(super) fn weak(&self) -> &[CertificateInfo] {
        &self.weak
    }

    /// Refines a verification error.
    ///
    /// Distinguishes a signature by a weak key, which is rejected without verification, from a
    /// signature by the wrong key. Also distinguishes a problem with an intermediate certificate
    /// from a problem with the leaf.
    fn refine_error(
        &self,
        error: Error,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
    ) -> Error {
        let reason = error_text::certificate_problem(&error);
        if let Some(reason) =
            reason.filter(|_| self.is_intermediate_error(&error, leaf, intermediates))
        {
            return CertificateError::Other(OtherError(Arc::new(Intermediate(reason)))).into();
        }
        if error != CertificateError::BadSignature.into() {
            return error;
        }
        let chain = std::iter::once(leaf).chain(intermediates);
        let chain: Vec<_> = chain.filter_map(|der| certificate::parse(der)).collect();
        let is_weak = |issuer: &[u8]| {
            let mut candidates = self.weak.iter().chain(&chain);
            candidates.any(|info| info.subject == issuer && info.has_weak_key())
        };
        if chain.iter().any(|signed| is_weak(&signed.issuer)) {
            CertificateError::Other(OtherError(Arc::new(WeakKey))).into()
        } else {
            error
        }
    }

    /// Returns whether the error is caused by an intermediate certificate: the error can apply to
    /// any certificate in a chain, but does not apply to the leaf.
    fn is_intermediate_error(
        &self,
        error: &Error,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
    ) -> bool {
        if let Error::InvalidCertificate(
            CertificateError::ExpiredContext { time, .. }
            | CertificateError::NotValidYetContext { time, .. },
        ) = error
        {
            let time = Duration::from_secs(time.as_secs());
            return certificate::parse(leaf).is_some_and(|info| info.nearest_valid(time) == time);
        }
        let has_signed = |signer: &CertificateDer<'_>| {
            certificate::is_signed_by(leaf, signer, &self.provider) == Some(true)
        };
        error_text::is_format_error(error)
            && ParsedCertificate::try_from(leaf).is_ok()
            && intermediates.iter().take(MAX_CHAIN_LEN).any(has_signed)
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
fn map_handshake_signature_error(error: Error) -> Error {
    if error == CertificateError::BadSignature.into() {
        CertificateError::Other(OtherError(Arc::new(UnprovenKey))).into()
    } else {
        error
    }
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        // The name is checked last, so a name error implies that all other checks passed.
        match self.inner.verify_server_cert(
            end_entity,
            intermediates,
            server_name,
            ocsp_response,
            now,
        ) {
            Err(Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            )) => Ok(ServerCertVerified::assertion()),
            // With several paths to a CA, the error may come from a dead-end path. A chain that is
            // valid for a client can only have the wrong usage.
            Err(_) if self.authorities.accepts_as_client(end_entity, intermediates, now) => {
                Err(CertificateError::InvalidPurpose.into())
            }
            verified => verified
                .map_err(|error| self.authorities.refine_error(error, end_entity, intermediates)),
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.inner.verify_tls12_signature(message, cert, dss).map_err(map_handshake_signature_error)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.inner.verify_tls13_signature(message, cert, dss).map_err(map_handshake_signature_error)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.inner.supported_verify_schemes()
    }
}

impl ClientCertVerifier for ClientVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.inner.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let verified = self.inner.verify_client_cert(end_entity, intermediates, now);
        verified.map_err(|error| self.authorities.refine_error(error, end_entity, intermediates))
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.inner.verify_tls12_signature(message, cert, dss).map_err(map_handshake_signature_error)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.inner.verify_tls13_signature(message, cert, dss).map_err(map_handshake_signature_error)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.inner.supported_verify_schemes()
    }
}
