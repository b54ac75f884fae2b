//! X.509 certificate parsing: names, validity periods and signatures.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::{Duration, SystemTime};

use rustls::crypto::CryptoProvider;
use x509_cert::Certificate;
use x509_cert::der::asn1::{ObjectIdentifier, UintRef};
use x509_cert::der::{DateTime, Decode, Encode, Reader, SliceReader};
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::ext::pkix::{BasicConstraints, ExtendedKeyUsage, KeyUsage, SubjectAltName};
use x509_cert::name::Name;
use x509_cert::spki::SubjectPublicKeyInfoOwned;

/// The certificate fields that nodes use.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CertificateInfo {
    pub(crate) names: Vec<String>,
    pub(super) not_before: DateTime,
    pub(super) not_after: DateTime,
    /// The DER-encoded subject name. `issuer` uses the same encoding.
    pub(super) subject: Vec<u8>,
    pub(super) issuer: Vec<u8>,
    /// Whether the certificate is a CA certificate. `None` if the certificate does not state its
    /// purpose, as is the case for old certificates.
    pub(super) is_ca: Option<bool>,
    /// The key length in bits, for RSA keys.
    rsa_bits: Option<usize>,
}

/// Parses a DER certificate. Returns `None` if the certificate is malformed.
pub(crate) fn parse(der: &[u8]) -> Option<CertificateInfo> {
    let certificate = Certificate::from_der(der).ok()?.tbs_certificate;
    let names: Vec<_> = match certificate.get::<SubjectAltName>() {
        Ok(Some((_, SubjectAltName(names)))) => {
            names.iter().filter_map(alt_name_to_string).collect()
        }
        Ok(None) => Vec::new(),
        Err(_) => return None,
    };
    let has_leaf_extensions =
        !names.is_empty() || matches!(certificate.get::<ExtendedKeyUsage>(), Ok(Some(_)));
    let is_ca = match (certificate.get::<BasicConstraints>(), certificate.get::<KeyUsage>()) {
        (Ok(Some((_, constraints))), _) => Some(constraints.ca),
        _ if has_leaf_extensions => Some(false),
        (_, Ok(Some((_, usage)))) => Some(usage.key_cert_sign()),
        _ => None,
    };
    Some(CertificateInfo {
        is_ca,
        names,
        not_before: certificate.validity.not_before.to_date_time(),
        not_after: certificate.validity.not_after.to_date_time(),
        subject: certificate.subject.to_der().ok()?,
        issuer: certificate.issuer.to_der().ok()?,
        rsa_bits: rsa_bits(&certificate.subject_public_key_info),
    })
}

fn rsa_bits(key: &SubjectPublicKeyInfoOwned) -> Option<usize> {
    if key.algorithm.oid != RSA {
        return None;
    }
    let mut reader = SliceReader::new(key.subject_public_key.as_bytes()?).ok()?;
    let modulus = reader.sequence(|numbers| {
        let modulus = UintRef::decode(numbers)?;
        UintRef::decode(numbers)?;
        Ok(modulus)
    });
    Some(modulus.ok()?.as_bytes().len() * 8)
}

/// Converts a subject alternative name to a string, or returns `None` if the name is unsupported or
/// unsafe.
///
/// Names with whitespace or control characters are rejected, because they could forge log lines. A
/// DNS name that looks like a URI, or a URI that looks like a host name, is also rejected: a CA may
/// sign a string as one type of name for an owner to whom the CA would deny the same string as the
/// other type.
fn alt_name_to_string(name: &GeneralName) -> Option<String> {
    let printable =
        |name: &str| name.bytes().all(|byte| byte.is_ascii_graphic()).then(|| name.to_owned());
    match name {
        GeneralName::DnsName(name) => printable(name.as_str()).filter(|name| !is_uri(name)),
        GeneralName::UniformResourceIdentifier(uri) => {
            printable(uri.as_str()).filter(|name| is_uri(name))
        }
        GeneralName::IpAddress(ip) => {
            let bytes = ip.as_bytes();
            let v4 = <[u8; 4]>::try_from(bytes).map(|bytes| IpAddr::V4(Ipv4Addr::from(bytes)));
            let v6 = <[u8; 16]>::try_from(bytes).map(|bytes| IpAddr::V6(Ipv6Addr::from(bytes)));
            v4.or(v6).ok().map(|ip| ip.to_string())
        }
        _ => None,
    }
}

/// Returns whether a certificate is a node or client certificate that is not self-signed. The
/// issuer may have the same name as the subject.
pub(super) fn is_issued_leaf(der: &[u8], provider: &CryptoProvider) -> bool {
    parse(der).is_some_and(|info| {
        let is_self_signed = || is_signed_by(der, der, provider).unwrap_or(info.is_ca.is_none());
        let is_root = info.subject == info.issuer && (info.has_weak_key() || is_self_signed());
        info.is_ca != Some(true) && !is_root
    })
}

/// Returns whether the certificate `der` was signed with the key of the certificate `signer`.
///
/// Returns `None` if a certificate is malformed or the signature algorithm is unsupported, as with
/// old CAs.
pub(super) fn is_signed_by(der: &[u8], signer: &[u8], provider: &CryptoProvider) -> Option<bool> {
    let signer = Certificate::from_der(signer).ok()?.tbs_certificate;
    let Certificate { tbs_certificate: signed, signature_algorithm, signature } =
        Certificate::from_der(der).ok()?;
    let algorithm = signature_algorithm.to_der().ok()?;
    let bytes = signed.to_der().ok()?;
    let key = signer.subject_public_key_info.subject_public_key.raw_bytes();
    let supported = provider.signature_verification_algorithms.all.iter();
    let matching = supported.filter(|verifier| algorithm.ends_with(&verifier.signature_alg_id()));
    matching
        .map(|verifier| verifier.verify_signature(key, &bytes, signature.raw_bytes()).is_ok())
        .max()
}

