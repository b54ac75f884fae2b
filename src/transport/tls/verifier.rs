//! The checks of the certificates that peers show.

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

/// The authorities whose certificates a node takes.
#[derive(Debug, Clone)]
pub(super) struct Authorities {
    roots: Arc<RootCertStore>,
    /// Those among them with keys whose signatures nobody takes.
    weak: Arc<[Facts]>,
    provider: Arc<CryptoProvider>,
}

/// The check of a dialler. An authority has to have signed the certificate, which has to be valid
/// at the time, but the name is left to the node: it closes a link to whoever accepts it under a
/// name of somebody else.
#[derive(Debug)]
pub(super) struct OfServers(Arc<WebPkiServerVerifier>, Authorities);

/// The check of who is dialled.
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

    /// Returns the check of the certificates of nodes that are dialled.
    pub(super) fn of_servers(&self) -> Result<OfServers, VerifierBuilderError> {
        let (roots, provider) = (Arc::clone(&self.roots), Arc::clone(&self.provider));
        let verifier = WebPkiServerVerifier::builder_with_provider(roots, provider).build()?;
        Ok(OfServers(verifier, self.clone()))
    }

    /// Returns the check of the certificates of nodes that dial.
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

    /// Returns those that are of no use, since their keys are too weak.
    pub(super) fn weak(&self) -> &[Facts] {
        &self.weak
    }

    /// Tells a signature by a weak key, which is not even looked at, from one by another key than
    /// that of the authority; and the faults of an intermediate authority from those of the
    /// certificate itself.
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

    /// Returns whether a fault is one that any certificate of a chain can have, and the first one
    /// has not.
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

/// Says that an authority has signed with a key that is too short, or too long.
#[derive(Debug, thiserror::Error)]
#[error("{self:?}")]
struct WeakKey;

/// Says that a peer has not proved to have the key of its certificate.
#[derive(Debug, thiserror::Error)]
#[error("{self:?}")]
struct UnprovenKey;

/// Tells a bad signature of the peer itself from one of its authority.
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
        // The name is checked last, so all else is right if that alone is wrong.
        match self.0.verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now)
        {
            Err(Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            )) => Ok(ServerCertVerified::assertion()),
            // Of several ways to an authority, the error may be that of one which leads nowhere.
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