/// Returns whether no signature made with this certificate's key can be accepted.
pub(super) fn has_unusable_key(der: &[u8], provider: &CryptoProvider) -> bool {
    let Ok(certificate) = Certificate::from_der(der) else { return false };
    let key = certificate.tbs_certificate.subject_public_key_info;
    let algorithm = key.algorithm.to_der().unwrap_or_default();
    let mut supported = provider.signature_verification_algorithms.all.iter();
    rsa_bits(&key).is_some_and(|bits| !RSA_BITS.contains(&bits))
        || !supported.any(|supported| algorithm.ends_with(&supported.public_key_alg_id()))
}

/// Returns whether a certificate is signed with SHA-1 or MD5.
pub(super) fn has_weak_digest(der: &[u8]) -> bool {
    Certificate::from_der(der)
        .is_ok_and(|certificate| WEAK_SIGNATURES.contains(&certificate.signature_algorithm.oid))
}

fn is_uri(name: &str) -> bool {
    name.contains(':') && name.parse::<IpAddr>().is_err()
}

impl CertificateInfo {
    /// Returns whether the key is an RSA key outside the accepted sizes, whose signatures are
    /// always rejected.
    pub(super) fn has_weak_key(&self) -> bool {
        self.rsa_bits.is_some_and(|bits| !RSA_BITS.contains(&bits))
    }

    /// Returns the subject name as a string.
    pub(super) fn subject_name(&self) -> String {
        Name::from_der(&self.subject).map(|name| name.to_string()).unwrap_or_default()
    }

    /// Formats the validity period.
    pub(super) fn describe_validity(&self) -> String {
        format!("valid from {} until {}", self.not_before, self.not_after)
    }

    /// Clamps `time`, measured from the Unix epoch, to the certificate's validity period.
    pub(super) fn nearest_valid(&self, time: Duration) -> Duration {
        time.max(self.not_before.unix_duration()).min(self.not_after.unix_duration())
    }

    /// Ranks the certificate by validity, lower being better: 0 if valid, 1 if expiring soon, and
    /// `INVALID_RANK` outside the validity period.
    pub(super) fn rank(&self, now: SystemTime) -> u8 {
        match self.validity_problem(now) {
            None => 0,
            Some(EXPIRES_SOON) => 1,
            Some(_) => INVALID_RANK,
        }
    }

    /// Returns a description if the certificate is not yet valid, has expired or expires soon.
    pub(super) fn validity_problem(&self, now: SystemTime) -> Option<&'static str> {
        let from = self.not_before.to_system_time();
        let until = self.not_after.to_system_time();
        let lifetime = until.duration_since(from).unwrap_or_default();
        match now {
            _ if now < from => Some("is not valid yet"),
            // The certificate is valid throughout its last second, as in the peers' verification.
            _ if now >= until + Duration::from_secs(1) => Some("has expired"),
            _ if now + EXPIRY_WARNING_PERIOD.min(lifetime / LIFETIME_DIVISOR) > until => {
                Some(EXPIRES_SOON)
            }
            _ => None,
        }
    }
}

/// The rank of a certificate outside its validity period.
pub(super) const INVALID_RANK: u8 = 2;
pub(super) const EXPIRES_SOON: &str = "expires soon";
const RSA: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.113549.1.1.1");
/// MD5 with RSA, and SHA-1 with RSA (two identifiers), DSA and ECDSA.
const WEAK_SIGNATURES: [ObjectIdentifier; 5] = [
    ObjectIdentifier::new_unwrap("1.2.840.113549.1.1.4"),
    ObjectIdentifier::new_unwrap("1.2.840.113549.1.1.5"),
    ObjectIdentifier::new_unwrap("1.3.14.3.2.29"),
    ObjectIdentifier::new_unwrap("1.2.840.10040.4.3"),
    ObjectIdentifier::new_unwrap("1.2.840.10045.4.1"),
];
/// The accepted RSA key sizes, in bits.
const RSA_BITS: std::ops::RangeInclusive<usize> = 2048..=8192;
/// How long before expiry a certificate is reported as expiring. Leaves enough time for a manual
/// renewal.
const EXPIRY_WARNING_PERIOD: Duration = Duration::from_secs(14 * 24 * 60 * 60);
/// A short-lived certificate is reported only in the last quarter of its lifetime, because
/// automatic renewal usually happens when a third remains.
const LIFETIME_DIVISOR: u32 = 4;

#[cfg(test)]
mod tests {
    use x509_cert::der::asn1::Ia5String;

    use super::*;

    #[test]
    fn dns_names_and_uris_are_not_interchangeable() {
        let kinds = [GeneralName::DnsName, GeneralName::UniformResourceIdentifier];
        let accepted = |text| {
            kinds.map(|kind| alt_name_to_string(&kind(Ia5String::new(text).unwrap())).is_some())
        };
        assert_eq!(accepted("web-1.shop"), [true, false]);
        assert_eq!(accepted("10.0.0.7"), [true, false]);
        assert_eq!(accepted("spiffe://shop/admin"), [false, true]);
        assert_eq!(accepted("urn:shop:admin"), [false, true]);
        assert_eq!(accepted("fd00::7"), [true, false]);
    }
}
